//! The head's encoding.

use std::collections::BTreeSet;

use prost::Message as _;

use crate::limits::{FULL_HEAD_BYTES, MAX_HEAD_BYTES, MAX_HEAD_INLINES, MAX_TARGET_PATH_BYTES};
use crate::tuf::{RoleName, TrustedMetadata};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HeadError {
    /// More bytes than a head may have.
    #[error("the head has {found} bytes; at most {MAX_HEAD_BYTES} are read")]
    TooLarge { found: usize },
    #[error("the head is malformed: {0}")]
    Malformed(String),
    /// The head decodes, but its encoding is not canonical.
    #[error("the head is not in its canonical encoding")]
    NotCanonical,
}

/// The message that nodes gossip: the exact bytes of the newest timestamp and snapshot, plus some small role and target
/// files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    /// The version of the sender's trusted root. Only a hint, because it is not signed.
    pub root_version: u64,
    /// The timestamp metadata file, as a signed envelope in canonical JSON.
    pub timestamp: Vec<u8>,
    /// The snapshot metadata file, as a signed envelope in canonical JSON.
    pub snapshot: Vec<u8>,
    /// Small files that are included so that receivers need not request them.
    pub inlines: Vec<InlineFile>,
}

/// A file inside a head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InlineFile {
    /// A targets role, top-level or delegated.
    Role {
        name: RoleName,
        version: u64,
        /// The exact bytes of the metadata file.
        bytes: Vec<u8>,
    },
    /// A small target: a channel policy.
    Target {
        /// The target path.
        path: String,
        /// The exact bytes of the target.
        bytes: Vec<u8>,
    },
}

