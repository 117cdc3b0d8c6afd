//! Commands that sign with the publisher's key: at the seed, running or not, or on another machine.
//!
//! On another machine, a node runs for the duration of the command, unless one is running already. This node accepts no
//! connections: it joins with the ticket, and the seed fetches over the connection that the node dialled.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;

use clap::Args;
use serde::de::DeserializeOwned;
use serde_json::Value;
use updraft_api::client::{ApiClient, ClientError, decode};
use updraft_api::messages::{ApiRequest, PublishRequest};
use updraft_config::{NodeConfig, NodeRole};
use updraft_daemon::legacy;
use updraft_daemon::runtime::publishing::publish as runtime;
use updraft_daemon::runtime::startup::inspect;
use updraft_engine::io::Actor;
use updraft_platform::access;
use updraft_publisher::keys::KeyStore;
use updraft_publisher::publisher_keys::PublisherKeys;

use super::api::{self, KeyAccess, NodeResponse};
use super::passphrase::PassphraseFlags;
use super::progress::ProgressDisplay;
use super::remote::RemoteSeed;
use super::run_node::{block_on, launch, listen_for_stop};
use super::signer::SignerFlags;
use super::{CommandError, Output, absolute, peer};

#[derive(Debug, Args)]
#[command(mut_arg("signers", |signers| signers.conflicts_with("key")))]
pub(super) struct SeedFlags {
    /// To publish from another machine, such as in CI: the seed's ticket, or a file with it. Needed once for each data
    /// directory
    #[arg(long, value_name = "TICKET|FILE")]
    join: Option<String>,
    #[command(flatten)]
    passphrase: PassphraseFlags,
    #[command(flatten)]
    signer: SignerFlags,
}

impl SeedFlags {
    /// Requests the node in `data_dir` to sign and publish. If none is running, starts one in this process.
    pub(super) fn submit<R: DeserializeOwned>(
        self,
        data_dir: &Path,
        mut request: ApiRequest,
        output: &mut Output,
    ) -> Result<NodeResponse<R>, CommandError> {
        if let Some(key) = key_path(&mut request) {
            *key = absolute(key)?;
        }
        let connection = ApiClient::connect(data_dir).map(drop);
        let has_signers = !self.signer.signers.is_empty();
        // A node's user must get neither a program to run, nor the credentials in this command's environment.
        if has_signers && (connection.is_ok() || access::other_owner(data_dir).is_some()) {
            let text =
                format!("{} is the data directory of a node, and a node never runs a signer", data_dir.display());
            return Err(
                CommandError::usage(text).with_hint("add --join TICKET, and a --data-dir for this command alone")
            );
        }
        let (response, is_offline) = match connection {
            Ok(()) => {
                // Packing may take longer than the node waits for a request.
                let files = open_files(data_dir, &mut request, output)?;
                if let ApiRequest::Publish(request) = &mut request
                    && request.content.is_some()
                    && let Ok(node) = api::call(data_dir, &ApiRequest::Status { explain: false }, output)
                {
                    legacy::adapt_publish_request(request, &node);
                }
                (api::call_with(ApiClient::connect(data_dir)?, &request, files, output)?, false)
            }
            Err(ClientError::Unreachable { .. }) if inspect::role(data_dir) == NodeRole::Seed => {
                let files = if has_signers { Vec::new() } else { open_files(data_dir, &mut request, output)? };
                (api::call_offline(data_dir, request, files, Some(self.key_access(output)?), output)?, true)
            }
            Err(ClientError::Unreachable { .. }) => (self.join_and_submit(data_dir, request, output)?, false),
            Err(error) => return Err(error.into()),
        };
        Ok(NodeResponse { view: decode(response)?, is_offline })
    }

    /// The seed of `--join`, for following a rollout. The ticket is read once, because its file may be a pipe.
    pub(super) fn remote_seed(&mut self) -> Result<Option<Arc<RemoteSeed>>, CommandError> {
        let Some(ticket) = self.join.as_deref().map(peer::read_ticket).transpose()? else { return Ok(None) };
        self.join = Some(ticket.to_string());
        RemoteSeed::join(&ticket).map(Some)
    }

