//! Tests of a seed's responses to turn requests.

use semver::Version;
use updraft_engine::Engine;
use updraft_engine::io::{Effect, Input, Now, SavedState, StoreEffect, SwarmEffect, SwarmInput};
use updraft_protocol::digest::Digest;
use updraft_protocol::members::{Member, TicketClaims};
use updraft_protocol::names::Channel;
use updraft_protocol::node_status::{NodeStatus, ProductRecord};
use updraft_protocol::outcome::{InstallOutcome, InstallReport};
use updraft_protocol::peer::PeerId;
use updraft_protocol::rollout::{ChannelPause, ChannelPolicy, HaltThreshold};
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::{ControlMessage, Hello};
use updraft_simulation::disk::config;
use updraft_simulation::repository::members::{claims, member, member_with};

use super::*;

fn peer(n: u8) -> PeerId {
    PeerId::from_bytes(&[n; 8]).expect("in bounds")
}

/// The status report of a machine of the group, with its last install.
fn status(n: u8, last: Option<InstallReport>) -> ControlMessage {
    ControlMessage::Status(Box::new(NodeStatus {
        name: format!("web-{n}").parse().ok(),
        labels: labels("group=web"),
        products: [(
            (product(), Channel::stable()),
            ProductRecord { runs: Some(Version::new(1, 0, 0)), last, ..ProductRecord::default() },
        )]
        .into(),
        ..NodeStatus::default()
    }))
}

fn open() -> ChannelPolicy {
    updraft_simulation::repository::offering(Version::new(1, 1, 0))
}

/// A seed with 1.1.0, and machines of the group `web` that install one at a time.
struct TurnSeed {
    engine: Engine,
    repository: TestRepository,
    now: Now,
    /// The turns that the seed saved last.
    saved: SavedState,
}

impl TurnSeed {
    fn new(policy: ChannelPolicy) -> Self {
        let wall = UtcTime::from_unix(1_800_000_000);
        let mut repository = TestRepository::new(wall);
        repository.publish("1.1.0", b"1.1.0", wall);
        let turns = vec!["group=web:1".parse().expect("a group")];
        repository.set_channel(&ChannelPolicy { turns, ..policy }, wall);
        repository.sign(wall);
        Self::start(repository, SavedState::default())
    }

    fn start(repository: TestRepository, kept: SavedState) -> Self {
        let now = Now { wall: UtcTime::from_unix(1_800_000_010), mono_ms: 1_000 };
        let (mut engine, _) = repository.disk().start(config(peer(100), &repository, true), now, |_| {});
        let _effects = engine.handle(Input::Restore(Box::new(kept.clone())), now);
        let mut seed = Self { engine, repository, now, saved: kept };
        for n in 1..=3 {
            seed.connect(n);
        }
        seed
    }

    fn connect(&mut self, n: u8) {
        self.connect_as(n, member());
    }

    fn connect_as(&mut self, n: u8, member: Member) {
        let address = format!("/ip4/192.0.2.{n}/tcp/1");
        let hello = Hello { root_version: 1, timestamp_version: 1, ..Hello::default() };
        self.receive(SwarmInput::Connected { peer: peer(n), address, outbound: false, member });
        for message in [ControlMessage::Hello(hello), status(n, None)] {
            self.receive(SwarmInput::Control { peer: peer(n), message });
        }
    }

    fn receive(&mut self, input: SwarmInput) -> Vec<Effect> {
        self.engine.handle(Input::Swarm(input), self.now)
    }

    /// The seed's response to a machine: whether the turn is granted, and why not.
    fn exchange(&mut self, n: u8, message: ControlMessage) -> (bool, String) {
        let effects = self.receive(SwarmInput::Control { peer: peer(n), message });
        let written = effects.iter().rev().find_map(|effect| match effect {
            Effect::Store(StoreEffect::SaveTurn { turn, number, .. }) => Some((turn.clone(), *number)),
            _ => None,
        });
        let mut answers = responses(effects, n);
        assert!(!answers.iter().any(|(granted, _)| *granted), "it is not on disk yet");
        if let Some((turn, number)) = written {
            self.saved.turns.remove(&peer(n));
            self.saved.turns.extend(turn.map(|turn| (peer(n), turn)));
            answers.extend(self::responses(self.engine.handle(Input::TurnSaved(number), self.now), n));
        }
        assert_eq!(answers.len(), 1, "{answers:?}");
        answers.remove(0)
    }

    fn request(&mut self, n: u8) -> Result<(), String> {
        self.request_as(n, false)
    }

    fn request_as(&mut self, n: u8, has_begun: bool) -> Result<(), String> {
        let version = "1.1.0".parse().expect("a version");
        let ask = ControlMessage::AskTurn { product: product(), channel: Channel::stable(), version, has_begun };
        let (granted, reason) = self.exchange(n, ask);
        if granted { Ok(()) } else { Err(reason) }
    }

    fn release(&mut self, n: u8) {
        let over = ControlMessage::Turn { granted: false, reason: String::new() };
        assert_eq!(self.exchange(n, over), (false, String::new()));
    }

    /// Has a machine report how its install ended, and release its turn.
    fn end(&mut self, n: u8, number: u64, outcome: InstallOutcome) {
        let last = InstallReport {
            number,
            version: "1.1.0".parse().expect("a version"),
            artifact: Digest::of(b"1.1.0"),
            outcome,
            at: self.now.wall,
            text: String::new(),
        };
        self.receive(SwarmInput::Control { peer: peer(n), message: status(n, Some(last)) });
        self.release(n);
    }
}

