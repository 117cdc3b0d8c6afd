//! Web seeds that are real HTTP servers on loopback, good and bad.

use std::net::SocketAddr;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Response as HttpResponse, header};
use tokio::net::TcpListener;
use updraft_engine::io::BlockOutcome;
use updraft_engine::transfer::web_seeds::id_of;
use updraft_protocol::digest::Digest;
use updraft_protocol::head::Head;
use updraft_protocol::limits::LEAF_BYTES;
use updraft_protocol::meta::MetaResponse;
use updraft_test_support::DEADLINE;

use super::*;

mod admission;
mod keys;

/// The way in which a server handles a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServerBehaviour {
    Good,
    /// Sends the whole file, whatever was requested.
    IgnoresRanges,
    /// Sends other bytes than the requested ones.
    Shifts,
    /// Sends this many bytes.
    BreaksOff(usize),
    /// Redirects every request.
    Redirects,
    /// Sends a web page.
    Page,
    /// Sends a page that is longer than the artifact, without a length.
    LongPage,
}

const PAGE: &str = "<!doctype html><title>Welcome</title>";
const TIMESTAMP: &str = r#"{"signed":{"meta":{"snapshot.json":{"version":7}},"version":9}}"#;

fn body() -> Vec<u8> {
    (0..16 * LEAF_BYTES).map(|at| (at / LEAF_BYTES * 7 + at % 251).to_le_bytes()[0]).collect()
}

fn respond(behaviour: ServerBehaviour, path: &str, headers: &HeaderMap) -> HttpResponse<Body> {
    let builder = HttpResponse::builder();
    if behaviour == ServerBehaviour::Redirects && !path.starts_with("/moved") {
        return builder
            .status(302)
            .header(header::LOCATION, format!("/moved{path}"))
            .body(Body::empty())
            .expect("valid");
    }
    if !path.ends_with("/targets/releases/app/1.0.0%2Bb/any/digest.app%20x") {
        return builder.status(404).body(Body::empty()).expect("valid");
    }
    if behaviour == ServerBehaviour::Page {
        return builder.status(200).body(Body::from(PAGE)).expect("valid");
    }
    if behaviour == ServerBehaviour::LongPage {
        let page = futures::stream::iter([Ok::<_, std::io::Error>(PAGE.repeat(10_000))]);
        let builder = builder.status(200).header(header::CONTENT_TYPE, "text/html; charset=utf-8");
        return builder.body(Body::from_stream(page)).expect("valid");
    }
    let body = body();
    let range = headers.get(header::RANGE).and_then(|value| value.to_str().ok());
    let (start, end) = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-')).expect("a range");
    let start: usize = start.parse().expect("a number");
    let end: usize = end.parse().expect("a number");
    if behaviour == ServerBehaviour::IgnoresRanges {
        return builder.status(200).body(Body::from(body)).expect("valid");
    }
    let shown = if behaviour == ServerBehaviour::Shifts { start + 1 } else { start };
    let builder = builder.status(206).header(header::CONTENT_RANGE, format!("bytes {shown}-{end}/{}", body.len()));
    let end = if let ServerBehaviour::BreaksOff(bytes) = behaviour { end.min(start + bytes - 1) } else { end };
    builder.body(Body::from(body[start..=end].to_vec())).expect("valid")
}

async fn serve(behaviour: ServerBehaviour) -> SocketAddr {
    serve_by(move |path, headers| respond(behaviour, path, headers)).await
}

async fn serve_by(
    answer: impl Fn(&str, &HeaderMap) -> HttpResponse<Body> + Clone + Send + Sync + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let route = move |uri: axum::http::Uri, headers: HeaderMap| async move { answer(uri.path(), &headers) };
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(route)).await });
    address
}

fn leaf(index: u64) -> BlockRange {
    BlockRange::new(index * u64::from(LEAF_BYTES), LEAF_BYTES).expect("a leaf")
}

fn wanted(index: u64) -> WebBlockRequest {
    let artifact = Digest::of(b"artifact");
    let path = "targets/releases/app/1.0.0+b/any/digest.app x".to_owned();
    WebBlockRequest {
        handle: 3,
        artifact,
        length: 16 * u64::from(LEAF_BYTES),
        path,
        first_piece: None,
        block: leaf(index),
    }
}

/// As much of a node as web seeds need.
struct FakeBackend {
    /// In the order in which they came.
    keys: Mutex<Vec<ArtifactKey>>,
}

