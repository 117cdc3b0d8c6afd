//! Decides which releases are fetched as patches (delta updates).
//!
//! A patch needs the artifact of an older release. Either that is stored, or another patch produces it. The last patch
//! can also start from the installed tree. Of all such routes, the node takes the one with the fewest bytes still to
//! fetch, unless the new artifact itself lacks no more than that. If anything goes wrong, it fetches the artifact, and
//! tries no other patch to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::patch::Patch;
use updraft_protocol::release::Release;

use super::fetch::PieceScheduler;
use crate::io::PatchStep;
use crate::metadata::catalog::CatalogView;

/// Time without progress after which a patch is given up and the full artifact is fetched: neighbours may have only the
/// artifact.
const STALL_TIMEOUT_MS: u64 = 60_000;

/// Delay before retrying an artifact that only other nodes need, after the disk lacked free space for it.
const NO_SPACE_RETRY_MS: u64 = 60_000;

/// Maximum number of patches in a chain. Applying each takes as long as packing a whole release.
const MAX_CHAIN: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PatchState {
    /// The patch is being fetched: `received` bytes have arrived, the last at `since_ms`.
    Fetching { received: u64, since_ms: u64 },
    /// The store is building the artifact.
    Applying,
    /// The artifact is built.
    Applied,
    /// The patch is unusable, so the artifact is fetched instead.
    Failed,
    /// The disk lacks free space for the artifact, which only other nodes need. Building it is retried after
    /// `until_ms`.
    Deferred { until_ms: u64 },
}

impl PatchState {
    fn is_active(self) -> bool {
        matches!(self, Self::Fetching { .. } | Self::Applying)
    }
}

/// Chooses and tracks the patch that builds each wanted artifact.
#[derive(Debug, Default)]
pub(crate) struct PatchPlanner {
    chosen: BTreeMap<Digest, (PatchStep, PatchState)>,
    /// For each artifact that is fetched in full although an older release existed, the reason why no patch is used.
    full_reasons: BTreeMap<Digest, String>,
}

impl PatchPlanner {
    /// Chooses the patch to download instead of the full artifact of `release`; later calls keep the choice. Returns
    /// `None` if the artifact is already stored, is deferred, or must be downloaded in full. `installed` is the
    /// artifact of the installed release, which may be `release` itself.
    pub(crate) fn choose(
        &mut self,
        release: &Release,
        installed: Option<&Digest>,
        view: &CatalogView,
        fetch: &PieceScheduler,
        now_ms: u64,
    ) -> Option<&PatchStep> {
        if fetch.is_complete(&release.artifact) || self.is_deferred(&release.artifact, now_ms) {
            return None;
        }
        if self.chosen.get(&release.artifact).is_some_and(|(_, state)| !matches!(state, PatchState::Deferred { .. })) {
            return self.active(&release.artifact);
        }
        let Some(last) = self.cheapest(release, installed, view, fetch) else {
            let why = if view.patches.iter().any(|patch| patch.to == release.artifact) {
                "no patch from what is here saves anything"
            } else if installed.is_some_and(|installed| *installed != release.artifact) {
                "it has no patch"
            } else {
                return None;
            };
            self.full_reasons.insert(release.artifact, why.to_owned());
            return None;
        };
        self.full_reasons.remove(&release.artifact);
        for step in last.chain() {
            if self.active(&step.to.artifact).is_none() {
                let state = PatchState::Fetching { received: 0, since_ms: now_ms };
                self.chosen.insert(step.to.artifact, (step.clone(), state));
            }
        }
        self.active(&release.artifact)
    }

    /// Chooses the smallest usable patch for a release that is being pushed, and so is not yet listed in the metadata.
    /// `patches` are the patches that are pushed with the release.
    pub(crate) fn choose_pushed(
        &mut self,
        release: &Arc<Release>,
        patches: &[Arc<Patch>],
        view: &CatalogView,
        fetch: &PieceScheduler,
        now_ms: u64,
    ) {
        let is_stored = |artifact: &Digest| fetch.is_complete(artifact);
        if is_stored(&release.artifact) || self.chosen.contains_key(&release.artifact) {
            return;
        }
        let fits = |patch: &&Arc<Patch>| patch.to == release.artifact && is_stored(&patch.from);
        let Some(patch) = patches.iter().filter(fits).min_by_key(|patch| patch.length) else { return };
        let Some(from) = view.release_of(&patch.from) else { return };
        let step = PatchStep { patch: patch.clone(), from: from.clone(), to: release.clone(), before: None };
        self.chosen.insert(release.artifact, (step, PatchState::Fetching { received: 0, since_ms: now_ms }));
    }

