//! Detection of releases from which any process still runs.
//!
//! Only executables are detected. A release with any other open file cannot be renamed, so it is kept, too.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use updraft_platform_windows::programs;

/// Maps the name of each entry of `directory` from which a program runs to that program's process id. On an error, the
/// caller must assume that every entry is in use.
///
/// # Errors
///
/// If the directory or the processes cannot be inspected.
pub fn in_use(directory: &Path, _: &Path) -> io::Result<BTreeMap<String, u32>> {
    Ok(running_entries(directory)?.into_iter().collect())
}

/// Lists the entries of `directory` that contain a running executable, each as its name and the process id.
pub(super) fn running_entries(directory: &Path) -> io::Result<Vec<(String, u32)>> {
    let directory = match fs::canonicalize(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        found => found?,
    };
    let programs: Vec<(u32, String)> = programs()?.into_iter().map(|(pid, path)| (pid, normalise(&path))).collect();
    let mut entries = Vec::new();
    for entry in fs::read_dir(&directory)? {
        let name = entry?.file_name();
        // Joining an empty name adds a trailing separator.
        let inside = normalise(&directory.join(&name).join(""));
        let running = programs.iter().filter(|(_, program)| program.starts_with(&inside));
        entries.extend(running.filter_map(|(pid, _)| Some((name.to_str()?.to_owned(), *pid))));
    }
    Ok(entries)
}

/// Normalises a path for comparison: lower case, without the verbatim prefix.
fn normalise(path: &Path) -> String {
    let text = path.to_string_lossy();
    text.strip_prefix(r"\\?\").unwrap_or(&text).to_lowercase()
}