impl WebSeedBackend for FakeBackend {
    fn store_block(&self, peer: &PeerId, artifact: &Digest, block: BlockRange, bytes: &[u8]) -> Vec<SwarmInput> {
        let start = usize::try_from(block.offset).expect("small");
        assert_eq!(bytes, &body()[start..start + bytes.len()], "the bytes of {block:?}");
        let peer = peer.clone();
        let artifact = *artifact;
        vec![SwarmInput::BlockArrived { peer, artifact, block, outcome: BlockOutcome::Stored { attempt: 0 } }]
    }

    fn matching_key(&self, _: &Digest, first_piece: &[u8]) -> Option<ArtifactKey> {
        let is_right = |key: &&ArtifactKey| {
            let mut plain = first_piece.to_vec();
            cipher::apply_keystream(key, 0, &mut plain);
            plain == body()[..plain.len()]
        };
        lock(&self.keys).iter().find(is_right).copied()
    }

    fn key_request(&self, artifact: &Digest) -> Option<PendingAdmission> {
        keys::key_request(*artifact)
    }

    fn receive_key(&self, _: &PeerId, _: &Digest, key: ArtifactKey, _: Option<Signed>) {
        lock(&self.keys).push(key);
    }
}

/// A node with one web seed, below `/base/` at an address, and the inputs that result.
struct WebSeedFixture {
    seeds: WebSeedClients,
    id: PeerId,
    inputs: mpsc::Receiver<Input>,
    _stop: tokio_util::sync::DropGuard,
}

impl WebSeedFixture {
    fn of(address: SocketAddr) -> Self {
        Self::with_keys(address, &[])
    }

    /// A node to which neighbours have sent these keys.
    fn with_keys(address: SocketAddr, keys: &[ArtifactKey]) -> Self {
        Self::at(&format!("http://{address}/base/"), keys)
    }

    fn at(url: &str, keys: &[ArtifactKey]) -> Self {
        let backend: Arc<dyn WebSeedBackend> = Arc::new(FakeBackend { keys: Mutex::new(keys.to_vec()) });
        let (sender, inputs) = mpsc::channel(64);
        let id = id_of(url);
        let stop = CancellationToken::new();
        let seeds = WebSeedClients::new([(id.clone(), url.parse().expect("a URL"))], &backend, &sender, &stop);
        Self { seeds, id, inputs, _stop: stop.drop_guard() }
    }

    /// The result of a request for a metadata file.
    async fn file(&mut self, wanted: WebFileRequest) -> Result<MetaResponse, String> {
        self.seeds.request_file(&self.id, 1, wanted);
        let input = tokio::time::timeout(DEADLINE, self.inputs.recv()).await.expect("in time").expect("it runs");
        let Input::Swarm(SwarmInput::MetaResponded { result, .. }) = input else { panic!("unexpected: {input:?}") };
        result
    }

    /// The results for `count` blocks, in their order.
    async fn received(&mut self, count: usize) -> Vec<(u64, Result<(), String>)> {
        let mut received = Vec::new();
        while received.len() < count {
            let input = tokio::time::timeout(DEADLINE, self.inputs.recv()).await.expect("in time").expect("it runs");
            received.push(match input {
                Input::Swarm(SwarmInput::BlockArrived { block, .. }) => (block.offset / u64::from(LEAF_BYTES), Ok(())),
                Input::WebSeedFailed { block, reason, .. } => (block.offset / u64::from(LEAF_BYTES), Err(reason)),
                other => panic!("unexpected: {other:?}"),
            });
        }
        received.sort();
        received
    }
}

#[tokio::test]
async fn blocks_arrive_as_requested() {
    for behaviour in [ServerBehaviour::Good, ServerBehaviour::Redirects] {
        let mut fixture = WebSeedFixture::of(serve(behaviour).await);
        for index in [4, 5, 6, 15, 0, 7] {
            fixture.seeds.request(&fixture.id, wanted(index));
        }
        let expected: Vec<_> = [0, 4, 5, 6, 7, 15].map(|index| (index, Ok(()))).into();
        assert_eq!(fixture.received(6).await, expected, "{behaviour:?}");
    }
}

