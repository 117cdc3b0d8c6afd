//! Fetches from web seeds: plain HTTP servers that serve ranges of whole artifacts, and metadata files
//! (`web_seeds/files.rs`). Artifacts that they must not read are encrypted there (`web_seeds/keys.rs`). A directory can
//! act as a server (`web_seeds/directory.rs`).
//!
//! Data arrives block by block, as from any neighbour; consecutive blocks share one request. No server is trusted: the
//! store verifies every piece. Whatever the response, a request is bounded in time, and in memory to one block.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{CONTENT_RANGE, CONTENT_TYPE, RANGE};
use reqwest::{Response, StatusCode};
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;
use updraft_engine::io::{Input, SwarmInput};
use updraft_http::admission::PendingAdmission;
use updraft_http::cipher;
use updraft_http::http_client::{self, LazyClient, describe_error};
use updraft_platform::lock::lock;
use updraft_platform::tasks::{blocking, spawn};
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_BLOCK_BYTES;
use updraft_protocol::members::{ArtifactKey, Signed};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;
use url::Url;

use self::files::CachedHead;
pub use self::files::WebFileRequest;
use self::keys::VerifiedKeys;

mod directory;
mod files;
mod keys;

/// Maximum number of concurrent requests to one web seed. One request fills a link unless the latency is high; two more
/// hide the latency.
const MAX_REQUESTS: usize = 3;
/// Minimum number of queued bytes before another concurrent request starts, because hosts also charge per request.
const MIN_REQUEST_BYTES: u64 = 512 * 1024;
/// Delay before a request, in which more blocks can be batched into it.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// Maximum number of bytes in one range request, so that other blocks are not starved.
const MAX_REQUEST_BYTES: u64 = 8 * 1024 * 1024;
/// Time for which a whole-file response, from a server that ignores ranges, stays open while no block is requested.
/// Such pauses occur when limits slow a download.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for receiving one block of a response. The download scheduler waits for this timeout.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for downloading a metadata file. The largest file has some megabytes.
const FILE_TIMEOUT: Duration = Duration::from_secs(600);

/// The services that web seed clients need from the node: storing blocks and finding keys. Calls may block on the disk.
pub trait WebSeedBackend: Send + Sync + 'static {
    /// Stores a received block, and returns the resulting inputs for the engine.
    fn store_block(&self, from: &PeerId, artifact: &Digest, block: BlockRange, bytes: &[u8]) -> Vec<SwarmInput>;

    /// Returns the received key that decrypts `first_piece` of `artifact`; `None` if no received key does.
    fn matching_key(&self, artifact: &Digest, first_piece: &[u8]) -> Option<ArtifactKey>;

    /// The request that gets an artifact's key from a seed's HTTP server. `None` if the node cannot make one now.
    fn key_request(&self, artifact: &Digest) -> Option<PendingAdmission>;

    /// Records an artifact's decryption key, received from `from`.
    fn receive_key(&self, from: &PeerId, artifact: &Digest, key: ArtifactKey, voucher: Option<Signed>);
}

/// A block to fetch from a web seed.
#[derive(Debug, Clone)]
pub struct WebBlockRequest {
    /// The session-local number of the artifact, used to request and cancel the block.
    pub handle: u32,
    pub artifact: Digest,
    /// The length of the artifact in bytes.
    pub length: u64,
    /// The path of the artifact below the server's base URL.
    pub path: String,
    /// Length in bytes of the artifact's first piece, which is used to find the right decryption key. `None` if the
    /// artifact is not encrypted on the server.
    pub first_piece: Option<u32>,
    pub block: BlockRange,
}

/// The clients for all web seeds of a node, by peer id.
pub struct WebSeedClients {
    seeds: BTreeMap<PeerId, Arc<WebSeedClient>>,
}

/// The client for one web seed, with its pending requests. The engine bounds the number of requests.
struct WebSeedClient {
    id: PeerId,
    base: Url,
    client: LazyClient,
    /// Base URLs of all the node's HTTP web seeds. One may be the HTTP server of a seed, which hands out keys.
    servers: Arc<[Url]>,
    backend: Arc<dyn WebSeedBackend>,
    verified_keys: VerifiedKeys,
    inputs: mpsc::Sender<Input>,
    stop: CancellationToken,
    queue: Mutex<BlockQueue>,
    /// Notified when a block is queued.
    queued: Notify,
    /// Metadata files in flight, each with the id of the request that gets the response.
    files: Mutex<BTreeMap<WebFileRequest, u64>>,
    last_head: Mutex<Option<CachedHead>>,
}

