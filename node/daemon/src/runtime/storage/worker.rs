//! The disk worker: one thread that writes files and the state database in order, off the event loop. Slow work runs
//! elsewhere: hashing in the blocking pool, installs in `installs`.

use std::sync::Arc;

use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use updraft_engine::io::{
    Actor, HoldChange, Input, NodeEvent, NodeRecord, PushInput, SaveItem, StepFailure, StoreEffect,
};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_platform::tasks::{spawn, spawn_blocking};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::PublicKey;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_store::state::{StateDb, StateError};
use updraft_store::{ArtifactHandle, SignedSet, StoreError};

use super::pending_writes::{PendingWrites, WriteError};
use crate::runtime::failover::LeaderLease;
use crate::runtime::install::journal::{self, PersistResult};
use crate::runtime::publishing::received_pushes::{self, LEAVE_FREE_BYTES};
use crate::runtime::startup::open::{NodeStorage, warn_on_error};
use crate::runtime::transfer::artifact_keys::VouchedKey;
use crate::runtime::transfer::patches;

/// Maximum number of queued disk jobs. When the queue is full, the sender waits.
const QUEUE_CAPACITY: usize = 256;

/// Number of older versions kept of each metadata file, for clients in the middle of a refresh.
const KEPT_VERSIONS: u64 = 16;

/// Number of small TUF targets that are kept although no metadata lists them; the newest are kept. Clients in the
/// middle of a refresh may need them, and a file may arrive before the metadata that lists it.
const KEPT_SMALL_FILES: usize = 32;

/// Time for which a machine counts as newly joined, in seconds.
const NEW_MACHINE_S: i64 = 60;

/// A job for the disk worker.
#[derive(Debug)]
pub(crate) enum DiskJob {
    Store(StoreEffect),
    /// Forget the latest known signing time, because an operator has confirmed that the clock is right.
    ForgetSignedAt,
    History {
        event: NodeEvent,
        by: Arc<Actor>,
        at: UtcTime,
    },
    Checkpoint,
    /// Save a single named value for the next start.
    Fact(&'static str, Value),
    /// Reply once all earlier jobs are done, or with the reason why writes are still pending.
    Barrier(oneshot::Sender<PersistResult>),
    /// Set or lift a hold, and send the result to every waiter.
    Hold(HoldChange, Vec<oneshot::Sender<PersistResult>>),
    /// Check that this seed has the free space and the keys for a push.
    AdmitPush {
        number: u64,
        artifact: Option<Digest>,
        length: u64,
        view: Arc<CatalogView>,
    },
    /// Save a metadata set that this seed has signed.
    Signed(Arc<SignedSet>, oneshot::Sender<PersistResult>),
    /// Record the encryption key that a neighbour sent for an artifact.
    ArtifactKey {
        from: PeerId,
        artifact: Digest,
        is_seed: bool,
        key: VouchedKey,
        /// The keys that may vouch for it.
        role: Vec<PublicKey>,
    },
}

/// Starts the disk worker's thread and returns its job queue. The worker sends its results to `done`, and records in
/// `write_error` why writes are pending.
pub(crate) fn start(
    storage: &NodeStorage,
    lease: Option<Arc<LeaderLease>>,
    done: &mpsc::Sender<Input>,
    write_error: WriteError,
) -> mpsc::Sender<DiskJob> {
    let (jobs, mut queue) = mpsc::channel(QUEUE_CAPACITY);
    let pending = PendingWrites::lenient(write_error);
    let worker = DiskWorker { storage: storage.clone(), lease, pending, done: done.clone() };
    let tasks = Handle::current();
    spawn_blocking(move || {
        while let Some(job) = worker.pending.next(&worker.storage, &tasks, &mut queue) {
            worker.handle(job);
        }
        worker.pending.flush(&worker.storage);
    });
    jobs
}

struct DiskWorker {
    storage: NodeStorage,
    lease: Option<Arc<LeaderLease>>,
    /// Database rows that could not be written yet.
    pending: PendingWrites,
    done: mpsc::Sender<Input>,
}

impl DiskWorker {
    /// Writes a database row now, or queues it for retries if the write cannot succeed yet.
    fn write(&self, row: impl Fn(&StateDb) -> Result<(), StateError> + Send + 'static) {
        self.pending.write(&self.storage, move |storage| row(&storage.state));
    }