    /// The reason why `artifact` was downloaded in full, instead of being patched from an older release.
    pub(crate) fn full_fetch_reason(&self, artifact: &Digest) -> Option<&str> {
        self.full_reasons.get(artifact).map(String::as_str)
    }

    /// Finds the route to `release` with the fewest bytes still to fetch, and returns its last patch. `None` if
    /// fetching the full artifact is cheapest.
    fn cheapest(
        &self,
        release: &Release,
        installed: Option<&Digest>,
        view: &CatalogView,
        fetch: &PieceScheduler,
    ) -> Option<PatchStep> {
        let missing = |file: &Digest, length: u64| {
            length.saturating_sub(fetch.view(file).map_or(0, |transfer| transfer.bytes_done))
        };
        let full = missing(&release.artifact, release.length);
        let has_failed =
            |artifact: &Digest| self.chosen.get(artifact).is_some_and(|(_, state)| *state == PatchState::Failed);
        // The old tree can replace its artifact as the base. If the new tree is there already, nothing else is needed.
        let has_tree = |patch: &Patch| {
            let is_made = |tree: &Digest| *tree == patch.to && fetch.is_complete(&patch.sha256);
            patch.to == release.artifact
                && view.release_of(&patch.from).is_some_and(|from| patch.applies_to_tree_of(from))
                && installed.is_some_and(|tree| *tree == patch.from || is_made(tree))
        };
        let mut routes: BTreeMap<Digest, PatchRoute<'_>> = BTreeMap::new();
        // Each round finds the routes that are one patch longer.
        for _ in 0..MAX_CHAIN {
            for patch in view.patches.iter().filter(|patch| !has_failed(&patch.to)) {
                let is_stored = fetch.is_complete(&patch.from) || has_tree(patch);
                let before = if is_stored { Some(0) } else { routes.get(&patch.from).map(|route| route.bytes) };
                let Some(before) = before else { continue };
                let bytes = missing(&patch.sha256, patch.length).saturating_add(before);
                if bytes < full && routes.get(&patch.to).is_none_or(|other| bytes < other.bytes) {
                    routes.insert(patch.to, PatchRoute { bytes, patch, is_chain: !is_stored });
                }
            }
        }
        step_to(&release.artifact, &routes, view, MAX_CHAIN)
    }

    /// The patch that is being downloaded or applied to build `artifact`, if any.
    pub(crate) fn active(&self, artifact: &Digest) -> Option<&PatchStep> {
        self.chosen.get(artifact).filter(|(_, state)| state.is_active()).map(|(step, _)| step)
    }

    /// Whether the store is applying a patch to build `artifact`.
    pub(crate) fn is_applying(&self, artifact: &Digest) -> bool {
        self.chosen.get(artifact).is_some_and(|(_, state)| *state == PatchState::Applying)
    }

    /// The patch that made `artifact`.
    pub(crate) fn applied(&self, artifact: &Digest) -> Option<&PatchStep> {
        self.chosen.get(artifact).filter(|(_, state)| *state == PatchState::Applied).map(|(step, _)| step)
    }

    /// The patch that was chosen to build `artifact`, whether finished or not. `None` if no patch was chosen, or the
    /// patch failed.
    pub(crate) fn used(&self, artifact: &Digest) -> Option<&PatchStep> {
        self.chosen.get(artifact).filter(|(_, state)| *state != PatchState::Failed).map(|(step, _)| step)
    }

    /// Postpones building `artifact` from a patch, because the disk lacks free space. Used for artifacts that only
    /// other nodes need.
    pub(crate) fn defer(&mut self, artifact: &Digest, now_ms: u64) {
        if let Some((_, state)) = self.chosen.get_mut(artifact) {
            *state = PatchState::Deferred { until_ms: now_ms.saturating_add(NO_SPACE_RETRY_MS) };
        }
    }

    pub(crate) fn is_deferred(&self, artifact: &Digest, now_ms: u64) -> bool {
        matches!(self.chosen.get(artifact), Some((_, PatchState::Deferred { until_ms })) if now_ms < *until_ms)
    }

    /// Whether `artifact` is an intermediate result in a chain of patches: one patch builds it, and an active patch
    /// needs it as its base.
    pub(crate) fn is_base(&self, artifact: &Digest) -> bool {
        let needs = |step: &PatchStep| step.before.as_ref().is_some_and(|before| before.to.artifact == *artifact);
        self.chosen.values().any(|(step, state)| state.is_active() && needs(step))
    }

