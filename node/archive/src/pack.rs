//! Packing a directory into the canonical tar.zst: the same tree at the same level gives the same bytes,
//! whoever packs it, wherever and whenever (with the same version of zstd, which the lock file pins).
//!
//! Canonical means: the root first, then each directory followed by what is in it, sorted by name; owner 0:0 without names; times in
//! whole seconds; modes as they are installed; the names of one file as hard links to the first; of extended
//! attributes only capabilities. zstd is always fed through its multi-threaded path, whose output depends on the
//! level and not on the number of workers, with a content checksum.
//!
//! Two builds of one source have different modification times. [`PackOptions::max_mtime`] makes them equal.
//!
//! Packing fails if the tree is modified meanwhile, so an artifact is never half old and half new.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use updraft_platform::file::{self, FileExt as _};
use updraft_protocol::digest::Hasher;
use updraft_protocol::manifest::ManifestBuilder;
use updraft_protocol::release::ReleaseContent;
use zstd::stream::write::Encoder;

use super::attributes::EntryAttributes;
use super::entry::{EntryObject, ValidEntry};
use super::file_list::FileListHasher;
use super::hashing::HashingWriter;
use super::lints::{HEAD_BYTES, TreeLints};
use super::scan::{PackPlan, PlannedEntry};
use super::source::{BLOCK_BYTES, read_some};
use super::tarball::TarWriter;
use super::{ArchiveError, ArchiveProgress, ArtifactInfo};

/// The fastest zstd level.
pub const MIN_LEVEL: i32 = 1;

/// The highest allowed zstd level. Above it, zstd's window would demand over 8 MiB of memory from every node.
pub const MAX_LEVEL: i32 = 19;

pub const DEFAULT_LEVEL: i32 = 9;

/// Maximum number of compression threads. Bounds memory: each takes up to about 100 MiB at the slowest level.
const MAX_WORKERS: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackOptions {
    /// zstd level, `MIN_LEVEL` to `MAX_LEVEL`.
    pub level: i32,
    /// Upper limit for the modification times of packed files, in seconds since 1970, as in `SOURCE_DATE_EPOCH`. `None`
    /// means no limit.
    pub max_mtime: Option<i64>,
}

impl Default for PackOptions {
    fn default() -> Self {
        Self { level: DEFAULT_LEVEL, max_mtime: None }
    }
}

/// Packs the tree at `dir` into `out`. `progress` counts bytes of files.
///
/// `out` holds a whole artifact only when this returned without error.
///
/// # Errors
///
/// Fails if the level is out of range, if the tree is empty, unreadable, has an invalid entry or changes meanwhile, or
/// if writing to `out` fails.
pub fn pack(
    dir: &Path,
    out: &mut impl Write,
    options: &PackOptions,
    progress: &mut dyn FnMut(&ArchiveProgress),
) -> Result<ArtifactInfo, ArchiveError> {
    pack_with(dir, out, *options, workers(), progress)
}

/// Like [`pack`], with `workers` compression threads. The number must be at least 1, and does not affect the output.
pub(super) fn pack_with(
    dir: &Path,
    out: &mut impl Write,
    options: PackOptions,
    workers: u32,
    progress: &mut dyn FnMut(&ArchiveProgress),
) -> Result<ArtifactInfo, ArchiveError> {
    if !(MIN_LEVEL..=MAX_LEVEL).contains(&options.level) {
        return Err(ArchiveError::InvalidLevel(options.level));
    }
    let plan = PackPlan::scan(dir, options.max_mtime)?;
    let packer = ArchiveWriter::new(out, options.level, workers)?;
    let state = ArchiveProgress { bytes_done: 0, bytes_total: plan.bytes };
    let mut tree = TreePacker { plan: &plan, packer, block: vec![0; BLOCK_BYTES], state, progress };
    for planned in &plan.entries {
        tree.entry(planned)?;
    }
    tree.packer.lints.skipped = plan.skipped.clone();
    let artifact = tree.packer.finish()?;
    plan.require_unchanged()?;
    Ok(artifact)
}

/// Number of compression threads for this machine.
fn workers() -> u32 {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    u32::try_from(cores).unwrap_or(MAX_WORKERS).min(MAX_WORKERS)
}

fn encoder<W: Write>(out: W, level: i32, workers: u32) -> io::Result<Encoder<'static, W>> {
    let mut encoder = Encoder::new(out, level)?;
    encoder.include_checksum(true)?;
    encoder.multithread(workers.max(1))?;
    Ok(encoder)
}

/// Writes a `tar.zst` archive in Updraft's canonical (reproducible) encoding.
pub(super) struct ArchiveWriter<'a, W: Write> {
    tar: TarWriter<BufWriter<HashingWriter<Encoder<'static, ManifestWriter<'a, W>>>>>,
    list: FileListHasher,
    /// The digest of the file that is being written.
    file: Hasher,
    entries: u64,
    pub(super) lints: TreeLints,
}

