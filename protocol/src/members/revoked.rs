//! Machines and tickets that were shut out. Every node keeps all of it for ever, and passes it on.
//!
//! Each entry is signed by itself and entries are only added, so that lists from several signers can be joined in any
//! order, while the seed is up or down. No clock can let anybody back in.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Signed, Terms};
use crate::digest::Digest;
use crate::key::{PublicKey, SigningKey};
use crate::node_status::Label;
use crate::peer::PeerId;
use crate::time::UtcTime;

/// What is shut out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShutOut {
    Machine(PeerId),
    /// All tickets of a name up to a number.
    Ticket {
        name: Label,
        number: u32,
        /// The machines that came with them, too.
        with_machines: bool,
    },
    /// The ticket for one machine that has this number. A seed from a backup would not know that it is used up.
    Once(u64),
    /// What only later versions know. It has no effect here, and is kept and passed on like the others.
    #[serde(untagged)]
    Later(Value),
}

/// An entry of the list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    pub shut_out: ShutOut,
    pub at: UtcTime,
}

const REVOCATION: &str = "updraft revocation";

impl Revocation {
    pub fn sign(&self, repository: &Digest, key: &SigningKey) -> Signed {
        Signed::new(REVOCATION, repository, "all", self, key)
    }

    pub fn open(signed: &Signed, repository: &Digest, keys: &[PublicKey]) -> Option<Self> {
        signed.open(REVOCATION, repository, "all", keys)
    }
}

/// How far the tickets of a name are closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Closed {
    /// The number of the next ticket: all before it let nobody in.
    pub next: u32,
    /// Grants of tickets with a lower number are not valid any more.
    pub ended: u32,
}

/// All that was shut out.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Revoked {
    machines: BTreeSet<PeerId>,
    tickets: BTreeMap<Label, Closed>,
    once: BTreeSet<u64>,
    signed: BTreeSet<Signed>,
}

impl Revoked {
    /// Adds an entry whose signature was checked; false if it is there already.
    pub fn add(&mut self, signed: Signed, entry: Revocation) -> bool {
        match entry.shut_out {
            ShutOut::Machine(peer) => _ = self.machines.insert(peer),
            ShutOut::Ticket { name, number, with_machines } => {
                let closed = self.tickets.entry(name).or_default();
                let next = number.saturating_add(1);
                closed.next = closed.next.max(next);
                closed.ended = closed.ended.max(if with_machines { next } else { 0 });
            }
            ShutOut::Once(once) => _ = self.once.insert(once),
            ShutOut::Later(_) => {}
        }
        self.signed.insert(signed)
    }

    pub fn has_machine(&self, peer: &PeerId) -> bool {
        self.machines.contains(peer)
    }

    /// Machines that were shut out by themselves.
    pub fn machines(&self) -> &BTreeSet<PeerId> {
        &self.machines
    }

    /// Whether a ticket lets nobody in any more.
    pub fn closes(&self, terms: &Terms) -> bool {
        terms.number < self.closed(terms.ticket.as_str()).next
            || terms.once.is_some_and(|once| self.once.contains(&once))
    }

    /// Whether a grant, or a token, with these terms is not valid any more because of its ticket.
    pub fn ends(&self, terms: &Terms) -> bool {
        terms.number < self.closed(terms.ticket.as_str()).ended
    }

    /// Whether a machine was shut out, itself or with the ticket by which it came.
    pub fn shuts_out(&self, peer: &PeerId, terms: Option<&Terms>) -> bool {
        self.has_machine(peer) || terms.is_some_and(|terms| self.ends(terms))
    }

    pub fn closed(&self, ticket: &str) -> Closed {
        self.tickets.get(ticket).copied().unwrap_or_default()
    }

    /// Whether an entry is there.
    pub fn has(&self, signed: &Signed) -> bool {
        self.signed.contains(signed)
    }

