//! The piece scheduler: decides which block is requested from which neighbour, and which neighbour is served next.
//!
//! `docs/scheduler.md` explains it on one page. Blocks never pass through here, only reports that one arrived and how
//! the store handled it. This file connects sessions and artifacts; the decisions are in
//! - `transfer`: one artifact, and the choice of blocks and neighbours (`transfer/pick.rs`),
//! - `locality`: neighbours at the same site first; `fallback`: web seeds last; `suspects`: corrupt pieces,
//! - `super_seeding`; `uploads`: the order in which requests are served,
//! - `tuning`: all numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::rngs::SmallRng;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::{MAX_HAVE_PIECES, MAX_QUEUED_REQUESTS, MAX_SESSION_ARTIFACTS};
use updraft_protocol::manifest::Manifest;
use updraft_protocol::members::Entitlement;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{BlockRange, ControlMessage};

use self::locality::PeerClass;
use self::rate_limiter::RateLimiter;
use self::super_seeding::UplinkState;
use self::transfer::{ArtifactTransfer, BlockPick};
use self::uploads::UploadScheduler;
use crate::io::SwarmEffect;

mod arrivals;
mod availability;
mod byte_counts;
mod fallback;
mod locality;
mod messages;
mod peer_state;
mod products;
mod progress;
pub(crate) mod rate;
mod rate_limiter;
mod sent_bytes;
mod serve;
mod site_fetches;
mod super_seeding;
mod suspects;
mod transfer;
mod tuning;
mod uploads;
mod views;
mod web_seeds;

pub use self::byte_counts::ByteCounts;
pub use self::views::{FetchEvent, FetchOutcome, LinkView, PeerArtifact, TransferView};

/// The scheduler's state for one session.
#[derive(Debug, Default)]
struct TransferLink {
    class: PeerClass,
    entitlement: Entitlement,
    /// The artifacts that the neighbour announced, by the number (handle) with which it refers to each.
    handles: BTreeMap<u32, Digest>,
    announced: BTreeSet<Digest>,
    /// Whether the neighbour is exempt from rate limits, because it is on the local network.
    lan_exempt: bool,
    /// Byte counters of the session.
    view: LinkView,
    rate_in: rate::RateEstimator,
    rate_out: rate::RateEstimator,
}

/// The scheduler of all transfers of a node. It decides which block is requested from which neighbour, and which
/// neighbour is served next.
#[derive(Debug)]
pub struct PieceScheduler {
    me: PeerId,
    /// This node is a seed, so it reveals artifacts piece by piece (super-seeding).
    is_seed: bool,
    budget_percent: Option<u32>,
    transfers: BTreeMap<Digest, ArtifactTransfer>,
    links: BTreeMap<PeerId, TransferLink>,
    uploads: UploadScheduler,
    /// Byte counts of artifacts that were removed from the scheduler, kept for the totals.
    removed: ByteCounts,
    limiter: RateLimiter,
    /// The handle to try first for the next artifact. A handle is the number that identifies an artifact in sessions.
    next_handle: u32,
    rng: SmallRng,
}

impl PieceScheduler {
    /// The scheduler of the node `me`, without any artifacts.
    pub fn new(me: PeerId, is_seed: bool, rng: SmallRng) -> Self {
        Self {
            me,
            is_seed,
            budget_percent: None,
            transfers: BTreeMap::new(),
            links: BTreeMap::new(),
            uploads: UploadScheduler::default(),
            removed: ByteCounts::default(),
            limiter: RateLimiter::default(),
            next_handle: 0,
            rng,
        }
    }

    /// Marks a neighbour as a guest. All guests together get one share of the uplink, because anyone can create many
    /// guest identities.
    pub fn add_guest(&mut self, peer: &PeerId) {
        if self.links.contains_key(peer) {
            self.uploads.add_guest(peer);
        }
    }

    /// Sets whether a neighbour is at the site of this node.
    pub fn set_near(&mut self, peer: &PeerId, is_near: bool) {
        if let Some(link) = self.links.get_mut(peer)
            && link.class.is_near != is_near
        {
            link.class.is_near = is_near;
            for transfer in self.transfers.values_mut() {
                transfer.set_near(peer, is_near);
            }
        }
    }

    /// Sets the egress budget: how much a seed uploads of each artifact, in percent of the artifact's size; `None` for
    /// no limit. The seed exceeds the budget only for a piece that no connected peer has.
    pub fn set_budget(&mut self, percent: Option<u32>) {
        self.budget_percent = percent;
    }

