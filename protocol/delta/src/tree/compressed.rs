//! Patches that see through compressed files.
//!
//! Example: one line changes in `layer.tar.gz`, and so do all compressed bytes after it. Both sides replace the deflate
//! stream in the file by its uncompressed data. The patch is made between these files, and between the corrections of
//! both streams. The applier then recompresses the new data to the very same bytes.
//!
//! Uncompressed data may hold streams again, such as a jar in a layer. So decompressing is repeated, in up to three
//! passes. Each pass goes through temporary space, so only one stream is worked on at a time.
//!
//! | module | does |
//! |---|---|
//! | `find` | finds streams, anywhere in a file |
//! | `create` | chooses the streams to decompress, and their parameters |
//! | `apply` | recompresses the new files |

mod apply;
mod create;
mod find;

use std::collections::BTreeMap;
use std::io::{self, Read, SeekFrom, Take, Write};
use std::ops::Range;

pub(super) use apply::apply;
pub(super) use create::create;

use super::{EntryKind, ReadSeek, SourceTree, TreeEntry};
use crate::codec::StreamCodec;
use crate::deflate::{self, INVALID, require};
use crate::header::{read_varint, write_varint};
use crate::spool::{Spool, TemporarySpace};

/// The magic bytes at the start of such a patch.
pub(super) const MAGIC: [u8; 4] = *b"udt\x04";

const MAX_PASSES: u64 = 3;
/// Maximum number of streams of one file in one pass. Their list is held in memory.
const MAX_FILE_STREAMS: usize = 1 << 18;
/// Maximum size of the recompression parameters of a patch, in bytes. They are held in memory.
const MAX_PARAMETER_BYTES: u64 = 4 << 20;

/// The number of files with corrections in a decompressed tree: one for tokens, and one for blocks.
const CORRECTION_FILES: usize = 2;

/// A stream in a file, or its uncompressed data in a decompressed file.
#[derive(Clone, Debug)]
struct StreamSpan {
    codec: StreamCodec,
    range: Range<u64>,
}

/// Appends the spans of a file, which are in order.
fn write_spans(spans: &[StreamSpan], out: &mut Vec<u8>) {
    let mut position = 0;
    for StreamSpan { codec, range } in spans {
        for number in [codec.number(), range.start - position, range.end - range.start] {
            write_varint(out, number);
        }
        position = range.end;
    }
    out.push(0);
}

/// Reads the spans of a file that has `length` bytes.
fn read_spans(parameters: &mut &[u8], length: u64) -> io::Result<Vec<StreamSpan>> {
    let mut spans = Vec::new();
    let mut position = 0u64;
    while let number @ 1.. = read_varint(parameters)? {
        let start = position.saturating_add(read_varint(parameters)?);
        position = start.saturating_add(read_varint(parameters)?);
        require(position <= length && spans.len() < MAX_FILE_STREAMS)?;
        spans.push(StreamSpan { codec: StreamCodec::from_number(number).ok_or(INVALID)?, range: start..position });
    }
    Ok(spans)
}

fn read_range(file: &mut dyn ReadSeek, range: Range<u64>) -> io::Result<Take<&mut dyn ReadSeek>> {
    file.seek(SeekFrom::Start(range.start))?;
    Ok(Read::take(file, range.end.saturating_sub(range.start)))
}

/// Copies the bytes between two streams.
fn copy_range(file: &mut dyn ReadSeek, range: Range<u64>, out: &mut dyn Write) -> io::Result<()> {
    io::copy(&mut read_range(file, range)?, out).map(drop)
}

/// The temporary data of one tree.
struct TreeSpools<'a> {
    data: Spool<'a>,
    /// The corrections for tokens, and those for blocks.
    corrections: [Spool<'a>; CORRECTION_FILES],
}

impl<'a> TreeSpools<'a> {
    fn new(space: &'a TemporarySpace<'a>) -> Self {
        Self { data: Spool::new(space), corrections: [Spool::new(space), Spool::new(space)] }
    }
}

/// A file of the trees between which the images of a patch are made.
#[derive(Clone, Copy)]
enum TreePart {
    Original(usize),
    /// The entry with this index, after all passes so far.
    Decompressed(usize),
    Corrections(usize),
}

