//! Revocations: the hashes in the access list, and the notices that nodes gossip.
//!
//! A notice is signed by itself, so it works within a second and without the seed. The seed adds each one to the access
//! list, which also reaches nodes that have no sessions. A node refuses whatever is in either.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{AccessHash, AccessList, Signed, TicketClaims};
use crate::digest::Digest;
use crate::key::{PublicKey, SigningKey};
use crate::node_status::Label;
use crate::peer::PeerId;
use crate::time::UtcTime;

/// Number of a name's earliest tickets that one notice adds to the access list. Bounds what a thief's number costs.
const MAX_LISTED_NUMBERS: u32 = 256;

/// The subject of a revocation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RevocationTarget {
    Machine(PeerId),
    /// All tickets of a name up to a number.
    Ticket {
        name: Label,
        number: u32,
        /// Whether the grants of their machines end, too.
        with_machines: bool,
    },
    /// The single-use ticket with this id. A restored seed would not know that it was used.
    Once(u64),
    /// The grants of a machine with this serial number, because the machine has enrolled with another ticket.
    Grant {
        peer: PeerId,
        serial: u32,
    },
    /// A kind that only later versions know. Such a notice is dropped.
    #[serde(untagged)]
    Later(Value),
}

fn ticket_hash(repository: &Digest, name: &str, number: u32, with_machines: bool) -> AccessHash {
    AccessHash::of(repository, format_args!("ticket {number} {with_machines} {name}"))
}

impl RevocationTarget {
    /// The entries that stand for this in an access list.
    pub fn hashes(&self, repository: &Digest) -> Vec<AccessHash> {
        match self {
            Self::Machine(peer) => vec![AccessHash::of(repository, format_args!("machine {peer}"))],
            Self::Ticket { name, number, with_machines } => {
                let numbers = (0..MAX_LISTED_NUMBERS.min(*number)).chain([*number]);
                let kinds = numbers.flat_map(|number| [(number, false), (number, *with_machines)]);
                kinds
                    .map(|(number, with_machines)| ticket_hash(repository, name.as_str(), number, with_machines))
                    .collect()
            }
            Self::Once(id) => vec![AccessHash::of(repository, format_args!("once {id}"))],
            Self::Grant { peer, serial } => vec![AccessHash::of(repository, format_args!("grant {serial} {peer}"))],
            Self::Later(_) => Vec::new(),
        }
    }
}

/// The statement of a revocation notice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    #[serde(rename = "shut_out")]
    pub target: RevocationTarget,
    pub at: UtcTime,
}

const REVOCATION: &str = "updraft revocation";

impl Revocation {
    pub fn sign(&self, repository: &Digest, key: &SigningKey) -> Signed {
        Signed::new(REVOCATION, repository, "all", self, key)
    }

    /// The statement in a notice, if one of `keys` has signed it.
    pub fn open(signed: &Signed, repository: &Digest, keys: &[PublicKey]) -> Option<Self> {
        signed.open(REVOCATION, repository, "all", keys)
    }

    /// Identifies the statement, whichever key signs it.
    pub fn id(&self, repository: &Digest) -> AccessHash {
        AccessHash::of(repository, format_args!("notice {}", serde_json::to_string(self).expect("plain data")))
    }
}

/// The extent to which the tickets of a name are revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TicketRevocations {
    /// The number of the next ticket: all before it admit no machine.
    pub next: u32,
    /// Grants of tickets with a lower number are not valid any more.
    pub ended: u32,
}

/// Everything that a node knows to be revoked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Revoked {
    repository: Digest,
    list: Arc<AccessList>,
    notices: BTreeMap<Signed, Revocation>,
    /// The hashes of all notices.
    noticed: BTreeSet<AccessHash>,
    /// The tickets that notices name, also with numbers beyond `MAX_LISTED_NUMBERS`.
    tickets: BTreeMap<Label, TicketRevocations>,
    /// Number of notices that the list lacks.
    unlisted: usize,
}

impl Default for Revoked {
    fn default() -> Self {
        Self::new(Digest::ZERO, Arc::default())
    }
}

impl Revoked {
    /// The revocations of an access list, without notices.
    pub fn new(repository: Digest, list: Arc<AccessList>) -> Self {
        Self {
            repository,
            list,
            notices: BTreeMap::new(),
            noticed: BTreeSet::new(),
            tickets: BTreeMap::new(),
            unlisted: 0,
        }
    }

    pub fn list(&self) -> &Arc<AccessList> {
        &self.list
    }

    /// Whether the access list has all that a notice revokes.
    pub fn is_listed(&self, notice: &Revocation) -> bool {
        notice.target.hashes(&self.repository).iter().all(|hash| self.list.revoked.0.contains(hash))
    }