    /// Every entry, as it was signed.
    pub fn signed(&self) -> impl Iterator<Item = &Signed> {
        self.signed.iter()
    }

    /// Those that come after one of them; with none, every entry.
    pub fn signed_after(&self, last: Option<&Signed>) -> impl Iterator<Item = &Signed> {
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        self.signed.range::<Signed, _>((from, Bound::Unbounded))
    }

    /// The same for two nodes that know the same.
    pub fn digest(&self) -> u64 {
        let all: Vec<u8> = self.signed.iter().flat_map(|signed| signed.as_str().bytes()).collect();
        Digest::of(&all).prefix_u64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000 + seconds)
    }

    fn add(revoked: &mut Revoked, shut_out: ShutOut, when: i64) -> bool {
        let (repository, key) = (Digest::of(b"repository"), SigningKey::from_seed([1; 32]));
        let signed = Revocation { shut_out, at: at(when) }.sign(&repository, &key);
        assert_eq!(Revocation::open(&signed, &Digest::of(b"another"), &[key.public()]), None);
        let entry = Revocation::open(&signed, &repository, &[key.public()]).expect("signed");
        revoked.add(signed, entry)
    }

    #[test]
    fn a_closed_ticket_stays_closed_and_its_machines_stay_unless_they_are_shut_out_too() {
        let mut revoked = Revoked::default();
        let name: Label = "acme".parse().expect("a name");
        let ticket = |number, with_machines| ShutOut::Ticket { name: name.clone(), number, with_machines };
        let terms = |number| Terms::new(name.clone(), number);
        assert!(add(&mut revoked, ticket(1, false), 0));
        assert!(!add(&mut revoked, ticket(1, false), 0), "the same entry");
        assert!(revoked.closes(&terms(0)) && revoked.closes(&terms(1)) && !revoked.closes(&terms(2)));
        assert!(!revoked.ends(&terms(0)));
        assert!(add(&mut revoked, ticket(0, true), 2));
        assert!(revoked.ends(&terms(0)) && !revoked.ends(&terms(1)));
    }

    #[test]
    fn a_ticket_for_one_machine_is_closed_without_the_others_of_its_name() {
        let mut revoked = Revoked::default();
        let terms = |once| Terms { once, ..Terms::new("acme".parse().expect("a name"), 0) };
        assert!(add(&mut revoked, serde_json::from_str(r#"{"once":18446744073709551615}"#).expect("an entry"), 0));
        assert_eq!([Some(u64::MAX), Some(1), None].map(|once| revoked.closes(&terms(once))), [true, false, false]);
    }

    #[test]
    fn what_a_later_version_shuts_out_is_kept_as_it_was_signed() {
        let later = r#"{"site":"berlin"}"#;
        let mut revoked = Revoked::default();
        assert!(add(&mut revoked, serde_json::from_str(later).expect("understood as such"), 0));
        assert_eq!(revoked.signed().count(), 1);
        // Once a key was replaced, a seed signs it again.
        let known = r#"{"ticket":{"name":"acme","number":1,"with_machines":true}}"#;
        for text in [later, known] {
            let shut_out: ShutOut = serde_json::from_str(text).expect("understood");
            assert_eq!(matches!(shut_out, ShutOut::Later(_)), text == later);
            assert_eq!(serde_json::to_string(&shut_out).expect("plain data"), text);
        }
    }

    #[test]
    fn lists_can_be_joined_in_any_order() {
        let peer = |number: u8| PeerId::from_bytes(&[number; 8]).expect("in bounds");
        let (mut one, mut other) = (Revoked::default(), Revoked::default());
        for (number, when) in [(1, 0), (2, 50)] {
            assert!(add(&mut one, ShutOut::Machine(peer(number)), when));
        }
        for (number, when) in [(2, 50), (1, 0)] {
            assert!(add(&mut other, ShutOut::Machine(peer(number)), when));
        }
        assert_eq!((one.digest(), &one), (other.digest(), &other));
    }
}
