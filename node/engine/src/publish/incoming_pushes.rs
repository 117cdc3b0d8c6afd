//! The state machine of the pushes that a seed receives.
//!
//! ```text
//! received ─▶ Checking ─▶ Admitting ─▶ Fetching ─▶ Signing ─▶ published
//!                 ├────────────┴───────────┴──────────┴─▶ refused, or given up
//!                 └─▶ Querying: the publisher only requests the base releases for its patches
//! ```
//!
//! Until the signature of the publisher is verified, any peer could have sent the push. So each peer may have only one
//! that is being checked. A verified push may use disk space, and keeps its slot while data arrives. After a crash the
//! old metadata is in effect, and the same push continues with the pieces in the store.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::members::TicketClaims;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::Product;
use updraft_protocol::patch::Patch;
use updraft_protocol::peer::PeerId;
use updraft_protocol::push::{PushRequest, PushResponse};
use updraft_protocol::release::Release;

use self::pending::{IncomingStage, PendingPush, accepted};
use super::push_rule::{self, ValidatedPush};
use crate::io::{Effect, Now, PushEffect, SignOutcome};
use crate::metadata::catalog::{CatalogView, DownloadTarget};

mod pending;

/// Maximum number of verified pushes in progress at once. Bounds disk space and signatures.
const MAX_VERIFIED: usize = 8;
/// Maximum number of pushes whose role metadata is being checked at once; each peer may have one. This is half of the
/// requests that the network layer allows, which leaves the rest for the node's own needs.
const MAX_CHECKING: usize = 256;
/// Minimum interval between two different pushes of one peer.
const PUSH_INTERVAL_MS: u64 = 1_000;
/// Time within which the requested role metadata of a push must arrive, or the push is dropped.
const ROLE_TIMEOUT_MS: u64 = 20_000;
/// Time after which a push that its publisher has not repeated may be dropped in favour of another push.
const IDLE_TIMEOUT_MS: u64 = 15_000;
/// Time without download progress after which a push is abandoned.
const STALL_TIMEOUT_MS: u64 = 120_000;
/// Maximum number of cached refusals of pushes. The cache lets a seed refuse a repeated push at no cost.
const MAX_REFUSALS: usize = 64;
/// Time for which a refusal is cached. It is short, because the reason may be fixed soon.
const REFUSAL_TTL_MS: u64 = 30_000;
/// Delay after which a publisher should repeat its push if the seed had no free slot for it.
const RETRY_MS: u32 = 2_000;

/// An action that the engine must take for a push.
#[derive(Debug, Clone)]
pub(crate) enum PushAction {
    /// Pass this effect on to the runtime.
    Effect(Effect),
    /// Request the pushed role from the peer.
    RequestRole { request_id: u64, peer: PeerId, file: MetaFile, length: u64 },
    /// Download a pushed artifact or patch. Its manifest is requested from `peer` first.
    Fetch { download: DownloadTarget, peer: PeerId },
    /// Retain the partial artifact of an abandoned push for a while, for a retry.
    Retain { artifact: Digest },
    /// Count a fault of a misbehaving peer.
    Fault { peer: PeerId, reason: String },
    /// Emit an event about a refused push.
    Refused { peer: PeerId, text: String },
}

/// All pushes that this seed is handling.
#[derive(Debug, Default)]
pub(crate) struct IncomingPushes {
    pending: Vec<PendingPush>,
    next_number: u64,
    /// The time of each peer's last new push.
    new_at_ms: BTreeMap<PeerId, u64>,
    refusals: VecDeque<(PeerId, PushRequest, PushResponse, u64)>,
    /// Actions that the engine has not taken yet.
    actions: Vec<PushAction>,
}

/// A function that returns an artifact's progress in the store: the number of verified bytes, and whether it is
/// complete.
pub(crate) type ProgressFn<'a> = &'a dyn Fn(&Digest) -> (u64, bool);

impl IncomingPushes {
    /// Takes the actions that earlier calls have queued.
    pub(crate) fn take_actions(&mut self) -> Vec<PushAction> {
        std::mem::take(&mut self.actions)
    }

