//! Binary patches (delta updates) that are as small as the change.
//!
//! [`tree`] makes patches between two versions of a program, or of a directory of files, and applies them.
//!
//! If a function grows by 32 bytes, everything after it moves, and thousands of calls and pointers change. Other tools
//! send each of these changes. This crate knows where everything moved, and computes them.
//!
//! `README.md` describes the format. The stages, in the order in which a patch is made:
//!
//! | module | does |
//! |---|---|
//! | `executable` | finds code and tables in ELF, PE and Mach-O files |
//! | `references` | finds the fields that hold an address |
//! | `matching` | finds which old bytes new ones were made of |
//! | `address_map` | knows where each old address went |
//! | `translate` | rewrites references |
//! | `body` | corrects what is still wrong, and inserts new bytes |
//! | `model`, `coder`, `streams` | store all of it in few bits |
//!
//! The applier runs the same code from `address_map` on. See `coder`.
//!
//! Compressed files are decompressed before all this, and recompressed after it: see `codec`, `deflate` and `spool`.

#![warn(missing_docs)]
#![allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::cast_possible_wrap,
    reason = "addresses are computed modulo 2^32, hashes and probabilities are cut to their size"
)]

mod address_map;
mod body;
mod codec;
mod coder;
mod copies;
mod decoder;
mod deflate;
mod executable;
mod header;
mod image;
mod matching;
mod model;
mod old;
mod references;
mod region;
mod spool;
mod streams;
mod translate;
pub mod tree;

#[cfg(test)]
mod tests;

use std::io;

pub use executable::is_fully_parsed;

/// An error in creating or applying a patch.
#[derive(Debug, thiserror::Error)]
pub enum DeltaError {
    /// The old content or the patch cannot be read.
    #[error("cannot read the old content or the patch: {0}")]
    Read(#[from] io::Error),
    /// The new content cannot be written.
    #[error("cannot write the new content: {0}")]
    Write(#[source] io::Error),
    /// These bytes are not a patch, or a newer format.
    #[error("this is not a patch that this version understands")]
    UnknownFormat,
    /// The patch contradicts itself.
    #[error("the patch is damaged: {0}")]
    Damaged(&'static str),
    /// The format cannot express this content.
    #[error("no patch is possible: {0}")]
    Unsupported(&'static str),
    /// Making the patch would exceed [`tree::CreateLimits::memory_bytes`].
    #[error("it takes about {} MiB of memory, and {} MiB are free", .needed >> 20, .free >> 20)]
    Memory {
        /// The estimate, in bytes.
        needed: u64,
        /// The limit, in bytes.
        free: u64,
    },
    /// The hash of the result is not the one in the patch.
    #[error("the result is wrong: the patch was made for other old content, or is damaged")]
    HashMismatch,
}
