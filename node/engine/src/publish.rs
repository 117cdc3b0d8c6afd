//! The rules for publishing at a seed: channel policies, retirement of old releases, and pushed releases.

pub(crate) mod incoming_pushes;
pub mod outgoing_push;
pub mod patch_bases;
pub mod policy;
pub mod push_rule;
pub mod retire;
