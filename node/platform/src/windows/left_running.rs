//! Processes that `activate` left running.

use std::path::Path;

use super::in_use::running_entries;

/// A running process whose executable lies in an install directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningProcess {
    pub pid: u32,
    /// The name of the directory in `releases/` that contains the process's executable, if any.
    pub tree: Option<String>,
}

/// Lists the processes, except this one, whose executable is in a release in the install directory `root`. Unlike on
/// Unix, their environment is not checked, because it cannot be read on Windows.
pub fn left_running(root: &Path, _: &str) -> Vec<RunningProcess> {
    let entries = running_entries(&root.join("releases")).unwrap_or_default();
    let others = entries.into_iter().filter(|(_, pid)| *pid != std::process::id());
    others.map(|(tree, pid)| RunningProcess { pid, tree: Some(tree) }).collect()
}
