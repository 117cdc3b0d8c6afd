//! The client of the local API, for commands. It blocks, because a command has nothing else to do.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use updraft_platform::{access, local};

use super::messages::{ApiRequest, ErrorBody, ErrorCode, ResponseLine};
use super::{MAX_REPLY_BYTES, routes, server};

/// Time without a response line after which the client considers the node hung. Equals three heartbeat intervals.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3 * server::HEARTBEAT_INTERVAL.as_secs());

/// Error from a request to the local API.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("no node answers on {socket} ({source})")]
    Unreachable { socket: PathBuf, source: io::Error },
    /// The socket belongs to another user.
    #[error("the node's control socket {} cannot be used: {}", socket.display(), access::explain(socket, source))]
    Denied { socket: PathBuf, source: io::Error },
    /// The node responded with an error.
    #[error("{0}")]
    Refused(ErrorBody),
    #[error("the node on {socket} went away before it answered ({source})")]
    Interrupted { socket: PathBuf, source: io::Error },
    /// The node sent nothing, not even a heartbeat, within the timeout.
    #[error("the node on {socket} has not answered for {} s", SILENCE_TIMEOUT.as_secs())]
    TimedOut { socket: PathBuf },
    #[error("the node answered something that this updraft cannot read: {0}")]
    InvalidResponse(String),
    /// A path in the request is not UTF-8.
    #[error("the request cannot be sent: {0}")]
    InvalidRequest(serde_json::Error),
}

/// A connection to the local API, ready for one request.
#[derive(Debug)]
pub struct ApiClient {
    stream: local::Connection,
    socket: PathBuf,
    proxy_user: Option<String>,
}

/// The streamed response to a request. Dropping it cancels the request.
#[derive(Debug)]
pub struct ResponseStream {
    reader: BufReader<local::Connection>,
    socket: PathBuf,
}

/// The error body of a failed request for a file.
#[derive(Deserialize)]
struct FileErrorBody {
    error: String,
}

impl ApiClient {
    /// Connects to the node that runs in `data_dir`.
    ///
    /// # Errors
    ///
    /// [`ClientError::Denied`] if this user may not open the socket, otherwise [`ClientError::Unreachable`].
    pub fn connect(data_dir: &Path) -> Result<Self, ClientError> {
        let socket = local::socket_path(data_dir);
        match local::connect(data_dir, SILENCE_TIMEOUT) {
            Ok(stream) => Ok(Self { stream, socket, proxy_user: None }),
            Err(source) if source.kind() == io::ErrorKind::PermissionDenied => {
                Err(ClientError::Denied { socket, source })
            }
            Err(source) => Err(ClientError::Unreachable { socket, source }),
        }
    }

    /// Sends the request on behalf of the user of a sign-on proxy.
    #[must_use]
    pub fn for_proxy_user(self, proxy_user: Option<String>) -> Self {
        Self { proxy_user, ..self }
    }

    /// Requests a file of the repository, by its path on the node's HTTP server. Returns `None` if the node lacks it.
    ///
    /// # Errors
    ///
    /// If the node cannot be reached, or refuses the request.
    pub fn read_file(mut self, path: &str) -> Result<Option<BufReader<local::Connection>>, ClientError> {
        let request = routes::encode_file(path);
        self.stream.write_all(request.as_bytes()).map_err(|error| connection_error(&self.socket, error))?;
        let mut response = ResponseStream { reader: BufReader::new(self.stream), socket: self.socket };
        let status = response.read_line()?;
        while response.read_line()? != b"\r\n" {}
        match status.split(|byte| *byte == b' ').nth(1) {
            Some(b"200") => Ok(Some(response.reader)),
            Some(b"404") => Ok(None),
            _ => {
                let body = response.read_line()?;
                let FileErrorBody { error } = serde_json::from_slice(&body).map_err(invalid_response)?;
                Err(ClientError::Refused(ErrorBody::new(ErrorCode::Error, format!("{path}: {error}"))))
            }
        }
    }

    /// Sends a request.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::send_with`].
    pub fn send(self, request: &ApiRequest) -> Result<ResponseStream, ClientError> {
        self.send_with(request, &[])
    }

