//! Revocation notices. Every member keeps them, and passes new ones on. A guest could be anybody, and gets none.
//!
//! Two neighbours compare what they know when they meet. If it is not the same, each sends everything to the other one.

use std::collections::BTreeSet;
use std::sync::Arc;

use updraft_protocol::key::PublicKey;
use updraft_protocol::limits::MAX_REVOCATIONS;
use updraft_protocol::members::{MAX_ACCESS_HASHES, Revocation, RevocationTarget, Revoked, Signed, TicketClaims};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use crate::engine::Engine;
use crate::engine::rollout::fleet::truncated_list;
use crate::io::{Effect, EventKind, NodeRecord, Now, RevokedMachineRecord, SwarmEffect};
use crate::peers::PeerSession;

/// Maximum number of notices that wait for the metadata that names their key. A neighbour gets no more at once, because
/// it may first have to fetch that metadata.
pub(super) const MAX_UNVERIFIED: usize = 16 * MAX_REVOCATIONS;
/// Maximum number of notices from neighbours that the access list lacks. Bounds what a thief of the key makes a node keep.
const MAX_UNLISTED: usize = 4_096;
/// Time that a seed waits for its peers' notices. A silent peer must not block enrolment.
const NOTICE_SYNC_TIMEOUT_MS: u64 = 5_000;
/// Age up to which a notice from this node causes an event.
const RECENT_NOTICE_S: i64 = 600;

/// A starting seed's progress in fetching the notices that it has missed. Until it has them, it enrols no machine.
#[derive(Debug, Default)]
pub(super) struct NoticeSync {
    /// Peers that have other notices, and have not sent all of them yet.
    awaited: BTreeSet<PeerId>,
    /// The start of the timeout.
    since_ms: Option<u64>,
    are_known: bool,
}

impl NoticeSync {
    pub(super) fn are_known(&self) -> bool {
        self.are_known
    }

    /// Starts the timeout, and ends the wait when no peer is awaited or the time is up.
    pub(super) fn wait(&mut self, now_ms: u64) {
        let since_ms = *self.since_ms.get_or_insert(now_ms);
        self.are_known |= self.awaited.is_empty() || now_ms >= since_ms + NOTICE_SYNC_TIMEOUT_MS;
    }
}

impl Engine {
    /// The checksum of this node's notices.
    pub(in crate::engine) fn revoked_digest(&mut self) -> u64 {
        *self.members.digest.get_or_insert_with(|| self.members.revoked.digest())
    }

    /// Compares a neighbour's checksum, and sends it all notices if it differs.
    pub(in crate::engine) fn compare_revoked(&mut self, peer: &PeerId, digest: u64) {
        self.hand_over_retired(peer);
        if digest == self.revoked_digest() || self.is_guest(peer) {
            return;
        }
        self.members.lists.awaited.insert(peer.clone());
        self.send_notices(peer, None);
    }

    /// Sends a seed the notices of a replaced key that its list lacks.
    fn hand_over_retired(&mut self, peer: &PeerId) {
        if self.peers.is_seed(peer) {
            let retired = std::mem::take(&mut self.members.retired);
            self.send_revoked(peer, &retired);
        }
    }

    /// Sends a neighbour the notices after `last`.
    fn send_notices(&mut self, peer: &PeerId, last: Option<&Signed>) {
        let next: Vec<Signed> = self.members.revoked.signed_after(last).take(MAX_UNVERIFIED).cloned().collect();
        self.send_revoked(peer, &next);
        if let Some(last) = next.last()
            && next.len() == MAX_UNVERIFIED
        {
            self.members.notice_cursors.insert(peer.clone(), last.clone());
        } else if next.len().is_multiple_of(MAX_REVOCATIONS) {
            // The receiver recognises the last message by its not being full.
            self.push(SwarmEffect::Control { peer: peer.clone(), message: ControlMessage::Revoked(Vec::new()) });
        }
    }

    /// Sends more to the neighbours that have not got everything yet.
    pub(super) fn continue_sending_notices(&mut self) {
        for (peer, last) in std::mem::take(&mut self.members.notice_cursors) {
            if self.peers.is_ready(&peer) {
                self.send_notices(&peer, Some(&last));
            }
        }
    }

