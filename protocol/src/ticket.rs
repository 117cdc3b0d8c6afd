//! Join tickets: the trust anchor of a repository, and bootstrap addresses.
//!
//! A ticket is `updraft1:` and base32 (RFC 4648 alphabet in lower case, no padding) of a protobuf message and a
//! checksum of four bytes. The checksum catches typing errors, not forgery: a ticket travels over a trusted channel,
//! and both ends can compare its [`Ticket::fingerprint`]. Altered addresses cannot change what the joining node trusts;
//! an altered hash can. With a [`TicketSecret`], a ticket is a secret: any holder can enrol a machine.

use std::fmt;
use std::str::FromStr;

use data_encoding::{BASE32_NOPAD, HEXLOWER};
use prost::Message;

use crate::digest::Digest;
use crate::limits::{MAX_ADDRESS_BYTES, MAX_PEER_ADDRESSES, MAX_TICKET_CHARS, MAX_TICKET_WEB_SEEDS};
use crate::members::TicketSecret;

const PREFIX: &str = "updraft1:";
const CHECKSUM_BYTES: usize = 4;

/// Errors of parsing a ticket.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// The text does not start with the ticket prefix.
    #[error("not a join ticket: it must start with '{PREFIX}' (print one at the seed: updraft ticket)")]
    Prefix,
    /// A character of the ticket was lost or changed in copying.
    #[error("the join ticket is damaged ({0}); copy it again, whole and on one line")]
    Damaged(&'static str),
    /// A field of the ticket is invalid or exceeds its limit.
    #[error("the join ticket is invalid: {0}")]
    Invalid(&'static str),
}

/// The data that a node needs to join a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ticket {
    /// SHA-256 of the signed part of root version 1.
    pub repository: Digest,
    /// Version of the root that was current when the ticket was made.
    pub root_version: u64,
    /// SHA-256 of the signed part of the root with `root_version`.
    pub root_sha256: Digest,
    /// Version of the timestamp when the ticket was made. Older timestamps are refused.
    pub min_timestamp_version: u64,
    /// Bootstrap addresses: multiaddresses ending in `/p2p/PEER`.
    pub addresses: Vec<String>,
    /// URLs of HTTP servers that hold the repository, for joiners that can only make HTTP requests.
    pub web_seeds: Vec<String>,
    /// The ed25519 public key that verifies the seed's grants. Used until the joining node has the metadata.
    pub members_key: [u8; 32],
    /// The secret with which a machine enrols as a member; `None` in a ticket for guests.
    pub pass: Option<TicketSecret>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireTicket {
    #[prost(bytes = "vec", tag = "1")]
    repository: Vec<u8>,
    #[prost(uint64, tag = "2")]
    root_version: u64,
    #[prost(bytes = "vec", tag = "3")]
    root_sha256: Vec<u8>,
    #[prost(uint64, tag = "4")]
    min_timestamp_version: u64,
    #[prost(string, repeated, tag = "5")]
    addresses: Vec<String>,
    #[prost(string, repeated, tag = "6")]
    web_seeds: Vec<String>,
    #[prost(bytes = "vec", tag = "7")]
    members_key: Vec<u8>,
    /// The claims of the ticket's `TicketSecret`. Empty in a ticket for guests.
    #[prost(string, tag = "8")]
    claims: String,
    #[prost(bytes = "vec", tag = "9")]
    secret: Vec<u8>,
}

/// Returns the fingerprint of a repository and one of its roots: 16 hexadecimal digits for people to compare. The
/// fingerprint changes with each new root.
pub fn fingerprint(repository: &Digest, root_version: u64, root_sha256: &Digest) -> String {
    let bytes = [&repository.as_bytes()[..], &root_version.to_be_bytes(), root_sha256.as_bytes()].concat();
    let hex = HEXLOWER.encode(&Digest::of(&bytes).as_bytes()[..8]);
    [&hex[..4], &hex[4..8], &hex[8..12], &hex[12..]].join("-")
}

impl Ticket {
    /// The [`fingerprint`] of the ticket's repository and root, for people to compare.
    pub fn fingerprint(&self) -> String {
        fingerprint(&self.repository, self.root_version, &self.root_sha256)
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = WireTicket {
            repository: self.repository.as_bytes().to_vec(),
            root_version: self.root_version,
            root_sha256: self.root_sha256.as_bytes().to_vec(),
            min_timestamp_version: self.min_timestamp_version,
            addresses: self.addresses.clone(),
            web_seeds: self.web_seeds.clone(),
            members_key: self.members_key.to_vec(),
            claims: self.pass.as_ref().map(|pass| pass.claims.clone()).unwrap_or_default(),
            secret: self.pass.as_ref().map(|pass| pass.secret.to_vec()).unwrap_or_default(),
        }
        .encode_to_vec();
        let checksum = Digest::of(&bytes);
        bytes.extend_from_slice(&checksum.as_bytes()[..CHECKSUM_BYTES]);
        write!(f, "{PREFIX}{}", BASE32_NOPAD.encode(&bytes).to_ascii_lowercase())
    }
}

impl FromStr for Ticket {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Self, TicketError> {
        let text = text.trim();
        if text.len() > MAX_TICKET_CHARS {
            return Err(TicketError::Invalid("it is too long"));
        }
        let body = text.strip_prefix(PREFIX).ok_or(TicketError::Prefix)?;
        let bytes = BASE32_NOPAD
            .decode(body.to_ascii_uppercase().as_bytes())
            .map_err(|_| TicketError::Damaged("a character does not belong there"))?;
        let split = bytes.len().checked_sub(CHECKSUM_BYTES).ok_or(TicketError::Damaged("it is too short"))?;
        let (bytes, checksum) = bytes.split_at(split);
        if Digest::of(bytes).as_bytes()[..CHECKSUM_BYTES] != *checksum {
            return Err(TicketError::Damaged("its checksum does not match"));
        }
        let wire = WireTicket::decode(bytes).map_err(|_| TicketError::Invalid("it cannot be decoded"))?;
        if wire.addresses.len() > MAX_PEER_ADDRESSES
            || wire.addresses.iter().any(|address| address.len() > MAX_ADDRESS_BYTES)
        {
            return Err(TicketError::Invalid("too many addresses, or one that is too long"));
        }
        if wire.web_seeds.len() > MAX_TICKET_WEB_SEEDS || wire.web_seeds.iter().any(|url| url.len() > MAX_ADDRESS_BYTES)
        {
            return Err(TicketError::Invalid("too many web seeds, or one that is too long"));
        }
        if wire.root_version == 0 {
            return Err(TicketError::Invalid("root versions start at 1"));
        }
        let digest =
            |bytes: &[u8]| Digest::try_from(bytes).map_err(|_| TicketError::Invalid("a digest is not 32 bytes"));
        let key = |bytes: Vec<u8>| bytes.try_into().map_err(|_| TicketError::Invalid("a key is not 32 bytes"));
        let pass = match wire.claims {
            claims if claims.is_empty() => None,
            claims => Some(TicketSecret { claims, secret: key(wire.secret)? }),
        };
        Ok(Self {
            repository: digest(&wire.repository)?,
            root_version: wire.root_version,
            root_sha256: digest(&wire.root_sha256)?,
            min_timestamp_version: wire.min_timestamp_version,
            addresses: wire.addresses,
            web_seeds: wire.web_seeds,
            members_key: key(wire.members_key)?,
            pass,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sample() -> Ticket {
        Ticket {
            repository: Digest::of(b"root 1"),
            root_version: 3,
            root_sha256: Digest::of(b"root 3"),
            min_timestamp_version: 77,
            addresses: vec!["/ip4/192.0.2.1/tcp/4001/p2p/12D3KooW".to_owned()],
            web_seeds: vec!["https://cdn.example.com/updates/".to_owned()],
            members_key: [7; 32],
            pass: Some(TicketSecret { claims: r#"{"ticket":"default","number":0}"#.to_owned(), secret: [8; 32] }),
        }
    }

    #[test]
    fn one_changed_character_is_noticed() {
        let text = sample().to_string();
        for position in PREFIX.len()..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[position] = if bytes[position] == b'a' { b'b' } else { b'a' };
            let changed = String::from_utf8(bytes).expect("ascii");
            assert!(changed.parse::<Ticket>().is_err(), "position {position}");
        }
    }

    #[test]
    fn a_ticket_parses_in_capitals_and_with_line_ends() {
        let text = sample().to_string();
        let (_, body) = text.split_once(':').expect("has a prefix");
        let loud = format!("  updraft1:{}\n", body.to_ascii_uppercase());
        assert_eq!(loud.parse(), Ok(sample()));
    }

    #[test]
    fn altered_addresses_leave_the_fingerprint_alone() {
        let elsewhere = Ticket { addresses: vec!["/ip4/203.0.113.9/tcp/1".to_owned()], ..sample() };
        assert_eq!(elsewhere.fingerprint(), sample().fingerprint());
        let impostor = Ticket { root_sha256: Digest::of(b"other"), ..sample() };
        assert_ne!(impostor.fingerprint(), sample().fingerprint());
    }

    proptest! {
        #[test]
        fn every_ticket_round_trips_through_text(root_version in 1u64.., timestamp in any::<u64>()) {
            let ticket = Ticket { root_version, min_timestamp_version: timestamp, ..sample() };
            prop_assert_eq!(ticket.to_string().parse(), Ok(ticket));
        }
    }
}
