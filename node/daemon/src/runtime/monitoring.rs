//! Reports for operators: events, conditions, alarms, metrics and the debug log.

pub(super) mod alarms;
pub(super) mod conditions;
pub(super) mod events;
pub(super) mod metrics;
pub(super) mod trace;
