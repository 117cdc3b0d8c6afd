//! `updraft gc`: lists what is on disk, removes what nothing needs, and says why the rest stays. The engine reports the
//! artifacts. Each install directory is scanned by its own thread, through its queue, so that nothing is unpacked or
//! switched there meanwhile.

use std::path::PathBuf;
use std::sync::Mutex;

use tokio::sync::oneshot;
use updraft_api::gc::{GcArtifact, GcTree, GcView};
use updraft_api::messages::ApiResponse;
use updraft_api::views::Schema;
use updraft_engine::InventoryEntry;
use updraft_engine::install::Subscription;
use updraft_engine::io::{Input, OperatorCommand};
use updraft_installer::collect::{ReleaseTree, RetainReason};
use updraft_installer::kept::KEPT_RELEASES;
use updraft_installer::{InstallDir, InstallError};
use updraft_platform::lock::lock;
use updraft_platform::tasks::blocking;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Product;

use super::usage;
use crate::runtime::Runtime;
use crate::runtime::api::calls::{CallHandler, CallResult};
use crate::runtime::event_loop::NodeStopping;
use crate::runtime::install::directories::InstallJob;
use crate::runtime::install::journal::PersistResult;

/// The reason shown for every item that garbage collection removes.
const NOTHING_NEEDS_IT: &str = "nothing needs it";
/// The reason shown for an item whose removal failed.
const NOT_REMOVED: &str = "nothing needs it, but it could not be removed: the node's log says why";

/// A garbage collection job for the thread of one install directory.
#[derive(Debug)]
pub(crate) struct GcJob {
    directory: GcDirectory,
    dry_run: bool,
    reply: oneshot::Sender<GcReport>,
}

#[derive(Debug)]
struct GcDirectory {
    /// The path of the install directory, in the form that the engine uses.
    name: String,
    product: Product,
    /// Names of the release trees to keep.
    keep: Vec<String>,
    /// The artifact that is being installed or rolled back to, if any. The release tree of this artifact is kept.
    target: Option<Digest>,
}

impl GcDirectory {
    fn of(subscription: &Subscription) -> Option<Self> {
        let kept = subscription.installed.iter().chain(&subscription.previous);
        let name = subscription.spec.directory.clone()?;
        let keep = kept.map(|installed| installed.release_dir.clone()).collect();
        Some(Self { name, product: subscription.spec.product.clone(), keep, target: subscription.target_artifact() })
    }
}

/// The result of a [`GcJob`].
#[derive(Debug, Default)]
pub(crate) struct GcReport {
    rows: Vec<GcTree>,
    warnings: Vec<String>,
}

/// A garbage collection in progress: the engine's inventory, and the pending directory scans.
struct GcRun {
    artifacts: Vec<GcArtifact>,
    trees: Vec<oneshot::Receiver<GcReport>>,
    /// Resolves once the artifacts have been removed.
    removed: oneshot::Receiver<PersistResult>,
    data_dir: PathBuf,
    directories: Vec<PathBuf>,
    cache_limit_bytes: Option<u64>,
}

impl CallHandler {
    /// Scans the store and all install directories, and removes unneeded items unless this is a dry run.
    pub(crate) async fn collect_garbage(&self, dry_run: bool) -> CallResult {
        let collecting = self.event_loop.run(move |runtime| Box::pin(runtime.collect_garbage(dry_run)));
        let GcRun { mut artifacts, trees, removed, data_dir, directories, cache_limit_bytes } = collecting.await?;
        let mut found = GcReport::default();
        for trees in trees {
            let trees = trees.await.map_err(|_| NodeStopping)?;
            found.rows.extend(trees.rows);
            found.warnings.extend(trees.warnings);
        }
        // Files are removed even while database writes are pending.
        let _ = removed.await.map_err(|_| NodeStopping)?;
        let storage = &self.event_loop.storage;
        for artifact in artifacts.iter_mut().filter(|artifact| artifact.goes && !dry_run) {
            if storage.store.get(&artifact.sha256).is_some() {
                artifact.goes = false;
                NOT_REMOVED.clone_into(&mut artifact.reason);
            }
        }
        let stored: u64 = artifacts.iter().map(|artifact| artifact.size_bytes).sum();
        let sizes = artifacts.iter().filter(|artifact| artifact.goes).map(|artifact| artifact.size_bytes);
        let from_cache: u64 = sizes.sum();
        let from_trees: u64 = found.rows.iter().filter(|tree| tree.goes).map(|tree| tree.size_bytes).sum();
        let disk = blocking(move || usage::disk_usage(&data_dir, &directories)).await;
        Ok(ApiResponse::Gc(GcView {
            schema: Schema,
            dry_run,
            bytes_freed: from_cache.saturating_add(from_trees),
            cache_bytes: stored.saturating_sub(from_cache),
            cache_limit_bytes,
            artifacts,
            trees: found.rows,
            disk,
            warnings: found.warnings,
        }))
    }
}

