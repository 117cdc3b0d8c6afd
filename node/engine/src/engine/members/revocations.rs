//! Revocation notices. Every member keeps them, and passes new ones on. A guest could be anybody, and gets none.
//!
//! Two neighbours compare what they know when they meet. If it is not the same, each sends everything to the other one.

use std::collections::BTreeSet;
use std::sync::Arc;

use updraft_protocol::key::PublicKey;
use updraft_protocol::limits::MAX_REVOCATIONS;
use updraft_protocol::members::{MAX_ACCESS_HASHES, Revocation, Revoked, ShutOut, Signed, Terms};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use crate::engine::Engine;
use crate::engine::rollout::fleet::truncated_list;
use crate::io::{Effect, EventKind, NodeRecord, Now, RevokedMachineRecord, SwarmEffect};
use crate::peers::PeerSession;

/// Entries that wait for the metadata that names their key. Bounds memory, and how many invented ones are checked. So a
/// neighbour gets no more at once: if it missed a new key, it needs a moment to fetch the metadata.
pub(super) const MAX_UNCHECKED: usize = 16 * MAX_REVOCATIONS;
/// Maximum number of notices from neighbours that the access list lacks. Bounds what a thief of the key makes a node keep.
const MAX_UNLISTED: usize = 4_096;
/// Milliseconds that a seed waits for what its peers know. A silent one must not keep all newcomers out.
const LISTS_MS: u64 = 5_000;
/// Seconds for which it is news what was shut out here.
const NEW_S: i64 = 600;

/// Whether a seed that was away knows by now what was shut out meanwhile. Before that, it lets in no new machine.
#[derive(Debug, Default)]
pub(super) struct Lists {
    /// Peers that know something else, and have not sent everything yet.
    awaited: BTreeSet<PeerId>,
    /// Since when only they are waited for.
    since_ms: Option<u64>,
    are_known: bool,
}

impl Lists {
    pub(super) fn are_known(&self) -> bool {
        self.are_known
    }

    /// The peers have answered, or cannot be reached. Only what they send now is missing.
    pub(super) fn wait(&mut self, now_ms: u64) {
        let since_ms = *self.since_ms.get_or_insert(now_ms);
        self.are_known |= self.awaited.is_empty() || now_ms >= since_ms + LISTS_MS;
    }
}

impl Engine {
    /// What this node knows of those that were shut out, in one number.
    pub(in crate::engine) fn revoked_digest(&mut self) -> u64 {
        *self.members.digest.get_or_insert_with(|| self.members.revoked.digest())
    }

    /// A neighbour said what it knows, in the same way.
    pub(in crate::engine) fn compare_revoked(&mut self, peer: &PeerId, digest: u64) {
        self.hand_over_retired(peer);
        if digest == self.revoked_digest() || self.is_guest(peer) {
            return;
        }
        self.members.lists.awaited.insert(peer.clone());
        self.tell_entries(peer, None);
    }

    /// Sends a seed the notices of a replaced key that its list lacks.
    fn hand_over_retired(&mut self, peer: &PeerId) {
        if self.peers.is_seed(peer) {
            let retired = std::mem::take(&mut self.members.retired);
            self.send_revoked(peer, &retired);
        }
    }

    /// Sends a neighbour the entries after the `last` that it has got.
    fn tell_entries(&mut self, peer: &PeerId, last: Option<&Signed>) {
        let next: Vec<Signed> = self.members.revoked.signed_after(last).take(MAX_UNCHECKED).cloned().collect();
        self.send_revoked(peer, &next);
        if let Some(last) = next.last().filter(|_| next.len() == MAX_UNCHECKED) {
            self.members.telling.insert(peer.clone(), last.clone());
        } else if next.len().is_multiple_of(MAX_REVOCATIONS) {
            // The other one knows the last message by the room that is left in it.
            self.push(SwarmEffect::Control { peer: peer.clone(), message: ControlMessage::Revoked(Vec::new()) });
        }
    }

    /// Sends more to the neighbours that have not got everything yet.
    pub(super) fn go_on_telling(&mut self) {
        for (peer, last) in std::mem::take(&mut self.members.telling) {
            if self.peers.is_ready(&peer) {
                self.tell_entries(&peer, Some(&last));
            }
        }
    }

    fn send_revoked(&mut self, peer: &PeerId, entries: &[Signed]) {
        for entries in entries.chunks(MAX_REVOCATIONS) {
            self.push(SwarmEffect::Control { peer: peer.clone(), message: ControlMessage::Revoked(entries.to_vec()) });
        }
    }

    /// A seed that has heard all peers that it asked for newer metadata may still wait for what they have shut out.
    pub(super) fn await_lists(&mut self, now: Now) {
        if self.startup_sync.is_done() {
            self.members.lists.wait(now.mono_ms);
        }
    }

    /// A neighbour has sent everything, or is gone.
    pub(in crate::engine) fn await_no_list(&mut self, peer: &PeerId) {
        self.members.lists.awaited.remove(peer);
    }