    fn handle(&self, job: DiskJob) {
        match job {
            DiskJob::Store(effect) => self.store(effect),
            DiskJob::ForgetSignedAt => self.write(StateDb::forget_signed_at),
            DiskJob::History { event, by, at } => self.write(move |state| state.append_history(&event, &by, at)),
            DiskJob::Checkpoint => self.checkpoint(),
            DiskJob::Fact(key, value) => self.write(move |state| state.put_fact(key, &value)),
            DiskJob::Barrier(reached) => {
                self.pending.flush(&self.storage);
                // The receiver may be gone.
                let _ = reached.send(self.pending.reason().map_or(Ok(()), Err));
            }
            DiskJob::Hold(hold, waiting) => {
                let written = journal::write_hold(&self.storage, &hold).map_err(|error| error.to_string());
                for waiter in waiting {
                    // The client may have disconnected.
                    let _ = waiter.send(written.clone());
                }
            }
            DiskJob::AdmitPush { number, artifact, length, view } => {
                let result = received_pushes::admit(&self.storage, artifact.as_ref(), length, &view);
                self.send(Input::Push(PushInput::Admitted { number, result }));
            }
            DiskJob::Signed(set, sender) => {
                let kept = self.storage.store.save_signed(&self.storage.metadata, &set);
                // The node may be stopping.
                let _ = sender.send(kept.map_err(|error| error.to_string()));
                self.prune(set.keys());
            }
            DiskJob::ArtifactKey { from, is_seed, artifact, key, role } => {
                // Other peers send the key again once this node announces the artifact.
                if self.storage.store.get(&artifact).is_some() {
                    self.storage.receive_key(&from, is_seed, &artifact, key, &role);
                }
            }
        }
    }

    fn store(&self, effect: StoreEffect) {
        match effect {
            StoreEffect::Save(saves) => self.save(&saves),
            StoreEffect::Open { manifest } => self.open(manifest),
            StoreEffect::Check { artifact, have, hash } => {
                let artifact = self.storage.store.get(&artifact);
                let done = self.done.clone();
                let Some(artifact) = artifact else { return };
                drop(spawn_blocking(move || report_lost_pieces(&artifact, have, hash, &done)));
            }
            StoreEffect::Patch { step, directory } => {
                let store = self.storage.store.clone();
                let done = self.done.clone();
                let is_seed = self.storage.ticket.is_none();
                let leave_free = if is_seed { LEAVE_FREE_BYTES } else { 0 };
                drop(spawn_blocking(move || {
                    let result =
                        patches::rebuild(&step, directory.as_deref(), &store, leave_free, &|| done.is_closed());
                    let result = result.map(Arc::new).map_err(StepFailure::from);
                    // The channel is closed only while the node stops.
                    let _ = done.blocking_send(Input::Patched { artifact: step.to.artifact, result });
                }));
            }
            StoreEffect::SavePeer { peer, addresses, connected } => {
                warn_on_error(self.storage.state.remember_peer(&peer, &addresses, &connected));
            }
            StoreEffect::SaveBan(ban) => self.write(move |state| state.put_ban(&ban)),
            StoreEffect::ForgetBan { peer } => self.write(move |state| state.remove_ban(&peer)),
            StoreEffect::Remove { artifacts } => self.remove_artifacts(&artifacts),
            StoreEffect::Pin { artifact, until } => self.write(move |state| state.put_pin(&artifact, until)),
            StoreEffect::Unpin { artifact } => self.write(move |state| state.remove_pin(&artifact)),
            StoreEffect::PruneSmallFiles { named } => {
                match self.storage.store.targets().prune(&named, KEPT_SMALL_FILES) {
                    Ok(0) => {}
                    Ok(removed) => tracing::debug!(removed, "old small files were removed"),
                    Err(error) => tracing::warn!(%error, "old small files could not be removed"),
                }
            }
            StoreEffect::SaveMembership(membership) => self.write(move |state| state.put_membership(&membership)),
            StoreEffect::SaveTurn { peer, turn, number } => {
                let done = self.done.clone();
                let lease = self.lease.clone();
                self.write(move |state| {
                    state.put_turn(&peer, turn.as_ref())?;
                    if let Some(lease) = lease.clone() {
                        spawn(lease.send_after_backup(Input::TurnSaved(number), done.clone()));
                    } else {
                        // The channel is closed only while the node stops.
                        let _ = done.blocking_send(Input::TurnSaved(number));
                    }
                    Ok(())
                });
            }
            StoreEffect::SaveTickets(records) => self.write(move |state| state.put_tickets(&records)),
            StoreEffect::SaveOverrides(all) => self.write(move |state| state.put_overrides(&all)),
            StoreEffect::SaveDevice(device, record) => {
                self.write(move |state| state.put_device(&device, &record));
            }
            StoreEffect::ForgetDevice(device) => self.write(move |state| state.remove_device(&device)),
            StoreEffect::SaveNodes { kept, forgotten } => {
                let is_new = |node: &NodeRecord| node.last_seen.seconds_since(node.first_seen) < NEW_MACHINE_S;
                let have_joined = kept.iter().any(|(_, node)| is_new(node));
                self.write(move |state| state.put_nodes(&kept, &forgotten));
                if have_joined && let Some(lease) = self.lease.as_ref() {
                    lease.on_machine_joined();
                }
            }
        }
    }

