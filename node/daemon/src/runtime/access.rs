//! Credentials: issuing tickets, tokens and grants, and admitting machines that use HTTP.

pub(super) mod admission;
pub(super) mod members;
pub(super) mod recovery;
mod register;
pub(super) mod ticket;
