//! Finds the processes that `activate` left running: by an environment variable that they inherit, or by their
//! executable.
//!
//! A process that has ended and was not waited for (a zombie) has neither. Processes of other users are seen
//! by root only.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use super::in_use::{PROC, entry_of, read_bounded};

/// Maximum number of attempts to read a process's environment, which appears empty for a moment during an `exec`.
const MAX_TRIES: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(2);

/// A process that was started for an install directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RunningProcess {
    pub pid: u32,
    /// The name of the directory in `releases/` that contains the process's executable, if any.
    pub tree: Option<String>,
}

/// Lists the processes that were started for the install directory `root` and still run, except the calling process.
/// `variable` is the environment variable that names the directory.
pub(crate) fn left_running(root: &Path, variable: &str) -> Vec<RunningProcess> {
    let mark = [variable.as_bytes(), b"=", root.as_os_str().as_bytes()].concat();
    let releases = fs::canonicalize(root.join("releases")).ok();
    let inspect = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok().filter(|pid| *pid != std::process::id())?;
        let program = fs::read_link(entry.path().join("exe")).ok()?;
        let tree = releases.as_ref().and_then(|releases| entry_of(releases, &program));
        let is_marked = || environment(&entry.path()).split(|byte| *byte == 0).any(|variable| variable == mark);
        (tree.is_some() || is_marked()).then_some(RunningProcess { pid, tree })
    };
    fs::read_dir(PROC).into_iter().flatten().flatten().filter_map(inspect).collect()
}

/// Reads the environment of a process, given its directory in `/proc`. Retries if the result is empty, as it is for a
/// moment during an `exec`.
fn environment(process: &Path) -> Vec<u8> {
    for _ in 0..MAX_TRIES {
        let found = read_bounded(&process.join("environ")).unwrap_or_default();
        if !found.is_empty() {
            return found;
        }
        std::thread::sleep(RETRY_DELAY);
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    use updraft_test_support::{start, until};

    const VARIABLE: &str = "TEST_DIRECTORY";

    /// Waits until this is what runs: `/proc` shows the program and the variables of a process a moment after it was
    /// started.
    fn until_running(root: &Path, expected: &RunningProcess) {
        until("the start of a program", || {
            (left_running(root, VARIABLE) == std::slice::from_ref(expected)).then_some(())
        });
    }

    #[test]
    fn a_process_names_the_release_that_it_runs() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let program = scratch.path().join("releases/1.0.0-aa/sleep");
        fs::create_dir_all(program.parent().expect("it has one")).expect("writable");
        fs::copy("/bin/sleep", &program).expect("a program");
        let mut process = start(Command::new(&program).arg("600").current_dir("/")).expect("it starts");
        until_running(scratch.path(), &RunningProcess { pid: process.id(), tree: Some("1.0.0-aa".to_owned()) });
        process.kill().expect("it runs");
        process.wait().expect("it was killed");
    }

    #[test]
    fn a_process_is_found_until_it_ends_though_nobody_waited_for_it() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let root = scratch.path();
        assert_eq!(left_running(root, VARIABLE), []);
        let mut process =
            Command::new("sleep").arg("600").env(VARIABLE, root).current_dir("/").spawn().expect("it starts");
        until_running(root, &RunningProcess { pid: process.id(), tree: None });
        assert_eq!(left_running(&root.join("other"), VARIABLE), []);
        process.kill().expect("it runs");
        let ended =
            || fs::read_to_string(format!("/proc/{}/stat", process.id())).is_ok_and(|stat| stat.contains(") Z "));
        while !ended() {
            std::thread::yield_now();
        }
        assert_eq!(left_running(root, VARIABLE), []);
        process.wait().expect("it was killed");
    }
}
