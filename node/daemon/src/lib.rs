//! A running node. The [`runtime`] connects the engine, which decides, with the crates that do the work, and
//! [`doctor`] diagnoses a node. This crate never prints and parses no arguments: the program `updraft` does.

pub mod doctor;
pub mod legacy;
mod notifier;
pub mod runtime;
