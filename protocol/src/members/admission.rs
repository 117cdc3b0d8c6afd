//! Admission: both ends of every connection check the other's credential before any other message.
//!
//! An admitted node gets this node's credential. Others learn nothing, unless they prove that they were members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{
    Credential, Entitlement, Grant, GrantSubject, MAX_FORMER_KEYS, MemberRole, Refusal, Revoked, Signed, TicketClaims,
    TicketSalt,
};
use crate::digest::Digest;
use crate::key::{PublicKey, SigningKey};
use crate::node_status::Label;
use crate::peer::PeerId;
use crate::time::UtcTime;

/// The facts by which a node admits others. The network shell has a copy, and never waits for the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmissionPolicy {
    pub repository: Digest,
    /// The keys that sign grants; until there is metadata, the key in the ticket.
    pub keys: Vec<PublicKey>,
    /// The earliest possible time, so that a clock that is behind admits no expired grant.
    pub not_before: UtcTime,
    /// Whether everybody may fetch every product without a ticket.
    pub admits_guests: bool,
    /// The role of this node.
    pub role: MemberRole,
    /// The credential of this node.
    pub credential: Credential,
    /// The seeds of the access list, or of the ticket until there is a list. They are believed without a grant: the keys
    /// may have been replaced meanwhile, and this node learns of that from a seed.
    pub seeds: BTreeSet<PeerId>,
    pub revoked: Arc<Revoked>,
    /// `None` except on a seed.
    pub register: Option<EnrolmentRegister>,
}

/// A seed's record of enrolments.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EnrolmentRegister {
    /// Every enrolled machine, with the claims of its ticket.
    pub members: Arc<BTreeMap<PeerId, TicketClaims>>,
    /// The machine that has used each single-use ticket, by [`TicketClaims::once`]. It may be revoked or forgotten
    /// since.
    pub used: Arc<BTreeMap<u64, PeerId>>,
    /// The number of machines with a ticket of each name.
    pub counts: Arc<BTreeMap<Label, u64>>,
    /// The tickets whose text does not say everything, by [`TicketClaims::id`].
    pub rules: Arc<BTreeMap<u64, TicketRule>>,
    /// The last keys that were replaced. They admit nobody, and only show who was a member.
    pub former_keys: Vec<PublicKey>,
    /// Whether the seed knows all closed tickets. After a start, it must ask its peers first.
    pub is_up_to_date: bool,
}

/// The facts about a ticket that only its seed has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TicketRule {
    /// The claims that apply in place of those in the ticket's text.
    pub claims: TicketClaims,
    pub salt: Option<TicketSalt>,
}

impl EnrolmentRegister {
    /// Whether a ticket has all its machines, and `peer` is none of them.
    pub fn is_full(&self, peer: &PeerId, claims: &TicketClaims) -> bool {
        let is_counted = self.members.get(peer).is_some_and(|known| known.ticket == claims.ticket);
        let count = self.counts.get(&claims.ticket).copied().unwrap_or(0);
        claims.once.and_then(|once| self.used.get(&once)).is_some_and(|user| user != peer)
            || !is_counted && claims.max_machines.is_some_and(|max| count >= max.into())
    }
}

/// An admitted node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub role: MemberRole,
    /// `None` for guests, and for seeds that were admitted by their id alone.
    pub grant: Option<Grant>,
    /// Whether the seed has yet to issue `grant`.
    pub is_new: bool,
    /// The key that has signed `grant`, if the node has shown it. Once that key is replaced, the node gets no release.
    pub signer: Option<PublicKey>,
}

impl Member {
    /// A node that was not admitted by the signature of a grant.
    pub fn new(role: MemberRole, grant: Option<Grant>, is_new: bool) -> Self {
        Self { role, grant, is_new, signer: None }
    }

    /// A seed that is admitted by its id alone.
    pub fn seed() -> Self {
        Self::new(MemberRole::Seed, None, false)
    }

    /// A node without a ticket.
    pub fn guest() -> Self {
        Self::new(MemberRole::Guest, None, false)
    }
}

/// The private halves of these keys, as far as they are on this machine.
pub type PrivateKeys<'a> = &'a dyn Fn(&[PublicKey]) -> Vec<SigningKey>;

