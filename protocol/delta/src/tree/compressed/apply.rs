//! Applies a patch that sees through compressed files.

use std::io::{self, BufReader, Write};
use std::ops::Range;

use super::{
    CORRECTION_FILES, DecompressedTree, MAX_PARAMETER_BYTES, MAX_PASSES, StreamSpan, TreeSpools, copy_range,
    read_range, read_spans, with_length,
};
use crate::DeltaError;
use crate::codec::{StreamCodec, convert_zip_directory};
use crate::deflate::{self, INVALID, require};
use crate::header::read_varint;
use crate::spool::{SpoolReader, TemporarySpace};
use crate::tree::{EntryKind, ReadSeek, SourceTree, TreeEntry, TreeSink, apply_images, read_table};

/// Applies `patch`, which is positioned after its magic bytes.
pub(in crate::tree) fn apply(
    old: SourceTree<'_>,
    patch: &mut dyn ReadSeek,
    new: &mut dyn TreeSink,
    space: &TemporarySpace<'_>,
) -> Result<(), DeltaError> {
    // Recompression runs inside a sink, so its errors look like those of a disk. Errors of the caller have a payload.
    let is_bare = |error: &io::Error, kind| error.kind() == kind && error.get_ref().is_none();
    apply_passes(old, patch, new, space).map_err(|error| match &error {
        DeltaError::Read(cause) | DeltaError::Write(cause) if is_bare(cause, INVALID) => WRONG_STREAMS,
        DeltaError::Write(cause) if is_bare(cause, io::ErrorKind::UnexpectedEof) => WRONG_STREAMS,
        _ => error,
    })
}

const WRONG_STREAMS: DeltaError =
    DeltaError::Damaged("its recompression parameters or corrections do not fit the files");

fn apply_passes(
    old: SourceTree<'_>,
    patch: &mut dyn ReadSeek,
    new: &mut dyn TreeSink,
    space: &TemporarySpace<'_>,
) -> Result<(), DeltaError> {
    let mut expected_hash = [0; blake3::OUT_LEN];
    patch.read_exact(&mut expected_hash)?;
    let parameters = read_table(&[], patch, MAX_PARAMETER_BYTES)?;
    let mut parameters = &parameters[..];

    let mut decompressed = DecompressedTree::new(old, space);
    let spools = TreeSpools::new(space);
    let mut passes = Vec::new();
    while !parameters.is_empty() {
        require((passes.len() as u64) < MAX_PASSES)?;
        let mut first = 0;
        while let Some(file) = read_file_index(&mut parameters, first)? {
            require(old.entries.get(file).is_some_and(|entry| entry.length() > 0))?;
            decompressed.decompress(file, &read_spans(&mut parameters, decompressed.length(file))?)?;
            first = file + 1;
        }
        passes.push(RecompressionPass::read(&mut parameters, &spools)?);
    }

    let mut sink = RecompressingSink {
        new,
        space,
        spools: &spools,
        passes,
        old_entries: old.entries.len(),
        entries: 0,
        receiving: Receiving::Plain,
        hash: blake3::Hasher::new(),
    };
    decompressed.with_old_tree(|old| apply_images(old, patch, &mut sink))?;
    if sink.passes.iter().any(|pass| pass.next_file.is_some()) {
        return Err(DeltaError::Damaged("it recompresses a file that it does not make"));
    }
    // Another version of liblzma may write other bytes.
    if sink.hash.finalize() == expected_hash { Ok(()) } else { Err(DeltaError::HashMismatch) }
}

/// Reads the index of the next file of a pass, which is at least `first`; `None` after the last file.
fn read_file_index(parameters: &mut &[u8], first: usize) -> io::Result<Option<usize>> {
    let Some(skipped) = read_varint(parameters)?.checked_sub(1) else { return Ok(None) };
    Ok(Some(usize::try_from(skipped).ok().and_then(|skipped| skipped.checked_add(first)).ok_or(INVALID)?))
}

/// Undoes one pass of decompression, file by file.
struct RecompressionPass<'a> {
    /// The index of the new file whose parameters come next.
    next_file: Option<usize>,
    parameters: &'a [u8],
    token_corrections: BufReader<SpoolReader<'a>>,
    block_corrections: BufReader<SpoolReader<'a>>,
}

impl<'a> RecompressionPass<'a> {
    fn read(all: &mut &'a [u8], spools: &'a TreeSpools<'a>) -> io::Result<Self> {
        let [tokens, blocks] = &spools.corrections;
        let token_corrections = BufReader::new(tokens.reader(read_varint(all)?..u64::MAX));
        let block_corrections = BufReader::new(blocks.reader(read_varint(all)?..u64::MAX));
        let length = usize::try_from(read_varint(all)?).map_err(|_| INVALID)?;
        let mut parameters = all.split_off(..length).ok_or(INVALID)?;
        Ok(Self { next_file: read_file_index(&mut parameters, 0)?, parameters, token_corrections, block_corrections })
    }

