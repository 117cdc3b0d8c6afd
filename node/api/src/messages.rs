//! The lines of a streamed response.
//!
//! Scripts use this JSON, so names and units do not change. Responses may gain fields.

use serde::{Deserialize, Serialize};
use updraft_protocol::names::Product;
use updraft_protocol::time::UtcTime;

pub use super::error::ErrorBody;
pub use super::error::ErrorCode;
pub use crate::publish_request::PublishRequest;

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
        let path = std::path::PathBuf::from(OsStr::from_bytes(b"/\xff"));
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
