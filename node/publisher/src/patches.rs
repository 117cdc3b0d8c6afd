//! Makes binary patches from earlier releases to one that is about to be signed, and one back.
//!
//! Each patch is applied at once as a test. A patch is published only if it reproduces the files exactly and is much
//! smaller than the artifact.

use std::io::Write as _;
use std::sync::Arc;

use semver::Version;
use updraft_archive::{ArchiveError, ArtifactIndex, DEFAULT_LEVEL, MadePatch, PatchError, make_patch, verify_patch};
use updraft_delta::tree::TemporarySpace;
use updraft_engine::publish::pushed::PreparedPatch;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::{Manifest, ManifestBuilder};
use updraft_protocol::patch::{Patch, RecompressionSupport};
use updraft_protocol::release::{ArtifactFormat, ManifestRef, Release};
use updraft_protocol::units::bytes;
use updraft_store::Store;

use super::{PreparedRelease, PublishError};

/// Size limit of a patch, as a percentage of the artifact's size. A patch of this size or more saves too little to be
/// worth applying.
const MAX_PERCENT: u64 = 60;
/// Minimum number of bytes that a patch must save, compared with the whole artifact.
const MIN_SAVED_BYTES: u64 = 64 * 1024;

/// Size, in bytes, of a patch that is not worth making smaller.
const NEGLIGIBLE_PATCH_BYTES: u64 = 2048;

/// The releases from which patches are made, and the kind of patches that their machines can apply.
#[derive(Debug, Default)]
pub struct PatchBases {
    pub releases: Vec<Arc<Release>>,
    pub recompression: RecompressionSupport,
}