    fn send_revoked(&mut self, peer: &PeerId, entries: &[Signed]) {
        for entries in entries.chunks(MAX_REVOCATIONS) {
            self.push(SwarmEffect::Control { peer: peer.clone(), message: ControlMessage::Revoked(entries.to_vec()) });
        }
    }

    /// Waits for the peers' notices, once the seed has heard of their metadata.
    pub(super) fn update_notice_sync(&mut self, now: Now) {
        if self.startup_sync.is_done() {
            self.members.lists.wait(now.mono_ms);
        }
    }

    /// Stops waiting for a neighbour that has sent everything, or is gone.
    pub(in crate::engine) fn end_notice_sync(&mut self, peer: &PeerId) {
        self.members.lists.awaited.remove(peer);
    }

    /// Waits for the peers' notices again, because this seed was restored from a backup.
    pub(in crate::engine) fn distrust_revoked(&mut self) {
        self.members.lists = NoticeSync::default();
    }

    /// Handles notices from a neighbour, or from this node if `from` is `None`.
    pub(in crate::engine) fn on_revoked(&mut self, from: Option<&PeerId>, entries: Vec<Signed>, now: Now) {
        if from.is_some_and(|peer| self.is_guest(peer)) {
            return;
        }
        let is_last = entries.len() < MAX_REVOCATIONS;
        let retired = from.map(|_| self.open_retired(&entries)).unwrap_or_default();
        let (new, dropped) = self.add_notices(entries, from.is_some());
        if self.config.is_seed && from.is_some() {
            self.mark_unconfirmed(new.iter().map(|(_, notice)| notice).chain(&retired));
            self.sign_revocations(retired);
        }
        if let Some(peer) = from {
            if is_last {
                self.end_notice_sync(peer);
            }
            let may_be_honest = |session: &mut PeerSession| session.revocations.take(dropped, now.mono_ms);
            if dropped > 0 && !self.peers.session_mut(peer).is_some_and(may_be_honest) {
                self.record_fault(peer, "sent revocations that no known key signed", now);
            }
        }
        if self.config.is_seed || from.is_none() {
            // After a key rotation, a seed signs old notices again. They have had their events.
            let is_old = |entry: &Revocation| from.is_none() && now.wall.seconds_since(entry.at) > RECENT_NOTICE_S;
            for (_, entry) in new.iter().filter(|(_, entry)| !is_old(entry)) {
                self.emit_revoked(entry);
                self.emit_late_enrolments(entry);
            }
        }
        self.enforce_notices(from, &new, now);
        if is_last || from.is_none() {
            self.save_notices();
        }
    }

    /// The new statements among `entries` that a retired key has signed, while this seed still accepts those.
    fn open_retired(&self, entries: &[Signed]) -> Vec<Revocation> {
        let keys: Vec<PublicKey> = self.members.access.retired_keys.iter().copied().map(PublicKey::ed25519).collect();
        let repository = &self.config.repository;
        let revoked = &self.members.revoked;
        let notices = entries.iter().filter_map(|signed| Revocation::open(signed, repository, &keys));
        let is_new =
            |notice: &Revocation| !notice.target.hashes(repository).iter().all(|hash| revoked.noticed().contains(hash));
        notices
            .filter(|notice| is_new(notice) && !self.is_undone(notice) && revoked.unlisted() < MAX_UNLISTED)
            .collect()
    }

