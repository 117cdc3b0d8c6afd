//! Fuzz targets: every decoder of untrusted bytes, each behind one function (its body) that takes any input.
//!
//! A body asserts invariants for any input: decoded values survive a round trip, canonical formats have one encoding,
//! refused input changes nothing, and accepted input is signed. `tests/fuzz` feeds the bodies with generated input;
//! `tests/e2e/tests/programs/corpus.rs` feeds them with the saved corpus on every test run. A body is deterministic: it
//! depends on its argument alone.

mod archive;
mod config;
mod credential;
mod head;
mod metadata;
mod patch;
mod repository;
pub mod seeds;
mod session;
mod text;
mod tuf;
mod wire;

pub use archive::tar;
pub use config::config;
pub use credential::credential;
pub use head::{evidence, head};
pub use metadata::{canonical, channel_policy, key, manifest, release, ticket};
pub use patch::patch;
pub use session::session;
pub use text::{http, names, path_pattern};
pub use tuf::{root, snapshot, targets, timestamp};
pub use wire::{control_socket, meta, transfer};

/// One decoder under test.
#[derive(Debug, Clone, Copy)]
pub struct FuzzTarget {
    /// The name of the decoder and of its corpus directory.
    pub name: &'static str,
    /// Takes any bytes, and panics if an invariant is violated. Returns whether they were accepted in any of the roles
    /// that the body tries: if no input ever is, only refusals are tested.
    pub body: fn(&[u8]) -> bool,
}

pub const ALL: [FuzzTarget; 23] = [
    FuzzTarget { name: "canonical", body: canonical },
    FuzzTarget { name: "channel_policy", body: channel_policy },
    FuzzTarget { name: "config", body: config },
    FuzzTarget { name: "control_socket", body: control_socket },
    FuzzTarget { name: "credential", body: credential },
    FuzzTarget { name: "evidence", body: evidence },
    FuzzTarget { name: "head", body: head },
    FuzzTarget { name: "http", body: http },
    FuzzTarget { name: "key", body: key },
    FuzzTarget { name: "manifest", body: manifest },
    FuzzTarget { name: "meta", body: meta },
    FuzzTarget { name: "names", body: names },
    FuzzTarget { name: "patch", body: patch },
    FuzzTarget { name: "path_pattern", body: path_pattern },
    FuzzTarget { name: "release", body: release },
    FuzzTarget { name: "root", body: root },
    FuzzTarget { name: "session", body: session },
    FuzzTarget { name: "snapshot", body: snapshot },
    FuzzTarget { name: "tar", body: tar },
    FuzzTarget { name: "targets", body: targets },
    FuzzTarget { name: "ticket", body: ticket },
    FuzzTarget { name: "timestamp", body: timestamp },
    FuzzTarget { name: "transfer", body: transfer },
];