    /// The number of notices that the access list lacks.
    pub fn unlisted(&self) -> usize {
        self.unlisted
    }

    /// Adds a notice whose signature was verified. Returns false if it is known already, or of an unknown kind.
    pub fn add(&mut self, signed: Signed, notice: Revocation) -> bool {
        if matches!(notice.target, RevocationTarget::Later(_)) || self.has(&signed) {
            return false;
        }
        if let RevocationTarget::Ticket { name, number, with_machines } = &notice.target {
            let closed = self.tickets.entry(name.clone()).or_default();
            let next = number.saturating_add(1);
            closed.next = closed.next.max(next);
            closed.ended = closed.ended.max(if *with_machines { next } else { 0 });
        }
        self.unlisted += usize::from(!self.is_listed(&notice));
        self.noticed.extend(notice.target.hashes(&self.repository));
        self.notices.insert(signed, notice).is_none()
    }

    /// The hashes of all notices.
    pub fn noticed(&self) -> &BTreeSet<AccessHash> {
        &self.noticed
    }

    fn contains(&self, hash: &AccessHash) -> bool {
        self.noticed.contains(hash) || self.list.revoked.0.contains(hash)
    }

    fn revokes(&self, target: &RevocationTarget) -> bool {
        target.hashes(&self.repository).iter().all(|hash| self.contains(hash))
    }

    fn is_empty(&self) -> bool {
        self.notices.is_empty() && self.list.revoked.0.is_empty()
    }

    pub fn has_machine(&self, peer: &PeerId) -> bool {
        !self.is_empty() && self.revokes(&RevocationTarget::Machine(peer.clone()))
    }

    /// Whether a machine's grants with this serial number are superseded.
    pub fn supersedes(&self, peer: &PeerId, serial: u32) -> bool {
        !self.is_empty() && self.revokes(&RevocationTarget::Grant { peer: peer.clone(), serial })
    }

    /// The lowest serial number of a machine's grants that is not superseded.
    pub fn valid_serial(&self, peer: &PeerId) -> u32 {
        (0..u32::MAX).find(|serial| !self.supersedes(peer, *serial)).unwrap_or(u32::MAX)
    }

    fn has_ticket(&self, name: &str, number: u32, with_machines: bool) -> bool {
        let closed = self.tickets.get(name).copied().unwrap_or_default();
        number < if with_machines { closed.ended } else { closed.next }
            || !self.is_empty() && self.contains(&ticket_hash(&self.repository, name, number, with_machines))
    }

    /// Whether a ticket admits no further machine.
    pub fn closes(&self, claims: &TicketClaims) -> bool {
        self.has_ticket(claims.ticket.as_str(), claims.number, false)
            || claims.once.is_some_and(|id| self.revokes(&RevocationTarget::Once(id)))
    }

    /// Whether a grant or a token with these claims has ended with its ticket.
    pub fn ends(&self, claims: &TicketClaims) -> bool {
        self.has_ticket(claims.ticket.as_str(), claims.number, true)
    }

    /// Whether a machine is revoked, itself or with its ticket.
    pub fn is_revoked(&self, peer: &PeerId, claims: Option<&TicketClaims>) -> bool {
        self.has_machine(peer) || claims.is_some_and(|claims| self.ends(claims))
    }

    pub fn closed(&self, ticket: &str) -> TicketRevocations {
        let known = self.tickets.get(ticket).copied().unwrap_or_default();
        let first_valid = |from: u32, with_machines| {
            (from..u32::MAX).find(|number| !self.has_ticket(ticket, *number, with_machines)).unwrap_or(u32::MAX)
        };
        TicketRevocations { next: first_valid(known.next, false), ended: first_valid(known.ended, true) }
    }

    /// Whether this very notice is known.
    pub fn has(&self, signed: &Signed) -> bool {
        self.notices.contains_key(signed)
    }

    /// Every notice, with its statement.
    pub fn notices(&self) -> &BTreeMap<Signed, Revocation> {
        &self.notices
    }

    /// Every notice, as it was signed.
    pub fn signed(&self) -> impl Iterator<Item = &Signed> {
        self.notices.keys()
    }

    /// The notices after `last`; all if that is `None`.
    pub fn signed_after(&self, last: Option<&Signed>) -> impl Iterator<Item = &Signed> {
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        self.notices.range::<Signed, _>((from, Bound::Unbounded)).map(|(signed, _)| signed)
    }

