//! Runs an operator's command: in a process group of its own, with a timeout and bounded output.
//!
//! At the deadline the whole group gets TERM, then KILL: a script's children must not outlive it. A command that ends
//! in time may leave processes behind, because that is how a service is started. Those must not write to the inherited
//! pipes, which are closed when the command ends.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use updraft_protocol::limits::MAX_OUTPUT_BYTES;

use super::access;
use super::process::{ProcessGroup, describe_exit, output_reader, resolve_program, was_terminated};
use super::service::NOTIFY_VARIABLE;

/// Grace period between TERM and KILL.
const KILL_GRACE: Duration = Duration::from_secs(2);
/// Timeout for output that is still in the pipe when the command has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
/// Prefix of the node's own environment variables, which include its passphrases.
const OWN_ENV_PREFIX: &str = "UPDRAFT_";
/// Delay before a program whose file is busy (`ETXTBSY`) is tried again.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(5);

/// A command to run, with its directory, environment and timeout.
#[derive(Debug)]
pub struct CommandSpec<'a> {
    /// The program and its arguments.
    pub command: &'a [String],
    pub directory: &'a Path,
    /// Environment variables in addition to those that the node was started with.
    pub variables: &'a [(&'static str, String)],
    pub timeout: Duration,
}

/// The outcome of a command or a check that an operator configured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandOutcome {
    pub result: Result<(), String>,
    /// The last bytes of the command's standard output and standard error.
    pub output: String,
    pub was_started: bool,
}

impl CommandOutcome {
    pub fn new(result: Result<(), String>, output: String) -> Self {
        Self { result, output, was_started: true }
    }

    pub fn failed(reason: impl Into<String>) -> Self {
        Self::new(Err(reason.into()), String::new())
    }
}

/// The state of some services, as their supervisor knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceHealth {
    /// The reason why a service does not run; `None` if all run.
    pub inactive: Option<String>,
    /// Whether that service has ended by itself.
    pub has_crashed: bool,
    /// The number of automatic restarts of all services, if the supervisor counts them.
    pub restarts: Option<u64>,
    /// The services and their parts, with those first that have crashed or were restarted.
    pub units: Vec<String>,
}

/// The last bytes of a stream.
#[derive(Debug, Default)]
struct OutputTail(Vec<u8>);

impl OutputTail {
    fn push(&mut self, bytes: &[u8]) {
        self.0.extend(bytes);
        let surplus = self.0.len().saturating_sub(MAX_OUTPUT_BYTES);
        self.0.drain(..surplus);
    }

    fn text(self) -> String {
        let text = String::from_utf8_lossy(&self.0);
        // Events are read as plain text, so terminal control characters are replaced.
        text.chars().map(|c| if c.is_control() && c != '\n' { ' ' } else { c }).collect()
    }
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

/// The output pipes of a command, and the tail that was read from them.
struct CommandOutput<Out, Err> {
    out: Option<Out>,
    err: Option<Err>,
    tail: OutputTail,
}

impl<Out: AsyncRead + Unpin, Err: AsyncRead + Unpin> CommandOutput<Out, Err> {
    /// Waits for output on either pipe, and appends it to the tail. Cancel safe.
    async fn read_next(&mut self) {
        let mut out = [0; 1024];
        let mut err = [0; 1024];
        tokio::select! {
            count = read_some(&mut self.out, &mut out) => self.tail.push(&out[..count]),
            count = read_some(&mut self.err, &mut err) => self.tail.push(&err[..count]),
        }
    }
}

/// Starts a command in a process group of its own.
async fn spawn(
    program: &str,
    arguments: &[String],
    spec: &CommandSpec<'_>,
    input: Stdio,
    deadline: Instant,
) -> io::Result<(Child, ProcessGroup)> {
    let mut command = Command::new(resolve_program(spec.directory, program));
    command.args(arguments).current_dir(spec.directory);
    command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with(OWN_ENV_PREFIX) || name == NOTIFY_VARIABLE {
            command.env_remove(name);
        }
    }
    command.envs(spec.variables.iter().map(|(name, value)| (name, value)));
    loop {
        match ProcessGroup::start(&mut command) {
            // A process that another thread starts has a copy of every open file until it runs its program. For a moment
            // a program that was just unpacked looks as if it was still being written.
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy && Instant::now() < deadline => {
                sleep(BUSY_RETRY_DELAY).await;
            }
            started => return started,
        }
    }
}

