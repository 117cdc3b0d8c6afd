//! Windows 10 and later.
//!
//! Windows has no file modes, and ACLs are inherited: a directory gets its ACL when it is created, and files inherit
//! that of their directory. Calls that no safe crate wraps are in the package `updraft-platform-windows`.

pub(crate) mod access;
pub(crate) mod containers;
pub mod descriptors;
pub(crate) mod dir;
pub(crate) mod durable;
pub(crate) mod entry_point;
pub(crate) mod file;
pub(crate) mod firewall;
pub(crate) mod in_use;
mod launcher_pipe;
pub(crate) mod left_running;
pub(crate) mod link;
pub(crate) mod local;
pub(crate) mod machine;
pub(crate) mod mounts;
mod msi;
pub(crate) mod network;
pub(crate) mod owner;
pub(crate) mod process;
pub(crate) mod service;
pub(crate) mod signals;
pub(crate) mod terminal;
