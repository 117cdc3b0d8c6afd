//! Everything a node keeps on disk: artifacts by digest, small targets, trusted metadata, and the
//! state database beside them.
//!
//! ```text
//! <data>/lock                                      one node at a time
//! <data>/state.db                                  see `state`
//! <data>/metadata/<repository id>/...              exact signed bytes
//! <data>/artifacts/<sha256>/{manifest,data,have}   see `artifact`
//! <data>/artifacts/.updraft-tmp-...                 what is being made; gone after the next start
//! <data>/targets/<sha256>                          small verified files
//! ```
//!
//! An artifact's directory is completed under a temporary name and then renamed, and a directory without a manifest
//! does not count. So at every moment an artifact exists as a whole or not at all. Temporary files are in `artifacts`
//! too, because it may be a separate disk. Corrupt files never keep the node from starting.
//!
//! The store blocks, so callers supply their own threads. It trusts no file that it reads back, and knows nothing of
//! networks, signatures or releases.

mod artifact;
mod attribution;
mod error;
mod files;
mod have;
mod load;
mod lock;
mod metadata;
mod pieces;
mod schema;
mod signed;
pub mod state;
mod targets;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use tempfile::{Builder, NamedTempFile, TempDir};
use updraft_platform::atomic;
use updraft_platform::file::{create_private_dirs, free_space};
use updraft_platform::lock::lock;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;

pub use self::artifact::ArtifactHandle;
pub use self::error::StoreError;
use self::files::OpenFileCache;
use self::have::HaveFile;
use self::load::LoadedArtifacts;
use self::lock::DirectoryLock;
pub use self::metadata::MetadataDir;
pub use self::signed::{SignedSet, is_copy};
use self::targets::TargetStore;

/// Resources that the store shares with its artifact handles, above all the directory lock. A handle that outlives the
/// store keeps these resources alive.
#[derive(Debug)]
struct StoreResources {
    readers: OpenFileCache,
    _lock: DirectoryLock,
}

#[derive(Debug)]
struct StoreInner {
    root: PathBuf,
    shared: Arc<StoreResources>,
    targets: TargetStore,
    artifacts: Mutex<BTreeMap<Digest, Arc<ArtifactHandle>>>,
    /// Held while a directory under `artifacts` is made, replaced or removed.
    changes: Mutex<()>,
    damaged: Vec<(Digest, u64)>,
    warnings: Vec<String>,
}

/// A node's storage for artifacts, small TUF targets and metadata. Clones share the same store.
#[derive(Debug, Clone)]
pub struct Store {
    inner: Arc<StoreInner>,
}

impl Store {
    /// Opens the store in `data_dir`, creating it if needed: takes its lock, removes the leftovers of a crash, and
    /// loads the artifacts.
    ///
    /// # Errors
    ///
    /// If another node has the lock, or the directory cannot be used.
    pub fn open(data_dir: &Path) -> Result<Self, StoreError> {
        let create = |path: &Path| create_private_dirs(path).map_err(StoreError::io("create", path));
        create(data_dir)?;
        let shared =
            Arc::new(StoreResources { _lock: DirectoryLock::acquire(data_dir)?, readers: OpenFileCache::default() });
        create(&data_dir.join("artifacts"))?;
        create(&data_dir.join("metadata"))?;
        let targets = TargetStore(MetadataDir::open(data_dir.join("targets"))?);
        load::remove_leftovers(data_dir);
        let LoadedArtifacts { artifacts, damaged, warnings } = load::artifacts(&data_dir.join("artifacts"), &shared)?;
        let artifacts = Mutex::new(artifacts);
        let root = data_dir.to_owned();
        let changes = Mutex::new(());
        Ok(Self { inner: Arc::new(StoreInner { root, shared, targets, artifacts, changes, damaged, warnings }) })
    }

    /// Warnings for the operator about problems that [`Store::open`] found.
    pub fn warnings(&self) -> &[String] {
        &self.inner.warnings
    }

    /// Returns the artifacts whose manifests were unusable when the store was opened, each with the size of its data in
    /// bytes. The store does not list these artifacts. [`Store::begin`] adopts them again, and [`Store::remove`]
    /// removes them.
    pub fn damaged(&self) -> Vec<(Digest, u64)> {
        self.inner.damaged.clone()
    }

    /// Path of the state database: see [`state::StateDb::open`].
    pub fn state_path(&self) -> PathBuf {
        self.inner.root.join("state.db")
    }

    /// The directory of artifacts and their temporary files. It may be a separate disk.
    pub fn artifacts_path(&self) -> PathBuf {
        self.inner.root.join("artifacts")
    }

