//! The commands that an operator gives to a running node.

use std::collections::BTreeMap;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Product;
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;

use super::{InstalledRelease, PushedRole};

/// A command of an operator. If it is refused, the only effect is [`super::Effect::Refused`].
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
        /// The id under which a subscription reports the result of this command.
        request_id: u64,
    },
    /// Roll back to an earlier release.
    RollBack {
        product: Product,
        /// The version to roll back to; `None` for the previous one.
        to: Option<Version>,
        /// Hold the version that is rolled back, so that it is not installed again.
        hold: bool,
        /// The releases that each install directory still has.
        kept: BTreeMap<String, Vec<InstalledRelease>>,
        /// The id under which a subscription reports the result of this command.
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
    /// Trust the clock, although it is behind the time of a signature.
    TrustClock,
    /// Confirm that no metadata newer than this node's was ever signed.
    TrustMetadata,
    /// End the ban of a peer.
    Unban(PeerId),
    /// Remove a node from the list of the fleet.
    ForgetNode(PeerId),
    /// End a machine's turn in a rolling update, so that others can install.
    EndTurn(PeerId),
    /// Remove all artifacts that nothing needs.
    CollectGarbage,
    /// Push a signed role to the seeds, replacing any previous push.
    Push(Box<PushedRole>),
    EndPush,
    /// Remove an artifact that was pushed, if no product here needs it.
    DropPushed(Digest),
}
