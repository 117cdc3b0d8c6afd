//! The state and rate limits of one connected peer.

use core::net::IpAddr;

use updraft_protocol::limits::MAX_BRAKES;
use updraft_protocol::members::Member;
use updraft_protocol::transfer::Hello;

use super::hole_punching::INTRODUCTION_RATE;
use crate::io::token_bucket::{TokenBucket, TokenRate};

/// Rate at which one neighbour's heads are verified. The burst covers a repository's busiest minute.
const HEAD_RATE: TokenRate = TokenRate { per_second: 2, burst: 32 };

/// Rate limit on one neighbour's metadata requests. The burst covers all files of a large repository.
const REQUEST_RATE: TokenRate = TokenRate { per_second: 64, burst: 1_024 };

/// Rate limit on the peer exchange records from one neighbour. The burst covers four full messages, and the rate a
/// growing fleet. Each record costs a scan of all known peers.
const RECORD_RATE: TokenRate = TokenRate { per_second: 16, burst: 256 };

/// Rate at which one neighbour's revocations may be dropped before that counts as the neighbour's fault. A revocation
/// is dropped if it cannot be verified yet and the buffer for such revocations is full. The burst is the most that an
/// honest peer sends at once.
const REVOCATION_RATE: TokenRate = TokenRate { per_second: 16, burst: 1_024 };

/// Rate at which one neighbour's brakes are verified. The burst covers all that a new neighbour sends, twice.
const BRAKE_RATE: TokenRate = TokenRate { per_second: 8, burst: 2 * MAX_BRAKES as u64 };

/// Shortest interval between two requests for a root to a peer that claims to have it.
pub(super) const ROOT_RETRY_MS: u64 = 10_000;

#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct PeerSession {
    /// The remote end's multiaddress.
    pub address: String,
    /// Whether this node initiated the session, by dialling a peer that it wanted as a neighbour.
    pub outbound: bool,
    /// The session was established by hole punching.
    pub is_punched: bool,
    /// The peer's proven membership.
    pub member: Member,
    /// Start time of the session.
    pub since_ms: u64,
    /// The peer's hello; `None` until it arrives.
    pub hello: Option<Hello>,
    /// Number of provable faults of the peer in this session.
    pub faults: u32,
    /// Time of the last block sent or received.
    pub(crate) last_block_ms: Option<u64>,
    /// This node's IP address as the peer observes it.
    pub(super) observed_ip: Option<IpAddr>,
    pub(super) sent_peers: bool,
    /// The peer was advertised to other neighbours.
    pub(super) is_advertised: bool,
    /// The peer's addresses, as last saved to disk for the next start.
    pub(super) saved_addresses: Vec<String>,
    /// Version and time of the last request for a root that the peer claimed to have.
    root_request: Option<(u64, u64)>,
    /// Rate limit for verifying the peer's heads.
    pub(crate) head_limit: TokenBucket,
    /// Rate limit for verifying the peer's brakes.
    pub(crate) brake_limit: TokenBucket,
    /// Rate limit for the peer's metadata requests.
    pub(crate) request_limit: TokenBucket,
    /// Rate limit for the records that this peer sends in peer exchange.
    pub(super) record_limit: TokenBucket,
    /// Rate limit for revocations from the peer that this node has to drop unverified.
    pub(crate) revocations: TokenBucket,
    /// Rate limit for the hole punching introductions that the peer requests or sends.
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
            saved_addresses: Vec::new(),
            root_request: None,
            brake_limit: TokenBucket::full(BRAKE_RATE, now_ms),
            head_limit: TokenBucket::full(HEAD_RATE, now_ms),
            request_limit: TokenBucket::full(REQUEST_RATE, now_ms),
            record_limit: TokenBucket::full(RECORD_RATE, now_ms),
            revocations: TokenBucket::full(REVOCATION_RATE, now_ms),
            introductions: TokenBucket::full(INTRODUCTION_RATE, now_ms),
        }
    }

    /// The peer's name and address, for messages.
    pub(crate) fn describe(&self) -> String {
        let address = self.address.split("/p2p/").next().unwrap_or_default();
        match self.hello.as_ref().and_then(|hello| hello.name.as_ref()) {
            Some(name) => format!("{name} at {address}"),
            None => format!("a machine at {address}"),
        }
    }

    /// Whether root `version`, which the peer claims to have, may be requested now. Records the request if so.
    pub(super) fn try_request_root(&mut self, version: u64, now_ms: u64) -> bool {
        let last = self.root_request.filter(|(last, _)| *last == version);
        let due = last.is_none_or(|(_, at_ms)| now_ms.saturating_sub(at_ms) >= ROOT_RETRY_MS);
        if due {
            self.root_request = Some((version, now_ms));
        }
        due
    }
}
