//! The head that nodes hand on to each other: the newest timestamp and snapshot, and small files that belong to them.
//!
//! Nodes keep what a head brings, and send it on. So one head has one encoding: anything that could be altered without
//! breaking a signature (white space, order, surplus signatures, unknown fields) makes the head invalid. If it
//! did not, copies with junk could be spread in place of the head, until they are too long to be sent.
//!
//! The verdict on a head that is wrong in itself is `Reject`; on one that is wrong only for what this
//! node holds, `Ignore`: its sender may be honest and behind, or ahead.

mod evidence;
mod verdict;
mod wire;

pub use evidence::{Evidence, EvidenceError, EvidenceSummary};
pub use verdict::{AcceptedHead, HeadVerdict, IgnoreReason, RejectReason, evaluate};
pub use wire::{Head, HeadError, InlineFile};
