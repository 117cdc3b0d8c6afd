//! Creates and lists the subdirectories of an install directory.

use std::fs;
use std::io;
use std::path::Path;

use updraft_platform::atomic;
use updraft_platform::file::FileStat;

use super::InstallError;

/// Creates `path` and its missing parents, and syncs them to disk. Directories that already exist are not synced.
pub(super) fn make_dirs(path: &Path) -> io::Result<()> {
    if path.is_dir() { Ok(()) } else { atomic::make_dirs(path) }
}

/// The names of the subdirectories of `directory`, the newest first. Sorted by ctime, which shows when a subdirectory
/// was moved there. The modification time does not, because it comes from the release's archive.
pub(super) fn newest_first(directory: &Path) -> Result<Vec<String>, InstallError> {
    let with_ctime = |name: String| Some((FileStat::at(&directory.join(&name)).ok()?.changed_ns, name));
    let mut aged: Vec<_> = directories(directory)?.into_iter().filter_map(with_ctime).collect();
    aged.sort();
    Ok(aged.into_iter().rev().map(|(_, name)| name).collect())
}

/// The names of the subdirectories of `directory`, which need not exist. Names that are not UTF-8 are ignored.
pub(super) fn directories(directory: &Path) -> Result<Vec<String>, InstallError> {
    entries_of_type(directory, fs::FileType::is_dir)
}

/// The names of the entries of one file type in `directory`; none if it is missing.
pub(super) fn entries_of_type(
    directory: &Path,
    is_kind: fn(&fs::FileType) -> bool,
) -> Result<Vec<String>, InstallError> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(InstallError::io("read", directory)(error)),
    };
    let name =
        |entry: fs::DirEntry| Ok(is_kind(&entry.file_type()?).then(|| entry.file_name().into_string().ok()).flatten());
    let names: io::Result<Vec<Option<String>>> = entries.map(|entry| entry.and_then(name)).collect();
    Ok(names.map_err(InstallError::io("read", directory))?.into_iter().flatten().collect())
}
