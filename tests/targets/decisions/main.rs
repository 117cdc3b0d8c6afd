//! Tests of a node's decisions, without a network or a disk: engines in virtual time, and rules of the source itself.

mod architecture;
mod assigned;
mod corpus;
mod members;
mod memory;
mod patches;
mod policy;
mod pushes;
mod retention;
mod scheduler;
mod simulation;
mod turns;
mod web_seeds;
