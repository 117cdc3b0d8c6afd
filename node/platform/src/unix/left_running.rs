//! Finds the processes that `activate` left running: by an environment variable that they inherit, or by their
//! executable.
//!
//! A process that has ended and was not waited for (a zombie) has neither. Processes of other users are seen
//! by root only.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use super::in_use::{PROC, entry_of, read_bounded, stat_field};

/// Maximum number of attempts to read a process's environment, which appears empty for a moment during an `exec`.
const MAX_TRIES: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(2);
/// Number of fields in `/proc/PID/stat` between the process's name and its parent.
const FIELDS_BEFORE_PARENT: usize = 1;

/// A process that was started for an install directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningProcess {
    pub pid: u32,
    /// The name of the directory in `releases/` that contains the process's executable, if any.
    pub tree: Option<String>,
}

/// Lists the processes that were started for the install directory `root` and still run. `variable` is the
/// environment variable that names the directory.
///
/// The calling process and its descendants do not count. They belong to a command that has not ended, such as a health
/// check, whereas a program that a command has left running is an orphan.
pub fn left_running(root: &Path, variable: &str) -> Vec<RunningProcess> {
    let mark = [variable.as_bytes(), b"=", root.as_os_str().as_bytes()].concat();
    let releases = fs::canonicalize(root.join("releases")).ok();
    let inspect = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let executable = || fs::read_link(entry.path().join("exe")).ok();
        let program = executable()?;
        let tree = releases.as_ref().and_then(|releases| entry_of(releases, &program));
        let is_marked = || environment(&entry.path()).split(|byte| *byte == 0).any(|variable| variable == mark);
        // The executable is read again, because a check that ends meanwhile would look like an orphan.
        let is_left = (tree.is_some() || is_marked()) && !is_in_own_process_tree(pid) && executable().is_some();
        is_left.then_some(RunningProcess { pid, tree })
    };
    fs::read_dir(PROC).into_iter().flatten().flatten().filter_map(inspect).collect()
}

/// Whether `pid` is the calling process or one of its descendants.
fn is_in_own_process_tree(pid: u32) -> bool {
    let parent = |pid: &u64| stat_field(&Path::new(PROC).join(pid.to_string()), FIELDS_BEFORE_PARENT);
    std::iter::successors(Some(pid.into()), parent).any(|pid| pid == u64::from(std::process::id()))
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
    use std::io::{BufRead as _, BufReader};
    use std::process::{Child, Command, Stdio};

    use rustix::process::{Pid, Signal, kill_process};
    use updraft_test_support::{start, until};

    use super::*;

    const VARIABLE: &str = "TEST_DIRECTORY";

    /// Waits until this is what runs: `/proc` shows the program and the variables of a process a moment after it was
    /// started.
    fn until_running(root: &Path, expected: &RunningProcess) {
        until("the start of a program", || {
            (left_running(root, VARIABLE) == std::slice::from_ref(expected)).then_some(())
        });
    }

    /// Runs `script` with `root` as its install directory and first argument. Returns the shell, and the pid that the
    /// script prints.
    fn shell(script: &str, root: &Path) -> (Child, Pid) {
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh"]).arg(root).env(VARIABLE, root).current_dir("/");
        let mut shell = start(command.stdout(Stdio::piped()).stderr(Stdio::null())).expect("it starts");
        let line = BufReader::new(shell.stdout.take().expect("piped")).lines().next().expect("a line");
        (shell, line.expect("text").parse().ok().and_then(Pid::from_raw).expect("a pid"))
    }

    fn running(pid: Pid, tree: Option<&str>) -> RunningProcess {
        RunningProcess { pid: pid.as_raw_pid().cast_unsigned(), tree: tree.map(str::to_owned) }
    }

    #[test]
    fn a_process_names_the_release_that_it_runs() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let script = r#"r="$1/releases/1.0.0-aa"; mkdir -p "$r"; cp /bin/sleep "$r"; env -i "$r/sleep" 600 & echo $!"#;
        let (mut shell, pid) = shell(script, scratch.path());
        shell.wait().expect("it ends");
        until_running(scratch.path(), &running(pid, Some("1.0.0-aa")));
        kill_process(pid, Signal::KILL).expect("it runs");
    }

    #[test]
    fn a_process_counts_from_the_end_of_its_command_until_its_own_end() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let root = scratch.path();
        let (mut shell, pid) = shell("sleep 600 & echo $!; wait", root);
        assert_eq!(left_running(root, VARIABLE), [], "a health check is not the program");
        shell.kill().expect("it runs");
        shell.wait().expect("it was killed");
        until_running(root, &running(pid, None));
        assert_eq!(left_running(&root.join("other"), VARIABLE), []);
        kill_process(pid, Signal::KILL).expect("it runs");
        until("its end", || left_running(root, VARIABLE).is_empty().then_some(()));
    }

    #[test]
    fn a_process_is_found_until_it_ends_though_nobody_waited_for_it() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let root = scratch.path();
        // The parent lacks the variable, and never waits for its child.
        let (mut shell, pid) = shell("(sleep 600 & echo $!; exec env -i sleep 600) &", root);
        shell.wait().expect("it ends");
        until_running(root, &running(pid, None));
        let process = Path::new(PROC).join(pid.as_raw_pid().to_string());
        let parent = stat_field(&process, FIELDS_BEFORE_PARENT).and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
        kill_process(pid, Signal::KILL).expect("it runs");
        until("a zombie", || fs::read_to_string(process.join("stat")).ok().filter(|stat| stat.contains(") Z ")));
        assert_eq!(left_running(root, VARIABLE), []);
        kill_process(parent.expect("it has one"), Signal::KILL).expect("it runs");
    }
}
