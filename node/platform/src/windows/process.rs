//! Child processes, and how their lifetime is tied to this process.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::windows::io::AsHandle;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use bytes::Bytes;
use tokio::io::AsyncRead;
use tokio::process::{Child, Command};
use tokio_util::io::StreamReader;
use updraft_platform_windows::{JobObject, terminate, wait_for_exit};

use super::launcher_pipe::{self, LauncherRequest};
use super::owner::require_trusted;

/// Code of `winerror.h` for a program that another process has open and does not share.
const ERROR_SHARING_VIOLATION: i32 = 32;
/// Exit status of a process that was ended by Ctrl-C.
const STATUS_CONTROL_C_EXIT: u32 = 0xC000_013A;

/// The path of the running executable.
pub fn own_executable() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| "updraft".into())
}

/// Resolves a relative `program` against `directory`, the command's working directory. Windows would otherwise resolve
/// it against this process's working directory.
pub(crate) fn resolve_program(directory: &Path, program: &str) -> PathBuf {
    let is_name = Path::new(program).components().count() == 1 && !program.starts_with('.');
    if is_name { program.into() } else { directory.join(program) }
}

/// A process and its descendants, which are killed when this value is dropped.
#[derive(Debug)]
pub struct ProcessGroup(Option<JobObject>);

impl ProcessGroup {
    /// Starts a command in a new group. Fails with `ExecutableFileBusy` while a virus scanner holds the program, and
    /// if another user can change the working directory, from which programs and libraries are loaded.
    ///
    /// # Errors
    ///
    /// If the program cannot be started.
    pub fn start(command: &mut Command) -> io::Result<(Child, Self)> {
        command.as_std().get_current_dir().map_or(Ok(()), require_trusted)?;
        let child = command.spawn().map_err(|error| match error.raw_os_error() {
            Some(ERROR_SHARING_VIOLATION) => io::ErrorKind::ExecutableFileBusy.into(),
            _ => error,
        })?;
        // A process that has exited already gets no job object.
        let group = Self(JobObject::of(&child).ok());
        Ok((child, group))
    }

    /// Kills the processes: Windows has no graceful stop for a process without a window.
    pub(crate) fn terminate(&self) {
        self.kill();
    }

    pub fn kill(&self) {
        if let Some(job) = &self.0 {
            job.kill();
        }
    }

    /// Detaches the processes, which keep running.
    pub fn detach(mut self) {
        self.0 = None;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns a reader for an output pipe of a child process. A process that the child leaves running keeps the pipe open,
/// and a read cannot be cancelled. So a thread of its own reads: a runtime that stops would wait for one of tokio's.
pub(crate) fn output_reader(pipe: impl AsHandle) -> Option<impl AsyncRead + Unpin> {
    let mut pipe = File::from(pipe.as_handle().try_clone_to_owned().ok()?);
    let (sender, mut receiver) = tokio::sync::mpsc::channel::<io::Result<Bytes>>(1);
    let relay = move || {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = pipe.read(&mut buffer)
            && sender.blocking_send(Ok(Bytes::copy_from_slice(&buffer[..count]))).is_ok()
        {}
    };
    std::thread::Builder::new().spawn(relay).ok()?;
    Some(StreamReader::new(futures::stream::poll_fn(move |context| receiver.poll_recv(context))))
}

/// Whether a process was ended from outside, by Ctrl-C.
pub(crate) fn was_terminated(status: ExitStatus) -> bool {
    status.code().is_some_and(|code| code.cast_unsigned() == STATUS_CONTROL_C_EXIT)
}

/// Describes an exit status in a phrase such as "ended with status 1".
pub fn describe_exit(status: ExitStatus) -> String {
    match status.code().unwrap_or_default() {
        code if code < 0 => format!("crashed with status {code:#x}"),
        code => format!("ended with status {code}"),
    }
}

/// Makes this process exit when its `parent` does.
///
/// # Errors
///
/// If the parent has already ended.
pub fn exit_with_parent(parent: u32) -> io::Result<()> {
    std::thread::Builder::new().spawn(move || {
        // The wait fails if the parent has exited already.
        let _ = wait_for_exit(parent);
        std::process::exit(1);
    })?;
    Ok(())
}

/// Emulates `exec`: runs a program, waits for it and exits with its code. Returns only on failure.
pub fn exec_program(program: &Path, arguments: &[String]) -> io::Error {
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

/// Signals the node of this service to reload its configuration.
pub fn request_reload(_: &Child) {
    // A node that is not listening yet reads the configuration anyway.
    launcher_pipe::send(LauncherRequest::Reload);
}

/// Asks the node of this service to stop. Kills a node that does not listen, which is safe at any moment.
pub fn request_stop(child: &Child) {
    if let Some(id) = child.id()
        && !launcher_pipe::send(LauncherRequest::Stop)
    {
        // A failure means that the process has exited already.
        let _ = terminate(id);
    }
}
