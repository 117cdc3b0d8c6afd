//! The access list: every node follows it, and the seed keeps it up to date.
//!
//! The seed's next list is the signed one, plus all notices, minus what an operator has undone. So a restored seed
//! loses no revocation that its metadata has. An owner's signature and a thief's look the same, so nothing is undone
//! automatically: a notice that the seed has not issued only counts as unconfirmed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_protocol::key::PublicKey;
use updraft_protocol::members::{
    AccessHash, AccessHashes, AccessList, MAX_ACCESS_HASHES, MAX_FORMER_KEYS, Revocation, RevocationTarget, Revoked,
};
use updraft_protocol::peer::PeerId;

use crate::engine::Engine;
use crate::io::{CommandRefusal, Now, RevokedMachineRecord};
use crate::metadata::catalog::CatalogView;

/// Number of hashes up to which a changed list is signed at once. Every machine fetches it, so a longer one (64 KB)
/// waits for the next signature.
const MAX_PROMPT_HASHES: usize = 4_000;
/// Time for which a seed accepts the notices of a key that it replaced while it was alone, from its first neighbour on.
const RETIRED_KEY_GRACE_MS: u64 = 600_000;

#[derive(Debug, Default)]
pub(super) struct AccessListState {
    /// The ids of the notices that this seed has not issued.
    pub(super) unconfirmed: AccessHashes,
    pub(super) revoked_machines: BTreeMap<PeerId, RevokedMachineRecord>,
    pub(super) retired_keys: Vec<[u8; 32]>,
    retired_until_ms: Option<u64>,
    /// An undo that is not signed yet: the hashes to remove from the list, and the ids of the notices.
    removed: BTreeSet<AccessHash>,
    undone: BTreeSet<AccessHash>,
}

impl AccessListState {
    pub(super) fn restore(
        unconfirmed: AccessHashes,
        revoked_machines: BTreeMap<PeerId, RevokedMachineRecord>,
        retired_keys: Vec<[u8; 32]>,
    ) -> Self {
        Self { unconfirmed, revoked_machines, retired_keys, ..Self::default() }
    }
}

impl Engine {
    /// The metadata on which a seed's next signature builds, with the access list that it must carry.
    pub fn view_to_sign(&self, view: &Arc<CatalogView>) -> Arc<CatalogView> {
        let access = &self.members.access;
        let signed = view.trusted.access_list();
        let mut next = AccessList::clone(&signed);
        // Seeds that share a bucket have one identity. Any other one is an earlier identity, or a thief's.
        next.seeds = [self.config.me.clone()].into();
        next.outdated.0 = self.calls().collect();
        next.revoked.0.retain(|hash| !access.removed.contains(hash));
        for (hashes, more) in
            [(&mut next.revoked.0, self.members.revoked.noticed()), (&mut next.undone.0, &access.undone)]
        {
            let new: Vec<AccessHash> =
                more.difference(hashes).take(MAX_ACCESS_HASHES.saturating_sub(hashes.len())).copied().collect();
            hashes.extend(new);
        }
        if next == *signed {
            return view.clone();
        }
        Arc::new(CatalogView { next_access: Some(Arc::new(next)), ..CatalogView::clone(view) })
    }

    /// Whether the seed should sign now only for the sake of the access list.
    pub(in crate::engine) fn is_access_list_due(&self) -> bool {
        let revoked = &self.members.revoked;
        let list = self.members.revoked.list();
        let has_news = || revoked.unlisted() > 0 || self.calls().any(|call| !list.outdated.0.contains(&call));
        list.seeds.iter().any(|seed| *seed != self.config.me) || list.revoked.0.len() < MAX_PROMPT_HASHES && has_news()
    }

    /// Whether an operator has undone a notice.
    pub fn is_undone(&self, notice: &Revocation) -> bool {
        let id = notice.id(&self.config.repository);
        self.members.revoked.list().undone.0.contains(&id) || self.members.access.undone.contains(&id)
    }

    /// The notices that this seed has not issued.
    pub fn unconfirmed_revocations(&self) -> impl Iterator<Item = &Revocation> {
        let notices = self.members.revoked.notices().values();
        notices.filter(|notice| self.members.access.unconfirmed.0.contains(&notice.id(&self.config.repository)))
    }

