//! The requests of the local API, and the lines of a streamed response.
//!
//! Scripts use this JSON, so names and units do not change. A node rejects a request with an unknown field, because
//! handling half of a request may do harm. Responses may gain fields.

use std::path::PathBuf;

use clap::Args;
use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::names::{Channel, Platform, Product, optional_version_from_json, parse_version};
use updraft_protocol::time::UtcTime;

use super::channels::{ChannelChangeView, ChannelRequest, ChannelsView};
pub use super::error::ErrorBody;
pub use super::error::ErrorCode;
use super::fleet::{FleetRequest, FleetView};
use super::gc::GcView;
use super::members::{AdmitRequest, GuestsRequest, RevokeRequest, TicketChangeRequest, TicketRequest, TokenRequest};
use super::register::{AdmitView, MachineChange, MachineChangeView, TicketsView};
use super::results::{
    ApplyView, FetchView, GuestsView, HoldView, InstallView, PublishView, RetireView, RevokeView, TestAlarmView,
    TicketView, TokenView, VerifyView,
};
use super::views::{HistoryView, PeersView, ReleasesView, StatusView};
pub use crate::publish_request::PublishRequest;

/// The requests of the API. The comments go into `docs/schemas/openapi.json`; each ends with the response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ApiRequest {
    /// Queries the node's status. Returns `ApiResponse::Status`.
    Status {
        #[serde(default)]
        explain: bool,
    },
    /// Lists connected and banned peers. Returns `ApiResponse::Peers`.
    Peers {},
    /// Lists the known releases. Returns `ApiResponse::Releases`.
    Releases {
        #[serde(default)]
        product: Option<Product>,
    },
    /// Fetches and verifies an artifact without installing it. Returns `ApiResponse::Fetch`.
    Fetch {
        product: Product,
        /// The version to fetch. Defaults to the version that the node would install.
        #[serde(default, deserialize_with = "optional_version_from_json")]
        version: Option<Version>,
        /// The platform of the build to fetch. Defaults to the node's own platform.
        #[serde(default)]
        platform: Option<Platform>,
        /// Path to which the artifact is copied. The artifact also stays in the node's store.
        #[serde(default)]
        output: Option<PathBuf>,
    },
    /// Installs a release. Returns `ApiResponse::Install`.
    Install {
        product: Product,
        /// The version to install. Defaults to the version that the channel offers.
        #[serde(default, deserialize_with = "optional_version_from_json")]
        version: Option<Version>,
        /// Install without waiting for the staged rollout, maintenance windows, the pre-install hook or a turn in a
        /// rolling update. Whatever this flag says, an install request ends a quarantine, and a hold on the requested
        /// version.
        #[serde(default)]
        now: bool,
    },
    /// Rolls back to a release that is still on the disk. Returns `ApiResponse::Install`.
    Rollback {
        product: Product,
        /// The channel whose install is rolled back. Needed if the machine follows several channels of the product.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        channel: Option<Channel>,
        /// The version to roll back to. Defaults to the previous version.
        #[serde(default, deserialize_with = "optional_version_from_json")]
        to: Option<Version>,
        /// Put a hold on the version that is rolled back, so that it is not installed again.
        #[serde(default = "yes")]
        hold: bool,
        /// Accept a release that is yanked or below the security floor.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Blocks installs of one version, or of every update. Returns `ApiResponse::Hold`.
    Hold {
        product: Product,
        /// The version to hold. `None` blocks every update.
        #[serde(default, deserialize_with = "optional_version_from_json")]
        version: Option<Version>,
        /// The operator's reason for the hold, at most `MAX_REASON_BYTES` long.
        reason: String,
    },
    /// Removes the hold on one version, or all holds of a product. Returns `ApiResponse::Hold`.
    Unhold {
        product: Product,
        /// The version whose hold is removed. `None` removes all holds.
        #[serde(default, deserialize_with = "optional_version_from_json")]
        version: Option<Version>,
    },
    /// Queries the node's history. Returns `ApiResponse::History`.
    History {
        #[serde(default)]
        product: Option<Product>,
        /// Maximum number of entries. The newest come first.
        limit: u32,
        /// Only the entries that name an actor.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        audit: bool,
    },
    /// Streams events. With `follow`, the stream does not end. Returns `ApiResponse::Done`.
    Events {
        #[serde(default)]
        follow: bool,
        /// Start after the event with this number. None: start with the oldest that the node remembers.
        #[serde(default)]
        since: Option<u64>,
    },
    /// Creates a join ticket. Returns `ApiResponse::Ticket`.
    Ticket(TicketRequest),
    /// Lists the tickets and tokens. Only on a seed. Returns `ApiResponse::Tickets`.
    Tickets {
        /// The number of entries to skip, for pagination.
        #[serde(default)]
        offset: usize,
    },
    /// Changes the terms of a ticket. Only on a seed. Returns `ApiResponse::Tickets`.
    ChangeTicket(TicketChangeRequest),
    /// Admits refused machines, or lists them. Only on a seed. Returns `ApiResponse::Admit`.
    Admit(AdmitRequest),
    /// Renames, labels, holds or releases one machine, or lets it retry. Only on a seed. Returns
    /// `ApiResponse::MachineChange`.
    ChangeMachine {
        /// The machine: its peer id, the last characters of that id, or its name.
        node: String,
        change: MachineChange,
    },
    /// Revokes machines and tickets. Needs a seed, or a key of the role `members`. Returns `ApiResponse::Revoke`.
    Revoke(RevokeRequest),
    /// Creates a token. Only on a seed. Returns `ApiResponse::Token`.
    Token(TokenRequest),
    /// Sets whether everybody may fetch, without a ticket. Only on a seed. Returns `ApiResponse::Guests`.
    Guests(GuestsRequest),
    /// Lifts the ban of a peer. Returns `ApiResponse::Peers`.
    Unban { peer: String },
    /// Tells the node to trust its clock, even though signed metadata is dated later than the clock shows. Returns
    /// `ApiResponse::Status`.
    TrustClock {},
    /// Confirms to a seed that was restored from a backup that no newer metadata was signed since. Returns
    /// `ApiResponse::Status`.
    TrustMetadata {},
    /// Sends a test alarm to each `[[notify]]` target in the configuration. Returns `ApiResponse::TestAlarm`.
    TestAlarm {},
    /// Removes releases that are not needed. Returns `ApiResponse::Gc`.
    Gc {
        /// Only report what would be removed.
        #[serde(default)]
        dry_run: bool,
    },
    /// Verifies every file of an installed release. Returns `ApiResponse::Verify`.
    Verify { product: Product },
    /// Signs a release with the publisher's key and submits it to the seed. Works on any node. Returns
    /// `ApiResponse::Publish`.
    Publish(Box<PublishRequest>),
    /// Lists channel policies. Returns `ApiResponse::Channels`.
    Channels {
        #[serde(default)]
        product: Option<Product>,
        #[serde(default)]
        channel: Option<Channel>,
    },
    /// Changes a channel's policy. Only on a seed. Returns `ApiResponse::ChannelChange`.
    ChangeChannel(Box<ChannelRequest>),
    /// Removes old releases from a product's list, and signs the list for another year. Returns `ApiResponse::Retire`.
    Retire(RetireRequest),
    /// Queries the status that nodes have reported. Only on a seed. Returns `ApiResponse::Fleet`.
    Fleet(FleetRequest),
    /// Removes a node that no longer exists from the inventory. Only on a seed. Returns `ApiResponse::Fleet`.
    ForgetNode {
        /// The node to remove: its peer id, the last characters of that id, or its name.
        node: String,
    },
    /// Ends a machine's turn in a rolling update, so that others can install. Only on a seed. Returns
    /// `ApiResponse::Fleet`.
    EndTurn {
        /// The machine whose turn ends: its peer id, the last characters of that id, or its name.
        node: String,
    },
    /// Applies metadata that the holders of offline keys have signed. Only on a seed. Returns `ApiResponse::Apply`.
    Apply { path: PathBuf },
}

