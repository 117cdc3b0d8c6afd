//! Pushes: a publisher's machine has signed the next version of its product's role, and requests that the node with the
//! online keys publish it.
//!
//! A push carries no file. The seed fetches the role, the manifest and the artifact from the publisher as from any
//! peer, and trusts only what is signed. The channel and the rollout are not signed, but the release's own signed list
//! restricts the channels. The publisher repeats a push until it is published or refused: the response reports the
//! progress, and the repetition shows that the push is still wanted.

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::limits::MAX_REASON_BYTES;
use crate::names::Channel;
use crate::patch::RecompressionSupport;
use crate::rollout::RolloutSchedule;
use crate::text::truncate;
use crate::tuf::RoleName;

/// A request to publish the next version of a product's role.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PushRequest {
    /// The delegated role: `releases-PRODUCT`.
    pub role: RoleName,
    /// The version of the pushed file: the current version plus one.
    pub version: u64,
    pub sha256: Digest,
    /// Size of the pushed role file, in bytes.
    pub length: u64,
    /// The release that the file adds; `None` if the file only extends the expiry.
    pub release: Option<PushedRelease>,
    /// Whether the request is only a query for the releases to use as patch bases. Such a request publishes nothing.
    pub asks_bases: bool,
}

/// The release that is new in a pushed role.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PushedRelease {
    /// The target path of the release.
    pub path: String,
    /// The channel that is to point to the release.
    pub channel: Channel,
    /// The stages of the release's rollout. With `None`, the channel's plan applies; without a plan, all machines
    /// install at once.
    pub rollout: Option<RolloutSchedule>,
}

/// The status of a push.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PushResponse {
    /// The push is in progress. The publisher polls by repeating it.
    Taken {
        /// The seed's current step.
        stage: PushStage,
        /// Number of the artifact's bytes that the seed has received and verified.
        bytes_done: u64,
        /// Size of the artifact, in bytes.
        bytes_total: u64,
    },
    /// The role is published. `timestamp_version` and all later timestamps include it.
    Published { timestamp_version: u64 },
    /// The seed is busy, and may accept the same push later.
    Busy {
        reason: String,
        /// Milliseconds to wait before a retry.
        retry_after_ms: u32,
    },
    /// Another file was already published as this version of the role. The publisher must sign again, based on the
    /// current version.
    Overtaken {
        /// The current version of the role.
        version: u64,
    },
    /// The push will not be published.
    Refused { reason: String },
    /// The response to `asks_bases`: the releases from which patches would help the most machines.
    Bases {
        /// SHA-256 of each base release's artifact, the most useful first.
        artifacts: Vec<Digest>,
        #[serde(default, skip_serializing_if = "RecompressionSupport::is_absent")]
        recompression: RecompressionSupport,
    },
}

/// The step that a push has reached at the seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PushStage {
    /// Fetching and checking the role.
    Checking,
    Fetching,
    /// Signing the metadata that lists the role.
    Signing,
    /// A step of a newer seed, unknown to this version.
    #[serde(other)]
    Other,
}

/// Truncates a reason to the limit of a response, at a character boundary.
fn truncate_reason(text: &str) -> String {
    truncate(text, MAX_REASON_BYTES).to_owned()
}

impl PushResponse {
    /// A refusal with this reason, truncated to the limit of a response.
    pub fn refused(reason: &str) -> Self {
        Self::Refused { reason: truncate_reason(reason) }
    }