#[derive(Default)]
struct BlockQueue {
    waiting: VecDeque<WebBlockRequest>,
    /// Blocks that are still wanted, queued or in flight.
    pending: BTreeSet<(u32, BlockRange)>,
    workers: usize,
    /// Whether the server ignores `Range` headers. If so, a second request would fetch the same file again.
    ignores_ranges: bool,
}

impl BlockQueue {
    /// Removes and returns consecutive blocks for one range request: the block that has waited longest, and those
    /// adjacent to it.
    fn take_run(&mut self) -> VecDeque<WebBlockRequest> {
        let joins = |one: &WebBlockRequest, next: &WebBlockRequest| {
            one.artifact == next.artifact && one.block.end() == next.block.offset
        };
        let before = |next: usize| {
            let next = self.waiting.get(next)?;
            self.waiting.iter().position(|one| joins(one, next))
        };
        let mut first = 0;
        while let Some(index) = before(first) {
            first = index;
        }
        let mut run: VecDeque<WebBlockRequest> = self.waiting.remove(first).into_iter().collect();
        let mut bytes = 0;
        while let Some(last) = run.back() {
            bytes += u64::from(last.block.length);
            let next = self.waiting.iter().position(|next| joins(last, next));
            if bytes >= MAX_REQUEST_BYTES {
                break;
            }
            let Some(index) = next else { break };
            run.extend(self.waiting.remove(index));
        }
        run
    }

    /// Removes and returns the queued block of `artifact` with the lowest offset at or after `offset`.
    fn take_from(&mut self, artifact: &Digest, offset: u64) -> Option<WebBlockRequest> {
        let waiting = self.waiting.iter().enumerate();
        let later = waiting.filter(|(_, wanted)| wanted.artifact == *artifact && wanted.block.offset >= offset);
        let (index, _) = later.min_by_key(|(_, wanted)| wanted.block.offset)?;
        self.waiting.remove(index)
    }
}

impl WebSeedClients {
    /// Creates a client for each pair of peer id and base URL. The clients send their results to `inputs` until `stop`
    /// is cancelled.
    pub fn new(
        urls: impl IntoIterator<Item = (PeerId, Url)>,
        backend: &Arc<dyn WebSeedBackend>,
        inputs: &mpsc::Sender<Input>,
        stop: &CancellationToken,
    ) -> Self {
        let urls: Vec<(PeerId, Url)> = urls.into_iter().collect();
        let servers = urls.iter().map(|(_, base)| base).filter(|base| base.scheme() != "file");
        let servers: Arc<[Url]> = servers.cloned().collect();
        let seed = |(id, base): (PeerId, Url)| {
            let seed = WebSeedClient {
                id: id.clone(),
                base,
                client: LazyClient::default(),
                servers: Arc::clone(&servers),
                backend: Arc::clone(backend),
                verified_keys: VerifiedKeys::default(),
                inputs: inputs.clone(),
                stop: stop.clone(),
                queue: Mutex::default(),
                queued: Notify::new(),
                files: Mutex::default(),
                last_head: Mutex::default(),
            };
            (id, Arc::new(seed))
        };
        Self { seeds: urls.into_iter().map(seed).collect() }
    }

    /// Whether `id` belongs to a web seed.
    pub fn contains(&self, id: &PeerId) -> bool {
        self.seeds.contains_key(id)
    }

    /// Whether `id` belongs to a web seed that is a local directory.
    pub fn is_directory(&self, id: &PeerId) -> bool {
        self.seeds.get(id).is_some_and(|seed| seed.is_directory())
    }

    /// Requests a block from a web seed.
    pub fn request(&self, id: &PeerId, wanted: WebBlockRequest) {
        let Some(seed) = self.seeds.get(id) else { return };
        let mut queue = lock(&seed.queue);
        queue.pending.insert((wanted.handle, wanted.block));
        queue.waiting.push_back(wanted);
        seed.queued.notify_one();
        let max_workers = if queue.ignores_ranges { 1 } else { MAX_REQUESTS };
        let waiting_bytes = || queue.waiting.iter().map(|wanted| u64::from(wanted.block.length)).sum::<u64>();
        if queue.workers == 0 || (queue.workers < max_workers && waiting_bytes() >= MIN_REQUEST_BYTES) {
            queue.workers += 1;
            let seed = Arc::clone(seed);
            spawn(async move {
                // The engine requests consecutive blocks one by one.
                tokio::time::sleep(BATCH_DELAY).await;
                let stop = seed.stop.clone();
                stop.run_until_cancelled(seed.drain_queue()).await;
            });
        }
    }

