//! Tests of whom a channel reaches: the machines that a command will hit, and the releases that clients need.

use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_engine::fleet::impact::{MachineEffect, PolicyChange, label_warnings};
use updraft_engine::fleet::machine_status::MachinePresence::{self, Away, Connected, Gone};
use updraft_engine::io::NodeRecord;
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::policy::{ChannelChange, apply};
use updraft_engine::{Engine, UpdateClient};
use updraft_protocol::members::TicketClaims;
use updraft_protocol::names::{Channel, Platform};
use updraft_protocol::node_status::{ProductRecord, parse_label};
use updraft_protocol::peer::PeerId;
use updraft_protocol::rollout::{ChannelPolicy, MachineSelector, Offer};
use updraft_simulation::repository::offering_in_stages;

use super::{app, at, pointing_to, release, version, view, view_of};

/// A machine with a name, labels such as `site=paris,type=till`, and perhaps a release of `app`.
fn machine(name: &str, labels: &str, runs: Option<&str>) -> NodeRecord {
    let mut node = NodeRecord::new(at(0));
    node.claims = Some(TicketClaims::new("default".parse().expect("a name"), 0));
    node.status.name = name.parse().ok();
    node.status.labels = labels.split(',').filter_map(parse_label).collect();
    node.status.platform = "linux-x86_64".parse().ok();
    let record = |runs| ProductRecord { runs: Some(version(runs)), ..ProductRecord::default() };
    node.products = runs.map(|runs| ((app(), Channel::stable()), record(runs))).into_iter().collect();
    node
}

fn selectors<T: FromIterator<MachineSelector>>(texts: &[&str]) -> T {
    texts.iter().map(|text| text.parse().expect("a selector")).collect()
}

fn assigned_to(texts: &[&str]) -> ChannelPolicy {
    ChannelPolicy { assigned_to: selectors(texts), ..pointing_to("1.1.0") }
}

/// The names of the affected machines, by effect.
fn impact(
    view: &CatalogView,
    change: &ChannelChange,
    fleet: &[(NodeRecord, MachinePresence)],
) -> Vec<(MachineEffect, String)> {
    let followed = (app(), Channel::stable());
    let peer = PeerId::from_bytes(&[1; 8]).expect("a valid length");
    let after = apply(view, &followed.0, &followed.1, change, at(5)).expect("granted").policy;
    let machines = fleet.iter().map(|(node, presence)| (&peer, node, *presence));
    let impact = PolicyChange { view, followed: &followed, after: &after }.impact(machines);
    impact.into_iter().map(|(effect, group)| (effect, group.names.join(" "))).collect()
}

#[test]
fn an_unassign_spares_machines_that_another_selector_or_channel_assigns() {
    let mut view = view(assigned_to(&["all", "site=paris"]));
    view.channels.insert((app(), "beta".parse().expect("a name")), Arc::new(assigned_to(&["ring=lab"])));
    let fleet = [("a", ""), ("b", "site=rome"), ("paris", "site=paris"), ("lab", "ring=lab")];
    let mut fleet = fleet.map(|(name, labels)| (machine(name, labels, Some("1.1.0")), Connected)).to_vec();
    fleet.push((machine("empty", "", None), Connected));
    fleet.push((machine("own", "", Some("1.1.0")), Connected));
    fleet[5].0.products[0].1.is_own = true;
    let change = ChannelChange::Unassign { from: selectors(&["all"]) };
    assert_eq!(impact(&view, &change, &fleet), [(MachineEffect::Uninstalls, "a b".to_owned())]);
}

#[test]
fn a_compound_selector_names_the_machines_that_are_too_old_for_it() {
    let fleet = |runs| {
        let mut fleet = ["new", "old"].map(|name| (machine(name, "site=rome", runs), Connected));
        fleet[1].0.status.platform = None;
        fleet
    };
    let assign = ChannelChange::Assign { to: selectors(&["all except site=paris"]), instead_of: [].into() };
    let too_old = (MachineEffect::TooOld, "old".to_owned());
    let missed = impact(&view(assigned_to(&[])), &assign, &fleet(None));
    assert_eq!(missed, [(MachineEffect::Installs, "new".to_owned()), too_old.clone()]);
    let unassign = ChannelChange::Unassign { from: selectors(&["all"]) };
    let lost = impact(&view(assigned_to(&["all", "all except site=paris"])), &unassign, &fleet(Some("1.1.0")));
    assert_eq!(lost, [too_old]);
}

/// A channel that offers 1.0.0, which has a build for one platform, and 1.1.0.
fn two_offers() -> CatalogView {
    let mut releases = vec![release("1.0.0", None, &["stable"]), release("1.1.0", None, &["stable"])];
    releases[0].id.platform = "linux-x86_64".parse().expect("a platform");
    let mut policy = pointing_to("1.0.0");
    policy.offers.push(Offer::to_all(version("1.1.0"), at(0)));
    view_of(releases, policy)
}

