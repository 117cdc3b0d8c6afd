//! Inspecting an artifact as it was built, before it is published: one pass that checks every entry by
//! the rule that installing applies, and yields what the signed metadata will declare.
//!
//! Nothing is written. Every byte is decompressed, so that an archive that could not be unpacked
//! is never published.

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

/// Checks the artifact at `path`. `progress` counts bytes of the file.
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

/// Reads data to its end and keeps nothing of it.
impl EntrySink for TreeLints {
    fn accept(&mut self, entry: ValidEntry, attributes: &EntryAttributes, data: &mut dyn Read) -> io::Result<()> {
        self.add(&entry, attributes, &read_head(data)?);
        io::copy(data, &mut io::sink()).map(drop)
    }
}
