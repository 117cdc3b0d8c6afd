//! Child processes: their groups, signals and exit statuses.

use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use rustix::process::{Pid, Signal, getppid, kill_process, kill_process_group};
use tokio::process::{Child, Command};

use super::system::die_with_parent;
pub use super::system::own_executable;

/// Returns `program` unchanged. On Unix, the system itself resolves a relative program against the command's working
/// directory.
pub(crate) fn resolve_program(_: &Path, program: &str) -> PathBuf {
    program.into()
}

/// A shell exits with this value plus the signal's number when a signal has ended its command.
pub(super) const SHELL_SIGNAL_BASE: i32 = 128;

/// A process group: a child process and its descendants, which are killed when this value is dropped.
#[derive(Debug)]
pub struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    /// Starts a command as the leader of a new process group.
    ///
    /// # Errors
    ///
    /// If the program cannot be started.
    pub fn start(command: &mut Command) -> io::Result<(Child, Self)> {
        let child = command.process_group(0).spawn()?;
        let group = Self(pid_of(&child));
        Ok((child, group))
    }

    /// Sends TERM to the whole group.
    pub(crate) fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Gives up the group without killing it, so that its processes keep running.
    pub fn detach(mut self) {
        self.0 = None;
    }

    fn signal(&self, signal: Signal) {
        if let Some(group) = self.0 {
            // A group that has ended needs no signal.
            let _ = kill_process_group(group, signal);
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Whether an exit status shows that the process was ended from outside by HUP, INT, KILL or TERM. Includes a shell
/// whose command was ended by such a signal.
pub(crate) fn was_terminated(status: ExitStatus) -> bool {
    let signal = status.signal().or_else(|| status.code()?.checked_sub(SHELL_SIGNAL_BASE));
    signal.is_some_and(|signal| {
        [Signal::HUP, Signal::INT, Signal::KILL, Signal::TERM].map(Signal::as_raw).contains(&signal)
    })
}

/// Describes an exit status in a phrase such as "ended with status 1".
pub fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("ended with status {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "ended without a status".to_owned(),
    }
}

/// Makes this process exit when its parent does. Fails if the process `parent` is no longer its parent.
///
/// # Errors
///
/// If the parent has already ended.
pub fn exit_with_parent(parent: u32) -> io::Result<()> {
    die_with_parent()?;
    if getppid().and_then(|pid| u32::try_from(pid.as_raw_nonzero().get()).ok()) != Some(parent) {
        return Err(io::Error::other("it has ended"));
    }
    Ok(())
}

/// Replaces this process with another program. Returns only if that fails.
pub fn exec_program(program: &Path, arguments: &[String]) -> io::Error {
    std::process::Command::new(program).args(arguments).exec()
}

/// Asks a process to read its configuration again.
pub fn request_reload(child: &Child) {
    signal(child, Signal::HUP);
}

/// Asks a process to stop.
pub fn request_stop(child: &Child) {
    signal(child, Signal::TERM);
}

fn pid_of(child: &Child) -> Option<Pid> {
    child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw)
}

fn signal(child: &Child, signal: Signal) {
    if let Some(pid) = pid_of(child) {
        // A process that has ended needs no signal.
        let _ = kill_process(pid, signal);
    }
}

/// Returns a reader for an output pipe of a child process: the pipe itself.
#[expect(clippy::unnecessary_wraps, reason = "elsewhere it can fail")]
pub(crate) fn output_reader<T>(pipe: T) -> Option<T> {
    Some(pipe)
}