impl AdmissionPolicy {
    /// Checks the credential of `peer`, whose id the connection has proved.
    ///
    /// # Errors
    ///
    /// The reason for the refusal, if the peer is not admitted.
    pub fn admit(
        &self,
        peer: &PeerId,
        shown: &Credential,
        now: UtcTime,
        private_keys: PrivateKeys<'_>,
    ) -> Result<Member, Refusal> {
        let now = now.max(self.not_before);
        // A seed cannot be revoked, because it brings the next key after a theft.
        if self.revoked.has_machine(peer) && !self.seeds.contains(peer) {
            return Err(Refusal::Revoked);
        }
        let (grant, signer) = self.open_grant(peer, shown, &self.keys).unzip();
        let is_ended = grant.as_ref().is_some_and(|grant| self.revoked.ends(&grant.claims));
        let redeemed = self.redeem(peer, shown, now, private_keys);
        let known = self.register.as_ref().and_then(|register| register.members.get(peer));
        let known = known.filter(|claims| self.is_renewable(claims, now));
        // A machine gets the claims of a new ticket. For the ticket that it has, the seed's record takes precedence.
        let due = match &redeemed {
            Some(Ok(claims)) => known.filter(|known| known.id() == claims.id()).or(Some(claims)),
            _ => known,
        };
        let is_outdated = |grant: &Grant| {
            // An operator's rights come from the proof of his ticket, in each session.
            let is_unproven = |due: &TicketClaims| due.role.is_operator() && matches!(redeemed, Some(Ok(_)));
            // A restored seed may not know that the machine has changed its ticket.
            let applies = |due: &TicketClaims| matches!(redeemed, Some(Ok(_))) || due.id() == grant.claims.id();
            due.is_some_and(|due| (*due != grant.claims || is_unproven(due)) && applies(due))
                || self.revoked.supersedes(peer, grant.serial)
        };
        if let Some(grant) = grant.as_ref().filter(|grant| !is_ended && !grant.is_over(now) && !is_outdated(grant)) {
            let role = self.role_of(peer, grant);
            return self.meets(Member { role, grant: Some(grant.clone()), is_new: false, signer: signer.cloned() });
        }
        if self.seeds.contains(peer) {
            return Ok(Member::seed());
        }
        if let Some(claims) = due {
            let grant = Grant::new(MemberRole::Member, claims.clone(), now);
            return Ok(Member::new(MemberRole::Member, Some(grant), true));
        }
        if let Some(Err(refusal)) = redeemed {
            return Err(refusal);
        }
        match grant {
            Some(_) if is_ended => Err(Refusal::Revoked),
            Some(_) => Err(Refusal::Expired),
            None if self.admits_any_guest() => self.meets(Member::guest()),
            None => Err(Refusal::Unknown),
        }
    }

