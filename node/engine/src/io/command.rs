//! The commands that an operator gives to a running node.

use std::collections::BTreeMap;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::members::{RevocationTarget, Signed};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::Label;
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::ChannelPause;
use updraft_protocol::time::UtcTime;

use super::{InstalledRelease, MachineChange, PushedRole, TicketChange, TicketRecord};

/// The options of `updraft rollback`.
#[derive(Debug, Clone, Default)]
pub struct RollbackOptions {
    /// The channel whose install is rolled back. Needed if the machine follows several channels of the product.
    pub channel: Option<Channel>,
    /// The version to roll back to; `None` for the previously installed version.
    pub to: Option<Version>,
    /// Whether to put a hold on the versions that are left, so that they are not installed again.
    pub hold: bool,
    /// Whether to accept a release that is yanked or below the security floor.
    pub force: bool,
}

/// A command of an operator. If it is refused, the only effect is [`super::Effect::Refused`].
#[derive(Debug, Clone)]
pub enum OperatorCommand {
    /// Download the artifact of a release, whether or not the release gets installed.
    Fetch(Arc<Release>),
    /// Install the offered release now, even if it failed on this machine before.
    Install {
        product: Product,
        /// The version to install, which the channel must offer. `None` for the newest usable offer.
        version: Option<Version>,
        /// Whether to install without waiting for the staged rollout or a maintenance window.
        skip_rollout: bool,
        /// The id under which a subscription reports the result of this command.
        request_id: u64,
    },
    /// Roll back to an earlier release.
    RollBack {
        product: Product,
        options: RollbackOptions,
        /// The releases that are still on disk, by install directory.
        kept: BTreeMap<String, Vec<InstalledRelease>>,
        /// The id under which a subscription reports the result of this command.
        request_id: u64,
    },
    /// End the `Install` with this request id, because its client has gone.
    CancelInstall(u64),
    /// Keep a version of a product from being installed. If `version` is `None`, hold all versions.
    Hold {
        product: Product,
        version: Option<Version>,
        reason: String,
    },
    /// Lift the hold on a version. If `version` is `None`, lift all holds of the product.
    Unhold {
        product: Product,
        version: Option<Version>,
    },
    /// Pause a channel by a brake, which needs no bucket. `None` lifts that pause.
    BrakePause {
        product: Product,
        channel: Channel,
        pause: Option<ChannelPause>,
    },
    /// Trust this machine's clock, although it is behind the signing time of verified metadata.
    TrustClock,
    /// Confirm that no metadata newer than this node's was ever signed.
    TrustMetadata,
    /// End the ban of a peer.
    Unban(PeerId),
    /// Remove a node from the list of the fleet.
    ForgetNode(PeerId),
    /// End a machine's turn in a rolling update, so that others can install.
    EndTurn(PeerId),
    /// Undo every revocation of these subjects. Takes effect with the next signature.
    UndoRevocations(Vec<RevocationTarget>),
    /// Record a ticket or a token that was issued.
    RecordTicket(Box<TicketRecord>),
    /// Change the terms of all tickets of a name.
    ChangeTicket(Label, TicketChange),
    /// Enrol machines that wait for admission.
    Admit(Vec<PeerId>),
    ChangeMachine(PeerId, MachineChange),
    /// Distrust the machines that have joined since a theft of this seed. Precedes the rotation of its keys.
    Recover {
        since: UtcTime,
        /// Grants for the seed's new identity, by the keys that are replaced.
        former_grants: Vec<Signed>,
    },
    /// Remove all artifacts that nothing needs.
    CollectGarbage,
    /// Push a signed role to the seeds, replacing any previous push.
    Push(Box<PushedRole>),
    EndPush,
    /// Connect to a seed unless one is a neighbour, so that it can be sent a request.
    DialSeed,
    /// Remove an artifact that was pushed, unless a product on this node needs it.
    DropPushed(Digest),
}