/// A tree in some of whose files streams are replaced by their uncompressed data.
struct DecompressedTree<'a, 't> {
    tree: SourceTree<'t>,
    space: &'a TemporarySpace<'a>,
    spools: TreeSpools<'a>,
    /// The place of each decompressed file in the spool of data.
    files: BTreeMap<usize, Range<u64>>,
}

impl<'a, 't> DecompressedTree<'a, 't> {
    fn new(tree: SourceTree<'t>, space: &'a TemporarySpace<'a>) -> Self {
        Self { tree, space, spools: TreeSpools::new(space), files: BTreeMap::new() }
    }

    fn length(&self, file: usize) -> u64 {
        self.files.get(&file).map_or(self.tree.entries[file].length(), |range| range.end - range.start)
    }

    fn open(&self, file: usize) -> io::Result<Box<dyn ReadSeek + '_>> {
        match self.files.get(&file) {
            Some(range) => Ok(Box::new(self.spools.data.reader(range.clone()))),
            None => Ok((self.tree.open)(file)?),
        }
    }

    /// Replaces `streams` in `file` by their data, and appends their corrections. Returns the spans of the data.
    fn decompress(&mut self, file: usize, streams: &[StreamSpan]) -> io::Result<Vec<StreamSpan>> {
        let mut data = &self.spools.data;
        let [tokens, blocks] = &self.spools.corrections;
        let mut input = self.open(file)?;
        let file_start = data.length();
        let mut spans = Vec::new();
        let mut position = 0;
        for StreamSpan { codec, range } in streams {
            self.space.check_cancelled()?;
            copy_range(&mut *input, position..range.start, &mut data)?;
            let start = data.length();
            codec.decompress(&mut read_range(&mut *input, range.clone())?, &mut data)?;
            if let StreamCodec::Deflate(Some(preset)) = *codec {
                let mut compressed = read_range(&mut *input, range.clone())?;
                let mut data = data.reader(start..u64::MAX);
                deflate::write_token_corrections(&mut compressed, &mut data, preset, &mut &*tokens)?;
                deflate::write_block_corrections(&mut read_range(&mut *input, range.clone())?, &mut &*blocks)?;
            }
            require(data.length() - start >= codec.min_data_bytes())?;
            spans.push(StreamSpan { codec: *codec, range: start - file_start..data.length() - file_start });
            position = range.end;
        }
        copy_range(&mut *input, position..self.length(file), &mut data)?;
        drop(input);
        self.files.insert(file, file_start..data.length());
        Ok(spans)
    }

    /// The files from which images are made, if this is the old tree. Each entry keeps its index and content, because
    /// the new tree may have it, too.
    fn old_parts(&self) -> Vec<TreePart> {
        let originals = (0..self.tree.entries.len()).map(TreePart::Original);
        let decompressed = self.files.keys().map(|&file| TreePart::Decompressed(file));
        originals.chain((0..CORRECTION_FILES).map(TreePart::Corrections)).chain(decompressed).collect()
    }

    fn entry(&self, part: TreePart) -> TreeEntry {
        match part {
            TreePart::Original(index) => self.tree.entries[index].clone(),
            TreePart::Decompressed(file) => TreeEntry::file("", self.length(file)),
            TreePart::Corrections(index) => TreeEntry::file("", self.spools.corrections[index].length()),
        }
    }

    /// Calls `run` with the tree of `parts`, whose entries are `entries`.
    fn with_tree<T>(&self, parts: &[TreePart], entries: &[TreeEntry], run: impl FnOnce(SourceTree<'_>) -> T) -> T {
        let open = |index: usize| -> io::Result<Box<dyn ReadSeek + '_>> {
            match parts[index] {
                TreePart::Original(file) => Ok((self.tree.open)(file)?),
                TreePart::Decompressed(file) => self.open(file),
                TreePart::Corrections(index) => Ok(Box::new(self.spools.corrections[index].reader(0..u64::MAX))),
            }
        };
        run(SourceTree { entries, open: &open })
    }

    fn with_old_tree<T>(&self, run: impl FnOnce(SourceTree<'_>) -> T) -> T {
        let parts = self.old_parts();
        self.with_tree(&parts, &parts.iter().map(|&part| self.entry(part)).collect::<Vec<_>>(), run)
    }
}

/// Returns `entry`, which is a file, with another length.
fn with_length(entry: &TreeEntry, length: u64) -> TreeEntry {
    TreeEntry { kind: EntryKind::File { length }, ..entry.clone() }
}
