//! The gateway as clients see it: raw requests over loopback against a fake repository.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, ThreadId};

use data_encoding::BASE64URL_NOPAD;
use semver::Version;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use updraft_protocol::release::ArtifactFormat;
use updraft_test_support::DEADLINE;

use super::*;

mod access;
mod connections;
mod files;
mod other_clients;
mod responses;

const BODY: &[u8] = b"0123456789";

struct FakeRepository {
    dir: tempfile::TempDir,
    problems: Vec<String>,
    /// The offset from which targets are corrupt.
    rots_at: Option<u64>,
    /// The files of an installed release.
    site: BTreeMap<String, Vec<u8>>,
    /// How often a file of the installed release was opened.
    opened: Arc<AtomicUsize>,
    throttle: UploadThrottle,
    admits_guests: bool,
    trusts_loopback: bool,
    /// The thread that serves all connections of a test.
    serving: ThreadId,
}

fn artifact_name() -> String {
    format!("releases/editor/1.1.0/any/{}.editor.tar.zst", Digest::of(BODY))
}

impl FakeRepository {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("artifact"), BODY).expect("writes");
        let problems = Vec::new();
        let site = BTreeMap::new();
        let throttle = UploadThrottle::default();
        let serving = thread::current().id();
        Self {
            dir,
            problems,
            rots_at: None,
            site,
            opened: Arc::default(),
            throttle,
            admits_guests: true,
            trusts_loopback: true,
            serving,
        }
    }

    /// Called first by every method that reads files or is slow.
    fn assert_blocking_thread(&self) {
        assert_ne!(thread::current().id(), self.serving, "nobody else is served meanwhile");
    }

    fn modified(&self, name: &str) -> Option<SystemTime> {
        std::fs::metadata(self.dir.path().join(name)).ok()?.modified().ok()
    }
}

impl ServedRepository for FakeRepository {
    fn metadata(&self, file: &str) -> Option<Vec<u8>> {
        if file == "timestamp.json" {
            return Some(b"{\"a\":1}".to_vec());
        }
        self.assert_blocking_thread();
        (file == "7.odd name.json").then(|| b"{}".to_vec())
    }

    fn target(&self, path: &str, is_sealed: bool) -> Option<TargetFile> {
        self.assert_blocking_thread();
        let large = path == "large";
        let length = if large { 64 * 1024 * 1024 } else { BODY.len() as u64 };
        let file = self.dir.path().join(if large { "large" } else { "artifact" });
        let modified = match path {
            "large" => self.modified("large"),
            "changed" => self.modified("artifact").map(|modified| modified - Duration::from_nanos(1)),
            _ => None,
        };
        let known = ["large", "cut-short", "changed", &artifact_name()].contains(&path);
        known.then(|| TargetFile {
            modified,
            file: std::fs::File::open(file).expect("it is there"),
            length: if path == "cut-short" { length + 1 } else { length },
            sha256: Digest::of(BODY),
            last_modified: None,
            key: is_sealed.then_some(ArtifactKey([7; 32])),
        })
    }

    fn release(&self, path: &str) -> Option<TargetFile> {
        (path == "releases/editor/1.1.0/any/editor.tar.zst").then(|| self.target(&artifact_name(), false))?
    }

    fn artifact_url(&self, _: &Product, name: &str) -> Option<String> {
        (name == "editor.tar.zst").then(|| "/releases/editor/1.1.0/any/editor.tar.zst".to_owned())
    }

    fn public_url(&self) -> Option<&str> {
        None
    }

    fn trusts_loopback(&self) -> bool {
        self.trusts_loopback
    }

    fn deployment<'a>(&'a self, device: &'a DeviceKey) -> BoxFuture<'a, UpdateResponse> {
        let product = device.product.clone();
        let channel = device.channel.clone();
        let platforms = vec!["any".parse().expect("a name")];
        let query = UpdateQuery::Newer { product, version: None, channel, platforms, caller: None };
        Box::pin(ready(self.update(&query)))
    }