    /// Has notices signed with the current key. A thief of the old key may have revoked this seed.
    pub(super) fn sign_revocations(&mut self, mut notices: Vec<Revocation>) {
        notices.retain(|notice| notice.target != RevocationTarget::Machine(self.config.me.clone()));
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

    /// Saves the notices if they have changed. A long list arrives in many messages, and is not saved with each.
    pub(super) fn save_notices(&mut self) {
        if std::mem::take(&mut self.members.has_unsaved) {
            self.save_membership();
        }
    }

    /// Adds the notices that a current key has signed. Returns the new ones, and the number dropped because too many
    /// are unverified.
    pub(super) fn add_notices(&mut self, entries: Vec<Signed>, is_received: bool) -> (Vec<(Signed, Revocation)>, u64) {
        let mut new = Vec::new();
        let mut dropped = 0;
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
                None if members.unchecked.len() < MAX_UNVERIFIED => _ = members.unchecked.insert(signed),
                None => dropped += 1,
            }
        }
        (new, dropped)
    }

    /// Verifies all notices under new keys. Known ones may become void, and unverified ones valid.
    pub(super) fn verify_notices_again(&mut self, now: Now) {
        let empty = Revoked::new(self.config.repository, self.members.revoked.list().clone());
        let before = std::mem::replace(&mut self.members.revoked, Arc::new(empty));
        self.members.digest = None;
        let mut all = std::mem::take(&mut self.members.unchecked);
        all.extend(before.signed().cloned());
        let mut new = self.add_notices(all.iter().cloned().collect(), !self.config.is_seed).0;
        self.members.unchecked.retain(|signed| !before.has(signed));
        let void = before.notices().iter().filter(|(signed, _)| !self.members.revoked.has(signed));
        if self.config.is_seed {
            // Nodes with 0.1.0 know no access list.
            let notices = void.map(|(_, notice)| notice.clone()).collect();
            self.sign_revocations(notices);
        } else {
            let unlisted = void.filter(|(_, notice)| !before.is_listed(notice));
            self.members.retired = unlisted.map(|(signed, _)| signed.clone()).take(MAX_UNVERIFIED).collect();
            for seed in self.seeds() {
                self.hand_over_retired(&seed);
            }
        }
        new.retain(|(signed, _)| !before.has(signed));
        self.members.has_unsaved = true;
        self.enforce_notices(None, &new, now);
    }

    /// Puts new notices into force, and forwards them.
    fn enforce_notices(&mut self, from: Option<&PeerId>, new: &[(Signed, Revocation)], now: Now) {
        if new.is_empty() {
            return;
        }
        self.members.has_unsaved = true;
        let revoked = &self.members.revoked;
        self.members.serials.retain(|peer, serial| revoked.valid_serial(peer) < *serial);
        // The policy changes before sessions end, or a revoked machine would reconnect at once.
        self.update_admission_policy(now);
        let entries: Vec<Signed> = new.iter().map(|(signed, _)| signed.clone()).collect();
        let mut others = self.peers.ready();
        others.retain(|peer| Some(peer) != from && !self.is_guest(peer));
        for peer in others {
            if entries.len() > MAX_UNVERIFIED {
                self.send_notices(&peer, None);
            } else {
                self.send_revoked(&peer, &entries);
            }
        }
        self.forget_revoked();
        self.end_sessions(now);
    }

    fn emit_revoked(&mut self, entry: &Revocation) {
        let (peer, text) = match &entry.target {
            RevocationTarget::Machine(peer) => (Some(peer), format!("{} was revoked", self.machine_name(peer))),
            RevocationTarget::Ticket { name, with_machines: false, .. } => {
                (None, format!("the ticket {name} was closed"))
            }
            RevocationTarget::Ticket { name, .. } => (None, format!("the ticket {name} and its machines were revoked")),
            RevocationTarget::Once(_) => (None, "a ticket for one machine was closed".to_owned()),
            RevocationTarget::Grant { .. } | RevocationTarget::Later(_) => return,
        };
        self.emit(EventKind::MemberRevoked, peer, text);
    }

    /// Raises an alarm for machines that have enrolled with a ticket after it was closed elsewhere. They may be a
    /// thief's.
    fn emit_late_enrolments(&mut self, entry: &Revocation) {
        let RevocationTarget::Ticket { name, number, with_machines: false } = &entry.target else { return };
        let has_closed = |claims: &TicketClaims| claims.ticket == *name && claims.number <= *number;
        let is_late = |node: &NodeRecord| {
            node.first_seen > entry.at && !node.is_known_by_grant && node.claims.as_ref().is_some_and(has_closed)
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
        self.members.waiting.retain(|peer, machine| !revoked.is_revoked(peer, Some(&machine.claims)));
        let gone = self.fleet().iter().filter(|(peer, node)| revoked.is_revoked(peer, node.claims.as_ref()));
        let gone: Vec<PeerId> = gone.map(|(peer, _)| peer.clone()).collect();
        for peer in gone {
            if let Some(claims) =
                self.fleet().get(&peer).filter(|node| !node.is_known_by_grant).and_then(|node| node.claims.clone())
            {
                let name = self.fleet().get(&peer).and_then(|node| node.status.name.clone());
                self.members.access.revoked_machines.insert(peer.clone(), RevokedMachineRecord { name, claims });
                self.members.has_unsaved = true;
            }
            self.fleet.registry.forget(&peer);
            self.release_turn(&peer);
        }
    }
}
