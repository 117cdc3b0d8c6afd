//! Membership in a test repository: tickets, grants and revocations.

use std::collections::BTreeSet;
use std::sync::Arc;

use updraft_protocol::key::SigningKey;
use updraft_protocol::members::{
    AdmissionPolicy, Credential, DEFAULT_TICKET, EnrolmentRegister, Grant, GrantSubject, Member, MemberRole,
    Revocation, RevocationTarget, Signed, TicketClaims, TicketSecret,
};
use updraft_protocol::peer::PeerId;
use updraft_protocol::ticket::Ticket;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{DelegatedRole, RoleName};

use super::TestRepository;

/// The first ticket of this name. It permits everything, for ever.
pub fn claims(ticket: &str) -> TicketClaims {
    TicketClaims::new(ticket.parse().expect("a name"), 0)
}

/// A machine that came with such a ticket, as the network shell reports it.
pub fn member() -> Member {
    member_with(claims(DEFAULT_TICKET))
}

/// Like [`member`], with a ticket of other claims.
pub fn member_with(claims: TicketClaims) -> Member {
    let role = MemberRole::Member;
    Member::new(role, Some(Grant { role, claims, expires: None, serial: 0 }), false)
}

impl TestRepository {
    /// The key that signs grants and revocations.
    pub fn members_key(&self) -> SigningKey {
        self.keys.key(&RoleName::members())
    }

    /// A ticket that permits everything.
    pub fn ticket(&self, addresses: Vec<String>) -> Ticket {
        self.ticket_with(&claims(DEFAULT_TICKET), addresses)
    }

    /// A ticket with these claims.
    pub fn ticket_with(&self, claims: &TicketClaims, addresses: Vec<String>) -> Ticket {
        let key = self.members_key();
        Ticket {
            repository: self.id,
            root_version: 1,
            root_sha256: self.id,
            min_timestamp_version: 1,
            addresses,
            web_seeds: Vec::new(),
            members_key: key.public().ed25519_bytes().expect("all test keys are"),
            pass: Some(TicketSecret::new(claims, None, &self.id, &key)),
        }
    }

    /// The grant of a machine that enrolled with a ticket.
    pub fn grant(&self, peer: &PeerId, claims: TicketClaims, now: UtcTime) -> Signed {
        Grant::new(MemberRole::Member, claims, now).sign(GrantSubject::Machine(peer), &self.id, &self.members_key())
    }

    /// A node's admission policy, including its own credential.
    pub fn admission_policy(&self, me: &PeerId, role: MemberRole, now: UtcTime) -> AdmissionPolicy {
        // A joining node trusts the seeds of its ticket.
        let grant = (role == MemberRole::Member).then(|| self.grant(me, claims(DEFAULT_TICKET), now));
        let register = EnrolmentRegister { is_up_to_date: true, ..EnrolmentRegister::default() };
        AdmissionPolicy {
            repository: self.id,
            keys: vec![self.members_key().public()],
            not_before: UtcTime::from_unix(0),
            admits_guests: false,
            role,
            credential: Credential { grant, ..Credential::default() },
            seeds: BTreeSet::new(),
            revoked: Arc::default(),
            register: (role == MemberRole::Seed).then_some(register),
        }
    }

    /// A signed revocation.
    pub fn revocation(&self, target: RevocationTarget, at: UtcTime) -> Signed {
        Revocation { target, at }.sign(&self.id, &self.members_key())
    }

    /// From the next set on, everybody may fetch without a ticket.
    pub fn admit_guests(&mut self, now: UtcTime) {
        self.change(&RoleName::members(), now, |role| role.admits_guests = true);
    }

    /// Replaces the key that signs grants. The next set names the new one.
    pub fn replace_members_key(&mut self, now: UtcTime) {
        *self.keys.replaced.entry(RoleName::members()).or_default() += 1;
        self.delegate_members(now);
    }

    pub(super) fn delegate_members(&mut self, now: UtcTime) {
        self.delegate(DelegatedRole::new(RoleName::members(), &["members/*"]).terminating(), now);
    }
}
