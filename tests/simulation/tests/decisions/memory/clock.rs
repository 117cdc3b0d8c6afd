//! Clocks that are wrong, and metadata that expires.

use updraft_engine::SigningReadiness;
use updraft_engine::install::plan::{GateName, PlanVerdict};
use updraft_engine::io::{Effect, EventKind, Input, OperatorCommand, SwarmEffect};
use updraft_engine::metadata::clock::{ClockState, MAX_AHEAD_S};
use updraft_protocol::meta::MetaFile;
use updraft_protocol::rollout::ChannelPolicy;
use updraft_protocol::time::UtcTime;
use updraft_simulation::repository::{offering, offering_in_stages};

use super::{EngineFixture, at, publisher, release, version};

fn gate(machine: &EngineFixture, name: GateName) -> (bool, String) {
    let gate = machine.decision().gates.iter().find(|gate| gate.name == name).expect("the gate was asked");
    (gate.open, gate.reason.to_string())
}

#[test]
fn a_clock_that_jumps_back_stops_installs_until_it_is_corrected_and_emits_one_event() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.take(forge.sign(at(0)));
    machine.restart();
    for _ in 0..3 {
        machine.tick_at(at(-3_600));
    }
    let (open, reason) = gate(&machine, GateName::Clock);
    assert!(!open && reason.contains("metadata signed at"), "{reason}");
    assert_eq!(machine.event_count(EventKind::ClockUntrusted), 1);
    machine.restart();
    assert!(!gate(&machine, GateName::Clock).0, "it survives a restart");
    machine.tick_at(at(10));
    assert!(gate(&machine, GateName::Clock).0);
    assert_eq!(machine.event_count(EventKind::ClockTrusted), 1);
    assert_eq!(machine.decision().verdict, PlanVerdict::Install);
}

#[test]
fn a_node_with_a_reset_clock_goes_on_taking_metadata() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.tick_at(UtcTime::from_unix(0));
    machine.take(forge.sign(at(0)));
    assert_eq!(machine.engine.clock(machine.now), ClockState::BeforeBuild);
    assert!(!gate(&machine, GateName::Clock).0);
    machine.tick_at(at(5));
    assert_eq!(machine.decision().verdict, PlanVerdict::Install);
}

#[test]
fn a_wrong_clock_stops_installs_and_not_downloads() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.tick_at(UtcTime::from_unix(0));
    machine.take(forge.sign(at(0)));
    machine.connect(1);
    machine.tick_at(UtcTime::from_unix(2));
    let manifest = release("1.0.0", "first").manifest.sha256;
    let asked = |e: &SwarmEffect| matches!(e, SwarmEffect::RequestMeta { request, .. } if request.file == MetaFile::Manifest { sha256: manifest });
    assert!(machine.sent(asked) > 0, "{:?}", machine.effects);
    assert_eq!(machine.decision().verdict, PlanVerdict::Blocked);
}

#[test]
fn a_head_from_the_far_future_stops_the_fleet_only_while_it_is_the_newest() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.take(forge.sign_as_of(at(0), at(0).plus_days(36_500)));
    assert!(!gate(&machine, GateName::Clock).0);
    machine.restart();
    machine.take(forge.sign(at(10)));
    assert_eq!(machine.decision().verdict, PlanVerdict::Install);
    // The signing time is as far ahead as is remembered, so the block ends after a day.
    machine.take(forge.sign_as_of(at(20), at(20 + MAX_AHEAD_S)));
    assert!(!gate(&machine, GateName::Clock).0);
    machine.take(forge.sign(at(30)));
    machine.tick_at(at(20 + MAX_AHEAD_S));
    assert_eq!(machine.decision().verdict, PlanVerdict::Install);
}

