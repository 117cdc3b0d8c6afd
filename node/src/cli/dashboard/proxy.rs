//! The dashboard behind a sign-on proxy, which authenticates each user and names them in a header.
//!
//! Any client can forge that header. So the dashboard listens on a Unix socket that only its group can open,
//! and never on a port.

use std::path::PathBuf;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, HeaderName};
use clap::Args;
use tokio_util::sync::CancellationToken;
use updraft_http::connections::ConnectionTable;
use updraft_platform::access;
use updraft_platform::local::ControlListener;
use updraft_platform::tasks::spawn;
use url::{Position, Url};

use super::auth::AuthFailure;
use crate::cli::CommandError;

/// Maximum number of connections from the proxy. At the limit, a new one evicts the one that was idle the longest.
const MAX_CONNECTIONS: usize = 256;

/// Wait after a failed accept, so that a lack of descriptors does not become a busy loop.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Args)]
#[group(requires_all = ["public_url", "user_header", "socket"], conflicts_with = "port")]
pub(super) struct SignOnProxy {
    /// Serve the team behind a sign-on proxy with this address, such as `https://updates.example.org`
    #[arg(long, value_name = "URL", required = false, value_parser = parse_public_url)]
    pub(super) public_url: Url,
    /// The header in which the proxy names its user, such as X-Forwarded-Email
    #[arg(long, value_name = "NAME", required = false)]
    pub(super) user_header: HeaderName,
    /// The Unix socket for the proxy. Only this user and this group can connect to it
    #[arg(long, value_name = "PATH", required = false)]
    pub(super) socket: PathBuf,
}

fn parse_public_url(text: &str) -> Result<Url, &'static str> {
    let is_origin = |url: &Url| {
        matches!(url.scheme(), "http" | "https") && url.origin().ascii_serialization() + "/" == url.as_str()
    };
    text.parse().ok().filter(is_origin).ok_or("write an address without a path, such as https://updates.example.org")
}

impl SignOnProxy {
    /// The host and the origin that browsers send.
    pub(super) fn host_and_origin(&self) -> (&str, &str) {
        (&self.public_url[Position::BeforeHost..Position::AfterPort], &self.public_url[..Position::AfterPort])
    }

    /// The user of a request. Of two headers, one would be the browser's own.
    pub(super) fn user(&self, headers: &HeaderMap) -> Result<String, AuthFailure> {
        match headers.get_all(&self.user_header).iter().collect::<Vec<_>>()[..] {
            [user] if !user.is_empty() => Ok(String::from_utf8_lossy(user.as_bytes()).into_owned()),
            _ => Err(AuthFailure::NoProxyUser),
        }
    }

    pub(super) fn listen(&self) -> Result<ControlListener, CommandError> {
        ControlListener::bind_for_group(&self.socket).map_err(|error| {
            CommandError::error(format!(
                "cannot listen on {}: {}",
                self.socket.display(),
                access::explain(&self.socket, &error)
            ))
        })
    }
}

/// Serves `routes` to the proxy, until the future is dropped.
pub(super) async fn serve(listener: &mut ControlListener, routes: Router) {
    let slots = ConnectionTable::new(MAX_CONNECTIONS);
    loop {
        match listener.accept().await {
            Ok(stream) => drop(spawn(updraft_gateway::serve_connection(
                stream,
                slots.add(None),
                routes.clone(),
                CancellationToken::new(),
            ))),
            Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
        }
    }
}
