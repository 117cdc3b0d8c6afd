//! Machines that sleep, and clocks that are set.

use super::*;

#[test]
fn a_machine_that_sleeps_most_of_the_day_reports_once_a_day_all_the_same() {
    let mut node = ReportingMachine::new(false);
    // With so many neighbours it needs no others.
    for n in 2..=13 {
        node.connect(n);
    }
    node.connect_as(1, Member::seed());
    // The seed sees the machine for two days, without any change.
    node.now = Now { wall: node.now.wall.plus_days(2), mono_ms: node.now.mono_ms + 2 * 86_400_000 };
    let message = ControlMessage::Goodbye { reason: String::new() };
    node.swarm(SwarmInput::Control { peer: peer(1), message });
    node.swarm(SwarmInput::Disconnected { peer: peer(1), reason: String::new() });
    let left_at = node.now.wall;
    let mut returns_after = |hours: i64| {
        // It was awake for a minute.
        node.now = Now { wall: left_at.plus_seconds(hours * 3_600), mono_ms: node.now.mono_ms + 61_000 };
        let effects = node.engine.handle(Input::Tick, node.now);
        let is_to_seed =
            |effect: &Effect| matches!(effect, Effect::Swarm(SwarmEffect::Dial { peer: to, .. }) if *to == peer(1));
        effects.iter().any(is_to_seed)
    };
    assert!(!returns_after(17));
    assert!(returns_after(25));
}

#[test]
fn a_device_whose_clock_is_set_after_its_start_goes_on_as_before() {
    let quarantine = [(Digest::of(b"1.0.0"), "it crashed".to_owned())].into();
    let recovered = Recovered { quarantine, ..Recovered::default() };
    let (mut device, _) = ReportingMachine::recovered_at(UtcTime::from_unix(0), false, recovered);
    // With so many neighbours it needs no others.
    for n in 2..=13 {
        device.connect(n);
    }
    device.connect_as(1, Member::seed());
    let message = ControlMessage::Goodbye { reason: String::new() };
    device.swarm(SwarmInput::Control { peer: peer(1), message });
    device.swarm(SwarmInput::Disconnected { peer: peer(1), reason: String::new() });
    device.now = Now { wall: at(61), mono_ms: device.now.mono_ms + 61_000 };
    let effects = device.engine.handle(Input::Tick, device.now);
    let is_change = |effect: &Effect| match effect {
        Effect::Swarm(SwarmEffect::Dial { peer: to, .. }) => *to == peer(1),
        Effect::Swarm(SwarmEffect::Disconnect { .. }) => true,
        _ => false,
    };
    assert!(!effects.iter().any(is_change), "{effects:?}");
    let decision = device.engine.subscriptions()[0].plan.as_ref().expect("it was planned");
    assert!(decision.gates.iter().any(|gate| gate.name == GateName::Quarantine && !gate.open), "{decision:?}");
}

#[test]
fn a_seed_that_slept_for_a_month_lets_its_machines_reconnect_before_they_count_as_missing() {
    let mut seed = ReportingMachine::new(true);
    seed.connect(2);
    seed.receive(2, tried(1, InstallOutcome::Installed));
    seed.swarm(SwarmInput::Disconnected { peer: peer(2), reason: String::new() });
    let mut misses_after = |seconds: i64| {
        let passed_ms = seconds.unsigned_abs() * 1_000;
        seed.now = Now { wall: seed.now.wall.plus_seconds(seconds), mono_ms: seed.now.mono_ms + passed_ms };
        let effects = seed.engine.handle(Input::Tick, seed.now);
        effects.iter().any(|effect| matches!(effect, Effect::Event(event) if event.kind == EventKind::MachinesGone))
    };
    assert!(!misses_after(30 * 86_400));
    assert_eq!((1..100).find(|_| misses_after(60)), Some(60));
}
