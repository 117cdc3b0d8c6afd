//! The local API: HTTP with JSON over a Unix socket in the node's data directory, as `docs/api.md` describes it.
//!
//! The command line asks a running node through it, and so can scripts. The socket's file permissions decide who may.
//!
//! Architecture invariant: this shell knows nothing of the swarm, the store or the installer. It
//! turns HTTP requests into `ApiCall`s, and the runtime's replies into HTTP answers. It never holds more than a
//! bounded amount for a client, and it never makes the runtime wait.

pub mod channels;
pub mod client;
pub(crate) mod error;
pub mod fleet;
pub mod gc;
pub mod members;
pub mod messages;
pub(crate) mod reply;
pub mod results;
pub mod routes;
pub(crate) mod server;
pub mod traffic;
pub mod views;

#[cfg(test)]
pub(crate) mod tests;

use std::fs::File;

use messages::ApiRequest;
use reply::ReplySender;

/// Clients served at once. Bounds the memory that a faulty script can cost the node. A new client replaces the one that
/// received nothing for longest.
pub(crate) const MAX_CLIENTS: usize = 64;

/// Bytes of release notes in a publish request.
pub(crate) const MAX_NOTES_BYTES: usize = updraft_protocol::limits::MAX_INLINE_NOTES_BYTES;

/// Bytes of a request's body: the longest notes with every byte escaped (`\u0000`), and room.
pub(crate) const MAX_REQUEST_BYTES: usize = 6 * MAX_NOTES_BYTES + 64 * 1024;

/// Bytes of one line of an answer that a client reads: the status or release list of a very large node.
pub(crate) const MAX_REPLY_BYTES: usize = 16 * 1024 * 1024;

/// Events that wait for one client: as many as the node remembers. If there are more, the oldest of the most frequent
/// kind is dropped and counted.
pub(crate) const MAX_QUEUED_EVENTS: usize = 1_024;

/// A request and the way to answer it: what the runtime receives.
#[derive(Debug)]
pub(crate) struct ApiCall {
    pub request: ApiRequest,
    /// Files that the client opened, in the order in which the request names their paths.
    pub files: Vec<File>,
    /// Where progress, events and the end go. Dropping it unanswered tells the client so.
    pub reply: ReplySender,
}
