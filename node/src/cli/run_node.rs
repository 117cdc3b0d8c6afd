//! Runs a node in the foreground, for `seed`, `peer` and `demo`.

use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;
use updraft_api::messages::{ApiRequest, ErrorCode};
use updraft_api::results::FetchView;
use updraft_config::NodeConfig;
use updraft_daemon::runtime::failover::{FailoverError, serve_standby, stand_by};
use updraft_daemon::runtime::{RunningNode, StartError, start};
use updraft_network::swarm;
use updraft_platform::atomic;
use updraft_platform::signals::StopSignals;
use updraft_platform::{descriptors, service};

use super::release_spec::FetchSpec;
use super::reload::ConfigReloader;
use super::{CommandError, ExitCode, Output};

/// Interval between attempts to start a node, or to fetch a release that is not known yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum time that a stopped node needs to free its directory and ports.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
/// A retry period of zero: `launch_or_stand_by` does not retry a failed start.
pub(super) const NO_RETRY: Duration = Duration::ZERO;

/// Number of threads that serve connections: half the number of processors. The remaining processors hash, read and
/// write. With one thread per processor both kinds of work compete, and 16 peers on one machine took an eighth more CPU
/// time.
fn worker_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| processors.get().div_ceil(2))
}

fn runtime() -> Result<Runtime, CommandError> {
    let built = tokio::runtime::Builder::new_multi_thread().worker_threads(worker_threads()).enable_all().build();
    built.map_err(|error| CommandError::error(format!("the asynchronous runtime cannot start: {error}")))
}

/// Runs a future to completion on a new tokio runtime.
pub(super) fn block_on<T>(future: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    // Boxing keeps the binary from holding a copy of parts of the runtime for each command.
    runtime()?.block_on(future.boxed_local())
}

fn raise_file_limit() {
    if let Err(error) = descriptors::raise_limit() {
        tracing::warn!(%error, "the limit on open files could not be raised; peers beyond it are refused");
    }
}

/// Starts a node. Errors carry a hint for the operator.
pub(super) async fn launch(config: NodeConfig) -> Result<RunningNode, CommandError> {
    raise_file_limit();
    Ok(start(config).await?)
}