    /// The number of verified bytes of `artifact` that came from each peer.
    pub fn sources(&self, artifact: &Digest) -> BTreeMap<PeerId, u64> {
        self.transfers.get(artifact).map(|transfer| transfer.bytes.sources.clone()).unwrap_or_default()
    }

    fn uplink(&self, now_ms: u64) -> UplinkState {
        let rate_bytes_per_second = self.uploads.rate_bytes_per_second();
        UplinkState { rate_bytes_per_second, budget_percent: self.budget_percent, now_ms }
    }

    /// Counts a block that was dropped on arrival. `cancelled` is the block's artifact if its request was cancelled,
    /// and `None` if the block was never requested.
    pub(crate) fn block_dropped(&mut self, peer: &PeerId, cancelled: Option<Digest>, block: BlockRange, now_ms: u64) {
        let bytes = u64::from(block.length);
        let Some(artifact) = cancelled else {
            if let Some(link) = self.links.get_mut(peer) {
                link.view.bytes_unsolicited += bytes;
            }
            return;
        };
        if let Some(link) = self.links.get_mut(peer) {
            link.view.bytes_in += bytes;
            link.view.bytes_duplicate += bytes;
            if !link.lan_exempt {
                // The cancellation refunded these bytes, and they may have been requested from others since.
                self.limiter.count_request(block, now_ms);
            }
        }
        let counts = self.transfers.get_mut(&artifact).map_or(&mut self.removed, |transfer| &mut transfer.bytes.counts);
        counts.duplicate += bytes;
    }

    /// Adds an artifact of which the store holds the pieces `have`. Returns false if the scheduler already has
    /// `MAX_SESSION_ARTIFACTS` artifacts.
    pub fn add(&mut self, artifact: Digest, manifest: Arc<Manifest>, have: Bitmap) -> bool {
        if self.transfers.contains_key(&artifact) {
            return true;
        }
        let used: BTreeSet<u32> = self.transfers.values().map(|transfer| transfer.handle).collect();
        // Reuse a freed handle as late as possible: blocks may still be in flight under it.
        let handles = (0..MAX_SESSION_ARTIFACTS).map(|step| (self.next_handle + step) % MAX_SESSION_ARTIFACTS);
        let Some(handle) = handles.into_iter().find(|handle| !used.contains(handle)) else {
            return false;
        };
        self.next_handle = (handle + 1) % MAX_SESSION_ARTIFACTS;
        let mut transfer = ArtifactTransfer::new(&self.me, artifact, manifest, handle, have);
        if self.is_seed {
            transfer.super_seed();
        }
        self.transfers.insert(artifact, transfer);
        true
    }

    pub fn contains(&self, artifact: &Digest) -> bool {
        self.transfers.contains_key(artifact)
    }

    /// Records that a neighbour pushed an artifact to this node, which is to distribute it.
    pub(crate) fn pushed_by(&mut self, artifact: &Digest, peer: &PeerId) {
        if let Some(transfer) = self.transfers.get_mut(artifact) {
            transfer.add_pusher(peer);
        }
    }

    /// Marks the pieces `lost` as missing from the store, and notifies neighbours. Returns `None` if the artifact is
    /// unknown, or those pieces were already missing.
    pub fn mark_lost(&mut self, artifact: &Digest, lost: &[u32]) -> Option<FetchOutcome> {
        let transfer = self.transfers.get_mut(artifact)?;
        if !transfer.mark_lost(lost) {
            return None;
        }
        let notified = self.links.iter().filter(|(_, link)| link.announced.contains(artifact));
        let effects = notified.map(|(peer, link)| announcement(peer, link, transfer)).collect();
        Some(FetchOutcome { effects, ..FetchOutcome::default() })
    }

    /// The verified pieces of an artifact; `None` if the scheduler does not have the artifact.
    pub fn have(&self, artifact: &Digest) -> Option<&Bitmap> {
        self.transfers.get(artifact).map(|transfer| &transfer.have)
    }

    /// Whether anything is being downloaded.
    pub fn is_active(&self) -> bool {
        self.transfers.values().any(ArtifactTransfer::is_active)
    }

    /// Whether every piece of the artifact is verified.
    pub fn is_complete(&self, artifact: &Digest) -> bool {
        self.transfers.get(artifact).is_some_and(|transfer| transfer.have.is_full())
    }