/// Runs a command until it exits, or kills it when its timeout expires.
pub async fn run(spec: &CommandSpec<'_>) -> CommandOutcome {
    run_with_input(spec, Stdio::null()).await
}

/// Like [`run`], with `input` as the command's standard input.
pub async fn run_with_input(spec: &CommandSpec<'_>, input: Stdio) -> CommandOutcome {
    let Some((program, arguments)) = spec.command.split_first() else {
        return CommandOutcome::failed("there is no command");
    };
    let deadline = Instant::now() + spec.timeout;
    let (mut child, group) = match spawn(program, arguments, spec, input, deadline).await {
        Ok(started) => started,
        Err(error) => {
            let directory = spec.directory.display();
            let is_forbidden = access::is_noexec(&spec.directory.join(program));
            let why =
                if is_forbidden { "; it is mounted noexec: mount it with exec, or install elsewhere" } else { "" };
            let reason = format!("'{program}' cannot be run in {directory}: {error}{why}");
            return CommandOutcome { was_started: false, ..CommandOutcome::failed(reason) };
        }
    };
    let out = child.stdout.take().and_then(output_reader);
    let err = child.stderr.take().and_then(output_reader);
    let mut output = CommandOutput { out, err, tail: OutputTail::default() };
    let status = loop {
        tokio::select! {
            // Endless output must not starve the deadline.
            biased;
            () = sleep_until(deadline) => break None,
            status = child.wait() => break Some(status),
            () = output.read_next() => {}
        }
    };
    let Some(status) = status else {
        terminate(&mut child, &group).await;
        let seconds = spec.timeout.as_secs_f64();
        return CommandOutcome::new(Err(format!("'{program}' did not end within {seconds} s")), output.tail.text());
    };
    group.detach();
    let drain = async {
        while output.out.is_some() || output.err.is_some() {
            output.read_next().await;
        }
    };
    // A process that the command started may hold the pipe open for ever.
    let _ = timeout(DRAIN_TIMEOUT, drain).await;
    if status.as_ref().is_ok_and(|&status| was_terminated(status)) {
        // A supervisor that stops this node signals all its processes, and the command may end first. A node that is
        // stopped during this wait drops the result, and runs the command again after its restart.
        sleep(KILL_GRACE).await;
    }
    let result = match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("'{program}' {}", describe_exit(status))),
        Err(error) => Err(format!("'{program}' cannot be waited for: {error}")),
    };
    CommandOutcome::new(result, output.tail.text())
}