    /// Cancels the request for a block.
    pub fn cancel(&self, id: &PeerId, handle: u32, block: BlockRange) {
        let Some(seed) = self.seeds.get(id) else { return };
        let mut queue = lock(&seed.queue);
        queue.waiting.retain(|wanted| (wanted.handle, wanted.block) != (handle, block));
        queue.pending.remove(&(handle, block));
    }
}

impl WebSeedClient {
    /// The URL of a file of the repository.
    fn url(&self, path: &str) -> Url {
        let mut url = self.base.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path.split('/'));
        }
        // S3 takes a plus for a space. Versions may have one.
        url.set_path(&url.path().replace('+', "%2B"));
        url
    }

    /// Fetches queued blocks until the queue is empty.
    async fn drain_queue(&self) {
        loop {
            let mut run = {
                let mut queue = lock(&self.queue);
                let run = queue.take_run();
                if run.is_empty() {
                    queue.workers -= 1;
                    return;
                }
                run
            };
            if let Err(reason) = self.fetch_all(&mut run).await {
                for (index, WebBlockRequest { handle, artifact, block, .. }) in run.into_iter().enumerate() {
                    // Cancelled blocks are no longer pending. One failure is reported even so.
                    if lock(&self.queue).pending.remove(&(handle, block)) || index == 0 {
                        let seed = self.id.clone();
                        let reason = reason.clone();
                        self.emit(Input::WebSeedFailed { seed, artifact, block, reason }).await;
                    }
                }
            }
        }
    }

    /// Fetches consecutive blocks. Some servers and proxies cut long responses: the rest is requested again, as long as
    /// there is progress.
    async fn fetch_all(&self, run: &mut VecDeque<WebBlockRequest>) -> Result<(), String> {
        loop {
            let before = run.len();
            let Err(reason) = self.fetch(run).await else { return Ok(()) };
            self.client.reset();
            if run.len() == before {
                return Err(reason);
            }
        }
    }

    async fn emit(&self, input: Input) {
        // The receiver is gone once the node stops.
        let _ = self.inputs.send(input).await;
    }

    /// Sends a range request for an artifact, from the start of the block `first` up to the offset `end`.
    async fn request_range(&self, first: &WebBlockRequest, end: u64) -> Result<Response, String> {
        let range = format!("bytes={}-{}", first.block.offset, end - 1);
        let request = self.client.get(&self.base)?.get(self.url(&first.path)).header(RANGE, range);
        let response = http_client::send(request).await?;
        require_artifact(&response, first)?;
        Ok(response)
    }

    /// Fetches `run` with one request, and removes the received blocks from it. A response with the whole file also
    /// serves blocks that are requested meanwhile.
    async fn fetch(&self, run: &mut VecDeque<WebBlockRequest>) -> Result<(), String> {
        if self.is_directory() {
            return self.read_blocks(run).await;
        }
        let (Some(first), Some(last)) = (run.front(), run.back()) else { return Ok(()) };
        let start = first.block.offset;
        let end = last.block.end();
        let key = self.key_of(first).await?;
        let mut response = self.request_range(first, end).await?;
        let is_whole = response.status() == StatusCode::OK;
        let (mut offset, end) = if is_whole { (0, first.length) } else { (start, end) };
        {
            let artifact = first.artifact;
            let mut queue = lock(&self.queue);
            queue.ignores_ranges = is_whole;
            if is_whole {
                // Another queued block may lie earlier in the file.
                queue.waiting.extend(run.drain(..));
                run.extend(queue.take_from(&artifact, 0));
            }
        }
        let mut left_over = Bytes::new();
        while let Some(next) = run.front() {
            let is_pending =
                |wanted: &WebBlockRequest| lock(&self.queue).pending.contains(&(wanted.handle, wanted.block));
            if !run.iter().any(is_pending) {
                return Ok(());
            }
            // In a whole file, bytes that were not requested are skipped.
            let gap = u32::try_from(next.block.offset.saturating_sub(offset)).unwrap_or(MAX_BLOCK_BYTES);
            let length = if gap > 0 { gap.min(MAX_BLOCK_BYTES) } else { next.block.length };
            let reading = read_block(&mut response, &mut left_over, length as usize);
            let block = tokio::time::timeout(BLOCK_TIMEOUT, reading).await;
            let block = block.map_err(|_| "it takes too long for a block".to_owned())??;
            offset += u64::from(length);
            if gap == 0
                && let Some(wanted) = run.pop_front()
            {
                self.handle_block(&wanted, block, key).await;
                if run.is_empty() && offset < end {
                    run.extend(self.next_queued(&wanted.artifact, offset).await);
                }
            }
        }
        Ok(())
    }

    /// Takes the next queued block of `artifact` at or after `offset`. Waits while the queue is empty. `None` if only
    /// other blocks are queued, or the wait times out.
    async fn next_queued(&self, artifact: &Digest, offset: u64) -> Option<WebBlockRequest> {
        let next = async {
            loop {
                {
                    let mut queue = lock(&self.queue);
                    if !queue.waiting.is_empty() {
                        return queue.take_from(artifact, offset);
                    }
                }
                self.queued.notified().await;
                tokio::time::sleep(BATCH_DELAY).await;
            }
        };
        tokio::time::timeout(IDLE_TIMEOUT, next).await.ok().flatten()
    }

    async fn handle_block(&self, wanted: &WebBlockRequest, mut bytes: Vec<u8>, key: Option<ArtifactKey>) {
        let WebBlockRequest { handle, artifact, block, .. } = *wanted;
        if !lock(&self.queue).pending.remove(&(handle, block)) {
            let peer = self.id.clone();
            let cancelled = Some(artifact);
            self.emit(Input::Swarm(SwarmInput::BlockUnwanted { peer, cancelled, block })).await;
            return;
        }
        let backend = Arc::clone(&self.backend);
        let id = self.id.clone();
        let storing = blocking(move || {
            if let Some(key) = &key {
                cipher::apply_keystream(key, block.offset, &mut bytes);
            }
            backend.store_block(&id, &artifact, block, &bytes)
        });
        for input in storing.await {
            self.emit(Input::Swarm(input)).await;
        }
    }
}

