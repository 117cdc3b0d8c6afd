//! A machine that joins and has no metadata yet, so that it goes by its ticket. Tests of whole fleets are in
//! `tests/simulation/tests/decisions/members.rs`.

use updraft_protocol::key::SigningKey;
use updraft_protocol::limits::MAX_REVOCATIONS;
use updraft_protocol::members::{DEFAULT_TICKET, GrantSubject, Revocation, RevocationTarget};
use updraft_protocol::names::Platform;
use updraft_protocol::ticket::Ticket;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::Hello;

use super::revocations::MAX_UNVERIFIED;
use super::*;
use crate::engine::{EngineConfig, RestoredState};
use crate::io::{Effect, Input, LiveSettings, SwarmInput};
use crate::metadata::memory::MetadataMemory;

fn peer(number: u32) -> PeerId {
    PeerId::from_bytes(&number.to_be_bytes()).expect("in bounds")
}

/// The only seed that the ticket names.
const SEED: u32 = 1;

fn key(number: u8) -> SigningKey {
    SigningKey::from_seed([number; 32])
}

fn public(number: u8) -> [u8; 32] {
    key(number).public().ed25519_bytes().expect("it is one")
}

fn repository() -> Digest {
    Digest::of(b"repository")
}

fn start() -> UtcTime {
    UtcTime::from_unix(1_800_000_000)
}

fn claims() -> TicketClaims {
    TicketClaims::new(DEFAULT_TICKET.parse().expect("a name"), 0)
}

/// A grant for the machine, signed by this key.
fn grant(by: u8) -> Signed {
    Grant::new(MemberRole::Member, claims(), start()).sign(GrantSubject::Machine(&peer(0)), &repository(), &key(by))
}

/// Shuts a machine out, by this key.
fn entry(machine: u32, by: u8) -> Signed {
    Revocation { target: RevocationTarget::Machine(peer(machine)), at: start() }.sign(&repository(), &key(by))
}

struct Machine {
    engine: Engine,
    now: Now,
    effects: Vec<Effect>,
}

impl Machine {
    fn new() -> Self {
        let ticket = Ticket {
            repository: repository(),
            root_version: 1,
            root_sha256: repository(),
            min_timestamp_version: 1,
            addresses: vec![format!("/ip4/192.0.2.1/tcp/1/p2p/{}", peer(SEED))],
            web_seeds: Vec::new(),
            members_key: public(1),
            pass: Some(TicketSecret::new(&claims(), None, &repository(), &key(1))),
        };
        let config = EngineConfig {
            me: peer(0),
            repository: repository(),
            ticket: Some(ticket),
            is_seed: false,
            has_bucket: false,
            platform: Platform::any(),
            agent: "test".to_owned(),
            random_seed: 1,
            adopt_wait_ms: 0,
            web_seeds: Vec::new(),
            installs_assigned: false,
            http: None,
            settings: LiveSettings::default(),
        };
        let found = RestoredState {
            metadata: &|_| None,
            target: &|_| None,
            artifacts: Vec::new(),
            subscriptions: Vec::new(),
            peers: Vec::new(),
            memory: MetadataMemory::default(),
            bans: Vec::new(),
            membership: MembershipRecord::default(),
        };
        let now = Now { wall: start(), mono_ms: 0 };
        let (engine, effects) = Engine::restore(config, found, now).expect("an empty disk is right");
        Self { engine, now, effects }
    }

    /// What follows takes the place of what followed before.
    fn hear(&mut self, input: Input) {
        self.effects = self.engine.handle(input, self.now);
    }

    fn hear_from(&mut self, number: u32, message: ControlMessage) {
        self.hear(Input::Swarm(SwarmInput::Control { peer: peer(number), message }));
    }

    fn meet(&mut self, number: u32, role: MemberRole) {
        let member = Member { signer: Some(key(1).public()), ..Member::new(role, None, false) };
        let address = format!("/ip4/192.0.2.{number}/tcp/1");
        self.hear(Input::Swarm(SwarmInput::Connected { peer: peer(number), address, outbound: true, member }));
        self.hear_from(number, ControlMessage::Hello(Hello::default()));
    }

    fn wait(&mut self, seconds: u64) {
        let mut effects = Vec::new();
        for _ in 0..seconds * 10 {
            self.now.mono_ms += 100;
            self.hear(Input::Tick);
            effects.append(&mut self.effects);
        }
        self.effects = effects;
    }

    /// From now on, another key signs.
    fn replace_key(&mut self, by: u8) {
        self.engine.config.ticket.as_mut().expect("it joined with one").members_key = public(by);
        self.engine.follow_members_role(self.now);
        self.hear(Input::Tick);
    }