    /// Opens the artifact that `manifest` describes, with any pieces already stored. Creates an empty artifact if the
    /// store has none.
    ///
    /// If the artifact is stored under a different manifest, `manifest` replaces that manifest and its pieces. A
    /// complete artifact is not replaced: the caller gets [`StoreError::ManifestConflict`] and may call
    /// [`Store::remove`]. For pieces on disk that the store lost track of, see [`ArtifactHandle::is_recoverable`].
    ///
    /// # Errors
    ///
    /// If the artifact's files cannot be written, as on a full disk.
    pub fn begin(&self, manifest: &Manifest) -> Result<Arc<ArtifactHandle>, StoreError> {
        let _changes = lock(&self.inner.changes);
        if let Some(existing) = self.find_matching(manifest)? {
            return Ok(existing);
        }
        let directory = self.artifact_dir(manifest.artifact());
        let empty = Bitmap::empty(manifest.piece_count());
        // The artifact is unlisted because its manifest was corrupt; its data may still be good.
        if self.get(manifest.artifact()).is_none() && directory.join("data").is_file() {
            write_sidecars(&directory, manifest, &empty)?;
            return Ok(self.add(manifest, directory, empty, true));
        }
        let staged = self.staging()?;
        files::create_data(&staged.path().join("data"), manifest.length())?;
        self.persist(staged, manifest, empty)
    }

    /// Moves `file`, which came from [`Store::temp_file`], into the store as a complete artifact. The caller must have
    /// computed `manifest` from the file's contents. An incomplete stored copy is replaced; a complete one is kept.
    ///
    /// # Errors
    ///
    /// If the artifact's files cannot be written, as on a full disk.
    pub fn import(&self, file: NamedTempFile, manifest: &Manifest) -> Result<Arc<ArtifactHandle>, StoreError> {
        let path = file.path().to_owned();
        let failed = StoreError::io("import", &path);
        let found = file.as_file().metadata().map_err(&failed)?.len();
        if found != manifest.length() {
            let length = manifest.length();
            return Err(failed(io::Error::other(format!("it has {found} bytes, and its manifest says {length}"))));
        }
        file.as_file().sync_all().map_err(&failed)?;
        let _changes = lock(&self.inner.changes);
        if let Some(existing) = self.find_matching(manifest)?.filter(|existing| existing.is_complete()) {
            return Ok(existing);
        }
        let staged = self.staging()?;
        let data = staged.path().join("data");
        file.persist(&data).map_err(|error| StoreError::io("import", &data)(error.error))?;
        self.persist(staged, manifest, Bitmap::full(manifest.piece_count()))
    }

    /// Creates a temporary file on the same disk as the artifacts. The file is removed when dropped.
    ///
    /// # Errors
    ///
    /// If the file cannot be created.
    pub fn temp_file(&self) -> io::Result<NamedTempFile> {
        Builder::new().prefix(atomic::TEMP_PREFIX).tempfile_in(self.temp_parent()?)
    }

    /// Creates a temporary directory on the same disk as the artifacts. The directory is removed when dropped.
    ///
    /// # Errors
    ///
    /// If the directory cannot be created.
    pub fn temp_dir(&self) -> io::Result<TempDir> {
        Builder::new().prefix(atomic::TEMP_PREFIX).tempdir_in(self.temp_parent()?)
    }

    /// Returns the directory for temporary files, `artifacts`. Recreates the directory if it was removed while the node
    /// runs.
    ///
    /// # Errors
    ///
    /// If the directory cannot be created.
    pub fn temp_parent(&self) -> io::Result<PathBuf> {
        let artifacts = self.artifacts_path();
        create_private_dirs(&artifacts).map(|()| artifacts)
    }

    /// The artifact with this digest, complete or not.
    pub fn get(&self, artifact: &Digest) -> Option<Arc<ArtifactHandle>> {
        lock(&self.inner.artifacts).get(artifact).cloned()
    }

    /// Lists all stored artifacts, sorted by digest.
    pub fn list(&self) -> Vec<Arc<ArtifactHandle>> {
        lock(&self.inner.artifacts).values().cloned().collect()
    }

