//! The node's end of the local API. Each connection carries one request, is served by one task, and costs the node a
//! bounded amount.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::stream::{self, Stream, StreamExt as _};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use percent_encoding::percent_decode;
use tokio::sync::mpsc::{self, error::SendTimeoutError};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use updraft_engine::io::Actor;
use updraft_http::connections::{ConnectionSlot, ConnectionTable, StallGuard};
use updraft_platform::access;
use updraft_platform::local::{self, ControlListener, FileStream, ReceivedFiles};
use updraft_platform::tasks::spawn;
use updraft_protocol::text::is_printable;

use super::error::ApiRejection;
use super::messages::{self, ApiRequest, ErrorBody, ErrorCode, ResponseLine, to_json};
use super::reply::{self, ReplyReceiver};
use super::routes::{self, NDJSON};
use super::{ApiCall, MAX_CLIENTS, MAX_REQUEST_BYTES};

/// Time for a client to send the headers, and again for the body. Bounds how long an idle connection keeps its slot.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for the runtime to accept a request into its queue, after which the client gets a "busy" error.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time without a response line after which the node sends the client a heartbeat.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Time for which a client may read nothing before its connection is closed. Long, because a paused terminal is not an
/// error.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Timeout for telling a client why the node closes its connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Wait after a failed accept, so that a lack of descriptors does not become a busy loop.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Interval between checks that the socket file still exists.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Delay before the next attempt after recreating the socket failed.
const REBIND_BACKOFF: Duration = Duration::from_secs(60);

/// Maximum number of characters in the name of a user: the longest mail address. Bounds an entry of the history.
const MAX_USER_CHARS: usize = 254;

/// Error from opening the control socket.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The operating system returned an error.
    #[error("cannot open the control socket {socket}: {}", access::explain(socket, source))]
    Io { socket: PathBuf, source: io::Error },
}

/// A bound control socket that does not accept connections yet.
#[derive(Debug)]
pub struct ApiServer(ControlListener);

impl ApiServer {
    /// Binds `<data_dir>/control.sock`. The caller holds the data directory's lock, or is a standby that has just
    /// released it.
    ///
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// If the socket cannot be created.
    pub fn bind(data_dir: &Path) -> Result<Self, BindError> {
        let failed = |source| BindError::Io { socket: local::socket_path(data_dir), source };
        ControlListener::bind(data_dir).map(Self).map_err(failed)
    }

    /// Serves clients until `shutdown`, then removes the socket. API requests are sent to `calls`. The router
    /// `repository` handles requests for files of the repository.
    pub async fn run(mut self, calls: mpsc::Sender<ApiCall>, repository: Router, shutdown: CancellationToken) {
        let slots = ConnectionTable::new(MAX_CLIENTS);
        let clients = TaskTracker::new();
        let mut check = tokio::time::interval(SOCKET_CHECK_INTERVAL);
        loop {
            let stream = tokio::select! {
                () = shutdown.cancelled() => break,
                _ = check.tick() => {
                    match self.0.restore() {
                        Ok(false) => {}
                        Ok(true) => tracing::warn!("the control socket was removed; it has been recreated"),
                        Err(error) => {
                            tracing::warn!(%error, "the control socket was removed, and cannot be recreated");
                            check.reset_after(REBIND_BACKOFF);
                        }
                    }
                    continue;
                }
                accepted = self.0.accept() => match accepted {
                    Ok(stream) => stream,
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a control connection");
                        tokio::time::sleep(ACCEPT_BACKOFF).await;
                        continue;
                    }
                },
            };
            let calls = calls.clone();
            let repository = repository.clone();
            let shutdown = shutdown.clone();
            let slot = Arc::new(slots.add(None));
            let files = stream.files.clone();
            let user = stream.peer_user();
            let connection = ApiConnection { calls, repository, files, user, slot, shutdown };
            spawn(clients.track_future(connection.serve(stream)));
        }
        self.0.close();
        clients.close();
        clients.wait().await;
    }
}

#[derive(Clone)]
struct ApiConnection {
    calls: mpsc::Sender<ApiCall>,
    repository: Router,
    files: ReceivedFiles,
    /// The client's user, if the system knows it.
    user: Option<String>,
    slot: Arc<ConnectionSlot>,
    shutdown: CancellationToken,
}

