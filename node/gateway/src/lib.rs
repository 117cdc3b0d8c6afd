//! The HTTP server: `GET /update` for apps, and the repository for any TUF client.
//!
//! | path | response |
//! |---|---|
//! | `/update` | 200 and an offer, 204, 400 or 404: see `update` |
//! | `/metadata/FILE` | signed metadata: `timestamp.json`, `3.root.json`, `7.releases-editor.json` |
//! | `/targets/PATH` | targets under their consistent-snapshot names, `.../<sha256>.name` |
//! | `/sealed/PATH` | targets for web servers: artifacts are encrypted |
//! | `/members/REQUEST` | enrols a machine: see [`updraft_http::admission`] |
//! | `/releases/PATH` | the artifacts of releases under their plain names |
//! | `/feeds/KIND/...` | the offer of `/update`, in the formats of other update clients: see [`feeds`] |
//! | `/PRODUCT/controller/v1/...` | hawkBit's device API: see [`feeds::hawkbit`] |
//! | `/sites/PRODUCT[:CHANNEL]/PATH` | the files of an installed release, if its subscription has `serve` |
//! | `/v2/PRODUCT/...` | an OCI registry, if the installed release is an OCI image layout: see `registry` |
//! | `/healthz` | 200, or 503 with reasons |
//! | `/metrics` | `OpenMetrics` text, unless it has an address of its own |
//! | `/token/TOKEN/...` | any of these, with a token: see `access` |
//!
//! TUF percent-encodes role names in URLs. A path is decoded exactly once, here; the repository sees the name as it is
//! written in metadata, and never one with an empty, `.` or `..` component.
//!
//! Architecture invariant: this shell knows a [`ServedRepository`] and nothing of the swarm, the store or the
//! publisher. It only reads, and forwards the reports of devices. A client can cause only a limited amount of work for
//! a limited time: at `MAX_CONNECTIONS`, the idlest connection of the busiest network is evicted for a newer one;
//! headers have a timeout, and bodies have one buffer and a stall timeout. Releases are subject to the node's upload
//! limit; signed metadata is not.

mod access;
mod base_url;
mod conditional;
pub mod feeds;
pub mod files;
mod members;
mod monitoring;
mod multipart;
pub mod range;
mod registry;
mod throttle;
mod update;

use std::fmt;
use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Router};
pub use base_url::has_local_host;
pub use feeds::hawkbit::DeviceFeedback;
use futures::future::BoxFuture;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use prometheus_client::registry::Registry;
use serde::Serialize;
pub use throttle::UploadThrottle;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
pub use update::UpdateQuery;
pub use update::{UpdateOffer, UpdateResponse};
use updraft_engine::io::DeviceKey;
use updraft_http::admission::AdmissionResponse;
use updraft_http::connections::{ConnectionSlot, ConnectionTable, StallGuard};
use updraft_platform::tasks::{blocking, spawn};
use updraft_protocol::digest::Digest;
use updraft_protocol::members::{ArtifactKey, Refusal, Signed, TicketClaims};
use updraft_protocol::names::Product;
use updraft_protocol::time::UtcTime;

/// Maximum number of concurrent HTTP connections. A site may have hundreds of machines that all poll in the morning.
/// Bounds memory and descriptors.
pub(crate) const MAX_CONNECTIONS: usize = 1_024;

/// Maximum number of concurrent blocking calls; further calls queue. The calls share a thread pool with block storage
/// and signing, and each thread holds memory while it is in use.
const MAX_BLOCKING_CALLS: u32 = 2;
static BLOCKING_PERMITS: Semaphore = Semaphore::const_new(MAX_BLOCKING_CALLS as usize);

/// Timeout for a request's headers, and for the next request on an open connection. Load balancers keep idle
/// connections open for 60 s: if the node closed one first, a request at that moment would get 502.
const HEADER_TIMEOUT: Duration = Duration::from_secs(75);

/// Time for which a client may read nothing of a response body before its connection is closed. A device that
/// erases flash stops reading for a minute. Stalled connections block no other client: they are evicted first.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);

/// Maximum size of a request's headers, in bytes. Bounds memory per connection.
const MAX_HEADER_BYTES: usize = 16 * 1024;

