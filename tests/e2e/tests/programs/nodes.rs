//! Whole nodes in one process, over the real network stack.

mod patches;
mod swarm;
mod turns;
mod web_seeds;
