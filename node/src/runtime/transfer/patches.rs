//! Rebuilds the artifact of a release that came as a patch. If the release is installed already, its tree is packed
//! again. Otherwise, the patch is applied to the artifact of an earlier release.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use updraft_delta::tree::TemporarySpace;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::release::Release;
use updraft_protocol::units::bytes;

use crate::archive::{ArtifactFiles, PatchError, apply_patch};
use crate::engine::io::{FailureCause, PatchStep, StepFailure};
use crate::installer::InstallDir;
use crate::platform::file::WRITE_CHUNK_BYTES;
use crate::store::{ArtifactHandle, Store, StoreError};

/// The reason why an artifact could not be rebuilt from a patch.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RebuildError {
    #[error(transparent)]
    Patch(#[from] PatchError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cannot write to the store: {0}")]
    Write(#[from] io::Error),
    #[error("{} of disk space are needed, and {} are free", bytes(*.needed), bytes(*.free))]
    Space { needed: u64, free: u64 },
    /// The disk has too little free space to apply the patch, but enough for the artifact itself, which is downloaded
    /// instead.
    #[error("to apply the patch, {} of disk space are needed, and {} are free", bytes(*.needed), bytes(*.free))]
    PatchSpace { needed: u64, free: u64 },
    #[error("the store does not have {0} any more")]
    Gone(Digest),
    #[error("it makes {0}, which is not the signed artifact")]
    DigestMismatch(Digest),
}

/// A writer that fails once the output exceeds the artifact's signed length. The writer also fails once the node is
/// stopping, so that shutdown does not wait for the work.
struct BoundedWriter<'a, W> {
    out: W,
    bytes_left: u64,
    is_stopping: &'a dyn Fn() -> bool,
}

impl<W: Write> Write for BoundedWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if (self.is_stopping)() {
            return Err(io::Error::other("the node stops"));
        }
        if bytes.len() as u64 > self.bytes_left {
            return Err(io::Error::other("it is longer than the signed one"));
        }
        let written = self.out.write(bytes)?;
        self.bytes_left -= written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl From<RebuildError> for StepFailure {
    fn from(error: RebuildError) -> Self {
        let fault =
            if matches!(error, RebuildError::Space { .. }) { FailureCause::Environment } else { FailureCause::Release };
        Self { reason: error.to_string(), cause: fault }
    }
}

/// Rebuilds a release's artifact from a patch, and puts it in the store. Takes seconds to minutes, and some 100 MiB of
/// memory. An error leaves the store unchanged. `tree` is the install directory and tree name of the new release, if it
/// is installed. `leave_free` is the disk space to keep free, in bytes.
pub(crate) fn rebuild(
    step: &PatchStep,
    tree: Option<&(String, String)>,
    store: &Store,
    leave_free: u64,
    is_stopping: &dyn Fn() -> bool,
) -> Result<Manifest, RebuildError> {
    let PatchStep { patch, from, to, .. } = step;
    let free = store.available_bytes()?;
    if to.length > free {
        return Err(RebuildError::Space { needed: to.length, free });
    }
    if let Some(((directory, name), level)) = tree.zip(patch.level) {
        let dir = InstallDir::new(Path::new(directory));
        match put(to, store, is_stopping, |mut out| dir.pack(name, level, &mut out)) {
            // The tree does not exist yet, or a program changed it.
            Err(error) if !is_stopping() => tracing::debug!(%error, name, "the installed tree cannot be packed again"),
            done => return done,
        }
    }
    let temporary_bytes = patch.temporary_bytes.unwrap_or(0);
    let needed = [to.length, temporary_bytes, leave_free].into_iter().fold(from.content.length, u64::saturating_add);
    if needed > free {
        return Err(RebuildError::PatchSpace { needed, free });
    }
    let held = |artifact: &Digest| -> Result<Arc<ArtifactHandle>, RebuildError> {
        store.get(artifact).filter(|held| held.is_complete()).ok_or(RebuildError::Gone(*artifact))
    };
    let (old, content) = (held(&from.artifact)?, store.temp_file()?.into_file());
    let old = ArtifactFiles::read(old.path(), from.format, &from.content, content).map_err(PatchError::from)?;
    let patch_file = BufReader::new(File::open(held(&patch.sha256)?.path())?);
    let should_continue = || !is_stopping();
    let space = TemporarySpace::new(store.temp_file()?.into_file(), temporary_bytes, &should_continue);
    put(to, store, is_stopping, |mut out| {
        apply_patch(&old, patch_file, patch.level, to.content.length, &space, &mut out)
    })
}

/// Stores the output of `write`, but only if that output is exactly the artifact of `release`.
fn put(
    release: &Release,
    store: &Store,
    is_stopping: &dyn Fn() -> bool,
    write: impl FnOnce(&mut dyn Write) -> Result<Manifest, PatchError>,
) -> Result<Manifest, RebuildError> {
    let mut new = store.temp_file()?;
    let out = BoundedWriter { out: new.as_file_mut(), bytes_left: release.length, is_stopping };
    let mut out = BufWriter::with_capacity(WRITE_CHUNK_BYTES, out);
    let manifest = write(&mut out)?;
    out.flush()?;
    drop(out);
    if *manifest.artifact() != release.artifact || Digest::of(&manifest.encode()) != release.manifest.sha256 {
        return Err(RebuildError::DigestMismatch(*manifest.artifact()));
    }
    store.import(new, &manifest)?;
    Ok(manifest)
}
