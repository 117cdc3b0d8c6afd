//! Which releases a process still runs from, whoever started it.
//!
//! Only programs are found. A release from which a process has anything else open cannot be renamed, and so it stays, too.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use updraft_platform_windows::programs;

/// Names of the entries of `directory` that a process uses, each with the id of one that does. An error means that nobody
/// knows.
pub(crate) fn in_use(directory: &Path, _: &Path) -> io::Result<BTreeMap<String, u32>> {
    Ok(running_entries(directory)?.into_iter().collect())
}

/// The entries of `directory` that programs run from, each with the id of a process.
pub(super) fn running_entries(directory: &Path) -> io::Result<Vec<(String, u32)>> {
    let directory = match fs::canonicalize(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        found => found?,
    };
    let programs: Vec<(u32, String)> = programs()?.into_iter().map(|(pid, path)| (pid, normalise(&path))).collect();
    let mut entries = Vec::new();
    for entry in fs::read_dir(&directory)? {
        let name = entry?.file_name();
        // The separator at its end.
        let inside = normalise(&directory.join(&name).join(""));
        let running = programs.iter().filter(|(_, program)| program.starts_with(&inside));
        entries.extend(running.filter_map(|(pid, _)| Some((name.to_str()?.to_owned(), *pid))));
    }
    Ok(entries)
}

/// A path as others may write it, too.
fn normalise(path: &Path) -> String {
    let text = path.to_string_lossy();
    text.strip_prefix(r"\\?\").unwrap_or(&text).to_lowercase()
}
