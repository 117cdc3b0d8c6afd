//! Tar archives.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufReader, Read as _};

use tar::{Archive, EntryType};
use updraft_archive::{ArchiveError, EntryAttributes, EntryError, EntryProblem};

use super::sparse::SparseRecords;
use super::{BoundedReader, ForeignEntryKind, ForeignUnpacker, MAX_INDEX_BYTES, TarCompression, invalid_data};

const BLOCK_BYTES: usize = 128 * 1024;

pub(super) fn read(file: &File, codec: TarCompression, tree: &mut ForeignUnpacker<'_>) -> Result<(), ArchiveError> {
    let input = BufReader::with_capacity(BLOCK_BYTES, file);
    let decoder = codec.decoder(input).map_err(|error| tree.corrupt(error))?;
    let decoder = without_label(decoder).map_err(|error| tree.corrupt(error))?;
    let left = Cell::new(MAX_INDEX_BYTES);
    let mut archive =
        Archive::new(BoundedReader { inner: BufReader::with_capacity(BLOCK_BYTES, decoder), left: &left });
    let entries = archive.entries().map_err(|error| tree.corrupt(error))?;
    for entry in entries {
        let mut entry = entry.map_err(|error| tree.corrupt(error))?;
        left.set(u64::MAX);
        unpack_entry(&mut entry, tree)?;
        left.set(MAX_INDEX_BYTES);
    }
    left.set(u64::MAX);
    read_end(&mut archive.into_inner()).map_err(|error| tree.corrupt(error))
}

/// Skips the volume label at the start of `stream`. GNU tar leaves its size empty, which the crate `tar` refuses.
fn without_label(mut stream: impl io::Read) -> io::Result<impl io::Read> {
    const SIZE_FIELD: usize = 124;
    const TYPE_FIELD: usize = 156;
    let mut header = Vec::new();
    stream.by_ref().take(512).read_to_end(&mut header)?;
    if header.get(TYPE_FIELD) == Some(&b'V') && header[SIZE_FIELD] == 0 {
        header.clear();
    }
    Ok(io::Cursor::new(header).chain(stream))
}

fn unpack_entry<R: io::Read>(
    entry: &mut tar::Entry<'_, R>,
    tree: &mut ForeignUnpacker<'_>,
) -> Result<(), ArchiveError> {
    let mut sparse = SparseRecords::default();
    for record in entry.pax_extensions().map_err(|error| tree.corrupt(error))?.into_iter().flatten().flatten() {
        sparse.add(record.key_bytes(), record.value_bytes()).map_err(|error| tree.corrupt(error))?;
    }
    let path = sparse.name.take().unwrap_or_else(|| entry.path_bytes().into_owned());
    let link = entry.link_name_bytes().map(std::borrow::Cow::into_owned).unwrap_or_default();
    let refused = |what| Err(EntryError::new(&path, EntryProblem::Unsupported(what)).into());
    let size = sparse.size.unwrap_or(entry.size());
    let kind = match entry.header().entry_type() {
        // Before ustar a directory was a file whose name ends in a slash.
        EntryType::Regular if path.ends_with(b"/") => ForeignEntryKind::Directory,
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => ForeignEntryKind::File { size },
        // Some programs give a link the size of its file, and others really write the data.
        EntryType::Symlink | EntryType::Link if size > 0 => return refused("a link with data"),
        EntryType::Directory => ForeignEntryKind::Directory,
        EntryType::Symlink => ForeignEntryKind::Symlink(link),
        EntryType::Link => ForeignEntryKind::HardLink(link),
        EntryType::Fifo => ForeignEntryKind::Fifo,
        EntryType::Char | EntryType::Block => return refused("a device"),
        EntryType::XGlobalHeader => return Ok(()),
        other => match other.as_byte() {
            // A directory of an incremental archive, whose data is a list of its files.
            b'D' => ForeignEntryKind::Directory,
            // The label of a volume.
            b'V' => return Ok(()),
            _ => return refused("of a type unknown to tar"),
        },
    };
    let mut attributes = EntryAttributes::from_mode(entry.header().mode().unwrap_or_default() & 0o7777);
    if let Some(modified) = entry.header().mtime().ok().and_then(|seconds| i64::try_from(seconds).ok()) {
        attributes.modified = modified;
    }
    if sparse.size.is_none() {
        return tree.add_entry(&path, kind, &attributes, entry);
    }
    let mut content = sparse.reader(entry).map_err(|error| tree.corrupt(error))?;
    tree.add_entry(&path, kind, &attributes, &mut content)
}

/// Reads the rest of a tar stream after its first block of zeros, because decoders verify checksums only at the end of
/// the stream.
fn read_end(rest: &mut impl io::Read) -> io::Result<()> {
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        match rest.read(&mut block)? {
            0 => return Ok(()),
            read if block[..read].iter().all(|byte| *byte == 0) => {}
            _ => {
                return Err(invalid_data(
                    "it has data after its end; if archives were joined with `cat`, unpack them and publish the directory",
                ));
            }
        }
    }
}