impl ApiConnection {
    async fn serve(self, stream: FileStream) {
        let stream = TokioIo::new(StallGuard::new(stream, STALL_TIMEOUT, Arc::clone(&self.slot)));
        let service = service_fn(|request| {
            let connection = self.clone();
            async move { Ok::<_, Infallible>(connection.handle(request).await.into_response()) }
        });
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).keep_alive(false);
        // A client that closes its connection ends this future, and with it the request.
        let mut serving = std::pin::pin!(server.serve_connection(stream, service));
        let result = tokio::select! {
            result = &mut serving => result,
            _ = self.wait_for_close() => {
                serving.as_mut().graceful_shutdown();
                timeout(CLOSE_TIMEOUT, serving).await.unwrap_or(Ok(()))
            }
        };
        if let Err(error) = result {
            tracing::debug!(%error, "a control connection ended early");
        }
    }

    /// Waits until the node has to close the connection, and returns the reason.
    async fn wait_for_close(&self) -> ErrorBody {
        tokio::select! {
            () = self.shutdown.cancelled() => stopping(),
            () = self.slot.evicted() => ErrorBody::new(ErrorCode::Error, format!(
                "the node serves {MAX_CLIENTS} commands at once, and a newer one has evicted this one",
            )).with_hint("end commands that only wait, such as `updraft events -f`"),
        }
    }

    async fn handle(self, request: hyper::Request<Incoming>) -> Result<Response, ApiRejection> {
        if routes::is_repository_path(request.uri().path()) {
            let Ok(response) = TowerToHyperService::new(self.repository).call(request).await;
            return Ok(response);
        }
        let accepts_lines = request.headers().get(header::ACCEPT).is_some_and(|accepted| accepted == NDJSON);
        let actor = actor(self.user.as_deref(), request.headers());
        let request = read_request(request).await?;
        let is_streamed = accepts_lines || matches!(request, ApiRequest::Events { .. });
        let replies = self.call(request, actor).await?;
        let mut lines = Box::pin(self.lines(replies));
        if is_streamed {
            let body = Body::from_stream(lines.map(|line| Ok::<_, Infallible>(line.encode())));
            return Ok(([(header::CONTENT_TYPE, NDJSON)], body).into_response());
        }
        loop {
            match lines.next().await {
                Some(ResponseLine::Result(response)) => {
                    let body = to_json(&response)?;
                    return Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response());
                }
                Some(ResponseLine::Error(error)) => return Err(error.into()),
                Some(_) => {}
                None => return Err(stopping().into()),
            }
        }
    }

    /// Sends the request to the runtime.
    async fn call(&self, request: ApiRequest, actor: Actor) -> Result<ReplyReceiver, ErrorBody> {
        let (reply, replies) = reply::channel();
        let call = ApiCall { request, actor, files: self.files.take(), signers: Vec::new(), reply };
        self.calls.send_timeout(call, QUEUE_TIMEOUT).await.map_err(|error| match error {
            SendTimeoutError::Closed(_) => stopping(),
            SendTimeoutError::Timeout(_) => ErrorBody::new(ErrorCode::Error, "the node is too busy to take a request")
                .with_hint("try again in a moment; `updraft status` shows what it does"),
        })?;
        Ok(replies)
    }

    /// Streams the lines of a response, up to its result.
    fn lines(self, replies: ReplyReceiver) -> impl Stream<Item = ResponseLine<messages::ApiResponse>> {
        stream::unfold(Some((self, replies)), |state| async move {
            let (connection, mut replies) = state?;
            let line = tokio::select! {
                biased;
                line = timeout(HEARTBEAT_INTERVAL, replies.next()) => line.unwrap_or(Some(ResponseLine::Heartbeat {}))?,
                error = connection.wait_for_close() => ResponseLine::Error(error),
            };
            let is_end = matches!(line, ResponseLine::Result(_) | ResponseLine::Error(_));
            Some((line, (!is_end).then_some((connection, replies))))
        })
    }
}

/// The actor of a request from the user `peer`. Only root may name another user in its place.
fn actor(peer: Option<&str>, headers: &HeaderMap) -> Actor {
    let named = |header| {
        let name = percent_decode(headers.get(header)?.as_bytes()).decode_utf8_lossy();
        Some(name.chars().filter(|c| is_printable(*c)).take(MAX_USER_CHARS).collect())
            .filter(|name: &String| !name.is_empty())
    };
    let user = if peer.is_none_or(|peer| peer == "root") { named(routes::USER_HEADER) } else { None };
    Actor { user: user.or(peer.map(str::to_owned)), proxy_user: named(routes::PROXY_USER_HEADER), ..Actor::default() }
}

async fn read_request(request: hyper::Request<Incoming>) -> Result<ApiRequest, ApiRejection> {
    let (head, body) = request.into_parts();
    let body = timeout(REQUEST_TIMEOUT, to_bytes(Body::new(body), MAX_REQUEST_BYTES)).await.map_err(|_| {
        let message = format!("the request did not arrive within {} s", REQUEST_TIMEOUT.as_secs());
        ApiRejection::usage(StatusCode::REQUEST_TIMEOUT, message)
    })?;
    let body = body.map_err(|_| {
        let message = format!("the request is longer than {MAX_REQUEST_BYTES} bytes");
        ApiRejection::usage(StatusCode::PAYLOAD_TOO_LARGE, message)
    })?;
    routes::decode(head.method.as_str(), head.uri.path_and_query().map_or("", PathAndQuery::as_str), &body)
}

fn stopping() -> ErrorBody {
    ErrorBody::new(ErrorCode::NodeUnreachable, "the node is stopping")
        .with_hint("start it again, then repeat the command")
}

#[cfg(test)]
mod tests;
