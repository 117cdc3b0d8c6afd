//! Processes that this one starts, and what ends with what.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use tokio::process::{Child, Command};
use updraft_platform_windows::{JobObject, terminate, wait_for_exit};

use super::entry_point::reload_event;

/// What `winerror.h` says of a program that others have open, and do not share.
const ERROR_SHARING_VIOLATION: i32 = 32;
/// How a process ends that somebody ended by Ctrl-C.
const STATUS_CONTROL_C_EXIT: u32 = 0xC000_013A;

/// What is running here.
pub(crate) fn own_executable() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| "updraft".into())
}

/// Where the program of a command is that runs in `directory`. Windows looks for `./program` in this process's own.
pub(crate) fn resolve_program(directory: &Path, program: &str) -> PathBuf {
    let is_name = Path::new(program).components().count() == 1 && !program.starts_with('.');
    if is_name { program.into() } else { directory.join(program) }
}

/// A process and all that it starts. They are killed when this is dropped.
#[derive(Debug)]
pub(crate) struct ProcessGroup(Option<JobObject>);

impl ProcessGroup {
    /// Starts a command as the first of a group of its own. It is busy while a virus scanner looks at it.
    pub(crate) fn start(command: &mut Command) -> io::Result<(Child, Self)> {
        let child = command.spawn().map_err(|error| match error.raw_os_error() {
            Some(ERROR_SHARING_VIOLATION) => io::ErrorKind::ExecutableFileBusy.into(),
            _ => error,
        })?;
        // One that has ended already has no group.
        let group = Self(JobObject::of(&child).ok());
        Ok((child, group))
    }

    /// Nobody can ask a process without a window to stop.
    pub(crate) fn terminate(&self) {
        self.kill();
    }

    pub(crate) fn kill(&self) {
        if let Some(job) = &self.0 {
            job.kill();
        }
    }

    /// Leaves them running: they are their own affair.
    pub(crate) fn detach(mut self) {
        self.0 = None;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Whether somebody else ended a process.
pub(crate) fn was_terminated(status: ExitStatus) -> bool {
    status.code().is_some_and(|code| code.cast_unsigned() == STATUS_CONTROL_C_EXIT)
}

/// How a process ended, as the end of a sentence.
pub(crate) fn describe_exit(status: ExitStatus) -> String {
    match status.code().unwrap_or_default() {
        code if code < 0 => format!("crashed with status {code:#x}"),
        code => format!("ended with status {code}"),
    }
}

/// From now on this process ends when `parent` does, which started it.
pub(crate) fn exit_with_parent(parent: u32) -> io::Result<()> {
    std::thread::Builder::new().spawn(move || {
        // One that is gone already is an error.
        let _ = wait_for_exit(parent);
        std::process::exit(1);
    })?;
    Ok(())
}

/// Runs another program in the place of this one, which waits for its end. Returns only where that fails.
pub(crate) fn exec_program(program: &Path, arguments: &[String]) -> io::Error {
    let run = || -> io::Result<i32> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut child = Command::new(program).args(arguments).spawn()?;
            let job = JobObject::of(&child)?;
            job.kill_on_close()?;
            Ok(child.wait().await?.code().unwrap_or(1))
        })
    };
    match run() {
        Ok(code) => std::process::exit(code),
        Err(error) => error,
    }
}

/// Asks the node of this service to read its configuration again.
pub(crate) fn request_reload(_: &Child) {
    // One that does not listen yet reads it anyway.
    let _ = reload_event(&std::process::id().to_string()).and_then(|event| event.signal());
}

/// Ends a process: whatever a node does bears that.
pub(crate) fn request_stop(child: &Child) {
    if let Some(id) = child.id() {
        // One that has ended needs no end.
        let _ = terminate(id);
    }
}
