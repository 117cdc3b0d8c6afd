//! Signed metadata: gossip and verification of heads, freshness, and whether a seed may sign.

pub(super) mod metadata;
pub(super) mod signing;
