//! The node's responses to the local API and to the HTTP server.

pub(super) mod calls;
pub(super) mod dispatch;
pub(super) mod fleet;
mod handlers;
pub(super) mod http_backend;
mod installs;
pub(super) mod remote;
pub(crate) mod trust;
pub mod views;
