//! Loads the artifacts at start-up, and repairs or reports damage from a crash or a bad disk. Such damage never keeps
//! the node from starting.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use updraft_platform::access;
use updraft_platform::atomic;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_MANIFEST_BYTES;
use updraft_protocol::manifest::Manifest;

use super::error::StoreError;
use super::have::{HaveFile, MAX_HAVE_BYTES};
use super::{ArtifactHandle, StoreResources, files};

/// The artifacts found on disk.
#[derive(Debug, Default)]
pub(super) struct LoadedArtifacts {
    pub(super) artifacts: BTreeMap<Digest, Arc<ArtifactHandle>>,
    /// Artifacts whose manifests are unusable, each with the size of its data.
    pub(super) damaged: Vec<(Digest, u64)>,
    /// Warnings for the operator.
    pub(super) warnings: Vec<String>,
}

/// Removes temporary files that a crash left beside state files in `data_dir`. Failures are ignored, since leftovers
/// block nothing.
pub(super) fn remove_leftovers(data_dir: &Path) {
    let below = |name: &str| {
        let entries = fs::read_dir(data_dir.join(name)).into_iter().flatten().flatten();
        entries.map(|entry| entry.path())
    };
    // A private key must not survive in a temporary file after its own file was removed.
    let directories = [data_dir.to_owned(), data_dir.join("keys"), data_dir.join("targets")];
    for directory in directories.into_iter().chain(below("metadata")).chain(below("artifacts")) {
        let _ = atomic::remove_leftovers(&directory);
    }
}

/// Loads every artifact in `directory`, and removes unfinished ones. Directory entries that are not named like
/// artifacts, such as `lost+found`, are left alone.
pub(super) fn artifacts(directory: &Path, shared: &Arc<StoreResources>) -> Result<LoadedArtifacts, StoreError> {
    let failed = StoreError::io("list", directory);
    let mut loaded = LoadedArtifacts::default();
    for entry in fs::read_dir(directory).map_err(&failed)? {
        let entry = entry.map_err(&failed)?;
        let name = entry.file_name();
        let path = entry.path();
        match name.to_string_lossy().parse::<Digest>() {
            Ok(artifact) => loaded.load(path, &artifact, shared),
            Err(_) if atomic::is_temp_name(&name) => loaded.remove(&path),
            Err(_) => {}
        }
    }
    Ok(loaded)
}

impl LoadedArtifacts {
    fn remove(&mut self, path: &Path) {
        let removed = if path.is_dir() { atomic::remove_tree(path) } else { fs::remove_file(path) };
        if let Err(error) = removed {
            let reason = access::explain(path, &error);
            let path = path.display();
            self.warnings.push(format!("'{path}' takes space until somebody removes it: {reason}"));
        }
    }

    fn load(&mut self, directory: PathBuf, artifact: &Digest, shared: &Arc<StoreResources>) {
        let bytes = match files::read_bounded(&directory.join("manifest"), MAX_MANIFEST_BYTES) {
            Ok(Some(bytes)) => bytes,
            // A removal was interrupted.
            Ok(None) => return self.remove(&directory),
            Err(error) => return self.add_damaged(&directory, artifact, &error.to_string()),
        };
        let digest = Digest::of(&bytes);
        let have = files::read_bounded(&directory.join("have"), MAX_HAVE_BYTES).ok().flatten();
        let have = have.and_then(|bytes| HaveFile::decode(&bytes));
        // The bitmap has a checksum of its own, so if the two disagree, the manifest is corrupt.
        let is_mismatch = have.as_ref().is_some_and(|have| have.manifest != digest);
        match Manifest::decode(&bytes, &digest) {
            Ok(manifest) if is_mismatch || manifest.artifact() != artifact => {
                self.add_damaged(&directory, artifact, "its manifest has changed");
            }
            Ok(manifest) => self.add(manifest, directory, have, shared),
            Err(error) => self.add_damaged(&directory, artifact, &error.to_string()),
        }
    }

    fn add_damaged(&mut self, directory: &Path, artifact: &Digest, reason: &str) {
        let bytes = fs::symlink_metadata(directory.join("data")).map_or(0, |data| data.len());
        self.damaged.push((*artifact, bytes));
        self.warnings.push(format!(
            "'{}' is damaged: {reason}. If it is needed, the node downloads its manifest again; otherwise it deletes it.",
            directory.display()
        ));
    }

    /// Adds an artifact whose manifest is valid. If its `have` file or data file does not match the manifest, all its
    /// pieces count as missing.
    fn add(&mut self, manifest: Manifest, directory: PathBuf, have: Option<HaveFile>, shared: &Arc<StoreResources>) {
        let count = manifest.piece_count();
        let length = manifest.length();
        let found = fs::metadata(directory.join("data")).map_or(0, |data| data.len());
        let have = have.map(|have| have.pieces).filter(|pieces| pieces.count() == count && found == length);
        let recoverable = have.is_none();
        if recoverable {
            // Before anything is written to the data: a crash must not bring back a claim without its bytes.
            if let Err(error) = atomic::remove(&directory.join("have")) {
                return self.add_damaged(&directory, manifest.artifact(), &error.to_string());
            }
            self.warnings.push(format!(
                "'{}' is damaged or has {found} bytes instead of {length}; what it has is checked or fetched again",
                directory.join("data").display()
            ));
        }
        let have = have.unwrap_or_else(|| Bitmap::empty(count));
        let digest = *manifest.artifact();
        let artifact = ArtifactHandle::new(manifest, directory, have, recoverable, Arc::clone(shared));
        self.artifacts.insert(digest, Arc::new(artifact));
    }
}
