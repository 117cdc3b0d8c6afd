//! Every decision of an Updraft node, as pure functions: inputs and the time come in, effects go out.
//!
//! [`Engine::handle`] takes one input and returns its effects. This crate is sans-I/O: it touches no socket, file,
//! clock, random source or executor. The time is in [`io::Now`], and randomness comes from a seed that is given at the
//! start. So a test can run thousands of engines in virtual time, and replay any of it.
//!
//! The folders follow the stages of an update. Each imports only folders above it in this list
//! (`node/tests/architecture.rs` checks that):
//!
//! | folder | what it decides |
//! |---|---|
//! | [`io`] | nothing: inputs, effects, events and small tools that all share |
//! | [`metadata`] | which signed metadata is trusted, and which files are requested |
//! | [`peers`] | which peers are dialled, kept, pruned and banned |
//! | [`transfer`] | which piece is requested from which peer, and how fast bytes move |
//! | [`install`] | whether a release may be installed, each step of the install, and rollback |
//! | [`publish`] | what a seed may publish, and releases that are pushed to it |
//! | [`fleet`] | what the nodes report, and whether a rollout advances or halts for it |
//! | [`failover`] | which of the seeds that share a bucket is the leader |
//! | `engine` | the features that need several of these folders, such as admission and rolling updates |

mod engine;
pub mod failover;
pub mod fleet;
pub mod install;
pub mod io;
mod legacy;
pub mod metadata;
pub mod peers;
pub mod publish;
pub mod transfer;

pub use self::engine::{
    Engine, EngineConfig, InventoryEntry, PeerView, PushReadiness, RateLimitCounts, RestoredState, SigningReadiness,
    UpdateClient, WebSeedView, check_terms, terms_text,
};
