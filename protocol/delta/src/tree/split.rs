//! Cuts the new content into files, and announces the entries between them.

use std::io::{self, Write};

use super::join::FileExtent;
use super::listing::FileSource;
use super::{EntryKind, TreeEntry, TreeSink};

pub(super) struct SplitWriter<'a> {
    entries: std::slice::Iter<'a, TreeEntry>,
    sources: std::slice::Iter<'a, FileSource>,
    new: &'a mut dyn TreeSink,
    /// Remaining bytes of the current file, and of the padding after it.
    file_left: u64,
    zeros_left: u64,
}

impl<'a> SplitWriter<'a> {
    pub(super) fn new(entries: &'a [TreeEntry], sources: &'a [FileSource], new: &'a mut dyn TreeSink) -> Self {
        Self { entries: entries.iter(), sources: sources.iter(), new, file_left: 0, zeros_left: 0 }
    }

    /// Passes entries to the sink, up to and including the next file with new content. Returns `false` if no such file
    /// is left.
    fn advance(&mut self) -> io::Result<bool> {
        for entry in self.entries.by_ref() {
            let EntryKind::File { length } = entry.kind else {
                self.new.entry(entry, None)?;
                continue;
            };
            let same_as = match self.sources.next() {
                Some(FileSource::SameAs(index)) => Some(*index),
                _ => None,
            };
            self.new.entry(entry, same_as)?;
            if same_as.is_none() && length > 0 {
                self.file_left = length;
                self.zeros_left = FileExtent { file: 0, start: 0, length }.padded_length() - length;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Passes the remaining entries to the sink. Fails if the content of a file is still missing.
    pub(super) fn finish(mut self) -> io::Result<()> {
        if self.file_left > 0 || self.advance()? { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }
}

impl Write for SplitWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.file_left == 0 && self.zeros_left == 0 && !self.advance()? {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the patch has more content than files"));
        }
        if self.file_left == 0 {
            let count = self.zeros_left.min(bytes.len() as u64);
            self.zeros_left -= count;
            return Ok(count as usize);
        }
        let count = self.file_left.min(bytes.len() as u64);
        self.new.write(&bytes[..count as usize])?;
        self.file_left -= count;
        Ok(count as usize)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
