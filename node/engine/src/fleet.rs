//! What the nodes of a fleet report of their installs, and whether a rollout is paused for it.

pub mod counters;
pub mod devices;
pub mod halt;
pub(crate) mod listener_uptime;
pub mod machine_status;
pub(crate) mod registry;
