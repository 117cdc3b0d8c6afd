//! What a node reports to people: its log, `updraft events`, `updraft history`.

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::names::Product;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

/// What a node tells people: its log, `updraft events`, `updraft history`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeEvent {
    /// What happened, one word in snake case.
    pub kind: EventKind,
    pub product: Option<Product>,
    pub version: Option<Version>,
    pub peer: Option<PeerId>,
    /// The sentence for people.
    pub text: String,
}

/// An entry of `updraft history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryRow {
    pub at: UtcTime,
    /// An [`EventKind`], or one that only later versions know.
    pub kind: String,
    pub product: Option<Product>,
    pub version: Option<Version>,
    /// The sentence for people.
    pub text: String,
}

/// What kinds of things happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    PeerConnected,
    PeerDisconnected,
    /// Two running machines have the identity of a peer.
    IdentityShared,
    /// A peer sent something provably wrong.
    PeerBlamed,
    /// A newer head was verified.
    HeadVerified,
    /// A newer set of releases and policies is in force.
    CatalogUpdated,
    FetchStarted,
    /// Every piece of an artifact is verified.
    FetchComplete,
    /// A download cannot go on.
    FetchStopped,
    /// A release was unpacked and made durable.
    Staged,
    Installed,
    /// The previous release is back.
    RolledBack,
    /// A release failed here for good: it is quarantined.
    InstallFailed,
    /// An install cannot go on now, and is tried again.
    InstallPostponed,
    /// A product was stopped and removed, because it is not assigned to this machine any more.
    Removed,
    /// Something of an installed release is missing or damaged on disk.
    InstallDamaged,
    /// Somebody changed or added files in a release, which the next update leaves behind.
    FilesLeftBehind,
    /// An operator held a product or a version, or lifted that.
    HoldChanged,
    /// What a command of the operator said: an activation, or a health check that failed.
    CommandOutput,
    Published,
    /// Old releases left a product's list.
    ReleasesRetired,
    /// Key holders changed who may sign, or renewed what they signed.
    KeysChanged,
    /// Proof was found that a key of the repository signed two contradicting files.
    Equivocation,
    /// The key that such proof was held against was replaced.
    EquivocationCleared,
    /// A release that was pushed to this seed is not published.
    PushRefused,
    /// Something an operator must look at.
    Alarm,
    /// A release is not what it was when it was signed first; it is refused.
    ReleaseAltered,
    /// Signed metadata lowers a security floor; the higher one holds.
    FloorHeld,
    /// The clock is wrong beyond doubt; nothing is installed or signed by it.
    ClockUntrusted,
    /// The clock is believed again.
    ClockTrusted,
    /// The metadata expired; nothing new is installed.
    MetadataExpired,
    /// The metadata is fresh again.
    MetadataFresh,
    /// A seed took over a newer head that its peers held.
    HeadAdopted,
    /// Peers claimed a newer head, and none of them delivered it.
    HeadWithheld,
    /// A seed signs without having reached any of the peers that it knew.
    PeersUnreachable,
    /// A seed runs in a restored copy of its data directory, and signs nothing until a peer has answered.
    MetadataDistrusted,
    /// A peer that had been banned may come back.
    PeerUnbanned,
    /// Another limit on rates is in force: a window opened or closed.
    LimitChanged,
    /// The policy of a channel was changed here.
    ChannelChanged,
    /// Too many nodes reported failure: the seed paused a channel by itself.
    ChannelHalted,
    /// A machine of the fleet is the first to report that this release failed.
    ReleaseFailed,
    /// Machines of the fleet do not connect any more.
    MachinesGone,
    /// Signed metadata expires soon, and somebody must renew it.
    ExpiresSoon,
    /// A web seed does not deliver.
    WebSeedFailed,
    /// A machine came with a ticket, and was let in.
    MemberJoined,
    /// A machine or a ticket was shut out.
    MemberRevoked,
    /// Guests are admitted from now on, or not any more.
    GuestsChanged,
    /// A seed does not let this node in.
    Refused,
}

updraft_protocol::display_as_in_json!(EventKind);

impl EventKind {
    /// Whether `updraft history` keeps it.
    pub fn is_history(self) -> bool {
        matches!(
            self,
            Self::FetchComplete
                | Self::Installed
                | Self::RolledBack
                | Self::InstallFailed
                | Self::Removed
                | Self::HoldChanged
                | Self::Published
                | Self::ReleasesRetired
                | Self::HeadAdopted
                | Self::EquivocationCleared
                | Self::KeysChanged
                | Self::ChannelChanged
                | Self::MemberJoined
                | Self::MemberRevoked
                | Self::GuestsChanged
        ) || self.is_alarm()
    }

    /// Whether an operator must look at it: shown as a warning, kept in the history.
    pub fn is_alarm(self) -> bool {
        matches!(
            self,
            Self::Alarm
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
                | Self::MachinesGone
                | Self::ExpiresSoon
                | Self::Refused
        )
    }
}