impl Runtime {
    async fn collect_garbage(&mut self, dry_run: bool) -> GcRun {
        let held = self.engine.inventory();
        if !dry_run {
            self.input(Input::Operator(OperatorCommand::CollectGarbage)).await;
        }
        let artifacts = held.into_iter().map(|held| self.describe(&held)).collect();
        let directories: Vec<GcDirectory> = self.engine.subscriptions().iter().filter_map(GcDirectory::of).collect();
        let mut trees = Vec::new();
        for directory in directories {
            let (reply, found) = oneshot::channel();
            trees.push(found);
            let of = directory.name.clone();
            self.install_step(&of, InstallJob::Collect(GcJob { directory, dry_run, reply })).await;
        }
        let removed = self.barrier().await;
        let data_dir = self.config.data_dir.clone();
        let directories = self.install_directories();
        let cache_limit_bytes = self.engine.settings().cache_limit_bytes;
        GcRun { artifacts, trees, removed, data_dir, directories, cache_limit_bytes }
    }

    fn describe(&self, held: &InventoryEntry) -> GcArtifact {
        let release = self.engine.release_for(&held.artifact);
        GcArtifact {
            sha256: held.artifact,
            product: release.map(|release| release.id.product.clone()),
            version: release.map(|release| release.id.version.to_string()),
            platform: release.map(|release| release.id.platform.clone()),
            size_bytes: held.bytes_done,
            goes: held.need.is_none(),
            reason: held.need.map_or(NOTHING_NEEDS_IT, updraft_engine::install::retention::Need::as_str).to_owned(),
        }
    }
}

/// Scans an install directory, and collects its garbage unless this is a dry run. `gc_error` receives the reason if an
/// item could not be removed.
pub(crate) fn run_job(job: GcJob, install_dir: &InstallDir, keep_releases: u32, gc_error: &Mutex<Option<String>>) {
    let directory = job.directory;
    let mut found = GcReport::default();
    // Sizes are measured before the removal.
    match directory.rows(install_dir, keep_releases) {
        Ok(rows) => found.rows = rows,
        Err(error) => found.warnings.push(error.to_string()),
    }
    if !job.dry_run && found.warnings.is_empty() {
        let error = install_dir.collect_garbage(&directory.trees_to_keep(install_dir), keep_releases).err();
        found.warnings.extend(error.map(|error| error.to_string()));
        *lock(gc_error) = found.warnings.first().cloned();
        let is_there = |row: &GcTree| row.directory.join(&row.place).join(&row.name).exists();
        for row in found.rows.iter_mut().filter(|row| row.goes && is_there(row)) {
            row.goes = false;
            NOT_REMOVED.clone_into(&mut row.reason);
        }
    }
    // The client may have disconnected.
    let _ = job.reply.send(found);
}

impl GcDirectory {
    /// Lists the items in the install directory that the node manages: releases, files that people wrote into removed
    /// releases, and leftovers of interrupted steps.
    fn rows(&self, install_dir: &InstallDir, keep_releases: u32) -> Result<Vec<GcTree>, InstallError> {
        let row = |place: &str, name: String, goes: bool, reason: String, pid: Option<u32>| GcTree {
            directory: PathBuf::from(&self.name),
            product: self.product.clone(),
            size_bytes: install_dir.disk_usage(&format!("{place}/{name}")),
            place: place.to_owned(),
            name,
            goes,
            reason,
            pid,
        };
        let mut rows = Vec::new();
        for ReleaseTree { name, retained: stays } in
            install_dir.plan_retention(&self.trees_to_keep(install_dir), keep_releases)?
        {
            let pid = if let Some(RetainReason::Running(pid)) = stays { Some(pid) } else { None };
            rows.push(row("releases", name, stays.is_none(), reason(stays.as_ref()), pid));
        }
        for (name, stays) in install_dir.list_kept(KEPT_RELEASES)? {
            let why =
                format!("was written into a release that went; what the last {KEPT_RELEASES} of these left stays");
            rows.push(row("kept", name, !stays, why, None));
        }
        for name in install_dir.leftovers()? {
            rows.push(row("staging", name, true, "was left by an interrupted step".to_owned(), None));
        }
        Ok(rows)
    }

    /// Returns the names of all release trees to keep. This includes the tree of the release being installed, which may
    /// exist before any link points at it.
    fn trees_to_keep(&self, directory: &InstallDir) -> Vec<String> {
        let target = self.target.as_ref().map(|artifact| format!("-{}", artifact.short()));
        let names = directory.release_names().unwrap_or_default().into_iter();
        let target = names.filter(|name| target.as_ref().is_some_and(|hash| name.contains(hash)));
        self.keep.iter().cloned().chain(target).collect()
    }
}

/// Describes why a release is kept, or why it is removed if `stays` is `None`.
fn reason(stays: Option<&RetainReason>) -> String {
    match stays {
        None => NOTHING_NEEDS_IT.to_owned(),
        Some(RetainReason::Current) => "is what `current` points at".to_owned(),
        Some(RetainReason::Kept) => "is installed, being installed, or the rollback target".to_owned(),
        Some(RetainReason::Spare) => "is one of the newest that `keep_releases` keeps".to_owned(),
        Some(RetainReason::Running(pid)) => format!("process {pid} uses it"),
        Some(RetainReason::Mounted(path)) => {
            format!("holds what is mounted at {}; it goes once that is unmounted", path.display())
        }
        Some(RetainReason::Unknown(reason)) => format!("may be in use, which cannot be determined: {reason}"),
    }
}
