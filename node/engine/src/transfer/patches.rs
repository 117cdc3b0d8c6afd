//! Decides which releases are fetched as patches (delta updates).
//!
//! A chain of patches starts from the installed tree or from a stored artifact, and may lead to newer and older
//! releases. The node takes the chain with the fewest bytes still to fetch, unless the new artifact itself lacks no more
//! than that. If anything goes wrong, it fetches the artifact, and tries no other patch to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::members::Entitlement;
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

/// Maximum number of patches in a chain. Bounds the work for hostile metadata: a publisher keeps far fewer listed.
const MAX_CHAIN: usize = 256;

/// A chain from a stored artifact unpacks and packs the whole release. So it must save this share of the artifact's
/// size, compared with a chain from the installed tree.
const REPACK_COST_DIVISOR: u64 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PatchState {
    /// The patches are being fetched: `received` bytes have arrived, the last at `since_ms`.
    Fetching { received: u64, since_ms: u64 },
    /// The patches are stored. The artifact is built only once the installed tree is not enough.
    Downloaded,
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
        matches!(self, Self::Fetching { .. } | Self::Downloaded | Self::Applying)
    }
}

/// Chooses and tracks the patch that builds each wanted artifact.
#[derive(Debug, Default)]
pub(crate) struct PatchPlanner {
    chosen: BTreeMap<Digest, (PatchStep, PatchState)>,
    /// For each artifact that is fetched in full although an older release existed, the reason why no patch is used.
    full_reasons: BTreeMap<Digest, String>,
    /// The listed artifacts that neighbours have asked for, and that this node lacked.
    pub(crate) demanded: BTreeSet<Digest>,
}

