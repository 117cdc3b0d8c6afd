//! The rules for publishing at a seed: channel policies, retirement of old releases, pushed releases, and the signing
//! of the next metadata set. Keys come from a [`draft::KeySource`].

pub mod draft;
pub(crate) mod incoming_pushes;
pub mod outgoing_push;
pub mod patch_bases;
pub mod policy;
pub mod push_rule;
pub mod pushed;
pub mod retire;
pub mod signed;
