//! The one way to run another program to its end: always with a timeout, and with bounded output.

use std::ffi::OsStr;
use std::io;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Child;
use tokio::time::{Instant, sleep, timeout};
use updraft_protocol::limits::MAX_OUTPUT_BYTES;

use super::process::{ProcessGroup, describe_exit, output_reader};

/// Grace period between TERM and KILL.
pub(crate) const KILL_GRACE: Duration = Duration::from_secs(2);
/// Delay before a program whose file is busy (`ETXTBSY`) is tried again.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(5);
/// Timeout for the rest of a program's response after its end. Bounds the wait for an agent that has inherited a pipe.
const RESPONSE_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Default limit of a program's standard output, in bytes. Bounds the memory that a broken tool can take.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024 * 1024;

/// The failure of a program. The text continues a sentence that begins with the program's name.
#[derive(Debug, thiserror::Error)]
pub enum SubprocessError {
    #[error("cannot be run: {0}")]
    NotStarted(io::Error),
    #[error("cannot be waited for: {0}")]
    Wait(io::Error),
    #[error("did not end within {} s", .0.as_secs_f64())]
    TimedOut(Duration),
    #[error("wrote more than {0} bytes")]
    TooMuchOutput(u64),
    /// `stderr` has the end of the standard error, unless that was redirected.
    #[error("{}{}{stderr}", describe_exit(*status), if stderr.is_empty() { "" } else { ": " })]
    Failed { status: ExitStatus, stderr: String },
}

/// A program that is ready to run. By default it has no input, and its output is captured.
#[derive(Debug)]
#[must_use]
pub struct Subprocess {
    command: Box<tokio::process::Command>,
    timeout: Duration,
    max_output_bytes: u64,
    has_own_group: bool,
}

impl Subprocess {
    /// Takes the program, arguments, directory and environment from `command`.
    pub fn new(command: Command, timeout: Duration) -> Self {
        let mut command = Box::new(tokio::process::Command::from(command));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        Self { command, timeout, max_output_bytes: MAX_RESPONSE_BYTES, has_own_group: false }
    }

    /// Prepares a program with the directory and environment of this process.
    pub fn of(program: impl AsRef<OsStr>, arguments: &[&str], timeout: Duration) -> Self {
        let mut command = Command::new(program);
        command.args(arguments);
        Self::new(command, timeout)
    }

    pub fn stdin(mut self, input: Stdio) -> Self {
        self.command.stdin(input);
        self
    }

    pub fn stdout(mut self, output: Stdio) -> Self {
        self.command.stdout(output);
        self
    }

    pub fn stderr(mut self, output: Stdio) -> Self {
        self.command.stderr(output);
        self
    }

    pub fn max_output_bytes(self, max_output_bytes: u64) -> Self {
        Self { max_output_bytes, ..self }
    }

    /// Lets a timeout end the program's children, too. The program then neither gets Ctrl-C nor can read the terminal.
    pub fn in_own_group(self) -> Self {
        Self { has_own_group: true, ..self }
    }

    /// Runs the program, and returns its standard output. Blocks the thread.
    ///
    /// # Errors
    ///
    /// If the program cannot be started, fails, writes too much, or does not end in time.
    pub fn run(self) -> Result<Vec<u8>, SubprocessError> {
        // The caller may be inside a runtime, and a thread can run only one.
        let thread = std::thread::Builder::new().spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_err(SubprocessError::NotStarted)?.block_on(self.capture())
        });
        thread.map_err(SubprocessError::NotStarted)?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    async fn capture(self) -> Result<Vec<u8>, SubprocessError> {
        let max_bytes = self.max_output_bytes;
        let mut stdout = Vec::new();
        let mut stderr = OutputTail::default();
        let collect = |stream, bytes: &[u8]| {
            match stream {
                OutputStream::Stdout => stdout.extend_from_slice(bytes),
                OutputStream::Stderr => stderr.push(bytes),
            }
            if stdout.len() as u64 > max_bytes { Err(SubprocessError::TooMuchOutput(max_bytes)) } else { Ok(()) }
        };
        match self.supervise(RESPONSE_DRAIN_TIMEOUT, collect).await {
            Err(SubprocessError::Failed { status, .. }) => {
                Err(SubprocessError::Failed { status, stderr: stderr.text().trim().to_owned() })
            }
            result => result.map(|()| stdout),
        }
    }

    /// Runs the program, and passes its output to `consume`, whose error ends it. Processes that it leaves running may
    /// hold its pipes open for ever, so those are read for at most `drain_timeout` after its end.
    pub(crate) async fn supervise(
        self,
        drain_timeout: Duration,
        consume: impl FnMut(OutputStream, &[u8]) -> Result<(), SubprocessError>,
    ) -> Result<(), SubprocessError> {
        let limit = self.timeout;
        let expiry = sleep(limit);
        let (mut child, group) = self.spawn(expiry.deadline()).await.map_err(SubprocessError::NotStarted)?;
        let stdout = child.stdout.take().and_then(output_reader);
        let stderr = child.stderr.take().and_then(output_reader);
        let mut reading = Box::pin(read_output(stdout, stderr, consume));
        let finish = async {
            tokio::select! {
                biased;
                status = child.wait() => Ok((status, false)),
                read = &mut reading => match read {
                    Ok(()) => Ok((child.wait().await, true)),
                    Err(error) => Err(error),
                },
            }
        };
        let ended = tokio::select! {
            // Endless output must not starve the deadline.
            biased;
            () = expiry => Err(SubprocessError::TimedOut(limit)),
            ended = finish => ended,
        };
        if ended.is_err() {
            terminate(&mut child, group.as_ref()).await;
        }
        let (status, is_drained) = ended?;
        if let Some(group) = group {
            group.detach();
        }
        if !is_drained {
            timeout(drain_timeout, reading).await.unwrap_or(Ok(()))?;
        }
        let status = status.map_err(SubprocessError::Wait)?;
        if status.success() { Ok(()) } else { Err(SubprocessError::Failed { status, stderr: String::new() }) }
    }

    async fn spawn(mut self, deadline: Instant) -> io::Result<(Child, Option<ProcessGroup>)> {
        loop {
            let started = if self.has_own_group {
                ProcessGroup::start(&mut self.command).map(|(child, group)| (child, Some(group)))
            } else {
                self.command.spawn().map(|child| (child, None))
            };
            match started {
                // A process that another thread starts has a copy of every open file until it runs its program. For a
                // moment a program that was just unpacked looks as if it was still being written.
                Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy && Instant::now() < deadline => {
                    sleep(BUSY_RETRY_DELAY).await;
                }
                started => return started,
            }
        }
    }
}

