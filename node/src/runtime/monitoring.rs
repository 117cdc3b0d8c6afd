//! Reports for operators: events, alarms and metrics.

pub(super) mod alarms;
pub(super) mod events;
pub(super) mod metrics;
