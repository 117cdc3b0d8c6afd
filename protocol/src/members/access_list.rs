//! The access list: the facts of membership that every node enforces, signed in the TUF role `members`.
//!
//! So they have a version, expire, can be corrected, and travel with each release. Metadata is public, so the list holds
//! only hashes of what was revoked.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::names::Product;
use crate::peer::PeerId;

/// Maximum number of hashes in an access list: 3.2 MB of metadata.
pub const MAX_ACCESS_HASHES: usize = 200_000;
/// Length of a hash. With 96 bits, an attacker cannot find a peer id that matches another one's entry.
const HASH_BYTES: usize = 12;

/// The field `updraft.access` of the role `members`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessList {
    /// The seeds. No other node is one, whatever a ticket or a grant says. Empty in metadata of 0.1.0.
    pub seeds: BTreeSet<PeerId>,
    /// The products that anybody may fetch.
    pub guests: BTreeSet<Product>,
    /// The machines, tickets and grants that are revoked.
    pub revoked: AccessHashes,
    /// The revocation notices that an operator has undone, so that they cannot be replayed.
    pub undone: AccessHashes,
    /// The machines for which the seed has news, and that should connect to it
    /// ([`MachineOverrides::outdated_hash`](super::MachineOverrides::outdated_hash)).
    #[serde(skip_serializing_if = "crate::canonical::is_default")]
    pub outdated: AccessHashes,
}

/// A truncated SHA-256 over a repository and a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessHash([u8; HASH_BYTES]);

impl AccessHash {
    pub(super) fn of(repository: &Digest, statement: fmt::Arguments<'_>) -> Self {
        let digest = Digest::of(format!("updraft access {repository} {statement}").as_bytes());
        Self(*digest.as_bytes().first_chunk().expect("SHA-256 has 32 bytes"))
    }
}

/// A set of hashes. In JSON it is one string: all of them in ascending order, in base64url without padding.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct AccessHashes(pub BTreeSet<AccessHash>);

/// A text that is no set of hashes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an access list has at most {MAX_ACCESS_HASHES} hashes of {HASH_BYTES} bytes, in base64url")]
pub struct InvalidAccessHashes;

impl FromStr for AccessHashes {
    type Err = InvalidAccessHashes;

    fn from_str(text: &str) -> Result<Self, InvalidAccessHashes> {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| InvalidAccessHashes)?;
        match bytes.as_chunks() {
            (hashes, []) if hashes.len() <= MAX_ACCESS_HASHES => {
                Ok(Self(hashes.iter().copied().map(AccessHash).collect()))
            }
            _ => Err(InvalidAccessHashes),
        }
    }
}

impl fmt::Display for AccessHashes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64URL_NOPAD.encode(&self.0.iter().flat_map(|hash| hash.0).collect::<Vec<u8>>()))
    }
}

impl fmt::Debug for AccessHashes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AccessHashes({})", self.0.len())
    }
}

crate::json_as_text!(AccessHashes);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_takes_sixteen_bytes_and_a_part_of_one_is_refused() {
        let hashes = (0..1_000).map(|number| AccessHash::of(&Digest::ZERO, format_args!("{number}")));
        let hashes = AccessHashes(hashes.collect());
        let text = hashes.to_string();
        assert_eq!((text.len(), text.parse()), (16_000, Ok(hashes)));
        assert_eq!(text[4..].parse::<AccessHashes>(), Err(InvalidAccessHashes));
    }
}
