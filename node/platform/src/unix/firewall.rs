//! The machine's firewall, which the node leaves to the operator: there are too many kinds.

use std::net::SocketAddr;
use std::path::Path;

/// Does nothing.
pub fn allow(_: &[String], _: &[SocketAddr], _: bool) {}

/// Returns `None`: the node has no rules of its own.
pub fn missing_rules(_: &Path, _: &[String], _: &[SocketAddr], _: bool) -> Option<Vec<String>> {
    None
}
