//! Zip archives.

use std::cell::Cell;
use std::fs::File;
use std::io::{BufReader, Read};

use updraft_archive::entry::MAX_TARGET_BYTES;
use updraft_archive::{ArchiveError, EntryAttributes, EntryError, EntryProblem};
use updraft_protocol::time::UtcTime;
use zip::read::ZipFile;
use zip::result::ZipError;
use zip::{ExtraField, System, ZipArchive};

use super::{BoundedReader, ForeignEntryKind, ForeignUnpacker, MAX_INDEX_BYTES};

const TYPE_MASK: u32 = 0o170_000;

pub(super) fn read(file: &File, tree: &mut ForeignUnpacker<'_>) -> Result<(), ArchiveError> {
    let left = Cell::new(MAX_INDEX_BYTES);
    let source = BoundedReader { inner: BufReader::new(file), left: &left };
    let mut archive = ZipArchive::new(source).map_err(|error| archive_error(tree, error))?;
    left.set(u64::MAX);
    for index in 0..archive.len() {
        let mut file = archive.by_index(index).map_err(|error| archive_error(tree, error))?;
        unpack_entry(&mut file, tree)?;
    }
    Ok(())
}

fn unpack_entry<R: Read>(file: &mut ZipFile<'_, R>, tree: &mut ForeignUnpacker<'_>) -> Result<(), ArchiveError> {
    let name = name_of(file);
    let mode = mode_of(file);
    let refused = |what| Err(EntryError::new(&name, EntryProblem::Unsupported(what)).into());
    let kind = match mode & TYPE_MASK {
        0o040_000 => ForeignEntryKind::Directory,
        _ if name.ends_with(b"/") => ForeignEntryKind::Directory,
        0o120_000 => {
            // One byte more than is allowed, so that what is too long is refused.
            let most = MAX_TARGET_BYTES as u64 + 1;
            let mut target = Vec::new();
            file.take(most).read_to_end(&mut target).map_err(|error| tree.corrupt(error))?;
            ForeignEntryKind::Symlink(target)
        }
        0o010_000 | 0o140_000 => ForeignEntryKind::Fifo,
        0o020_000 | 0o060_000 => return refused("a device"),
        _ => ForeignEntryKind::File { size: file.size() },
    };
    let mut attributes = EntryAttributes::from_mode(mode & 0o7777);
    attributes.modified = time_of(file).unwrap_or(attributes.modified);
    tree.add_entry(&name, kind, &attributes, file)
}

/// Returns the path of a zip entry as `unzip` decodes it. Paths from Windows are in an old code page, and some use
/// backslashes as separators.
fn name_of<R: Read>(file: &ZipFile<'_, R>) -> Vec<u8> {
    match file.name() {
        Ok(name) if file.system() != System::Unix && name.contains('/') => name.as_bytes().to_vec(),
        Ok(name) if file.system() != System::Unix => name.replace('\\', "/").into_bytes(),
        _ => file.name_raw().to_vec(),
    }
}

/// Returns the Unix mode of a zip entry, including the setuid, setgid and sticky bits, which the `zip` crate hides.
fn mode_of<R: Read>(file: &ZipFile<'_, R>) -> u32 {
    let special = if file.system() == System::Dos { 0 } else { (file.external_attributes() >> 16) & 0o7000 };
    let mode = file.unix_mode().unwrap_or(0o644) | special;
    // Maven writes -1 for a mode that it does not know. That must not make a setuid program.
    if mode & TYPE_MASK == TYPE_MASK { 0o644 } else { mode }
}

/// Returns the modification time of a zip entry, in seconds since 1970. Prefers the UTC time that Info-ZIP adds. The
/// fallback is the entry's ordinary date, which has no time zone and is read as UTC so that every machine gets the same
/// result.
fn time_of<R: Read>(file: &ZipFile<'_, R>) -> Option<i64> {
    let in_utc = file.extra_data_fields().find_map(|field| match field {
        ExtraField::ExtendedTimestamp(times) => times.mod_time().map(|seconds| i64::from(seconds.cast_signed())),
        _ => None,
    });
    let dated = || {
        let date = file.last_modified()?;
        let year = date.year();
        let month = date.month();
        let day = date.day();
        let text = format!("{year}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z", date.hour(), date.minute(), date.second());
        text.parse::<UtcTime>().ok().map(UtcTime::unix)
    };
    in_utc.or_else(dated)
}

fn archive_error(tree: &ForeignUnpacker<'_>, error: ZipError) -> ArchiveError {
    match error {
        ZipError::Io(error) => tree.corrupt(error),
        error @ (ZipError::UnsupportedArchive(_) | ZipError::CompressionMethodNotSupported(_)) => {
            tree.unsupported(format!("{error}; unpack it and publish the directory"))
        }
        error => ArchiveError::Corrupt { path: tree.archive.into(), detail: error.to_string() },
    }
}