/// Maximum length of the reason that an operator gives for a hold, in bytes. Keeps status responses small.
pub const MAX_REASON_BYTES: usize = 512;

fn yes() -> bool {
    true
}

/// A request to retire releases. The field comments are the help of `updraft retire`.
#[derive(Debug, Clone, PartialEq, Eq, Args, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RetireRequest {
    /// The product
    #[arg(value_name = "PRODUCT")]
    pub product: Product,
    /// Retire only these versions
    #[arg(value_name = "VERSION", value_parser = parse_version, conflicts_with = "keep")]
    #[serde(default)]
    pub versions: Vec<Version>,
    /// Keep the newest N versions and those that a channel needs, and retire the rest [default: 20]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[serde(default)]
    pub keep: Option<u32>,
    /// Only show what would be removed
    #[arg(long)]
    #[serde(default)]
    pub dry_run: bool,
    /// The publisher's key, or a directory with it [default: the keys in the data directory]
    #[arg(long, visible_alias = "keys", value_name = "FILE|DIR")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
}

/// A line of a streamed response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ResponseLine<R> {
    Progress(RequestProgress),
    Event(EventView),
    /// The number of events that were lost, because the client reads too slowly.
    Dropped(u64),
    /// The node is still working on the request.
    Heartbeat {},
    /// The last line of a successful request.
    Result(R),
    /// The last line of a failed request.
    Error(ErrorBody),
}

/// Encodes a response as one line of JSON. Only a path that is not UTF-8 can make this fail.
pub(super) fn to_json(response: &impl Serialize) -> Result<Vec<u8>, ErrorBody> {
    let mut line = serde_json::to_vec(response).map_err(|error| {
        ErrorBody::new(ErrorCode::Error, format!("the response cannot be written as JSON: {error}"))
            .with_hint("use file names in UTF-8")
    })?;
    line.push(b'\n');
    Ok(line)
}

