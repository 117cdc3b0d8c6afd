//! Metadata files from a web seed, for nodes that learn of releases over HTTP.
//!
//! A web seed has the files of a TUF repository with consistent snapshots. The head, which peers send as one message,
//! is assembled here from `timestamp.json` and the snapshot that it names. Nothing is verified here: the engine treats
//! the result like a peer's response.

use std::sync::Arc;

use reqwest::StatusCode;
use reqwest::header::{CACHE_CONTROL, ETAG, HeaderMap, HeaderValue, IF_NONE_MATCH};
use serde::Deserialize;
use updraft_engine::io::{Input, SwarmInput};
use updraft_http::http_client::{self, read_body};
use updraft_platform::lock::lock;
use updraft_platform::tasks::spawn;
use updraft_protocol::digest::Digest;
use updraft_protocol::head::Head;
use updraft_protocol::limits::{MAX_HEAD_BYTES, MAX_ROOT_BYTES, MAX_TIMESTAMP_BYTES};
use updraft_protocol::meta::MetaResponse;
use updraft_protocol::peer::PeerId;

use super::{FILE_TIMEOUT, WebSeedClient, WebSeedClients};

/// A metadata file to fetch from a web seed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum WebFileRequest {
    /// The newest timestamp and snapshot, as a head.
    Head {
        /// The version of this node's trusted root. A newer root is mentioned in the head.
        root_version: u64,
        /// The version of this node's trusted timestamp.
        timestamp_version: u64,
    },
    /// A file by its path below the base URL.
    Path { path: String, max_bytes: u64 },
}

/// The head that was last assembled from a web seed's files, with the `ETag` of its timestamp file. The head is reused
/// only after the node has accepted that timestamp or a newer one. Until then, a newer root may exist that an HTTP
/// cache hid.
#[derive(Debug, Clone)]
pub(super) struct CachedHead {
    /// The node's root version when the head was assembled. The head shows whether a newer root than this exists.
    root_version: u64,
    timestamp_version: u64,
    etag: HeaderValue,
    head: Vec<u8>,
}

/// A web seed's response to a request for a file.
struct WebFileResponse {
    status: StatusCode,
    etag: Option<HeaderValue>,
    /// Empty unless the status is 200.
    body: Vec<u8>,
}

/// Parses the version of a timestamp file, and the version of the snapshot that it names. `None` if the file is
/// malformed.
fn versions(timestamp: &[u8]) -> Option<(u64, u64)> {
    let timestamp: serde_json::Value = serde_json::from_slice(timestamp).ok()?;
    let signed = timestamp.get("signed")?;
    let snapshot = signed.get("meta")?.get("snapshot.json")?;
    Some((signed.get("version")?.as_u64()?, snapshot.get("version")?.as_u64()?))
}

/// A metadata file, parsed only as far as its version.
#[derive(Deserialize)]
struct VersionedFile {
    signed: SignedVersion,
}

#[derive(Deserialize)]
struct SignedVersion {
    version: u64,
}

/// Whether `bytes` match the file name in `path`, which begins with the file's SHA-256 or version. Some hosts respond
/// with a web page if they lack a file.
fn matches_name(path: &str, bytes: &[u8]) -> bool {
    let id = path.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or_default();
    let version =
        || serde_json::from_slice::<VersionedFile>(bytes).ok().map(|metadata| metadata.signed.version.to_string());
    id == Digest::of(bytes).to_string() || version().is_some_and(|version| version == id)
}

impl WebSeedClients {
    /// Requests a file from a web seed. The response is a [`SwarmInput::MetaResponded`].
    pub fn request_file(&self, id: &PeerId, request_id: u64, wanted: WebFileRequest) {
        let Some(seed) = self.seeds.get(id) else { return };
        // A file in flight is not requested again: the newest request gets the response.
        if lock(&seed.files).insert(wanted.clone(), request_id).is_some() {
            return;
        }
        let seed = Arc::clone(seed);
        spawn(async move {
            let stop = seed.stop.clone();
            stop.run_until_cancelled(seed.fetch_file(wanted)).await;
        });
    }
}

