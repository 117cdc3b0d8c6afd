//! Transfer of artifacts: pieces, patches, rate limits, and web seeds.

pub mod fetch;
pub mod limits;
pub mod patches;
pub(crate) mod wanted;
pub mod web_seeds;