#[test]
fn a_rollback_names_the_machines_that_cannot_follow() {
    let new = |name| machine(name, "", Some("1.1.0"));
    let mut held = new("held");
    let mut arm = new("arm");
    held.products[0].1.is_held = true;
    arm.status.platform = "linux-aarch64".parse().ok();
    let behind = (machine("behind", "", Some("1.0.0")), Connected);
    let fleet =
        [(new("a"), Connected), (new("off"), Away), (new("gone"), Gone), (held, Connected), (arm, Away), behind];
    let expected = [
        (MachineEffect::RollsBack, "a"),
        (MachineEffect::Away, "off"),
        (MachineEffect::Gone, "gone"),
        (MachineEffect::Held, "held"),
        (MachineEffect::NoBuild, "arm"),
    ];
    let found = impact(&two_offers(), &ChannelChange::Rollback { to: None }, &fleet);
    assert_eq!(found, expected.map(|(effect, name)| (effect, name.to_owned())));
}

#[test]
fn a_rollback_warns_of_update_clients_that_cannot_downgrade() {
    for (file, attribute, client) in [
        ("app.AppImage", Some("tauri.signature"), Some("Tauri")),
        ("app.zip", Some("sparkle.signature"), Some("Sparkle")),
        ("app-full.nupkg", None, Some("Velopack")),
        ("app.AppImage", None, Some("electron-updater")),
        ("image.swu", Some("sha1"), None),
    ] {
        let mut view = two_offers();
        let target = Arc::make_mut(&mut view.releases[0]);
        target.file_name = file.parse().expect("a name");
        target.id.platform = Platform::any();
        target.attributes.extend(attribute.map(|key| (key.to_owned(), String::new())));
        let changed =
            apply(&view, &app(), &Channel::stable(), &ChannelChange::Rollback { to: None }, at(5)).expect("granted");
        assert_eq!(changed.warnings.first().and_then(|warning| warning.split(' ').next()), client, "{file}");
    }
}

#[test]
fn a_yank_counts_who_keeps_the_release_and_who_does_not_get_it() {
    let fleet = [("has", "1.1.0"), ("waits", "1.0.0")].map(|(name, runs)| (machine(name, "", Some(runs)), Connected));
    let yank = |number| impact(&two_offers(), &ChannelChange::Yank { version: version(number), undo: false }, &fleet);
    let expected = [(MachineEffect::KeepsYanked, "has".to_owned()), (MachineEffect::SkipsYanked, "waits".to_owned())];
    assert_eq!(yank("1.1.0"), expected);
    assert_eq!(yank("1.0.0"), [(MachineEffect::KeepsYanked, "waits".to_owned())]);
}

#[test]
fn an_update_client_gets_the_newest_offer_that_has_reached_it_and_that_it_can_take() {
    let mut policy = offering_in_stages(version("1.2.0"), "ring=lab@now,100@+1d", at(0));
    policy.offers.splice(..0, ["1.0.0", "1.1.0"].map(|number| Offer::to_all(version(number), at(0))));
    let view = view(policy);
    let product = app();
    let channel = Channel::stable();
    let platform = Platform::any();
    for (label, runs, unusable, expected) in [
        ("", None, None, Some("1.1.0")),
        ("", None, Some("1.1.0"), Some("1.0.0")),
        ("ring=lab", Some("1.0.0"), None, Some("1.2.0")),
        ("ring=lab", Some("1.0.0"), Some("1.2.0"), Some("1.1.0")),
        ("ring=lab", Some("1.1.0"), Some("1.2.0"), None),
    ] {
        let labels = &parse_label(label).into_iter().collect();
        let runs = runs.map(version);
        let product = &product;
        let channel = &channel;
        let platform = &platform;
        let unusable = unusable.map(version);
        let unusable = unusable.as_slice();
        let client = UpdateClient { product, channel, platform, version: runs.as_ref(), id: None, labels, unusable };
        let offered = Engine::offer(&view, &client, at(5)).expect("fresh").map(|release| release.id.version.clone());
        assert_eq!(offered, expected.map(version), "{client:?}");
    }
}

#[test]
fn a_label_or_a_combination_that_no_machine_has_is_reported() {
    let machines = ["site=paris,type=till", "site=rome,type=kiosk"].into_iter().zip(1..);
    let fleet: BTreeMap<PeerId, NodeRecord> = machines
        .map(|(labels, id)| (PeerId::from_bytes(&[id; 8]).expect("a valid length"), machine("a", labels, None)))
        .collect();
    for (texts, warnings) in [
        (&["all", "site=paris", "site=rome and type=kiosk", "all except site=rome"][..], 0),
        (&["site=prais", "site=prais"], 1),
        (&["all except site=prais"], 1),
        (&["site=paris and type=kiosk"], 1),
    ] {
        assert_eq!(label_warnings(&selectors::<Vec<_>>(texts), &fleet).len(), warnings, "{texts:?}");
    }
}

#[test]
fn machines_may_need_every_active_offer_down_to_the_last_good_one_of_their_platform() {
    let needed = |view: &CatalogView| view.releases.iter().map(|release| view.offers(release)).collect::<Vec<_>>();
    let with = |change: fn(&mut ChannelPolicy)| {
        let mut view = two_offers();
        change(Arc::make_mut(view.channels.values_mut().next().expect("a channel")));
        view
    };
    assert_eq!(needed(&two_offers()), [false, true]);
    assert_eq!(needed(&with(|policy| policy.has_reports = true)), [true, true]);
    assert_eq!(needed(&with(|policy| policy.offers[1].halt_reason = Some(String::new()))), [true, false]);
    let mut other_platform = two_offers();
    Arc::make_mut(&mut other_platform.releases[1]).id.platform = "linux-aarch64".parse().expect("a platform");
    assert_eq!(needed(&other_platform), [true, true]);
}