async fn terminate(child: &mut Child, group: &ProcessGroup) {
    group.terminate();
    let gone = timeout(KILL_GRACE, child.wait()).await;
    group.kill();
    if gone.is_err() {
        // A process that is stuck in the kernel is not waited for longer.
        let _ = timeout(KILL_GRACE, child.wait()).await;
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Pid, Signal};
    use updraft_test_support::{DEADLINE, until_found};

    use super::*;

    async fn shell(script: &str, limit: Duration) -> CommandOutcome {
        let command = ["sh", "-c", script].map(str::to_owned);
        let variables = [("UPDRAFT_PRODUCT", "editor".to_owned())];
        run(&CommandSpec { command: &command, directory: Path::new("/"), variables: &variables, timeout: limit }).await
    }

    const LONG_TIMEOUT: Duration = Duration::from_secs(600);

    #[tokio::test]
    async fn a_command_sees_its_variables_and_its_directory() {
        let ended = shell("echo $UPDRAFT_PRODUCT in $(pwd)", LONG_TIMEOUT).await;
        assert_eq!(ended, CommandOutcome::new(Ok(()), "editor in /\n".to_owned()));
    }

    #[tokio::test]
    async fn a_failed_command_reports_its_status_and_output() {
        let ended = shell("echo no room >&2; exit 3", LONG_TIMEOUT).await;
        assert_eq!(ended.result, Err("'sh' ended with status 3".to_owned()));
        assert_eq!(ended.output, "no room\n");
        assert_eq!(shell("kill -9 $$", LONG_TIMEOUT).await.result, Err("'sh' was killed by signal 9".to_owned()));
    }

    #[tokio::test]
    async fn external_termination_is_reported_only_after_a_grace_period() {
        for script in ["kill -TERM $$", "sh -c 'kill -TERM $$'; exit $?"] {
            let began = Instant::now();
            let ended = shell(script, LONG_TIMEOUT).await;
            assert!(ended.result.is_err() && began.elapsed() >= KILL_GRACE, "{script}: {ended:?}");
        }
        // On a busy machine a shell takes its time, but not always.
        let is_told_at_once =
            async || timeout(KILL_GRACE / 2, shell("exit 1", LONG_TIMEOUT)).await.is_ok().then_some(());
        until_found("the end of a command that failed by itself", is_told_at_once).await;
    }

    #[tokio::test]
    async fn of_much_output_the_end_is_kept() {
        let ended = shell("yes 0123456789 | head -n 100000; echo the end", LONG_TIMEOUT).await;
        assert_eq!(ended.output.len(), MAX_OUTPUT_BYTES);
        assert!(ended.output.ends_with("0123456789\nthe end\n"));
    }

    #[tokio::test]
    async fn at_the_deadline_the_whole_group_ends_even_where_it_ignores_a_request() {
        let scratch = tempfile::tempdir().expect("a directory");
        let pid_file = scratch.path().join("pid");
        let script = format!("trap '' TERM; (trap '' TERM; echo $$; exec sleep 600) > {} & wait", pid_file.display());
        let script = script.replace("echo $$", "sh -c 'echo $PPID'");
        let mut seconds = 0.5;
        let pid: i32 = loop {
            let ended = shell(&script, Duration::from_secs_f64(seconds)).await;
            let reason = ended.result.expect_err("it took too long");
            assert!(reason.contains(&format!("did not end within {seconds} s")), "{reason}");
            // On a busy machine the deadline may come before the process.
            match std::fs::read_to_string(&pid_file).unwrap_or_default().trim().parse() {
                Ok(pid) => break pid,
                Err(_) => seconds *= 2.0,
            }
        };
        until_found("the end of what the command started", async || {
            // A zombie that its new parent has not reaped yet counts as gone.
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            (stat.is_empty() || stat.contains(") Z ")).then_some(())
        })
        .await;
    }

    #[tokio::test]
    async fn a_command_with_endless_output_is_ended_in_time() {
        let ended = timeout(DEADLINE, shell("yes >&2 & exec yes", Duration::from_millis(300))).await;
        let reason = ended.expect("it is ended").result.expect_err("it took too long");
        assert!(reason.contains("did not end within 0.3 s"), "{reason}");
    }

    #[tokio::test]
    async fn what_a_command_leaves_running_is_not_waited_for() {
        let ended = timeout(DEADLINE, shell("sleep 600 & echo $!", LONG_TIMEOUT)).await.expect("it is not waited for");
        assert_eq!(ended.result, Ok(()));
        let pid = ended.output.trim().parse().ok().and_then(Pid::from_raw).expect("a pid");
        rustix::process::kill_process(pid, Signal::KILL).expect("it was left alone");
    }

    #[tokio::test]
    async fn a_command_that_does_not_exist_is_a_failure_with_its_name() {
        let command = ["/nonexistent/start".to_owned()];
        let spec = CommandSpec { command: &command, directory: Path::new("/"), variables: &[], timeout: LONG_TIMEOUT };
        let ended = run(&spec).await;
        assert!(!ended.was_started);
        assert!(ended.result.expect_err("no such file").contains("/nonexistent/start"));
    }
}