    fn report(&self, feedback: DeviceFeedback) -> BoxFuture<'_, bool> {
        Box::pin(ready(feedback.action == feeds::hawkbit::action_id("1.1.0", &Digest::of(BODY), 0)))
    }

    fn is_guest_product(&self, product: &Product) -> bool {
        product.as_str() == "free"
    }

    fn admits_guests(&self) -> bool {
        self.admits_guests
    }

    fn token_claims(&self, token: &Signed) -> Option<TicketClaims> {
        let text = BASE64URL_NOPAD.decode(token.as_str().strip_suffix(".AA")?.as_bytes()).ok()?;
        let (name, product) = str::from_utf8(&text).ok()?.split_once('/')?;
        let products = product.parse().ok().into_iter().collect();
        Some(TicketClaims { products, ..TicketClaims::new(name.parse().ok()?, 0) })
    }

    fn admit<'a>(&'a self, question: &'a str, _: IpAddr) -> BoxFuture<'a, Result<AdmissionResponse, Refusal>> {
        Box::pin(ready(match question {
            "me" => Ok(AdmissionResponse::default()),
            "soon" => Err(Refusal::NotYet),
            _ => Err(Refusal::Revoked),
        }))
    }

    fn site_file(&self, product: &str, path: &str) -> Option<TargetFile> {
        self.assert_blocking_thread();
        self.opened.fetch_add(1, Ordering::Relaxed);
        if product != "editor" {
            return None;
        }
        let content = self.site.get(path)?;
        let file = self.dir.path().join("site-file");
        std::fs::write(&file, content).expect("writes");
        let file = std::fs::File::open(&file).expect("it is there");
        let length = content.len() as u64;
        let sha256 = Digest::of(content);
        let dated = Some(UtcTime::from_unix(0));
        Some(TargetFile { file, length, sha256, modified: None, last_modified: dated, key: None })
    }

    fn update(&self, query: &UpdateQuery) -> UpdateResponse {
        let offer = UpdateOffer {
            attempts: 0,
            product: "editor".parse().expect("a name"),
            version: "1.1.0".to_owned(),
            platform: updraft_protocol::names::Platform::any(),
            url: format!("/targets/{}", artifact_name()),
            sha256: Digest::of(BODY),
            length: BODY.len() as u64,
            notes: None,
            target: "releases/editor/1.1.0/any/editor.tar.zst".to_owned(),
            format: ArtifactFormat::File,
            attributes: BTreeMap::from([("tauri.signature".to_owned(), "signed".to_owned())]),
        };
        match query {
            UpdateQuery::Newest => {
                self.assert_blocking_thread();
                UpdateResponse::Newest(vec![offer])
            }
            UpdateQuery::Newer { product, .. } if product.as_str() != "editor" => UpdateResponse::UnknownProduct,
            UpdateQuery::Newer { channel, .. } if channel.as_str() != "stable" => UpdateResponse::UnknownChannel,
            UpdateQuery::Newer { version, .. } if version.as_ref().is_none_or(|v| *v < Version::new(1, 1, 0)) => {
                UpdateResponse::Offer(offer)
            }
            UpdateQuery::Newer { .. } => UpdateResponse::NoUpdate,
        }
    }

    fn verify_range(&self, _: &Digest, range: std::ops::Range<u64>) -> std::io::Result<()> {
        match self.rots_at {
            Some(at) if range.end > at => Err(std::io::Error::other("it rotted")),
            _ => Ok(()),
        }
    }

    fn throttle(&self) -> &UploadThrottle {
        &self.throttle
    }

    fn health(&self) -> HealthReport {
        HealthReport { problems: self.problems.clone() }
    }

    fn metrics(&self) -> Arc<Registry> {
        Arc::default()
    }
}

/// A repository with the target `large` of 64 MiB, and its file.
fn with_large_target() -> (FakeRepository, File) {
    let fake = FakeRepository::new();
    let large = File::create(fake.dir.path().join("large")).expect("creates");
    large.set_len(64 * 1024 * 1024).expect("grows");
    (fake, large)
}

/// A repository with an installed release that has these files.
fn site(files: &[(&str, &[u8])]) -> FakeRepository {
    let site = files.iter().map(|(path, content)| ((*path).to_owned(), content.to_vec())).collect();
    FakeRepository { site, ..FakeRepository::new() }
}

struct TestGateway {
    address: SocketAddr,
    task: JoinHandle<()>,
}

async fn start(repository: FakeRepository, face: RouteSet) -> (TestGateway, CancellationToken) {
    let shutdown = CancellationToken::new();
    let address = "127.0.0.1:0".parse().expect("an address");
    let (address, task) = serve(address, Arc::new(repository), face, shutdown.clone()).await.expect("binds");
    (TestGateway { address, task }, shutdown)
}

/// Sends one raw request and returns status, headers in lower case, and body.
async fn send_raw(address: SocketAddr, head: &str) -> (u16, String, Vec<u8>) {
    let mut stream = TcpStream::connect(address).await.expect("connects");
    let host = if head.contains("Host: ") { "" } else { "Host: x\r\n" };
    stream.write_all(format!("{head}\r\n{host}Connection: close\r\n\r\n").as_bytes()).await.expect("sends");
    let mut answer = Vec::new();
    // An aborted body ends in a reset; the bytes before it are still a response.
    let _ = stream.read_to_end(&mut answer).await;
    let end = answer.windows(4).position(|w| w == b"\r\n\r\n").expect("headers end");
    let headers = String::from_utf8(answer[..end].to_vec()).expect("ASCII").to_lowercase();
    let status = headers[9..12].parse().expect("a status");
    (status, headers, answer[end + 4..].to_vec())
}

async fn get_once(head: &str) -> (u16, String, String) {
    let (gateway, shutdown) = start(FakeRepository::new(), RouteSet::Full).await;
    let (status, headers, body) = send_raw(gateway.address, head).await;
    shutdown.cancel();
    gateway.task.await.expect("no panic");
    (status, headers, String::from_utf8(body).expect("UTF-8"))
}

fn target_request(method: &str, headers: &str) -> String {
    format!("{method} /targets/{} HTTP/1.1{headers}", artifact_name())
}
