//! The transfer of one artifact: the neighbours' pieces, the open requests, and their results.
//!
//! Every block is requested once. The module `pick` chooses the next block for a neighbour, `blocks` tracks requests
//! and their results, and `announce` tracks which of this node's pieces each neighbour knows about.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::{Manifest, PieceIndex};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

pub(super) use self::pick::{BlockPick, SkipReason};
use super::availability::PieceAvailability;
use super::byte_counts::ByteAccount;
use super::fallback::WebSeedFallback;
use super::locality::{PeerClass, SiteLocality, rank};
use super::peer_state::PeerState;
use super::progress::PieceProgress;
use super::sent_bytes::SentBytes;
use super::super_seeding::{SeedingContext, SuperSeeding, UplinkState};
use super::suspects::SuspectTracker;
use super::tuning::Tuning;

mod announce;
mod blocks;
mod pick;
mod stuck;

/// Download and upload state of one artifact that this node holds or wants.
#[derive(Debug)]
pub(super) struct ArtifactTransfer {
    pub(super) artifact: Digest,
    /// The products that the artifact belongs to, with their channels; empty while no metadata names the artifact.
    pub(super) owners: BTreeSet<(Product, Option<Channel>)>,
    pub(super) manifest: Arc<Manifest>,
    /// The number by which this node refers to the artifact in messages to all neighbours.
    pub(super) handle: u32,
    pub(super) have: Bitmap,
    pub(super) wanted: bool,
    /// Earliest time at which blocks are requested from neighbours that have the whole artifact.
    start_ms: u64,
    pub(super) peers: BTreeMap<PeerId, PeerState>,
    /// Peers that pushed the artifact to this node. Such peers have every piece but leave soon, so their pieces do not
    /// count as available.
    pushers: BTreeSet<PeerId>,
    pub(super) bytes: ByteAccount,
    sent_bytes: SentBytes,
    /// The reason why the transfer stopped, if the store could not write a block.
    pub(super) stopped: Option<String>,
    /// Super-seeding state, if this node is a seed.
    pub(super) super_seeding: Option<SuperSeeding>,
    availability: PieceAvailability,
    locality: SiteLocality,
    fallback: WebSeedFallback,
    progress: BTreeMap<u32, PieceProgress>,
    /// Pieces that are being downloaded or are already verified.
    started: Bitmap,
    suspects: SuspectTracker,
    /// Number of times that each piece failed verification. The store's reports on blocks of an earlier attempt are
    /// stale.
    rejections: BTreeMap<u32, u32>,
}

impl ArtifactTransfer {
    pub(super) fn new(me: &PeerId, artifact: Digest, manifest: Arc<Manifest>, handle: u32, have: Bitmap) -> Self {
        let pieces = manifest.piece_count();
        let piece_length = manifest.piece_length();
        Self {
            artifact,
            owners: BTreeSet::new(),
            manifest,
            handle,
            started: have.clone(),
            have,
            wanted: false,
            start_ms: 0,
            super_seeding: None,
            peers: BTreeMap::new(),
            pushers: BTreeSet::new(),
            bytes: ByteAccount::default(),
            sent_bytes: SentBytes::default(),
            stopped: None,
            availability: PieceAvailability::new(pieces),
            locality: SiteLocality::new(rank(&artifact, me), piece_length),
            fallback: WebSeedFallback::default(),
            progress: BTreeMap::new(),
            suspects: SuspectTracker::default(),
            rejections: BTreeMap::new(),
        }
    }

    /// Whether the artifact is being downloaded.
    pub(super) fn is_active(&self) -> bool {
        self.wanted && !self.have.is_full() && self.stopped.is_none()
    }

    /// Starts the download, after a short jitter.
    pub(super) fn want(&mut self, now_ms: u64, rng: &mut SmallRng) {
        self.wanted = true;
        self.fallback.restart(now_ms);
        self.start_ms = now_ms + rng.random_range(0..=Tuning::START_JITTER_MS);
    }

    /// Bytes of verified pieces.
    pub(super) fn bytes_done(&self) -> u64 {
        let piece_length = u64::from(self.manifest.piece_length());
        let last = self.manifest.piece_count() - 1;
        let bytes = u64::from(self.have.ones()) * piece_length;
        // The last piece is shorter.
        let excess = (u64::from(last) + 1) * piece_length - self.manifest.length();
        if self.have.get(last) { bytes - excess } else { bytes }
    }

    /// Removes the `lost` pieces from those that this node has. Returns whether it had any of them.
    pub(super) fn mark_lost(&mut self, lost: &[u32]) -> bool {
        let before = self.have.ones();
        for piece in lost {
            if self.have.clear(*piece) && !self.progress.contains_key(piece) {
                self.started.clear(*piece);
            }
        }
        self.have.ones() < before
    }

