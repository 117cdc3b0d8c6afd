//! Every decoder of bytes from outside, each behind one function that takes any bytes at all.
//!
//! A body asserts what must hold for whatever it is given: what was decoded survives its encoding, what
//! is exact has one form, what is refused changed nothing, what is accepted is signed. `tests/fuzz`
//! feeds the bodies with what it invents; `tests/targets/decisions/corpus.rs` feeds them with what was kept,
//! on every run of the tests. A body depends on its argument alone: the same bytes do the same again.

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
    /// Its name, and that of the directory with its corpus.
    pub name: &'static str,
    /// Takes any bytes, and panics where something does not hold. Tells whether they were accepted, in
    /// any of the roles that the body offers them in: where nothing ever is, only refusals are tested.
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