    /// The grant in a credential that one of `keys` has signed, with that key.
    fn open_grant<'a>(
        &self,
        peer: &PeerId,
        shown: &Credential,
        keys: &'a [PublicKey],
    ) -> Option<(Grant, &'a PublicKey)> {
        let open = |signed| {
            let subject = GrantSubject::Machine(peer);
            keys.chunks(1).find_map(|key| Some((Grant::open(signed, subject, &self.repository, key)?, &key[0])))
        };
        shown.grant.iter().chain(shown.former_grants.iter().take(MAX_FORMER_KEYS)).find_map(open)
    }

    /// The claims of a refused machine that an operator may admit: it proves a ticket or a grant of this repository,
    /// even one of a replaced key, and is not revoked. `None` on other nodes than a seed.
    pub fn applicant(&self, peer: &PeerId, shown: &Credential, private_keys: PrivateKeys<'_>) -> Option<TicketClaims> {
        let register = self.register.as_ref().filter(|register| register.is_up_to_date)?;
        let keys = [&self.keys[..], &register.former_keys].concat();
        let proof = shown.claim.as_ref();
        let by_ticket =
            proof.and_then(|proof| proof.open(peer, &self.repository, &private_keys(&keys), &register.rules));
        let by_grant = || self.open_grant(peer, shown, &keys).filter(|(grant, _)| grant.role == MemberRole::Member);
        let claims = by_ticket.or_else(|| Some(by_grant()?.0.claims))?;
        (!claims.role.is_operator() && !self.revoked.is_revoked(peer, Some(&claims))).then_some(claims)
    }

    /// The role of a node with a valid grant. A seed that the access list does not name counts as a member, so that it
    /// can deliver the list that names it. A seed recognises another by its grant, to warn of it.
    pub fn role_of(&self, peer: &PeerId, grant: &Grant) -> MemberRole {
        let is_unlisted = !self.revoked.list().seeds.is_empty() && !self.seeds.contains(peer);
        if is_unlisted && self.role != MemberRole::Seed { MemberRole::Member } else { grant.role }
    }

    /// Whether guests may fetch some product, or all.
    pub fn admits_any_guest(&self) -> bool {
        self.admits_guests || !self.revoked.list().guests.is_empty()
    }

    /// Whether a node was admitted by the signature of a key that has been replaced since. A thief may have that key.
    pub fn is_stale(&self, peer: &PeerId, member: &Member) -> bool {
        !self.seeds.contains(peer) && member.signer.as_ref().is_some_and(|signer| !self.keys.contains(signer))
    }

    /// The releases that an admitted node may fetch.
    pub fn entitlement_of(&self, peer: &PeerId, member: &Member) -> Entitlement {
        let whole = |product: &_| (Clone::clone(product), BTreeSet::new());
        match &member.grant {
            _ if self.is_stale(peer, member) => Entitlement::NONE,
            Some(grant) => grant.claims.entitlement(),
            None if member.role == MemberRole::Guest && !self.admits_guests => {
                Entitlement::Only(self.revoked.list().guests.iter().map(whole).collect())
            }
            None => Entitlement::All,
        }
    }

    /// The claims of a token; `None` if it is invalid, expired or revoked.
    pub fn token_claims(&self, token: &Signed, now: UtcTime) -> Option<TicketClaims> {
        let grant = Grant::open(token, GrantSubject::Bearer, &self.repository, &self.keys)?;
        let is_valid = !grant.is_over(now.max(self.not_before)) && !self.revoked.ends(&grant.claims);
        is_valid.then_some(grant.claims)
    }

    /// Whether an enrolled machine gets a new grant without a ticket, after its grant has expired or the key was
    /// rotated.
    fn is_renewable(&self, claims: &TicketClaims, now: UtcTime) -> bool {
        claims.member_for_s.is_none() && !claims.is_over(now) && !self.revoked.ends(claims)
    }

    /// The claims of the ticket that a machine proves to a seed, or the reason for refusing it.
    fn redeem(
        &self,
        peer: &PeerId,
        shown: &Credential,
        now: UtcTime,
        private_keys: PrivateKeys<'_>,
    ) -> Option<Result<TicketClaims, Refusal>> {
        let register = self.register.as_ref()?;
        let claim = shown.claim.as_ref()?;
        let claims = claim.open(peer, &self.repository, &private_keys(&self.keys), &register.rules)?;
        Some(if !register.is_up_to_date {
            Err(Refusal::NotYet)
        } else if self.revoked.closes(&claims) || claims.is_over(now) {
            Err(Refusal::TicketClosed)
        } else if register.is_full(peer, &claims) {
            Err(Refusal::TicketUsed)
        } else {
            Ok(claims)
        })
    }

    fn meets(&self, other: Member) -> Result<Member, Refusal> {
        if self.role.meets(other.role) { Ok(other) } else { Err(Refusal::IsGuest) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Revocation, RevocationTarget, TicketSecret};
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

    fn claims(number: u32) -> TicketClaims {
        TicketClaims::new("acme".parse().expect("a name"), number)
    }

    fn repository() -> Digest {
        Digest::of(b"repository")
    }

    /// The policy of a seed or a member.
    fn policy(role: MemberRole) -> AdmissionPolicy {
        AdmissionPolicy {
            repository: repository(),
            keys: vec![key(1).public()],
            not_before: at(0),
            admits_guests: false,
            role,
            credential: Credential::default(),
            seeds: BTreeSet::new(),
            revoked: Arc::default(),
            register: (role == MemberRole::Seed).then(|| register(&[])),
        }
    }

    /// A seed that let these machines in.
    fn register(members: &[(u8, TicketClaims)]) -> EnrolmentRegister {
        let members = members.iter().map(|(number, claims)| (peer(*number), claims.clone())).collect();
        EnrolmentRegister { members: Arc::new(members), is_up_to_date: true, ..EnrolmentRegister::default() }
    }

    fn admit(policy: &AdmissionPolicy, number: u8, shown: &Credential, now: i64) -> Result<Member, Refusal> {
        policy.admit(&peer(number), shown, at(now), &|_| vec![key(1)])
    }

    fn with_ticket(number: u8, claims: &TicketClaims) -> Credential {
        let claim = TicketSecret::new(claims, None, &repository(), &key(1)).claim(&peer(number));
        Credential { claim: Some(claim), ..Credential::default() }
    }

    fn with_grant(number: u8, grant: &Grant, by: u8) -> Credential {
        let signed = grant.sign(GrantSubject::Machine(&peer(number)), &repository(), &key(by));
        Credential { grant: Some(signed), ..Credential::default() }
    }

    fn revoke(policy: &mut AdmissionPolicy, target: RevocationTarget) {
        let entry = Revocation { target, at: at(0) };
        Arc::make_mut(&mut policy.revoked).add(entry.sign(&repository(), &key(1)), entry);
    }

    #[test]
    fn a_stranger_is_told_nothing_and_a_newcomer_needs_a_ticket_and_a_seed() {
        let seed = policy(MemberRole::Seed);
        let member = policy(MemberRole::Member);
        for policy in [&seed, &member] {
            assert_eq!(admit(policy, 1, &Credential::default(), 0), Err(Refusal::Unknown));
            assert_eq!(
                admit(policy, 2, &with_ticket(1, &claims(0)), 0),
                Err(Refusal::Unknown),
                "the ticket of another"
            );
        }
        assert_eq!(admit(&member, 1, &with_ticket(1, &claims(0)), 0), Err(Refusal::Unknown));
        let newcomer = admit(&seed, 1, &with_ticket(1, &claims(0)), 0).expect("let in");
        let grant = newcomer.grant.expect("a new one");
        assert!(newcomer.is_new && grant.claims == claims(0));
        let returning = admit(&member, 1, &with_grant(1, &grant, 1), 0).expect("let in");
        assert!(!returning.is_new);
        assert_eq!(admit(&member, 2, &with_grant(1, &grant, 1), 0), Err(Refusal::Unknown), "the grant of another");
        assert_eq!(admit(&member, 1, &with_grant(1, &grant, 2), 0), Err(Refusal::Unknown), "another key");
    }

    #[test]
    fn who_was_shut_out_stays_out_with_any_grant_and_any_ticket() {
        let grant = Grant::new(MemberRole::Member, claims(0), at(0));
        let mut policy = policy(MemberRole::Seed);
        revoke(&mut policy, RevocationTarget::Machine(peer(1)));
        let shown = Credential { grant: with_grant(1, &grant, 1).grant, ..with_ticket(1, &claims(0)) };
        assert_eq!(admit(&policy, 1, &shown, 0), Err(Refusal::Revoked));
        let name = claims(0).ticket;
        revoke(&mut policy, RevocationTarget::Ticket { name: name.clone(), number: 0, with_machines: false });
        assert_eq!(admit(&policy, 2, &with_ticket(2, &claims(0)), 0), Err(Refusal::TicketClosed));
        assert!(admit(&policy, 2, &with_ticket(2, &claims(1)), 0).is_ok(), "the next ticket of that name");
        assert!(admit(&policy, 3, &with_grant(3, &grant, 1), 0).is_ok(), "who came before stays");
        revoke(&mut policy, RevocationTarget::Ticket { name, number: 0, with_machines: true });
        assert_eq!(admit(&policy, 3, &with_grant(3, &grant, 1), 0), Err(Refusal::Revoked));
    }

    #[test]
    fn a_seed_knows_its_machines_when_their_grants_expired_or_the_key_was_replaced() {
        let grant = Grant::new(MemberRole::Member, claims(0), at(0));
        let mut seed = policy(MemberRole::Seed);
        let years = 2 * super::super::GRANT_LIFETIME_S;
        assert_eq!(admit(&seed, 1, &with_grant(1, &grant, 1), years), Err(Refusal::Expired));
        seed.register = Some(EnrolmentRegister { is_up_to_date: false, ..register(&[(1, claims(0))]) });
        for signer in [1, 2] {
            assert!(admit(&seed, 1, &with_grant(1, &grant, signer), years).expect("let in").is_new);
        }
        assert_eq!(admit(&seed, 2, &with_ticket(2, &claims(0)), 0), Err(Refusal::NotYet));
        let mut member = policy(MemberRole::Member);
        member.seeds.insert(peer(9));
        assert_eq!(admit(&member, 9, &Credential::default(), 0), Ok(Member::seed()));
        revoke(&mut member, RevocationTarget::Machine(peer(9)));
        assert_eq!(admit(&member, 9, &Credential::default(), 0), Ok(Member::seed()), "a thief may have the key");
    }

    #[test]
    fn a_member_that_comes_with_another_ticket_gets_what_that_one_permits_while_it_is_open() {
        let mut seed = policy(MemberRole::Seed);
        let grant = Grant::new(MemberRole::Member, claims(0), at(0));
        let other = TicketClaims { products: ["editor".parse().expect("a name")].into(), ..claims(1) };
        let shown = Credential { grant: with_grant(1, &grant, 1).grant, ..with_ticket(1, &other) };
        let terms_of = |policy: &AdmissionPolicy| {
            admit(policy, 1, &shown, 0).map(|member| member.grant.expect("it has one").claims)
        };
        assert_eq!(terms_of(&seed), Ok(other.clone()));
        seed.register = Some(register(&[(1, claims(0))]));
        assert_eq!(terms_of(&seed), Ok(other.clone()));
        revoke(&mut seed, RevocationTarget::Ticket { name: other.ticket, number: 1, with_machines: false });
        assert_eq!(terms_of(&seed), Ok(claims(0)));
    }

    #[test]
    fn a_ticket_for_one_machine_is_for_one_and_one_with_an_end_ends() {
        let mut seed = policy(MemberRole::Seed);
        let once = TicketClaims { once: Some(7), ..claims(0) };
        seed.register = Some(EnrolmentRegister { used: Arc::new([(7, peer(1))].into()), ..register(&[]) });
        assert!(admit(&seed, 1, &with_ticket(1, &once), 0).is_ok(), "again");
        assert_eq!(admit(&seed, 2, &with_ticket(2, &once), 0), Err(Refusal::TicketUsed));
        assert!(admit(&seed, 2, &with_ticket(2, &claims(0)), 0).is_ok(), "another ticket of that name");
        let until = TicketClaims { until: Some(at(10)), ..claims(0) };
        assert!(admit(&seed, 2, &with_ticket(2, &until), 9).is_ok());
        assert_eq!(admit(&seed, 2, &with_ticket(2, &until), 10), Err(Refusal::TicketClosed));
        seed.not_before = at(10);
        assert_eq!(admit(&seed, 2, &with_ticket(2, &until), 9), Err(Refusal::TicketClosed), "its clock is behind");
    }

    #[test]
    fn a_token_ends_with_its_time_and_with_its_name() {
        let mut policy = policy(MemberRole::Member);
        let grant = Grant { role: MemberRole::Member, claims: claims(0), expires: Some(at(10)), serial: 0 };
        let token = grant.sign(GrantSubject::Bearer, &repository(), &key(1));
        assert_eq!([9, 10].map(|now| policy.token_claims(&token, at(now))), [Some(claims(0)), None]);
        let of_machine = grant.sign(GrantSubject::Machine(&peer(1)), &repository(), &key(1));
        assert_eq!(policy.token_claims(&of_machine, at(0)), None);
        policy.not_before = at(10);
        assert_eq!(policy.token_claims(&token, at(9)), None, "the clock is behind");
        policy.not_before = at(0);
        revoke(&mut policy, RevocationTarget::Ticket { name: claims(0).ticket, number: 0, with_machines: true });
        assert_eq!(policy.token_claims(&token, at(9)), None);
    }

    #[test]
    fn guests_meet_seeds_and_each_other_and_never_members() {
        let with = |role| AdmissionPolicy { admits_guests: true, ..policy(role) };
        let nothing = Credential::default();
        let grant = Grant::new(MemberRole::Member, claims(0), at(0));
        assert_eq!(admit(&with(MemberRole::Seed), 1, &nothing, 0), Ok(Member::guest()));
        assert_eq!(admit(&with(MemberRole::Guest), 1, &nothing, 0), Ok(Member::guest()));
        assert_eq!(admit(&with(MemberRole::Member), 1, &nothing, 0), Err(Refusal::IsGuest));
        assert_eq!(admit(&with(MemberRole::Guest), 1, &with_grant(1, &grant, 1), 0), Err(Refusal::IsGuest));
        assert_eq!(admit(&policy(MemberRole::Seed), 1, &nothing, 0), Err(Refusal::Unknown));
    }
}
