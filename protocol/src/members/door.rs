//! Who is let in: both ends of every connection ask, before anything else is said.
//!
//! A node that is let in is told what this one shows. All others are told nothing, unless they can prove that they once
//! belonged here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Credential, Grant, Holder, Refusal, Revoked, Signed, Standing, Terms};
use crate::digest::Digest;
use crate::key::{PublicKey, SigningKey};
use crate::names::Product;
use crate::peer::PeerId;
use crate::time::UtcTime;

/// What a node must know to let others in. The network shell has a copy, and never waits for the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Door {
    pub repository: Digest,
    /// Who signs grants. Until there is metadata: the key in the ticket.
    pub keys: Vec<PublicKey>,
    /// A clock that says less is behind, and must not let in whose time is over.
    pub not_before: UtcTime,
    /// Everybody may fetch, without a ticket.
    pub admits_guests: bool,
    /// What this node is.
    pub standing: Standing,
    /// What it shows.
    pub credential: Credential,
    /// The seeds of the access list, or of the ticket until there is a list. They are believed without a grant: the keys
    /// may have been replaced meanwhile, and this node learns of that from a seed.
    pub seeds: BTreeSet<PeerId>,
    pub revoked: Arc<Revoked>,
    /// On a seed.
    pub register: Option<Register>,
}

/// What only a seed knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Register {
    /// Every machine that it let in, with the terms of its ticket.
    pub members: Arc<BTreeMap<PeerId, Terms>>,
    /// Which machine has used each ticket for one, by [`Terms::once`]. The machine may be shut out or forgotten since.
    pub used: Arc<BTreeMap<u64, PeerId>>,
    /// It knows which tickets were closed. A seed that was away has to ask its peers first.
    pub is_up_to_date: bool,
}

/// A node that was let in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub standing: Standing,
    /// None for guests, and for seeds that only the ticket names.
    pub grant: Option<Grant>,
    /// It has no valid grant yet, and gets this one from the seed that let it in.
    pub is_new: bool,
}

impl Member {
    fn new(standing: Standing, grant: Option<Grant>, is_new: bool) -> Self {
        Self { standing, grant, is_new }
    }

    /// A seed that the ticket names.
    pub fn seed() -> Self {
        Self::new(Standing::Seed, None, false)
    }

    /// A node without a ticket.
    pub fn guest() -> Self {
        Self::new(Standing::Guest, None, false)
    }
}

/// The private halves of these keys, as far as they are on this machine.
pub type PrivateKeys<'a> = &'a dyn Fn(&[PublicKey]) -> Vec<SigningKey>;

impl Door {
    /// Whether `peer`, which proved this id, is let in with what it shows.
    ///
    /// # Errors
    ///
    /// The reason for the refusal, if the peer is not admitted.
    pub fn judge(
        &self,
        peer: &PeerId,
        shown: &Credential,
        now: UtcTime,
        private_keys: PrivateKeys<'_>,
    ) -> Result<Member, Refusal> {
        let now = now.max(self.not_before);
        // Nobody can shut out the seeds of the ticket: they bring the next key after this one was stolen.
        if self.revoked.has_machine(peer) && !self.seeds.contains(peer) {
            return Err(Refusal::Revoked);
        }
        let open = |signed| Grant::open(signed, Holder::Machine(peer), &self.repository, &self.keys);
        let grant = shown.grant.as_ref().and_then(open);
        let is_ended = grant.as_ref().is_some_and(|grant| self.revoked.ends(&grant.terms));
        let redeemed = self.redeem(peer, shown, now, private_keys);
        // Who comes with another ticket gets what that one permits.
        let has_another = |grant: &Grant| matches!(&redeemed, Some(Ok(terms)) if *terms != grant.terms);
        let is_valid = |grant: &&Grant| !is_ended && !grant.is_over(now) && !has_another(grant);
        if let Some(grant) =
            grant.as_ref().filter(is_valid).filter(|grant| !self.revoked.supersedes(peer, grant.serial))
        {
            return self.meets(Member::new(self.standing_of(peer, grant), Some(grant.clone()), false));
        }
        if self.seeds.contains(peer) {
            return Ok(Member::seed());
        }
        let known = self.register.as_ref().and_then(|register| register.members.get(peer));
        let terms = match (redeemed, known.filter(|terms| self.lasts(terms, now))) {
            (Some(Ok(terms)), _) => Some(terms),
            (_, Some(terms)) => Some(terms.clone()),
            (Some(Err(refusal)), None) => return Err(refusal),
            (None, None) => None,
        };
        if let Some(terms) = terms {
            let grant = Grant::new(Standing::Member, terms, now);
            return Ok(Member::new(Standing::Member, Some(grant), true));
        }
        match grant {
            Some(_) if is_ended => Err(Refusal::Revoked),
            Some(_) => Err(Refusal::Expired),
            None if self.admits_any_guest() => self.meets(Member::guest()),
            None => Err(Refusal::Unknown),
        }
    }