    fn open(&self, manifest: Arc<Manifest>) {
        let result = self.storage.store.begin(&manifest);
        if let Some(bytes) = result.as_ref().err().and_then(StoreError::missing_bytes) {
            self.send(Input::NoSpace { bytes });
        }
        let done = self.done.clone();
        let report = move |result: Result<Arc<ArtifactHandle>, StoreError>| {
            let result = result.map(|artifact| artifact.have()).map_err(|error| error.to_string());
            let _ = done.blocking_send(Input::ArtifactOpened { manifest, result });
        };
        match result {
            // Hashing is as slow as the disk, so it must not block other jobs.
            Ok(artifact) if artifact.is_recoverable() => drop(spawn_blocking(move || {
                report(artifact.recover().map(|()| artifact));
            })),
            result => report(result),
        }
    }

    fn send(&self, input: Input) {
        // The channel is closed only while the node stops. The journal knows where to continue.
        let _ = self.done.blocking_send(input);
    }

    fn save(&self, saves: &[SaveItem]) {
        if let Err(error) = self.storage.save(saves) {
            tracing::error!(%error, "metadata could not be saved; it is fetched again after a restart");
            return;
        }
        if let Some(lease) = self.lease.as_ref()
            && saves.iter().any(|save| matches!(save, SaveItem::Original))
        {
            lease.confirm();
        }
        let names = || {
            saves.iter().filter_map(|save| if let SaveItem::Metadata { name, .. } = save { Some(name) } else { None })
        };
        if names().any(|name| name == "timestamp.json") {
            self.prune(names());
        }
    }

    /// Removes old versions of the metadata files in `names`. Roots are never removed, because new nodes verify the
    /// whole root chain.
    fn prune<'a>(&self, names: impl Iterator<Item = &'a String>) {
        let Ok(found) = self.storage.metadata.list() else { return };
        for name in names {
            let Some((newest, stem)) = versioned(name).filter(|(_, stem)| *stem != "root.json") else { continue };
            for old in &found {
                let outdated = versioned(old)
                    .is_some_and(|(version, other)| other == stem && version.saturating_add(KEPT_VERSIONS) < newest);
                if outdated && let Err(error) = self.storage.metadata.remove(old) {
                    tracing::warn!(%error, old, "an old metadata file could not be removed");
                }
            }
        }
    }

    /// Removes artifacts from the store. If a removal fails, the next start finds the artifact unused again.
    fn remove_artifacts(&self, artifacts: &[Digest]) {
        for artifact in artifacts {
            match self.storage.store.remove(artifact) {
                Ok(true) => {
                    self.storage.artifact_keys.forget(artifact);
                    tracing::info!(%artifact, "removed an artifact that nothing needs any more");
                }
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, %artifact, "an artifact could not be removed"),
            }
        }
    }

    fn checkpoint(&self) {
        for artifact in self.storage.store.list().iter().filter(|artifact| !artifact.is_complete()) {
            if let Err(error) = artifact.checkpoint() {
                tracing::warn!(%error, "progress of a download could not be saved");
            }
        }
    }
}

/// Reports to the engine which of the pieces in `have` the artifact has lost. If `hash` is set, also hashes all pieces;
/// that is slow, so known losses are reported first.
fn report_lost_pieces(artifact: &ArtifactHandle, mut have: Bitmap, hash: bool, done: &mpsc::Sender<Input>) {
    let mut report = || {
        // Another check is under way and reports.
        let Some(here) = artifact.have_if_idle() else { return };
        let lost: Vec<u32> = have.iter().filter(|piece| !here.get(*piece)).collect();
        for piece in &lost {
            have.clear(*piece);
        }
        if !lost.is_empty() {
            // The channel is closed only while the node stops.
            let _ = done.blocking_send(Input::ArtifactChecked { artifact: *artifact.manifest().artifact(), lost });
        }
    };
    report();
    if !hash {
        return;
    }
    if let Err(error) = artifact.verify() {
        tracing::error!(%error, "an artifact could not be checked");
    }
    report();
}

fn versioned(name: &str) -> Option<(u64, &str)> {
    let (version, stem) = name.split_once('.')?;
    Some((version.parse().ok()?, stem))
}

/// Returns the manifest and the verified pieces of every stored artifact. The bitmap is `None` if the store has lost
/// track of which pieces are on disk.
pub(crate) fn stored_artifacts(storage: &NodeStorage) -> Vec<(Arc<Manifest>, Option<Bitmap>)> {
    let have = |artifact: &ArtifactHandle| (!artifact.is_recoverable()).then(|| artifact.have());
    storage.store.list().iter().map(|artifact| (Arc::new(artifact.manifest().clone()), have(artifact))).collect()
}
