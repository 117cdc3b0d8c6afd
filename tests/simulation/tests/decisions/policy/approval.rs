//! Tests of a channel that needs approval: whatever a publisher pushes, machines get only what somebody else promoted.

use std::collections::BTreeSet;

use proptest::prelude::*;
use updraft_engine::install::plan::{PlanAction, PlanVerdict};
use updraft_engine::publish::draft::MetadataDraft;
use updraft_engine::publish::policy::approval::check_ticket;
use updraft_engine::publish::policy::{ChannelChange, ChannelSettings, SettingUpdate, apply};
use updraft_engine::publish::pushed::{self, NewRelease, PushError};
use updraft_engine::publish::signed::SignedMetadata;
use updraft_protocol::names::ReleaseId;
use updraft_protocol::node_status::Label;
use updraft_simulation::repository::TestKeys;

use super::*;

/// A seed whose `stable` offers 1.0.0 and needs approval. It signs every change, and reads it back as machines do.
struct ApprovingSeed {
    view: CatalogView,
    files: BTreeMap<Digest, Arc<Vec<u8>>>,
}

fn ticket(name: &str) -> Label {
    name.parse().expect("a name")
}

fn promote(number: &str) -> ChannelChange {
    ChannelChange::Set(ChannelSettings { release: Some(version(number)), ..ChannelSettings::default() })
}

fn build_for(platform: &str, number: &str, channels: &[&str]) -> Release {
    let any = release(number, None, channels);
    let id = ReleaseId { platform: platform.parse().expect("a platform"), ..any.id.clone() };
    Release { path: any.path.replace("/any/", &format!("/{platform}/")), id, ..any }
}

impl ApprovingSeed {
    fn new() -> Self {
        let mut seed = Self { view: TestRepository::new(at(0)).view(), files: BTreeMap::new() };
        seed.push(&release("1.0.0", None, &["stable"]), "ci").expect("published");
        let on = ChannelSettings { approval: Some(true), ..ChannelSettings::default() };
        seed.change(&ChannelChange::Set(on), None).expect("granted");
        seed
    }

    fn commit(&mut self, signed: SignedMetadata) {
        self.files.extend(signed.files.into_iter().map(|(_, bytes)| (Digest::of(&bytes), Arc::new(bytes))));
        self.view = CatalogView::new(&signed.trusted, &self.files);
    }

    /// Pushes a release to its first channel, for all machines at once.
    fn push(&mut self, release: &Release, by: &str) -> Result<(), PushError> {
        let keys = TestKeys::default();
        let at_once = "100@now".parse().expect("a schedule");
        let channel = release.channels.iter().next().expect("a channel");
        let new = NewRelease { release, patches: &[], channel, rollout: Some(&at_once) };
        let role = pushed::sign(&app(), Some(new), &[], &self.view, &keys, at(0))?;
        let (signed, _) = pushed::accept(&role.push, &role.file, Some(&ticket(by)), &self.view, &keys, at(0))?;
        self.commit(signed);
        Ok(())
    }

    fn change(&mut self, change: &ChannelChange, by: Option<&str>) -> Result<(), CommandRefusal> {
        by.map_or(Ok(()), |by| check_ticket(self.stable(), change, &ticket(by)))?;
        let changed = apply(&self.view, &app(), &Channel::stable(), change, at(0))?;
        let mut draft = MetadataDraft::of(&self.view, at(0));
        draft.set_channel(&app(), &Channel::stable(), &changed.policy);
        self.commit(draft.sign(&TestKeys::default()).expect("signed in memory"));
        Ok(())
    }

    fn stable(&self) -> &ChannelPolicy {
        &self.view.channels[&(app(), Channel::stable())]
    }
}

#[test]
fn an_approved_release_follows_the_plan_and_the_maintenance_windows() {
    let mut seed = ApprovingSeed::new();
    let plan = Some(SettingUpdate::To("ring=lab@now,100@+1d".parse().expect("a schedule")));
    seed.change(&ChannelChange::Set(ChannelSettings { plan, ..ChannelSettings::default() }), None).expect("granted");
    seed.push(&Release { critical: true, ..release("1.1.0", None, &["stable"]) }, "ci").expect("published");
    assert_eq!(decide(&seed.view, &TestMachine::default(), at(0)).verdict, PlanVerdict::UpToDate);
    seed.change(&promote("1.1.0"), Some("anna")).expect("granted");
    let decision = decide(&seed.view, &TestMachine { windows: closed_windows().0, ..TestMachine::default() }, at(0));
    assert_eq!(offered(&decision).as_deref(), Some("1.1.0"));
    assert!(!gate(&decision, GateName::Rollout).open && !gate(&decision, GateName::Window).open);
}

