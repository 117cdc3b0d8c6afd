//! Two seeds run with the same keys: their operators hear of it before one of them signs.

use updraft_engine::io::{Effect, Input, Now, SwarmEffect, SwarmInput};
use updraft_engine::{Engine, EngineConfig};
use updraft_protocol::members::Member;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::{ControlMessage, Hello};
use updraft_simulation::disk::config;
use updraft_simulation::repository::TestRepository;
use updraft_simulation::repository::members::member;

const SEED: u8 = 1;
const MACHINE: u8 = 2;

fn peer(n: u8) -> PeerId {
    PeerId::from_bytes(&[n; 8]).expect("in bounds")
}

struct Node {
    engine: Engine,
    now: Now,
}

impl Node {
    fn new(me: u8) -> Self {
        Self::start(me, false)
    }

    fn start(me: u8, has_bucket: bool) -> Self {
        let now = Now { wall: UtcTime::from_unix(1_800_000_000), mono_ms: 0 };
        let repository = TestRepository::new(now.wall);
        let config = EngineConfig { has_bucket, ..config(peer(me), &repository, me == SEED) };
        let (engine, _) = repository.disk().start(config, now, |_| ());
        Self { engine, now }
    }

    fn hear(&mut self, from: u8, message: ControlMessage) -> Vec<Effect> {
        self.engine.handle(Input::Swarm(SwarmInput::Control { peer: peer(from), message }), self.now)
    }

    /// Meets a peer. The number of its start is the end of its address, and of its name.
    fn meet(&mut self, other: u8, member: Member, instance: u64) -> Vec<Effect> {
        let address = format!("/ip4/192.0.2.{instance}/tcp/1");
        let connected = SwarmInput::Connected { peer: peer(other), address, outbound: true, member };
        let mut effects = self.engine.handle(Input::Swarm(connected), self.now);
        let name = format!("seed-{instance}").parse().ok();
        let hello = Hello { root_version: 1, timestamp_version: 1, instance, name, ..Hello::default() };
        effects.extend(self.hear(other, ControlMessage::Hello(hello)));
        effects
    }
}

/// What is said of another machine with the same identity.
fn told(effects: Vec<Effect>) -> Option<String> {
    effects.into_iter().find_map(|effect| match effect {
        Effect::Swarm(SwarmEffect::Control { message: ControlMessage::IdentityInUse { by }, .. }) => Some(by),
        _ => None,
    })
}

fn alarms(effects: &[Effect]) -> usize {
    let is_alarm = |effect: &&Effect| matches!(effect, Effect::DuplicateSeed { .. });
    effects.iter().filter(is_alarm).count()
}

#[test]
fn two_seeds_with_one_identity_hear_of_each_other_from_a_machine_that_both_take_turns_with() {
    let mut machine = Node::new(MACHINE);
    let mut meet = |instance| told(machine.meet(SEED, Member::seed(), instance));
    assert_eq!((meet(7), meet(8)), (None, None), "it may have started again");
    let by = meet(7).expect("both run");
    assert_eq!(by, "seed-8 at /ip4/192.0.2.8/tcp/1");
    assert_eq!(
        meet(8).as_deref(),
        Some("seed-7 at /ip4/192.0.2.7/tcp/1"),
        "the other one hears of it as soon as it is back"
    );

    let mut seed = Node::new(SEED);
    seed.meet(MACHINE, member(), 2);
    assert_eq!(seed.engine.duplicate_seed(seed.now), None);
    let said = seed.hear(MACHINE, ControlMessage::IdentityInUse { by: by.clone() });
    assert_eq!(alarms(&said), 0, "the machine may lie");
    let text = seed.engine.duplicate_seed(seed.now).expect("people see what it says");
    assert!(text.contains(&by) && text.contains(&peer(MACHINE).short()), "{text}");
    seed.now.mono_ms += 600_000;
    assert_eq!(seed.engine.duplicate_seed(seed.now), None, "it was stopped");
}

#[test]
fn a_seed_that_has_taken_over_a_bucket_does_not_warn_of_the_one_that_makes_way() {
    let mut seed = Node::start(SEED, true);
    seed.meet(MACHINE, member(), 2);
    seed.hear(MACHINE, ControlMessage::IdentityInUse { by: "seed-8".to_owned() });
    assert_eq!(seed.engine.duplicate_seed(seed.now), None);
}

#[test]
fn two_seeds_that_meet_know_it_for_as_long_as_both_run() {
    let mut seed = Node::new(SEED);
    seed.meet(MACHINE, member(), 2);
    seed.hear(MACHINE, ControlMessage::IdentityInUse { by: "seed-8".to_owned() });
    assert_eq!(alarms(&seed.meet(3, Member::seed(), 9)), 1);
    seed.hear(MACHINE, ControlMessage::IdentityInUse { by: "seed-8".to_owned() });
    seed.now.mono_ms += 3_600_000;
    let text = seed.engine.duplicate_seed(seed.now).expect("it is here");
    assert!(text.contains("seed-9 at /ip4/192.0.2.9/tcp/1"), "{text}");
    let left = SwarmInput::Disconnected { peer: peer(3), reason: String::new() };
    let _ = seed.engine.handle(Input::Swarm(left), seed.now);
    assert_eq!(seed.engine.duplicate_seed(seed.now), None);
}
