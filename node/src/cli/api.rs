//! The client of all commands: sends an operation to a node, shows its progress on stderr, and returns the response.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::Value;
use updraft_api::client::{ApiClient, ClientError, decode};
use updraft_api::messages::ResponseLine;
use updraft_api::operations::{ApiRequest, OfflineSupport, Operation};
use updraft_config::bucket::BucketOrOff;
use updraft_config::{ConfigLayer, NodeRole};
use updraft_daemon::runtime::failover::shares_bucket;
use updraft_daemon::runtime::startup::inspect;
use updraft_daemon::runtime::{RecoveryReport, RunningNode, start_offline};
use updraft_engine::io::Actor;
use updraft_platform::access;
use updraft_protocol::key::SharedSigner;
use updraft_protocol::time::UtcTime;
use updraft_publisher::keys::PassphraseProvider;

use super::error::{CommandError, ExitCode};
use super::output::Output;
use super::progress::ProgressDisplay;
use super::remote::RemoteSeed;
use super::run_node::block_on;

/// The access to a publisher's keys that only a node in the command's own process gets.
#[derive(Debug)]
pub(super) struct KeyAccess {
    pub passphrases: Arc<dyn PassphraseProvider>,
    pub signers: Vec<SharedSigner>,
}

/// A response of the local API, and whether it came from a temporary offline node.
#[derive(Debug)]
pub(crate) struct NodeResponse<R> {
    pub view: R,
    /// Whether the node was started for this request alone, without a network.
    pub is_offline: bool,
}

impl<R> NodeResponse<R> {
    /// If the seed was not running, prints a note that peers receive the new metadata only once it starts.
    pub(crate) fn note_if_offline(&self, output: &mut Output) {
        if self.is_offline && !output.is_json() {
            output.note("the seed is not running; peers are notified when it starts: updraft seed");
        }
    }
}

/// The node that a command talks to.
#[derive(Debug, Clone)]
pub(crate) enum Client {
    /// The node of this data directory: over its socket or, while it is stopped, in this process.
    Local(PathBuf),
    /// The seed of `--join`.
    Remote(Arc<RemoteSeed>),
}

impl Client {
    /// Runs an operation, and shows progress until the response arrives.
    pub(crate) fn call<O: Operation>(&self, operation: O, output: &mut Output) -> Result<O::Response, CommandError> {
        Ok(self.call_with(operation, Vec::new(), output)?.view)
    }

    /// Runs an operation like [`Self::call`]. `files` are the open files for its paths, in the same order.
    pub(crate) fn call_with<O: Operation>(
        &self,
        operation: O,
        files: Vec<File>,
        output: &mut Output,
    ) -> Result<NodeResponse<O::Response>, CommandError> {
        let request: ApiRequest = operation.into();
        let (response, is_offline) = match self {
            Self::Remote(seed) => (seed.call(&request)?, false),
            Self::Local(data_dir) => match connect(data_dir, request.offline_support())? {
                Some(socket) => (call_socket(socket, &request, files, output)?, false),
                None => (call_offline(data_dir, request, files, None, output)?, true),
            },
        };
        Ok(NodeResponse { view: decode(response)?, is_offline })
    }

    /// Sends any request to a running node, without output. For commands that poll: an offline node would lock the data
    /// directory again and again.
    pub(crate) fn forward(&self, request: &ApiRequest, proxy_user: Option<String>) -> Result<Value, CommandError> {
        match self {
            Self::Remote(seed) => Ok(seed.call(request)?),
            Self::Local(data_dir) => {
                let socket = connect_running(data_dir, "only a running node has news to follow")?;
                Ok(socket.for_proxy_user(proxy_user).send(request)?.finish()?)
            }
        }
    }

    /// Runs an operation like [`Self::forward`].
    pub(crate) fn poll<O: Operation>(&self, operation: O) -> Result<O::Response, CommandError> {
        Ok(decode(self.forward(&operation.into(), None)?)?)
    }
}