    /// Starts or resumes the download of an artifact that was added.
    pub fn want(&mut self, artifact: Digest, now_ms: u64) -> FetchOutcome {
        let mut outcome = FetchOutcome::default();
        let Some(transfer) = self.transfers.get_mut(&artifact) else { return outcome };
        if transfer.stopped.take().is_some() {
            transfer.reset_silence(now_ms);
        }
        if transfer.have.is_full() {
            outcome.events.push(FetchEvent::Complete(artifact));
            return outcome;
        }
        if transfer.wanted {
            return outcome;
        }
        transfer.want(now_ms, &mut self.rng);
        for (peer, link) in &mut self.links {
            if link.class.is_web_seed {
                transfer.add_web_seed(peer);
            } else if link.has_access(transfer) {
                link.announced.insert(artifact);
                outcome.effects.push(announcement(peer, link, transfer));
            }
        }
        self.request_from_all(now_ms, &mut outcome);
        self.refund_cancelled(outcome)
    }

    /// Stops the download of an artifact. Its pieces stay and are served.
    pub(crate) fn unwant(&mut self, artifact: &Digest) -> FetchOutcome {
        let mut outcome = FetchOutcome::default();
        if let Some(transfer) = self.transfers.get_mut(artifact) {
            transfer.wanted = false;
            cancel_all(transfer, &mut outcome);
        }
        self.refund_cancelled(outcome)
    }

    /// Removes an artifact that the store no longer has. It is neither requested nor served any more.
    pub fn remove(&mut self, artifact: &Digest) -> FetchOutcome {
        let mut outcome = self.unwant(artifact);
        let Some(transfer) = self.transfers.remove(artifact) else { return outcome };
        self.uploads.forget_artifact(artifact);
        self.removed = self.removed.plus(transfer.bytes.counts);
        for (peer, link) in &mut self.links {
            if link.announced.remove(artifact) {
                let message = ControlMessage::Forget { handle: transfer.handle };
                outcome.effects.push(SwarmEffect::Control { peer: peer.clone(), message });
            }
        }
        outcome
    }

    /// Adds a neighbour after both sides have sent their hello. `seed` is true if the neighbour is a seed.
    pub fn connected(&mut self, peer: &PeerId, seed: bool) -> FetchOutcome {
        let mut outcome = FetchOutcome::default();
        let link = self.links.entry(peer.clone()).or_default();
        link.class.is_seed = seed;
        for transfer in self.transfers.values().filter(|transfer| transfer.is_active()) {
            if link.has_access(transfer) {
                link.announced.insert(transfer.artifact);
                outcome.effects.push(announcement(peer, link, transfer));
            }
        }
        outcome
    }

    pub fn disconnected(&mut self, peer: &PeerId, now_ms: u64) -> FetchOutcome {
        let mut outcome = FetchOutcome::default();
        let open: Vec<BlockRange> = self.transfers.values_mut().flat_map(|transfer| transfer.forget(peer)).collect();
        self.refund(peer, &open);
        self.links.remove(peer);
        self.uploads.forget(peer);
        self.reveal_all(now_ms, &mut outcome);
        self.serve(now_ms, &mut outcome);
        self.request_from_all(now_ms, &mut outcome);
        self.refund_cancelled(outcome)
    }

    /// Runs the periodic work: requests overdue blocks from other neighbours, and sends requests to idle neighbours.
    pub fn tick(&mut self, now_ms: u64) -> FetchOutcome {
        let mut outcome = FetchOutcome::default();
        for link in self.links.values_mut() {
            link.rate_in.update(now_ms);
            link.rate_out.update(now_ms);
        }
        self.uploads.update_rate(now_ms);
        let is_paused = self.limiter.caps.download_bytes_per_second == Some(0);
        let is_alone = self.links.values().all(|link| link.class.is_web_seed);
        for transfer in self.transfers.values_mut() {
            if is_paused {
                transfer.pause(|peer| self.links.get(peer).is_some_and(|link| link.lan_exempt), now_ms);
            }
            transfer.tick(is_alone, now_ms);
            for (peer, pieces) in transfer.take_announcements(now_ms) {
                push_have(&mut outcome, &peer, transfer.handle, &pieces);
            }
            for (peer, block) in transfer.take_timed_out(now_ms) {
                outcome.effects.push(SwarmEffect::Cancel { peer, handle: transfer.handle, block });
            }
        }
        self.reveal_all(now_ms, &mut outcome);
        self.serve(now_ms, &mut outcome);
        self.request_from_all(now_ms, &mut outcome);
        self.refund_cancelled(outcome)
    }

