//! A machine that can only make HTTP requests, through a proxy, to a server with a certificate from a private CA. The
//! machine enrols over HTTP, and the artifacts that pass the proxy are encrypted.

use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use updraft_tests::http;
use updraft_tests::process::{NodeProcess, plain, write};

use crate::PROGRAM;

/// A name that only the proxy can resolve.
const NAME: &str = "updates.example.test";

/// Accepts connections on a port of its own, each on a thread.
fn serve(handle: impl Fn(TcpStream) -> std::io::Result<()> + Send + Sync + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let handle = Arc::new(handle);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let handle = Arc::clone(&handle);
            // The client may be gone.
            std::thread::spawn(move || handle(stream));
        }
    });
    address
}

/// The lines and the body of a request.
fn request(stream: impl Read) -> std::io::Result<(Vec<String>, String)> {
    let mut reader = BufReader::new(stream);
    let lines = (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let lines: Vec<String> = lines.collect();
    let length = lines.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let mut body = String::new();
    reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;
    Ok((lines, body))
}

/// Puts the HTTP server at `real` behind TLS, as a reverse proxy would. Writes the certificate of its CA to `ca_file`.
fn over_tls(real: String, ca_file: &Path) -> SocketAddr {
    let ca_key = KeyPair::generate().expect("randomness");
    let mut ca = CertificateParams::new(Vec::new()).expect("no names");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = ca.self_signed(&ca_key).expect("a certificate");
    write(ca_file, ca.pem());
    let key = KeyPair::generate().expect("randomness");
    let server = CertificateParams::new([NAME.to_owned()]).expect("a name");
    let server = server.signed_by(&key, &ca, &ca_key).expect("a certificate");
    let key = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("versions").with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![server.der().clone()], key).expect("they fit"));
    serve(move |stream| {
        let connection = ServerConnection::new(Arc::clone(&config)).map_err(std::io::Error::other)?;
        let mut stream = StreamOwned::new(connection, stream);
        let (lines, body) = request(&mut stream)?;
        let path = lines.first().and_then(|line| line.split(' ').nth(1)).unwrap_or("/").to_owned();
        let headers: Vec<(&str, &str)> = lines[1..]
            .iter()
            .filter_map(|line| line.split_once(": "))
            .filter(|(name, _)| ["range", "if-none-match"].contains(&name.to_lowercase().as_str()))
            .collect();
        let answer = if body.is_empty() {
            http::get(&real, &path, &headers)
        } else {
            http::post(&real, &path, ("Content-Type", "application/json"), &body)
        };
        write!(stream, "HTTP/1.1 {} Answer\r\nConnection: close\r\n", answer.status)?;
        for name in ["content-length", "content-range", "etag"] {
            if let Some(value) = answer.header(name) {
                write!(stream, "{name}: {value}\r\n")?;
            }
        }
        stream.write_all(b"\r\n")?;
        stream.write_all(&answer.body)?;
        stream.conn.send_close_notify();
        stream.flush()
    })
}

/// A forward proxy that connects requests for [`NAME`] to `server`, and refuses all others.
fn forward_proxy(server: SocketAddr) -> SocketAddr {
    serve(move |mut client| {
        let (lines, _) = request(&client)?;
        if lines.first().is_none_or(|line| !line.starts_with(&format!("CONNECT {NAME}:443 "))) {
            return client.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n");
        }
        let mut there = TcpStream::connect(server)?;
        client.write_all(b"HTTP/1.1 200 Connected\r\n\r\n")?;
        let mut from = client.try_clone()?;
        let mut to = there.try_clone()?;
        std::thread::spawn(move || {
            let copied = std::io::copy(&mut from, &mut to);
            // The other direction ends with this one.
            let _ = to.shutdown(std::net::Shutdown::Write);
            copied
        });
        std::io::copy(&mut there, &mut client)?;
        client.shutdown(std::net::Shutdown::Write)
    })
}

#[test]
fn a_machine_behind_an_http_proxy_joins_and_installs_a_release_and_the_next() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| scratch.path().join(name);
    let seed_dir = path("seed");
    PROGRAM.run(&seed_dir, ["init", "--product", "app"]).succeeded();
    let seed = NodeProcess::start(PROGRAM, &seed_dir, ["seed", "--http", "127.0.0.1:0"]);
    let publish = |version: &str| {
        write(&path("dist").join("version"), version);
        write(&path("dist").join("bulk"), updraft_tests::noise(version, 3 << 20));
        seed.publish(&path("dist"), version, &[]);
    };
    publish("1.0.0");
    let proxy = forward_proxy(over_tls(seed.http(), &path("ca.pem")));
    // No node listens at the only address of the ticket.
    let nowhere = "/ip4/127.0.0.1/tcp/1";
    let url = format!("https://{NAME}/");
    let ticket = seed.json(["ticket", "--address", nowhere, "--web-seed", &url]);
    let ticket = ticket["ticket"].as_str().expect("the contract says so").to_owned();
    let subscription = format!("app={}", path("app").display());
    let arguments = ["peer", "--join", &ticket, "--subscribe", &subscription];
    let mut peer = NodeProcess::new(PROGRAM, &path("peer"), "/ip4/127.0.0.1/tcp/0", arguments);
    peer.environment =
        vec![("HTTPS_PROXY", format!("http://{proxy}")), ("SSL_CERT_FILE", plain(&path("ca.pem")).to_owned())];
    peer.restart();
    let has = |version: &'static str| {
        peer.until(version, |status| status.subscriptions[0].installed.as_deref() == Some(version))
    };
    let first = has("1.0.0");
    assert_eq!((first.connected_peers, first.transfer.bytes_from_peers, first.transfer.bytes_from_seed), (0, 0, 0));
    assert!(first.web_seeds.iter().any(|row| row.url == url && row.error.is_none()), "{first:#?}");
    publish("1.1.0");
    // The node would poll by itself within minutes.
    peer.run(["install", "app"]);
    has("1.1.0");
    let installed = std::fs::read_to_string(path("app").join("current/version")).expect("it is installed");
    assert_eq!(installed, "1.1.0");
}
