//! The install reports of a fleet's nodes, and the progress of the rollouts that follows from them.

pub mod controller;
pub mod counters;
pub mod devices;
pub mod impact;
pub(crate) mod listener_uptime;
pub mod machine_status;
pub mod registry;
pub mod rollout_summary;
pub mod tally;
