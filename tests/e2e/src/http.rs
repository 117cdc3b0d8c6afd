//! As much of an HTTP/1.1 client as the tests need, so that they need no other.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;

use crate::process::DEADLINE;

#[derive(Debug, Clone)]
pub struct TestResponse {
    pub status: u16,
    /// Names in lower case, and values.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl TestResponse {
    /// The value of a header; the name in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// The body as JSON.
    ///
    /// # Panics
    /// If it is not JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("no JSON ({error}): {}", self.text()))
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// `GET path` from `address`, with more headers.
///
/// # Panics
/// If there is no response, or one that breaks its own framing.
pub fn get(address: &str, path: &str, headers: &[(&str, &str)]) -> TestResponse {
    send(address, "GET", path, headers, "").unwrap_or_else(|error| panic!("GET {address}{path}: {error}"))
}

/// `POST path` with a body, and with one more header.
///
/// # Panics
/// As [`get`].
pub fn post(address: &str, path: &str, header: (&str, &str), body: &str) -> TestResponse {
    let headers = [header, ("Content-Length", &body.len().to_string())];
    send(address, "POST", path, &headers, body).unwrap_or_else(|error| panic!("POST {address}{path}: {error}"))
}

/// Sends one request.
///
/// # Errors
/// If there is no response, or one that breaks its own framing.
pub fn send(address: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> io::Result<TestResponse> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    let mut request = format!("{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n");
    for (name, value) in headers {
        for part in [name, ": ", value, "\r\n"] {
            request.push_str(part);
        }
    }
    stream.write_all(format!("{request}\r\n{body}").as_bytes())?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    parse(&bytes).ok_or_else(|| io::Error::other(format!("no HTTP: {}", String::from_utf8_lossy(&bytes))))
}

fn parse(bytes: &[u8]) -> Option<TestResponse> {
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
    let head = str::from_utf8(&bytes[..end]).ok()?;
    let body = bytes[end + 4..].to_vec();
    let mut lines = head.split("\r\n");
    let status = lines.next()?.strip_prefix("HTTP/1.")?.get(2..5)?.parse().ok()?;
    let headers: Vec<(String, String)> = lines
        .map(|line| line.split_once(':').map(|(name, value)| (name.to_lowercase(), value.trim().to_owned())))
        .collect::<Option<_>>()?;
    let answer = TestResponse { status, headers, body };
    let declared = answer.header("content-length").map(|length| length.parse() == Ok(answer.body.len()));
    // Without a length the body ends with the connection; chunks are not read here.
    (declared != Some(false) && answer.header("transfer-encoding").is_none()).then_some(answer)
}
