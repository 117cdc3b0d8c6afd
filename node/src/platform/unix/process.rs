//! Child processes: their groups, signals and exit statuses.

use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use rustix::process::{Pid, Signal, getppid, kill_process, kill_process_group};
use tokio::process::{Child, Command};

use super::system::die_with_parent;
pub(crate) use super::system::own_executable;

/// The program of a command that runs in `directory`. On Unix the system resolves it by itself.
pub(crate) fn resolve_program(_: &Path, program: &str) -> PathBuf {
    program.into()
}

/// A shell exits with this plus the number of the signal that ended its command.
pub(super) const SHELL_SIGNAL_BASE: i32 = 128;

/// A process and all that it starts. They are killed when this is dropped.
#[derive(Debug)]
pub(crate) struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    /// Starts a command as the first of a group of its own.
    pub(crate) fn start(command: &mut Command) -> io::Result<(Child, Self)> {
        let child = command.process_group(0).spawn()?;
        let group = Self(pid_of(&child));
        Ok((child, group))
    }

    /// Sends TERM to the whole group.
    pub(crate) fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    pub(crate) fn kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Leaves the processes running when this is dropped.
    pub(crate) fn detach(mut self) {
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

/// Whether somebody else ended a process, by a signal to it or to what its shell ran.
pub(crate) fn was_terminated(status: ExitStatus) -> bool {
    let signal = status.signal().or_else(|| status.code()?.checked_sub(SHELL_SIGNAL_BASE));
    signal.is_some_and(|signal| {
        [Signal::HUP, Signal::INT, Signal::KILL, Signal::TERM].map(Signal::as_raw).contains(&signal)
    })
}

/// Describes an exit status, as the end of a sentence.
pub(crate) fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("ended with status {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "ended without a status".to_owned(),
    }
}

/// From now on this process ends when `parent` does, which started it.
pub(crate) fn exit_with_parent(parent: u32) -> io::Result<()> {
    die_with_parent()?;
    if getppid().and_then(|pid| u32::try_from(pid.as_raw_nonzero().get()).ok()) != Some(parent) {
        return Err(io::Error::other("it has ended"));
    }
    Ok(())
}

/// Replaces this process with another program. Returns only if that fails.
pub(crate) fn exec_program(program: &Path, arguments: &[String]) -> io::Error {
    std::process::Command::new(program).args(arguments).exec()
}

/// Asks a process to read its configuration again.
pub(crate) fn request_reload(child: &Child) {
    signal(child, Signal::HUP);
}

/// Asks a process to stop.
pub(crate) fn request_stop(child: &Child) {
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
