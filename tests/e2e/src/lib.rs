//! Tools for tests of whole nodes.
//!
//! | module | provides |
//! |---|---|
//! | [`cluster`] | real nodes in one process |
//! | [`process`], [`self_update`] | real processes; Updraft as a product that updates itself |
//! | [`routers`] | machines on networks of their own, behind routers |
//! | [`crash`] | nodes that are killed at a chosen step |
//! | [`decoders`] | every decoder of data from outside, for fuzzing |
//! | [`browser`], [`large_fleet`] | Chromium; a seed that seems to have thousands of machines |
//! | [`http`] | a small HTTP client |
//!
//! Tests that need systemd are scripts in `tests/system`.

pub mod browser;
pub mod cluster;
pub mod crash;
pub mod decoders;
pub mod http;
pub mod large_fleet;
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
