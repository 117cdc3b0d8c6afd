//! What is known of one connected peer.

use core::net::IpAddr;

use updraft_protocol::members::Member;
use updraft_protocol::transfer::Hello;

use super::hole_punching::INTRODUCTION_RATE;
use crate::io::token_bucket::{TokenBucket, TokenRate};

/// Heads of one neighbour that are verified: a repository's busiest minute, and its rest.
const HEAD_RATE: TokenRate = TokenRate { per_second: 2, burst: 32 };

/// Metadata files that one neighbour may ask for: all of a large repository at once, then 64 a second.
const REQUEST_RATE: TokenRate = TokenRate { per_second: 64, burst: 1_024 };

/// Peers of which one neighbour may tell: four full messages at once, then some as a fleet grows. Each costs a look at all
/// that are known.
const RECORD_RATE: TokenRate = TokenRate { per_second: 16, burst: 256 };

/// Entries about who was shut out that may be dropped before their sender is blamed: as many as an honest one sends at once.
/// They are dropped if others have filled the place for entries that cannot be checked yet.
const REVOCATION_RATE: TokenRate = TokenRate { per_second: 16, burst: 1_024 };

/// Milliseconds between two requests for a root to a peer that claims to have it.
pub(super) const ROOT_RETRY_MS: u64 = 10_000;

#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct PeerSession {
    /// The remote end's multiaddress.
    pub address: String,
    /// This node dialled the peer because it wanted a session.
    pub outbound: bool,
    /// Both dialled because a neighbour introduced them.
    pub is_punched: bool,
    /// What the peer is in the repository, as it has proved.
    pub member: Member,
    /// When it came up.
    pub since_ms: u64,
    /// What the peer said of itself; `None` until it did.
    pub hello: Option<Hello>,
    /// Provable faults so far.
    pub faults: u32,
    /// When the last block came from it or went to it.
    pub(crate) last_block_ms: Option<u64>,
    /// Where it sees this node.
    pub(super) observed_ip: Option<IpAddr>,
    pub(super) sent_peers: bool,
    /// Others were told of it.
    pub(super) is_advertised: bool,
    /// The addresses that were written down for the next start.
    pub(super) saved: Vec<String>,
    /// The root it was asked for last because it claimed to have it, and when.
    root_request: Option<(u64, u64)>,
    /// Heads that are still looked at.
    pub(crate) heads: TokenBucket,
    /// Metadata requests that are still answered.
    pub(crate) requests: TokenBucket,
    /// Peers of which it may tell.
    pub(super) records: TokenBucket,
    /// Entries about who was shut out that may be dropped.
    pub(crate) revocations: TokenBucket,
    /// Introductions that it may ask for, or cause.
    pub(super) introductions: TokenBucket,
}

impl PeerSession {
    pub(super) fn new(address: String, outbound: bool, is_punched: bool, member: Member, now_ms: u64) -> Self {
        Self {
            address,
            outbound,
            is_punched,
            member,
            since_ms: now_ms,
            hello: None,
            faults: 0,
            last_block_ms: None,
            observed_ip: None,
            sent_peers: false,
            is_advertised: false,
            saved: Vec::new(),
            root_request: None,
            heads: TokenBucket::full(HEAD_RATE, now_ms),
            requests: TokenBucket::full(REQUEST_RATE, now_ms),
            records: TokenBucket::full(RECORD_RATE, now_ms),
            revocations: TokenBucket::full(REVOCATION_RATE, now_ms),
            introductions: TokenBucket::full(INTRODUCTION_RATE, now_ms),
        }
    }

    /// Where the peer is, and what it is called, for people.
    pub(crate) fn describe(&self) -> String {
        let address = self.address.split("/p2p/").next().unwrap_or_default();
        match self.hello.as_ref().and_then(|hello| hello.name.as_ref()) {
            Some(name) => format!("{name} at {address}"),
            None => format!("a machine at {address}"),
        }
    }

    /// Whether it is to be asked for root `version` (again), which it claims to have. Notes that it is.
    pub(super) fn try_request_root(&mut self, version: u64, now_ms: u64) -> bool {
        let last = self.root_request.filter(|(last, _)| *last == version);
        let due = last.is_none_or(|(_, at_ms)| now_ms.saturating_sub(at_ms) >= ROOT_RETRY_MS);
        if due {
            self.root_request = Some((version, now_ms));
        }
        due
    }
}
