//! The list of files as bytes.
//!
//! The list is a table, stored by column: all paths, all kinds, and so on. Each column of a new release is nearly that
//! of the old one, and the list is sent as a patch from the old list. The new list has two more columns: where each
//! file comes from, and which old files each image is made from.
//!
//! Example: the files `a` (7 bytes, unchanged) and `b` (9 bytes, changed), and one image that is made from the old `b`.
//!
//! | column | contents |
//! |---|---|
//! | count | 2 |
//! | paths, targets of links | `a`, `b`; two empty ones |
//! | kinds, permissions, times, lengths | each as the difference from the one before: lengths are 7, 2 |
//! | sources | 1 (the same path), 0 (changed) |
//! | images | 1 old file; skip 1, from byte 0 on, 0 bytes left out at its end |

use std::collections::BTreeMap;
use std::io::Read;

use super::join::FileExtent;
use super::{EntryKind, TreeEntry};
use crate::DeltaError;
use crate::header::{read_varint, write_varint};

/// The origin of a new file's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileSource {
    /// The content changed, and is coded in one of the patch's images.
    Changed,
    /// The content equals that of the old file with the same path. Decoding turns this variant into `SameAs`.
    SamePath,
    /// The content equals that of the old entry with this index.
    SameAs(usize),
}

/// The numbers of text columns and of numeric columns, in storage order.
const TEXT_COLUMNS: usize = 2;
const NUMBER_COLUMNS: usize = 4;

fn columns(entry: &TreeEntry) -> ([&str; TEXT_COLUMNS], [u64; NUMBER_COLUMNS]) {
    let (kind, target, length) = match &entry.kind {
        EntryKind::File { length } => (0, "", *length),
        EntryKind::Directory => (1, "", 0),
        EntryKind::Symlink { target } => (2, target.as_str(), 0),
        EntryKind::HardLink { target } => (3, target.as_str(), 0),
    };
    ([&entry.path, target], [kind, entry.mode.into(), entry.modified as u64, length])
}

fn entry(
    [path, target]: [String; TEXT_COLUMNS],
    [kind, mode, modified, length]: [u64; NUMBER_COLUMNS],
) -> Result<TreeEntry, DeltaError> {
    let kind = match kind {
        0 => EntryKind::File { length },
        1 => EntryKind::Directory,
        2 => EntryKind::Symlink { target },
        3 => EntryKind::HardLink { target },
        _ => return Err(DeltaError::Damaged("unknown kind of entry")),
    };
    let mode = mode.try_into().map_err(|_| DeltaError::Damaged("unknown permissions"))?;
    Ok(TreeEntry { path, mode, modified: modified as i64, kind })
}

/// Whether a listing can store `entry`. Texts are NUL-terminated, so they must not contain NUL.
pub(super) fn can_encode(entry: &TreeEntry) -> bool {
    columns(entry).0.iter().all(|text| !text.contains('\0'))
}

/// Encodes a list of entries, column by column. Numbers have a fixed size of 8 bytes, so that a copy from the old list
/// stays aligned with its column.
pub(super) fn write(entries: &[TreeEntry]) -> Vec<u8> {
    let mut bytes = (entries.len() as u64).to_le_bytes().to_vec();
    for column in 0..TEXT_COLUMNS {
        for entry in entries {
            bytes.extend(columns(entry).0[column].as_bytes());
            bytes.push(0);
        }
    }
    for column in 0..NUMBER_COLUMNS {
        // Most files have the time of the one before.
        let mut last = 0;
        for entry in entries {
            let number = columns(entry).1[column];
            bytes.extend(number.wrapping_sub(last).to_le_bytes());
            last = number;
        }
    }
    bytes
}

/// Appends the source of each new file to `bytes`.
pub(super) fn write_sources(sources: &[FileSource], bytes: &mut Vec<u8>) {
    for source in sources {
        let number = match source {
            FileSource::Changed => 0,
            FileSource::SamePath => 1,
            FileSource::SameAs(index) => *index as u64 + 2,
        };
        write_varint(bytes, number);
    }
}

/// Appends to `bytes` the extents of old files that an image is made from. The extents must be in the order of `old`,
/// at most one per file.
pub(super) fn write_extents(extents: &[FileExtent], old: &[TreeEntry], bytes: &mut Vec<u8>) {
    write_varint(bytes, extents.len() as u64);
    let mut next = 0;
    for FileExtent { file, start, length } in extents {
        write_varint(bytes, (file - next) as u64);
        write_varint(bytes, *start);
        // Nearly all are used to their end.
        write_varint(bytes, old_length(old, *file).unwrap_or_default() - start - length);
        next = file + 1;
    }
}

fn old_length(old: &[TreeEntry], index: usize) -> Option<u64> {
    match old.get(index)?.kind {
        EntryKind::File { length } => Some(length),
        _ => None,
    }
}

const NO_SUCH_FILE: DeltaError = DeltaError::Damaged("it names an old file that does not exist");

