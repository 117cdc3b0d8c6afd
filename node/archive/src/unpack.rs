//! Unpacking a verified artifact into a staging directory, in one pass that also compares the artifact
//! and what it holds with the signed metadata.
//!
//! The tree is untrusted until that pass ends: on any error the staging directory holds a partial tree, which the
//! caller removes. On success the tree is complete and on stable storage. Modes and times come from the archive, as
//! [`attributes`](super::attributes) describes; the caller's user owns the files.

use std::fmt::Display;
use std::path::Path;

use updraft_protocol::digest::Digest;
use updraft_protocol::release::{Release, ReleaseContent};

use super::ArchiveError;
use super::entry::RelPath;
use super::hashing::BackgroundHasher;
use super::inspect::inspect;
use super::source::ArtifactFile;
use super::staging::{StagingWriter, UnpackedTree};
use super::walk::walk;

/// Unpacks the `artifact` of `release` into `staging`, an existing empty directory.
///
/// A single file becomes an executable. Unpacking stops at the first entry or byte beyond the signed limits. Files get
/// setuid, setgid and capabilities only with `allow_setuid`; the result counts those that lost them.
///
/// # Errors
///
/// [`ArchiveError::Cancelled`] once `should_continue`, which is polled regularly, returns `false`. Also fails if the
/// artifact is invalid or differs from `release`, if `staging` is not empty or is modified meanwhile, and on I/O
/// errors.
pub fn unpack(
    artifact: &Path,
    release: &Release,
    staging: &Path,
    allow_setuid: bool,
    should_continue: &mut dyn FnMut() -> bool,
) -> Result<UnpackedTree, ArchiveError> {
    let source = ArtifactFile::open(artifact)?;
    // Cheaper than reading a terabyte to learn the same.
    require_equal("artifact's length", &release.length, &source.length())?;
    let tree = StagingWriter::open(staging, allow_setuid, should_continue)?;
    match unpack_from(&source, release, tree) {
        Ok(unpacked) if require_content(&release.content, unpacked.sha256).is_ok() => Ok(unpacked),
        // The written bytes were correct, so another process changed the tree, or the signed file list is not that of
        // the artifact.
        Ok(unpacked) => {
            let found = inspect(artifact, release.format, &mut |_| ())?.content;
            let signed = release.content.files_sha256;
            if signed.is_some() && signed != found.files_sha256 {
                require_content(&release.content, unpacked.sha256)?;
            }
            Err(ArchiveError::Altered(staging.into()))
        }
        Err(ArchiveError::Cancelled) => Err(ArchiveError::Cancelled),
        // If the file changed during the read, report that: the artifact itself may be valid.
        Err(error) => source.require_unchanged().and(Err(error)),
    }
}

fn unpack_from(
    source: &ArtifactFile,
    release: &Release,
    mut tree: StagingWriter<'_>,
) -> Result<UnpackedTree, ArchiveError> {
    let name = RelPath::parse(release.file_name.as_str().as_bytes())?;
    let signed = &release.content;
    let mut hasher = BackgroundHasher::new();
    let mut observe = |bytes: &[u8]| hasher.update(bytes);
    let found =
        walk(source, release.format, &name, Some(signed), &mut tree, Some(BackgroundHasher::new()), &mut observe)?;
    let digest = hasher.finish();
    require_equal("artifact's sha256", &release.artifact, &digest)?;
    let found = found.summary(digest);
    require_equal("content's length", &signed.length, &found.length)?;
    require_equal("content's sha256", &signed.sha256, &found.sha256)?;
    require_equal("number of entries", &signed.entries, &found.entries)?;
    tree.finish(signed)
}

/// Compares the digest of a tree that was read back with the `signed` one.
pub(super) fn require_content(signed: &ReleaseContent, found: Digest) -> Result<(), ArchiveError> {
    match &signed.files_sha256 {
        Some(list) => require_equal("file list's sha256", list, &found),
        None => require_equal("content's sha256", &signed.sha256, &found),
    }
}

pub(super) fn require_equal<T: PartialEq + Display>(
    what: &'static str,
    expected: &T,
    found: &T,
) -> Result<(), ArchiveError> {
    if expected == found {
        return Ok(());
    }
    Err(ArchiveError::Mismatch { what, expected: expected.to_string(), found: found.to_string() })
}
