//! Sessions with other nodes: their messages, bans, and duplicate identities.

pub(super) mod bans;
pub(super) mod duplicate_identity;
pub(super) mod sessions;
