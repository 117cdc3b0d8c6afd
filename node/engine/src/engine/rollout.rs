//! The exchange between a seed and its machines: status reports, stages, assigned products and rolling updates.

pub(super) mod assigned;
pub(super) mod blockers;
pub(super) mod brakes;
pub(super) mod devices;
pub(super) mod fleet;
pub(super) mod node_status;
mod preview;
pub(super) mod progress;
mod rolling_groups;
pub(super) mod turns;
