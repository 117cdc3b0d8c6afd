//! Calls to a node's local API: sends one request, shows its progress on stderr, and returns the response.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::Value;
use updraft_api::client::{ApiClient, ClientError, decode};
use updraft_api::messages::{ApiRequest, ResponseLine};
use updraft_config::ConfigLayer;
use updraft_config::bucket::BucketOrOff;
use updraft_daemon::runtime::{RecoveryReport, RunningNode, start_offline};
use updraft_engine::io::Actor;
use updraft_platform::access;
use updraft_protocol::key::SharedSigner;
use updraft_protocol::time::UtcTime;
use updraft_publisher::keys::PassphraseProvider;

use super::GlobalArgs;
use super::error::CommandError;
use super::output::Output;
use super::progress::ProgressDisplay;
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

/// Sends a request to the node in `data_dir`, and shows progress until the response arrives.
pub(crate) fn call<R: DeserializeOwned>(
    data_dir: &Path,
    request: &ApiRequest,
    output: &mut Output,
) -> Result<R, CommandError> {
    Ok(decode(call_with(ApiClient::connect(data_dir)?, request, Vec::new(), output)?)?)
}

/// Sends a request to the seed of `--join`, or else like [`call`].
pub(super) fn call_seed<R: DeserializeOwned>(
    global: &GlobalArgs,
    request: &ApiRequest,
    output: &mut Output,
) -> Result<R, CommandError> {
    match &global.seed {
        Some(seed) => Ok(decode(seed.call(request)?)?),
        None => call(&global.data_dir()?, request, output),
    }
}

/// Sends a request to the seed of `--join`, or else like [`call_or_start`].
pub(super) fn call_seed_or_start<R: DeserializeOwned>(
    global: &GlobalArgs,
    request: ApiRequest,
    output: &mut Output,
) -> Result<NodeResponse<R>, CommandError> {
    match &global.seed {
        Some(_) => Ok(NodeResponse { view: call_seed(global, &request, output)?, is_offline: false }),
        None => call_or_start(&global.data_dir()?, request, Vec::new(), output),
    }
}

/// Sends a request to the node in `data_dir`. If no node is running, starts an offline node in this process, with the
/// rights of the directory's owner. `files` are the open files for the paths in the request, in the same order.
pub(crate) fn call_or_start<R: DeserializeOwned>(
    data_dir: &Path,
    request: ApiRequest,
    files: Vec<File>,
    output: &mut Output,
) -> Result<NodeResponse<R>, CommandError> {
    let (response, is_offline) = match ApiClient::connect(data_dir) {
        Ok(client) => (call_with(client, &request, files, output)?, false),
        Err(ClientError::Unreachable { .. }) => (call_offline(data_dir, request, files, None, output)?, true),
        Err(error) => return Err(error.into()),
    };
    Ok(NodeResponse { view: decode(response)?, is_offline })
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
    access::as_owner(data_dir, || {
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
pub(crate) fn call_with(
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
