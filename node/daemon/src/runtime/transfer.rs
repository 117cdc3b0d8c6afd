//! Artifacts on their way into and out of the store: blocks, web seeds, patches, and the count of their bytes.

pub(super) mod artifact_keys;
pub(super) mod blocks;
pub(super) mod delivery;
pub(crate) mod patches;
pub(super) mod traffic;
pub(super) mod web_seeds;
