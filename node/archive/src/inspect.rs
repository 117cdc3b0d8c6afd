//! Inspection of an artifact before it is published. One pass validates every entry by the rules that installing
//! applies, and computes the values that the signed metadata will declare.
//!
//! Inspection writes no files. It decompresses every byte, so that an archive that cannot be unpacked is never
//! published.

use std::io::{self, Read};
use std::path::Path;

use updraft_protocol::digest::Hasher;
use updraft_protocol::manifest::ManifestBuilder;
use updraft_protocol::release::{ArtifactFormat, Release, ReleaseContent};

use super::attributes::EntryAttributes;
use super::entry::{EntryObject, RelPath, ValidEntry};
use super::file_list::FileListHasher;
use super::files::{for_each_block, read_entries};
use super::hashing::BackgroundHasher;
use super::lints::{TreeLints, read_head};
use super::source::ArtifactFile;
use super::unpack::require_equal;
use super::walk::{EntrySink, walk};
use super::{ArchiveError, ArchiveProgress, ArtifactInfo};

/// Validates the artifact at `path`, and returns its manifest, content digest and lint findings. `progress` counts
/// bytes of the file.
///
/// # Errors
///
/// Fails if the file cannot be read, is empty or changes meanwhile, or if it is not a canonical archive of valid
/// entries.
pub fn inspect(
    path: &Path,
    format: ArtifactFormat,
    progress: &mut dyn FnMut(&ArchiveProgress),
) -> Result<ArtifactInfo, ArchiveError> {
    inspect_packed(path, format, None, progress)
}

/// Like [`inspect`], but takes the digests of the content from `packed`, the result of packing this artifact. Hashing
/// takes several times longer than all other checks.
///
/// # Errors
///
/// If the artifact is invalid, or the disk fails.
pub fn inspect_packed(
    path: &Path,
    format: ArtifactFormat,
    packed: Option<ReleaseContent>,
    progress: &mut dyn FnMut(&ArchiveProgress),
) -> Result<ArtifactInfo, ArchiveError> {
    let artifact = ArtifactFile::open(path)?;
    let name = path.file_name().ok_or_else(|| ArchiveError::NotAFile(path.into()))?;
    let name = RelPath::parse(name.as_encoded_bytes())?;
    let mut manifest = ManifestBuilder::new();
    let list = (format == ArtifactFormat::TarZst && packed.is_none()).then(FileListHasher::new);
    let mut sink = Inspection { lints: TreeLints::default(), list };
    let mut state = ArchiveProgress { bytes_done: 0, bytes_total: artifact.length() };
    let hasher = packed.is_none().then(BackgroundHasher::new);
    let found = walk(&artifact, format, &name, None, &mut sink, hasher, &mut |bytes| {
        manifest.update(bytes);
        state.bytes_done += bytes.len() as u64;
        progress(&state);
    })?;
    let manifest = manifest.finish()?;
    let files_sha256 = sink.list.map(FileListHasher::finish).transpose().map_err(ArchiveError::Output)?;
    let found = ReleaseContent { files_sha256, ..found.summary(*manifest.artifact()) };
    let content = packed.unwrap_or(found);
    require_equal("content's length", &content.length, &found.length)?;
    require_equal("number of entries", &content.entries, &found.entries)?;
    Ok(ArtifactInfo { manifest, content, lints: sink.lints })
}

/// Returns the lint findings about the stored `artifact` of `release`.
///
/// # Errors
///
/// If the artifact is invalid, or the disk fails.
pub fn lint(artifact: &Path, release: &Release) -> Result<TreeLints, ArchiveError> {
    let mut sink = Inspection { lints: TreeLints::default(), list: None };
    read_entries(artifact, release, &mut sink).map(|()| sink.lints)
}

/// Lints each entry, and adds it to the file list if there is one.
struct Inspection {
    lints: TreeLints,
    list: Option<FileListHasher>,
}

impl EntrySink for Inspection {
    fn accept(&mut self, entry: ValidEntry, attributes: &EntryAttributes, data: &mut dyn Read) -> io::Result<()> {
        let head = read_head(data)?;
        self.lints.add(&entry, attributes, &head);
        let Some(list) = &mut self.list else { return io::copy(data, &mut io::sink()).map(drop) };
        list.header(&entry, attributes)?;
        let EntryObject::File { size } = entry.object else { return Ok(()) };
        let mut hasher = Hasher::new();
        for_each_block(&mut head.as_slice().chain(data), size, |block, _| {
            hasher.update(block);
            Ok(())
        })?;
        list.file(&hasher.finish())
    }
}