    /// The data directory of this seed is a restored copy: it does not know what was shut out since.
    pub(in crate::engine) fn distrust_revoked(&mut self) {
        self.members.lists = Lists::default();
    }

    /// Entries of a neighbour, or of an operator here.
    pub(in crate::engine) fn on_revoked(&mut self, from: Option<&PeerId>, entries: Vec<Signed>, now: Now) {
        if from.is_some_and(|peer| self.is_guest(peer)) {
            return;
        }
        let is_last = entries.len() < MAX_REVOCATIONS;
        let retired = from.map(|_| self.open_retired(&entries)).unwrap_or_default();
        let (new, dropped) = self.take_entries(entries, from.is_some());
        if self.config.is_seed && from.is_some() {
            self.mark_unconfirmed(new.iter().map(|(_, notice)| notice).chain(&retired));
            self.sign_revocations(retired);
        }
        if let Some(peer) = from {
            if is_last {
                self.await_no_list(peer);
            }
            let may_be_honest = |session: &mut PeerSession| session.revocations.take(dropped, now.mono_ms);
            if dropped > 0 && !self.peers.session_mut(peer).is_some_and(may_be_honest) {
                self.record_fault(peer, "sent revocations that no known key signed", now);
            }
        }
        if self.config.is_seed || from.is_none() {
            // Once a key was replaced, a seed signs old entries again. They were told when they were new.
            let is_old = |entry: &Revocation| from.is_none() && now.wall.seconds_since(entry.at) > NEW_S;
            for (_, entry) in new.iter().filter(|(_, entry)| !is_old(entry)) {
                self.tell_revoked(entry);
                self.tell_late(entry);
            }
        }
        self.revoked_more(from, &new, now);
        if is_last || from.is_none() {
            self.save_entries();
        }
    }

    /// The new statements among `entries` that a retired key has signed, while this seed still accepts those.
    fn open_retired(&self, entries: &[Signed]) -> Vec<Revocation> {
        let keys: Vec<PublicKey> = self.members.access.retired_keys.iter().copied().map(PublicKey::ed25519).collect();
        let (repository, revoked) = (&self.config.repository, &self.members.revoked);
        let notices = entries.iter().filter_map(|signed| Revocation::open(signed, repository, &keys));
        let is_new = |notice: &Revocation| {
            !notice.shut_out.hashes(repository).iter().all(|hash| revoked.noticed().contains(hash))
        };
        notices
            .filter(|notice| is_new(notice) && !self.is_undone(notice) && revoked.unlisted() < MAX_UNLISTED)
            .collect()
    }

    /// Has notices signed with the current key. A thief of the old key may have revoked this seed.
    pub(super) fn sign_revocations(&mut self, mut notices: Vec<Revocation>) {
        notices.retain(|notice| notice.shut_out != ShutOut::Machine(self.config.me.clone()));
        if !notices.is_empty() {
            self.push(Effect::SignRevocations(notices));
        }
    }

