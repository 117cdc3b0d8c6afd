//! The node's interface to the operating system. No other crate names a system: a new one gets a folder beside these,
//! with the same functions and types.

pub mod atomic;
pub mod bounded;
pub mod command;
mod common;
pub mod lock;
pub mod target;
pub mod tasks;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use unix::*;
#[cfg(windows)]
pub use windows::*;
