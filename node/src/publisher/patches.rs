//! Makes binary patches from earlier releases to one that is about to be signed.
//!
//! Each patch is applied at once as a test. A patch is published only if it reproduces the artifact exactly and is much
//! smaller than the artifact.

use std::io::{self, Cursor, Write as _};
use std::sync::Arc;

use semver::Version;
use updraft_delta::tree::TemporarySpace;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::{Manifest, ManifestBuilder};
use updraft_protocol::patch::{Patch, RecompressionSupport};
use updraft_protocol::release::{ManifestRef, Release};
use updraft_protocol::units::bytes;

use super::{PreparedRelease, PublishError};
use crate::archive::{ArchiveError, ArtifactFiles, MadePatch, PatchError, apply_patch, make_patch};
use crate::engine::publish::pushed::PreparedPatch;
use crate::store::Store;

/// Size limit of a patch, as a percentage of the artifact's size. A patch of this size or more saves too little to be
/// worth applying.
const MAX_PERCENT: u64 = 60;
/// Minimum number of bytes that a patch must save, compared with the whole artifact.
const MIN_SAVED_BYTES: u64 = 64 * 1024;

/// Size, in bytes, of a patch that is not worth making smaller.
const NEGLIGIBLE_PATCH_BYTES: u64 = 2048;

/// The releases from which patches are made, and the kind of patches that their machines can apply.
#[derive(Debug, Default)]
pub(crate) struct PatchBases {
    pub(crate) releases: Vec<Arc<Release>>,
    pub(crate) recompression: RecompressionSupport,
}

/// The reason why no patch can be made from a version.
#[derive(Debug, thiserror::Error)]
enum PatchFailure {
    #[error(transparent)]
    Patch(#[from] PatchError),
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error("this machine packs the release to other bytes than before")]
    NotReproducible,
}

impl From<ArchiveError> for PatchFailure {
    fn from(error: ArchiveError) -> Self {
        Self::Patch(error.into())
    }
}

impl PreparedRelease {
    /// Whether the release is large enough to be worth a patch, which must save at least `MIN_SAVED_BYTES`.
    pub(crate) fn may_have_patches(&self) -> bool {
        self.release.length >= MIN_SAVED_BYTES
    }

    /// Makes a patch from each release in `bases` whose artifact is in the store. `requested` lists the versions that
    /// the publisher named. Calls `begin` before each patch. Never fails: nodes without a patch fetch the whole
    /// artifact.
    pub(crate) fn make_patches(
        &mut self,
        bases: &PatchBases,
        requested: &[Version],
        store: &Store,
        begin: &mut dyn FnMut(&Version),
    ) {
        let is_stored = |base: &Release| store.get(&base.artifact).is_some_and(|stored| stored.is_complete());
        let recompression = bases.recompression;
        let bases: Vec<&Arc<Release>> = bases.releases.iter().filter(|base| is_stored(base)).collect();
        for version in requested {
            if bases.iter().all(|base| base.id.version != *version) {
                self.warnings
                    .push(format!("no patch from {version}: no such release that can update to this one is here"));
            }
        }
        if bases.is_empty() || !self.may_have_patches() {
            return;
        }
        if let Err(error) = self.patches_from(&bases, recompression, store, begin) {
            self.warnings.push(format!("every machine fetches all of it, because a patch is not possible: {error}"));
        }
    }

