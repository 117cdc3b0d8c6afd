//! Connects web seeds with the engine and the store: requests go over HTTP, received blocks go to the store.

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use updraft_config::web_seed::WebSeedUrl;
use updraft_engine::io::{Input, SwarmInput};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::transfer::web_seeds::{encrypted_path, id_of, path_of, path_of_file};
use updraft_gateway::ServedRepository as _;
use updraft_http::admission::PendingAdmission;
use updraft_http::cipher;
use updraft_network::swarm::{BlockIo as _, ReceivedBlock};
use updraft_network::web_seeds::{WebBlockRequest, WebFileRequest, WebSeedBackend, WebSeedClients};
use updraft_protocol::digest::Digest;
use updraft_protocol::key::SigningKey;
use updraft_protocol::members::{ArtifactKey, Signed};
use updraft_protocol::meta::{MetaFile, MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::ticket::Ticket;
use updraft_protocol::transfer::BlockRange;

use super::blocks::StoreBlocks;
use crate::runtime::Runtime;
use crate::runtime::api::http_backend::HttpBackend;

/// The parts of this node that the web seed client needs.
pub(crate) struct NodeBackend {
    pub http: Arc<HttpBackend>,
    pub(crate) me: PeerId,
    pub signer: SigningKey,
}

impl WebSeedBackend for NodeBackend {
    fn store_block(&self, from: &PeerId, artifact: &Digest, block: BlockRange, bytes: &[u8]) -> Vec<SwarmInput> {
        let blocks = StoreBlocks(self.http.storage.store.clone());
        let written = blocks.write(&ReceivedBlock { from, artifact: *artifact, block, bytes });
        written.save_if_due(&blocks, artifact).into_inputs(from, *artifact, block)
    }

    fn matching_key(&self, artifact: &Digest, first_piece: &[u8]) -> Option<ArtifactKey> {
        let stored = self.http.storage.store.get(artifact)?;
        let manifest = stored.manifest();
        let mut plain = Vec::new();
        let first = manifest.index(0)?;
        self.http.storage.artifact_keys.all(artifact).into_iter().find(|key| {
            first_piece.clone_into(&mut plain);
            cipher::apply_keystream(key, 0, &mut plain);
            manifest.verify_piece(first, &plain)
        })
    }

    fn key_request(&self, artifact: &Digest) -> Option<PendingAdmission> {
        let policy = self.http.admission()?;
        PendingAdmission::new(&self.me, &policy.credential, *artifact, &policy.repository, &self.signer)
    }

    fn receive_key(&self, from: &PeerId, artifact: &Digest, key: ArtifactKey, voucher: Option<Signed>) {
        let role = self.http.admission().map(|policy| policy.keys.clone()).unwrap_or_default();
        self.http.storage.receive_key(from, false, artifact, (key, voucher), &role);
    }
}

/// Starts the clients for the web seeds at these URLs.
pub(crate) fn start(
    urls: &[WebSeedUrl],
    node: NodeBackend,
    inputs: &mpsc::Sender<Input>,
    stop: &CancellationToken,
) -> WebSeedClients {
    let seeds = urls.iter().map(|seed| (id_of(&seed.to_string()), seed.url().clone()));
    let backend: Arc<dyn WebSeedBackend> = Arc::new(node);
    WebSeedClients::new(seeds, &backend, inputs, stop)
}

/// Merges the web seeds of the configuration and of the ticket, without duplicates.
pub(crate) fn all(configured: &[WebSeedUrl], ticket: Option<&Ticket>) -> Vec<WebSeedUrl> {
    let mut urls = configured.to_vec();
    for text in ticket.iter().flat_map(|ticket| &ticket.web_seeds) {
        match text.parse() {
            Ok(url) if !urls.contains(&url) => urls.push(url),
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "a web seed of the ticket is left out"),
        }
    }
    urls
}

impl Runtime {
    /// Requests a block from a web seed, if the catalog has a path for the artifact.
    pub(crate) fn request_web_block(&mut self, seed: PeerId, handle: u32, artifact: Digest, block: BlockRange) {
        if let Some(wanted) = self.wanted(&seed, handle, artifact, block) {
            self.web_seeds.request(&seed, wanted);
        } else {
            let reason = "no current release names what is fetched".to_owned();
            self.backlog.push_back(Input::WebSeedFailed { seed, artifact, block, reason });
        }
    }

    /// Whether a web seed serves releases unencrypted.
    fn serves_plaintext(&self, seed: &PeerId) -> bool {
        self.http_backend.admits_guests() || self.web_seeds.is_directory(seed)
    }

    fn wanted(&self, seed: &PeerId, handle: u32, artifact: Digest, block: BlockRange) -> Option<WebBlockRequest> {
        let download = self.engine.downloads().find(|download| download.sha256 == artifact)?;
        let length = download.length;
        let path = path_of(download);
        if self.serves_plaintext(seed) {
            return Some(WebBlockRequest { handle, artifact, length, path, first_piece: None, block });
        }
        let stored = self.storage.store.get(&artifact)?;
        let first_piece = Some(stored.manifest().length_of(stored.manifest().index(0)?));
        Some(WebBlockRequest { handle, artifact, length, path: encrypted_path(&path), first_piece, block })
    }

    /// Requests a metadata file from a web seed.
    pub(crate) fn request_web_file(&mut self, seed: PeerId, request_id: u64, request: &MetaRequest) {
        let view = self.engine.catalog().map(AsRef::as_ref);
        let wanted = if request.file == MetaFile::Head {
            let timestamp_version = view.map_or(0, CatalogView::timestamp_version);
            Some(WebFileRequest::Head { root_version: self.engine.root_version(), timestamp_version })
        } else {
            let max_bytes = request.max_response_bytes();
            let is_encrypted = matches!(request.file, MetaFile::Manifest { .. }) && !self.serves_plaintext(&seed);
            let path = path_of_file(&request.file, self.engine.downloads().cloned())
                .map(|path| if is_encrypted { encrypted_path(&path) } else { path });
            path.map(|path| WebFileRequest::Path { path, max_bytes })
        };
        if let Some(wanted) = wanted {
            self.web_seeds.request_file(&seed, request_id, wanted);
        } else {
            let response = SwarmInput::MetaResponded { request_id, peer: seed, result: Ok(MetaResponse::NotFound) };
            self.backlog.push_back(Input::Swarm(response));
        }
    }
}
