//! The init process (PID 1) of a container, or of any other PID namespace.
//!
//! Every orphaned process becomes a child of the init process, which has to reap it: else it stays as a zombie, and
//! looks alive to whoever knows only its pid. The program itself cannot do that: it waits for the commands that it
//! runs, and a reaper would steal their exit statuses. So the init process starts the program as its child, forwards
//! signals, and reaps everything.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, wait};
use tokio::signal::unix::{SignalKind, signal};

use super::process::{SHELL_SIGNAL_BASE, own_executable};
use crate::tasks::spawn;

/// The signals that people and container runtimes send.
const FORWARDED_SIGNALS: [Signal; 7] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2, Signal::WINCH];

/// Runs `program` with the arguments of this process, and returns its exit code. If this process is PID 1, the program
/// runs in a child process.
pub fn run(program: fn(Vec<OsString>) -> u8) -> ExitCode {
    run_child().unwrap_or_else(|| program(std::env::args_os().collect()).into())
}

/// If this process is PID 1, runs the program as a child process and returns its exit code. `None` means that the
/// caller must run the program in this process.
fn run_child() -> Option<ExitCode> {
    if getpid() != Pid::INIT {
        return None;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().ok()?;
    // A container without /proc: the program runs here, and zombies stay.
    runtime.block_on(supervise()).ok()
}

async fn supervise() -> io::Result<ExitCode> {
    let mut child_exits = signal(SignalKind::child())?;
    let mut signals = Vec::new();
    for number in FORWARDED_SIGNALS {
        signals.push((number, signal(SignalKind::from_raw(number.as_raw()))?));
    }
    let mut arguments = std::env::args_os();
    let mut command = Command::new(own_executable());
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    let id = command.spawn()?.id();
    let program = i32::try_from(id).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidData)?;
    for (number, mut received) in signals {
        spawn(async move {
            while received.recv().await.is_some() {
                // A process that has ended needs no signal.
                let _ = kill_process(program, number);
            }
        });
    }
    loop {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == program {
                return Ok(code_of(status));
            }
        }
        child_exits.recv().await;
    }
}

fn code_of(status: WaitStatus) -> ExitCode {
    let code = status.exit_status().or_else(|| Some(SHELL_SIGNAL_BASE + status.terminating_signal()?));
    code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
}