impl WebSeedClient {
    async fn fetch_file(&self, wanted: WebFileRequest) {
        let file = async {
            match &wanted {
                WebFileRequest::Head { root_version, timestamp_version } => {
                    self.head(*root_version, *timestamp_version).await
                }
                WebFileRequest::Path { path, max_bytes } => self.fetch_path(path, *max_bytes).await,
            }
        };
        let response = tokio::time::timeout(FILE_TIMEOUT, file).await;
        let result = response.unwrap_or_else(|_| Err("it takes too long for a file".to_owned()));
        let result = result.inspect_err(|_| self.client.reset());
        let Some(request_id) = lock(&self.files).remove(&wanted) else { return };
        self.emit(Input::Swarm(SwarmInput::MetaResponded { request_id, peer: self.id.clone(), result })).await;
    }

    async fn get(&self, path: &str, max_bytes: u64, headers: HeaderMap) -> Result<WebFileResponse, String> {
        if self.is_directory() {
            let body = self.read_file(path, max_bytes).await?;
            let status = if body.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
            return Ok(WebFileResponse { status, etag: None, body: body.unwrap_or_default() });
        }
        let request = self.client.get(&self.base)?.get(self.url(path)).headers(headers);
        let response = http_client::send(request).await?;
        let status = response.status();
        let etag = response.headers().get(ETAG).cloned();
        let body = if status == StatusCode::OK { read_body(response, path, max_bytes).await? } else { Vec::new() };
        Ok(WebFileResponse { status, etag, body })
    }

    /// The error message for a file that the web seed did not serve.
    fn missing_reason(&self, path: &str, status: StatusCode) -> String {
        if self.is_directory() {
            format!("the copy there lacks {path}; `updraft mirror` completes it")
        } else {
            format!("it answered {status} for {path}")
        }
    }

    /// Fetches the file at `path` below the base URL. The response holds the file, or says why it is unavailable.
    async fn fetch_path(&self, path: &str, max_bytes: u64) -> Result<MetaResponse, String> {
        let WebFileResponse { status, body, .. } = self.get(path, max_bytes, HeaderMap::new()).await?;
        if status == StatusCode::OK {
            let something_else = || MetaResponse::Refused { reason: format!("it sends something else as {path}") };
            return Ok(if matches_name(path, &body) { MetaResponse::File(body) } else { something_else() });
        }
        let reason = self.missing_reason(path, status);
        // S3 responds with 403 where others use 404.
        let is_missing = [StatusCode::NOT_FOUND, StatusCode::GONE, StatusCode::FORBIDDEN].contains(&status);
        if is_missing { Ok(MetaResponse::Refused { reason }) } else { Err(reason) }
    }

    /// Fetches the newest head. While the timestamp is unchanged, that costs the server one response without a body.
    async fn head(&self, root_version: u64, trusted_version: u64) -> Result<MetaResponse, String> {
        let path = "metadata/timestamp.json";
        let is_known =
            |last: &CachedHead| last.root_version == root_version && last.timestamp_version <= trusted_version;
        let last = lock(&self.last_head).clone().filter(is_known);
        // An intermediate cache may serve a copy that is up to a minute old.
        let mut headers = HeaderMap::new();
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("max-age=60"));
        if let Some(last) = &last {
            headers.insert(IF_NONE_MATCH, last.etag.clone());
        }
        let WebFileResponse { status, etag, body: timestamp } = self.get(path, MAX_TIMESTAMP_BYTES, headers).await?;
        match (status, last) {
            (StatusCode::NOT_MODIFIED, Some(last)) => return Ok(MetaResponse::File(last.head)),
            (StatusCode::OK, _) => {}
            _ => return Err(self.missing_reason(path, status)),
        }
        let (timestamp_version, snapshot_version) =
            versions(&timestamp).ok_or_else(|| format!("its {path} is not TUF metadata"))?;
        let path = format!("metadata/{snapshot_version}.snapshot.json");
        let snapshot = match self.fetch_path(&path, MAX_HEAD_BYTES as u64).await? {
            MetaResponse::File(snapshot) => snapshot,
            response => return Ok(response),
        };
        // After a change of keys the new timestamp verifies under the new root only. The head says that there is one.
        let next_root = root_version.saturating_add(1);
        let next = self.fetch_path(&format!("metadata/{next_root}.root.json"), MAX_ROOT_BYTES).await?;
        let newest_root = if matches!(next, MetaResponse::File(_)) { next_root } else { root_version };
        let head = Head { root_version: newest_root, timestamp, snapshot, inlines: Vec::new() }.encode();
        let last = etag.map(|etag| CachedHead { root_version, timestamp_version, etag, head: head.clone() });
        *lock(&self.last_head) = last;
        Ok(MetaResponse::File(head))
    }
}
