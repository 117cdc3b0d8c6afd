//! Signed metadata: the current set, the facts remembered from earlier sets, and requests for missing files.

pub mod catalog;
pub mod clock;
pub mod evidence;
pub mod memory;
pub(crate) mod requests;
pub(crate) mod startup_sync;
