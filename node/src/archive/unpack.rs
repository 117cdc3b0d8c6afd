//! Unpacking a verified artifact into a staging directory, in one pass that also compares the artifact
//! and what it holds with the signed metadata.
//!
//! Nothing is trusted before the end of that pass: on any error the staging directory holds a partial
//! tree, which the caller removes. On success the tree is complete and on stable storage. Modes and times are
//! those of the archive, as [`attributes`](super::attributes) says; owners are the caller's.

use std::fmt::Display;
use std::path::Path;

use updraft_protocol::release::Release;

use super::ArchiveError;
use super::entry::RelPath;
use super::hashing::BackgroundHasher;
use super::source::ArtifactFile;
use super::staging::{StagingWriter, UnpackedTree};
use super::walk::walk;

/// Unpacks `artifact`, that of `release`, into `staging`, an empty directory that exists.
///
/// A single file is placed as an executable. Unpacking stops at the first entry or byte beyond what was signed. `go_on`
/// is asked now and then; its no is [`ArchiveError::Cancelled`]. Only with `allow_setuid` do files get setuid, setgid and
/// capabilities; the result counts those that would have.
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
        Ok(unpacked) if unpacked.content == release.content => Ok(unpacked),
        // What was written was right.
        Ok(_) => Err(ArchiveError::Altered(staging.into())),
        Err(ArchiveError::Cancelled) => Err(ArchiveError::Cancelled),
        // What is wrong with bytes that somebody changes is not what is wrong with the artifact.
        Err(error) => source.require_unchanged().and(Err(error)),
    }
}

fn unpack_from(
    source: &ArtifactFile,
    release: &Release,
    mut tree: StagingWriter<'_>,
) -> Result<UnpackedTree, ArchiveError> {
    let (name, signed) = (RelPath::parse(release.file_name.as_str().as_bytes())?, &release.content);
    let mut hasher = BackgroundHasher::new();
    let mut observe = |bytes: &[u8]| hasher.update(bytes);
    let found = walk(source, release.format, &name, Some(signed), &mut tree, &mut observe)?;
    let digest = hasher.finish();
    require_equal("artifact's sha256", &release.artifact, &digest)?;
    let found = found.summary(digest, source.length());
    require_equal("content's length", &signed.length, &found.length)?;
    require_equal("content's sha256", &signed.sha256, &found.sha256)?;
    require_equal("number of entries", &signed.entries, &found.entries)?;
    tree.finish()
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
