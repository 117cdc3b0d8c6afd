//! A seed that halts a rollout because of failures or silence.

use updraft_protocol::node_status::{ClosedGate, parse_label};
use updraft_protocol::rollout::{HaltThreshold, Offer};

use super::*;

/// A seed whose `stable` halts at half of three nodes, silence of a minute included, since `at(100)`.
pub(super) fn halting_seed() -> ReportingMachine {
    let mut seed = ReportingMachine::new(true);
    let halt = HaltThreshold { failures_percent: 50, min_reports: 3, silence_s: Some(60) };
    let policy = ChannelPolicy {
        offers: vec![Offer::to_all(version("1.0.0"), at(100))],
        halt: Some(halt),
        ..ChannelPolicy::default()
    };
    let mut publisher = seed.repository.clone();
    publisher.set_channel(&policy, at(1));
    let signed = publisher.sign(at(1));
    let news = Input::Published { head: signed.head, files: signed.files };
    let _announced = seed.engine.handle(news, seed.now);
    seed
}

/// Lets so many seconds pass at a seed; returns why it halts, if it does.
pub(super) fn watch(seed: &mut ReportingMachine, seconds: u64) -> Option<String> {
    for _ in 0..seconds / 2 {
        seed.now = Now { wall: seed.now.wall.plus_seconds(2), mono_ms: seed.now.mono_ms + 2_000 };
        let halt = seed.engine.handle(Input::Tick, seed.now).into_iter().find_map(|effect| match effect {
            Effect::Progress { mut progress, .. } => progress.next.offers.pop()?.halt_reason,
            _ => None,
        });
        if halt.is_some() {
            return halt;
        }
    }
    None
}

/// Adds three nodes with a vote that began to install to the seed's registry.
fn three_that_began(seed: &mut ReportingMachine) {
    for n in 2..5 {
        seed.connect(n);
        seed.receive(n, follows(None));
    }
    assert_eq!(watch(seed, 110), None);
    for n in 2..5 {
        seed.receive(n, tried(1, InstallOutcome::Began));
    }
}

#[test]
fn a_silent_node_is_counted_while_the_seed_listens() {
    let mut seed = halting_seed();
    three_that_began(&mut seed);
    assert_eq!(watch(&mut seed, 58), None);
    let reason = watch(&mut seed, 6).expect("a minute is over");
    assert!(reason.contains("failed on 3 of 4 machines"), "{reason}");
    assert_eq!(watch(&mut seed, 58), None, "it is signed, or cannot be; nobody asks again at once");
}

#[test]
fn guests_halt_nothing() {
    let mut seed = halting_seed();
    let all_say = |seed: &mut ReportingMachine, status: &NodeStatus| {
        for n in 2..20 {
            seed.receive(n, status.clone());
        }
    };
    for n in 2..20 {
        seed.connect_as(n, Member::guest());
    }
    all_say(&mut seed, &follows(None));
    assert_eq!(watch(&mut seed, 110), None);
    all_say(&mut seed, &tried(1, InstallOutcome::Failed));
    assert_eq!(watch(&mut seed, 10), None);
}

#[test]
fn a_seed_that_was_away_first_listens() {
    let mut before = halting_seed();
    three_that_began(&mut before);
    let nodes = before.engine.fleet().iter().map(|(peer, node)| (peer.clone(), node.clone())).collect();
    let mut seed = halting_seed();
    seed.now = Now { wall: before.now.wall.plus_seconds(3_600), mono_ms: 10_000 };
    seed.restore_saved(SavedState { nodes, ..SavedState::default() });
    assert_eq!(watch(&mut seed, 120), None, "nobody is here who could speak");
    seed.connect(2);
    seed.connect(3);
    assert_eq!(watch(&mut seed, 30), None);
    for n in [2, 3] {
        seed.receive(n, tried(2, InstallOutcome::Installed));
    }
    assert_eq!(watch(&mut seed, 120), None, "one of three fell silent");
    seed.receive(2, tried(3, InstallOutcome::Failed));
    assert!(watch(&mut seed, 4).is_some(), "two of three are too many");
}

#[test]
fn a_stage_without_a_result_raises_one_alarm_unless_its_machines_wait_for_their_window() {
    for (gate, expected) in [("machine", 1), ("window", 0)] {
        let mut seed = ReportingMachine::new(true);
        let policy = repository::offering_in_stages(version("1.0.0"), "ring=lab@now,100@+10m", at(1));
        let mut publisher = seed.repository.clone();
        publisher.set_channel(&ChannelPolicy { has_reports: true, ..policy }, at(1));
        let signed = publisher.sign(at(1));
        let _announced = seed.engine.handle(Input::Published { head: signed.head, files: signed.files }, seed.now);
        let product = app();
        let channel = Channel::stable();
        let gate = gate.to_owned();
        let closed = vec![ClosedGate { product, channel, gate, reason: String::new(), opens_at: None }];
        seed.connect(2);
        seed.receive(2, NodeStatus { closed, labels: parse_label("ring=lab").into_iter().collect(), ..follows(None) });
        let mut minutes = Vec::new();
        for minute in 1..200 {
            seed.now = Now { wall: seed.now.wall.plus_seconds(60), mono_ms: seed.now.mono_ms + 60_000 };
            let is_stall = |effect: &Effect| matches!(effect, Effect::Event(event) if event.kind == EventKind::Alarm && event.version.is_some());
            minutes.extend(seed.engine.handle(Input::Tick, seed.now).iter().any(is_stall).then_some(minute));
        }
        assert_eq!(minutes, vec![60; expected]);
    }
}
