//! The digest of a tree's file list: [`ReleaseContent::files_sha256`].
//!
//! The list is the canonical tar stream (`tarball`) in which the SHA-256 of each file stands for its data and padding.
//! So a tree can be verified without reading the files whose digests are known.
//!
//! [`ReleaseContent::files_sha256`]: updraft_protocol::release::ReleaseContent::files_sha256

use std::io;

use updraft_protocol::digest::Digest;

use super::attributes::EntryAttributes;
use super::entry::ValidEntry;
use super::hashing::HashingWriter;
use super::tarball::TarWriter;

pub(super) struct FileListHasher(TarWriter<HashingWriter<io::Sink>>);

impl FileListHasher {
    pub(super) fn new() -> Self {
        Self(TarWriter::new(HashingWriter::new(io::sink())))
    }

    /// Adds an entry. For a file, the caller must then call [`Self::file`].
    pub(super) fn header(&mut self, entry: &ValidEntry, attributes: &EntryAttributes) -> io::Result<()> {
        self.0.header(entry, attributes)
    }

    pub(super) fn file(&mut self, sha256: &Digest) -> io::Result<()> {
        self.0.data(sha256.as_bytes())
    }

    pub(super) fn finish(self) -> io::Result<Digest> {
        Ok(self.0.finish()?.finish().0)
    }
}
