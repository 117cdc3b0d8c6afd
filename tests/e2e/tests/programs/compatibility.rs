//! Backward compatibility with the recorded disk state, requests and responses of earlier versions
//! (`tests/compatibility/record`).

mod messages;

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::mem::discriminant;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use liblzma::read::XzDecoder;
use rusqlite::Connection;
use serde_json::Value;
use tar::Archive;
use tempfile::TempDir;
use updraft_api::views::StatusView;
use updraft_protocol::ticket::Ticket;
use updraft_tests::cluster::has_installed;
use updraft_tests::http;
use updraft_tests::process::{ChildProcess, plain, print_note, run_to_end, spawn, until, write};
use updraft_tests::self_update::until_status;

use crate::PROGRAM;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../compatibility");

/// The data directories of the recorded nodes.
const SEED: &str = "seed";
const MACHINE: &str = "kiosk-4";

/// A directory for each recorded version.
pub(super) fn recordings() -> Vec<PathBuf> {
    let entries = fs::read_dir(DIRECTORY).expect("readable").map(|entry| entry.expect("readable").path());
    let found: Vec<PathBuf> = entries.filter(|path| path.join("data.tar.xz").exists()).collect();
    assert!(!found.is_empty(), "nothing is recorded in {DIRECTORY}");
    found
}

/// The recorded nodes, in a directory of their own.
struct RecordedNodes {
    nodes: Vec<ChildProcess>,
    scratch: TempDir,
}

impl RecordedNodes {
    fn of(recording: &Path) -> Self {
        let data = File::open(recording.join("data.tar.xz")).expect("it was recorded");
        let scratch = tempfile::tempdir().expect("a temporary directory");
        Archive::new(XzDecoder::new(data)).unpack(scratch.path()).expect("a whole archive");
        Self { nodes: Vec::new(), scratch }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    fn database(&self, name: &str) -> Connection {
        Connection::open(self.path(name).join("state.db")).expect("a database")
    }

    /// Starts a node. The recorded install directories begin at its working directory.
    fn start(&mut self, name: &str, arguments: &[&str]) -> StatusView {
        let mut command = Command::new(PROGRAM.0);
        command.current_dir(self.scratch.path()).arg("--data-dir").arg(self.path(name)).args(arguments);
        command.args(["--listen", "/ip4/127.0.0.1/tcp/0"]);
        self.nodes.push(spawn(&mut command, name));
        until_status(&self.path(name), "the start", |status| !status.listen.is_empty())
    }

    /// Starts both nodes. The machine installs what was published while it was away. Returns the recorded ticket, with the
    /// address at which the seed is now.
    fn resume(&mut self) -> String {
        let seed = self.start(SEED, &["seed", "--http", "127.0.0.1:0"]);
        // The directory is a copy, and its signatures may have expired years ago.
        PROGRAM.json(&self.path(SEED), ["metadata", "trust"]);
        PROGRAM.json(&self.path(SEED), ["channel", "set", "editor", "--halt-min-reports", "17"]);
        let ticket = fs::read_to_string(self.path("ticket")).expect("it was recorded");
        let ticket = Ticket { addresses: seed.listen, ..ticket.parse().expect("a ticket") }.to_string();
        self.start(MACHINE, &["peer", "--join", &ticket]);
        until_status(&self.path(MACHINE), "the update", |status| has_installed(status, "1.1.0"));
        until("the report", || {
            let fleet = PROGRAM.json(&self.path(SEED), ["fleet"]);
            (fleet["states"]["current"] == 1).then_some(())
        });
        until("the last stage", || {
            let channels = PROGRAM.json(&self.path(SEED), ["channel", "show"]);
            (channels["channels"][0]["progress"]["last_known_good"] == "1.1.0").then_some(())
        });
        ticket
    }

    /// Ends the halt that follows the recorded rollback of the only machine. It would race with the next install.
    fn resume_halted_release(&self) {
        let is_halted =
            || PROGRAM.json(&self.path(MACHINE), ["channel", "show", "editor"])["channels"][0]["is_halted"] == true;
        until("the halt", || is_halted().then_some(()));
        PROGRAM.json(&self.path(SEED), ["channel", "resume", "editor", "1.1.0"]);
        until("the end of the halt", || (!is_halted()).then_some(()));
    }

    /// Replays a recorded request: a command, a call of the HTTP server, or a call of the local API.
    fn replay(&self, node: &str, request: &str, body: &Value) -> Value {
        let data_dir = self.path(node);
        let (method, path) = request.split_once(' ').expect("a method and a path");
        if method == "updraft" {
            return PROGRAM.json(&data_dir, path.split(' '));
        }
        if !path.starts_with("/v1/") {
            let status = PROGRAM.json(&data_dir, ["status"]);
            let answer = http::get(status["http"].as_str().expect("it has an HTTP server"), path, &[]);
            if path != "/metrics" {
                return answer.json();
            }
            // The names of the metrics, and their kinds.
            let text = answer.text();
            return text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
        }
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let head = format!("{method} {path} HTTP/1.1\r\nHost: updraft\r\nContent-Length: {}\r\n\r\n", body.len());
        let mut socket = UnixStream::connect(data_dir.join("control.sock")).expect("the node runs");
        socket.write_all(format!("{head}{body}").as_bytes()).expect("sent");
        let mut answer = String::new();
        socket.read_to_string(&mut answer).expect("an answer");
        let json = answer.split("\r\n\r\n").nth(1).unwrap_or_default();
        serde_json::from_str(json).unwrap_or_else(|error| panic!("{request}: {error}: {answer}"))
    }
}

impl Drop for RecordedNodes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                print_note(&format!("---- log of process {}\n{}", node.pid(), node.stderr()));
            }
        }
    }
}

