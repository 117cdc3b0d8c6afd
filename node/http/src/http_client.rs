//! Two kinds of HTTP client: one for servers on the internet, with proxies and certificates, and one for programs and
//! routers nearby. Their errors say what an operator can do.
//!
//! Proxies come from the environment (`HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY`, `NO_PROXY`), trusted certificates from
//! the system's store or from `SSL_CERT_FILE` and `SSL_CERT_DIR`. Both are read at the first request, and again after a
//! failure: a newly installed certificate applies without a restart.

use std::error::Error as _;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use reqwest::header::{CONNECTION, HeaderValue, RETRY_AFTER};
use reqwest::{Client, RequestBuilder, Response, StatusCode, redirect};
use updraft_platform::lock::lock;
use url::{Host, Url};

/// Time within which a server must accept a connection, or it counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time without data after which a request fails. The timeout is long because some proxies scan a whole file before
/// they send its first byte. TCP detects a dead server sooner.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of redirects that are followed: enough to get from a general host name to a nearby server, and
/// onwards.
const MAX_REDIRECTS: usize = 4;
/// Delays before the retries of a request that failed temporarily. There are few retries, because many machines may use
/// one server.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(3)];
/// Longest `Retry-After` that is waited for. With a longer one the request fails, because another source may have the
/// file.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(20);

const USER_AGENT: &str = concat!("updraft/", env!("CARGO_PKG_VERSION"));

/// The HTTP client for simple servers on this machine or in its local network. Uses one connection per request, no
/// proxy and no TLS.
pub static DIRECT_CLIENT: LazyLock<Client> = LazyLock::new(|| {
    let client = Client::builder()
        .user_agent(USER_AGENT)
        .default_headers([(CONNECTION, HeaderValue::from_static("close"))].into_iter().collect())
        .pool_max_idle_per_host(0)
        .redirect(redirect::Policy::none())
        .no_proxy()
        // The system's certificates may be missing.
        .tls_certs_only([]);
    client.build().expect("it needs nothing of the system")
});

/// An HTTP client that is built on first use.
#[derive(Debug, Default)]
pub struct LazyClient(Mutex<Option<Client>>);

impl LazyClient {
    /// Returns the HTTP client for URLs below `base`, and builds it on first use.
    ///
    /// # Errors
    ///
    /// If TLS or the proxy cannot be set up.
    pub fn get(&self, base: &Url) -> Result<Client, String> {
        let mut slot = lock(&self.0);
        if let Some(client) = &*slot {
            return Ok(client.clone());
        }
        let client = Client::builder().user_agent(USER_AGENT).redirect(redirect::Policy::limited(MAX_REDIRECTS));
        let client = client.connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT);
        // A proxy of the environment does not know this machine's own servers.
        let client = if is_loopback(base) { client.no_proxy() } else { client };
        let client = client.build().map_err(|error| describe_error(&error))?;
        *slot = Some(client.clone());
        Ok(client)
    }

    /// Drops the client, so that the next request builds a new one.
    pub fn reset(&self) {
        *lock(&self.0) = None;
    }
}

fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        Some(Host::Domain(name)) => name == "localhost",
        None => false,
    }
}

/// Whether a retry may soon succeed after this HTTP status: a timeout, rate limiting, or a server error other than 501.
pub fn is_temporary(status: StatusCode) -> bool {
    let is_busy = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status);
    is_busy || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
}

/// Sends a request without a body, and retries a few times after a temporary failure.
///
/// # Errors
///
/// If the last attempt gets no response.
pub async fn send(request: RequestBuilder) -> Result<Response, String> {
    for delay in RETRY_DELAYS {
        let Some(attempt) = request.try_clone() else { break };
        let response = attempt.send().await.map_err(|error| describe_error(&error))?;
        let retry_after =
            response.headers().get(RETRY_AFTER).and_then(|retry_after| retry_after.to_str().ok()?.parse::<u64>().ok());
        let delay = delay.max(Duration::from_secs(retry_after.unwrap_or(0)));
        if !is_temporary(response.status()) || delay > MAX_RETRY_DELAY {
            return Ok(response);
        }
        drop(response);
        tokio::time::sleep(delay).await;
    }
    request.send().await.map_err(|error| describe_error(&error))
}

/// Reads a response body of at most `max_bytes`. `name` describes the body in the error message.
///
/// # Errors
///
/// If the body is too large, or the transfer fails.
pub async fn read_body(mut response: Response, name: &str, max_bytes: u64) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| describe_error(&error))? {
        if (bytes.len() + chunk.len()) as u64 > max_bytes {
            return Err(format!("its {name} has more than {max_bytes} bytes"));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// Describes an HTTP error by its root cause. Omits the URL, which the user already knows.
pub fn describe_error(error: &reqwest::Error) -> String {
    let mut cause = None;
    let mut next = error.source();
    while let Some(error) = next {
        cause = Some(error.to_string());
        next = error.source();
    }
    match cause {
        Some(cause) if cause.contains("No CA certificates") => {
            "this machine has no CA certificates: install the package ca-certificates, or name a file in SSL_CERT_FILE"
                .to_owned()
        }
        Some(cause) if cause.contains("UnknownIssuer") => format!(
            "its certificate is of a CA that this machine does not trust ({cause}): add the CA to the system's certificates, or name a file that holds it in SSL_CERT_FILE"
        ),
        Some(cause) if error.is_connect() => format!("it cannot be reached: {cause}"),
        Some(cause) => cause,
        None => "the request failed".to_owned(),
    }
}
