//! The node's responses to the local API and to the HTTP server.

pub(super) mod calls;
pub(super) mod fleet;
pub(super) mod http_backend;
mod installs;
pub mod remote;
pub(crate) mod trust;
pub mod views;
