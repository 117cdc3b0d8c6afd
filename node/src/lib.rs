//! The program `updraft`: its commands, and its log. The crates beside this one do the work, and
//! `docs/architecture.md` follows an update through all of them.

mod cli;
mod telemetry;

pub use cli::{description, main};

/// The version of the program, and the commit that it was built from.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("UPDRAFT_COMMIT"), ")");
