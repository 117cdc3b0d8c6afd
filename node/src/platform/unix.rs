//! The implementation for Linux and other Unix systems.

pub(crate) mod access;
#[cfg(target_os = "macos")]
mod apple;
mod beneath;
pub(crate) mod containers;
pub mod descriptors;
pub(crate) mod dir;
pub(crate) mod durable;
pub(crate) mod entry_point;
mod fd_passing;
pub(crate) mod file;
pub(crate) mod firewall;
pub(crate) mod in_use;
pub(crate) mod left_running;
pub(crate) mod link;
#[cfg(not(target_os = "macos"))]
mod linux;
pub(crate) mod local;
pub(crate) mod machine;
pub(crate) mod mounts;
pub(crate) mod network;
pub(crate) mod owner;
pub(crate) mod process;
pub(crate) mod service;
pub(crate) mod signals;
pub(crate) mod terminal;

#[cfg(target_os = "macos")]
use self::apple as system;
#[cfg(not(target_os = "macos"))]
use self::linux as system;