#[tokio::test]
async fn a_server_that_cannot_be_used_fails_with_the_reason_and_blocks_are_free_again() {
    for (behaviour, reason) in [
        (ServerBehaviour::Page, "not the artifact"),
        (ServerBehaviour::LongPage, "a login"),
        (ServerBehaviour::Shifts, "another range"),
        (ServerBehaviour::BreaksOff(7), "too early"),
    ] {
        let mut fixture = WebSeedFixture::of(serve(behaviour).await);
        fixture.seeds.request(&fixture.id, wanted(2));
        let received = fixture.received(1).await;
        assert!(received[0].1.as_ref().is_err_and(|said| said.contains(reason)), "{behaviour:?}: {received:?}");
    }
    let mut fixture = WebSeedFixture::of(serve(ServerBehaviour::Good).await);
    fixture.seeds.request(&fixture.id, WebBlockRequest { path: "targets/other".to_owned(), ..wanted(2) });
    assert!(fixture.received(1).await[0].1.as_ref().is_err_and(|said| said.contains("404")));
    // Nobody listens there. A port that was free a moment ago may be another test's by now.
    let mut fixture = WebSeedFixture::of(SocketAddr::from(([127, 0, 0, 1], 1)));
    fixture.seeds.request(&fixture.id, wanted(2));
    let received = fixture.received(1).await;
    assert!(received[0].1.as_ref().is_err_and(|said| said.contains("cannot be reached")), "{received:?}");
}

#[tokio::test]
async fn one_response_of_a_server_that_ignores_ranges_serves_all_later_blocks() {
    let (sender, mut requests) = mpsc::channel(64);
    let address = serve_by(move |path, headers| {
        sender.try_send(()).expect("few requests");
        respond(ServerBehaviour::IgnoresRanges, path, headers)
    });
    let mut fixture = WebSeedFixture::of(address.await);
    fixture.seeds.request(&fixture.id, wanted(4));
    assert_eq!(fixture.received(1).await, [(4, Ok(()))]);
    for index in [6, 5, 12] {
        fixture.seeds.request(&fixture.id, wanted(index));
    }
    assert_eq!(fixture.received(3).await, [5, 6, 12].map(|index| (index, Ok(()))));
    assert_eq!((requests.try_recv(), requests.try_recv().is_ok()), (Ok(()), false));
    fixture.seeds.request(&fixture.id, wanted(2));
    assert_eq!(fixture.received(1).await, [(2, Ok(()))]);
}

