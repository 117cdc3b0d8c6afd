//! The implementation for Linux and other Unix systems.

pub mod access;
#[cfg(target_os = "macos")]
mod apple;
mod beneath;
pub mod containers;
pub mod descriptors;
pub mod dir;
pub mod durable;
pub mod entry_point;
mod fd_passing;
pub mod file;
pub mod firewall;
pub mod in_use;
pub mod left_running;
pub mod link;
#[cfg(not(target_os = "macos"))]
mod linux;
pub mod local;
pub mod machine;
pub mod mounts;
pub mod network;
pub mod owner;
pub mod process;
pub mod service;
pub mod signals;
pub mod terminal;
#[cfg(any(test, feature = "test-util"))]
pub mod test_util;

#[cfg(target_os = "macos")]
use self::apple as system;
#[cfg(not(target_os = "macos"))]
use self::linux as system;
