//! S3-compatible object stores, as far as seeds use the protocol: one in memory that loses responses on purpose, and a
//! real one.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::Query;
use axum::http::{HeaderMap, Method, Response, StatusCode, Uri, header};
use updraft_protocol::digest::Digest;

pub use self::roles::{FakeRoleService, RoleState};
pub use self::seaweedfs::{IP, SeaweedFs, ports};
use crate::write;

mod roles;
mod seaweedfs;

/// The path of a seed's credentials, below the data directory.
const CREDENTIALS: &str = ".aws/credentials";

/// Lets a node with this data directory use the store.
///
/// # Panics
/// If the file cannot be written.
pub fn give_credentials(data_dir: &Path) {
    let text = "[default]\naws_access_key_id = test-key\naws_secret_access_key = test-secret\n";
    write(&data_dir.join(CREDENTIALS), text);
}

/// A write request, kept so that it can be replayed.
#[derive(Debug, Clone)]
struct WriteRequest {
    path: String,
    headers: HeaderMap,
    body: Bytes,
}

#[derive(Debug, Default)]
struct FakeBucket {
    files: BTreeMap<String, Bytes>,
    parts: BTreeMap<(String, u16), Bytes>,
    ignores_conditions: bool,
    /// Path suffixes, each with the number of responses to writes there that are lost. The writes still take effect.
    lost: BTreeMap<&'static str, usize>,
    /// Path suffixes that cannot be written.
    refused: Vec<&'static str>,
    written: Vec<WriteRequest>,
    /// The access key and the session token of the last request.
    last_signer: Option<(String, Option<String>)>,
}

/// The store in memory. It has one bucket, `updates`.
#[derive(Debug, Clone)]
pub struct FakeObjectStore {
    address: SocketAddr,
    state: Arc<Mutex<FakeBucket>>,
}

fn etag(bytes: &[u8]) -> String {
    format!("\"{}\"", &Digest::of(bytes).to_string()[..32])
}

fn respond(status: StatusCode, tag: Option<String>, body: impl Into<Body>) -> Response<Body> {
    let builder = Response::builder().status(status);
    let builder = if let Some(tag) = tag { builder.header(header::ETAG, tag) } else { builder };
    builder.body(body.into()).expect("a valid answer")
}

