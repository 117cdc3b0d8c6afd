//! Artifacts: their sources, patches, rate limits and retention.

pub(super) mod artifacts;
pub(super) mod limits;
pub(super) mod missing;
pub(super) mod patches;
pub(super) mod retention;
pub(super) mod web_seeds;
