//! Reports for operators: events, alarms, metrics and the debug log.

pub(super) mod alarms;
pub(super) mod events;
pub(super) mod metrics;
pub(super) mod trace;
