//! Requests and responses of `/updraft/meta/1`: heads, metadata files, manifests and evidence from any peer, and pushes
//! of new releases to the seed ([`crate::push`]).
//!
//! Each stream carries one request and one response, each a big-endian `u32` length and that many bytes. Requests are
//! JSON. The request bounds the size of its response ([`MetaRequest::max_response_bytes`]) before that is read, and a
//! response is untrusted until it is verified.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::limits::{
    MAX_CHANNEL_FILE_BYTES, MAX_EVIDENCE_BYTES, MAX_HEAD_BYTES, MAX_MANIFEST_BYTES, MAX_META_REQUEST_BYTES,
    MAX_META_RESPONSE_BYTES, MAX_PATCHES, MAX_REASON_BYTES, MAX_ROLE_NAME_BYTES, MAX_ROOT_BYTES, MAX_TARGET_PATH_BYTES,
    MAX_TARGETS_BYTES,
};
use crate::push::{PushRequest, PushResponse};

pub const META_PROTOCOL: &str = "/updraft/meta/1";

/// Maximum size of a JSON response, in bytes. Enough for a reason or several hashes, although JSON escapes may turn one
/// byte into six.
const MAX_JSON_RESPONSE_BYTES: u64 = 4 * 1024;
/// First byte of a response that carries a file. All other responses are JSON.
const FILE_TAG: u8 = 0;

/// Errors of decoding a metadata request or response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    /// A message, or a field in it, is longer than its limit.
    #[error("a message of {found} bytes; the most here is {limit}")]
    TooLong {
        /// The actual or announced length, in bytes.
        found: u64,
        limit: u64,
    },
    #[error("a metadata message cannot be decoded: {0}")]
    Encoding(String),
}

/// The file that a metadata request is for, or a push in place of a file.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MetaFile {
    /// The newest head.
    Head,
    Root {
        version: u64,
    },
    /// A targets role by name and version.
    Role {
        /// Role name.
        name: String,
        version: u64,
    },
    /// A small target (a channel policy, notes) by path and digest.
    Target {
        /// Target path.
        path: String,
        /// SHA-256 of the target.
        sha256: Digest,
    },
    /// The manifest of an artifact, by the manifest's own digest.
    Manifest {
        /// SHA-256 of the manifest's bytes.
        sha256: Digest,
    },
    /// Evidence that a key signed two contradicting files ([`crate::head::Evidence`]).
    Evidence {
        /// SHA-256 of the encoded evidence.
        sha256: Digest,
    },
    /// A push instead of a file: requests that the receiver fetch a role from the sender and publish it.
    Push(PushRequest),
    /// An operator's request to a seed instead of a file: a request of the local API, as JSON. The response is a file
    /// with `{"Ok": RESPONSE}` or `{"Err": ERROR}`.
    Api(String),
}

/// A request for one file of one repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaRequest {
    pub repository: Digest,
    pub file: MetaFile,
    /// Maximum number of bytes that the requester reads: the length of the requested file. `None` if the length is
    /// unknown.
    #[serde(skip)]
    pub limit: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MetaResponse {
    /// The file's exact bytes.
    #[serde(skip)]
    File(Vec<u8>),
    /// This peer does not have the file. Other peers may have it.
    NotFound,
    /// This peer refuses the request.
    Refused { reason: String },
    /// The status of a push.
    Push(PushResponse),
}

fn check_limit(length: usize, limit: u64) -> Result<(), MetaError> {
    let found = length as u64;
    if found > limit { Err(MetaError::TooLong { found, limit }) } else { Ok(()) }
}

fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, MetaError> {
    serde_json::from_slice(bytes).map_err(|error| MetaError::Encoding(error.to_string()))
}