    /// What it shows, if that has just changed.
    fn shows(&self) -> Option<(Option<&Signed>, bool)> {
        let mut doors = self.effects.iter().filter_map(|effect| match effect {
            Effect::Swarm(SwarmEffect::SetAdmission(policy)) => Some(&policy.credential),
            _ => None,
        });
        doors.next_back().map(|credential| (credential.grant.as_ref(), credential.claim.is_some()))
    }

    fn parts_from(&self) -> Vec<PeerId> {
        let parts = self.effects.iter().filter_map(|effect| match effect {
            Effect::Swarm(SwarmEffect::Disconnect { peer }) => Some(peer.clone()),
            _ => None,
        });
        parts.collect()
    }

    /// The number of notices in each message.
    fn sends_lists(&self) -> Vec<usize> {
        let lists = self.effects.iter().filter_map(|effect| match effect {
            Effect::Swarm(SwarmEffect::Control { message: ControlMessage::Revoked(entries), .. }) => {
                Some(entries.len())
            }
            _ => None,
        });
        lists.collect()
    }

    fn saves(&self) -> usize {
        let is_save = |effect: &&Effect| matches!(effect, Effect::Store(StoreEffect::SaveMembership(_)));
        self.effects.iter().filter(is_save).count()
    }

    fn alarms(&self) -> usize {
        let is_alarm = |effect: &&Effect| matches!(effect, Effect::Event(event) if event.kind == EventKind::Refused);
        self.effects.iter().filter(is_alarm).count()
    }
}

#[test]
fn what_was_shut_out_before_is_no_news_when_another_key_signs_it() {
    let mut machine = Machine::new();
    let is_news = |by| {
        machine.hear(Input::Revoked(vec![entry(7, by)]));
        assert!(machine.engine.revoked().has_machine(&peer(7)));
        let is_it = |effect: &Effect| matches!(effect, Effect::Event(event) if event.kind == EventKind::MemberRevoked);
        let is_told = machine.effects.iter().any(is_it);
        machine.now.wall = start().plus_days(1);
        machine.replace_key(by + 1);
        is_told
    };
    assert_eq!([1, 2].map(is_news), [true, false]);
}

#[test]
fn the_door_comes_first_and_again_only_if_it_has_changed() {
    let mut machine = Machine::new();
    assert!(matches!(machine.effects[0], Effect::Swarm(SwarmEffect::SetAdmission(_))));
    assert_eq!(machine.shows(), Some((None, true)));
    machine.wait(5);
    assert_eq!(machine.shows(), None);
}

#[test]
fn a_newcomer_shows_its_ticket_until_a_seed_has_let_it_in() {
    let mut machine = Machine::new();
    machine.meet(SEED, MemberRole::Seed);
    machine.meet(2, MemberRole::Member);
    let good = grant(1);
    machine.hear_from(2, ControlMessage::Grant(good.clone()));
    assert_eq!(machine.shows(), None, "only seeds let others in");
    machine.hear_from(SEED, ControlMessage::Grant(good.clone()));
    assert_eq!(machine.shows(), Some((Some(&good), false)));
    let kept = machine.effects.iter().find_map(|effect| match effect {
        Effect::Store(StoreEffect::SaveMembership(kept)) => kept.grant.as_ref(),
        _ => None,
    });
    assert_eq!(kept, Some(&good));
    machine.hear_from(SEED, ControlMessage::Grant(grant(9)));
    assert_eq!(machine.shows(), None);
    // A clock that is two years ahead: others may know better.
    machine.now.wall = start().plus_seconds(2 * GRANT_LIFETIME_S);
    machine.wait(2);
    assert_eq!(machine.shows(), Some((Some(&good), true)));
}

#[test]
fn a_grant_that_is_over_does_not_take_the_place_of_a_valid_one() {
    let mut machine = Machine::new();
    machine.hear(Input::Granted(grant(1)));
    assert_eq!(machine.shows(), Some((Some(&grant(1)), false)));
    let old = Grant::new(MemberRole::Member, claims(), start().plus_seconds(-2 * GRANT_LIFETIME_S));
    machine.hear(Input::Granted(old.sign(GrantSubject::Machine(&peer(0)), &repository(), &key(1))));
    assert_eq!(machine.shows(), None, "it goes on to show the other one");
}