    /// Records notices that this seed has not issued.
    fn mark_unconfirmed<'a>(&mut self, notices: impl Iterator<Item = &'a Revocation>) {
        let unconfirmed = &mut self.members.access.unconfirmed.0;
        let before = unconfirmed.len();
        unconfirmed.extend(notices.map(|notice| notice.id(&self.config.repository)));
        // The alarm repeats whenever the number has doubled.
        if unconfirmed.len().checked_ilog2() > before.checked_ilog2() {
            let text = format!(
                "{} revocations were not made at this seed; if you do not know them, the key `members` is stolen: replace it, and see `updraft revoke --undo --unconfirmed`",
                unconfirmed.len()
            );
            self.emit(EventKind::Alarm, None, text);
        }
    }

    /// Saves all entries, if there are new ones. A long list arrives in many messages, and is not saved with each.
    pub(super) fn save_entries(&mut self) {
        if std::mem::take(&mut self.members.has_unsaved) {
            self.keep_membership();
        }
    }

    /// Adds the entries that a present key signed. Returns those that are new, and how many others were dropped, because too
    /// many wait for the metadata that names their key.
    pub(super) fn take_entries(&mut self, entries: Vec<Signed>, is_received: bool) -> (Vec<(Signed, Revocation)>, u64) {
        let (mut new, mut dropped) = (Vec::new(), 0);
        for signed in entries {
            if self.members.revoked.has(&signed) || self.members.unchecked.contains(&signed) {
                continue;
            }
            let notice = Revocation::open(&signed, &self.config.repository, &self.members.keys);
            let is_refused = is_received
                && notice.as_ref().is_some_and(|notice| {
                    let revoked = &self.members.revoked;
                    self.is_undone(notice)
                        || revoked.unlisted() >= MAX_UNLISTED && !revoked.is_listed(notice)
                        || revoked.notices().len() >= MAX_ACCESS_HASHES
                });
            let members = &mut self.members;
            match notice {
                Some(_) if is_refused => {}
                Some(notice) => {
                    if Arc::make_mut(&mut members.revoked).add(signed.clone(), notice.clone()) {
                        members.digest = None;
                        new.push((signed, notice));
                    }
                }
                None if members.unchecked.len() < MAX_UNCHECKED => _ = members.unchecked.insert(signed),
                None => dropped += 1,
            }
        }
        (new, dropped)
    }

    /// Other keys sign from now on: entries of before may be void, and others may count that nobody could check.
    pub(super) fn check_entries_again(&mut self, now: Now) {
        let empty = Revoked::new(self.config.repository, self.members.revoked.list().clone());
        let before = std::mem::replace(&mut self.members.revoked, Arc::new(empty));
        self.members.digest = None;
        let mut all = std::mem::take(&mut self.members.unchecked);
        all.extend(before.signed().cloned());
        let mut new = self.take_entries(all.iter().cloned().collect(), !self.config.is_seed).0;
        self.members.unchecked.retain(|signed| !before.has(signed));
        let void = before.notices().iter().filter(|(signed, _)| !self.members.revoked.has(signed));
        if self.config.is_seed {
            // Nodes with 0.1.0 know no access list.
            let notices = void.map(|(_, notice)| notice.clone()).collect();
            self.sign_revocations(notices);
        } else {
            let unlisted = void.filter(|(_, notice)| !before.is_listed(notice));
            self.members.retired = unlisted.map(|(signed, _)| signed.clone()).take(MAX_UNCHECKED).collect();
            for seed in self.seeds() {
                self.hand_over_retired(&seed);
            }
        }
        new.retain(|(signed, _)| !before.has(signed));
        self.members.has_unsaved = true;
        self.revoked_more(None, &new, now);
    }

    /// Machines or tickets were shut out.
    fn revoked_more(&mut self, from: Option<&PeerId>, new: &[(Signed, Revocation)], now: Now) {
        if new.is_empty() {
            return;
        }
        self.members.has_unsaved = true;
        let revoked = &self.members.revoked;
        self.members.serials.retain(|peer, serial| revoked.valid_serial(peer) < *serial);
        // Before sessions end: who is shut out must not come back at once.
        self.update_door(now);
        let entries: Vec<Signed> = new.iter().map(|(signed, _)| signed.clone()).collect();
        let mut others = self.peers.ready();
        others.retain(|peer| Some(peer) != from && !self.is_guest(peer));
        for peer in others {
            if entries.len() > MAX_UNCHECKED {
                self.tell_entries(&peer, None);
            } else {
                self.send_revoked(&peer, &entries);
            }
        }
        self.forget_revoked();
        self.end_sessions(now);
    }

    fn tell_revoked(&mut self, entry: &Revocation) {
        let (peer, text) = match &entry.shut_out {
            ShutOut::Machine(peer) => (Some(peer), format!("{} was revoked", self.machine_name(peer))),
            ShutOut::Ticket { name, with_machines: false, .. } => (None, format!("the ticket {name} was closed")),
            ShutOut::Ticket { name, .. } => (None, format!("the ticket {name} and its machines were revoked")),
            ShutOut::Once(_) => (None, "a ticket for one machine was closed".to_owned()),
            ShutOut::Grant { .. } | ShutOut::Later(_) => return,
        };
        self.emit(EventKind::MemberRevoked, peer, text);
    }

    /// This seed learns only now that a ticket was closed. Who came with it since may be a thief under a new identity.
    fn tell_late(&mut self, entry: &Revocation) {
        let ShutOut::Ticket { name, number, with_machines: false } = &entry.shut_out else { return };
        let has_closed = |terms: &Terms| terms.ticket == *name && terms.number <= *number;
        let is_late = |node: &NodeRecord| {
            node.first_seen > entry.at && !node.is_known_by_grant && node.terms.as_ref().is_some_and(has_closed)
        };
        let late = self.fleet().iter().filter(|(_, node)| is_late(node)).map(|(peer, _)| peer.to_string());
        let late: Vec<String> = late.collect();
        if !late.is_empty() {
            let text = format!(
                "the ticket {name} was closed while this seed did not know it, and joined since: {}; revoke those that you do not know: updraft revoke ID",
                truncated_list(late.into_iter())
            );
            self.emit(EventKind::Alarm, None, text);
        }
    }

    /// Moves the revoked machines from a seed's fleet to its record of them.
    pub(in crate::engine) fn forget_revoked(&mut self) {
        let revoked = &self.members.revoked;
        let gone = self.fleet().iter().filter(|(peer, node)| revoked.shuts_out(peer, node.terms.as_ref()));
        let gone: Vec<PeerId> = gone.map(|(peer, _)| peer.clone()).collect();
        for peer in gone {
            if let Some(terms) = self.fleet.registry.terms().get(&peer).cloned() {
                let name = self.fleet().get(&peer).and_then(|node| node.status.name.clone());
                self.members.access.revoked_machines.insert(peer.clone(), RevokedMachineRecord { name, terms });
                self.members.has_unsaved = true;
            }
            self.fleet.registry.forget(&peer);
            self.release_turn(&peer);
        }
    }
}
