//! Checks `docs/api.md` against the code: every route and field is documented, and its JSON is exactly what a node
//! writes.

use std::collections::BTreeSet;
use std::fs;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::channels::{ChannelChangeView, ChannelRequest, ChannelsView};
use super::error::{ApiRejection, ErrorBody, ErrorCode};
use super::fleet::FleetView;
use super::gc::GcView;
use super::messages::{ApiRequest, ResponseLine};
use super::results::{
    ApplyView, FetchView, GuestsView, HoldView, InstallView, PublishView, RetireView, RevokeView, TestAlarmView,
    TicketView, TokenView, VerifyView,
};
use super::routes::{ROUTES, decode};
use super::views::{EquivocationView, GateView, HistoryView, PeersView, ReleasesView, StatusView};
use crate::engine::publish::policy::ChannelChange;

/// The text below a heading of `docs/api.md`.
fn section(heading: &str) -> String {
    let text = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/api.md")).expect("readable");
    let mut sections = text.split("\n#").filter_map(|section| section.trim_start_matches('#').split_once('\n'));
    let (_, section) =
        sections.find(|(title, _)| title.trim() == heading).unwrap_or_else(|| panic!("docs/api.md lacks {heading}"));
    section.to_owned()
}

/// The first columns of the tables of a section, without their headings.
fn first_column(section: &str) -> impl Iterator<Item = &str> {
    section.lines().filter_map(|line| line.strip_prefix("| ")?.split('`').nth(1))
}

/// The names that serde expected where it found an unknown one: it puts them in backquotes, the unknown one first.
fn expected_names(error: &str) -> BTreeSet<&str> {
    error.split('`').skip(3).step_by(2).collect()
}

/// Parses the JSON block with this number. Fails unless a node writes exactly this JSON.
fn shown<V: Serialize + DeserializeOwned>(heading: &str, number: usize) -> V {
    let section = section(heading);
    let block = section.split("```json\n").nth(number + 1).and_then(|rest| rest.split("\n```").next());
    let block = block.unwrap_or_else(|| panic!("{heading} shows too little JSON"));
    let view = serde_json::from_str(block).unwrap_or_else(|error| panic!("{heading}: {error} in\n{block}"));
    let written = serde_json::to_string_pretty(&view).expect("serializable");
    assert!(written == block, "docs/api.md must show this under {heading}:\n{written}");
    view
}

/// A status with something in every field but one that would be an alarm.
pub(crate) fn sample_status() -> StatusView {
    shown("GET /v1/status", 0)
}

pub(crate) fn sample_equivocation() -> EquivocationView {
    shown("GET /v1/status", 2)
}

pub(crate) fn sample_fleet() -> FleetView {
    shown("GET /v1/fleet", 0)
}

pub(crate) fn sample_revocation() -> RevokeView {
    shown("POST /v1/revoke", 0)
}

#[test]
fn responses_are_documented_as_they_are() {
    sample_status();
    shown::<Vec<GateView>>("GET /v1/status", 1);
    sample_equivocation();
    shown::<super::failover::FailoverView>("GET /v1/status", 3);
    shown::<PeersView>("GET /v1/peers", 0);
    shown::<ReleasesView>("GET /v1/releases", 0);
    shown::<ChannelsView>("GET /v1/channels", 0);
    shown::<HistoryView>("GET /v1/history", 0);
    sample_fleet();
    shown::<FetchView>("POST /v1/fetch", 0);
    shown::<InstallView>("POST /v1/install", 0);
    shown::<HoldView>("POST /v1/hold", 0);
    shown::<VerifyView>("POST /v1/verify", 0);
    shown::<TestAlarmView>("POST /v1/test_alarm", 0);
    shown::<GcView>("POST /v1/gc", 0);
    shown::<TicketView>("POST /v1/ticket", 0);
    sample_revocation();
    shown::<TokenView>("POST /v1/token", 0);
    shown::<GuestsView>("POST /v1/guests", 0);
    shown::<PublishView>("POST /v1/publish", 0);
    shown::<ChannelChangeView>("POST /v1/change_channel", 0);
    shown::<RetireView>("POST /v1/retire", 0);
    shown::<ApplyView>("POST /v1/apply", 0);
}

#[test]
fn every_route_and_field_is_documented() {
    let unknown = serde_json::from_str::<ApiRequest>(r#"{"-":{}}"#).expect_err("unknown").to_string();
    assert_eq!(expected_names(&unknown), ROUTES.iter().map(|(_, name)| *name).collect());
    for (method, name) in ROUTES {
        let heading = format!("{method} /v1/{name}");
        let section = section(&heading);
        assert!(section.contains("Answer:"), "{heading} does not show its answer");
        let query = if method == "GET" { "?-=" } else { "" };
        let unknown = decode(method, &format!("/v1/{name}{query}"), br#"{"-":0}"#).expect_err("unknown").error.message;
        assert_eq!(first_column(&section).collect::<BTreeSet<_>>(), expected_names(&unknown), "{heading}");
    }
}

#[test]
fn changes_of_a_channel_are_documented_as_they_are() {
    let heading = "Changes of a channel";
    shown::<ChannelRequest>(heading, 0);
    let unknown = serde_json::from_str::<ChannelChange>(r#"{"-":{}}"#).expect_err("unknown").to_string();
    let section = section(heading);
    let names = first_column(&section).filter_map(|change| change.split('"').nth(1));
    assert_eq!(names.collect::<BTreeSet<_>>(), expected_names(&unknown));
    for change in first_column(&section).filter(|change| !change.contains("...")) {
        let read: ChannelChange = serde_json::from_str(change).expect("a change");
        assert_eq!(serde_json::to_string(&read).expect("serializable"), change);
    }
}

#[test]
fn lines_are_documented_as_they_are() {
    let heading = "Progress and events";
    let lines: [ResponseLine<Value>; 6] = [
        ResponseLine::Progress(shown(heading, 0)),
        ResponseLine::Event(shown(heading, 1)),
        ResponseLine::Dropped(7),
        ResponseLine::Heartbeat {},
        ResponseLine::Result(Value::Null),
        shown("Answers", 0),
    ];
    let section = section(heading);
    for (line, form) in lines.iter().zip(first_column(&section)) {
        let written = serde_json::to_string(line).expect("serializable");
        let beginning = form.split("{...").next().expect("the first part");
        assert!(written.starts_with(beginning), "{written} is not {form}");
    }
}

#[test]
fn error_codes_are_documented_with_their_status() {
    let section = section("Answers");
    for row in section.lines().filter(|line| line.starts_with("| `")) {
        let word = row.split('`').nth(1).expect("a code");
        let code: ErrorCode = serde_json::from_str(&format!("\"{word}\"")).expect("a code");
        let status = ApiRejection::from(ErrorBody::new(code, "")).status;
        assert!(row.contains(status.as_str()), "{row}: {status}");
    }
}

#[test]
fn another_schema_is_refused_with_a_reason() {
    let error = serde_json::from_str::<PeersView>(r#"{"schema":2,"peers":[]}"#).expect_err("unknown contract");
    assert!(error.to_string().contains("schema 2"), "{error}");
}