    /// Handles a neighbour's announcement of all its pieces, which replaces its earlier announcements.
    pub(super) fn on_announce(&mut self, peer: &PeerId, class: PeerClass, have: Bitmap, wants: bool, now_ms: u64) {
        let is_full = have.is_full();
        if let Some(state) = self.peers.get_mut(peer) {
            self.availability.remove(&state.have, state.supply());
            state.class = class;
            state.have = have;
            state.wants = wants;
            self.availability.add(&state.have, state.supply());
        } else {
            let mut state = PeerState::new(class, rank(&self.artifact, peer), have, wants);
            state.is_counted = !self.pushers.contains(peer);
            self.availability.add(&state.have, state.supply());
            self.peers.insert(peer.clone(), state);
        }
        if let Some(super_seeding) = &mut self.super_seeding {
            if wants && !is_full {
                super_seeding.on_interested(peer, now_ms);
            } else {
                super_seeding.on_not_interested(peer, is_full);
            }
        }
        self.locality.update(&self.peers, &self.have, now_ms);
    }

    /// Handles a neighbour's announcement of one more piece.
    pub(super) fn on_have(&mut self, peer: &PeerId, piece: u32, now_ms: u64) {
        let Some(state) = self.peers.get_mut(peer) else { return };
        if !state.have.set(piece) {
            return;
        }
        self.fallback.on_activity(now_ms);
        self.availability.add_piece(piece, state.supply());
        if let Some(super_seeding) = &mut self.super_seeding {
            super_seeding.on_have(peer, &self.manifest, piece, now_ms);
        }
        if state.have.is_full() {
            state.wants = false;
            if let Some(super_seeding) = &mut self.super_seeding {
                super_seeding.on_not_interested(peer, true);
            }
        }
    }

    /// Handles a fetch intent from `peer`: the node with `rank` at this site is downloading `piece` from another site.
    pub(super) fn on_fetch_intent(&mut self, peer: &PeerId, rank: u32, piece: u32, now_ms: u64) {
        let is_near = self.peers.get(peer).is_some_and(|state| state.class.is_near);
        if is_near && self.is_active() && !self.started.get(piece) {
            self.locality.site_fetches.on_intent(peer, rank, piece, now_ms);
        }
    }

    /// Adds a web seed as a source. A web seed does not take part in the swarm, so its pieces do not count as
    /// available.
    pub(super) fn add_web_seed(&mut self, seed: &PeerId) {
        let class = PeerClass { is_web_seed: true, ..PeerClass::default() };
        let mut state = PeerState::new(class, 0, Bitmap::full(self.manifest.piece_count()), false);
        state.is_counted = false;
        self.peers.entry(seed.clone()).or_insert(state);
    }

    /// Records that `peer` pushed the artifact to this node, and stops counting its pieces as available. Super-seeding
    /// reveals only rare pieces, so it would otherwise reveal none, although most peers cannot reach `peer`.
    pub(super) fn add_pusher(&mut self, peer: &PeerId) {
        let is_added = self.pushers.len() < Tuning::MAX_REMEMBERED && self.pushers.insert(peer.clone());
        if is_added && let Some(state) = self.peers.get_mut(peer) {
            state.change(&mut self.availability, |state| state.is_counted = false);
        }
    }

    /// Sets whether a neighbour is at the site of this node.
    pub(super) fn set_near(&mut self, peer: &PeerId, is_near: bool) {
        if let Some(state) = self.peers.get_mut(peer) {
            state.change(&mut self.availability, |state| state.class.is_near = is_near);
        }
    }

    /// Removes a neighbour that left, or no longer has the artifact. Returns its open requests.
    pub(super) fn forget(&mut self, peer: &PeerId) -> Vec<BlockRange> {
        if let Some(super_seeding) = &mut self.super_seeding {
            super_seeding.forget(peer);
        }
        let Some(state) = self.peers.remove(peer) else { return Vec::new() };
        self.availability.remove(&state.have, state.supply());
        let open: Vec<BlockRange> = state.outstanding.keys().copied().collect();
        for block in &open {
            self.release(peer, *block);
        }
        for progress in self.progress.values_mut().filter(|progress| progress.is_reserved_for(peer)) {
            progress.sole_source = None;
        }
        if self.peers.is_empty() {
            // A seed holds many artifacts that no peer requests. Empty tables would keep their memory.
            self.peers = BTreeMap::new();
            self.availability = PieceAvailability::new(self.manifest.piece_count());
        }
        open
    }

    /// Whether the artifact is being downloaded, but no neighbour has sent anything for a while.
    pub(super) fn is_silent(&self) -> bool {
        self.is_active() && self.fallback.is_silent()
    }

    /// Restarts the timers that detect silent neighbours, after a period in which nothing could arrive through no fault
    /// of theirs.
    pub(super) fn reset_silence(&mut self, now_ms: u64) {
        self.fallback.restart(now_ms);
    }

    /// Pauses requests to all neighbours except those for which `is_exempt` is true. Blocks can then be requested from
    /// exempt neighbours without waiting for the paused ones.
    pub(super) fn pause(&mut self, is_exempt: impl Fn(&PeerId) -> bool, now_ms: u64) {
        self.reset_silence(now_ms);
        for (_, state) in self.peers.iter_mut().filter(|(peer, _)| !is_exempt(peer)) {
            state.back_off(now_ms + Tuning::RETRY_MS);
        }
    }