#[test]
fn a_seed_with_a_wrong_clock_does_not_sign_until_an_operator_vouches_for_it() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.is_seed = true;
    machine.take(forge.sign(at(0)));
    machine.restart();
    machine.now.mono_ms += 120_000;
    machine.tick_at(at(-7 * 3_600));
    assert!(
        matches!(machine.engine.signing(machine.now), SigningReadiness::Refused { reason, .. } if reason.contains("clock"))
    );
    assert!(!machine.effects.iter().any(|effect| matches!(effect, Effect::Resign)));
    machine.input(Input::Operator(OperatorCommand::TrustClock));
    machine.take(forge.sign(at(-7 * 3_600)));
    assert_eq!(machine.engine.signing(machine.now), SigningReadiness::Ready);
    machine.tick_at(UtcTime::from_unix(0));
    let answer = machine.engine.handle(Input::Operator(OperatorCommand::TrustClock), machine.now);
    assert!(matches!(answer.as_slice(), [Effect::Refused(_)]), "nobody can vouch for 1970");
}

#[test]
fn a_seed_signs_again_at_once_where_the_last_signature_is_from_the_future() {
    for ahead_s in [12 * 3_600, 3_650 * 86_400] {
        let (repository, mut forge) = publisher(&["1.0.0"]);
        let mut machine = EngineFixture::new(repository);
        machine.is_seed = true;
        machine.take(forge.sign_as_of(at(0), at(ahead_s)));
        machine.restart();
        machine.now.mono_ms += 120_000;
        machine.input(Input::Operator(OperatorCommand::TrustClock));
        machine.tick_at(at(2));
        assert!(machine.engine.clock(machine.now).is_trusted(), "{ahead_s}");
        assert!(machine.effects.iter().any(|effect| matches!(effect, Effect::Resign)), "{ahead_s}");
    }
}

#[test]
fn expiry_emits_one_event_and_stops_installs_but_takes_nothing_away() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.take(forge.sign(at(0)));
    for day in [15, 16, 17] {
        machine.tick_at(at(0).plus_days(day));
    }
    assert_eq!(machine.event_count(EventKind::MetadataExpired), 1);
    assert!(!gate(&machine, GateName::Freshness).0);
    assert_eq!(machine.view().releases.len(), 1);
    let now = at(0).plus_days(17);
    machine.take(forge.sign(now));
    machine.tick_at(now);
    assert_eq!(machine.event_count(EventKind::MetadataFresh), 1);
    assert_eq!(machine.decision().verdict, PlanVerdict::Install);
}

#[test]
fn a_new_machine_whose_clock_is_ahead_is_advised_to_set_it() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.disk.metadata.retain(|name, _| name.ends_with(".root.json"));
    machine.now.wall = at(0).plus_days(30);
    machine.restart();
    let (open, reason) = gate(&machine, GateName::Freshness);
    assert!(!open && reason.contains("not here yet"), "{reason}");
    machine.input(Input::Published { head: forge.sign(at(0)).head, files: Vec::new() });
    machine.tick_at(at(0).plus_days(30));
    let (open, reason) = gate(&machine, GateName::Freshness);
    assert!(!open && reason.contains("if it is ahead, set it"), "{reason}");
}

#[test]
fn during_a_rollout_a_head_is_trusted_for_a_day_and_else_until_it_expires() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    let rolling = offering_in_stages(version("1.0.0"), "99@now", at(0));
    forge.set_channel(&rolling, at(0));
    machine.take(forge.sign(at(0)));
    machine.tick_at(at(86_400));
    assert!(gate(&machine, GateName::Freshness).0);
    machine.tick_at(at(86_401));
    assert!(!gate(&machine, GateName::Freshness).0, "a pause may be hidden");
    forge.set_channel(&offering(version("1.0.0")), at(0));
    machine.take(forge.sign(at(86_401)));
    machine.tick_at(at(86_401).plus_days(13));
    assert!(gate(&machine, GateName::Freshness).0);
    let short = ChannelPolicy { max_head_age_s: Some(60), ..offering(version("1.0.0")) };
    forge.set_channel(&short, machine.now.wall);
    let signed_at = machine.now.wall;
    machine.take(forge.sign(signed_at));
    machine.tick_at(signed_at.plus_seconds(61));
    assert!(!gate(&machine, GateName::Freshness).0);
}