    /// The role of a node with a valid grant. A seed that the access list does not name counts as a member, so that it
    /// can deliver the list that names it. A seed recognises another by its grant, to warn of it.
    pub fn standing_of(&self, peer: &PeerId, grant: &Grant) -> Standing {
        let is_unlisted = !self.revoked.list().seeds.is_empty() && !self.seeds.contains(peer);
        if is_unlisted && self.standing != Standing::Seed { Standing::Member } else { grant.standing }
    }

    /// Whether guests may fetch some product, or all.
    pub fn admits_any_guest(&self) -> bool {
        self.admits_guests || !self.revoked.list().guests.is_empty()
    }

    /// The products that an admitted node may fetch; empty for all.
    pub fn products_of(&self, member: &Member) -> BTreeSet<Product> {
        match &member.grant {
            Some(grant) => grant.terms.machine_products(),
            None if member.standing == Standing::Guest && !self.admits_guests => self.revoked.list().guests.clone(),
            None => BTreeSet::new(),
        }
    }

    /// What a token permits. None: nothing, or not any more.
    pub fn terms(&self, token: &Signed, now: UtcTime) -> Option<Terms> {
        let grant = Grant::open(token, Holder::Bearer, &self.repository, &self.keys)?;
        let is_valid = !grant.is_over(now.max(self.not_before)) && !self.revoked.ends(&grant.terms);
        is_valid.then_some(grant.terms)
    }

    /// Whether a machine that was let in before gets a new grant without a ticket: its grant expired while it was away, or
    /// the key that signed it was replaced.
    fn lasts(&self, terms: &Terms, now: UtcTime) -> bool {
        terms.member_for_s.is_none() && !terms.is_over(now) && !self.revoked.ends(terms)
    }

    /// What the ticket permits that a machine shows to a seed, or why it lets nobody in.
    fn redeem(
        &self,
        peer: &PeerId,
        shown: &Credential,
        now: UtcTime,
        private_keys: PrivateKeys<'_>,
    ) -> Option<Result<Terms, Refusal>> {
        let (register, claim) = (self.register.as_ref()?, shown.claim.as_ref()?);
        let terms = claim.open(peer, &self.repository, &private_keys(&self.keys))?;
        let user = terms.once.and_then(|once| register.used.get(&once));
        Some(if !register.is_up_to_date {
            Err(Refusal::NotYet)
        } else if self.revoked.closes(&terms) || terms.is_over(now) {
            Err(Refusal::TicketClosed)
        } else if user.is_some_and(|user| user != peer) {
            Err(Refusal::TicketUsed)
        } else {
            Ok(terms)
        })
    }

    fn meets(&self, other: Member) -> Result<Member, Refusal> {
        if self.standing.meets(other.standing) { Ok(other) } else { Err(Refusal::IsGuest) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Pass, Revocation, ShutOut};
    use super::*;

    fn at(seconds: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000 + seconds)
    }

    fn peer(number: u8) -> PeerId {
        PeerId::from_bytes(&[number; 8]).expect("in bounds")
    }

    fn key(number: u8) -> SigningKey {
        SigningKey::from_seed([number; 32])
    }

    fn terms(number: u32) -> Terms {
        Terms::new("acme".parse().expect("a name"), number)
    }

    fn repository() -> Digest {
        Digest::of(b"repository")
    }

    /// A seed's door, or that of a member.
    fn door(standing: Standing) -> Door {
        Door {
            repository: repository(),
            keys: vec![key(1).public()],
            not_before: at(0),
            admits_guests: false,
            standing,
            credential: Credential::default(),
            seeds: BTreeSet::new(),
            revoked: Arc::default(),
            register: (standing == Standing::Seed).then(|| register(&[])),
        }
    }

