//! The walk over an artifact: every entry is validated and passed to an [`EntrySink`]. Inspection and unpacking differ
//! only in the sink.

use std::io::{self, BufRead as _, BufReader, Read};

use updraft_protocol::digest::Digest;
use updraft_protocol::release::{ArtifactFormat, ReleaseContent};
use zstd::stream::read::Decoder;

use super::ArchiveError;
use super::attributes::EntryAttributes;
use super::entry::{EntryObject, RelPath, ValidEntry};
use super::hashing::BackgroundHasher;
use super::source::{ArtifactFile, BLOCK_BYTES, ObservedReader, decode_error};
use super::tarball::TarReader;

/// Base-2 logarithm of the largest accepted zstd window in bytes, which is the window of the highest allowed level.
/// Bounds memory.
const WINDOW_LOG: u32 = 23;

/// Receives the entries of an artifact, in order.
pub trait EntrySink {
    /// Receives a validated entry. `data` yields exactly the bytes of a file; unread bytes are skipped. An error that
    /// wraps no [`ArchiveError`] counts as an error of `data`.
    ///
    /// # Errors
    ///
    /// If `data` cannot be read, or the entry cannot be processed.
    fn accept(&mut self, entry: ValidEntry, attributes: &EntryAttributes, data: &mut dyn Read) -> io::Result<()>;
}

/// Digest, length and entry count of an artifact's content, as found by reading the artifact.
#[derive(Debug, Clone, Copy)]
pub(super) struct MeasuredContent {
    /// Digest of the uncompressed tar stream; `None` for a single-file artifact, and without a hasher.
    sha256: Option<Digest>,
    length: u64,
    entries: u64,
}

impl MeasuredContent {
    /// The content of the `artifact` with this digest.
    pub(super) fn summary(self, artifact: Digest) -> ReleaseContent {
        let Self { sha256, length, entries } = self;
        ReleaseContent { sha256: sha256.unwrap_or(artifact), length, entries, files_sha256: None }
    }
}

/// Reads the whole `artifact`, and passes each validated entry to `sink` and all raw bytes to `observe`. `file_name` is
/// the entry name of a single-file artifact. `signed` limits the size of the content, and is `None` while publishing.
/// `hasher` is for the tar stream, and `None` saves most of the time.
pub(super) fn walk(
    artifact: &ArtifactFile,
    format: ArtifactFormat,
    file_name: &RelPath,
    signed: Option<&ReleaseContent>,
    sink: &mut dyn EntrySink,
    hasher: Option<BackgroundHasher>,
    observe: &mut dyn FnMut(&[u8]),
) -> Result<MeasuredContent, ArchiveError> {
    let source = ObservedReader::new(&artifact.file, |bytes: &[u8]| {
        observe(bytes);
        Ok(())
    });
    let content = match format {
        ArtifactFormat::File => single_file(artifact, source, file_name, signed, sink)?,
        ArtifactFormat::TarZst => tree(artifact, source, signed, sink, hasher)?,
    };
    artifact.require_unchanged()?;
    Ok(content)
}

fn single_file(
    artifact: &ArtifactFile,
    source: impl Read,
    file_name: &RelPath,
    signed: Option<&ReleaseContent>,
    sink: &mut dyn EntrySink,
) -> Result<MeasuredContent, ArchiveError> {
    let size = artifact.length();
    if let Some(signed) = signed.filter(|signed| size > signed.length) {
        return Err(ArchiveError::ContentTooLong { declared: signed.length, entry: None });
    }
    let entry = ValidEntry { path: file_name.clone(), object: EntryObject::File { size } };
    let mut data = source.take(size);
    let accepted = sink.accept(entry, &EntryAttributes::from_mode(0o755), &mut data);
    let read = accepted.and_then(|()| io::copy(&mut data, &mut io::sink()));
    read.map_err(|error| decode_error(artifact.path(), error))?;
    Ok(MeasuredContent { sha256: None, length: size, entries: 1 })
}

fn tree(
    artifact: &ArtifactFile,
    source: impl Read,
    signed: Option<&ReleaseContent>,
    sink: &mut dyn EntrySink,
    mut hasher: Option<BackgroundHasher>,
) -> Result<MeasuredContent, ArchiveError> {
    let failed = |error| decode_error(artifact.path(), error);
    let input = BufReader::with_capacity(BLOCK_BYTES, source);
    let mut decoder = Decoder::with_buffer(input).map_err(failed)?.single_frame();
    decoder.window_log_max(WINDOW_LOG).map_err(failed)?;
    let mut length = 0;
    let content = ObservedReader::new(&mut decoder, |bytes: &[u8]| {
        length += bytes.len() as u64;
        if let Some(signed) = signed.filter(|signed| length > signed.length) {
            return Err(ArchiveError::ContentTooLong { declared: signed.length, entry: None }.into());
        }
        if let Some(hasher) = &mut hasher {
            hasher.update(bytes);
        }
        Ok(())
    });
    let mut tar = TarReader::new(BufReader::with_capacity(BLOCK_BYTES, content));
    while let Some((entry, attributes)) = tar.next().map_err(failed)? {
        let name = entry.path.clone();
        if let Some(signed) = signed.filter(|signed| tar.entries() > signed.entries) {
            return Err(ArchiveError::TooManyEntries { declared: signed.entries, entry: name.to_string() });
        }
        sink.accept(entry, &attributes, &mut tar).map_err(|error| match failed(error) {
            ArchiveError::ContentTooLong { declared, .. } => {
                ArchiveError::ContentTooLong { declared, entry: Some(name.to_string()) }
            }
            error => error,
        })?;
    }
    let entries = tar.entries();
    let sha256 = hasher.map(BackgroundHasher::finish);
    if !decoder.finish().fill_buf().map_err(failed)?.is_empty() {
        let detail = "it goes on after its end".to_owned();
        return Err(ArchiveError::Corrupt { path: artifact.path().into(), detail });
    }
    Ok(MeasuredContent { sha256, length, entries })
}
