//! Starting a node: its data directory, its identity, and the state that the engine resumes from.

pub(super) mod identity;
pub mod inspect;
pub mod open;
pub(super) mod restore;
pub(super) mod running;
pub(super) mod start;
