//! A node's connections: to peers ([`swarm`]), to its router ([`port_mapping`]) and to web servers ([`web_seeds`]).
//!
//! This is the only crate that uses libp2p. It applies the engine's effects, and decides nothing about updates.

pub mod port_mapping;
pub mod swarm;
pub mod web_seeds;
