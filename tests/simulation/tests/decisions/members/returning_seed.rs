//! A seed that was away lets nobody new in before it knows which tickets were closed meanwhile. It signs nothing before it
//! knows what was signed.

use std::sync::Arc;

use updraft_engine::io::{Effect, Input, Now, SavedState, SwarmEffect, SwarmInput};
use updraft_engine::{Engine, EngineConfig, SigningReadiness};
use updraft_protocol::members::{AdmissionPolicy, DEFAULT_TICKET, Member, Revocation, Revoked, TicketClaims};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::{ControlMessage, Hello};
use updraft_simulation::disk::config;
use updraft_simulation::repository::TestRepository;
use updraft_simulation::repository::members::{claims, member};
use updraft_simulation::virtual_network::VirtualNetwork;

use super::{are_connected, fleet, ticket};

fn is_up_to_date(policy: &AdmissionPolicy) -> bool {
    policy.register.as_ref().is_some_and(|register| register.is_up_to_date)
}

#[test]
fn whoever_waits_for_the_seed_with_a_closed_ticket_waits_in_vain() {
    let (mut network, repository) = fleet(3);
    network.disconnect(0);
    network.revoke(1, &repository, [ticket(DEFAULT_TICKET, false)]);
    network.run_until(1_000, |_| false);
    let thief = network.add(&repository, true);
    // The thief reaches the seed first.
    for machine in 1..=3 {
        network.disconnect(machine);
    }
    network.restart(0);
    assert!(!network.run_until(2_000, |n| is_up_to_date(n.admission(0)) || !n.is_alone(thief)));
    for machine in 1..=3 {
        network.reconnect(machine);
    }
    assert!(network.run_until(60_000, |n| is_up_to_date(n.admission(0))), "{:?}", network.events(0));
    assert!(!network.run_until(120_000, |n| !n.is_alone(thief)), "{:?}", network.events(0));
    let invited = network.add_by(&repository, &TicketClaims { number: 1, ..claims(DEFAULT_TICKET) });
    let are_in = |n: &VirtualNetwork| are_connected(n, [0, 1, 2, 3, invited].into_iter());
    assert!(network.run_until(60_000, are_in), "{:?}", network.events(invited));
}

/// A seed that starts again, and the last rules by which it lets others in.
struct Seed {
    engine: Engine,
    now: Now,
    policy: Option<Arc<AdmissionPolicy>>,
}

impl Seed {
    fn keep(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            if let Effect::Swarm(SwarmEffect::SetAdmission(policy)) = effect {
                self.policy = Some(policy);
            }
        }
    }

    fn hear(&mut self, input: SwarmInput) {
        let effects = self.engine.handle(Input::Swarm(input), self.now);
        self.keep(effects);
    }

    /// The rules some seconds later.
    fn door_later(&mut self) -> &AdmissionPolicy {
        for _ in 0..30 {
            self.now.mono_ms += 100;
            let effects = self.engine.handle(Input::Tick, self.now);
            self.keep(effects);
        }
        self.policy.as_ref().expect("an engine says so before anything else")
    }
}

#[test]
fn a_peer_that_knows_something_else_is_heard_out_first() {
    let wall = UtcTime::from_unix(1_800_000_000);
    let peer = |n: u8| PeerId::from_bytes(&[n; 8]).expect("in bounds");
    let repository = TestRepository::new(wall);
    let now = Now { wall, mono_ms: 0 };
    let config = EngineConfig { adopt_wait_ms: 10_000, ..config(peer(1), &repository, true) };
    let address = "/ip4/192.0.2.1/tcp/1".to_owned();
    let (engine, effects) =
        repository.disk().start(config, now, |found| found.peers.push((peer(2), vec![address.clone()])));
    let mut seed = Seed { engine, now, policy: None };
    seed.keep(effects);

    let closed = ticket(DEFAULT_TICKET, false);
    let signed = repository.revocation(closed.clone(), wall);
    let mut revoked = Revoked::default();
    revoked.add(signed.clone(), Revocation { target: closed, at: wall });
    let hello = Hello { root_version: 1, timestamp_version: 1, revoked: revoked.digest(), ..Hello::default() };
    seed.hear(SwarmInput::Connected { peer: peer(2), address, outbound: true, member: member() });
    seed.hear(SwarmInput::Control { peer: peer(2), message: ControlMessage::Hello(hello) });
    assert!(!is_up_to_date(seed.door_later()), "it does not know yet what that is");
    seed.hear(SwarmInput::Control { peer: peer(2), message: ControlMessage::Revoked(vec![signed]) });
    let policy = seed.door_later();
    assert!(is_up_to_date(policy) && policy.revoked.closes(&claims(DEFAULT_TICKET)));
}