/// The reason why no patch can be made from a version.
#[derive(Debug, thiserror::Error)]
enum PatchFailure {
    #[error(transparent)]
    Patch(#[from] PatchError),
    #[error(transparent)]
    Publish(#[from] PublishError),
}

impl From<ArchiveError> for PatchFailure {
    fn from(error: ArchiveError) -> Self {
        Self::Patch(error.into())
    }
}

impl PreparedRelease {
    /// Whether the release is large enough to be worth a patch, which must save at least `MIN_SAVED_BYTES`.
    pub fn may_have_patches(&self) -> bool {
        self.release.length >= MIN_SAVED_BYTES
    }

    /// Makes a patch from each release in `bases` whose artifact is in the store. `requested` lists the versions that
    /// the publisher named. Calls `begin` before each patch. Never fails: nodes without a patch fetch the whole
    /// artifact.
    pub fn make_patches(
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
        let mut new = read_index(&self.release, store)?;
        let bases: Vec<_> = bases.iter().filter(|base| base.artifact != self.release.artifact).collect();
        // An old seed refuses a patch to a listed release, and no machine rolls back across an irreversible one.
        let is_reversible =
            !recompression.is_absent() && self.release.irreversible_since.as_ref() != Some(&self.release.id.version);
        let rollback_target = if is_reversible { bases.iter().map(|base| &base.id.version).max() } else { None };
        for base in &bases {
            begin(&base.id.version);
            let mut old = read_index(base, store)?;
            let made = make_within_space(&mut old, &mut new, &self.release, recompression, store)?;
            self.warn_about(&made, &base.id.version, recompression);
            if made.bytes.len() as u64 > max_useful_bytes(&self.release) {
                continue;
            }
            self.patches.push(prepare((base, &old), (&self.release, &new), self.level, &made, store)?);
            if rollback_target == Some(&base.id.version) {
                // The level of a release is not signed. A wrong one only keeps machines from packing its artifact.
                let level = self.level.or(DEFAULT_LEVEL.try_into().ok());
                let level = if base.format == ArtifactFormat::TarZst { level } else { None };
                let reverse = make_within_space(&mut new, &mut old, base, recompression, store).and_then(|made| {
                    let is_useful = made.bytes.len() as u64 <= max_useful_bytes(base);
                    is_useful.then(|| prepare((&self.release, &new), (base, &old), level, &made, store)).transpose()
                });
                match reverse {
                    Ok(patch) => self.patches.extend(patch),
                    Err(error) => {
                        self.warnings.push(format!("no patch for a rollback to {}: {error}", base.id.version));
                    }
                }
            }
        }
        for path in new.partly_parsed().map_err(PublishError::Temporary)? {
            let name = self.name_of(path);
            self.warnings.push(format!(
                "{name} is a program of Go, and was understood only in part: its patches work, and are larger than they could be; please report its version of Go"
            ));
        }
        Ok(())
    }

    /// The name that the publisher knows the file at `path` of a patch by.
    fn name_of<'a>(&'a self, path: &'a str) -> &'a str {
        if self.level.is_some() { path } else { self.release.file_name.as_str() }
    }

    /// Tells the publisher why the patch from the version `from` is large, if it is.
    fn warn_about(&mut self, made: &MadePatch, from: &Version, recompression: RecompressionSupport) {
        let length = made.bytes.len() as u64;
        if let Some(error) = &made.recompression_error {
            self.warnings.push(format!("the patch from {from} does not see into compressed files: {error}"));
        }
        for file in made.opaque_files.iter().filter(|file| is_main_cause(file.length, length)) {
            let name = self.name_of(&file.path);
            let format = file.format;
            let warning = format!(
                "{name} is compressed with {format}, so a small change makes a large patch; compress it with gzip or plain `xz`, or not at all"
            );
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
        if length > max_useful_bytes(&self.release) {
            let length = bytes(length);
            let whole = bytes(self.release.length);
            let advice = if recompression.is_absent() {
                "; update Updraft at the seed if compressed files are the cause"
            } else {
                ""
            };
            self.warnings
                .push(format!("no patch from {from}: {length} instead of {whole} would save too little{advice}"));
        }
    }
}

/// The largest patch to `release` that is worth publishing, in bytes.
fn max_useful_bytes(release: &Release) -> u64 {
    (release.length * MAX_PERCENT / 100).min(release.length.saturating_sub(MIN_SAVED_BYTES))
}

/// Makes the patch to the release `to` that its machines can apply, in at most half of the store's free space.
fn make_within_space(
    old: &mut ArtifactIndex,
    new: &mut ArtifactIndex,
    to: &Release,
    recompression: RecompressionSupport,
    store: &Store,
) -> Result<MadePatch, PatchFailure> {
    // Two releases have only one patch between them. It is for all machines, as long as it is of any use.
    let max_plain_bytes = match recompression {
        RecompressionSupport::Fleet => NEGLIGIBLE_PATCH_BYTES.min(max_useful_bytes(to)),
        RecompressionSupport::Seed => max_useful_bytes(to),
        RecompressionSupport::Absent => u64::MAX,
    };
    let max_temporary_bytes = store.available_bytes().map_err(PublishError::from)? / 2;
    Ok(make_patch(old, new, max_plain_bytes, &temporary_space(store, max_temporary_bytes)?)?)
}

/// Verifies a patch, stores it, and describes it for signing. `level` is the zstd level of the artifact that it makes.
fn prepare(
    (from, old): (&Release, &ArtifactIndex),
    (to, new): (&Release, &ArtifactIndex),
    level: Option<u8>,
    made: &MadePatch,
    store: &Store,
) -> Result<PreparedPatch, PatchFailure> {
    verify_patch(old, new, &made.bytes, &temporary_space(store, made.temporary_bytes.unwrap_or(0))?)?;
    let manifest = store_patch(&made.bytes, store)?;
    let patch = Patch {
        product: to.id.product.clone(),
        from: from.artifact,
        to: to.artifact,
        sha256: *manifest.artifact(),
        length: manifest.length(),
        manifest: manifest_ref(&manifest),
        level,
        temporary_bytes: made.temporary_bytes,
    };
    Ok(PreparedPatch { patch, manifest: Arc::new(manifest), from: from.id.version.clone() })
}

/// Whether a changed file whose compressed data is sent as it is explains much of a large patch.
fn is_main_cause(file_bytes: u64, patch_bytes: u64) -> bool {
    file_bytes >= patch_bytes / 10 && patch_bytes >= MIN_SAVED_BYTES.max(file_bytes / 20)
}

fn temporary_space(store: &Store, max_bytes: u64) -> Result<TemporarySpace<'static>, PublishError> {
    let file = store.temp_file().map_err(PublishError::Temporary)?.into_file();
    Ok(TemporarySpace::new(file, max_bytes, &|| true))
}

fn read_index(release: &Release, store: &Store) -> Result<ArtifactIndex, PatchFailure> {
    let stored = store.get(&release.artifact).ok_or(ArchiveError::NotAFile(release.path.clone().into()))?;
    Ok(ArtifactIndex::read(stored.path(), release, &store.temp_parent().map_err(PublishError::Temporary)?)?)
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
