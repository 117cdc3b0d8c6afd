//! Tools for tests of whole nodes.
//!
//! | module | provides |
//! |---|---|
//! | [`cluster`] | real nodes in one process |
//! | [`process`], [`self_update`] | real processes; Updraft as a product that updates itself |
//! | [`machine`], [`relay`] | a real systemd; a slow link |
//! | [`routers`] | machines on networks of their own, behind routers |
//! | [`crash`] | nodes that are killed at a chosen step |
//! | `simulator`, [`piece_store`] | virtual time, links and stores for the next two |
//! | [`virtual_network`] | many engines |
//! | [`swarm_model`], [`swarm_scenarios`] | many download schedulers |
//! | [`repository`], [`disk`] | signed metadata, right and wrong; an engine that starts with it |
//! | [`decoders`] | every decoder of data from outside, for fuzzing |
//! | [`browser`], [`large_fleet`] | Chromium; a seed that seems to have thousands of machines |
//! | [`http`], [`object_store`] | a small HTTP client; an object store, a real one and one that fails |

pub mod browser;
pub mod cluster;
pub mod crash;
pub mod decoders;
pub mod disk;
pub mod http;
pub mod large_fleet;
pub mod machine;
mod namespace;
pub mod object_store;
pub mod piece_store;
pub mod process;
pub mod relay;
pub mod repository;
pub mod routers;
pub mod self_update;
mod simulator;
pub mod swarm_model;
pub mod swarm_scenarios;
pub mod virtual_network;

use updraft_protocol::digest::Digest;
use updraft_protocol::time::UtcTime;

/// The time, as metadata states it.
pub fn now() -> UtcTime {
    updraft::wall_clock()
}

/// Bytes that no compression shrinks and no two seeds share.
pub fn noise(seed: &str, length: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length + 32);
    let mut block = Digest::of(seed.as_bytes());
    while bytes.len() < length {
        bytes.extend_from_slice(block.as_bytes());
        block = Digest::of(block.as_bytes());
    }
    bytes.truncate(length);
    bytes
}
