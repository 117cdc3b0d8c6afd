//! The head that nodes gossip: the newest timestamp and snapshot, and small files that belong to them.
//!
//! Nodes store and forward a head, so its encoding must not be malleable: anything that could be altered without
//! breaking a signature (white space, order, surplus signatures, unknown fields) makes the head invalid. Otherwise
//! copies padded with junk could displace the head, until they are too long to be sent.
//!
//! A head that is invalid in itself gets the verdict `Reject`. A head that only conflicts with this node's state gets
//! `Ignore`: its sender may be honest, and behind or ahead.

mod evidence;
mod verdict;
mod wire;

pub use evidence::{Evidence, EvidenceError, EvidenceSummary};
pub use verdict::{AcceptedHead, HeadVerdict, IgnoreReason, RejectReason, evaluate};
pub use wire::{Head, HeadError, InlineFile};