async fn terminate(child: &mut Child, group: Option<&ProcessGroup>) {
    if let Some(group) = group {
        group.terminate();
        let _ = timeout(KILL_GRACE, child.wait()).await;
        group.kill();
    }
    // A process that is stuck in the kernel is not waited for longer.
    let _ = timeout(KILL_GRACE, child.kill()).await;
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum OutputStream {
    Stdout,
    Stderr,
}

/// The last bytes of a stream.
#[derive(Debug, Default)]
pub(crate) struct OutputTail(Vec<u8>);

impl OutputTail {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.0.extend(bytes);
        let surplus = self.0.len().saturating_sub(MAX_OUTPUT_BYTES);
        self.0.drain(..surplus);
    }

    pub(crate) fn text(self) -> String {
        let text = String::from_utf8_lossy(&self.0);
        // Events are read as plain text, so terminal control characters are replaced.
        text.chars().map(|c| if c.is_control() && c != '\n' { ' ' } else { c }).collect()
    }
}

/// Reads both pipes to their ends.
async fn read_output(
    mut stdout: Option<impl AsyncRead + Unpin>,
    mut stderr: Option<impl AsyncRead + Unpin>,
    mut consume: impl FnMut(OutputStream, &[u8]) -> Result<(), SubprocessError>,
) -> Result<(), SubprocessError> {
    let mut out = [0; 1024];
    let mut err = [0; 1024];
    while stdout.is_some() || stderr.is_some() {
        tokio::select! {
            count = read_some(&mut stdout, &mut out) => consume(OutputStream::Stdout, &out[..count])?,
            count = read_some(&mut stderr, &mut err) => consume(OutputStream::Stderr, &err[..count])?,
        }
    }
    Ok(())
}

/// Reads from `pipe` into `buffer`, and returns the number of bytes. At the end of the stream, sets `pipe` to `None`.
/// If `pipe` is already `None`, never completes.
async fn read_some(pipe: &mut Option<impl AsyncRead + Unpin>, buffer: &mut [u8]) -> usize {
    let Some(open) = pipe else { return std::future::pending().await };
    let count = open.read(buffer).await.unwrap_or(0);
    if count == 0 {
        *pipe = None;
    }
    count
}

#[cfg(test)]
mod tests {
    use updraft_test_support::DEADLINE;

    use super::*;

    fn shell(script: &str) -> Subprocess {
        Subprocess::of("sh", &["-c", script], DEADLINE)
    }

    #[tokio::test]
    async fn the_whole_response_is_returned_even_inside_a_runtime() {
        assert_eq!(shell("echo note >&2; head -c 300000 /dev/zero").run().expect("it succeeds"), vec![0; 300_000]);
    }

    #[test]
    fn each_failure_has_its_own_variant() {
        let missing = Subprocess::of("/nonexistent", &[], DEADLINE).run();
        assert!(matches!(missing, Err(SubprocessError::NotStarted(_))));
        let failed = shell("echo why >&2; exit 3").run();
        assert!(matches!(failed, Err(SubprocessError::Failed { stderr, .. }) if stderr == "why"));
        for script in ["exec yes", "echo four"] {
            assert!(matches!(shell(script).max_output_bytes(3).run(), Err(SubprocessError::TooMuchOutput(3))));
        }
    }

    #[test]
    fn a_timeout_frees_the_writer_of_a_program_that_does_not_read() {
        let (reader, mut writer) = io::pipe().expect("a pipe");
        let writing = std::thread::spawn(move || io::copy(&mut io::repeat(0), &mut writer));
        let hung = Subprocess::of("sleep", &["600"], Duration::from_millis(50)).stdin(reader.into()).run();
        assert!(matches!(hung, Err(SubprocessError::TimedOut(_))));
        assert_eq!(writing.join().expect("no panic").expect_err("no reader").kind(), io::ErrorKind::BrokenPipe);
    }
}
