//! The install reports of a fleet's nodes, and the automatic halt of a rollout that they show to be failing.

pub mod counters;
pub mod devices;
pub mod halt;
pub(crate) mod listener_uptime;
pub mod machine_status;
pub(crate) mod registry;