    /// Sends a request together with the open files of the paths in it, in the same order.
    ///
    /// # Errors
    ///
    /// Fails if a path in the request is not UTF-8, or if writing to the socket fails or times out.
    pub fn send_with(mut self, request: &ApiRequest, files: &[File]) -> Result<ResponseStream, ClientError> {
        let mut text = routes::encode(request).map_err(ClientError::InvalidRequest)?;
        let users = [(routes::USER_HEADER, access::invoking_user()), (routes::PROXY_USER_HEADER, self.proxy_user)];
        for (header, user) in users {
            let Some(user) = user else { continue };
            text = text.replacen(
                "\r\n",
                &format!("\r\n{header}: {}\r\n", utf8_percent_encode(&user, NON_ALPHANUMERIC)),
                1,
            );
        }
        let begun = local::send(&self.stream, text.as_bytes(), files);
        match begun.and_then(|sent| self.stream.write_all(&text.as_bytes()[sent..])) {
            Ok(()) => {}
            // A node that rejects a request early may close before reading all of it. Its error can still be read.
            Err(error) if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {}
            Err(error) => return Err(connection_error(&self.socket, error)),
        }
        Ok(ResponseStream { reader: BufReader::new(self.stream), socket: self.socket })
    }
}

impl ResponseStream {
    /// Waits for the next line of the response.
    ///
    /// # Errors
    ///
    /// If the connection ends or times out, or the line is malformed.
    pub fn receive(&mut self) -> Result<ResponseLine<Value>, ClientError> {
        loop {
            let line = self.read_line()?;
            // The HTTP status adds nothing to the body.
            if line.starts_with(b"HTTP/") {
                while self.read_line()? != b"\r\n" {}
                continue;
            }
            return match serde_json::from_slice(&line).map_err(invalid_response)? {
                ResponseLine::Error(body) => Err(ClientError::Refused(body)),
                line => Ok(line),
            };
        }
    }

    /// Waits for the request's final result and decodes it. Skips progress, events and heartbeats.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the node responds with an error. Also fails if the connection breaks or times out,
    /// or the response cannot be decoded.
    pub fn finish<R: DeserializeOwned>(mut self) -> Result<R, ClientError> {
        loop {
            if let ResponseLine::Result(result) = self.receive()? {
                return decode(result);
            }
        }
    }

    fn read_line(&mut self) -> Result<Vec<u8>, ClientError> {
        let mut line = Vec::new();
        match self.reader.by_ref().take(MAX_REPLY_BYTES as u64).read_until(b'\n', &mut line) {
            Ok(_) if line.ends_with(b"\n") => Ok(line),
            Ok(_) if line.len() == MAX_REPLY_BYTES => {
                Err(invalid_response(format_args!("a line of more than {MAX_REPLY_BYTES} bytes")))
            }
            Ok(_) => Err(connection_error(&self.socket, io::ErrorKind::UnexpectedEof.into())),
            Err(error) => Err(connection_error(&self.socket, error)),
        }
    }
}

/// Decodes the result of a request.
///
/// # Errors
///
/// If the result has another shape than the caller expects.
pub fn decode<R: DeserializeOwned>(response: Value) -> Result<R, ClientError> {
    serde_json::from_value(response).map_err(invalid_response)
}

fn invalid_response(reason: impl Display) -> ClientError {
    ClientError::InvalidResponse(reason.to_string())
}

fn connection_error(socket: &Path, source: io::Error) -> ClientError {
    let socket = socket.to_owned();
    match source.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => ClientError::TimedOut { socket },
        _ => ClientError::Interrupted { socket, source },
    }
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;

    #[test]
    fn without_a_node_the_error_names_the_socket() {
        let dir = tempfile::tempdir().expect("a directory");
        let error = ApiClient::connect(dir.path()).expect_err("nobody there");
        assert!(matches!(error, ClientError::Unreachable { .. }));
        assert!(error.to_string().contains("control.sock"), "{error}");
    }

    fn respond_with(text: &'static [u8]) -> Result<IgnoredAny, ClientError> {
        let dir = tempfile::tempdir().expect("a directory");
        let listener = local::bind(dir.path()).expect("binds");
        let client = ApiClient::connect(dir.path()).expect("connects");
        let (mut server, _) = listener.accept().expect("accepts");
        let conversation = client.send(&ApiRequest::Peers {}).expect("sends");
        server.write_all(text).expect("writes");
        drop(server);
        conversation.finish()
    }

    #[test]
    fn heartbeats_are_waited_through() {
        assert!(
            respond_with(
                b"HTTP/1.0 200 OK\r\ndate: today\r\n\r\n{\"heartbeat\":{}}\n{\"heartbeat\":{}}\n{\"result\":{}}\n"
            )
            .is_ok()
        );
    }

    #[test]
    fn a_node_that_dies_midway_is_distinguished_from_one_that_never_ran() {
        let error = respond_with(b"{\"heartbeat\":{}}\n{\"resu").expect_err("cut off");
        assert!(matches!(error, ClientError::Interrupted { .. }), "{error}");
    }

    #[test]
    fn an_invalid_response_is_an_error_not_a_panic() {
        let error = respond_with(b"what?\n").expect_err("no JSON");
        assert!(matches!(error, ClientError::InvalidResponse { .. }), "{error}");
    }
}
