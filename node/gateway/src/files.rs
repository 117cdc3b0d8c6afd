//! `/metadata/*`, `/targets/*` and `/sites/*`: bodies with a strong entity tag, whole or ranges of them.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, Response as HttpResponse, StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use bytes::Bytes;
use futures::stream;
use percent_encoding::percent_decode_str;
use updraft_http::cipher;
use updraft_platform::file::FileExt as _;
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_TARGET_PATH_BYTES;
use updraft_protocol::time::UtcTime;

use super::multipart::{BodySegment, BodySegments, MultipartBody};
use super::range::{self, RangeSelection};
use super::{CHUNK_BYTES, ClientAddr, SharedRepository, TargetFile, conditional, error_response, run_blocking};

/// `Cache-Control` for a URL that contains a hash or a version: cached for a year and never revalidated.
pub(super) const IMMUTABLE: &str = "public, max-age=31536000, immutable";
/// `Cache-Control` for an immutable response that needed a token: only the client may cache it, for a year.
pub(super) const IMMUTABLE_PRIVATE: &str = "private, max-age=31536000, immutable";

/// `Cache-Control` for a URL whose content can change: the client revalidates each time, and gets 304 if nothing
/// changed.
pub(super) const REVALIDATE: &str = "no-cache";

/// Content security policy that gives the web pages in a release an origin of their own, so that their scripts cannot
/// read this node's other responses.
const SANDBOX: &str = "sandbox allow-downloads allow-forms allow-popups allow-scripts";

pub(super) async fn metadata(State(repository): State<SharedRepository>, request: Parts) -> Response {
    let Some(file) = decode_path(request.uri.path(), "/metadata/").filter(|file| !file.contains('/')) else {
        return not_found("metadata file");
    };
    let is_timestamp = file == "timestamp.json";
    let find = move || {
        let bytes = repository.metadata(&file)?;
        Some((Digest::of(&bytes), intern(bytes)))
    };
    // All other files have their version in their name. They may be large, and on the disk.
    let (found, cache) = if is_timestamp { (find(), REVALIDATE) } else { (run_blocking(find).await, IMMUTABLE) };
    let Some((sha256, bytes)) = found else { return not_found("metadata file") };
    let meta =
        BodyMeta { length: bytes.len() as u64, sha256, last_modified: None, mime_type: "application/json", cache };
    match meta.plan(&request) {
        ResponsePlan::Complete(response) => *response,
        ResponsePlan::Send(status, segments, builder) => {
            let segment = move |segment| match segment {
                BodySegment::Text(text) => Bytes::from(text),
                // Both ends lie within a Vec's length.
                BodySegment::Bytes(Range { start, end }) => bytes
                    .slice(usize::try_from(start).unwrap_or(usize::MAX)..usize::try_from(end).unwrap_or(usize::MAX)),
            };
            finish(status, builder, Body::from_stream(stream::iter(segments.map(segment).map(Ok::<_, Infallible>))))
        }
    }
}

/// The metadata files that are being sent. Responses with the same content share one buffer, so hundreds of slow
/// readers of a file need its memory only once.
static IN_FLIGHT: Mutex<Vec<Weak<[u8]>>> = Mutex::new(Vec::new());

fn intern(bytes: Vec<u8>) -> Bytes {
    let mut in_flight = lock(&IN_FLIGHT);
    in_flight.retain(|file| file.strong_count() > 0);
    let same = in_flight.iter().filter_map(Weak::upgrade).find(|file| **file == *bytes);
    let file = same.unwrap_or_else(|| {
        let file: Arc<[u8]> = bytes.into();
        in_flight.push(Arc::downgrade(&file));
        file
    });
    Bytes::from_owner(file)
}

/// Serves an artifact. Below `/targets/` and `/sealed/` (encrypted), the file name includes the hash, as in TUF
/// consistent snapshots. Below `/releases/`, it is the file name that the publisher chose.
pub(super) async fn artifact(
    State(repository): State<SharedRepository>,
    client: Extension<ClientAddr>,
    request: Parts,
) -> Response {
    let Some(path) = decode_path(request.uri.path(), "/") else { return not_found("target") };
    let mime_type = content_type(&path);
    let source = SharedRepository::clone(&repository);
    let found = run_blocking(move || match path.split_once('/') {
        Some((route @ ("targets" | "sealed"), path)) => source.target(path, route == "sealed"),
        _ => source.release(&path),
    });
    match found.await {
        Some(target) => send(repository, *client, &request, target, mime_type, IMMUTABLE).await,
        None => not_found("target"),
    }
}

