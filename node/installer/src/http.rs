//! The HTTP health check: one plain GET, of which only the status counts.
//!
//! No TLS, no redirects, and nothing of the body is read: the endpoint is the release's own, usually on this machine,
//! and its response must not cost the node anything.

use std::time::Duration;

use updraft_http::http_client::{DIRECT_CLIENT, describe_error};
use updraft_platform::command::CommandOutcome;

/// Sends a GET request to `url` as a health check. The check passes if a 2xx status arrives within `timeout`.
pub(super) async fn get(url: &str, timeout: Duration) -> CommandOutcome {
    let result = match DIRECT_CLIENT.get(url).timeout(timeout).send().await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => Err(format!("{url} answered {}", response.status().as_u16())),
        Err(error) if error.is_timeout() => Err(format!("{url} did not answer within {} s", timeout.as_secs_f64())),
        Err(error) => Err(format!("{url} does not answer: {}", describe_error(&error))),
    };
    CommandOutcome::new(result, String::new())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Responds to one request with these bytes.
    async fn respond_once(bytes: &'static [u8]) -> (String, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut buffer = vec![0; 4096];
            let count = stream.read(&mut buffer).await.expect("a request");
            // The client may disconnect after the headers.
            let _ = stream.write_all(bytes).await;
            String::from_utf8_lossy(&buffer[..count]).into_owned()
        });
        (format!("http://{address}/health?deep=1"), server)
    }

    const TIMEOUT: Duration = Duration::from_secs(180);

    #[tokio::test]
    async fn a_2xx_response_is_healthy() {
        let (url, server) = respond_once(b"HTTP/1.1 204 No Content\r\n\r\n").await;
        assert_eq!(get(&url, TIMEOUT).await.result, Ok(()));
        let request = server.await.expect("it answered");
        assert!(request.starts_with("GET /health?deep=1 HTTP/1.1\r\n"), "{request}");
    }

    #[tokio::test]
    async fn any_other_status_is_unhealthy_and_a_redirect_is_not_followed() {
        for (bytes, code) in [
            (&b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"[..], "503"),
            (b"HTTP/1.1 302 Found\r\nLocation: /ok\r\nContent-Length: 0\r\n\r\n", "302"),
        ] {
            let (url, _server) = respond_once(bytes).await;
            assert!(get(&url, TIMEOUT).await.result.expect_err("not healthy").ends_with(code));
        }
    }

    #[tokio::test]
    async fn invalid_http_and_silence_are_failures() {
        let (url, _server) = respond_once(b"hello\r\n\r\n").await;
        assert!(get(&url, TIMEOUT).await.result.is_err());
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}/", listener.local_addr().expect("bound"));
        let ended = get(&url, Duration::from_millis(200)).await;
        assert!(ended.result.expect_err("silent").contains("within 0.2 s"));
        // Not the port of `listener`: once it is closed, it may be another test's.
        assert!(get("http://127.0.0.1:1/", TIMEOUT).await.result.is_err(), "no server has this port");
    }
}
