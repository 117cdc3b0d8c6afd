//! Responses to requests that change something, and the `--json` output of their commands.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::node_status::Label;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::RoleName;

use super::views::Schema;

/// Response to `updraft fetch`: the artifact that was fetched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FetchView {
    pub schema: Schema,
    pub product: Product,
    pub version: String,
    pub platform: Platform,
    /// The output file, or the file in the node's store.
    pub path: PathBuf,
    pub sha256: Digest,
    pub size_bytes: u64,
}

/// Response to `updraft install` and `updraft rollback`: the versions before and after.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InstallView {
    pub schema: Schema,
    pub product: Product,
    pub directory: PathBuf,
    pub from: Option<String>,
    pub to: String,
}

/// Response to `updraft verify`: the state of the files of each install of a product.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct VerifyView {
    pub schema: Schema,
    pub product: Product,
    pub installs: Vec<VerifyRow>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct VerifyRow {
    pub directory: PathBuf,
    pub version: String,
    /// A description of the files that are missing or damaged. `None` if there are none.
    pub damage: Option<String>,
    /// A description of the release's files that were modified after the install. `None` if there are none.
    pub changed: Option<String>,
    /// A description of the foreign files: files added to the release's directory after the install. `None` if there
    /// are none.
    pub foreign: Option<String>,
}

/// Response to `updraft notify test`: the targets that accepted the test alarm, and those that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TestAlarmView {
    pub schema: Schema,
    pub accepted: Vec<String>,
    /// The targets that failed, each with the reason.
    pub failed: Vec<String>,
}

/// Response to `updraft hold` and `updraft unhold`: the holds on a product.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HoldView {
    pub schema: Schema,
    pub product: Product,
    pub held: Vec<HoldRow>,
}

/// A hold: an operator's order not to install one version, or any update, in an install directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HoldRow {
    pub directory: PathBuf,
    /// The held version. `None` if every update is held.
    pub version: Option<String>,
    pub reason: String,
}

/// Response to `updraft ticket`: a join ticket and its details.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TicketView {
    pub schema: Schema,
    pub ticket: String,
    /// The ticket's name. `None` for a guest ticket, which is not secret.
    pub name: Option<Label>,
    /// The repository's fingerprint, for people to compare with the seed's.
    pub fingerprint: String,
    pub repository: Digest,
    pub addresses: Vec<String>,
    /// Whether the ticket lists only private network addresses, which machines in other networks cannot reach. False if
    /// it lists no address.
    pub private: bool,
}

/// Response to `updraft revoke`: the machines and tickets that were revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RevokeView {
    pub schema: Schema,
    /// The revoked machines that this node knows of.
    pub machines: Vec<RevokedMachine>,
    pub tickets: Vec<ClosedTicket>,
    /// For an undo: a description of each revocation, which was undone or would be.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub undone: Vec<String>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RevokedMachine {
    pub peer_id: PeerId,
    pub name: Option<Label>,
}

/// A ticket with which no more machines can enrol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ClosedTicket {
    pub name: Label,
    /// The replacement ticket, with the same limits. `None` if no replacement is needed, or this node cannot create
    /// one.
    pub new_ticket: Option<String>,
}

/// Response to `updraft token`: a new access token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenView {
    pub schema: Schema,
    pub name: Label,
    pub token: String,
}

/// Response to `updraft guests`: whether the repository admits guests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GuestsView {
    pub schema: Schema,
    /// Whether guests are admitted: everybody may fetch, without a ticket.
    pub admitted: bool,
}

/// Response to `updraft publish`: the release that was published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PublishView {
    pub schema: Schema,
    pub product: Product,
    pub version: String,
    pub platform: Platform,
    pub channel: Channel,
    /// The stages of the rollout, as text. `None` without a staged rollout, that is, if the release is offered to all
    /// machines or to none.
    pub rollout: Option<String>,
    /// Whether the channel offers the release only after `updraft channel promote`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_approval: bool,
    /// The artifact's target path in the TUF repository.
    pub target: String,
    pub format: String,
    pub sha256: Digest,
    pub size_bytes: u64,
    pub content_bytes: u64,
    pub entries: u64,
    pub pieces: u32,
    /// The version of the metadata that announces the release. `None` if nothing was signed: for a dry run, or a
    /// release that was published before.
    pub timestamp_version: Option<u64>,
    pub dry_run: bool,
    /// Patches from earlier versions to this release.
    pub patches: Vec<PatchRow>,
    pub warnings: Vec<String>,
}

/// A binary patch from an earlier version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PatchRow {
    pub from: String,
    pub size_bytes: u64,
}

/// Response to `updraft retire`: the versions that were removed from the release list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RetireView {
    pub schema: Schema,
    pub product: Product,
    /// The retired versions, the oldest first.
    pub retired: Vec<String>,
    /// Expiry of the signature on the release list.
    pub expires_at: Option<UtcTime>,
    /// The version of the metadata that announces the change. `None` for a dry run.
    pub timestamp_version: Option<u64>,
}

/// Response to `updraft root apply` and `updraft targets apply`: the roles whose new metadata was applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ApplyView {
    pub schema: Schema,
    pub roles: Vec<AppliedRole>,
    pub root_version: u64,
    /// The version of the metadata that announces the change.
    pub timestamp_version: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AppliedRole {
    pub role: RoleName,
    pub version: u64,
}