#[test]
fn what_peers_said_before_the_seed_slept_does_not_count() {
    let wall = UtcTime::from_unix(1_800_000_000);
    let peer = |n: u8| PeerId::from_bytes(&[n; 8]).expect("in bounds");
    let repository = TestRepository::new(wall);
    let now = Now { wall, mono_ms: 0 };
    let config = EngineConfig { adopt_wait_ms: 10_000, ..config(peer(1), &repository, true) };
    let (engine, effects) = repository.disk().start(config, now, |_| {});
    let mut seed = Seed { engine, now, policy: None };
    seed.keep(effects);
    let address = "/ip4/192.0.2.1/tcp/1".to_owned();
    let hello = Hello { root_version: 1, timestamp_version: 1, ..Hello::default() };
    seed.hear(SwarmInput::Connected { peer: peer(2), address, outbound: true, member: member() });
    seed.hear(SwarmInput::Control { peer: peer(2), message: ControlMessage::Hello(hello) });
    assert!(is_up_to_date(seed.door_later()));
    assert_eq!(seed.engine.signing(seed.now), SigningReadiness::Ready);

    seed.now = Now { wall: wall.plus_days(1), mono_ms: seed.now.mono_ms + 100 };
    let effects = seed.engine.handle(Input::Tick, seed.now);
    let ends =
        |effect: &Effect| matches!(effect, Effect::Swarm(SwarmEffect::Disconnect { peer: left }) if *left == peer(2));
    assert!(effects.iter().any(ends), "{effects:?}");
    seed.keep(effects);
    assert!(matches!(seed.engine.signing(seed.now), SigningReadiness::Waiting(_)));
    assert!(!is_up_to_date(seed.door_later()));
}

#[test]
fn a_crowd_of_guests_does_not_end_the_wait_of_a_restored_copy() {
    let wall = UtcTime::from_unix(1_800_000_000);
    let peer = |n: u8| PeerId::from_bytes(&[n; 8]).expect("in bounds");
    let mut repository = TestRepository::new(wall);
    let now = Now { wall, mono_ms: 0 };
    repository.admit_guests(wall);
    repository.sign(wall);
    let config = EngineConfig { adopt_wait_ms: 10_000, ..config(peer(1), &repository, true) };
    let (engine, effects) = repository.disk().start(config, now, |_| {});
    let mut seed = Seed { engine, now, policy: None };
    seed.keep(effects);
    let before = SavedState { is_copy: true, ..SavedState::default() };
    let effects = seed.engine.handle(Input::Restore(Box::new(before)), now);
    seed.keep(effects);

    let guests = (3..20).map(|n| (n, Member::guest()));
    for (n, member) in [(2, member())].into_iter().chain(guests) {
        let address = format!("/ip4/192.0.2.{n}/tcp/1");
        seed.hear(SwarmInput::Connected { peer: peer(n), address, outbound: false, member });
        let hello = Hello { root_version: 1, timestamp_version: 2, ..Hello::default() };
        seed.hear(SwarmInput::Control { peer: peer(n), message: ControlMessage::Hello(hello) });
    }
    let waits = |seed: &Seed| matches!(seed.engine.signing(seed.now), SigningReadiness::Waiting(_));
    seed.door_later();
    assert!(waits(&seed), "another member may know more");
    for _ in 0..3 {
        seed.door_later();
    }
    assert!(!waits(&seed));
}