    /// The machines that this seed had enrolled, and that are revoked.
    pub fn revoked_machines(&self) -> &BTreeMap<PeerId, RevokedMachineRecord> {
        &self.members.access.revoked_machines
    }

    /// Puts another access list into force.
    pub(super) fn follow_access_list(&mut self, list: &Arc<AccessList>, now: Now) {
        let access = &mut self.members.access;
        access.removed.retain(|hash| list.revoked.0.contains(hash));
        access.undone.retain(|id| !list.undone.0.contains(id));
        let repository = self.config.repository;
        let unconfirmed = access.unconfirmed.clone();
        let is_seed = self.config.is_seed;
        self.rebuild_revoked(list.clone(), |notice| {
            let id = notice.id(&repository);
            // A seed drops none of its own notices, because a thief may have signed the list.
            !list.undone.0.contains(&id) || is_seed && !unconfirmed.0.contains(&id)
        });
        self.find_seeds();
        self.forget_revoked();
        let revoked = &self.members.revoked;
        let machines = &mut self.members.access.revoked_machines;
        let restored = machines.iter().filter(|(peer, record)| !revoked.is_revoked(peer, Some(&record.claims)));
        for (peer, record) in restored.map(|(peer, record)| (peer.clone(), record.clone())).collect::<Vec<_>>() {
            machines.remove(&peer);
            self.fleet.registry.enrol(&peer, record.claims, now.wall);
            self.members.has_unsaved = true;
        }
        self.peers.forget_refusals();
        self.answer_call(now);
    }

    /// Replaces the revocations by `list` and those notices that `keeps` selects.
    fn rebuild_revoked(&mut self, list: Arc<AccessList>, keeps: impl Fn(&Revocation) -> bool) {
        let mut next = Revoked::new(self.config.repository, list);
        for (signed, notice) in self.members.revoked.notices().iter().filter(|(_, notice)| keeps(notice)) {
            next.add(signed.clone(), notice.clone());
        }
        if next.notices().len() != self.members.revoked.notices().len() {
            self.members.digest = None;
            self.members.has_unsaved = true;
        }
        self.members.revoked = Arc::new(next);
    }

    /// Undoes every revocation of `targets`. They stay in force until the seed has signed the next list.
    pub(in crate::engine) fn undo_revocations(&mut self, targets: &[RevocationTarget]) -> Result<(), CommandRefusal> {
        if !self.config.is_seed {
            return Err("only the seed can undo a revocation".to_owned().into());
        }
        let repository = self.config.repository;
        let access = &mut self.members.access;
        let key = |target: &RevocationTarget| target.hashes(&repository);
        let undone: BTreeSet<Vec<AccessHash>> = targets.iter().map(key).collect();
        for notice in self.members.revoked.notices().values().filter(|notice| undone.contains(&key(&notice.target))) {
            access.unconfirmed.0.remove(&notice.id(&repository));
            access.undone.insert(notice.id(&repository));
        }
        access.removed.extend(undone.iter().flatten());
        self.rebuild_revoked(self.members.revoked.list().clone(), |notice| !undone.contains(&key(&notice.target)));
        self.save_notices();
        Ok(())
    }

    /// Notes keys that a rotation has replaced. A seed with neighbours has heard their notices already.
    pub(super) fn retire_keys(&mut self, keys: &[&PublicKey]) {
        if !self.config.is_seed {
            return;
        }
        let members = &mut self.members;
        members.key_generation += 1;
        members.former_keys.extend(keys.iter().copied().cloned());
        members.former_keys.drain(..members.former_keys.len().saturating_sub(MAX_FORMER_KEYS));
        if self.peers.ready().is_empty() {
            self.members.access.retired_keys.extend(keys.iter().filter_map(|key| key.ed25519_bytes()));
            self.members.access.retired_until_ms = None;
        }
    }

    pub(super) fn expire_retired_keys(&mut self, now: Now) {
        let access = &mut self.members.access;
        if access.retired_keys.is_empty() || access.retired_until_ms.is_none() && self.peers.ready().is_empty() {
            return;
        }
        if now.mono_ms >= *access.retired_until_ms.get_or_insert(now.mono_ms + RETIRED_KEY_GRACE_MS) {
            access.retired_keys.clear();
            self.members.has_unsaved = true;
        }
    }
}