    /// Whether any download or upload is active, so that the scheduler needs ticks. While a bandwidth cap is 0, only
    /// transfers with peers that are exempt from the cap count.
    pub fn is_busy(&self) -> bool {
        let is_open = |cap: Option<u64>| cap != Some(0) || self.links.values().any(|link| link.lan_exempt);
        let is_uploading = || !self.uploads.is_idle() || self.transfers.values().any(ArtifactTransfer::is_revealing);
        let caps = self.limiter.caps;
        (self.is_active() && is_open(caps.download_bytes_per_second))
            || (is_uploading() && is_open(caps.upload_bytes_per_second))
    }

    fn request_from_all(&mut self, now_ms: u64, outcome: &mut FetchOutcome) {
        if self.is_active() {
            let peers: Vec<PeerId> = self.links.keys().cloned().collect();
            for peer in peers {
                self.request_from(&peer, now_ms, outcome);
            }
        }
    }

    fn request_from(&mut self, peer: &PeerId, now_ms: u64, outcome: &mut FetchOutcome) {
        let exempt = self.links.get(peer).is_some_and(|link| link.lan_exempt);
        let states = self.transfers.values().filter_map(|transfer| transfer.peers.get(peer));
        // Use half of a neighbour's limit: it counts a block until its network has accepted it, and so counts more than
        // this node.
        let mut slots = (MAX_QUEUED_REQUESTS / 2).saturating_sub(states.map(|state| state.outstanding.len()).sum());
        for transfer in self.transfers.values_mut().filter(|transfer| transfer.is_active()) {
            let before = outcome.effects.len();
            while slots > 0 && (exempt || self.limiter.may_request(now_ms)) {
                let Some(BlockPick { block, instead_of }) = transfer.next_request(peer, now_ms, &mut self.rng) else {
                    break;
                };
                if !exempt {
                    self.limiter.count_request(block, now_ms);
                }
                if let Some(other) = instead_of {
                    outcome.effects.push(SwarmEffect::Cancel { peer: other, handle: transfer.handle, block });
                }
                let handle = transfer.handle;
                let artifact = transfer.artifact;
                outcome.effects.push(SwarmEffect::Request { peer: peer.clone(), handle, artifact, block });
                slots -= 1;
            }
            if outcome.effects.len() > before {
                // The requests wake the neighbour anyway.
                let pieces = transfer.take_announcement_for(peer, now_ms);
                push_have(outcome, peer, transfer.handle, &pieces);
            }
            push_intents(transfer, now_ms, outcome);
        }
    }

    /// Whether blocks are in flight to or from a neighbour.
    pub(crate) fn has_in_flight(&self, peer: &PeerId) -> bool {
        let is_requested =
            |transfer: &ArtifactTransfer| transfer.peers.get(peer).is_some_and(|h| !h.outstanding.is_empty());
        self.uploads.has_any(peer) || self.transfers.values().any(is_requested)
    }
}

fn announcement(peer: &PeerId, link: &TransferLink, transfer: &ArtifactTransfer) -> SwarmEffect {
    let handle = transfer.handle;
    let artifact = transfer.artifact;
    let wants = transfer.is_active();
    let have = transfer.visible_to(peer, link.class.is_seed).as_bytes().to_vec();
    SwarmEffect::Control { peer: peer.clone(), message: ControlMessage::Announce { handle, artifact, wants, have } }
}

/// Announces to the neighbours at this node's site which pieces this node is downloading from other sites, so that they
/// do not download the same pieces.
fn push_intents(transfer: &mut ArtifactTransfer, now_ms: u64, outcome: &mut FetchOutcome) {
    let handle = transfer.handle;
    for (peer, rank, pieces) in transfer.take_fetch_intents(now_ms) {
        for pieces in pieces.chunks(MAX_HAVE_PIECES) {
            let message = ControlMessage::FetchIntent { handle, rank, pieces: pieces.to_vec() };
            outcome.effects.push(SwarmEffect::Control { peer: peer.clone(), message });
        }
    }
}

/// Announces pieces to a neighbour.
fn push_have(outcome: &mut FetchOutcome, peer: &PeerId, handle: u32, pieces: &[u32]) {
    for pieces in pieces.chunks(MAX_HAVE_PIECES) {
        let message = ControlMessage::Have { handle, pieces: pieces.to_vec() };
        outcome.effects.push(SwarmEffect::Control { peer: peer.clone(), message });
    }
}

fn cancel_all(transfer: &mut ArtifactTransfer, outcome: &mut FetchOutcome) {
    let handle = transfer.handle;
    for (peer, block) in transfer.stop() {
        outcome.effects.push(SwarmEffect::Cancel { peer, handle, block });
    }
}

#[cfg(test)]
mod tests;