/// Size of one read from a file, in bytes. The next chunk is read only after the client has taken the previous one,
/// which bounds memory per connection.
const CHUNK_BYTES: usize = 64 * 1024;

/// `Retry-After` of a 503 response, in seconds.
const RETRY_AFTER_S: u64 = 60;

/// Grace period for open requests at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Backoff after a failed accept, so that a lack of descriptors does not become a busy loop.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Interval between attempts to bind an address that this machine does not have yet.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The HTTP server's interface to the node. Methods that read files are called through [`run_blocking`]. All other
/// methods respond from memory, so that they never wait for a disk or for a download.
pub trait ServedRepository: Send + Sync + 'static {
    /// Returns the content of a metadata file, given its percent-decoded name in the repository. Reads from the disk,
    /// except for `timestamp.json`.
    fn metadata(&self, file: &str) -> Option<Vec<u8>>;

    /// Opens a TUF target by its consistent-snapshot path, `releases/P/1.0.0/any/<sha256>.name`. With `is_encrypted`,
    /// an artifact is sent encrypted, for web servers that must not read it. Reads from the disk.
    fn target(&self, path: &str, is_encrypted: bool) -> Option<TargetFile>;

    /// Opens the artifact of a release by its target path, `releases/P/1.0.0/any/name`. `None` unless this node has the
    /// complete artifact. Reads from the disk.
    fn release(&self, path: &str) -> Option<TargetFile>;

    /// Returns the download URL, relative to this server, of the artifact called `name`. If several releases of
    /// `product` have such an artifact, the newest is used.
    fn artifact_url(&self, product: &Product, name: &str) -> Option<String>;

    /// The configured public URL of this server, without a trailing slash. `None` if the URL is to be derived from each
    /// request.
    fn public_url(&self) -> Option<&str>;

    /// Whether programs of this machine get everything without a token.
    fn trusts_loopback(&self) -> bool;

    /// Opens a file of a product's installed release, given its percent-decoded path in that release. Reads from the
    /// disk.
    fn site_file(&self, product: &str, path: &str) -> Option<TargetFile>;

    /// Finds the update to offer to a caller of `/update`. [`UpdateQuery::Newest`] is slow, and so goes through
    /// [`run_blocking`].
    fn update(&self, query: &UpdateQuery) -> UpdateResponse;

    /// The update that a device may install through hawkBit's API.
    fn deployment<'a>(&'a self, device: &'a DeviceKey) -> BoxFuture<'a, UpdateResponse>;

    /// Records the feedback of a hawkBit device. Resolves to true once the feedback is on disk, or to false if it
    /// cannot be stored now.
    fn report(&self, feedback: DeviceFeedback) -> BoxFuture<'_, bool>;

    /// Whether everybody may fetch every product, without a ticket or token.
    fn admits_guests(&self) -> bool;

    /// Whether the access list opens this product to everybody.
    fn is_guest_product(&self, product: &Product) -> bool;

    /// Verifies an access token and returns its claims. `None` if the token is invalid, or no longer valid.
    fn token_claims(&self, token: &Signed) -> Option<TicketClaims>;

    /// Handles an [admission request](updraft_http::admission::AdmissionRequest) from a machine at this address. Reads private keys
    /// through [`run_blocking`].
    fn admit<'a>(&'a self, request: &'a str, address: IpAddr) -> BoxFuture<'a, Result<AdmissionResponse, Refusal>>;

    /// Verifies a range of a target that is about to be sent. Fails if the bytes are corrupt. Reads files.
    ///
    /// # Errors
    ///
    /// If the bytes are missing, corrupt or unreadable.
    fn verify_range(&self, target: &Digest, range: Range<u64>) -> io::Result<()>;

    /// The upload limiter for targets.
    fn throttle(&self) -> &UploadThrottle;

    /// The node's health.
    fn health(&self) -> HealthReport;

    /// The node's metrics.
    fn metrics(&self) -> Arc<Registry>;
}

