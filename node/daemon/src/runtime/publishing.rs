//! Changes of the signed metadata: releases, channels and keys. Every change goes through `signing`.

pub mod ceremony;
pub(super) mod channel;
pub(super) mod halts;
pub mod publish;
pub(super) mod received_pushes;
pub(super) mod retire;
pub(super) mod signing;
pub(super) mod submit;
