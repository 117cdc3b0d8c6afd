//! Rebuilds the artifact of a release that came as a patch. If the release is installed already, its tree is packed
//! again. Otherwise, the patches are applied to the artifact or the tree of an earlier release.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use updraft_archive::{PatchError, PatchFile, ReleaseFiles, apply_chain, repack};
use updraft_engine::io::{FailureCause, PatchStep, StepFailure};
use updraft_installer::InstallDir;
use updraft_platform::file::WRITE_CHUNK_BYTES;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::release::Release;
use updraft_protocol::units::bytes;
use updraft_store::{Store, StoreError};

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

/// The files of the chain of patches that ends with `step`, in the order in which they are applied.
pub(crate) fn patch_files<'a>(step: &'a PatchStep, store: &Store) -> Result<Vec<PatchFile<'a>>, RebuildError> {
    let files = step.chain().map(|step| Ok(PatchFile { step, path: stored_path(&step.patch.sha256, store)? }));
    let mut files = files.collect::<Result<Vec<_>, RebuildError>>()?;
    files.reverse();
    Ok(files)
}

fn stored_path(file: &Digest, store: &Store) -> Result<PathBuf, RebuildError> {
    let stored = store.get(file).filter(|stored| stored.is_complete()).ok_or(RebuildError::Gone(*file))?;
    Ok(stored.path().to_owned())
}

/// Rebuilds a release's artifact from patches, and puts it in the store. Takes seconds to minutes, and some 100 MiB of
/// memory. An error leaves the store unchanged. `directory` is an install directory that has the tree of the release or
/// of its base. `leave_free` is the disk space to keep free, in bytes.
pub(crate) fn rebuild(
    step: &PatchStep,
    directory: Option<&str>,
    store: &Store,
    leave_free: u64,
    is_stopping: &dyn Fn() -> bool,
) -> Result<Manifest, RebuildError> {
    let from = step.base();
    let to = &step.to;
    let free = store.available_bytes()?;
    if to.length > free {
        return Err(RebuildError::Space { needed: to.length, free });
    }
    let tree_of = |release: &Release| InstallDir::new(Path::new(directory?)).files_with(&release.artifact).ok();
    if let Some(files) = tree_of(to) {
        match put(step, &files, store, is_stopping) {
            // A program changed the tree.
            Err(error) if !is_stopping() => tracing::debug!(%error, "the installed tree cannot be packed again"),
            done => return done,
        }
    }
    let needed = [to.length, leave_free].into_iter().fold(from.content.length, u64::saturating_add);
    if needed > free {
        return Err(RebuildError::PatchSpace { needed, free });
    }
    let temporary = store.temp_parent()?;
    let old = match stored_path(&from.artifact, store) {
        Ok(artifact) => ReleaseFiles::unpacked(&artifact, from, &temporary)?,
        Err(gone) => tree_of(from).ok_or(gone)?,
    };
    let files = apply_chain(old, &patch_files(step, store)?, &temporary, &|| !is_stopping())?;
    put(step, &files, store, is_stopping)
}

/// Packs `files` and stores the result, but only if that is exactly the artifact to which `step` leads.
fn put(
    step: &PatchStep,
    files: &ReleaseFiles,
    store: &Store,
    is_stopping: &dyn Fn() -> bool,
) -> Result<Manifest, RebuildError> {
    let release = &step.to;
    let mut new = store.temp_file()?;
    let out = BoundedWriter { out: new.as_file_mut(), bytes_left: release.length, is_stopping };
    let mut out = BufWriter::with_capacity(WRITE_CHUNK_BYTES, out);
    let manifest = repack(files, step.patch.level, &mut out).map_err(PatchError::from)?;
    out.flush()?;
    drop(out);
    if *manifest.artifact() != release.artifact || Digest::of(&manifest.encode()) != release.manifest.sha256 {
        return Err(RebuildError::DigestMismatch(*manifest.artifact()));
    }
    store.import(new, &manifest)?;
    Ok(manifest)
}