/// Serves `/sites/PRODUCT/PATH`: a file of an installed release.
pub(super) async fn site(
    State(repository): State<SharedRepository>,
    client: Extension<ClientAddr>,
    request: Parts,
) -> Response {
    let uri = &request.uri;
    let Some((product, path)) = site_path(uri.path()) else {
        return not_found("file");
    };
    // A directory is not listed; but a release may bring a page for it.
    let page = if path.is_empty() { "index.html".to_owned() } else { format!("{path}/index.html") };
    let (path, page) = if uri.path().ends_with('/') { (page, None) } else { (path, Some(page)) };
    let mime_type = content_type(&path);
    let source = SharedRepository::clone(&repository);
    let found = run_blocking(move || {
        let file = Some(path).filter(|path| !path.is_empty()).and_then(|path| source.site_file(&product, &path));
        let has_page = file.is_none() && page.is_some_and(|page| source.site_file(&product, &page).is_some());
        (file, has_page)
    });
    match found.await {
        (Some(file), _) => send(repository, *client, &request, file, mime_type, REVALIDATE).await,
        (None, true) => {
            // Relative, because a proxy may have this server below a path.
            let name = uri.path().rsplit('/').next().unwrap_or_default();
            let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            Redirect::temporary(&format!("./{name}/{query}")).into_response()
        }
        (None, false) => not_found("file"),
    }
}

/// The product and the path in `/sites/PRODUCT/PATH`.
fn site_path(path: &str) -> Option<(String, String)> {
    let path = decode_path(path.strip_suffix('/').unwrap_or(path), "/sites/")?;
    let (product, path) = path.split_once('/').unwrap_or((&path, ""));
    Some((product.to_owned(), path.to_owned()))
}

/// Responds with a file, or with the requested ranges of it.
pub(super) async fn send(
    repository: SharedRepository,
    ClientAddr(client): ClientAddr,
    request: &Parts,
    target: TargetFile,
    mime_type: &'static str,
    cache: &'static str,
) -> Response {
    let TargetFile { length, last_modified, .. } = target;
    // Encrypted bytes have no media type.
    let mime_type = if target.key.is_some() { "application/octet-stream" } else { mime_type };
    let meta = BodyMeta { length, sha256: target.etag_digest(), last_modified, mime_type, cache };
    match meta.plan(request) {
        ResponsePlan::Complete(response) => *response,
        ResponsePlan::Send(status, _, builder) if request.method == Method::HEAD => {
            finish(status, builder, Body::empty())
        }
        ResponsePlan::Send(..) if repository.throttle().is_paused(client) => {
            let reason =
                "uploads are paused by the limits of this node (updraft status says until when); ask again later";
            error_response(StatusCode::SERVICE_UNAVAILABLE, reason)
        }
        ResponsePlan::Send(status, segments, builder) => {
            match run_blocking(move || TargetReader::open(target, segments, repository, client)).await {
                Ok(reader) => finish(status, builder, reader.into_body()),
                Err(error) => {
                    tracing::error!(%error, "a target cannot be served");
                    error_response(
                        StatusCode::INTERNAL_SERVER_ERROR,
                        "the target cannot be read here; see the node's log",
                    )
                }
            }
        }
    }
}

/// Streams a target's file to a client.
struct TargetReader {
    target: TargetFile,
    /// The segments of the body that remain to be sent after `range`.
    segments: BodySegments,
    range: Range<u64>,
    repository: SharedRepository,
    client: IpAddr,
}

impl TargetReader {
    fn open(
        target: TargetFile,
        segments: BodySegments,
        repository: SharedRepository,
        client: IpAddr,
    ) -> io::Result<Self> {
        let actual = target.file.metadata()?.len();
        if actual != target.length {
            let TargetFile { sha256, length, .. } = target;
            return Err(io::Error::other(format!("the file of {sha256} has {actual} bytes instead of {length}")));
        }
        let reader = Self { target, segments, range: 0..0, repository, client };
        reader.require_unchanged()?;
        Ok(reader)
    }

    /// Waits until the upload limit allows the next chunk. Returns how many bytes may be sent.
    async fn acquire(&mut self) -> io::Result<usize> {
        let remaining = self.range.end - self.range.start;
        let length = usize::try_from(remaining).map_or(CHUNK_BYTES, |remaining| remaining.min(CHUNK_BYTES));
        self.repository.throttle().acquire(self.client, length).await
    }

    /// Reads the next `length` bytes of the file. Fails if they are corrupt, or if the file has changed since it was
    /// verified.
    fn read_chunk(&mut self, length: usize) -> io::Result<Bytes> {
        let start = self.range.start;
        let sha256 = &self.target.sha256;
        let end = start + length as u64;
        self.repository.verify_range(sha256, start..end)?;
        let mut chunk = vec![0; length];
        self.target.file.read_exact_at(&mut chunk, start)?;
        self.require_unchanged()?;
        if let Some(key) = &self.target.key {
            cipher::apply_keystream(key, start, &mut chunk);
        }
        self.repository.throttle().record_sent(self.client, sha256, length as u64);
        self.range.start = end;
        Ok(chunk.into())
    }

