//! Many files as one content. Each begins at a multiple of 16, with zeros before it.

use std::io::{self, Read, Seek, SeekFrom};

use super::{ALIGNMENT, ReadSeek, SourceTree};
use crate::image::ImageContent;

/// A contiguous byte range of one file in a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileExtent {
    /// Index of the file among the tree's entries.
    pub(super) file: usize,
    pub(super) start: u64,
    pub(super) length: u64,
}

impl FileExtent {
    /// The length in bytes, including the padding after the extent.
    pub(super) fn padded_length(&self) -> u64 {
        self.length.saturating_add(ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT
    }
}

/// Reads several file extents as one seekable stream, each padded with zeros to the alignment.
pub(super) struct JoinedReader<'a> {
    tree: SourceTree<'a>,
    /// Each extent, with the position at which it ends.
    extents: Vec<(u64, FileExtent)>,
    position: u64,
    /// The most recently read file, kept open, with its entry index.
    open: Option<(usize, Box<dyn ReadSeek + 'a>)>,
}

impl<'a> JoinedReader<'a> {
    pub(super) fn new(tree: SourceTree<'a>, extents: Vec<FileExtent>) -> Self {
        let mut end = 0u64;
        let extents = extents.into_iter().map(|extent| {
            end = end.saturating_add(extent.padded_length());
            (end, extent)
        });
        Self { tree, extents: extents.collect(), position: 0, open: None }
    }

    fn length(&self) -> u64 {
        self.extents.last().map_or(0, |(end, _)| *end)
    }

    /// Reads all extents into memory, to create a patch.
    pub(super) fn read_all(mut self) -> io::Result<JoinedFiles> {
        let mut bytes = Vec::with_capacity(self.length() as usize);
        self.read_to_end(&mut bytes)?;
        let starts =
            self.extents.iter().map(|(end, extent)| ((end - extent.padded_length()) as usize, extent.length as usize));
        Ok(JoinedFiles { starts: starts.collect(), bytes })
    }
}

impl Read for JoinedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let at = self.extents.partition_point(|(end, _)| *end <= self.position);
        let Some(&(end, extent)) = self.extents.get(at) else { return Ok(0) };
        let in_extent = self.position - (end - extent.padded_length());
        let in_file = extent.length.saturating_sub(in_extent);
        let count = if in_file == 0 {
            let count = (end - self.position).min(buffer.len() as u64) as usize;
            buffer[..count].fill(0);
            count
        } else {
            if self.open.as_ref().is_none_or(|(index, _)| *index != extent.file) {
                self.open = Some((extent.file, (self.tree.open)(extent.file)?));
            }
            let (_, file) = self.open.as_mut().expect("opened above");
            file.seek(SeekFrom::Start(extent.start + in_extent))?;
            let count = in_file.min(buffer.len() as u64) as usize;
            file.read_exact(&mut buffer[..count])?;
            count
        };
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for JoinedReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
            SeekFrom::End(offset) => self.length().checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

/// The concatenated contents of several files, in memory.
pub(super) struct JoinedFiles {
    bytes: Vec<u8>,
    /// Position and length of each file.
    starts: Vec<(usize, usize)>,
}

impl JoinedFiles {
    pub(super) fn files(&self) -> Vec<(u32, &[u8])> {
        self.starts.iter().map(|&(start, length)| (start as u32, &self.bytes[start..start + length])).collect()
    }

    pub(super) fn content<'a>(&'a self, files: &'a [(u32, &'a [u8])]) -> ImageContent<'a> {
        ImageContent { bytes: &self.bytes, files }
    }
}