    /// Updates the rates and timeouts of the transfer. `is_alone` is true if this node has no neighbours.
    pub(super) fn tick(&mut self, is_alone: bool, now_ms: u64) {
        for state in self.peers.values_mut() {
            if !state.outstanding.is_empty() {
                state.rate.update(now_ms);
            }
            state.change(&mut self.availability, |state| state.check_timeout(Tuning::STALL_TIMEOUT_MS, now_ms));
        }
        self.locality.update(&self.peers, &self.have, now_ms);
        self.fallback.update(is_alone, now_ms);
        self.free_stuck(now_ms);
        let is_spread = self.is_newly_seeded();
        if let Some(super_seeding) = &mut self.super_seeding {
            let wanting = self.peers.values().filter(|state| state.wants);
            let missing = wanting.map(|state| u64::from(state.have.count() - state.have.ones())).sum();
            if is_spread {
                super_seeding.mark_seeded(now_ms);
            }
            super_seeding.tick(missing, now_ms);
        }
    }

    /// Starts super-seeding: the artifact is revealed piece by piece to neighbours that do not know its pieces yet.
    pub(super) fn super_seed(&mut self) {
        match &mut self.super_seeding {
            None => self.super_seeding = Some(SuperSeeding::new(&self.have)),
            Some(super_seeding) => super_seeding.on_complete(&self.have),
        }
    }

    /// Chooses which pieces super-seeding reveals next, and returns pairs of neighbour and piece. `is_served` returns
    /// whether uploads to a neighbour are possible.
    pub(super) fn reveals(
        &mut self,
        uplink: UplinkState,
        is_served: impl Fn(&PeerId) -> bool,
        rng: &mut SmallRng,
    ) -> Vec<(PeerId, u32)> {
        let Self { super_seeding, manifest, have, availability, sent_bytes, peers, .. } = self;
        let Some(super_seeding) = super_seeding else { return Vec::new() };
        let context = SeedingContext { manifest, have, availability, sent_bytes, uplink };
        let have_of = |peer: &PeerId| if is_served(peer) { peers.get(peer).map(|state| &state.have) } else { None };
        super_seeding.reveals(&context, have_of, rng)
    }

    /// Decides whether to serve the request of `peer` for `block` now. Always true unless this node is super-seeding.
    pub(super) fn accept_request(
        &mut self,
        peer: &PeerId,
        piece: PieceIndex,
        block: BlockRange,
        uplink: UplinkState,
    ) -> bool {
        let Self { manifest, have, sent_bytes, availability, super_seeding, .. } = self;
        let context = SeedingContext { manifest, have, availability, sent_bytes, uplink };
        super_seeding.as_mut().is_none_or(|super_seeding| super_seeding.accept_request(peer, piece, block, &context))
    }

    /// Records that a block that `peer` requested will not be sent.
    pub(super) fn upload_cancelled(&mut self, peer: &PeerId, block: BlockRange) {
        if let Some(super_seeding) = &mut self.super_seeding {
            super_seeding.take_accepted(peer, block);
        }
    }

    pub(super) fn on_block_sent(&mut self, peer: &PeerId, block: BlockRange, now_ms: u64) {
        self.bytes.counts.sent += u64::from(block.length);
        let Some(piece) = self.manifest.piece_at(block.offset) else { return };
        self.sent_bytes.add(&self.manifest, piece, block.length);
        self.bytes.counts.sent_first = self.sent_bytes.unique();
        if let Some(super_seeding) = &mut self.super_seeding {
            super_seeding.on_block_sent(peer, &self.manifest, piece, block, now_ms);
            if self.sent_bytes.unique() == self.manifest.length() {
                super_seeding.mark_seeded(now_ms);
            }
        }
    }

    /// Whether initial seeding is complete (every piece was sent, or a peer has it) but not yet recorded as complete.
    /// Other nodes may have spread some of the pieces, or all of them before this node started.
    fn is_newly_seeded(&self) -> bool {
        let is_out = |piece: PieceIndex| {
            self.availability.peers(piece.get()) > 0
                || self.sent_bytes.of(piece) >= u64::from(self.manifest.length_of(piece))
        };
        let is_pending = self.super_seeding.as_ref().is_some_and(|seeding| !seeding.is_idle() && !seeding.is_seeded());
        is_pending && self.manifest.indices().all(is_out)
    }

    /// Whether this node is super-seeding the artifact to at least one interested neighbour.
    pub(super) fn is_revealing(&self) -> bool {
        self.super_seeding.as_ref().is_some_and(|super_seeding| !super_seeding.is_idle())
    }

    /// Number of neighbours that have a piece of the artifact, without web seeds.
    pub(super) fn holders(&self) -> usize {
        self.peers.values().filter(|state| state.have.ones() > 0 && !state.class.is_web_seed).count()
    }

    /// Download rate of the artifact, summed over all neighbours.
    pub(super) fn rate_bytes_per_second(&self) -> u64 {
        self.peers.values().map(|state| state.rate.bytes_per_second()).sum()
    }
}
