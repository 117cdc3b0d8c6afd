//! The local API: HTTP with JSON over a Unix socket in the node's data directory, as `docs/api.md` describes it.
//!
//! The command line and scripts send their requests to a running node through this API. The socket's file permissions
//! control access.
//!
//! Architecture invariant: this shell knows nothing of the swarm, the store or the installer. It turns HTTP requests
//! into `ApiCall`s, and the runtime's replies into HTTP responses. It buffers a bounded amount for each client, and
//! never makes the runtime wait.

pub mod channels;
pub mod client;
mod error;
pub mod failover;
pub mod fleet;
pub mod gc;
pub mod members;
pub mod messages;
pub mod publish_request;
pub mod register;
pub mod reply;
pub mod results;
pub mod routes;
pub mod server;
pub mod traffic;
pub mod views;

#[cfg(any(test, feature = "test-util"))]
pub mod test_util;
#[cfg(test)]
mod tests;

use std::fs::File;

use messages::ApiRequest;
use reply::ReplySender;
use updraft_engine::io::Actor;
use updraft_protocol::key::SharedSigner;

/// Maximum number of concurrent clients of the local API. Bounds the memory that a faulty script can cost the node. At
/// the limit, a new client evicts the client that has received nothing for the longest time.
pub(crate) const MAX_CLIENTS: usize = 64;

/// Maximum size of the release notes in a publish request.
pub(crate) const MAX_NOTES_BYTES: usize = updraft_protocol::limits::MAX_INLINE_NOTES_BYTES;

/// Maximum size of a request body: the longest notes with every byte escaped (`\u0000`), plus a margin.
pub(crate) const MAX_REQUEST_BYTES: usize = 6 * MAX_NOTES_BYTES + 64 * 1024;

/// Maximum size of one response line that a client reads, in bytes. Large enough for the status or release list of a
/// very large node.
pub const MAX_REPLY_BYTES: usize = 16 * 1024 * 1024;

/// Maximum number of queued events per client; the same as the size of the node's event history. A full queue drops the
/// oldest event of its most frequent kind, and counts the loss.
pub(crate) const MAX_QUEUED_EVENTS: usize = 1_024;

/// A request with its reply channel, as the runtime receives it.
#[derive(Debug)]
pub struct ApiCall {
    pub request: ApiRequest,
    /// The sender of the request. Every event that the request causes names it.
    pub actor: Actor,
    /// Files that the client opened, in the order in which the request names their paths.
    pub files: Vec<File>,
    /// The programs of `--signer`. Only a command in the same process has them: they never come through the socket.
    pub signers: Vec<SharedSigner>,
    /// Channel for progress, events and the result. Dropping it without a result sends the client an error.
    pub reply: ReplySender,
}