    fn key_access(&self, output: &Output) -> Result<KeyAccess, CommandError> {
        Ok(KeyAccess { passphrases: self.passphrase.provider(output)?, signers: self.signer.open()? })
    }

    fn join_and_submit(
        self,
        data_dir: &Path,
        mut request: ApiRequest,
        output: &mut Output,
    ) -> Result<Value, CommandError> {
        // The user that owns the directory may have no right to read what root publishes.
        let files = match access::other_owner(data_dir) {
            Some(_) => open_files(data_dir, &mut request, output)?,
            None => Vec::new(),
        };
        let keys = self.key_access(output)?;
        let ticket = self.join.as_deref().map(peer::read_ticket).transpose()?.map(|ticket| ticket.to_string());
        let defaults = NodeConfig::new(data_dir, NodeRole::Peer)?;
        let config = NodeConfig { ticket, listen: Vec::new(), launched_from: None, adopt_wait_seconds: 0, ..defaults };
        access::as_owner(data_dir, || {
            block_on(async {
                let mut signals = listen_for_stop()?;
                let node = launch(config).await?;
                let result = {
                    let mut call =
                        pin!(api::call_in_process(&node, request, Actor::default(), files, Some(keys), output));
                    tokio::select! {
                        result = &mut call => result,
                        () = signals.recv() => {
                            node.stop();
                            call.await
                        }
                    }
                };
                node.stop();
                node.stopped().await;
                result
            })
        })
    }
}

fn key_path(request: &mut ApiRequest) -> Option<&mut PathBuf> {
    match request {
        ApiRequest::Publish(request) => request.key.as_mut(),
        ApiRequest::Retire(request) => request.key.as_mut(),
        _ => None,
    }
}

/// Opens the files that `request` names: first the release, then the key. The open files are passed to the node, which
/// may have no right to read them.
fn open_files(data_dir: &Path, request: &mut ApiRequest, output: &mut Output) -> Result<Vec<File>, CommandError> {
    let mut files = Vec::new();
    if let ApiRequest::Publish(request) = request {
        files.push(open_release(data_dir, request, output)?);
    }
    if let Some(key) = key_path(request) {
        files.extend(open_key(key)?);
    }
    Ok(files)
}

/// Opens a private key file. Returns `None` for a key directory, which the node searches itself.
pub(super) fn open_key(key: &Path) -> Result<Option<File>, CommandError> {
    if key.is_dir() {
        return Ok(None);
    }
    let failed = |error| CommandError::usage(format!("no key at {}: {}", key.display(), access::explain(key, &error)));
    access::open_named(key).map(Some).map_err(failed)
}

/// Opens the file to publish. A directory is packed into an unnamed temporary file in the data directory, and its path
/// in the request gets a trailing `/`.
fn open_release(data_dir: &Path, request: &mut PublishRequest, output: &mut Output) -> Result<File, CommandError> {
    if !request.path.is_dir() {
        return updraft_publisher::open(&request.path).map_err(|error| CommandError::error(error.to_string()));
    }
    // Reject an invalid request before packing. A peer that has just joined lacks the metadata for this check.
    if let (None, Ok(Some(repository))) = (&request.key, inspect::read(data_dir))
        && repository.view.trusted.snapshot().is_some()
        && let Ok(keys) = PublisherKeys::at(&data_dir.join("keys"), None)
    {
        runtime::check(request, &repository.view, &keys, &KeyStore::new(data_dir))?;
    }
    let mut archive = tempfile::tempfile_in(data_dir).map_err(|error| CommandError::cannot_write(data_dir, &error))?;
    let mut display = ProgressDisplay::new(output.can_redraw());
    let packed =
        runtime::pack(request, &mut archive, &mut |progress| display.show(output.progress_stream(), &progress));
    display.clear(output.progress_stream());
    if let Some(warning) = packed? {
        output.warn(&warning);
    }
    request.path.push("");
    Ok(archive)
}
