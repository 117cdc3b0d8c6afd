//! The text of a link's target. The node names targets relative to the link, with `/`, and Windows gets full paths: it
//! does not resolve `/` in a link, and behind a junction it resolves `..` from the path that was opened.

use std::io;
use std::path::{Path, PathBuf};

/// Returns the full path that a link in `directory` must store to lead to the relative `target`.
///
/// # Errors
///
/// Fails if `directory` is relative and the working directory is unknown.
pub fn absolute_target(directory: &Path, target: &Path) -> io::Result<PathBuf> {
    std::path::absolute(directory.join(target))
}

/// The reverse of [`absolute_target`]. Returns a `target` on another drive as it is.
pub fn relative_target(directory: &Path, target: &Path) -> String {
    // Windows keeps the prefix of a verbatim path only if the path is long.
    let plain = |path: &Path| PathBuf::from(path.to_string_lossy().trim_start_matches(r"\\?\"));
    let directory = plain(directory);
    let target = plain(target);
    if !target.is_absolute() {
        return target.to_string_lossy().replace('\\', "/");
    }
    let mut ancestors = directory.ancestors().enumerate();
    let (up, down) =
        ancestors.find_map(|(up, shared)| Some((up, target.strip_prefix(shared).ok()?))).unwrap_or((0, &target));
    "../".repeat(up) + &down.to_string_lossy().replace('\\', "/")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: &str = "../../../shared/conf/app.ini";

    #[test]
    fn a_shared_file_is_linked_by_its_full_path_with_backslashes() {
        for prefix in ["", r"\\?\"] {
            let directory = format!(r"{prefix}C:\Apps\Editor\releases\1\conf");
            let target = absolute_target(Path::new(&directory), Path::new(TARGET)).expect("absolute");
            assert_eq!(target.as_os_str(), &*format!(r"{prefix}C:\Apps\Editor\shared\conf\app.ini"));
        }
    }

    #[test]
    fn a_stored_target_reads_back_as_it_was_given() {
        let directory = Path::new(r"\\?\C:\Apps\Editor\releases\1\conf");
        for stored in [r"C:\Apps\Editor\shared\conf\app.ini", r"\\?\C:\Apps\Editor\shared\conf\app.ini", TARGET] {
            assert_eq!(relative_target(directory, Path::new(stored)), TARGET, "{stored}");
        }
        assert_eq!(relative_target(directory, Path::new(r"D:\other")), "D:/other");
    }
}