#[test]
fn what_the_next_key_signed_waits_for_the_metadata_that_names_it() {
    let mut machine = Machine::new();
    machine.meet(SEED, MemberRole::Seed);
    machine.hear_from(SEED, ControlMessage::Grant(grant(1)));
    machine.hear_from(SEED, ControlMessage::Revoked(vec![entry(5, 1), entry(6, 2)]));
    machine.hear_from(SEED, ControlMessage::Grant(grant(2)));
    assert_eq!(machine.shows(), None);
    let target = |machine: &Machine| [5, 6].map(|number| machine.engine.revoked().has_machine(&peer(number)));
    assert_eq!(target(&machine), [true, false]);
    machine.replace_key(2);
    assert_eq!(machine.shows(), Some((Some(&grant(2)), false)));
    assert_eq!(target(&machine), [false, true], "a thief may have had the old key");
    let handed_over = ControlMessage::Revoked(vec![entry(5, 1)]);
    let is_handed_over = |effect: &Effect| matches!(effect, Effect::Swarm(SwarmEffect::Control { message, .. }) if *message == handed_over);
    assert!(machine.effects.iter().any(is_handed_over), "the seed may never have heard of it");
}

#[test]
fn sessions_from_before_a_key_was_replaced_end_after_a_minute_but_for_the_seed_of_the_ticket() {
    let mut machine = Machine::new();
    machine.meet(SEED, MemberRole::Seed);
    machine.meet(2, MemberRole::Member);
    machine.meet(3, MemberRole::Seed);
    machine.replace_key(2);
    machine.wait(59);
    assert_eq!(machine.parts_from(), []);
    for number in [2, 3] {
        machine.wait(2);
        assert!(machine.parts_from().contains(&peer(number)), "{number}");
        let reason = "it was told to go".to_owned();
        machine.hear(Input::Swarm(SwarmInput::Disconnected { peer: peer(number), reason }));
    }
    machine.wait(60);
    assert_eq!(machine.parts_from(), []);
}

#[test]
fn a_neighbour_that_knows_something_else_gets_everything_and_knows_the_last_message() {
    let mut machine = Machine::new();
    let most = u32::try_from(MAX_REVOCATIONS).expect("small");
    let entries: Vec<Signed> = (100..100 + 2 * most).map(|number| entry(number, 1)).collect();
    machine.hear(Input::Revoked(entries));
    machine.meet(2, MemberRole::Member);
    assert_eq!(machine.sends_lists(), [MAX_REVOCATIONS, MAX_REVOCATIONS, 0]);
    machine.hear_from(2, ControlMessage::Revoked(vec![entry(100, 1)]));
    assert!(machine.sends_lists().is_empty(), "it is no news");
    machine.meet(3, MemberRole::Member);
    machine.hear_from(2, ControlMessage::Revoked(vec![entry(3, 1)]));
    assert_eq!((machine.sends_lists(), machine.parts_from()), (vec![1_usize], vec![peer(3)]), "it hears why");
}

#[test]
fn the_list_of_years_is_told_step_by_step_and_not_saved_with_each_message() {
    let mut machine = Machine::new();
    let entries = |count: usize| (100..).take(count).map(|number| entry(number, 1)).collect::<Vec<_>>();
    machine.meet(2, MemberRole::Member);
    machine.hear_from(2, ControlMessage::Revoked(entries(MAX_REVOCATIONS)));
    assert_eq!(machine.saves(), 0, "more may follow");
    machine.wait(2);
    assert_eq!(machine.saves(), 1);
    machine.hear(Input::Revoked(entries(MAX_UNVERIFIED + 1)));
    assert_eq!(machine.saves(), 1, "an operator waits for it");
    machine.meet(3, MemberRole::Member);
    assert_eq!(machine.sends_lists(), [MAX_REVOCATIONS; MAX_UNVERIFIED / MAX_REVOCATIONS]);
    machine.wait(2);
    assert_eq!(machine.sends_lists(), [1]);
}

#[test]
fn what_a_seed_signed_again_with_a_new_key_is_told_step_by_step_too() {
    let mut machine = Machine::new();
    machine.meet(2, MemberRole::Member);
    machine.hear(Input::Revoked((100..).take(MAX_UNVERIFIED + 1).map(|number| entry(number, 1)).collect()));
    assert_eq!(machine.sends_lists(), [MAX_REVOCATIONS; MAX_UNVERIFIED / MAX_REVOCATIONS]);
    machine.wait(2);
    assert_eq!(machine.sends_lists(), [1]);
}

#[test]
fn what_the_next_key_signed_counts_however_much_the_one_before_had_signed() {
    let mut machine = Machine::new();
    machine.meet(2, MemberRole::Member);
    machine.hear(Input::Revoked((1_000..3_000).map(|number| entry(number, 1)).collect()));
    let again = || (1_000..).take(MAX_UNVERIFIED);
    for entries in again().map(|number| entry(number, 2)).collect::<Vec<_>>().chunks(MAX_REVOCATIONS) {
        machine.hear_from(2, ControlMessage::Revoked(entries.to_vec()));
    }
    assert_eq!(machine.parts_from(), [], "it is not to blame");
    machine.replace_key(2);
    assert!(again().all(|number| machine.engine.revoked().has_machine(&peer(number))));
    assert_eq!(machine.saves(), 1);
}

