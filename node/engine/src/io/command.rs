//! What an operator asks of a running node.

use std::collections::BTreeMap;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Product;
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;

use super::{InstalledRelease, PushedRole};

/// A request of an operator. If it is refused, the only effect is [`super::Effect::Refused`].
#[derive(Debug, Clone)]
pub enum OperatorCommand {
    /// Download an artifact, installed or not.
    Fetch(Arc<Release>),
    /// Install the offered release now, even if it failed here before.
    Install {
        product: Product,
        /// Refuse if another version is offered.
        version: Option<Version>,
        /// Do not wait for the rollout or for maintenance.
        skip_rollout: bool,
        /// A number of its own, under which a subscription says how it ended.
        request_id: u64,
    },
    /// Go back to an earlier release.
    RollBack {
        product: Product,
        /// The version to go back to; `None` for the previous one.
        to: Option<Version>,
        /// Keep the version that is left from being installed again.
        hold: bool,
        /// The releases that each install directory still has.
        kept: BTreeMap<String, Vec<InstalledRelease>>,
        /// As for `Install`.
        request_id: u64,
    },
    /// Keep a version from being installed; `None` for all versions.
    Hold {
        product: Product,
        version: Option<Version>,
        reason: String,
    },
    /// End a hold; `None` for all holds of the product.
    Unhold {
        product: Product,
        version: Option<Version>,
    },
    /// The clock is right, although it is behind the time of a signature.
    TrustClock,
    /// Nothing newer than the metadata here was ever signed.
    TrustMetadata,
    /// End the ban of a peer.
    Unban(PeerId),
    /// Remove a node from the list of the fleet.
    ForgetNode(PeerId),
    /// Let others install in place of a machine whose turn it is.
    EndTurn(PeerId),
    /// Remove all artifacts that nothing needs.
    CollectGarbage,
    /// Push a signed role to the seeds, instead of the one before.
    Push(Box<PushedRole>),
    EndPush,
    /// Remove an artifact that was pushed, if no product here needs it.
    DropPushed(Digest),
}