/// Connects to the node in `data_dir`. Returns `None` if it is stopped, and an offline node can stand in for it.
fn connect(data_dir: &Path, support: OfflineSupport) -> Result<Option<ApiClient>, CommandError> {
    if let OfflineSupport::Never(reason) = support {
        return connect_running(data_dir, reason).map(Some);
    }
    let runs_offline = || support == OfflineSupport::AnyNode || inspect::role(data_dir) == NodeRole::Seed;
    match ApiClient::connect(data_dir) {
        Err(ClientError::Unreachable { .. }) if runs_offline() => Ok(None),
        connection => Ok(Some(connection?)),
    }
}

/// Connects to the node in `data_dir`. If it is stopped, the error has the `reason` why it must run.
pub(super) fn connect_running(data_dir: &Path, reason: &str) -> Result<ApiClient, CommandError> {
    ApiClient::connect(data_dir).map_err(|error| match error {
        ClientError::Unreachable { .. } => CommandError::from(error).with_reason(reason),
        _ => error.into(),
    })
}

/// Starts an offline node in this process to handle one request. `keys` are those of a publisher.
pub(super) fn call_offline(
    data_dir: &Path,
    request: ApiRequest,
    files: Vec<File>,
    keys: Option<KeyAccess>,
    output: &mut Output,
) -> Result<Value, CommandError> {
    let flags = ConfigLayer { data_dir: Some(data_dir.to_owned()), ..ConfigLayer::default() };
    let config = updraft_config::load(flags)?.config;
    // Asked here, because root then becomes the directory's owner.
    let actor = Actor { user: access::invoking_user(), ..Actor::default() };
    let is_query = request.offline_support() == OfflineSupport::SeedWithoutBucket;
    access::as_owner(data_dir, || {
        if is_query && shares_bucket(&config) {
            let message = "this seed is stopped and shares a bucket, so another seed may have newer data";
            return Err(CommandError::new(ExitCode::NodeUnreachable, message).with_hint("start it, or ask the leader"));
        }
        block_on(async {
            let node = start_offline(config).await?;
            let response = call_in_process(&node, request, actor, files, keys, output).await;
            node.stop();
            node.stopped().await;
            response
        })
    })
}

/// Prepares the stopped seed in `data_dir` for a recovery. It leaves its bucket, whose backup the thief can read.
pub(super) fn recover(data_dir: &Path, since: UtcTime) -> Result<RecoveryReport, CommandError> {
    let data_dir = data_dir.to_owned();
    let bucket = Some(BucketOrOff(None));
    let config =
        updraft_config::load(ConfigLayer { data_dir: Some(data_dir.clone()), bucket, ..ConfigLayer::default() })?
            .config;
    access::as_owner(&data_dir, || {
        block_on(async {
            let node = start_offline(config).await?;
            let report = node.recover(since).await;
            node.stop();
            node.stopped().await;
            Ok(report?)
        })
    })
}

/// Sends a request and its open `files` over the connection `client`, and shows progress until the response arrives.
pub(super) fn call_socket(
    client: ApiClient,
    request: &ApiRequest,
    files: Vec<File>,
    output: &mut Output,
) -> Result<Value, CommandError> {
    let mut stream = client.send_with(request, &files)?;
    // On Windows, the node cannot replace a file that is open here.
    drop(files);
    let mut display = ProgressDisplay::new(output.can_redraw());
    let result = loop {
        match stream.receive() {
            Ok(ResponseLine::Progress(progress)) => display.show(output.progress_stream(), &progress),
            Ok(ResponseLine::Result(result)) => break Ok(result),
            Ok(_) => {}
            Err(error) => break Err(error.into()),
        }
    };
    display.clear(output.progress_stream());
    result
}

/// Sends a request to a node that runs in this process, and shows progress until the response arrives.
pub(super) async fn call_in_process(
    node: &RunningNode,
    request: ApiRequest,
    actor: Actor,
    files: Vec<File>,
    keys: Option<KeyAccess>,
    output: &mut Output,
) -> Result<Value, CommandError> {
    let signers = keys.map_or_else(Vec::new, |keys| {
        node.set_passphrases(keys.passphrases);
        keys.signers
    });
    let mut display = ProgressDisplay::new(output.can_redraw());
    let result = node
        .request_with(request, actor, files, signers, |progress| display.show(output.progress_stream(), progress))
        .await;
    display.clear(output.progress_stream());
    Ok(result?)
}
