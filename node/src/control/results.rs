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

/// `updraft fetch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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

/// `updraft install` and `updraft rollback`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstallView {
    pub schema: Schema,
    pub product: Product,
    pub directory: PathBuf,
    pub from: Option<String>,
    pub to: String,
}

/// `updraft verify`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VerifyView {
    pub schema: Schema,
    pub product: Product,
    pub installs: Vec<VerifyRow>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VerifyRow {
    pub directory: PathBuf,
    pub version: String,
    /// Files that are missing or damaged.
    pub damage: Option<String>,
    /// Files of the release that were modified after the install.
    pub changed: Option<String>,
    /// Files that were added after the install.
    pub foreign: Option<String>,
}

/// `updraft notify test`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TestAlarmView {
    pub schema: Schema,
    pub accepted: Vec<String>,
    /// The targets that failed, each with the reason.
    pub failed: Vec<String>,
}

/// `updraft hold` and `updraft unhold`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HoldView {
    pub schema: Schema,
    pub product: Product,
    pub held: Vec<HoldRow>,
}

/// A version that an operator has excluded from installs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HoldRow {
    pub directory: PathBuf,
    /// `None` if every update is held.
    pub version: Option<String>,
    pub reason: String,
}

/// `updraft ticket`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketView {
    pub schema: Schema,
    pub ticket: String,
    /// The ticket's name. `None` for a guest ticket, which is not secret.
    pub name: Option<Label>,
    /// The repository's fingerprint, for people to compare with the seed's.
    pub fingerprint: String,
    pub repository: Digest,
    pub addresses: Vec<String>,
    /// There are addresses, and none of them is valid in other networks.
    pub private: bool,
}

/// `updraft revoke`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevokeView {
    pub schema: Schema,
    /// The revoked machines that this node knows of.
    pub machines: Vec<RevokedMachine>,
    pub tickets: Vec<ClosedTicket>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevokedMachine {
    pub peer_id: PeerId,
    pub name: Option<Label>,
}

/// A ticket with which no more machines can enrol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClosedTicket {
    pub name: Label,
    /// The replacement ticket, with the same limits. `None` if none is needed, or this node cannot create it.
    pub new_ticket: Option<String>,
}

/// `updraft token`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TokenView {
    pub schema: Schema,
    pub name: Label,
    pub token: String,
}

/// `updraft guests`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuestsView {
    pub schema: Schema,
    /// Everybody may fetch, without a ticket.
    pub admitted: bool,
}

/// `updraft publish`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishView {
    pub schema: Schema,
    pub product: Product,
    pub version: String,
    pub platform: Platform,
    pub channel: Channel,
    /// The stages of the rollout. `None` if all machines get the release now, or none yet.
    pub rollout: Option<String>,
    /// The path in the repository.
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
pub struct PatchRow {
    pub from: String,
    pub size_bytes: u64,
}

/// `updraft retire`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetireView {
    pub schema: Schema,
    pub product: Product,
    /// The retired versions, the oldest first.
    pub retired: Vec<String>,
    /// Expiry of the signature on the release list.
    pub expires_at: Option<UtcTime>,
    /// The version of the metadata that announces the change. `None` for a dry run.
    pub timestamp_version: Option<u64>,
}

/// `updraft root apply` and `updraft targets apply`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApplyView {
    pub schema: Schema,
    pub roles: Vec<AppliedRole>,
    pub root_version: u64,
    /// The version of the metadata that announces the change.
    pub timestamp_version: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedRole {
    pub role: RoleName,
    pub version: u64,
}