impl<'a, W: Write> ArchiveWriter<'a, W> {
    /// Starts an archive at zstd level `level`. The number of `workers` does not affect the output; each takes memory.
    pub(super) fn new(out: &'a mut W, level: i32, workers: u32) -> Result<Self, ArchiveError> {
        let encoder = encoder(ManifestWriter::new(out), level, workers).map_err(ArchiveError::Output)?;
        let tar = TarWriter::new(BufWriter::with_capacity(BLOCK_BYTES, HashingWriter::new(encoder)));
        Ok(Self { tar, list: FileListHasher::new(), file: Hasher::new(), entries: 0, lints: TreeLints::default() })
    }

    /// Writes the header of `entry`. For a file, `head` is its first bytes; the caller must then write all of the
    /// file's data and call [`Self::end_file`].
    pub(super) fn header(
        &mut self,
        entry: &ValidEntry,
        attributes: &EntryAttributes,
        head: &[u8],
    ) -> Result<(), ArchiveError> {
        self.entries += 1;
        self.lints.add(entry, attributes, head);
        self.list
            .header(entry, attributes)
            .and_then(|()| self.tar.header(entry, attributes))
            .map_err(ArchiveError::Output)
    }

    /// Writes content of the file whose header was written last.
    pub(super) fn data(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        self.file.update(bytes);
        self.tar.data(bytes).map_err(ArchiveError::Output)
    }

    /// Ends a file of `size` bytes.
    pub(super) fn end_file(&mut self, size: u64) -> Result<(), ArchiveError> {
        let sha256 = std::mem::replace(&mut self.file, Hasher::new()).finish();
        self.list.file(&sha256).and_then(|()| self.tar.pad(size)).map_err(ArchiveError::Output)
    }

    pub(super) fn finish(self) -> Result<ArtifactInfo, ArchiveError> {
        let content = self.tar.finish().map_err(ArchiveError::Output)?;
        let content = content.into_inner().map_err(|error| ArchiveError::Output(error.into_error()))?;
        let (sha256, length, encoder) = content.finish();
        let artifact = encoder.finish().map_err(ArchiveError::Output)?;
        artifact.out.flush().map_err(ArchiveError::Output)?;
        let files_sha256 = Some(self.list.finish().map_err(ArchiveError::Output)?);
        let content = ReleaseContent { sha256, length, entries: self.entries, files_sha256 };
        Ok(ArtifactInfo { manifest: artifact.manifest.finish()?, content, lints: self.lints })
    }
}

struct TreePacker<'a, W: Write> {
    plan: &'a PackPlan,
    packer: ArchiveWriter<'a, W>,
    block: Vec<u8>,
    state: ArchiveProgress,
    progress: &'a mut dyn FnMut(&ArchiveProgress),
}

impl<W: Write> TreePacker<'_, W> {
    fn entry(&mut self, planned: &PlannedEntry) -> Result<(), ArchiveError> {
        if let EntryObject::File { size } = planned.entry.object {
            // Opened before its header is written, so that an unreadable file is reported first.
            let file = self.plan.open(planned)?;
            let capabilities = file::capabilities(&file);
            let capabilities = capabilities
                .map_err(|error| self.plan.error("read the capabilities of", &planned.entry.path, error))?;
            let mut head = [0; HEAD_BYTES];
            let length =
                file.read_at(&mut head, 0).map_err(|error| self.plan.error("read", &planned.entry.path, error))?;
            let attributes = EntryAttributes { capabilities, ..planned.attributes.clone() };
            self.packer.header(&planned.entry, &attributes, &head[..length])?;
            self.data(planned, &file, size)?;
            self.packer.end_file(size)
        } else {
            self.packer.header(&planned.entry, &planned.attributes, &[])
        }
    }

    fn data(&mut self, planned: &PlannedEntry, mut file: &File, size: u64) -> Result<(), ArchiveError> {
        let path = &planned.entry.path;
        let mut left = size;
        while left > 0 {
            let limit = usize::try_from(left).unwrap_or(usize::MAX).min(self.block.len());
            let read = read_some(&mut file, &mut self.block[..limit]);
            let read = read.map_err(|error| self.plan.error("read", path, error))?;
            if read == 0 {
                return Err(self.plan.changed(path));
            }
            self.packer.data(&self.block[..read])?;
            left -= read as u64;
            self.state.bytes_done += read as u64;
            (self.progress)(&self.state);
        }
        self.plan.require_same(planned, file)
    }
}

/// A writer that forwards an artifact's bytes to an inner writer, and builds the artifact's manifest from them.
pub(super) struct ManifestWriter<'a, W> {
    out: &'a mut W,
    pub(super) manifest: ManifestBuilder,
}

impl<'a, W> ManifestWriter<'a, W> {
    pub(super) fn new(out: &'a mut W) -> Self {
        Self { out, manifest: ManifestBuilder::new() }
    }
}

impl<W: Write> Write for ManifestWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.manifest.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