/// The responses that a machine is sent about its turn.
fn responses(effects: Vec<Effect>, n: u8) -> Vec<(bool, String)> {
    let about_turns = effects.into_iter().filter_map(|effect| match effect {
        Effect::Swarm(SwarmEffect::Control { peer: to, message: ControlMessage::Turn { granted, reason } })
            if to == peer(n) =>
        {
            Some((granted, reason))
        }
        _ => None,
    });
    about_turns.collect()
}

#[test]
fn a_seed_that_starts_again_knows_whose_turn_it_is() {
    let mut seed = TurnSeed::new(open());
    assert_eq!(seed.request(1), Ok(()));
    let reason = seed.request(2).expect_err("one at a time");
    assert!(reason.contains("group=web install 1 at a time, and it is the turn of web-1 (app 1.1.0"), "{reason}");

    let mut seed = TurnSeed::start(seed.repository, seed.saved);
    assert!(seed.request(2).is_err());
    assert_eq!(seed.request(1), Ok(()), "its answer may have been lost");
    seed.release(1);
    assert_eq!(seed.request(2), Ok(()));
}

#[test]
fn a_machine_that_has_begun_is_counted_and_not_refused() {
    let mut seed = TurnSeed::new(open());
    assert_eq!((seed.request(1), seed.request_as(2, true)), (Ok(()), Ok(())));
    seed.release(1);
    assert!(seed.request(3).is_err());
    seed.release(2);
    assert_eq!(seed.request(3), Ok(()));
}

#[test]
fn after_a_failure_the_others_wait_as_the_limit_of_the_channel_says() {
    let halt = HaltThreshold { failures_percent: 20, min_reports: 5, silence_s: None };
    let mut strict = TurnSeed::new(ChannelPolicy { halt: Some(halt), ..open() });
    assert_eq!(strict.request(1), Ok(()));
    strict.end(1, 1, InstallOutcome::Failed);
    let reason = strict.request(2).expect_err("it failed");
    assert!(reason.contains("failed on 1 of 1 machines"), "{reason}");
    assert_eq!(strict.request(1), Ok(()), "the fault may have been elsewhere");
    strict.end(1, 2, InstallOutcome::Installed);
    assert_eq!(strict.request(2), Ok(()));

    let mut lax = TurnSeed::new(open());
    assert_eq!(lax.request(1), Ok(()));
    lax.end(1, 1, InstallOutcome::Failed);
    assert_eq!(lax.request(2), Ok(()));
}

#[test]
fn after_a_resume_a_machine_that_fails_counts_beside_those_on_which_the_release_works() {
    let halt = Some(HaltThreshold { failures_percent: 60, min_reports: 5, silence_s: None });
    let mut policy = ChannelPolicy { halt, ..open() };
    policy.offers[0].resumed_at = Some(UtcTime::from_unix(1_800_000_040));
    let mut seed = TurnSeed::new(policy);
    for (n, outcome) in [(1, InstallOutcome::Installed), (2, InstallOutcome::Failed)] {
        assert_eq!(seed.request(n), Ok(()));
        seed.end(n, 1, outcome);
        seed.now = Now { wall: seed.now.wall.plus_seconds(60), mono_ms: seed.now.mono_ms + 60_000 };
    }
    assert_eq!(seed.request(3), Ok(()), "it failed on one of two");
}

#[test]
fn no_turn_is_granted_for_an_update_in_a_pause_or_a_halt() {
    let pause = Some(ChannelPause { since: UtcTime::EPOCH, reason: None });
    let mut halted = open();
    halted.offers[0].halt_reason = Some(String::new());
    for policy in [ChannelPolicy { pause, ..open() }, halted] {
        assert!(TurnSeed::new(policy).request(1).is_err());
    }
}

#[test]
fn a_machine_that_vanished_in_its_turn_blocks_an_update_and_no_rollback() {
    for is_recalled in [false, true] {
        let recalled: std::collections::BTreeSet<Version> =
            is_recalled.then(|| Version::new(1, 0, 0)).into_iter().collect();
        let mut seed = TurnSeed::new(ChannelPolicy { yanked: recalled.clone(), recalled, ..open() });
        assert_eq!(seed.request(1), Ok(()));
        assert!(seed.request(2).is_err(), "a rollback keeps to the turns");
        seed.receive(SwarmInput::Disconnected { peer: peer(1), reason: String::new() });
        assert_eq!(seed.request(2).is_ok(), is_recalled);
    }
}

#[test]
fn a_ticket_for_another_product_takes_no_turn() {
    let mut seed = TurnSeed::new(open());
    let products = ["tool".parse().expect("a name")].into();
    seed.connect_as(4, member_with(TicketClaims { products, ..claims("acme") }));
    seed.request_as(4, true).expect_err("it would block the group");
    assert_eq!(seed.request(1), Ok(()));
}

#[test]
fn a_machine_of_another_product_blocks_no_rolling_update() {
    let mut seed = TurnSeed::new(open());
    let other: updraft_protocol::names::Product = "other".parse().expect("a name");
    seed.connect_as(4, member_with(TicketClaims { products: [other.clone()].into(), ..claims("acme") }));
    let channel = Channel::stable();
    let version = Version::new(1, 0, 0);
    assert!(seed.exchange(4, ControlMessage::AskTurn { product: other, channel, version, has_begun: true }).0);
    assert_eq!(seed.request(1), Ok(()));
}