    /// A seed that let these machines in.
    fn register(members: &[(u8, Terms)]) -> Register {
        let members = members.iter().map(|(number, terms)| (peer(*number), terms.clone())).collect();
        Register { members: Arc::new(members), used: Arc::default(), is_up_to_date: true }
    }

    fn judge(door: &Door, number: u8, shown: &Credential, now: i64) -> Result<Member, Refusal> {
        door.judge(&peer(number), shown, at(now), &|_| vec![key(1)])
    }

    fn with_ticket(number: u8, terms: &Terms) -> Credential {
        let claim = Pass::new(terms, &repository(), &key(1)).claim(&peer(number));
        Credential { grant: None, claim: Some(claim) }
    }

    fn with_grant(number: u8, grant: &Grant, by: u8) -> Credential {
        let signed = grant.sign(Holder::Machine(&peer(number)), &repository(), &key(by));
        Credential { grant: Some(signed), claim: None }
    }

    fn revoke(door: &mut Door, shut_out: ShutOut) {
        let entry = Revocation { shut_out, at: at(0) };
        Arc::make_mut(&mut door.revoked).add(entry.sign(&repository(), &key(1)), entry);
    }

    #[test]
    fn a_stranger_is_told_nothing_and_a_newcomer_needs_a_ticket_and_a_seed() {
        let (seed, member) = (door(Standing::Seed), door(Standing::Member));
        for door in [&seed, &member] {
            assert_eq!(judge(door, 1, &Credential::default(), 0), Err(Refusal::Unknown));
            assert_eq!(judge(door, 2, &with_ticket(1, &terms(0)), 0), Err(Refusal::Unknown), "the ticket of another");
        }
        assert_eq!(judge(&member, 1, &with_ticket(1, &terms(0)), 0), Err(Refusal::Unknown));
        let newcomer = judge(&seed, 1, &with_ticket(1, &terms(0)), 0).expect("let in");
        let grant = newcomer.grant.expect("a new one");
        assert!(newcomer.is_new && grant.terms == terms(0));
        let returning = judge(&member, 1, &with_grant(1, &grant, 1), 0).expect("let in");
        assert!(!returning.is_new);
        assert_eq!(judge(&member, 2, &with_grant(1, &grant, 1), 0), Err(Refusal::Unknown), "the grant of another");
        assert_eq!(judge(&member, 1, &with_grant(1, &grant, 2), 0), Err(Refusal::Unknown), "another key");
    }

    #[test]
    fn who_was_shut_out_stays_out_with_any_grant_and_any_ticket() {
        let grant = Grant::new(Standing::Member, terms(0), at(0));
        let mut door = door(Standing::Seed);
        revoke(&mut door, ShutOut::Machine(peer(1)));
        let shown = Credential { grant: with_grant(1, &grant, 1).grant, ..with_ticket(1, &terms(0)) };
        assert_eq!(judge(&door, 1, &shown, 0), Err(Refusal::Revoked));
        let name = terms(0).ticket;
        revoke(&mut door, ShutOut::Ticket { name: name.clone(), number: 0, with_machines: false });
        assert_eq!(judge(&door, 2, &with_ticket(2, &terms(0)), 0), Err(Refusal::TicketClosed));
        assert!(judge(&door, 2, &with_ticket(2, &terms(1)), 0).is_ok(), "the next ticket of that name");
        assert!(judge(&door, 3, &with_grant(3, &grant, 1), 0).is_ok(), "who came before stays");
        revoke(&mut door, ShutOut::Ticket { name, number: 0, with_machines: true });
        assert_eq!(judge(&door, 3, &with_grant(3, &grant, 1), 0), Err(Refusal::Revoked));
    }

    #[test]
    fn a_seed_knows_its_machines_when_their_grants_expired_or_the_key_was_replaced() {
        let grant = Grant::new(Standing::Member, terms(0), at(0));
        let mut seed = door(Standing::Seed);
        let years = 2 * super::super::GRANT_S;
        assert_eq!(judge(&seed, 1, &with_grant(1, &grant, 1), years), Err(Refusal::Expired));
        seed.register = Some(Register { is_up_to_date: false, ..register(&[(1, terms(0))]) });
        for signer in [1, 2] {
            assert!(judge(&seed, 1, &with_grant(1, &grant, signer), years).expect("let in").is_new);
        }
        assert_eq!(judge(&seed, 2, &with_ticket(2, &terms(0)), 0), Err(Refusal::NotYet));
        let mut member = door(Standing::Member);
        member.seeds.insert(peer(9));
        assert_eq!(judge(&member, 9, &Credential::default(), 0), Ok(Member::seed()));
        revoke(&mut member, ShutOut::Machine(peer(9)));
        assert_eq!(judge(&member, 9, &Credential::default(), 0), Ok(Member::seed()), "a thief may have the key");
    }