fn refusal(status: StatusCode, code: &str) -> Response<Body> {
    respond(status, None, format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code></Error>"))
}

impl FakeBucket {
    /// Whether the conditions of a request hold.
    fn permits(&self, path: &str, headers: &HeaderMap) -> bool {
        let found = self.files.get(path).map(|bytes| etag(bytes));
        let condition = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let is_same = condition(header::IF_MATCH).is_none_or(|wanted| found.as_deref() == Some(wanted));
        self.ignores_conditions || (is_same && (condition(header::IF_NONE_MATCH).is_none() || found.is_none()))
    }

    fn write(&mut self, request: &WriteRequest) -> Response<Body> {
        if !self.permits(&request.path, &request.headers) {
            return refusal(StatusCode::PRECONDITION_FAILED, "PreconditionFailed");
        }
        self.files.insert(request.path.clone(), request.body.clone());
        respond(StatusCode::OK, Some(etag(&request.body)), Body::empty())
    }

    fn put(&mut self, request: WriteRequest, part: Option<u16>) -> Response<Body> {
        if self.refused.iter().any(|end| request.path.ends_with(end)) {
            return refusal(StatusCode::SERVICE_UNAVAILABLE, "SlowDown");
        }
        if let Some(part) = part {
            let tag = etag(&request.body);
            self.parts.insert((request.path, part), request.body);
            return respond(StatusCode::OK, Some(tag), Body::empty());
        }
        let done = self.write(&request);
        let lost = self.lost.iter_mut().find(|(end, left)| **left > 0 && request.path.ends_with(**end));
        let is_lost = lost.map(|(_, left)| *left -= 1).is_some();
        self.written.push(request);
        if is_lost { refusal(StatusCode::GATEWAY_TIMEOUT, "RequestTimeout") } else { done }
    }

    fn list(&self, prefix: &str) -> Response<Body> {
        let mut text = "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><EncodingType>url</EncodingType><IsTruncated>false</IsTruncated>".to_owned();
        for (path, bytes) in self.files.iter().filter(|(path, _)| path.starts_with(prefix)) {
            let _ = write!(text, "<Contents><Key>{path}</Key><Size>{}</Size></Contents>", bytes.len());
        }
        respond(StatusCode::OK, None, text + "</ListBucketResult>")
    }

    fn get(&self, path: &str, headers: &HeaderMap) -> Response<Body> {
        let Some(bytes) = self.files.get(path) else { return refusal(StatusCode::NOT_FOUND, "NoSuchKey") };
        let range = headers.get(header::RANGE).and_then(|range| range.to_str().ok()?.strip_prefix("bytes="));
        let Some((first, last)) = range.and_then(|range| range.split_once('-')) else {
            return respond(StatusCode::OK, Some(etag(bytes)), bytes.clone());
        };
        let first: usize = first.parse().expect("a number");
        let last: usize = last.parse().expect("a number");
        let part = bytes.slice(first.min(bytes.len())..(last + 1).min(bytes.len()));
        respond(StatusCode::PARTIAL_CONTENT, Some(etag(bytes)), part)
    }

    fn join_parts(&mut self, path: &str) -> Response<Body> {
        let parts = std::mem::take(&mut self.parts).into_iter().filter(|((of, _), _)| of == path);
        let whole = parts.flat_map(|(_, bytes)| bytes).collect::<Bytes>();
        let text = format!(
            "<CompleteMultipartUploadResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><ETag>{}</ETag></CompleteMultipartUploadResult>",
            etag(&whole).replace('"', "&quot;")
        );
        self.files.insert(path.to_owned(), whole);
        respond(StatusCode::OK, None, text)
    }

    fn handle(&mut self, method: &Method, uri: &Uri, headers: HeaderMap, body: Bytes) -> Response<Body> {
        let query = Query::<BTreeMap<String, String>>::try_from_uri(uri).map(|query| query.0).unwrap_or_default();
        if !query.contains_key("X-Amz-Signature") {
            return refusal(StatusCode::FORBIDDEN, "AccessDenied");
        }
        let key = query.get("X-Amz-Credential").and_then(|scope| scope.split('/').next());
        self.last_signer = key.map(|key| (key.to_owned(), query.get("X-Amz-Security-Token").cloned()));
        let Some(path) = uri.path().strip_prefix("/updates/").map(str::to_owned) else {
            return refusal(StatusCode::NOT_FOUND, "NoSuchBucket");
        };
        match *method {
            Method::GET if path.is_empty() => self.list(query.get("prefix").map_or("", String::as_str)),
            Method::GET => self.get(&path, &headers),
            Method::HEAD => match self.files.get(&path) {
                Some(bytes) => respond(StatusCode::OK, Some(etag(bytes)), Body::empty()),
                None => respond(StatusCode::NOT_FOUND, None, Body::empty()),
            },
            Method::PUT => {
                let part = query.get("partNumber").and_then(|part| part.parse().ok());
                self.put(WriteRequest { path, headers, body }, part)
            }
            Method::POST if query.contains_key("uploads") => {
                let text = "<InitiateMultipartUploadResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><UploadId>1</UploadId></InitiateMultipartUploadResult>";
                respond(StatusCode::OK, None, text)
            }
            Method::POST => self.join_parts(&path),
            Method::DELETE => {
                self.files.remove(&path);
                respond(StatusCode::NO_CONTENT, None, Body::empty())
            }
            _ => refusal(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed"),
        }
    }
}

impl FakeObjectStore {
    /// Starts the store. Must be called inside a runtime, and ends with it.
    ///
    /// # Panics
    /// If there is no port.
    pub async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let state = Arc::<Mutex<FakeBucket>>::default();
        let shared = Arc::clone(&state);
        let route = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
            let answer = lock(&shared).handle(&method, &uri, headers, body);
            std::future::ready(answer)
        };
        let router = Router::new().fallback(route).layer(axum::extract::DefaultBodyLimit::disable());
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { address, state }
    }

    /// The address of the bucket.
    pub fn bucket(&self) -> String {
        format!("s3://updates?endpoint=http://{}", self.address)
    }

    /// From now on, the store ignores the preconditions of writes.
    pub fn ignore_conditions(&self) {
        lock(&self.state).ignores_conditions = true;
    }

    /// Loses the responses to the next `count` writes to paths with this suffix. The file is still written.
    pub fn lose_responses(&self, end: &'static str, count: usize) {
        lock(&self.state).lost.insert(end, count);
    }

    /// Refuses writes to paths with this suffix, until [`FakeObjectStore::permit`].
    pub fn refuse(&self, end: &'static str) {
        lock(&self.state).refused.push(end);
    }

    /// Everything can be written again.
    pub fn permit(&self) {
        lock(&self.state).refused.clear();
    }

    /// Replays all earlier write requests, late. Returns how many changed something.
    pub fn replay_all(&self) -> usize {
        let mut state = lock(&self.state);
        let all = state.written.clone();
        let changes = all.iter().filter(|request| {
            let before = state.files.get(&request.path).cloned();
            let _ = state.write(request);
            before.as_ref() != state.files.get(&request.path)
        });
        changes.count()
    }

    /// The bytes of a file.
    pub fn file(&self, path: &str) -> Option<Vec<u8>> {
        lock(&self.state).files.get(path).map(|bytes| bytes.to_vec())
    }

    /// The access key and the session token of the last request.
    pub fn last_signer(&self) -> Option<(String, Option<String>)> {
        lock(&self.state).last_signer.clone()
    }

    /// The paths of all files.
    pub fn paths(&self) -> Vec<String> {
        lock(&self.state).files.keys().cloned().collect()
    }
}

fn lock(state: &Mutex<FakeBucket>) -> MutexGuard<'_, FakeBucket> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