#[test]
fn no_ticket_that_published_a_build_approves_it_or_speeds_it_up() {
    let mut seed = ApprovingSeed::new();
    seed.push(&build_for("linux-x86_64", "1.1.0", &["beta", "stable"]), "ci").expect("published");
    seed.push(&build_for("linux-aarch64", "1.1.0", &["stable"]), "arm").expect("it joins the version that waits");
    assert_eq!(seed.view.channels[&(app(), "beta".parse().expect("a name"))].newest_version(), Some(&version("1.1.0")));
    for by in ["ci", "arm"] {
        assert!(matches!(seed.change(&promote("1.1.0"), Some(by)), Err(CommandRefusal::Blocked(_))), "{by}");
    }
    seed.change(&promote("1.1.0"), Some("anna")).expect("granted");
    let unchanged = ChannelSettings::default;
    for change in [
        ChannelChange::Advance { version: None },
        ChannelChange::Set(ChannelSettings { rollout: "100@now".parse().ok(), ..unchanged() }),
        ChannelChange::Set(ChannelSettings { plan: Some(SettingUpdate::Off), ..unchanged() }),
        ChannelChange::Set(ChannelSettings { approval: Some(false), ..unchanged() }),
    ] {
        assert!(matches!(seed.change(&change, Some("ci")), Err(CommandRefusal::Blocked(_))), "{change:?}");
    }
    seed.change(&ChannelChange::Pause { reason: None }, Some("ci")).expect("stopping is always safe");
}

#[test]
fn no_build_joins_an_approved_release_through_another_channel() {
    let mut seed = ApprovingSeed::new();
    seed.push(&build_for("linux-x86_64", "1.1.0", &["stable"]), "ci").expect("published");
    seed.change(&promote("1.1.0"), None).expect("granted");
    for channels in [&["stable"][..], &["beta", "stable"]] {
        let pushed = seed.push(&build_for("linux-aarch64", "1.1.0", channels), "ci");
        assert!(matches!(pushed, Err(PushError::Rule(_))), "{channels:?}");
    }
    seed.push(&build_for("linux-aarch64", "1.1.0", &["beta"]), "ci").expect("other channels are unchanged");
}

#[test]
fn a_full_list_yanks_the_release_that_has_waited_longest() {
    let mut seed = ApprovingSeed::new();
    for minor in 1..=17 {
        seed.push(&release(&format!("1.{minor}.0"), None, &["stable"]), "ci").expect("published");
    }
    assert_eq!(seed.stable().awaiting_approval().count(), 16);
    assert_eq!(seed.stable().yanked, [version("1.1.0")].into());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn machines_install_only_what_somebody_else_approved(steps in prop::collection::vec((0..8, 1..7, 0..7), 1..24)) {
let mut seed = ApprovingSeed::new();
let mut approved = BTreeSet::from(["1.0.0".to_owned()]);
        for (step, minor, from) in steps {
let number = format!("1.{minor}.0");
let min_from = (from < minor).then(|| format!("1.{from}.0"));
            let other = format!("other{minor}");
            let signed_for = |channels: &[&str]| release(&number, min_from.as_deref(), channels);
            // Many steps are refused, which is as good.
            match step {
                0 | 1 => drop(seed.push(&signed_for(&["stable"]), "ci")),
                2 => drop(seed.push(&signed_for(&[&other, "stable"]), "ci")),
                3 => drop(seed.change(&ChannelChange::Rollback { to: None }, Some("ci"))),
                4 => drop(seed.change(&ChannelChange::Rollback { to: Some(version(&number)) }, Some("ci"))),
                5 => drop(seed.change(&promote(&number), Some("ci"))),
                _ => approved.extend(seed.change(&promote(&number), Some("anna")).is_ok().then_some(number)),
            }
            for installed in approved.iter().map(|number| Some(number.as_str())).chain([None]) {
                let decision = decide(&seed.view, &TestMachine { installed, ..TestMachine::default() }, at(0));
                if let Some((_, PlanAction::Install { release, .. })) = decision.action {
                    prop_assert!(approved.contains(&release.id.version.to_string()), "{installed:?} gets {}", release.id);
                }
            }
        }
    }
}