    fn patches_from(
        &mut self,
        bases: &[&Arc<Release>],
        recompression: RecompressionSupport,
        store: &Store,
        begin: &mut dyn FnMut(&Version),
    ) -> Result<(), PatchFailure> {
        let new = read_contents(&self.release, store)?;
        let (is_tree, file_name) = (self.level.is_some(), self.release.file_name.as_str());
        let name = |path| if is_tree { path } else { file_name };
        for path in new.partly_parsed().map_err(PublishError::Temporary)? {
            let name = name(path);
            self.warnings.push(format!(
                "{name} is a program of Go, and was understood only in part: its patches work, and are larger than they could be; please report its version of Go"
            ));
        }
        let max_useful_bytes = (self.release.length * MAX_PERCENT / 100).min(self.release.length - MIN_SAVED_BYTES);
        // Two releases have only one patch between them. It is for all machines, as long as it is of any use.
        let max_plain_bytes = match recompression {
            RecompressionSupport::Fleet => NEGLIGIBLE_PATCH_BYTES.min(max_useful_bytes),
            RecompressionSupport::Seed => max_useful_bytes,
            RecompressionSupport::Absent => u64::MAX,
        };
        for base in bases.iter().filter(|base| base.artifact != self.release.artifact) {
            begin(&base.id.version);
            let old = read_contents(base, store)?;
            let max_temporary_bytes = store.available_bytes().map_err(PublishError::from)? / 2;
            let made = make_patch(&old, &new, max_plain_bytes, &temporary_space(store, max_temporary_bytes)?)?;
            let (from, length) = (&base.id.version, made.bytes.len() as u64);
            if let Some(error) = &made.recompression_error {
                self.warnings.push(format!("the patch from {from} does not see into compressed files: {error}"));
            }
            for file in made.opaque_files.iter().filter(|file| is_main_cause(file.length, length)) {
                let (name, format) = (name(file.path), file.format);
                let warning = format!(
                    "{name} is compressed with {format}, so a small change makes a large patch; compress it with gzip or plain `xz`, or not at all"
                );
                if !self.warnings.contains(&warning) {
                    self.warnings.push(warning);
                }
            }
            if length > max_useful_bytes {
                let (length, whole) = (bytes(length), bytes(self.release.length));
                let advice = match recompression {
                    RecompressionSupport::Absent => "; update Updraft at the seed if compressed files are the cause",
                    RecompressionSupport::Seed | RecompressionSupport::Fleet => "",
                };
                self.warnings
                    .push(format!("no patch from {from}: {length} instead of {whole} would save too little{advice}"));
                continue;
            }
            let MadePatch { bytes: made, temporary_bytes, .. } = made;
            let space = temporary_space(store, temporary_bytes.unwrap_or(0))?;
            let max_bytes = self.release.content.length;
            let manifest = apply_patch(&old, Cursor::new(&made), self.level, max_bytes, &space, &mut io::sink())?;
            if manifest != *self.manifest {
                return Err(PatchFailure::NotReproducible);
            }
            let manifest = store_patch(&made, store)?;
            let (product, from, to) = (self.release.id.product.clone(), base.artifact, self.release.artifact);
            let (sha256, length, level) = (*manifest.artifact(), manifest.length(), self.level);
            let patch =
                Patch { product, from, to, sha256, length, manifest: manifest_ref(&manifest), level, temporary_bytes };
            self.patches.push(PreparedPatch { patch, manifest: Arc::new(manifest), from: base.id.version.clone() });
        }
        Ok(())
    }
}

/// Whether a changed file whose compressed data is sent as it is explains much of a large patch.
fn is_main_cause(file_bytes: u64, patch_bytes: u64) -> bool {
    file_bytes >= patch_bytes / 10 && patch_bytes >= MIN_SAVED_BYTES.max(file_bytes / 20)
}

fn temporary_space(store: &Store, max_bytes: u64) -> Result<TemporarySpace<'static>, PublishError> {
    let file = store.temp_file().map_err(PublishError::Temporary)?.into_file();
    Ok(TemporarySpace::new(file, max_bytes, &|| true))
}

/// Reads the files of a release from its artifact in the store.
fn read_contents(release: &Release, store: &Store) -> Result<ArtifactFiles, PatchFailure> {
    let content = store.temp_file().map_err(PublishError::Temporary)?.into_file();
    let stored = store.get(&release.artifact).ok_or(ArchiveError::NotAFile(release.path.clone().into()))?;
    Ok(ArtifactFiles::read(stored.path(), release.format, &release.content, content)?)
}

fn store_patch(bytes: &[u8], store: &Store) -> Result<Manifest, PublishError> {
    let mut file = store.temp_file().map_err(PublishError::Temporary)?;
    file.write_all(bytes).map_err(PublishError::Temporary)?;
    let mut manifest = ManifestBuilder::new();
    manifest.update(bytes);
    let manifest = manifest.finish().map_err(ArchiveError::from)?;
    store.import(file, &manifest)?;
    Ok(manifest)
}

pub(super) fn manifest_ref(manifest: &Manifest) -> ManifestRef {
    let bytes = manifest.encode();
    ManifestRef { sha256: Digest::of(&bytes), length: bytes.len() as u64 }
}