/// A target's file on this machine, complete and verified.
#[derive(Debug)]
pub struct TargetFile {
    /// The file, opened for reading.
    pub file: File,
    pub length: u64,
    /// The SHA-256 of the file.
    pub sha256: Digest,
    /// The file's modification time at verification. Serving stops if the time changes. `None` if other programs cannot
    /// write to the file.
    pub modified: Option<SystemTime>,
    /// The date for `Last-Modified`, for clients that do not support entity tags. Set only if the content at the file's
    /// URL can change.
    pub last_modified: Option<UtcTime>,
    /// The key with which the file is encrypted as it is sent. `None` sends the file unencrypted.
    pub key: Option<ArtifactKey>,
}

impl TargetFile {
    /// Returns the digest for the entity tag. It identifies the bytes as they are sent, so it differs between the
    /// encrypted and the plain file.
    fn etag_digest(&self) -> Digest {
        match &self.key {
            Some(ArtifactKey(key)) => Digest::of(&[&key[..], self.sha256.as_bytes()].concat()),
            None => self.sha256,
        }
    }
}

/// The node's health, as `/healthz` reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// Problems, in sentences; empty if the node is healthy.
    pub problems: Vec<String>,
}

/// The routes that one listening address serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteSet {
    Full,
    /// All routes except `/metrics`, which is served on another address.
    WithoutMetrics,
    /// Only `/metrics` and `/healthz`.
    MetricsOnly,
}

/// A failure to start the HTTP server.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    #[error("cannot listen for HTTP on {address}: {source}; choose another address (--http ADDR:PORT, or off)")]
    Bind { address: SocketAddr, source: io::Error },
}

pub(crate) type SharedRepository = Arc<dyn ServedRepository>;

/// The source address of a request. [`throttle::LOCAL_COMMAND_IP`] if the request comes from an `updraft` command on this
/// machine.
#[derive(Debug, Clone, Copy)]
struct ClientAddr(IpAddr);

/// Starts the HTTP server on `address`, and serves the routes in `route_set` until `shutdown`. Returns the bound
/// address (with the actual port) and the server's task. After `shutdown`, the task ends once open requests have
/// finished or timed out. If the machine does not have the address yet, for example because a VPN is still starting,
/// binding is retried in the background.
///
/// # Errors
///
/// If the address cannot be bound.
pub async fn serve(
    address: SocketAddr,
    repository: Arc<dyn ServedRepository>,
    route_set: RouteSet,
    shutdown: CancellationToken,
) -> Result<(SocketAddr, JoinHandle<()>), GatewayError> {
    let bind = |source| GatewayError::Bind { address, source };
    let routes = routes(repository, route_set);
    let listener = match TcpListener::bind(address).await {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            tracing::warn!("{}; or wait until this machine has the address", bind(error));
            return Ok((address, spawn(accept_later(address, routes, shutdown))));
        }
        listener => listener.map_err(bind)?,
    };
    let address = listener.local_addr().map_err(bind)?;
    Ok((address, spawn(accept(listener, routes, shutdown))))
}

/// Serves `routes` as soon as this machine has `address`.
async fn accept_later(address: SocketAddr, routes: Router, shutdown: CancellationToken) {
    let bound = async {
        loop {
            tokio::time::sleep(BIND_RETRY_INTERVAL).await;
            if let Ok(listener) = TcpListener::bind(address).await {
                break listener;
            }
        }
    };
    if let Some(listener) = shutdown.run_until_cancelled(bound).await {
        accept(listener, routes, shutdown).await;
    }
}

/// Builds a router that serves only the repository's files, for `updraft` commands on this machine that copy the
/// repository.
pub fn local_router(repository: SharedRepository) -> Router {
    mirrored_routes().fallback(fallback).with_state(repository).layer(Extension(ClientAddr(throttle::LOCAL_COMMAND_IP)))
}

/// Builds the routes for the files that a web seed holds: metadata, targets and encrypted targets.
fn mirrored_routes() -> Router<SharedRepository> {
    Router::new()
        .route("/metadata/{*file}", get(files::metadata))
        .route("/targets/{*path}", get(files::artifact))
        .route("/sealed/{*path}", get(files::artifact))
}

