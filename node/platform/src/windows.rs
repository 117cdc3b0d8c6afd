//! Windows 10 and later.
//!
//! Windows has no file modes, and ACLs are inherited: a directory gets its ACL when it is created, and files inherit
//! that of their directory. Calls that no safe crate wraps are in the package `updraft-platform-windows`.

pub mod access;
pub mod containers;
pub mod descriptors;
pub mod dir;
pub mod durable;
pub mod entry_point;
pub mod file;
pub mod firewall;
pub mod in_use;
mod launcher_pipe;
pub mod left_running;
pub mod link;
pub mod local;
pub mod machine;
pub mod mounts;
mod msi;
pub mod network;
pub mod owner;
pub mod process;
pub mod service;
pub mod signals;
pub mod terminal;