impl PatchPlanner {
    /// Chooses the patch to download instead of the full artifact of `release`; later calls keep the choice. Returns
    /// `None` if the artifact is already stored, is deferred, or must be downloaded in full. `installed` is the
    /// artifact of a usable installed tree, which may be that of `release` itself. Neighbours send only the patches
    /// that the node's `entitlement` covers.
    pub(crate) fn choose(
        &mut self,
        release: &Arc<Release>,
        installed: Option<&Digest>,
        entitlement: &Entitlement,
        view: &CatalogView,
        fetch: &PieceScheduler,
        now_ms: u64,
    ) -> Option<&PatchStep> {
        if fetch.is_complete(&release.artifact) || self.is_deferred(&release.artifact, now_ms) {
            return None;
        }
        let has_base = |step: &PatchStep| {
            fetch.is_complete(&step.base().artifact)
                || installed.is_some_and(|tree| *tree == release.artifact || step.applies_to_tree(tree))
        };
        match self.chosen.get_mut(&release.artifact) {
            Some((step, PatchState::Fetching { .. } | PatchState::Downloaded)) if !has_base(step) => {}
            Some((_, PatchState::Deferred { .. })) | None => {}
            Some((step, _)) => {
                // The chain may have been chosen for another release with this artifact.
                step.to = release.clone();
                return self.active(&release.artifact);
            }
        }
        self.chosen.remove(&release.artifact);
        let Some(last) = self.cheapest(release, installed, entitlement, view, fetch) else {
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
        self.chosen.insert(release.artifact, (last, PatchState::Fetching { received: 0, since_ms: now_ms }));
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
        let Some(from) = view.patch_partner(&patch.from, &release.id) else { return };
        let step = PatchStep { patch: patch.clone(), from: from.clone(), to: release.clone(), before: None };
        self.chosen.insert(release.artifact, (step, PatchState::Fetching { received: 0, since_ms: now_ms }));
    }

    /// The reason why `artifact` was downloaded in full, instead of being patched from an older release.
    pub(crate) fn full_fetch_reason(&self, artifact: &Digest) -> Option<&str> {
        self.full_reasons.get(artifact).map(String::as_str)
    }

    /// Finds the best chain to `release`, and returns its last patch. `None` if fetching the full artifact is cheapest.
    fn cheapest(
        &self,
        release: &Arc<Release>,
        installed: Option<&Digest>,
        entitlement: &Entitlement,
        view: &CatalogView,
        fetch: &PieceScheduler,
    ) -> Option<PatchStep> {
        let missing = |file: &Digest, length: u64| {
            length.saturating_sub(fetch.view(file).map_or(0, |transfer| transfer.bytes_done))
        };
        let full = missing(&release.artifact, release.length);
        let is_usable =
            |patch: &Patch| !self.has_failed(&patch.to) && entitlement.permits_file(view.owners_of(&patch.sha256));
        let cost = |patch: &Patch| is_usable(patch).then(|| missing(&patch.sha256, patch.length));
        let chain = |is_base: &dyn Fn(&Digest) -> bool| {
            cheapest_chain(release, view, &cost, is_base).filter(|(bytes, _)| *bytes < full)
        };
        let from_tree = match installed {
            // The tree is packed again. Any stored patch to it has the level for that.
            Some(tree) if *tree == release.artifact => chain(&|_| true).filter(|(bytes, _)| *bytes == 0),
            Some(tree) => chain(&|base| base == tree).filter(|(_, step)| step.applies_to_tree(tree)),
            None => None,
        };
        let from_artifact = chain(&|base| fetch.is_complete(base));
        let repack_cost = if installed == Some(&release.artifact) { 0 } else { release.length / REPACK_COST_DIVISOR };
        let from_artifact = from_artifact.map(|(bytes, step)| (bytes.saturating_add(repack_cost), step));
        from_artifact.into_iter().chain(from_tree).min_by_key(|(bytes, _)| *bytes).map(|(_, step)| step)
    }

    pub(crate) fn has_failed(&self, artifact: &Digest) -> bool {
        self.chosen.get(artifact).is_some_and(|(_, state)| *state == PatchState::Failed)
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

    /// Notes which chains have arrived in full since the last call, and returns them.
    pub(crate) fn take_arrived(&mut self, fetch: &PieceScheduler) -> Vec<PatchStep> {
        let mut arrived = Vec::new();
        for (step, state) in self.chosen.values_mut() {
            let is_complete = || step.chain().all(|step| fetch.is_complete(&step.patch.sha256));
            if matches!(state, PatchState::Fetching { .. }) && is_complete() {
                *state = PatchState::Downloaded;
                arrived.push(step.clone());
            }
        }
        arrived
    }

    /// Chains that are completely fetched, and have not failed.
    pub(crate) fn arrived(&self) -> impl Iterator<Item = &PatchStep> {
        let has_arrived = |state: &PatchState| !matches!(state, PatchState::Fetching { .. } | PatchState::Failed);
        self.chosen.values().filter(move |(_, state)| has_arrived(state)).map(|(step, _)| step)
    }

    /// Chains that are completely fetched and not yet being applied.
    pub(crate) fn downloaded(&self) -> impl Iterator<Item = &PatchStep> {
        self.chosen.values().filter(|(_, state)| *state == PatchState::Downloaded).map(|(step, _)| step)
    }

    /// Marks the chain to `artifact` as being applied by the store. Returns false while another one is, because each
    /// takes memory and a core.
    pub(crate) fn start(&mut self, artifact: &Digest) -> bool {
        let is_idle = self.chosen.values().all(|(_, state)| *state != PatchState::Applying);
        if is_idle && let Some((_, state)) = self.chosen.get_mut(artifact) {
            *state = PatchState::Applying;
            return true;
        }
        false
    }

    /// Records that the store has built `artifact`.
    pub(crate) fn succeeded(&mut self, artifact: &Digest) {
        if let Some((_, state)) = self.chosen.get_mut(artifact) {
            *state = PatchState::Applied;
        }
    }

    /// Marks the active chains as unusable that have the patch `file`, or build the artifact `file`. Returns them.
    pub(crate) fn fail(&mut self, file: &Digest, reason: &str) -> Vec<PatchStep> {
        let mut failed = Vec::new();
        for (artifact, (step, state)) in self.chosen.iter_mut().filter(|(_, (_, state))| state.is_active()) {
            if artifact == file || step.chain().any(|step| step.patch.sha256 == *file) {
                *state = PatchState::Failed;
                self.full_reasons.insert(*artifact, format!("the patch cannot be used: {reason}"));
                failed.push(step.clone());
            }
        }
        failed
    }

    /// Returns the artifacts whose patch download has stalled. `is_idle` is true while no data can arrive, and restarts
    /// the stall timers.
    pub(crate) fn stalled(&mut self, fetch: &PieceScheduler, is_idle: bool, now_ms: u64) -> Vec<Digest> {
        let mut stalled = Vec::new();
        for (artifact, (step, state)) in &mut self.chosen {
            let PatchState::Fetching { received, since_ms } = state else { continue };
            let transfers = step.chain().filter_map(|step| fetch.view(&step.patch.sha256));
            let arrived = transfers.map(|transfer| transfer.counts.received()).sum();
            if is_idle || arrived != *received {
                *received = arrived;
                *since_ms = now_ms;
            } else if now_ms.saturating_sub(*since_ms) >= STALL_TIMEOUT_MS {
                stalled.push(*artifact);
            }
        }
        stalled
    }

    /// Forgets the artifacts that are no longer `known`, and gives up chains to those that are no longer `wanted`.
    pub(crate) fn prune(&mut self, known: impl Fn(&Digest) -> bool, wanted: impl Fn(&Digest) -> bool) {
        self.chosen.retain(|artifact, (_, state)| match state {
            PatchState::Applying => true,
            PatchState::Fetching { .. } | PatchState::Downloaded => wanted(artifact),
            PatchState::Applied | PatchState::Failed | PatchState::Deferred { .. } => known(artifact),
        });
        self.full_reasons.retain(|artifact, _| known(artifact));
        self.demanded.retain(known);
    }
}

/// Finds the chain of patches to `release` that costs least, and returns its cost and its last patch. Of two such
/// chains, the shorter wins. `cost` is `None` for a patch that must not be used, and `is_base` holds for the artifacts
/// from which a chain may start.
///
/// This is Dijkstra's algorithm, from `release` backwards.
pub(crate) fn cheapest_chain(
    release: &Arc<Release>,
    view: &CatalogView,
    cost: &dyn Fn(&Patch) -> Option<u64>,
    is_base: &dyn Fn(&Digest) -> bool,
) -> Option<(u64, PatchStep)> {
    let mut leading_to: BTreeMap<Digest, Vec<usize>> = BTreeMap::new();
    for (index, patch) in view.patches.iter().enumerate().filter(|(_, patch)| patch.product == release.id.product) {
        leading_to.entry(patch.to).or_default().push(index);
    }
    // For each artifact that was reached, the patch that leads from it towards `release`.
    let mut onward: BTreeMap<Digest, &Arc<Patch>> = BTreeMap::new();
    let mut queue = BTreeSet::new();
    let mut reached = release.artifact;
    let mut bytes = 0_u64;
    let mut length = 0;
    while length == 0 || !is_base(&reached) {
        if length < MAX_CHAIN {
            for index in leading_to.remove(&reached).unwrap_or_default() {
                queue.extend(cost(&view.patches[index]).map(|more| (bytes.saturating_add(more), length + 1, index)));
            }
        }
        let patch = loop {
            let index;
            (bytes, length, index) = queue.pop_first()?;
            let patch = &view.patches[index];
            if patch.from != release.artifact && !onward.contains_key(&patch.from) {
                break patch;
            }
        };
        onward.insert(patch.from, patch);
        reached = patch.from;
    }
    let mut last = None;
    while let Some(&patch) = onward.get(&reached) {
        let from = view.patch_partner(&patch.from, &release.id)?.clone();
        let to = if patch.to == release.artifact { release } else { view.patch_partner(&patch.to, &release.id)? };
        last = Some(PatchStep { patch: patch.clone(), from, to: to.clone(), before: last.map(Arc::new) });
        reached = patch.to;
    }
    Some((bytes, last?))
}