    #[test]
    fn a_member_that_comes_with_another_ticket_gets_what_that_one_permits_while_it_is_open() {
        let (mut seed, grant) = (door(Standing::Seed), Grant::new(Standing::Member, terms(0), at(0)));
        let other = Terms { products: ["editor".parse().expect("a name")].into(), ..terms(1) };
        let shown = Credential { grant: with_grant(1, &grant, 1).grant, ..with_ticket(1, &other) };
        let terms_of = |door: &Door| judge(door, 1, &shown, 0).map(|member| member.grant.expect("it has one").terms);
        assert_eq!(terms_of(&seed), Ok(other.clone()));
        seed.register = Some(register(&[(1, terms(0))]));
        assert_eq!(terms_of(&seed), Ok(other.clone()));
        revoke(&mut seed, ShutOut::Ticket { name: other.ticket, number: 1, with_machines: false });
        assert_eq!(terms_of(&seed), Ok(terms(0)));
    }

    #[test]
    fn a_ticket_for_one_machine_is_for_one_and_one_with_an_end_ends() {
        let mut seed = door(Standing::Seed);
        let once = Terms { once: Some(7), ..terms(0) };
        seed.register = Some(Register { used: Arc::new([(7, peer(1))].into()), ..register(&[]) });
        assert!(judge(&seed, 1, &with_ticket(1, &once), 0).is_ok(), "again");
        assert_eq!(judge(&seed, 2, &with_ticket(2, &once), 0), Err(Refusal::TicketUsed));
        assert!(judge(&seed, 2, &with_ticket(2, &terms(0)), 0).is_ok(), "another ticket of that name");
        let until = Terms { until: Some(at(10)), ..terms(0) };
        assert!(judge(&seed, 2, &with_ticket(2, &until), 9).is_ok());
        assert_eq!(judge(&seed, 2, &with_ticket(2, &until), 10), Err(Refusal::TicketClosed));
        seed.not_before = at(10);
        assert_eq!(judge(&seed, 2, &with_ticket(2, &until), 9), Err(Refusal::TicketClosed), "its clock is behind");
    }

    #[test]
    fn a_token_ends_with_its_time_and_with_its_name() {
        let mut door = door(Standing::Member);
        let grant = Grant { standing: Standing::Member, terms: terms(0), expires: Some(at(10)), serial: 0 };
        let token = grant.sign(Holder::Bearer, &repository(), &key(1));
        assert_eq!([9, 10].map(|now| door.terms(&token, at(now))), [Some(terms(0)), None]);
        let of_machine = grant.sign(Holder::Machine(&peer(1)), &repository(), &key(1));
        assert_eq!(door.terms(&of_machine, at(0)), None);
        door.not_before = at(10);
        assert_eq!(door.terms(&token, at(9)), None, "the clock is behind");
        door.not_before = at(0);
        revoke(&mut door, ShutOut::Ticket { name: terms(0).ticket, number: 0, with_machines: true });
        assert_eq!(door.terms(&token, at(9)), None);
    }

    #[test]
    fn guests_meet_seeds_and_each_other_and_never_members() {
        let with = |standing| Door { admits_guests: true, ..door(standing) };
        let (nothing, grant) = (Credential::default(), Grant::new(Standing::Member, terms(0), at(0)));
        assert_eq!(judge(&with(Standing::Seed), 1, &nothing, 0), Ok(Member::guest()));
        assert_eq!(judge(&with(Standing::Guest), 1, &nothing, 0), Ok(Member::guest()));
        assert_eq!(judge(&with(Standing::Member), 1, &nothing, 0), Err(Refusal::IsGuest));
        assert_eq!(judge(&with(Standing::Guest), 1, &with_grant(1, &grant, 1), 0), Err(Refusal::IsGuest));
        assert_eq!(judge(&door(Standing::Seed), 1, &nothing, 0), Err(Refusal::Unknown));
    }
}