    /// A checksum that is equal on two nodes with the same notices.
    pub fn digest(&self) -> u64 {
        let all: Vec<u8> = self.signed().flat_map(|signed| signed.as_str().bytes()).collect();
        Digest::of(&all).prefix_u64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000 + seconds)
    }

    fn add(revoked: &mut Revoked, target: RevocationTarget, when: i64) -> bool {
        let repository = Digest::of(b"repository");
        let key = SigningKey::from_seed([1; 32]);
        let signed = Revocation { target, at: at(when) }.sign(&repository, &key);
        assert_eq!(Revocation::open(&signed, &Digest::of(b"another"), &[key.public()]), None);
        let entry = Revocation::open(&signed, &repository, &[key.public()]).expect("signed");
        revoked.add(signed, entry)
    }

    #[test]
    fn a_closed_ticket_stays_closed_and_its_machines_stay_unless_they_are_shut_out_too() {
        let mut revoked = Revoked::default();
        let name: Label = "acme".parse().expect("a name");
        let ticket = |number, with_machines| RevocationTarget::Ticket { name: name.clone(), number, with_machines };
        let claims = |number| TicketClaims::new(name.clone(), number);
        assert!(add(&mut revoked, ticket(1, false), 0));
        assert!(!add(&mut revoked, ticket(1, false), 0), "the same entry");
        assert!(revoked.closes(&claims(0)) && revoked.closes(&claims(1)) && !revoked.closes(&claims(2)));
        assert!(!revoked.ends(&claims(0)));
        assert!(add(&mut revoked, ticket(0, true), 2));
        assert!(revoked.ends(&claims(0)) && !revoked.ends(&claims(1)));
    }

    #[test]
    fn a_ticket_for_one_machine_is_closed_without_the_others_of_its_name() {
        let mut revoked = Revoked::default();
        let claims = |once| TicketClaims { once, ..TicketClaims::new("acme".parse().expect("a name"), 0) };
        assert!(add(&mut revoked, serde_json::from_str(r#"{"once":18446744073709551615}"#).expect("an entry"), 0));
        assert_eq!([Some(u64::MAX), Some(1), None].map(|once| revoked.closes(&claims(once))), [true, false, false]);
    }

    #[test]
    fn the_access_list_alone_revokes_what_its_notices_did() {
        let name: Label = "acme".parse().expect("a name");
        let peer = PeerId::from_bytes(&[7; 4]).expect("an id");
        let mut noticed = Revoked::default();
        add(&mut noticed, RevocationTarget::Ticket { name: name.clone(), number: 1, with_machines: true }, 0);
        add(&mut noticed, RevocationTarget::Ticket { name: name.clone(), number: 2, with_machines: false }, 0);
        add(&mut noticed, RevocationTarget::Machine(peer.clone()), 0);
        add(&mut noticed, RevocationTarget::Grant { peer: peer.clone(), serial: 0 }, 0);
        let list =
            AccessList { revoked: crate::members::AccessHashes(noticed.noticed().clone()), ..AccessList::default() };
        for revoked in [&noticed, &Revoked::new(Digest::ZERO, Arc::new(list))] {
            assert_eq!(revoked.closed("acme"), TicketRevocations { next: 3, ended: 2 });
            assert_eq!(
                [0, 1, 2].map(|number| revoked.ends(&TicketClaims::new(name.clone(), number))),
                [true, true, false]
            );
            assert_eq!((revoked.has_machine(&peer), revoked.valid_serial(&peer)), (true, 1));
        }
    }

    #[test]
    fn a_notice_of_an_unknown_kind_is_read_and_dropped() {
        let later = r#"{"site":"berlin"}"#;
        let mut revoked = Revoked::default();
        assert!(!add(&mut revoked, serde_json::from_str(later).expect("understood as such"), 0));
        assert_eq!(revoked.signed().count(), 0);
        let known = r#"{"ticket":{"name":"acme","number":1,"with_machines":true}}"#;
        for text in [later, known] {
            let target: RevocationTarget = serde_json::from_str(text).expect("understood");
            assert_eq!(matches!(target, RevocationTarget::Later(_)), text == later);
            assert_eq!(serde_json::to_string(&target).expect("plain data"), text);
        }
    }

    #[test]
    fn lists_can_be_joined_in_any_order() {
        let peer = |number: u8| PeerId::from_bytes(&[number; 8]).expect("in bounds");
        let mut one = Revoked::default();
        let mut other = Revoked::default();
        for (number, when) in [(1, 0), (2, 50)] {
            assert!(add(&mut one, RevocationTarget::Machine(peer(number)), when));
        }
        for (number, when) in [(2, 50), (1, 0)] {
            assert!(add(&mut other, RevocationTarget::Machine(peer(number)), when));
        }
        assert_eq!((one.digest(), &one), (other.digest(), &other));
    }
}
