//! The decisions of a node, without a network or a disk: engines in virtual time.

mod assigned;
mod failover;
mod machine;
mod members;
mod memory;
mod model;
mod patches;
mod policy;
mod pushes;
mod retention;
mod scheduler;
mod simulation;
mod turns;
mod web_seeds;
