//! An attacker with the online keys can sign policies, but never install what the publisher did not permit.

use std::collections::BTreeMap;

use proptest::prelude::*;
use semver::Version;
use updraft_engine::install::plan::{Plan, PlanInput, PlanVerdict, plan};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_protocol::names::{Channel, Platform};
use updraft_protocol::node_status::Labels;
use updraft_protocol::rollout::{ChannelPause, ChannelPolicy};
use updraft_simulation::repository::offering_in_stages;

use super::*;

fn attacker_view() -> CatalogView {
    let (_, mut forge) = publisher(&[]);
    for (number, channels) in
        [("1.0.0", &["stable"][..]), ("1.1.0", &["stable", "beta"]), ("1.2.0", &["beta"]), ("1.3.0", &["stable"])]
    {
        forge.add(&release_of(&app(), number, "first", channels), at(0));
    }
    set_floor(&mut forge, Some("1.1.0"));
    let signed = forge.sign(at(0));
    CatalogView::new(&signed.trusted, &BTreeMap::new())
}

prop_compose! {
    fn any_version()(minor in 0..5_u64, patch in 0..2_u64, pre in any::<bool>()) -> Version {
        let text = format!("1.{minor}.{patch}{}", if pre { "-rc.1" } else { "" });
        text.parse().expect("a version")
    }
}

prop_compose! {
    fn any_policy()(
        version in prop::option::of(any_version()),
        paused in prop::bool::weighted(0.2),
        yanked in prop::collection::btree_set(any_version(), 0..3),
        allows_downgrade in any::<bool>(),
        max_head_age_s in prop::option::of(0..100_000_u64),
        percent in prop::option::of(0..=100_u8),
    ) -> ChannelPolicy {
        let stages = format!("{}@now", percent.unwrap_or(100));
        let mut offers = version.map(|version| offering_in_stages(version, &stages, at(-10)).offers).unwrap_or_default();
        for offer in &mut offers {
            offer.allows_downgrade = allows_downgrade;
        }
        let pause = paused.then(|| ChannelPause { since: at(-5), reason: None });
        ChannelPolicy { offers, pause, yanked, max_head_age_s, ..ChannelPolicy::default() }
    }
}

fn decide(view: &CatalogView, policy: &ChannelPolicy, channel: &Channel, installed: Option<&Version>) -> Plan {
    let mut view = view.clone();
    // As it would arrive: signed, fetched and parsed.
    let Ok(policy) = ChannelPolicy::parse(&policy.encode()) else { panic!("a thief signs what parses") };
    view.channels.insert((app(), channel.clone()), policy.into());
    let product = app();
    let platform = Platform::any();
    let labels = Labels::new();
    let input =
        PlanInput { installed, node_id: Some(b"node"), ..PlanInput::new(&product, channel, &platform, &labels) };
    plan(Some(&view), &input, at(5))
}

proptest! {
    #[test]
    fn no_policy_that_an_attacker_signs_installs_what_the_publisher_did_not_permit(
        policy in any_policy(),
        is_beta in any::<bool>(),
        installed in prop::option::of(any_version()),
        remembered in prop::option::of(any_version()),
    ) {
        let mut view = attacker_view();
        if let Some(remembered) = remembered {
            let signed = view.floors[&app()].clone();
            view.floors.insert(app(), remembered.max(signed));
        }
        let channel: Channel = if is_beta { "beta" } else { "stable" }.parse().expect("a name");
        let decision = decide(&view, &policy, &channel, installed.as_ref());
        if decision.verdict != PlanVerdict::Install {
            return Ok(());
        }
        let release = decision.offered.expect("an install is of something");
        let wanted = &release.id.version;
        prop_assert!(*wanted >= view.floors[&app()], "below the floor");
        prop_assert!(release.channels.contains(&channel), "on a channel that it does not list");
        let signed = view.trusted.all_targets();
        let entry = signed.iter().find(|(path, ..)| *path == release.path).expect("unsigned");
        prop_assert_eq!(entry.1.sha256(), Some(release.artifact));
        prop_assert!(!policy.yanked.contains(wanted) && (policy.pause.is_none() || installed.is_none()));
        if installed.as_ref().is_some_and(|installed| installed > wanted) {
            prop_assert!(policy.offers[0].allows_downgrade);
        }
    }

    #[test]
    fn a_yank_never_causes_an_install(policy in any_policy(), yanked in any_version(), installed in prop::option::of(any_version())) {
        let view = attacker_view();
        let before = decide(&view, &policy, &Channel::stable(), installed.as_ref());
        let mut with = policy.clone();
        with.yanked.insert(yanked);
        let after = decide(&view, &with, &Channel::stable(), installed.as_ref());
        if after.verdict == PlanVerdict::Install {
            prop_assert_eq!(before.verdict, PlanVerdict::Install);
            prop_assert_eq!(before.offered, after.offered);
        }
    }
}
