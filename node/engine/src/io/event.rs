//! Events that a node emits for operators: to its log, `updraft events` and `updraft history`.

use std::collections::BTreeSet;
use std::fmt;

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::key::KeyId;
use updraft_protocol::names::Product;
use updraft_protocol::node_status::Label;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

/// An event for the node's log, `updraft events` and `updraft history`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeEvent {
    pub kind: EventKind,
    pub product: Option<Product>,
    pub version: Option<Version>,
    pub peer: Option<PeerId>,
    /// A human-readable description.
    pub text: String,
}

/// An entry of `updraft history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HistoryRow {
    pub at: UtcTime,
    /// The name of an [`EventKind`], or of a kind that only later versions of Updraft know.
    pub kind: String,
    pub product: Option<Product>,
    pub version: Option<Version>,
    /// A human-readable description.
    pub text: String,
    /// Empty if the node acted by itself. Every other entry belongs to the audit trail.
    #[serde(default, skip_serializing_if = "Actor::is_empty")]
    pub by: Actor,
}

/// The people and credentials behind a request, and so behind the events that it causes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Actor {
    /// The user whom a sign-on proxy has named to the dashboard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_user: Option<String>,
    /// The user on this machine: the peer of the control socket or, if that is root, the user who ran `sudo`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The ticket with which a request came over the network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ticket: Option<Label>,
    /// The keys that signed the change, apart from the seed's online keys.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub keys: BTreeSet<KeyId>,
}

impl Actor {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts: Vec<String> = self.proxy_user.iter().map(|user| format!("proxy user {user}")).collect();
        parts.extend(self.user.iter().map(|user| format!("user {user}")));
        parts.extend(self.ticket.iter().map(|ticket| format!("ticket {ticket}")));
        parts.extend(self.keys.iter().map(|key| format!("key {:.16}", key.as_str())));
        f.write_str(&parts.join(", "))
    }
}

/// The kind of an event, serialised in snake case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    PeerConnected,
    PeerDisconnected,
    /// Two running machines use the same peer id.
    IdentityShared,
    /// A peer misbehaved, and was banned or disconnected.
    PeerBlamed,
    /// A newer head was verified.
    HeadVerified,
    /// Newer releases and policies are in effect.
    CatalogUpdated,
    FetchStarted,
    /// Every piece of an artifact is verified.
    FetchComplete,
    /// A download cannot continue.
    FetchStopped,
    /// A release was unpacked and flushed to disk.
    Staged,
    Installed,
    /// The node rolled back to the previous release.
    RolledBack,
    /// The install of a release failed on this machine, and the release is quarantined.
    InstallFailed,
    /// A running release has begun to fail its health check, on this machine or in the seed's fleet.
    Unhealthy,
    /// An unhealthy release passes its health check again.
    Healthy,
    /// An install cannot continue now, and is retried.
    InstallPostponed,
    /// A product was stopped and removed, because it is not assigned to this machine any more.
    Removed,
    /// Files of an installed release are missing or damaged.
    InstallDamaged,
    /// Files were changed in or added to an installed release, and the next update does not carry them over.
    FilesLeftBehind,
    /// An operator set or lifted a hold on a product or a version.
    HoldChanged,
    /// The output of a configured command: an activation, a step, or a health check that failed.
    CommandOutput,
    Published,
    /// Old releases were removed from a product's list of releases.
    ReleasesRetired,
    /// Key holders changed who may sign, or renewed what they signed.
    KeysChanged,
    /// Proof was found that a key of the repository signed two contradicting files.
    Equivocation,
    /// A key that had signed two contradicting files (equivocation) was replaced.
    EquivocationCleared,
    /// This seed refused to publish a release that was pushed to it.
    PushRefused,
    /// A problem that needs an operator's attention.
    Alarm,
    /// A release differs from how it was first signed, and is refused.
    ReleaseAltered,
    /// Signed metadata tried to lower a security floor. The higher floor stays in effect.
    FloorHeld,
    /// This machine's clock is certainly wrong, so the node neither installs nor signs.
    ClockUntrusted,
    /// The clock is trusted again.
    ClockTrusted,
    /// The metadata expired; nothing new is installed.
    MetadataExpired,
    /// The metadata is fresh again.
    MetadataFresh,
    /// A seed adopted a newer head from its peers.
    HeadAdopted,
    /// Peers claimed to have a newer head, but no peer delivered it.
    HeadWithheld,
    /// A seed signs without having reached any of the peers that it knew.
    PeersUnreachable,
    /// A seed runs in a restored copy of its data directory, and signs nothing until a peer has responded.
    MetadataDistrusted,
    /// A peer's ban has ended, so the peer may connect again.
    PeerUnbanned,
    /// A bandwidth limit changed, because a time window opened or closed.
    LimitChanged,
    /// The policy of a channel was changed on this node.
    ChannelChanged,
    /// The seed halted a rollout, because too many nodes reported failure.
    ChannelHalted,
    /// A machine of the fleet is the first to report that a release failed.
    ReleaseFailed,
    /// A published release waits for an operator's approval.
    ReleaseWaits,
    /// Machines of the fleet do not connect any more.
    MachinesGone,
    /// Signed metadata or a ticket expires soon, and must be renewed.
    ExpiresSoon,
    /// A request to a web seed failed.
    WebSeedFailed,
    /// A machine enrolled with a ticket.
    MemberJoined,
    /// A machine reports another name than the seed has for it, or has taken the name of another one.
    MemberRenamed,
    /// A ticket or a token was made or changed, or an operator admitted machines.
    TicketChanged,
    /// An operator renamed, labelled, held or released a machine, or let it retry.
    MachineChanged,
    /// This seed refuses a machine that an operator may admit.
    MachineRefused,
    /// A machine or a ticket was revoked, or that was undone.
    MemberRevoked,
    /// The admission of guests was turned on or off.
    GuestsChanged,
    /// A seed refuses to admit this node.
    Refused,
}

updraft_protocol::display_as_in_json!(EventKind);

impl EventKind {
    /// Whether `updraft history` keeps events of this kind.
    pub fn is_history(self) -> bool {
        matches!(
            self,
            Self::FetchComplete
                | Self::Installed
                | Self::RolledBack
                | Self::InstallFailed
                | Self::Healthy
                | Self::Removed
                | Self::HoldChanged
                | Self::Published
                | Self::ReleasesRetired
                | Self::HeadAdopted
                | Self::EquivocationCleared
                | Self::KeysChanged
                | Self::ChannelChanged
                | Self::MemberJoined
                | Self::MemberRenamed
                | Self::TicketChanged
                | Self::MachineChanged
                | Self::IdentityShared
                | Self::MemberRevoked
                | Self::GuestsChanged
        ) || self.is_alarm()
    }

    /// Whether events of this kind need an operator's attention. They are shown as warnings, and kept in the history.
    pub fn is_alarm(self) -> bool {
        matches!(
            self,
            Self::Alarm
                | Self::Unhealthy
                | Self::InstallDamaged
                | Self::FilesLeftBehind
                | Self::Equivocation
                | Self::ReleaseAltered
                | Self::FloorHeld
                | Self::ClockUntrusted
                | Self::MetadataExpired
                | Self::HeadWithheld
                | Self::MetadataDistrusted
                | Self::ChannelHalted
                | Self::ReleaseFailed
                | Self::ReleaseWaits
                | Self::MachinesGone
                | Self::ExpiresSoon
                | Self::MachineRefused
                | Self::Refused
        )
    }
}
