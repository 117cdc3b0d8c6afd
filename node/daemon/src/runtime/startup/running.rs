//! The handle to a node that runs in this process.

use std::fs::File;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use updraft_api::messages::{ApiRequest, ErrorBody, ErrorCode, RequestProgress, ResponseLine};
use updraft_api::{ApiCall, reply};
use updraft_config::NodeConfig;
use updraft_engine::io::Actor;
use updraft_protocol::key::SharedSigner;
use updraft_protocol::peer::PeerId;
use updraft_publisher::keys::PassphraseProvider;

use crate::runtime::api::calls;
use crate::runtime::event_loop::EventLoop;

/// A node that runs in this process.
#[derive(Debug)]
pub struct RunningNode {
    pub peer_id: PeerId,
    /// The address of the node's HTTP server, if it has one.
    pub http: Option<SocketAddr>,
    /// The addresses that the node listens on, as they become known.
    pub listening: watch::Receiver<Vec<String>>,
    pub calls: mpsc::Sender<ApiCall>,
    pub(in crate::runtime) event_loop: EventLoop,
    pub stop: CancellationToken,
    pub replaced: CancellationToken,
    pub(crate) renewed: CancellationToken,
    pub(crate) deposed: CancellationToken,
    pub(crate) task: JoinHandle<()>,
}

impl RunningNode {
    /// Sends a request as a client of the local API does, and waits for the response.
    ///
    /// # Errors
    ///
    /// Returns the node's error for the request. Also fails if the node has stopped, or the response is not an `R`.
    pub async fn request<R: DeserializeOwned>(&self, request: ApiRequest) -> Result<R, ErrorBody> {
        serde_json::from_value(self.request_with(request, Actor::default(), Vec::new(), Vec::new(), |_| {}).await?)
            .map_err(calls::failure)
    }

    /// Sends a request like [`Self::request`], but on behalf of `actor`. Also passes open `files` for the paths in the request, and the
    /// `signers` of a publisher. Calls `report` with the progress.
    ///
    /// # Errors
    ///
    /// If the node refuses the request, or is stopping.
    pub async fn request_with(
        &self,
        request: ApiRequest,
        actor: Actor,
        files: Vec<File>,
        signers: Vec<SharedSigner>,
        mut report: impl FnMut(&RequestProgress),
    ) -> Result<Value, ErrorBody> {
        let stopped = || ErrorBody::new(ErrorCode::NodeUnreachable, "the node has stopped");
        let (reply, mut lines) = reply::channel();
        self.calls.send(ApiCall { request, actor, files, signers, reply }).await.map_err(|_| stopped())?;
        loop {
            match lines.next().await.ok_or_else(stopped)? {
                ResponseLine::Result(response) => {
                    let text = serde_json::to_vec(&response).unwrap_or_default();
                    return serde_json::from_slice(&text).map_err(calls::failure);
                }
                ResponseLine::Error(error) => return Err(error),
                ResponseLine::Progress(progress) => report(&progress),
                ResponseLine::Event(_) | ResponseLine::Dropped(_) | ResponseLine::Heartbeat {} => {}
            }
        }
    }

    /// Sets the source of passphrases for publishers' keys. Calls after the first are ignored.
    pub fn set_passphrases(&self, unlock: Arc<dyn PassphraseProvider>) {
        let _ = self.event_loop.passphrases.set(unlock);
    }

    /// Applies new limits, budgets and maintenance windows. All other settings need a restart.
    pub async fn configure(&self, config: NodeConfig) {
        // A stopping node needs no configuration.
        let _ = self.event_loop.run(|runtime| Box::pin(runtime.configure(config))).await;
    }

    /// Waits until the node has installed another version of Updraft. The caller must then start that version in place
    /// of this one.
    pub async fn replaced(&self) {
        self.replaced.cancelled().await;
    }

    /// Asks the node to stop.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Waits until the node has generated a new identity. It must then be restarted.
    pub async fn identity_renewed(&self) {
        self.renewed.cancelled().await;
    }

    /// Waits until another seed has taken over as leader. This seed must then be stopped, and can be restarted as a
    /// standby.
    pub async fn lease_lost(&self) {
        self.deposed.cancelled().await;
    }

    /// Waits until the node has stopped.
    pub async fn stopped(self) {
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the node failed");
        }
    }

    /// Waits until the node listens on at least one address, and returns its listen addresses.
    pub async fn listening(&mut self) -> Vec<String> {
        match self.listening.wait_for(|addresses| !addresses.is_empty()).await {
            Ok(addresses) => addresses.clone(),
            Err(_) => Vec::new(),
        }
    }
}