/// Like [`launch`], but a seed stays on standby while another seed is the leader. Returns `None` if a stop request
/// arrives meanwhile.
///
/// A failed start is retried for `retry_for`: a node that has just stopped in this process frees its directory and
/// ports only when its last thread has ended.
pub(super) async fn launch_or_stand_by(
    config: &NodeConfig,
    retry_for: Duration,
    signals: &mut StopSignals,
    output: &mut Output,
) -> Result<Option<RunningNode>, CommandError> {
    raise_file_limit();
    let deadline = tokio::time::Instant::now() + retry_for;
    loop {
        // Wait for the ports: a peer would otherwise choose another one, and keep it.
        while tokio::time::Instant::now() < deadline && !swarm::ports_are_free(&config.listen) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let leader = match start(config.clone()).await {
            Ok(node) => return Ok(Some(node)),
            Err(StartError::Failover(FailoverError::NotLeader(leader))) => leader,
            Err(_) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        // A service must be restarted with `updraft setup`.
        let command = if service::runs_in("updraft-seed.service") { "sudo updraft setup seed" } else { "updraft seed" };
        output.note(format_args!(
            "{leader}; this seed is on standby and signs nothing. To fail over to it: {command} --take-over '{}'",
            leader.address
        ));
        let stop = CancellationToken::new();
        let waiting = async {
            let _stop_serving = stop.clone().drop_guard();
            service::notify_ready();
            tokio::select! {
                promoted = stand_by(config) => Some(promoted),
                () = signals.recv() => None,
            }
        };
        // The first future binds the control socket before the second one reports readiness.
        let ((), promoted) = tokio::join!(biased; Box::pin(serve_standby(config, &leader, &stop)), waiting);
        let Some(promoted) = promoted else { return Ok(None) };
        promoted.map_err(StartError::from)?;
        output.note(format_args!("failover: the leader {} timed out, so this seed takes over", leader.leader.name));
    }
}

/// Listens for stop requests. Call it before starting a node, so that a request during the start leads to a graceful
/// shutdown.
pub(super) fn listen_for_stop() -> Result<StopSignals, CommandError> {
    StopSignals::listen().map_err(|error| cannot_listen(&error))
}

pub(super) fn cannot_listen(error: &io::Error) -> CommandError {
    CommandError::error(format!("signals cannot be listened for: {error}"))
}

/// Fetches one artifact into its output file, then creates `done_file` to signal completion. The node keeps running.
async fn fetch(node: &RunningNode, spec: &FetchSpec, done_file: Option<&Path>) -> Result<PathBuf, CommandError> {
    loop {
        let product = spec.release.product.clone();
        let version = spec.release.version.clone();
        let request = ApiRequest::Fetch { product, version, platform: None, output: Some(spec.output.clone()) };
        match node.request::<FetchView>(request).await {
            Ok(view) => {
                if let Some(done_file) = done_file {
                    let written = atomic::write(done_file, b"complete and verified\n", 0o644);
                    written.map_err(|error| CommandError::cannot_write(done_file, &error))?;
                }
                return Ok(view.path);
            }
            // The release, or the whole repository, is not known here yet.
            Err(body) if body.code == ErrorCode::Error && body.hint.is_some() => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(body) => return Err(body.into()),
        }
    }
}

/// Runs a node until a stop request arrives or the node has updated itself, and meanwhile fetches the artifact that
/// `to_fetch` names. Restarts a node that needs a new identity, and puts a seed that lost the leadership on standby.
pub(super) async fn run_until_stopped(
    mut node: RunningNode,
    config: NodeConfig,
    mut signals: StopSignals,
    mut reload: ConfigReloader,
    to_fetch: Option<(FetchSpec, Option<PathBuf>)>,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    service::notify_ready();
    loop {
        let before = node.peer_id.clone();
        let code = run_once(&node, &mut signals, &mut reload, to_fetch.as_ref(), output).await?;
        node.stop();
        node.stopped().await;
        if let Some(code) = code {
            return Ok(code);
        }
        let Some(next) = launch_or_stand_by(&config, RESTART_TIMEOUT, &mut signals, output).await? else {
            return Ok(ExitCode::Ok);
        };
        node = next;
        if node.peer_id != before {
            output.note(format_args!("this node has a new identity: {}", node.peer_id));
        }
    }
}

/// Runs the node until it must stop. Returns the exit code, or `None` to restart the node in this process.
async fn run_once(
    node: &RunningNode,
    signals: &mut StopSignals,
    reload: &mut ConfigReloader,
    to_fetch: Option<&(FetchSpec, Option<PathBuf>)>,
    output: &mut Output,
) -> Result<Option<ExitCode>, CommandError> {
    let fetched = async {
        match to_fetch {
            Some((spec, done_file)) => fetch(node, spec, done_file.as_deref()).await,
            None => std::future::pending().await,
        }
    };
    let mut fetched = Box::pin(fetched);
    let mut is_fetching = true;
    loop {
        tokio::select! {
            path = &mut fetched, if is_fetching => {
                is_fetching = false;
                output.note(format_args!("complete and verified: {}; serving it until Ctrl-C", path?.display()));
            }
            () = reload.requested() => reload.run(node, output).await,
            () = signals.recv() => {
                output.note("stopping");
                return Ok(Some(ExitCode::Ok));
            }
            () = node.replaced() => {
                output.note("stopping: the release that was just installed is to be started in place of this one");
                return Ok(Some(ExitCode::Restart));
            }
            () = node.identity_renewed() => return Ok(None),
            () = node.lease_lost() => {
                output.note("failover: another seed has taken over, so this one no longer signs");
                return Ok(None);
            }
        }
    }
}
