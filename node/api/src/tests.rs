//! Checks the JSON in `docs/api.md` against the code.

use std::collections::BTreeSet;
use std::fs;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::channels::ChannelRequest;
use super::error::{ApiRejection, ErrorBody, ErrorCode};
use super::messages::{ApiRequest, ResponseLine};
use super::routes::ROUTES;
use super::views::PeersView;

mod schema;

/// The text below a heading of `docs/api.md`.
fn section(heading: &str) -> String {
    let text = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/api.md")).expect("readable");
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

fn json_block(heading: &str, number: usize) -> String {
    let section = section(heading);
    let block = section.split("```json\n").nth(number + 1).and_then(|rest| rest.split("\n```").next());
    block.unwrap_or_else(|| panic!("{heading} shows too little JSON")).to_owned()
}

/// Parses the JSON block with this number. Fails unless a node writes exactly this JSON.
fn shown<V: Serialize + DeserializeOwned>(heading: &str, number: usize) -> V {
    let block = json_block(heading, number);
    let view = serde_json::from_str(&block).unwrap_or_else(|error| panic!("{heading}: {error} in\n{block}"));
    let written = serde_json::to_string_pretty(&view).expect("serializable");
    assert!(written == block, "docs/api.md must show this under {heading}:\n{written}");
    view
}

#[test]
fn every_request_has_a_route() {
    let unknown = serde_json::from_str::<ApiRequest>(r#"{"-":{}}"#).expect_err("unknown").to_string();
    assert_eq!(expected_names(&unknown), ROUTES.iter().map(|(_, name)| *name).collect());
}

#[test]
fn the_documented_change_of_a_channel_is_a_request() {
    serde_json::from_str::<ChannelRequest>(&json_block("Changes of a channel", 0)).expect("a request");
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
