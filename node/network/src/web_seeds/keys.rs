//! The keys of artifacts that are encrypted on web seeds.
//!
//! Neighbours send them, and so does the HTTP server of a seed to machines that reach nobody else. Any sender may
//! misbehave. So a key is used for a server only after it has decrypted that server's first piece of the artifact to
//! the signed bytes. A corrupt piece after that is the server's fault.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use reqwest::StatusCode;
use serde::Deserialize;
use tokio::sync::Mutex;
use updraft_engine::io::Input;
use updraft_http::admission::{AdmissionResponse, MAX_RESPONSE_BYTES};
use updraft_http::http_client::{self, LazyClient, read_body};
use updraft_platform::tasks::blocking;
use updraft_protocol::digest::Digest;
use updraft_protocol::members::ArtifactKey;
use updraft_protocol::transfer::BlockRange;
use url::Url;

use super::{BLOCK_TIMEOUT, WebBlockRequest, WebSeedClient, read_block};

/// Maximum number of verified keys cached for one web seed. A full cache is cleared; verifying a key again costs the
/// download of one piece.
const MAX_VERIFIED_KEYS: usize = 256;

const NO_KEY: &str = "the artifact is encrypted there, and no peer has sent its key; if this machine can only make HTTP requests, name the HTTP server of the seed, too (--web-seed URL)";
const WRONG_KEY: &str = "the artifact is encrypted there with another key than the seed has; copy it there again";

/// The verified decryption keys of the artifacts on one web seed, by artifact digest.
pub(super) type VerifiedKeys = Mutex<BTreeMap<Digest, ArtifactKey>>;

/// The body of the HTTP response with which a node refuses to admit a machine.
#[derive(Deserialize)]
struct RefusalBody {
    error: String,
}

impl WebSeedClient {
    /// Returns the key that decrypts the artifact of `wanted` on this web seed; `None` if the artifact is not
    /// encrypted.
    pub(super) async fn key_of(&self, wanted: &WebBlockRequest) -> Result<Option<ArtifactKey>, String> {
        let (artifact, Some(length)) = (wanted.artifact, wanted.first_piece) else { return Ok(None) };
        let mut verified = self.verified_keys.lock().await;
        if let Some(key) = verified.get(&artifact) {
            return Ok(Some(*key));
        }
        let first = WebBlockRequest { block: BlockRange { offset: 0, length }, ..wanted.clone() };
        let mut response = self.request_range(&first, u64::from(length)).await?;
        let mut left_over = Bytes::new();
        let reading = read_block(&mut response, &mut left_over, length as usize);
        let piece = tokio::time::timeout(BLOCK_TIMEOUT, reading).await;
        let piece: Arc<[u8]> = piece.map_err(|_| "it takes too long for a block".to_owned())??.into();
        let mut key = self.matching_key(artifact, &piece).await;
        if key.is_none() {
            self.request_key(artifact).await?;
            key = self.matching_key(artifact, &piece).await;
        }
        let key = key.ok_or(WRONG_KEY)?;
        if verified.len() >= MAX_VERIFIED_KEYS {
            verified.clear();
        }
        verified.insert(artifact, key);
        Ok(Some(key))
    }

    /// Returns the received key that decrypts `piece`, the first piece of `artifact`; `None` if no received key does.
    async fn matching_key(&self, artifact: Digest, piece: &Arc<[u8]>) -> Option<ArtifactKey> {
        let backend = Arc::clone(&self.backend);
        let piece = Arc::clone(piece);
        blocking(move || backend.matching_key(&artifact, &piece)).await
    }

    /// Requests the key of `artifact` from each HTTP web seed in turn, since any of them may be a seed.
    async fn request_key(&self, artifact: Digest) -> Result<(), String> {
        let mut reason = NO_KEY.to_owned();
        for server in &*self.servers {
            match self.request_key_from(server, artifact).await {
                Some(Ok(())) => return Ok(()),
                Some(Err(refused)) => reason = format!("{server} gives this machine no key: {refused}"),
                None => {}
            }
        }
        Err(reason)
    }

    /// Requests the key of `artifact` from `server`, with proof of this machine's membership. `None` if no Updraft node
    /// responds at `server`, as with a static mirror.
    async fn request_key_from(&self, server: &Url, artifact: Digest) -> Option<Result<(), String>> {
        let request = self.backend.key_request(&artifact)?;
        let url = server.join(&format!("members/{}", request.request)).ok()?;
        let response = http_client::send(LazyClient::default().get(server).ok()?.get(url)).await.ok()?;
        let status = response.status();
        let body = read_body(response, "answer", MAX_RESPONSE_BYTES).await.ok()?;
        if status != StatusCode::OK {
            return Some(Err(serde_json::from_slice::<RefusalBody>(&body).ok()?.error));
        }
        let admission: AdmissionResponse = serde_json::from_slice(&body).ok()?;
        if let Some(grant) = &admission.grant {
            self.emit(Input::Granted(grant.clone())).await;
        }
        let Some(key) = request.decrypt_key(&admission) else {
            return Some(Err(
                "it does not have the artifact, or this machine's ticket is for other products".to_owned()
            ));
        };
        let backend = Arc::clone(&self.backend);
        let id = self.id.clone();
        blocking(move || backend.receive_key(&id, &artifact, key, admission.voucher)).await;
        Some(Ok(()))
    }
}