    fn require_unchanged(&self) -> io::Result<()> {
        match self.target.modified {
            Some(modified) if self.target.file.metadata()?.modified()? != modified => {
                Err(io::Error::other(format!("the file of {} was written to meanwhile", self.target.sha256)))
            }
            _ => Ok(()),
        }
    }

    /// Streams the file in bounded chunks, each read on a blocking thread. An error aborts the body, so that the client
    /// sees that it is truncated.
    fn into_body(self) -> Body {
        Body::from_stream(stream::try_unfold(self, |mut reader| async move {
            while reader.range.is_empty() {
                match reader.segments.next() {
                    None => return Ok(None),
                    Some(BodySegment::Text(text)) => return Ok(Some((Bytes::from(text), reader))),
                    Some(BodySegment::Bytes(range)) => reader.range = range,
                }
            }
            let length = reader.acquire().await.inspect_err(|error| {
                tracing::info!(%error, "a target is not served to its end");
            })?;
            let read = run_blocking(move || reader.read_chunk(length).map(|chunk| (chunk, reader)));
            read.await.map(Some).inspect_err(|error| {
                tracing::error!(%error, "a target could not be served to its end");
            })
        }))
    }
}

/// Strips `prefix` from a URL path and percent-decodes the rest once. `None` if the prefix is missing, or the result is
/// not a valid path in a repository.
pub fn decode_path(path: &str, prefix: &str) -> Option<String> {
    let path = percent_decode_str(path.strip_prefix(prefix)?).decode_utf8().ok()?;
    let is_valid = path.len() <= 2 * MAX_TARGET_PATH_BYTES
        && !path.chars().any(|c| c.is_control() || c == '\\')
        && path.split('/').all(|part| !matches!(part, "" | "." | ".."));
    is_valid.then(|| path.into_owned())
}

/// Returns the media type for a file's extension. The types in `types.txt` come from IANA, Debian or the maker of the
/// format. Windows and browsers open an installer only if its type is right.
fn content_type(path: &str) -> &'static str {
    let extension = path.rsplit_once('.').map_or("", |(_, extension)| extension);
    let mut known = include_str!("types.txt").lines().filter_map(|line| line.split_once(' '));
    known
        .find(|(known, _)| known.eq_ignore_ascii_case(extension))
        .map_or("application/octet-stream", |(_, mime_type)| mime_type)
}

fn not_found(what: &str) -> Response {
    error_response(StatusCode::NOT_FOUND, format_args!("there is no such {what} here"))
}

/// The properties of a body that are known before it is read.
struct BodyMeta {
    length: u64,
    /// The digest of the body as it is sent. Used as the entity tag.
    sha256: Digest,
    last_modified: Option<UtcTime>,
    mime_type: &'static str,
    cache: &'static str,
}

type ResponseBuilder = axum::http::response::Builder;

enum ResponsePlan {
    /// A complete response without the file's content: 304, 412 or 416.
    Complete(Box<Response>),
    /// A response with file content: the status, the segments of the body, and a builder with the headers.
    Send(StatusCode, BodySegments, ResponseBuilder),
}

impl BodyMeta {
    /// Evaluates the conditional and range headers of a request.
    fn plan(&self, Parts { method, headers, .. }: &Parts) -> ResponsePlan {
        let Self { length, sha256, last_modified, mime_type, cache } = *self;
        let etag = format!("\"{sha256}\"");
        let date = last_modified.and_then(conditional::http_date);
        let mut common = HttpResponse::builder()
            .header(header::ETAG, &etag)
            .header(header::CACHE_CONTROL, cache)
            .header(header::ACCEPT_RANGES, "bytes")
            .header(header::CONTENT_SECURITY_POLICY, SANDBOX)
            .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        if let Some(date) = &date {
            common = common.header(header::LAST_MODIFIED, date);
        }
        if conditional::precondition_fails(headers, &etag, date.as_deref()) {
            let reason = "there is another file now; begin again";
            return ResponsePlan::Complete(Box::new(error_response(StatusCode::PRECONDITION_FAILED, reason)));
        }
        if conditional::is_not_modified(headers, &etag, date.as_deref()) {
            return ResponsePlan::Complete(Box::new(finish(StatusCode::NOT_MODIFIED, common, Body::empty())));
        }
        // Ranges apply only to GET (RFC 9110 §14.2).
        let applies = method == Method::GET && conditional::range_applies(headers, &etag, date.as_deref());
        let requested = match headers.get(header::RANGE).and_then(|value| value.to_str().ok()) {
            Some(value) if applies => range::parse(value, length),
            _ => RangeSelection::Whole,
        };
        let one = |range| Box::new(std::iter::once(BodySegment::Bytes(range)));
        let partial = StatusCode::PARTIAL_CONTENT;
        match requested {
            RangeSelection::Whole => {
                let headers = common.header(header::CONTENT_TYPE, mime_type).header(header::CONTENT_LENGTH, length);
                ResponsePlan::Send(StatusCode::OK, one(0..length), headers)
            }
            RangeSelection::Parts(ranges) if ranges.len() > 1 => {
                let body = MultipartBody { mime_type, length, sha256 };
                let headers = common.header(header::CONTENT_TYPE, body.content_type());
                let headers = headers.header(header::CONTENT_LENGTH, body.content_length(&ranges));
                ResponsePlan::Send(partial, body.segments(ranges), headers)
            }
            RangeSelection::Parts(ranges) => {
                let range = ranges.into_iter().next().unwrap_or(0..0);
                let content_range = format!("bytes {}-{}/{length}", range.start, range.end.saturating_sub(1));
                let headers =
                    common.header(header::CONTENT_TYPE, mime_type).header(header::CONTENT_RANGE, content_range);
                let headers = headers.header(header::CONTENT_LENGTH, range.end - range.start);
                ResponsePlan::Send(partial, one(range), headers)
            }
            RangeSelection::Unsatisfiable => {
                let mut response = error_response(StatusCode::RANGE_NOT_SATISFIABLE, "those bytes are beyond the end");
                if let Ok(value) = HeaderValue::try_from(format!("bytes */{length}")) {
                    response.headers_mut().insert(header::CONTENT_RANGE, value);
                }
                ResponsePlan::Complete(Box::new(response))
            }
        }
    }
}

