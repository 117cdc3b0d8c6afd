//! Inspection of an artifact before it is published. One pass validates every entry by the rules that installing
//! applies, and computes the values that the signed metadata will declare.
//!
//! Inspection writes no files. It decompresses every byte, so that an archive that cannot be unpacked is never
//! published.

use std::io::{self, Read};
use std::path::Path;

use updraft_protocol::manifest::ManifestBuilder;
use updraft_protocol::release::ArtifactFormat;

use super::attributes::EntryAttributes;
use super::entry::{RelPath, ValidEntry};
use super::lints::{TreeLints, read_head};
use super::source::ArtifactFile;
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
    let artifact = ArtifactFile::open(path)?;
    let name = path.file_name().ok_or_else(|| ArchiveError::NotAFile(path.into()))?;
    let name = RelPath::parse(name.as_encoded_bytes())?;
    let (mut manifest, mut lints) = (ManifestBuilder::new(), TreeLints::default());
    let mut state = ArchiveProgress { bytes_done: 0, bytes_total: artifact.length() };
    let content = walk(&artifact, format, &name, None, &mut lints, &mut |bytes| {
        manifest.update(bytes);
        state.bytes_done += bytes.len() as u64;
        progress(&state);
    })?;
    let manifest = manifest.finish()?;
    let content = content.summary(*manifest.artifact(), manifest.length());
    Ok(ArtifactInfo { manifest, content, lints })
}

/// Lints each entry and discards its data.
impl EntrySink for TreeLints {
    fn accept(&mut self, entry: ValidEntry, attributes: &EntryAttributes, data: &mut dyn Read) -> io::Result<()> {
        self.add(&entry, attributes, &read_head(data)?);
        io::copy(data, &mut io::sink()).map(drop)
    }
}
