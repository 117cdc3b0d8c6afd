//! Tools for tests of whole nodes.
//!
//! | module | provides |
//! |---|---|
//! | [`cluster`] | real nodes in one process |
//! | [`process`], [`self_update`] | real processes; Updraft as a product that updates itself |
//! | [`machine`], [`relay`] | a real systemd; a slow link |
//! | [`routers`] | machines on networks of their own, behind routers |
//! | [`crash`] | nodes that are killed at a chosen step |
//! | [`decoders`] | every decoder of data from outside, for fuzzing |
//! | [`browser`], [`large_fleet`] | Chromium; a seed that seems to have thousands of machines |
//! | [`http`], [`object_store`] | a small HTTP client; an object store, a real one and one that fails |

pub mod browser;
pub mod cluster;
pub mod crash;
pub mod decoders;
pub mod http;
pub mod large_fleet;
pub mod machine;
mod namespace;
pub mod process;
pub mod routers;
pub mod self_update;

use updraft_protocol::time::UtcTime;
pub use updraft_test_support::noise;

/// The time, as metadata states it.
pub fn now() -> UtcTime {
    updraft_daemon::runtime::startup::open::wall_clock()
}