    /// A `Busy` response with this reason, truncated to the limit of a response.
    pub fn busy(reason: &str, retry_after_ms: u32) -> Self {
        Self::Busy { reason: truncate_reason(reason), retry_after_ms }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::limits::{
        MAX_LABEL_BYTES, MAX_META_REQUEST_BYTES, MAX_NAME_BYTES, MAX_PATCHES, MAX_ROLE_NAME_BYTES, MAX_ROLLOUT_STAGES,
        MAX_TARGET_PATH_BYTES,
    };
    use crate::meta::{MetaError, MetaFile, MetaRequest, MetaResponse};

    pub(crate) fn push() -> impl Strategy<Value = PushRequest> {
        let rollout = proptest::option::of(0_u8..=100);
        let release = proptest::option::of(("[a-z/.-]{1,80}", "[a-z]{1,20}", rollout));
        ("releases-[a-z]{1,40}", any::<u64>(), any::<[u8; 32]>(), any::<u64>(), release, any::<bool>()).prop_map(
            |(role, version, sha256, length, release, asks_bases)| PushRequest {
                role: role.parse().expect("a role name"),
                version,
                sha256: sha256.into(),
                length,
                release: release.map(|(path, channel, rollout)| PushedRelease {
                    path,
                    channel: format!("c{channel}").parse().expect("a name"),
                    rollout: rollout.map(|percent| format!("{percent}@+1d").parse().expect("a rollout")),
                }),
                asks_bases,
            },
        )
    }

    pub(crate) fn response() -> impl Strategy<Value = PushResponse> {
        let stages =
            [PushStage::Checking, PushStage::Fetching, PushStage::Signing, PushStage::Other].map(Just).to_vec();
        prop_oneof![
            (proptest::strategy::Union::new(stages), any::<u64>(), any::<u64>())
                .prop_map(|(stage, bytes_done, bytes_total)| PushResponse::Taken { stage, bytes_done, bytes_total }),
            any::<u64>().prop_map(|timestamp_version| PushResponse::Published { timestamp_version }),
            ("\\PC{0,40}", any::<u32>())
                .prop_map(|(reason, retry_after_ms)| PushResponse::Busy { reason, retry_after_ms }),
            any::<u64>().prop_map(|version| PushResponse::Overtaken { version }),
            "\\PC{0,40}".prop_map(|reason| PushResponse::Refused { reason }),
            proptest::collection::vec(any::<[u8; 32]>().prop_map(Digest::from), 0..=MAX_PATCHES)
                .prop_map(|artifacts| PushResponse::Bases { artifacts, recompression: RecompressionSupport::Seed }),
        ]
    }

    fn renewal() -> PushRequest {
        let role = RoleName::targets();
        let sha256 = Digest::ZERO;
        PushRequest { role, version: 1, sha256, length: 1, release: None, asks_bases: false }
    }

    #[test]
    fn the_longest_push_fits_a_request() {
        let label = "l".repeat(MAX_LABEL_BYTES);
        let stage = format!("{label}={label}@2026-12-01T08:00:00Z");
        let push = PushRequest {
            role: "r".repeat(MAX_ROLE_NAME_BYTES).parse().expect("a role name"),
            version: u64::MAX,
            sha256: Digest::ZERO,
            length: u64::MAX,
            release: Some(PushedRelease {
                path: "p".repeat(MAX_TARGET_PATH_BYTES),
                channel: "c".repeat(MAX_NAME_BYTES).parse().expect("a name"),
                rollout: Some(vec![stage; MAX_ROLLOUT_STAGES].join(",").parse().expect("a rollout")),
            }),
            asks_bases: true,
        };
        let request = MetaRequest { repository: Digest::ZERO, file: MetaFile::Push(push), limit: None };
        assert!(request.encode().len() as u64 <= MAX_META_REQUEST_BYTES);
        assert_eq!(MetaRequest::decode(&request.encode()), Ok(request));
    }

    #[test]
    fn a_long_reason_is_truncated_at_a_character_and_fits_the_response() {
        let refused = PushResponse::refused(&"ä".repeat(MAX_REASON_BYTES));
        let response = MetaResponse::Push(refused.clone());
        assert_eq!(MetaResponse::decode(&response.encode()), Ok(response.clone()));
        let request = MetaRequest { repository: Digest::ZERO, file: MetaFile::Push(renewal()), limit: None };
        assert!(response.encode().len() as u64 <= request.max_response_bytes());
        let PushResponse::Refused { reason } = refused else { panic!("a refusal") };
        assert_eq!(reason.len(), MAX_REASON_BYTES);
    }

    #[test]
    fn texts_over_their_limits_are_refused() {
        let long = MetaResponse::Push(PushResponse::Refused { reason: "x".repeat(MAX_REASON_BYTES + 1) });
        assert!(matches!(MetaResponse::decode(&long.encode()), Err(MetaError::TooLong { .. })));
        let busy = PushResponse::Busy { reason: "x".repeat(MAX_REASON_BYTES + 1), retry_after_ms: 1 };
        let long = MetaResponse::Push(busy);
        assert!(matches!(MetaResponse::decode(&long.encode()), Err(MetaError::TooLong { .. })));
        let path = "p".repeat(MAX_TARGET_PATH_BYTES + 1);
        let release = PushedRelease { path, channel: Channel::stable(), rollout: None };
        let push = PushRequest { release: Some(release), ..renewal() };
        let request = MetaRequest { repository: Digest::ZERO, file: MetaFile::Push(push), limit: None };
        assert!(matches!(MetaRequest::decode(&request.encode()), Err(MetaError::TooLong { .. })));
    }

    #[test]
    fn too_many_bases_are_refused_and_the_others_fit_the_response() {
        let answer = |count| {
            MetaResponse::Push(PushResponse::Bases {
                artifacts: vec![Digest::ZERO; count],
                recompression: RecompressionSupport::Fleet,
            })
            .encode()
        };
        let request = MetaRequest { repository: Digest::ZERO, file: MetaFile::Push(renewal()), limit: None };
        assert!(answer(MAX_PATCHES).len() as u64 <= request.max_response_bytes());
        assert!(MetaResponse::decode(&answer(MAX_PATCHES)).is_ok());
        assert!(matches!(MetaResponse::decode(&answer(MAX_PATCHES + 1)), Err(MetaError::TooLong { .. })));
    }

    #[test]
    fn a_seed_that_names_no_known_support_for_recompression_has_none() {
        let bases = PushResponse::Bases { artifacts: Vec::new(), recompression: RecompressionSupport::Absent };
        for more in ["", r#","recompression":"later""#] {
            let response = format!(r#"{{"push":{{"bases":{{"artifacts":[]{more}}}}}}}"#);
            assert_eq!(MetaResponse::decode(response.as_bytes()), Ok(MetaResponse::Push(bases.clone())));
        }
    }

    #[test]
    fn a_stage_that_is_not_known_is_not_an_error() {
        let answer = br#"{"push":{"taken":{"stage":"thinking","bytes_done":0,"bytes_total":0}}}"#;
        let expected = PushResponse::Taken { stage: PushStage::Other, bytes_done: 0, bytes_total: 0 };
        assert_eq!(MetaResponse::decode(answer), Ok(MetaResponse::Push(expected)));
    }
}