/// Decides whether a single value has kept its meaning.
type IsKept = fn(&Value, &Value) -> bool;

/// The fields that `now` lacks, or that are not kept.
fn lost(path: &str, then: &Value, now: &Value, is_kept: IsKept) -> Vec<String> {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            let fields = then.iter().flat_map(|(key, then)| {
                let path = format!("{path}.{key}");
                now.get(key).map_or_else(|| vec![path.clone()], |now| lost(&path, then, now, is_kept))
            });
            fields.collect()
        }
        (Value::Array(then), Value::Array(now)) => {
            then.iter().zip(now).flat_map(|(then, now)| lost(path, then, now, is_kept)).collect()
        }
        _ if is_kept(then, now) => Vec::new(),
        _ => vec![format!("{path}: {now} in place of {then}")],
    }
}

#[test]
fn a_seed_and_a_machine_resume_where_they_stopped_and_respond_as_they_did() {
    for recording in recordings() {
        let mut site = RecordedNodes::of(&recording);
        let ticket = site.resume();
        let answers = fs::read_to_string(recording.join("answers.json")).expect("it was recorded");
        let answers: Vec<(String, String, Value, Value)> = serde_json::from_str(&answers).expect("JSON");
        for (node, request, body, then) in answers {
            if request == "POST /v1/unhold" {
                site.resume_halted_release();
            }
            let now = site.replay(&node, &request, &body);
            // A value that was unknown may be known now, and the other way round.
            let is_kept: IsKept =
                |then, now| then.is_null() || now.is_null() || discriminant(then) == discriminant(now);
            let lost = lost("", &then, &now, is_kept);
            assert!(lost.is_empty(), "{}: {node}: {request}: {lost:#?}", recording.display());
        }

        let tree = site.path("tree");
        write(&tree.join("good"), "1.2.0");
        let tree = plain(&tree);
        let publish = ["publish", tree, "--product", "editor", "--version", "1.2.0"];
        PROGRAM.run(&site.path(SEED), publish).succeeded();
        until_status(&site.path(MACHINE), "the next update", |status| has_installed(status, "1.2.0"));

        let directory = format!("editor={}", site.path("elsewhere").display());
        site.start("kiosk-5", &["peer", "--join", &ticket, "--subscribe", &directory]);
        until_status(&site.path("kiosk-5"), "a new machine", |status| has_installed(status, "1.2.0"));
    }
}

/// Additions that the next version may make to a database: tables, columns with a default, and fields.
const ADDED: &str = "
    CREATE TABLE later (name TEXT);
    ALTER TABLE facts ADD COLUMN later TEXT NOT NULL DEFAULT 'kept';
    UPDATE facts SET value = json_insert(value, '$.later', 1, '$.status.later', 1)
    WHERE key IN ('membership', 'traffic') OR substr(key, 1, 5) IN ('node ', 'journ', 'relea');
    PRAGMA user_version = 9;
";

#[test]
fn what_a_later_version_has_added_stays_and_disturbs_nobody() {
    for recording in recordings() {
        let mut site = RecordedNodes::of(&recording);
        for name in [SEED, MACHINE] {
            site.database(name).execute_batch(ADDED).expect("added");
        }
        let known = |site: &RecordedNodes| -> Vec<(String, String, String)> {
            let database = site.database(SEED);
            let query = "SELECT key, value ->> 'first_seen', later FROM facts WHERE key LIKE 'node %' ORDER BY key";
            let mut query = database.prepare(query).expect("valid");
            let rows = query.query_map([], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?))).expect("readable");
            rows.collect::<Result<_, _>>().expect("readable")
        };
        let before = known(&site);
        site.resume();
        assert_eq!(known(&site), before, "the seed knows its machines");
        let query = "SELECT later FROM facts WHERE key LIKE 'journal %'";
        let later: String = site.database(MACHINE).query_row(query, [], |row| row.get(0)).expect("readable");
        assert_eq!(later, "kept");
    }
}

#[test]
fn every_setting_means_what_it_meant() {
    for recording in recordings() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        fs::copy(recording.join("settings.toml"), scratch.path().join("updraft.toml")).expect("it was recorded");
        let now = PROGRAM.json(scratch.path(), ["config", "show"]);
        let now = now["values"].as_array().expect("the contract says so");
        let then = fs::read_to_string(recording.join("settings.json")).expect("it was recorded");
        for then in serde_json::from_str::<Vec<Value>>(&then).expect("JSON") {
            let now = now.iter().find(|now| now["key"] == then["key"]).unwrap_or(&Value::Null);
            let lost = lost("", &then, now, |then, now| then == now);
            assert!(lost.is_empty(), "{}: {lost:#?}", recording.display());
        }
    }
}

#[test]
#[ignore = "needs openapi-spec-validator"]
fn the_schemas_describe_what_was_recorded() {
    let clients = crate::clients::clients(&["validators/openapi_spec_validator"]);
    let mut command = Command::new("python3");
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/schemas.py")).args(recordings());
    run_to_end(command.env("PYTHONPATH", clients.join("validators")), "the validators").succeeded();
}