fn routes(repository: SharedRepository, route_set: RouteSet) -> Router {
    let mut routes = Router::new().route("/healthz", get(monitoring::health));
    if route_set != RouteSet::WithoutMetrics {
        routes = routes.route("/metrics", get(monitoring::metrics));
    }
    if route_set != RouteSet::MetricsOnly {
        routes = routes
            .route("/update", get(update::handle))
            .merge(mirrored_routes())
            .route("/releases/{*path}", get(files::artifact))
            .route("/feeds/{kind}/{product}/{*path}", get(feeds::handle))
            .merge(feeds::hawkbit::routes())
            .route("/members/{question}", get(members::handle))
            .route("/sites/{*path}", get(files::site))
            .route("/v2/", get(registry::version))
            .route("/v2/{*path}", get(registry::handle));
    }
    let routes: Router = routes.fallback(fallback).with_state(SharedRepository::clone(&repository));
    // Access control wraps the router, because it rewrites the path by which the route is chosen.
    Router::new().fallback_service(routes).layer(from_fn_with_state(repository, access::authorise))
}

/// Accepts connections and serves `routes` until `shutdown`, with a limit on connections and with timeouts.
pub async fn accept(listener: TcpListener, routes: Router, shutdown: CancellationToken) {
    let slots = ConnectionTable::new(MAX_CONNECTIONS);
    let connections = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, address)) => {
                // Small responses are sent at once. A failure here costs time, not correctness.
                let _ = stream.set_nodelay(true);
                let client = address.ip().to_canonical();
                let routes = routes.clone().layer(Extension(ClientAddr(client)));
                let serving = serve_connection(stream, slots.add(Some(client)), routes, shutdown.clone());
                spawn(connections.track_future(serving));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    drop(listener);
    connections.close();
    if tokio::time::timeout(DRAIN_TIMEOUT, connections.wait()).await.is_err() {
        tracing::debug!(open = connections.len(), "HTTP connections were still open when the node stopped");
    }
}

/// Serves `routes` on one connection, until it ends or is evicted, or until `shutdown`.
pub async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    slot: ConnectionSlot,
    routes: Router,
    shutdown: CancellationToken,
) {
    let slot = Arc::new(slot);
    let io = TokioIo::new(StallGuard::new(stream, STALL_TIMEOUT, Arc::clone(&slot)));
    let mut server = hyper::server::conn::http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    server.max_header_size(MAX_HEADER_BYTES).max_buf_size(CHUNK_BYTES);
    // Boot loaders and other small clients recognise `Content-Length` only in title case.
    server.title_case_headers(true);
    let mut serving = std::pin::pin!(server.serve_connection(io, TowerToHyperService::new(routes)));
    let result = tokio::select! {
        result = &mut serving => result,
        () = slot.evicted() => {
            tracing::debug!("an idle HTTP connection was closed for a newer one");
            return;
        }
        () = shutdown.cancelled() => {
            serving.as_mut().graceful_shutdown();
            match tokio::time::timeout(DRAIN_TIMEOUT, serving).await {
                Ok(result) => result,
                Err(_) => Ok(()),
            }
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "an HTTP connection ended early");
    }
}

async fn fallback() -> Response {
    error_response(StatusCode::NOT_FOUND, "there is nothing here; try /update, /metadata/timestamp.json, /healthz")
}

/// Runs a call that reads files, or is slow, on a blocking thread as soon as a permit is free.
pub async fn run_blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    let permit = BLOCKING_PERMITS.acquire().await;
    let task = blocking(move || {
        // The call keeps its permit even if the client disconnects.
        let _permit = permit;
        call()
    });
    task.await
}

/// An error response with its reason: `{"error": "..."}`.
pub fn error_response(status: StatusCode, reason: impl fmt::Display) -> Response {
    let mut response = json(status, &serde_json::json!({ "error": reason.to_string() }));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(RETRY_AFTER_S));
    }
    response
}

pub fn json(status: StatusCode, value: &impl Serialize) -> Response {
    // Serialising plain data with string keys cannot fail.
    let text = serde_json::to_string(value).unwrap_or_default();
    (status, [(header::CONTENT_TYPE, "application/json")], text + "\n").into_response()
}

#[cfg(test)]
mod tests;