    /// Recompresses the streams of the next file, which has `length` bytes.
    fn recompress(
        &mut self,
        file: &mut dyn ReadSeek,
        length: u64,
        space: &TemporarySpace<'_>,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let mut position = 0;
        for StreamSpan { codec, range } in read_spans(&mut self.parameters, length)? {
            space.check_cancelled()?;
            require(range.end - range.start >= codec.min_data_bytes())?;
            copy_range(file, position..range.start, out)?;
            position = range.end;
            let data = &mut read_range(file, range.clone())?;
            match codec {
                StreamCodec::Deflate(preset) => {
                    let tokens = &mut self.token_corrections;
                    let blocks = &mut self.block_corrections;
                    deflate::recompress(data, preset.ok_or(INVALID)?, tokens, blocks, out)?;
                }
                StreamCodec::Lzma2(settings) => settings.recompress(data, range.end - range.start, out)?,
                StreamCodec::ZipDirectory => drop(convert_zip_directory(data, out, true)?),
            }
        }
        self.next_file = read_file_index(&mut self.parameters, self.next_file.map_or(0, |file| file + 1))?;
        copy_range(file, position..length, out)
    }
}

/// The entry whose content is arriving.
enum Receiving {
    Plain,
    Corrections(usize),
    /// A file that is recompressed once the spool of data has all of `range`.
    Decompressed {
        file: usize,
        range: Range<u64>,
        compressed_length: u64,
    },
}

/// Receives the decompressed new tree, and passes on the real one.
struct RecompressingSink<'a> {
    new: &'a mut dyn TreeSink,
    space: &'a TemporarySpace<'a>,
    spools: &'a TreeSpools<'a>,
    passes: Vec<RecompressionPass<'a>>,
    /// The number of entries in the real old tree.
    old_entries: usize,
    /// The number of entries received so far.
    entries: usize,
    receiving: Receiving,
    /// The hash of all recompressed files.
    hash: blake3::Hasher,
}

impl RecompressingSink<'_> {
    /// Recompresses the file that is arriving, if it is complete.
    fn finish_file(&mut self) -> io::Result<()> {
        let mut data = &self.spools.data;
        let Receiving::Decompressed { file, range, compressed_length } = &self.receiving else { return Ok(()) };
        if data.length() < range.end {
            return Ok(());
        }
        let mut range = range.clone();
        let (first, later) = self.passes.split_first_mut().ok_or(INVALID)?;
        for pass in later.iter_mut().rev().filter(|pass| pass.next_file == Some(*file)) {
            pass.recompress(&mut data.reader(range.clone()), range.end - range.start, self.space, &mut data)?;
            range = range.end..data.length();
        }
        let mut out = NewFileWriter { new: self.new, hash: &mut self.hash, bytes_left: *compressed_length };
        first.recompress(&mut data.reader(range.clone()), range.end - range.start, self.space, &mut out)?;
        require(out.bytes_left == 0)
    }
}

impl TreeSink for RecompressingSink<'_> {
    fn entry(&mut self, entry: &TreeEntry, same_as: Option<usize>) -> io::Result<()> {
        self.entries += 1;
        let Some(file) = (self.entries - 1).checked_sub(CORRECTION_FILES) else {
            self.receiving = Receiving::Corrections(self.entries - 1);
            return Ok(());
        };
        let Some(pass) = self.passes.first_mut().filter(|pass| pass.next_file == Some(file)) else {
            require(same_as.is_none_or(|index| index < self.old_entries))?;
            self.receiving = Receiving::Plain;
            return self.new.entry(entry, same_as);
        };
        let (EntryKind::File { length: length @ 1.. }, None) = (&entry.kind, same_as) else {
            return Err(INVALID.into());
        };
        let start = self.spools.data.length();
        let compressed_length = read_varint(&mut pass.parameters)?;
        self.receiving =
            Receiving::Decompressed { file, range: start..start.saturating_add(*length), compressed_length };
        self.new.entry(&with_length(entry, compressed_length), None)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self.receiving {
            Receiving::Plain => self.new.write(bytes),
            Receiving::Corrections(index) => (&self.spools.corrections[index]).write_all(bytes),
            Receiving::Decompressed { .. } => {
                (&self.spools.data).write_all(bytes)?;
                self.finish_file()
            }
        }
    }
}

/// Passes the content of a file to the new tree, but no more than was announced.
struct NewFileWriter<'a> {
    new: &'a mut dyn TreeSink,
    hash: &'a mut blake3::Hasher,
    bytes_left: u64,
}

impl Write for NewFileWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes_left = self.bytes_left.checked_sub(bytes.len() as u64).ok_or(INVALID)?;
        self.hash.update(bytes);
        self.new.write(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
