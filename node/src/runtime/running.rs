//! A node that runs in this process, as the program that started it sees it.

use std::fs::File;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use updraft_protocol::peer::PeerId;

use super::calls;
use super::event_loop::EventLoop;
use crate::config::NodeConfig;
use crate::control::messages::{ApiRequest, ErrorBody, ErrorCode, RequestProgress, ResponseLine};
use crate::control::{ApiCall, reply};
use crate::publisher::keys::PassphraseProvider;

/// A node that runs in this process.
#[derive(Debug)]
pub struct RunningNode {
    pub peer_id: PeerId,
    /// Where its HTTP server is, if it has one.
    pub http: Option<SocketAddr>,
    /// The addresses that it listens on, as they become known.
    pub listening: watch::Receiver<Vec<String>>,
    pub(super) calls: mpsc::Sender<ApiCall>,
    pub(super) event_loop: EventLoop,
    pub(super) stop: CancellationToken,
    pub(super) replaced: CancellationToken,
    pub(super) renewed: CancellationToken,
    pub(super) deposed: CancellationToken,
    pub(super) task: JoinHandle<()>,
}

impl RunningNode {
    /// Asks the node as a client of its local API does, and waits for the answer.
    pub async fn request<R: DeserializeOwned>(&self, request: ApiRequest) -> Result<R, ErrorBody> {
        serde_json::from_value(self.request_with(request, Vec::new(), |_| {}).await?).map_err(calls::failure)
    }

    /// The same, with the open files of the paths in the request. Reports the progress.
    pub(crate) async fn request_with(
        &self,
        request: ApiRequest,
        files: Vec<File>,
        mut report: impl FnMut(&RequestProgress),
    ) -> Result<Value, ErrorBody> {
        let stopped = || ErrorBody::new(ErrorCode::NodeUnreachable, "the node has stopped");
        let (reply, mut lines) = reply::channel();
        self.calls.send(ApiCall { request, files, reply }).await.map_err(|_| stopped())?;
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

    /// Who is asked for the passphrases of publishers' keys. Only the first counts.
    pub(crate) fn unlock_keys(&self, unlock: Arc<dyn PassphraseProvider>) {
        let _ = self.event_loop.unlock.set(unlock);
    }

    /// Has the node take over limits, budgets and maintenance windows; everything else needs another start.
    pub(crate) async fn configure(&self, config: NodeConfig) {
        // One that stops needs no configuration.
        let _ = self.event_loop.run(|runtime| Box::pin(runtime.configure(config))).await;
    }

    /// Waits until the node has installed another version of itself, which is to be started in its place.
    pub(crate) async fn replaced(&self) {
        self.replaced.cancelled().await;
    }

    /// Asks the node to stop.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Waits until the node has made itself a new identity. It must be stopped, and started again with that.
    pub(crate) async fn identity_renewed(&self) {
        self.renewed.cancelled().await;
    }

    /// Waits until another seed has taken over. This one must be stopped, and can be started again to stand by.
    pub(crate) async fn lease_lost(&self) {
        self.deposed.cancelled().await;
    }

    /// Waits until the node has stopped.
    pub async fn stopped(self) {
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the node failed");
        }
    }

    /// Waits until at least one address accepts connections.
    pub async fn listening(&mut self) -> Vec<String> {
        match self.listening.wait_for(|addresses| !addresses.is_empty()).await {
            Ok(addresses) => addresses.clone(),
            Err(_) => Vec::new(),
        }
    }
}