impl<R: Serialize> ResponseLine<R> {
    /// Encodes the line as JSON, with a line feed. If that fails, encodes the error instead.
    pub fn encode(&self) -> Vec<u8> {
        to_json(self).or_else(|error| to_json(&ResponseLine::<()>::Error(error))).unwrap_or_default()
    }
}

/// The response to a successful request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum ApiResponse {
    Status(Box<StatusView>),
    Peers(PeersView),
    Releases(ReleasesView),
    Fetch(FetchView),
    Install(InstallView),
    Hold(HoldView),
    History(HistoryView),
    Ticket(TicketView),
    Tickets(TicketsView),
    Admit(AdmitView),
    MachineChange(MachineChangeView),
    Revoke(RevokeView),
    Token(TokenView),
    Guests(GuestsView),
    Publish(PublishView),
    Apply(ApplyView),
    Gc(GcView),
    Verify(VerifyView),
    Channels(ChannelsView),
    ChannelChange(Box<ChannelChangeView>),
    Fleet(FleetView),
    Retire(RetireView),
    TestAlarm(TestAlarmView),
    /// The request succeeded and has no data to return.
    Done {},
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RequestProgress {
    pub phase: ProgressPhase,
    /// A description of what the node is doing or waiting for.
    pub text: Option<String>,
    /// Bytes completed in this phase.
    pub bytes_done: u64,
    pub bytes_total: Option<u64>,
    pub bytes_from_seed: u64,
    pub bytes_from_peers: u64,
    pub bytes_from_web_seeds: u64,
    /// Bytes that were already on the disk, and so were not fetched.
    pub bytes_reused: u64,
    pub rate_bytes_per_second: u64,
}

impl RequestProgress {
    /// Creates a progress report for local work, which causes no network traffic.
    pub fn local(phase: ProgressPhase, bytes_done: u64, bytes_total: Option<u64>) -> Self {
        Self {
            phase,
            text: None,
            bytes_done,
            bytes_total,
            bytes_from_seed: 0,
            bytes_from_peers: 0,
            bytes_from_web_seeds: 0,
            bytes_reused: 0,
            rate_bytes_per_second: 0,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ProgressPhase {
    Waiting,
    Packing,
    /// Making a binary patch from an earlier release.
    Patching,
    Signing,
    Fetching,
    Staging,
    /// Switching to the new release, and checking its health.
    Switching,
    Writing,
    Connecting,
    /// Submitting a release to the seed for acceptance.
    Pushing,
    Uploading,
    /// An unknown phase, sent by a node that is newer than this program.
    #[serde(other, rename = "working")]
    Other,
}

updraft_protocol::display_as_in_json!(ProgressPhase);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct EventView {
    /// Sequence number, which increases with each event, also across restarts.
    pub seq: u64,
    pub at: UtcTime,
    /// The kind of event, such as `head_verified` or `installed`.
    pub kind: String,
    pub product: Option<Product>,
    pub version: Option<String>,
    pub peer: Option<String>,
    /// The event as a sentence.
    pub text: String,
    /// Further values of the event. The keys depend on `kind`.
    pub fields: serde_json::Map<String, serde_json::Value>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::{GateVerdict, GateView, InstallState, SubscriptionView};

    #[test]
    fn a_response_that_json_cannot_carry_becomes_an_error() {
        use std::ffi::OsStr;
        use std::os::unix::ffi::OsStrExt as _;
        let path = PathBuf::from(OsStr::from_bytes(b"/\xff"));
        let line = String::from_utf8(ResponseLine::Result(path).encode()).expect("UTF-8");
        assert!(line.starts_with(r#"{"error":{"code":"error""#), "{line}");
    }

    #[test]
    fn kinds_that_a_newer_node_invents_do_not_break_an_older_client() {
        assert_eq!(serde_json::from_str::<ErrorCode>("\"on_fire\"").expect("decodes"), ErrorCode::Error);
        assert_eq!(serde_json::from_str::<ProgressPhase>("\"dreaming\"").expect("decodes"), ProgressPhase::Other);
        let gate = r#"{"gate":"moon","verdict":"asking","reason":"it is full","opens_at":null}"#;
        assert_eq!(serde_json::from_str::<GateView>(gate).expect("decodes").verdict, GateVerdict::Closed);
        let subscription = r#"{"product":"app","channel":"stable","platform":"any","directory":null,"installed":null,
            "offered":null,"state":"dreaming","reason":"why","progress":null}"#;
        let subscription: SubscriptionView = serde_json::from_str(subscription).expect("decodes");
        assert_eq!((subscription.state, subscription.reason.as_deref()), (InstallState::Idle, Some("why")));
    }
}