    /// The artifacts and patches of pushes that are to be downloaded, although no signed metadata lists them yet.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = DownloadTarget> {
        self.pending.iter().filter(|pending| pending.stage == IncomingStage::Fetching).flat_map(PendingPush::files)
    }

    /// New releases that are being fetched, and the patches that are pushed with them.
    pub(crate) fn releases(&self) -> impl Iterator<Item = (&Arc<Release>, &[Arc<Patch>])> {
        let fetching = self.pending.iter().filter(|pending| pending.stage == IncomingStage::Fetching);
        fetching.filter_map(|pending| Some((pending.release.as_ref()?, &pending.patches[..])))
    }

    /// Whether a push needs the stored pieces of an artifact.
    pub(crate) fn needs(&self, artifact: &Digest) -> bool {
        self.pending.iter().any(|pending| pending.has(artifact))
    }

    /// The product of a pushed artifact or patch, which no signed metadata names yet.
    pub(crate) fn product_of(&self, file: &Digest) -> Option<&Product> {
        let pending = self.pending.iter().find(|pending| pending.has(file))?;
        let release = pending.release.as_ref().map(|release| &release.id.product);
        release.or_else(|| pending.patches.first().map(|patch| &patch.product))
    }

    /// The peers that are pushing `artifact` to this seed.
    pub(crate) fn pushing_peers(&self, artifact: &Digest) -> Vec<PeerId> {
        let pushed = self.pending.iter().filter(|pending| pending.has(artifact));
        pushed.map(|pending| pending.peer.clone()).collect()
    }

    /// Whether this peer has a pending push.
    pub(crate) fn has_peer(&self, peer: &PeerId) -> bool {
        self.pending.iter().any(|pending| pending.peer == *peer)
    }

    /// The release for which `peer` queries the base releases to make patches from; `None` if `push` is not a verified
    /// query. Verification is required because the response reveals which releases the fleet runs.
    pub(crate) fn queried_release(&self, peer: &PeerId, push: &PushRequest) -> Option<&Release> {
        let is_query = |pending: &&PendingPush| {
            pending.stage == IncomingStage::Querying && pending.peer == *peer && pending.push == *push
        };
        self.pending.iter().find(is_query)?.release.as_deref()
    }

    /// Handles a new or repeated push.
    pub(crate) fn on_push(
        &mut self,
        peer: &PeerId,
        push: PushRequest,
        view: &CatalogView,
        progress: ProgressFn<'_>,
        request_id: u64,
        now: Now,
    ) -> PushResponse {
        let current = push_rule::current_version(view, &push.role);
        if current >= push.version {
            return already_published(&push, current, view);
        }
        if let Some(pending) = self.pending.iter_mut().find(|pending| pending.peer == *peer && pending.push == push) {
            pending.pushed_ms = now.mono_ms;
            return accepted(pending, progress);
        }
        self.refusals.retain(|(.., at_ms)| now.mono_ms.saturating_sub(*at_ms) < REFUSAL_TTL_MS);
        if let Some((.., response, _)) =
            self.refusals.iter().find(|(sender, refused, ..)| sender == peer && *refused == push)
        {
            return response.clone();
        }
        let last_ms = self.new_at_ms.insert(peer.clone(), now.mono_ms);
        if last_ms.is_some_and(|last_ms| now.mono_ms.saturating_sub(last_ms) < PUSH_INTERVAL_MS) {
            return PushResponse::busy("pushes come too fast", RETRY_MS);
        }
        if let Err(error) = push_rule::check(&push, view) {
            let reason = error.to_string();
            self.cache_refusal(peer, &push, &reason, now);
            return PushResponse::refused(&reason);
        }
        if let Some(reason) = self.free_slot(peer, &push, now) {
            return PushResponse::busy(&reason, RETRY_MS);
        }
        let file = MetaFile::Role { name: push.role.as_str().to_owned(), version: push.version };
        self.actions.push(PushAction::RequestRole { request_id, peer: peer.clone(), file, length: push.length });
        self.next_number += 1;
        let pending = PendingPush {
            number: self.next_number,
            peer: peer.clone(),
            push,
            stage: IncomingStage::Checking { request_id },
            began_ms: now.mono_ms,
            pushed_ms: now.mono_ms,
            progress_ms: now.mono_ms,
            bytes: 0,
            ticket: None,
            file: Vec::new(),
            release: None,
            patches: Vec::new(),
        };
        let response = accepted(&pending, progress);
        self.pending.push(pending);
        response
    }

    /// Ensures a free slot for a new push. Returns `None` on success, or the reason why the push must wait.
    fn free_slot(&mut self, peer: &PeerId, push: &PushRequest, now: Now) -> Option<String> {
        if let Some(other) = self.competing_push(peer, push, now) {
            return Some(format!(
                "another push of {} {} is under way and goes first",
                other.push.role, other.push.version
            ));
        }
        // Each peer has one push at a time, and its newer push replaces the older one.
        if let Some(index) = self.pending.iter().position(|pending| pending.peer == *peer) {
            match self.pending[index].stage {
                IncomingStage::Signing => return Some("the push before it is being signed".to_owned()),
                // Only one role of each peer is checked at a time, however many it pushes.
                IncomingStage::Checking { .. } => {
                    return Some("the role that was pushed before has not arrived".to_owned());
                }
                IncomingStage::Querying | IncomingStage::Admitting | IncomingStage::Fetching => self.abandon(index),
            }
        }
        if let Some(reason) = self.free_verified_slot(now) {
            return Some(reason);
        }
        let is_checking = |pending: &PendingPush| !pending.is_verified();
        if self.pending.iter().filter(|pending| is_checking(pending)).count() >= MAX_CHECKING
            && let Some(oldest) = self.pending.iter().position(is_checking)
        {
            // An honest peer responds at once, so the oldest unverified push loses its slot.
            self.pending.remove(oldest);
        }
        None
    }

    /// Ensures a free slot for a push that has been verified. Returns `None` on success, or the reason why the push
    /// must wait.
    fn free_verified_slot(&mut self, now: Now) -> Option<String> {
        let verified: Vec<usize> = (0..self.pending.len()).filter(|index| self.pending[*index].is_verified()).collect();
        if verified.len() < MAX_VERIFIED {
            return None;
        }
        let idlest = verified.into_iter().min_by_key(|index| self.pending[*index].pushed_ms);
        match idlest.filter(|index| self.pending[*index].is_idle(now)) {
            Some(index) => {
                self.abandon(index);
                None
            }
            None => Some(format!("{MAX_VERIFIED} pushes are under way already")),
        }
    }

    /// Another peer's verified push of the same role and version with different contents, if that push is still active.
    fn competing_push(&self, peer: &PeerId, push: &PushRequest, now: Now) -> Option<&PendingPush> {
        self.pending.iter().find(|other| {
            let is_same_version = other.push.role == push.role && other.push.version == push.version;
            let conflicts = other.peer != *peer && is_same_version && other.push.sha256 != push.sha256;
            conflicts && other.is_verified() && (other.stage == IncomingStage::Signing || !other.is_idle(now))
        })
    }

    /// Handles the role metadata that was requested for a push, or the failure of that request. `claims` are the claims
    /// of the publisher's ticket.
    pub(crate) fn role_arrived(
        &mut self,
        request_id: u64,
        peer: &PeerId,
        file: Result<Vec<u8>, String>,
        claims: Option<&TicketClaims>,
        view: &CatalogView,
        now: Now,
    ) {
        let Some(index) = self
            .pending
            .iter()
            .position(|pending| pending.stage == IncomingStage::Checking { request_id } && pending.peer == *peer)
        else {
            return;
        };
        // A publisher that cannot deliver the role yet will push again.
        let Ok(bytes) = file else {
            self.pending.remove(index);
            return;
        };
        self.pending[index].ticket = claims.map(|claims| claims.ticket.clone());
        let validated = push_rule::validate(&self.pending[index].push, &bytes, view, now.wall).and_then(|validated| {
            claims.map_or(Ok(()), |claims| push_rule::check_files(&validated, claims, view))?;
            Ok(validated)
        });
        match validated {
            Ok(validated) if self.pending[index].push.asks_bases => {
                self.pending[index].stage = IncomingStage::Querying;
                self.pending[index].release = validated.release;
            }
            Ok(validated) => self.verified(index, bytes, validated, now),
            Err(error) => {
                if error.is_fault() {
                    let reason = format!("pushed a role that is not valid: {error}");
                    self.actions.push(PushAction::Fault { peer: peer.clone(), reason });
                }
                self.refuse(index, &error, now);
            }
        }
    }

    fn verified(&mut self, index: usize, bytes: Vec<u8>, validated: ValidatedPush, now: Now) {
        let peer = self.pending[index].peer.clone();
        let push = self.pending[index].push.clone();
        let number = self.pending[index].number;
        if self.competing_push(&peer, &push, now).is_some() || self.free_verified_slot(now).is_some() {
            // Other pushes were verified first. The publisher will repeat this one.
            self.pending.retain(|pending| pending.number != number);
            return;
        }
        let Some(index) = self.pending.iter().position(|pending| pending.number == number) else { return };
        let pending = &mut self.pending[index];
        pending.stage = IncomingStage::Admitting;
        pending.file = bytes;
        pending.progress_ms = now.mono_ms;
        pending.release = validated.release;
        pending.patches = validated.patches;
        let length = pending.files().map(|file| file.length).sum();
        let artifact = pending.artifact().copied();
        // Idle pushes of another file are abandoned only now that this one is verified.
        let is_superseded = |other: &PendingPush| {
            other.number != number
                && other.is_verified()
                && other.push.role == push.role
                && other.push.sha256 != push.sha256
        };
        while let Some(idle) = self.pending.iter().position(is_superseded) {
            self.abandon(idle);
        }
        let admit = PushEffect::Admit { number, artifact, length };
        self.actions.push(PushAction::Effect(Effect::Push(admit)));
    }

    /// Handles the result of [`PushEffect::Admit`] for the push `number`: refuses the push on an error, and otherwise
    /// starts to download its files, or to sign it if they are complete.
    pub(crate) fn on_admitted(&mut self, number: u64, result: Result<(), String>, progress: ProgressFn<'_>, now: Now) {
        let Some(index) = self
            .pending
            .iter()
            .position(|pending| pending.number == number && pending.stage == IncomingStage::Admitting)
        else {
            return;
        };
        if let Err(reason) = result {
            self.refuse(index, &reason, now);
            return;
        }
        let pending = &mut self.pending[index];
        pending.progress_ms = now.mono_ms;
        if pending.progress(progress).1 {
            return sign(pending, &mut self.actions);
        }
        pending.stage = IncomingStage::Fetching;
        let missing = pending.files().filter(|file| !progress(&file.sha256).1);
        self.actions.extend(missing.map(|download| PushAction::Fetch { download, peer: pending.peer.clone() }));
    }

    /// Handles a pushed artifact or patch that is now complete and verified. A push whose files are all complete is
    /// signed next.
    pub(crate) fn on_file_complete(&mut self, file: &Digest, progress: ProgressFn<'_>) {
        // One signature is enough: others who push the same file find it published.
        let mut fetching = self.pending.iter_mut().filter(|pending| pending.stage == IncomingStage::Fetching);
        let waiting = fetching.find(|pending| pending.has(file) && pending.progress(progress).1);
        if let Some(pending) = waiting {
            sign(pending, &mut self.actions);
        }
    }

    /// Refuses the pushes whose artifact the store cannot take.
    pub(crate) fn on_store_failed(&mut self, artifact: &Digest, reason: &str, now: Now) {
        while let Some(index) =
            self.pending.iter().position(|pending| pending.stage == IncomingStage::Fetching && pending.has(artifact))
        {
            let reason = format!("the seed cannot store the artifact: {reason}");
            self.refuse(index, &reason, now);
        }
    }

    /// Handles the result of signing the push `number` ([`PushEffect::Sign`]).
    pub(crate) fn on_signed(&mut self, number: u64, outcome: SignOutcome, now: Now) {
        let Some(index) = self.pending.iter().position(|pending| pending.number == number) else { return };
        match outcome {
            SignOutcome::Done => {}
            SignOutcome::Overtaken => {
                self.abandon(index);
                return;
            }
            SignOutcome::Failed(reason) => {
                self.refuse(index, &reason, now);
                return;
            }
        }
        let done = self.pending.remove(index);
        // This version of the role is taken now, so its publisher must sign the next one.
        while let Some(index) = self.pending.iter().position(|pending| pending.push.role == done.push.role) {
            self.abandon(index);
        }
    }

    /// Drops the unverified push of a peer that disconnected. A verified push keeps its slot until another push needs
    /// the slot.
    pub(crate) fn disconnected(&mut self, peer: &PeerId) {
        self.pending.retain(|pending| pending.peer != *peer || pending.is_verified());
    }

    pub(crate) fn tick(&mut self, progress: ProgressFn<'_>, is_being_made: &dyn Fn(&Digest) -> bool, now: Now) {
        for pending in &mut self.pending {
            let bytes = pending.progress(progress).0;
            // Reconstructing an artifact from a patch may take minutes, in which nothing arrives.
            if bytes != pending.bytes || pending.files().any(|file| is_being_made(&file.sha256)) {
                pending.bytes = bytes;
                pending.progress_ms = now.mono_ms;
            }
        }
        // Older entries no longer limit their peer.
        self.new_at_ms.retain(|_, at_ms| now.mono_ms.saturating_sub(*at_ms) < PUSH_INTERVAL_MS);
        let overdue = |pending: &PendingPush| match pending.stage {
            IncomingStage::Checking { .. } | IncomingStage::Querying => {
                now.mono_ms.saturating_sub(pending.began_ms) > ROLE_TIMEOUT_MS
            }
            IncomingStage::Admitting | IncomingStage::Fetching => {
                now.mono_ms.saturating_sub(pending.progress_ms) > STALL_TIMEOUT_MS
            }
            IncomingStage::Signing => false,
        };
        while let Some(index) = self.pending.iter().position(overdue) {
            let pending = &self.pending[index];
            if pending.is_verified() && !pending.is_idle(now) {
                let reason = format!("nothing arrived for {} s", STALL_TIMEOUT_MS / 1_000);
                let peer = pending.peer.clone();
                let push = pending.push.clone();
                self.actions.push(refused(pending, &reason));
                self.cache_refusal(&peer, &push, &reason, now);
            }
            self.abandon(index);
        }
    }

    fn abandon(&mut self, index: usize) {
        let pending = self.pending.remove(index);
        if let Some(artifact) = pending.artifact()
            && pending.is_verified()
        {
            self.actions.push(PushAction::Retain { artifact: *artifact });
        }
    }

    /// Refuses a pending push, and caches the refusal.
    fn refuse(&mut self, index: usize, reason: &dyn std::fmt::Display, now: Now) {
        let pending = self.pending.remove(index);
        self.cache_refusal(&pending.peer, &pending.push, &reason.to_string(), now);
        self.actions.push(refused(&pending, reason));
    }

    fn cache_refusal(&mut self, peer: &PeerId, push: &PushRequest, reason: &str, now: Now) {
        if self.refusals.len() >= MAX_REFUSALS {
            self.refusals.pop_front();
        }
        self.refusals.push_back((peer.clone(), push.clone(), PushResponse::refused(reason), now.mono_ms));
    }
}

fn refused(pending: &PendingPush, reason: &dyn std::fmt::Display) -> PushAction {
    let push = &pending.push;
    let text = format!("a push of {} {} was refused: {reason}", push.role, push.version);
    PushAction::Refused { peer: pending.peer.clone(), text }
}

fn sign(pending: &mut PendingPush, actions: &mut Vec<PushAction>) {
    pending.stage = IncomingStage::Signing;
    let number = pending.number;
    let peer = pending.peer.clone();
    let ticket = pending.ticket.clone();
    let push = pending.push.clone();
    let file = pending.file.clone();
    actions.push(PushAction::Effect(Effect::Push(PushEffect::Sign { number, peer, ticket, push, file })));
}

/// The response to a push of a role version that is already published.
fn already_published(push: &PushRequest, current: u64, view: &CatalogView) -> PushResponse {
    let held = view.trusted.role(&push.role);
    if held.is_some_and(|held| held.version == push.version && Digest::of(held.bytes()) == push.sha256) {
        PushResponse::Published { timestamp_version: view.timestamp_version() }
    } else {
        PushResponse::Overtaken { version: current }
    }
}