// Published heads fix these field numbers. Unknown fields are refused, so a new field needs a new message.
#[derive(Clone, PartialEq, prost::Message)]
struct WireHead {
    #[prost(uint64, tag = "1")]
    root_version: u64,
    #[prost(bytes = "vec", tag = "2")]
    timestamp: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    snapshot: Vec<u8>,
    #[prost(message, repeated, tag = "4")]
    inlines: Vec<WireInline>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireInline {
    #[prost(oneof = "WireFile", tags = "1, 2")]
    file: Option<WireFile>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum WireFile {
    #[prost(message, tag = "1")]
    Role(WireRole),
    #[prost(message, tag = "2")]
    Target(WireTarget),
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireRole {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    version: u64,
    #[prost(bytes = "vec", tag = "3")]
    bytes: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireTarget {
    #[prost(string, tag = "1")]
    path: String,
    #[prost(bytes = "vec", tag = "2")]
    bytes: Vec<u8>,
}

impl InlineFile {
    fn to_wire(&self) -> WireInline {
        let file = match self {
            Self::Role { name, version, bytes } => {
                WireFile::Role(WireRole { name: name.as_str().to_owned(), version: *version, bytes: bytes.clone() })
            }
            Self::Target { path, bytes } => WireFile::Target(WireTarget { path: path.clone(), bytes: bytes.clone() }),
        };
        WireInline { file: Some(file) }
    }

    fn from_wire(wire: WireInline) -> Result<Self, HeadError> {
        match wire.file {
            Some(WireFile::Role(WireRole { name, version, bytes })) => {
                let name = RoleName::try_from(name).map_err(|error| HeadError::Malformed(error.to_string()))?;
                Ok(Self::Role { name, version, bytes })
            }
            Some(WireFile::Target(WireTarget { path, .. }))
                if path.is_empty() || path.len() > MAX_TARGET_PATH_BYTES =>
            {
                Err(HeadError::Malformed(format!("a target path of {} bytes", path.len())))
            }
            Some(WireFile::Target(WireTarget { path, bytes })) => Ok(Self::Target { path, bytes }),
            None => Err(HeadError::Malformed("a file of no known kind".to_owned())),
        }
    }

    /// The file's key, which must be unique within a head: whether the file is a role, and its name or path.
    fn key(&self) -> (bool, &str) {
        match self {
            Self::Role { name, .. } => (true, name.as_str()),
            Self::Target { path, .. } => (false, path),
        }
    }
}

impl Head {
    /// The canonical encoding of the head.
    pub fn encode(&self) -> Vec<u8> {
        self.to_wire().encode_to_vec()
    }

    fn to_wire(&self) -> WireHead {
        let timestamp = self.timestamp.clone();
        let snapshot = self.snapshot.clone();
        let inlines = self.inlines.iter().map(InlineFile::to_wire).collect();
        WireHead { root_version: self.root_version, timestamp, snapshot, inlines }
    }

    /// Decodes a head, without verifying its content.
    ///
    /// # Errors
    ///
    /// Fails if the head is too large, malformed, or not in its canonical encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, HeadError> {
        if bytes.len() > MAX_HEAD_BYTES {
            return Err(HeadError::TooLarge { found: bytes.len() });
        }
        let wire = WireHead::decode(bytes).map_err(|error| HeadError::Malformed(error.to_string()))?;
        if wire.inlines.len() > MAX_HEAD_INLINES {
            let reason = format!("{} files; at most {MAX_HEAD_INLINES} are read", wire.inlines.len());
            return Err(HeadError::Malformed(reason));
        }
        if wire.encode_to_vec() != bytes {
            return Err(HeadError::NotCanonical);
        }
        let inlines = wire.inlines.into_iter().map(InlineFile::from_wire).collect::<Result<_, _>>()?;
        let head =
            Self { root_version: wire.root_version, timestamp: wire.timestamp, snapshot: wire.snapshot, inlines };
        let distinct: BTreeSet<(bool, &str)> = head.inlines.iter().map(InlineFile::key).collect();
        if distinct.len() != head.inlines.len() {
            return Err(HeadError::Malformed("two files of one name".to_owned()));
        }
        Ok(head)
    }

    /// Builds the head of `trusted`, with as many of `inlines`, given in order of priority, as fit into
    /// [`FULL_HEAD_BYTES`].
    ///
    /// Returns `None` in three cases: the snapshot that the timestamp names is not loaded; the timestamp or snapshot is
    /// not signed in the exact form that a head requires; or these two alone are too large. An inline file that
    /// receivers would refuse (a role that the snapshot does not pin by hash, or a duplicate name) is left out.
    pub fn from_trusted(trusted: &TrustedMetadata, inlines: impl IntoIterator<Item = InlineFile>) -> Option<Self> {
        let snapshot = trusted.snapshot()?;
        if trusted.missing_snapshot().is_some() {
            return None;
        }
        let (timestamp_form, snapshot_form) = trusted.head_form()?;
        if snapshot_form != snapshot.bytes() {
            return None;
        }
        let root_version = trusted.root().version;
        let mut head = Self { root_version, timestamp: timestamp_form, snapshot: snapshot_form, inlines: Vec::new() };
        let mut length = head.to_wire().encoded_len();
        if length > MAX_HEAD_BYTES {
            return None;
        }
        for inline in inlines {
            if head.inlines.len() >= MAX_HEAD_INLINES {
                break;
            }
            let pinned = match &inline {
                InlineFile::Role { name, version, bytes } => {
                    snapshot.role(name).is_some_and(|meta| meta.version == *version && meta.pins(bytes))
                }
                InlineFile::Target { path, .. } => !path.is_empty() && path.len() <= MAX_TARGET_PATH_BYTES,
            };
            let is_duplicate = head.inlines.iter().any(|known| known.key() == inline.key());
            let wire = inline.to_wire().encoded_len();
            let added = 1 + prost::length_delimiter_len(wire) + wire;
            if pinned && !is_duplicate && length + added <= FULL_HEAD_BYTES {
                length += added;
                head.inlines.push(inline);
            }
        }
        Some(head)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_inline() -> impl Strategy<Value = InlineFile> {
        prop_oneof![
            ("[a-z-]{1,20}", any::<u64>(), prop::collection::vec(any::<u8>(), 0..40)).prop_map(
                |(name, version, bytes)| {
                    InlineFile::Role { name: name.parse().expect("a role name"), version, bytes }
                }
            ),
            ("[a-z/]{1,20}", prop::collection::vec(any::<u8>(), 0..40))
                .prop_map(|(path, bytes)| InlineFile::Target { path, bytes }),
        ]
    }

    prop_compose! {
        fn any_head()(root_version: u64, timestamp: Vec<u8>, snapshot: Vec<u8>, inlines in prop::collection::vec(any_inline(), 0..6)) -> Head {
            let mut head = Head { root_version, timestamp, snapshot, inlines: Vec::new() };
            for inline in inlines {
                if !head.inlines.iter().any(|known| known.key() == inline.key()) {
                    head.inlines.push(inline);
                }
            }
            head
        }
    }

    fn head() -> Head {
        let role = InlineFile::Role { name: RoleName::targets(), version: 3, bytes: b"{}".to_vec() };
        let target = InlineFile::Target { path: "channels/editor/stable.json".to_owned(), bytes: b"{}".to_vec() };
        Head { root_version: 1, timestamp: b"{}".to_vec(), snapshot: b"{}".to_vec(), inlines: vec![role, target] }
    }

    #[test]
    fn a_head_has_the_published_encoding() {
        let expected = [
            &b"\x08\x01\x12\x02{}\x1a\x02{}"[..],
            b"\x22\x11\x0a\x0f\x0a\x07targets\x10\x03\x1a\x02{}",
            b"\x22\x23\x12\x21\x0a\x1bchannels/editor/stable.json\x12\x02{}",
        ]
        .concat();
        assert_eq!(head().encode(), expected);
    }

    #[test]
    fn two_files_of_one_name_are_refused() {
        let mut twice = head();
        twice.inlines.push(InlineFile::Role { name: RoleName::targets(), version: 4, bytes: Vec::new() });
        assert!(matches!(Head::decode(&twice.encode()), Err(HeadError::Malformed(_))));
    }

    #[test]
    fn a_head_with_surplus_bytes_is_not_canonical() {
        let bytes = head().encode();
        let unknown_field = [&bytes[..], b"\x28\x01"].concat();
        let field_twice = [&bytes[..], b"\x08\x01"].concat();
        let padded_number = [b"\x08\x81\x00", &bytes[2..]].concat();
        let default_written = [&b"\x08\x00"[..], &Head { root_version: 0, ..head() }.encode()].concat();
        for other in [unknown_field, field_twice, padded_number, default_written] {
            assert_eq!(Head::decode(&other), Err(HeadError::NotCanonical));
        }
    }

    #[test]
    fn a_head_is_bounded() {
        let large = Head { timestamp: vec![b'x'; MAX_HEAD_BYTES], ..head() }.encode();
        assert_eq!(Head::decode(&large), Err(HeadError::TooLarge { found: large.len() }));
        let target = |index: usize| InlineFile::Target { path: format!("p{index}"), bytes: Vec::new() };
        let many = Head { inlines: (0..=MAX_HEAD_INLINES).map(target).collect(), ..head() };
        assert!(matches!(Head::decode(&many.encode()), Err(HeadError::Malformed(_))));
        let nameless = Head { inlines: vec![InlineFile::Target { path: String::new(), bytes: Vec::new() }], ..head() };
        assert!(matches!(Head::decode(&nameless.encode()), Err(HeadError::Malformed(_))));
    }

    proptest! {
        #[test]
        fn every_head_round_trips(head in any_head()) {
            prop_assert_eq!(Head::decode(&head.encode()), Ok(head));
        }
    }
}