/// The result of a metadata request to a server that sends this status and page for missing files.
async fn metadata(wanted: WebFileRequest, status: u16, page: &'static str) -> Result<MetaResponse, String> {
    let address = serve_by(move |path, _| {
        let (status, body) = match path {
            "/base/metadata/timestamp.json" => (200, TIMESTAMP),
            "/base/metadata/7.snapshot.json" => (200, r#"{"signed":{"version":7}}"#),
            "/base/metadata/3.root.json" => (200, r#"{"signed":{"version":3}}"#),
            _ => (status, page),
        };
        HttpResponse::builder().status(status).body(Body::from(body)).expect("valid")
    });
    WebSeedFixture::of(address.await).file(wanted).await
}

#[tokio::test]
async fn a_missing_file_is_recognised_in_many_forms() {
    for (status, page) in [(404, ""), (403, PAGE), (200, PAGE), (200, r#"{"signed":{"version":1}}"#)] {
        for (mine, newest) in [(1, 1), (2, 3), (3, 3)] {
            let head = metadata(WebFileRequest::Head { root_version: mine, timestamp_version: 0 }, status, page).await;
            let Ok(MetaResponse::File(head)) = head else { panic!("{status}: {head:?}") };
            assert_eq!(Head::decode(&head).expect("a head").root_version, newest, "{status}");
        }
        let patch = format!("targets/patches/{}.patch.manifest", Digest::of(b"patch"));
        let missing = metadata(WebFileRequest::Path { path: patch, max_bytes: 1_000 }, status, page).await;
        assert!(matches!(missing, Ok(MetaResponse::Refused { .. })), "{status}: {missing:?}");
    }
    let failed = metadata(WebFileRequest::Head { root_version: 1, timestamp_version: 0 }, 400, PAGE).await;
    assert!(failed.as_ref().is_err_and(|reason| reason.contains("400")), "{failed:?}");
}

#[tokio::test]
async fn a_newer_root_is_polled_until_the_head_is_trusted() {
    let looks = Arc::new(Mutex::new(0));
    let address = serve_by(move |path, headers| {
        let builder = HttpResponse::builder().header(header::ETAG, "\"9\"");
        let (status, body): (u16, _) = match path {
            "/base/metadata/timestamp.json" if headers.contains_key(header::IF_NONE_MATCH) => (304, ""),
            "/base/metadata/timestamp.json" => (200, TIMESTAMP),
            "/base/metadata/7.snapshot.json" => (200, r#"{"signed":{"version":7}}"#),
            _ => {
                *lock(&looks) += 1;
                // A cache did not have the new root at first.
                if *lock(&looks) == 2 { (200, r#"{"signed":{"version":2}}"#) } else { (404, "") }
            }
        };
        builder.status(status).body(Body::from(body)).expect("valid")
    });
    let mut fixture = WebSeedFixture::of(address.await);
    // Peers may have a newer timestamp than the server.
    for (timestamp_version, newest_root) in [(0, 1), (8, 2), (9, 2), (10, 2)] {
        let head = fixture.file(WebFileRequest::Head { root_version: 1, timestamp_version }).await;
        let Ok(MetaResponse::File(head)) = head else { panic!("{head:?}") };
        assert_eq!(Head::decode(&head).expect("a head").root_version, newest_root, "{timestamp_version}");
    }
}

#[tokio::test]
async fn a_temporary_failure_is_retried_unless_retry_after_is_long() {
    for (pause, expected) in [("0", "Ok"), ("3600", "429")] {
        let asked = Arc::new(Mutex::new(false));
        let address = serve_by(move |path, headers| {
            if std::mem::replace(&mut *lock(&asked), true) {
                return respond(ServerBehaviour::Good, path, headers);
            }
            HttpResponse::builder().status(429).header(header::RETRY_AFTER, pause).body(Body::empty()).expect("valid")
        });
        let mut fixture = WebSeedFixture::of(address.await);
        fixture.seeds.request(&fixture.id, wanted(4));
        let received = fixture.received(1).await;
        assert!(format!("{:?}", received[0].1).contains(expected), "{received:?}");
    }
}

#[tokio::test]
async fn the_rest_of_a_truncated_response_is_requested_at_once() {
    let mut fixture = WebSeedFixture::of(serve(ServerBehaviour::BreaksOff(LEAF_BYTES as usize + 1)).await);
    // Queued before the first request is made: this runtime has one thread.
    for index in [4, 5, 6] {
        fixture.seeds.request(&fixture.id, wanted(index));
    }
    assert_eq!(fixture.received(3).await, [4, 5, 6].map(|index| (index, Ok(()))));
}

#[tokio::test]
async fn a_directory_is_read_like_a_server() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut fixture = WebSeedFixture::at(&format!("file://{}/", scratch.path().display()), &[]);
    let result = fixture.file(WebFileRequest::Head { root_version: 1, timestamp_version: 0 }).await;
    assert!(result.as_ref().is_err_and(|said| said.contains("no copy")), "{result:?}");
    let file = scratch.path().join(wanted(0).path);
    std::fs::create_dir_all(file.parent().expect("it has one")).expect("writable");
    std::fs::write(&file, body()).expect("writable");
    for index in [4, 5, 15] {
        fixture.seeds.request(&fixture.id, wanted(index));
    }
    assert_eq!(fixture.received(3).await, [4, 5, 15].map(|index| (index, Ok(()))));
    fixture.seeds.request(&fixture.id, WebBlockRequest { path: "targets/other".to_owned(), ..wanted(2) });
    let received = fixture.received(1).await;
    assert!(received[0].1.as_ref().is_err_and(|said| said.contains("does not have the release")), "{received:?}");
}

#[test]
fn blocks_that_follow_each_other_make_one_request() {
    let mut queue = BlockQueue { waiting: [3, 9, 4, 5].map(wanted).into(), ..BlockQueue::default() };
    let mut other = wanted(6);
    other.artifact = Digest::of(b"other");
    queue.waiting.push_back(other);
    let runs: Vec<Vec<BlockRange>> = std::iter::from_fn(|| {
        let run = queue.take_run();
        (!run.is_empty()).then(|| run.into_iter().map(|wanted| wanted.block).collect())
    })
    .collect();
    assert_eq!(runs, [vec![leaf(3), leaf(4), leaf(5)], vec![leaf(9)], vec![leaf(6)]]);
}

#[tokio::test]
async fn a_cancelled_block_is_not_requested() {
    let mut fixture = WebSeedFixture::of(serve(ServerBehaviour::Good).await);
    fixture.seeds.request(&fixture.id, wanted(4));
    fixture.seeds.request(&fixture.id, wanted(9));
    fixture.seeds.cancel(&fixture.id, 3, leaf(4));
    assert_eq!(fixture.received(1).await, [(9, Ok(()))]);
}