    /// Patches that are completely fetched and not yet being applied.
    pub(crate) fn downloaded(&self, fetch: &PieceScheduler) -> impl Iterator<Item = &PatchStep> {
        let is_complete = move |(step, state): &&(PatchStep, PatchState)| {
            matches!(state, PatchState::Fetching { .. }) && fetch.is_complete(&step.patch.sha256)
        };
        self.chosen.values().filter(is_complete).map(|(step, _)| step)
    }

    /// Returns the next patch that the store must apply, and marks it as being applied. Only one patch is applied at a
    /// time, because each takes memory and a core.
    pub(crate) fn start_next(
        &mut self,
        fetch: &PieceScheduler,
        may_apply: impl Fn(&PatchStep) -> bool,
    ) -> Option<PatchStep> {
        if self.chosen.values().any(|(_, state)| *state == PatchState::Applying) {
            return None;
        }
        let is_ready = |step: &&PatchStep| self.active(&step.from.artifact).is_none() && may_apply(step);
        let step = self.downloaded(fetch).find(is_ready)?.clone();
        if let Some((_, state)) = self.chosen.get_mut(&step.to.artifact) {
            *state = PatchState::Applying;
        }
        Some(step)
    }

    /// Records that the store has built `artifact`.
    pub(crate) fn succeeded(&mut self, artifact: &Digest) {
        if let Some((_, state)) = self.chosen.get_mut(artifact) {
            *state = PatchState::Applied;
        }
    }

    /// Marks a patch as unusable. `file` is the digest of the patch, or of the artifact that it builds. Returns the
    /// patch if it was active.
    pub(crate) fn fail(&mut self, file: &Digest, reason: &str) -> Option<PatchStep> {
        let mut chosen = self.chosen.iter_mut().filter(|(_, (_, state))| state.is_active());
        let (_, (step, state)) = chosen.find(|(to, (step, _))| *to == file || step.patch.sha256 == *file)?;
        *state = PatchState::Failed;
        let failed = step.clone();
        for (step, state) in self.chosen.values_mut().filter(|(_, state)| state.is_active()) {
            if step.chain().any(|step| step.to.artifact == failed.to.artifact) {
                *state = PatchState::Failed;
                self.full_reasons.insert(step.to.artifact, format!("a patch cannot be used: {reason}"));
            }
        }
        self.full_reasons.insert(failed.to.artifact, format!("the patch cannot be used: {reason}"));
        Some(failed)
    }

    /// Returns the artifacts whose patch download has stalled. `is_idle` is true while no data can arrive, and restarts
    /// the stall timers.
    pub(crate) fn stalled(&mut self, fetch: &PieceScheduler, is_idle: bool, now_ms: u64) -> Vec<Digest> {
        let mut stalled = Vec::new();
        for (artifact, (step, state)) in &mut self.chosen {
            let PatchState::Fetching { received, since_ms } = state else { continue };
            let patch = step.patch.sha256;
            let arrived = fetch.view(&patch).map_or(0, |transfer| transfer.counts.received());
            if is_idle || arrived != *received || fetch.is_complete(&patch) {
                (*received, *since_ms) = (arrived, now_ms);
            } else if now_ms.saturating_sub(*since_ms) >= STALL_TIMEOUT_MS {
                stalled.push(*artifact);
            }
        }
        stalled
    }

    /// Forgets inactive patches whose target artifact is no longer `known`.
    pub(crate) fn prune(&mut self, known: impl Fn(&Digest) -> bool) {
        self.chosen.retain(|artifact, (_, state)| state.is_active() || known(artifact));
        self.full_reasons.retain(|artifact, _| known(artifact));
    }
}

/// A chain of patches that builds an artifact.
struct PatchRoute<'a> {
    /// Bytes still to fetch.
    bytes: u64,
    /// The last patch.
    patch: &'a Arc<Patch>,
    /// Whether the artifact that the last patch applies to must itself be built by a patch.
    is_chain: bool,
}

/// Returns the last step of the patch chain in `routes` that builds `artifact`. `None` if the chain has more than `max`
/// patches.
fn step_to(
    artifact: &Digest,
    routes: &BTreeMap<Digest, PatchRoute<'_>>,
    view: &CatalogView,
    max: usize,
) -> Option<PatchStep> {
    let PatchRoute { patch, is_chain, .. } = routes.get(artifact).filter(|_| max > 0)?;
    let before = if *is_chain { Some(Arc::new(step_to(&patch.from, routes, view, max - 1)?)) } else { None };
    let (from, to) = (view.release_of(&patch.from)?.clone(), view.release_of(artifact)?.clone());
    Some(PatchStep { patch: (*patch).clone(), from, to, before })
}
