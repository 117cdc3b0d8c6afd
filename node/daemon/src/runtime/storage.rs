//! Disk work off the event loop: the worker thread, reads for requests, usage and garbage collection.

pub(super) mod gc;
pub(super) mod pending_writes;
pub(super) mod reads;
pub(super) mod usage;
pub(super) mod worker;