impl MetaRequest {
    /// Encodes the request as JSON, without the length prefix.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data")
    }

    /// # Errors
    ///
    /// Fails if the request is malformed, or it or a name in it is too long.
    pub fn decode(bytes: &[u8]) -> Result<Self, MetaError> {
        check_limit(bytes.len(), MAX_META_REQUEST_BYTES)?;
        let request: Self = from_json(bytes)?;
        match &request.file {
            MetaFile::Role { name, .. } => check_limit(name.len(), MAX_ROLE_NAME_BYTES as u64)?,
            MetaFile::Target { path, .. } => check_limit(path.len(), MAX_TARGET_PATH_BYTES as u64)?,
            MetaFile::Push(PushRequest { release: Some(release), .. }) => {
                check_limit(release.path.len(), MAX_TARGET_PATH_BYTES as u64)?;
            }
            _ => {}
        }
        Ok(request)
    }

    /// Maximum size, in bytes, of an honest response to this request.
    pub fn max_response_bytes(&self) -> u64 {
        let max = match &self.file {
            MetaFile::Head => MAX_HEAD_BYTES as u64,
            MetaFile::Root { .. } => MAX_ROOT_BYTES,
            MetaFile::Role { .. } | MetaFile::Api(_) => MAX_TARGETS_BYTES,
            MetaFile::Target { .. } => MAX_CHANNEL_FILE_BYTES,
            MetaFile::Manifest { .. } => MAX_MANIFEST_BYTES,
            MetaFile::Evidence { .. } => MAX_EVIDENCE_BYTES as u64,
            MetaFile::Push(_) => 0,
        };
        let file = self.limit.map_or(max, |limit| limit.min(max));
        (1 + file).max(MAX_JSON_RESPONSE_BYTES)
    }
}

impl MetaResponse {
    /// Encodes the response, without the length prefix.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::File(bytes) => [&[FILE_TAG], &bytes[..]].concat(),
            response => serde_json::to_vec(response).expect("plain data"),
        }
    }

    /// # Errors
    ///
    /// Fails if the response is malformed, or it or a field in it is too long.
    pub fn decode(bytes: &[u8]) -> Result<Self, MetaError> {
        check_limit(bytes.len(), MAX_META_RESPONSE_BYTES)?;
        if let Some(file) = bytes.strip_prefix(&[FILE_TAG]) {
            return Ok(Self::File(file.to_vec()));
        }
        let response: Self = from_json(bytes)?;
        match &response {
            Self::Refused { reason }
            | Self::Push(PushResponse::Refused { reason } | PushResponse::Busy { reason, .. }) => {
                check_limit(reason.len(), MAX_REASON_BYTES as u64)?;
            }
            Self::Push(PushResponse::Bases { artifacts, .. }) => check_limit(artifacts.len(), MAX_PATCHES as u64)?,
            _ => {}
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file() -> impl Strategy<Value = MetaFile> {
        let digest = || any::<[u8; 32]>().prop_map(Digest::from);
        prop_oneof![
            Just(MetaFile::Head),
            any::<u64>().prop_map(|version| MetaFile::Root { version }),
            ("[a-z-]{1,40}", any::<u64>()).prop_map(|(name, version)| MetaFile::Role { name, version }),
            ("[a-z/.-]{1,80}", digest()).prop_map(|(path, sha256)| MetaFile::Target { path, sha256 }),
            digest().prop_map(|sha256| MetaFile::Manifest { sha256 }),
            digest().prop_map(|sha256| MetaFile::Evidence { sha256 }),
            crate::push::tests::push().prop_map(MetaFile::Push),
        ]
    }

    proptest! {
        #[test]
        fn every_request_round_trips(file in file(), repository in any::<[u8; 32]>()) {
            let request = MetaRequest { repository: repository.into(), file, limit: None };
            prop_assert_eq!(MetaRequest::decode(&request.encode()), Ok(request));
        }

        #[test]
        fn every_response_round_trips(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let answer = MetaResponse::File(bytes);
            prop_assert_eq!(MetaResponse::decode(&answer.encode()), Ok(answer));
        }

        #[test]
        fn every_push_response_round_trips(answer in crate::push::tests::response()) {
            let answer = MetaResponse::Push(answer);
            prop_assert_eq!(MetaResponse::decode(&answer.encode()), Ok(answer));
        }
    }

    #[test]
    fn names_over_their_limit_are_refused() {
        let file = MetaFile::Role { name: "r".repeat(MAX_ROLE_NAME_BYTES + 1), version: 1 };
        let request = MetaRequest { repository: Digest::ZERO, file, limit: None };
        assert!(matches!(MetaRequest::decode(&request.encode()), Err(MetaError::TooLong { .. })));
    }
}