/// Decodes the tree entries at the start of `bytes`, and advances `bytes` past them.
pub(super) fn read_entries(bytes: &mut &[u8]) -> Result<Vec<TreeEntry>, DeltaError> {
    const TOO_SHORT: DeltaError = DeltaError::Damaged("the list of files is too short");
    let mut count = [0; 8];
    bytes.read_exact(&mut count)?;
    // An entry has at least two zeros and four numbers.
    let count = usize::try_from(u64::from_le_bytes(count)).ok().filter(|&count| count <= bytes.len() / 34);
    let count = count.ok_or(TOO_SHORT)?;
    let mut texts = vec![<[String; TEXT_COLUMNS]>::default(); count];
    for column in 0..TEXT_COLUMNS {
        for row in &mut texts {
            let end = bytes.iter().position(|&byte| byte == 0).ok_or(TOO_SHORT)?;
            let text = std::str::from_utf8(&bytes[..end]).map_err(|_| DeltaError::Damaged("a path is not UTF-8"))?;
            text.clone_into(&mut row[column]);
            *bytes = &bytes[end + 1..];
        }
    }
    let mut numbers = vec![[0; NUMBER_COLUMNS]; count];
    for column in 0..NUMBER_COLUMNS {
        let mut last = 0u64;
        for row in &mut numbers {
            let (number, rest) = bytes.split_first_chunk().ok_or(TOO_SHORT)?;
            last = last.wrapping_add(u64::from_le_bytes(*number));
            row[column] = last;
            *bytes = rest;
        }
    }
    texts.into_iter().zip(numbers).map(|(texts, numbers)| entry(texts, numbers)).collect()
}

/// Decodes the `FileSource` of each new file. Fails if a file is listed as identical to an old file that does not exist
/// or has another length.
pub(super) fn read_sources(
    bytes: &mut &[u8],
    entries: &[TreeEntry],
    old: &[TreeEntry],
) -> Result<Vec<FileSource>, DeltaError> {
    let old_files = old.iter().enumerate().filter(|(_, entry)| matches!(entry.kind, EntryKind::File { .. }));
    let by_path: BTreeMap<&str, usize> = old_files.map(|(index, entry)| (entry.path.as_str(), index)).collect();
    let mut sources = Vec::new();
    for entry in entries {
        let EntryKind::File { length } = entry.kind else { continue };
        let same_as = match read_varint(bytes)? {
            0 => {
                sources.push(FileSource::Changed);
                continue;
            }
            1 => by_path.get(entry.path.as_str()).copied(),
            index => usize::try_from(index - 2).ok(),
        };
        let same_as = same_as.filter(|&index| old_length(old, index) == Some(length)).ok_or(NO_SUCH_FILE)?;
        sources.push(FileSource::SameAs(same_as));
    }
    Ok(sources)
}

/// Reads the extents of old files that the next image is made from. The result has at most one extent per old file.
pub(super) fn read_extents(bytes: &mut &[u8], old: &[TreeEntry]) -> Result<Vec<FileExtent>, DeltaError> {
    let mut extents = Vec::new();
    let mut next = 0usize;
    for _ in 0..read_varint(bytes)? {
        let skipped = read_varint(bytes)?;
        let start = read_varint(bytes)?;
        let unused = read_varint(bytes)?;
        let file = usize::try_from(skipped).ok().and_then(|skipped| next.checked_add(skipped)).ok_or(NO_SUCH_FILE)?;
        let length = old_length(old, file).and_then(|length| length.checked_sub(start)?.checked_sub(unused));
        extents.push(FileExtent { file, start, length: length.ok_or(NO_SUCH_FILE)? });
        next = file + 1;
    }
    Ok(extents)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn old() -> Vec<TreeEntry> {
        let entry = |path: &str, kind| TreeEntry { path: path.into(), mode: 0o644, modified: 1_700_000_000, kind };
        vec![
            entry("a", EntryKind::File { length: 7 }),
            entry("b", EntryKind::Directory),
            entry("b/c", EntryKind::File { length: 9 }),
            entry("d", EntryKind::Symlink { target: "a".into() }),
        ]
    }

    type Listing = (Vec<TreeEntry>, Vec<FileSource>, Vec<FileExtent>);

    fn read(mut bytes: &[u8]) -> Result<Listing, DeltaError> {
        let entries = read_entries(&mut bytes)?;
        let sources = read_sources(&mut bytes, &entries, &old())?;
        Ok((entries, sources, read_extents(&mut bytes, &old())?))
    }

    fn listing() -> (Vec<u8>, Vec<FileExtent>) {
        let extents = vec![FileExtent { file: 0, start: 2, length: 5 }, FileExtent { file: 2, start: 0, length: 4 }];
        let mut bytes = write(&old());
        write_sources(&[FileSource::SamePath, FileSource::Changed], &mut bytes);
        write_extents(&extents, &old(), &mut bytes);
        (bytes, extents)
    }

    #[test]
    fn a_list_comes_back() {
        let (bytes, extents) = listing();
        assert_eq!(
            read(&bytes).expect("a valid list"),
            (old(), vec![FileSource::SameAs(0), FileSource::Changed], extents)
        );
    }

    /// Each byte changed in each way, and each shorter list. What is read exists in the old list.
    #[test]
    fn a_damaged_list_names_nothing_that_does_not_exist() {
        let (bytes, _) = listing();
        for at in 0..bytes.len() {
            assert!(read(&bytes[..at]).is_err(), "{at} bytes are not a whole list");
            for change in 1..=255 {
                let mut bytes = bytes.clone();
                bytes[at] ^= change;
                let Ok((entries, sources, extents)) = read(&bytes) else { continue };
                assert!(entries.len() <= bytes.len() && sources.len() <= entries.len());
                for FileExtent { file, start, length } in extents {
                    assert!(old_length(&old(), file).is_some_and(|whole| start + length <= whole));
                }
            }
        }
    }
}