#[test]
fn who_was_shut_out_stays_out_whatever_the_clock_says() {
    let mut machine = Machine::new();
    machine.meet(2, MemberRole::Member);
    machine.hear_from(2, ControlMessage::Revoked(vec![entry(5, 1)]));
    machine.now.wall = start().plus_seconds(10 * GRANT_LIFETIME_S);
    machine.wait(2);
    machine.hear_from(2, ControlMessage::Revoked(vec![entry(6, 1)]));
    assert!([5, 6].iter().all(|number| machine.engine.revoked().has_machine(&peer(*number))));
}

#[test]
fn a_guest_does_not_hear_who_was_shut_out_and_has_no_say_in_it() {
    let mut machine = Machine::new();
    machine.hear(Input::Revoked(vec![entry(5, 1)]));
    machine.meet(2, MemberRole::Guest);
    assert!(machine.sends_lists().is_empty());
    machine.hear(Input::Revoked(vec![entry(6, 1)]));
    assert!(machine.sends_lists().is_empty());
    machine.hear_from(2, ControlMessage::Revoked(vec![entry(7, 1)]));
    assert!(!machine.engine.revoked().has_machine(&peer(7)));
}

#[test]
fn nobody_can_part_a_machine_from_the_seed_of_its_ticket() {
    let mut machine = Machine::new();
    machine.meet(SEED, MemberRole::Seed);
    machine.meet(2, MemberRole::Member);
    machine.hear_from(2, ControlMessage::Revoked(vec![entry(SEED, 1), entry(3, 1)]));
    assert!(machine.engine.revoked().has_machine(&peer(SEED)) && machine.parts_from().is_empty());
    machine.hear(Input::Swarm(SwarmInput::Disconnected { peer: peer(SEED), reason: "it stopped".to_owned() }));
    machine.meet(SEED, MemberRole::Seed);
    assert!(machine.parts_from().is_empty());
}

#[test]
fn a_flood_of_invented_entries_ends_the_session_and_keeps_no_true_one_out() {
    let mut machine = Machine::new();
    machine.meet(2, MemberRole::Member);
    machine.meet(3, MemberRole::Member);
    let invented: Vec<Signed> = (1_000..4_000).map(|number| entry(number, 9)).collect();
    let mut is_over = false;
    for entries in invented.chunks(MAX_REVOCATIONS) {
        machine.hear_from(2, ControlMessage::Revoked(entries.to_vec()));
        is_over |= machine.parts_from() == [peer(2)];
    }
    assert!(is_over);
    machine.hear_from(3, ControlMessage::Revoked(vec![entry(5, 1)]));
    assert!(machine.engine.revoked().has_machine(&peer(5)) && machine.parts_from().is_empty());
}

#[test]
fn the_inventions_of_one_neighbour_do_not_part_a_machine_from_one_that_knows_the_next_key() {
    let mut machine = Machine::new();
    machine.meet(2, MemberRole::Member);
    machine.meet(3, MemberRole::Member);
    for (number, by) in [(2, 9), (3, 2)] {
        let entries: Vec<Signed> = (1_000..).take(MAX_UNVERIFIED).map(|number| entry(number, by)).collect();
        for entries in entries.chunks(MAX_REVOCATIONS) {
            machine.hear_from(number, ControlMessage::Revoked(entries.to_vec()));
            assert_eq!(machine.parts_from(), []);
        }
    }
}

#[test]
fn who_is_not_let_in_says_so_once_for_each_reason_until_a_seed_lets_it_in() {
    let mut machine = Machine::new();
    let mut refused_by = |number, refusal| {
        let addresses = vec!["/ip4/192.0.2.1/tcp/1".to_owned()];
        let reason = String::new();
        let refusal = Some(refusal);
        machine.hear(Input::Swarm(SwarmInput::DialFailed { peer: peer(number), addresses, reason, refusal }));
        (machine.alarms(), machine.engine.refused())
    };
    assert_eq!(refused_by(2, Refusal::Unknown), (0, None), "only the word of a seed counts");
    assert_eq!(refused_by(SEED, Refusal::NotYet), (0, Some(Refusal::NotYet)), "it ends by itself");
    assert_eq!(refused_by(SEED, Refusal::TicketClosed), (1, Some(Refusal::TicketClosed)));
    assert_eq!(refused_by(SEED, Refusal::TicketClosed), (0, Some(Refusal::TicketClosed)));
    machine.meet(SEED, MemberRole::Seed);
    assert_eq!(machine.engine.refused(), None);
}
