//! The messages between the engine and the runtime about releases that are pushed to a seed.

use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::node_status::Label;
use updraft_protocol::patch::Patch;
use updraft_protocol::peer::PeerId;
use updraft_protocol::push::PushRequest;
use updraft_protocol::release::Release;

/// A new signed version of a product's TUF role, which a publisher pushes to the seeds.
#[derive(Debug, Clone)]
pub struct PushedRole {
    pub push: PushRequest,
    /// The contents of the role's signed metadata file. The push request states the length and the digest of this file.
    pub file: Vec<u8>,
    /// The release that this version of the role adds, if any.
    pub release: Option<Arc<Release>>,
    /// The patches that this version of the role adds.
    pub patches: Vec<Arc<Patch>>,
}

/// A step that the runtime takes for a push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PushEffect {
    /// Check that this node can sign and has free space for the artifact. The response is [`PushInput::Admitted`].
    Admit {
        /// Identifies the push.
        number: u64,
        artifact: Option<Digest>,
        /// Total size in bytes of the pushed artifact and patches.
        length: u64,
    },
    /// Sign and save metadata that includes the role unchanged. The response is [`PushInput::Signed`], once that
    /// metadata is in effect.
    Sign {
        /// Identifies the push.
        number: u64,
        /// The publisher, for display.
        peer: PeerId,
        /// The publisher's ticket, as it was when the role arrived.
        ticket: Option<Label>,
        push: PushRequest,
        /// The signed role metadata, byte for byte as pushed.
        file: Vec<u8>,
    },
}

/// The result of a [`PushEffect`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PushInput {
    /// The result of `PushEffect::Admit`, which decides whether the push may proceed.
    Admitted {
        /// Identifies the push.
        number: u64,
        /// `Ok` if the push may proceed. Otherwise the reason, which is sent to the publisher.
        result: Result<(), String>,
    },
    Signed {
        /// Identifies the push.
        number: u64,
        outcome: SignOutcome,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SignOutcome {
    /// The metadata is signed, saved and in effect.
    Done,
    /// Another version of the pushed role was published first.
    Overtaken,
    /// Signing failed, for this reason.
    Failed(String),
}