fn finish(status: StatusCode, builder: ResponseBuilder, body: Body) -> Response {
    builder.status(status).body(body).unwrap_or_else(|error| {
        tracing::error!(%error, "an HTTP response cannot be built");
        error_response(StatusCode::INTERNAL_SERVER_ERROR, "the node failed to answer; see its log")
    })
}

#[cfg(test)]
mod tests {
    use axum::http::Uri;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_file_that_many_read_is_in_memory_once() {
        let one = intern(vec![7; 100]);
        let other = intern(vec![7; 100]);
        assert_eq!(one.as_ptr(), other.as_ptr());
        assert_ne!(one.as_ptr(), intern(vec![8; 100]).as_ptr());
    }

    fn cleaned(path: &str) -> Option<String> {
        let uri: Uri = path.parse().expect("a URI");
        decode_path(uri.path(), "/targets/")
    }

    #[test]
    fn a_path_is_decoded_exactly_once() {
        assert_eq!(cleaned("/targets/a%2Bb").as_deref(), Some("a+b"));
        assert_eq!(cleaned("/targets/a%252Fb").as_deref(), Some("a%2Fb"));
    }

    #[test]
    fn path_traversal_is_refused() {
        for bad in [
            "/targets/",
            "/targets//a",
            "/targets/../a",
            "/targets/%2e%2e/a",
            "/targets/a/%2E%2E%2Fb",
            "/targets/a/.",
            "/targets/a%00",
            "/targets/a%5C..%5Cb",
            "/targets/%ff",
            "/targets/a/",
            "/other/a",
        ] {
            assert_eq!(cleaned(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_site_has_files_and_directories() {
        let found = |path| site_path(path).map(|(product, path)| format!("{product} {path}"));
        for path in ["/sites/flat/Packages", "/sites/flat/Packages/"] {
            assert_eq!(found(path).as_deref(), Some("flat Packages"), "{path}");
        }
        assert_eq!(found("/sites/flat/").as_deref(), Some("flat "));
        assert_eq!(found("/sites/npm/@example%2fdemo").as_deref(), Some("npm @example/demo"), "so npm asks");
        for path in ["/sites/flat/../flat/Packages", "/sites/flat/%2e%2e/Packages", "/sites/flat/a%2F%2Fb", "/sites/"] {
            assert_eq!(found(path), None, "{path}");
        }
    }

    #[test]
    fn installers_have_their_types_whatever_the_case_of_their_names() {
        assert_eq!(content_type("setup/App-2.0.MSIX"), "application/msix");
        assert_eq!(content_type("app.application"), "application/x-ms-application");
        assert_eq!(content_type("wifi.mobileconfig"), "application/x-apple-aspen-config");
        assert_eq!(content_type("v2.0/app"), "application/octet-stream");
    }

    proptest! {
        #[test]
        fn a_decoded_path_never_climbs(path in "(%2[eEfF]|%5[cC]|[a-z./]|%00){0,20}") {
            if let Ok(uri) = format!("/targets/{path}").parse::<Uri>()
                && let Some(path) = decode_path(uri.path(), "/targets/")
            {
                prop_assert!(!path.starts_with('/'));
                prop_assert!(path.split('/').all(|part| !part.is_empty() && part != ".." && part != "."));
            }
        }
    }
}