/// Reads the next `length` bytes of a response; the rest of the last chunk stays in `left_over`.
async fn read_block(response: &mut Response, left_over: &mut Bytes, length: usize) -> Result<Vec<u8>, String> {
    let mut block = Vec::with_capacity(length);
    while block.len() < length {
        if left_over.is_empty() {
            let chunk = response.chunk().await.map_err(|error| describe_error(&error))?;
            *left_over = chunk.ok_or_else(|| "the answer ended too early".to_owned())?;
        }
        let part = left_over.split_to(left_over.len().min(length - block.len()));
        block.extend_from_slice(&part);
    }
    Ok(block)
}

/// Fails unless the body is the requested range or the whole artifact: some servers and proxies ignore ranges.
fn require_artifact(response: &Response, wanted: &WebBlockRequest) -> Result<(), String> {
    let status = response.status();
    let start = wanted.block.offset;
    let range = response.headers().get(CONTENT_RANGE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let is_page = response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
    let length = match status {
        StatusCode::PARTIAL_CONTENT if range.starts_with(&format!("bytes {start}-")) => {
            range.rsplit('/').next().and_then(|length| length.parse().ok())
        }
        StatusCode::PARTIAL_CONTENT => {
            return Err(format!("it answered with another range than was asked for: '{range}'"));
        }
        // Captive portals respond like this for every server, which must not be banned for it.
        StatusCode::OK if is_page && response.content_length().is_none() => {
            return Err("it sends a web page, not the artifact; does this network ask for a login?".to_owned());
        }
        StatusCode::OK => response.content_length(),
        StatusCode::NOT_FOUND => return Err("it does not have the artifact (404)".to_owned()),
        _ => return Err(format!("it answered {status}")),
    };
    // Some hosts respond with a web page if they have no file.
    match length.filter(|length| *length != wanted.length) {
        Some(length) => Err(format!("it sends something else of {length} bytes, not the artifact")),
        None => Ok(()),
    }
}

impl std::fmt::Debug for WebSeedClients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.seeds.values().map(|seed| seed.base.as_str())).finish()
    }
}

#[cfg(test)]
mod tests;
