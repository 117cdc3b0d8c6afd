//! Engines and download schedulers in virtual time. Nothing here needs the node's shells, so it builds quickly.
//!
//! | module | provides |
//! |---|---|
//! | `simulator`, [`piece_store`] | virtual time, links and stores for the next two |
//! | [`virtual_network`] | many engines |
//! | [`swarm_model`], [`swarm_scenarios`] | many download schedulers |
//! | [`seed_group`] | seeds that share a bucket |
//! | [`repository`], [`disk`] | signed metadata, right and wrong; an engine that starts with it |

pub mod disk;
pub mod piece_store;
pub mod repository;
pub mod seed_group;
mod simulator;
pub mod swarm_model;
pub mod swarm_scenarios;
pub mod virtual_network;

use updraft_protocol::names::Product;

/// The product that every test publishes.
///
/// # Panics
/// Never: the name is valid.
pub fn product() -> Product {
    "app".parse().expect("a valid name")
}