    /// Removes an artifact and its data, after waiting for reads and writes in progress. Remaining handles then fail
    /// with [`StoreError::Removed`]. Returns `false` if the store had no such artifact.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn remove(&self, artifact: &Digest) -> Result<bool, StoreError> {
        let _changes = lock(&self.inner.changes);
        let was_there = self.get(artifact).is_some() || self.artifact_dir(artifact).exists();
        self.clear(artifact).map(|()| was_there)
    }

    /// The encoded manifest with this digest.
    pub fn manifest_bytes(&self, manifest_sha256: &Digest) -> Option<Vec<u8>> {
        let artifacts = self.list();
        let named = artifacts.iter().find(|artifact| artifact.manifest_digest() == manifest_sha256)?;
        Some(named.manifest().encode())
    }

    /// The store of small TUF targets, such as channel policies and release notes.
    pub fn targets(&self) -> &TargetStore {
        &self.inner.targets
    }

    /// Opens the directory with the trusted metadata of `repository`.
    ///
    /// # Errors
    ///
    /// If the directory cannot be created.
    pub fn metadata(&self, repository: &Digest) -> Result<MetadataDir, StoreError> {
        MetadataDir::open(self.inner.root.join("metadata").join(repository.to_string()))
    }

    /// The free space that this process may use on the disk of the artifacts, in bytes.
    ///
    /// # Errors
    ///
    /// If the file system cannot be inspected.
    pub fn available_bytes(&self) -> Result<u64, StoreError> {
        let artifacts = self.artifacts_path();
        Ok(free_space(&artifacts).map_err(StoreError::io("measure", &artifacts))?.bytes)
    }

    fn artifact_dir(&self, artifact: &Digest) -> PathBuf {
        self.artifacts_path().join(artifact.to_string())
    }

    fn staging(&self) -> Result<TempDir, StoreError> {
        self.temp_dir().map_err(StoreError::io("create a directory in", &self.artifacts_path()))
    }

    /// Returns the artifact that is stored under exactly `manifest`, if any. Fails if the artifact is stored complete
    /// under another manifest.
    fn find_matching(&self, manifest: &Manifest) -> Result<Option<Arc<ArtifactHandle>>, StoreError> {
        match self.get(manifest.artifact()) {
            Some(existing) if existing.manifest() == manifest => Ok(Some(existing)),
            Some(existing) if existing.is_complete() => {
                Err(StoreError::ManifestConflict { artifact: *manifest.artifact() })
            }
            _ => Ok(None),
        }
    }

    /// Adds the manifest and the piece bitmap to `staged`, a temporary directory with the data file, and renames it to
    /// the artifact's directory.
    fn persist(&self, staged: TempDir, manifest: &Manifest, have: Bitmap) -> Result<Arc<ArtifactHandle>, StoreError> {
        let directory = self.artifact_dir(manifest.artifact());
        write_sidecars(staged.path(), manifest, &have)?;
        self.clear(manifest.artifact())?;
        atomic::rename(staged.path(), &directory).map_err(StoreError::io("create", &directory))?;
        // The temporary directory was renamed, so skip its removal.
        let _ = staged.keep();
        Ok(self.add(manifest, directory, have, false))
    }

    fn add(&self, manifest: &Manifest, directory: PathBuf, have: Bitmap, recoverable: bool) -> Arc<ArtifactHandle> {
        let shared = Arc::clone(&self.inner.shared);
        let artifact = Arc::new(ArtifactHandle::new(manifest.clone(), directory, have, recoverable, shared));
        lock(&self.inner.artifacts).insert(*manifest.artifact(), Arc::clone(&artifact));
        artifact
    }

    /// Removes all files of an artifact, listed or not, while no operation uses it.
    fn clear(&self, artifact: &Digest) -> Result<(), StoreError> {
        let directory = self.artifact_dir(artifact);
        let remove = || {
            // The manifest goes first: without it, the next start removes whatever a crash leaves behind.
            atomic::remove_unsynced(&directory.join("manifest"))?;
            atomic::remove_tree(&directory)
        };
        let removed = match self.get(artifact) {
            Some(listed) => listed.remove_with(remove),
            None => remove(),
        };
        removed.map_err(StoreError::io("remove", &directory))?;
        lock(&self.inner.artifacts).remove(artifact);
        Ok(())
    }
}

/// Writes the two files beside an artifact's data file: the manifest, and the bitmap of verified pieces.
fn write_sidecars(directory: &Path, manifest: &Manifest, pieces: &Bitmap) -> Result<(), StoreError> {
    let encoded = manifest.encode();
    let have = HaveFile { manifest: Digest::of(&encoded), pieces: pieces.clone() }.encode();
    for (name, bytes) in [("have", &have), ("manifest", &encoded)] {
        let path = directory.join(name);
        atomic::write(&path, bytes, 0o600).map_err(StoreError::io("write", &path))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
