//! Rate limits with real processes: a configured limit holds, and the status shows which limit applies and why.

use std::path::Path;
use std::time::Instant;

use serde_json::Value;
use tempfile::TempDir;
use updraft_api::views::StatusView;
use updraft_tests::process::{NodeProcess, until, write};
use updraft_tests::{http, noise};

use crate::PROGRAM;

/// Bytes of what is published: at [`CAP`] it takes some seconds.
const SIZE: usize = 4 << 20;
/// The limit, 1 MiB/s.
const CAP: u64 = 1 << 20;
/// More than a limit of 1 MiB/s lets through at once, including a last block that fitted only in part.
const BURST: u64 = 3 << 19;

fn scratch() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// A seed of the product `app`, with these lines in its configuration file and these flags.
fn seed(scratch: &Path, file: &str, flags: &[&str]) -> NodeProcess {
    let data_dir = scratch.join("seed");
    PROGRAM.run(&data_dir, ["init", "--product", "app"]).succeeded();
    write(&data_dir.join("updraft.toml"), file);
    NodeProcess::start(PROGRAM, &data_dir, ["seed", "--http", "127.0.0.1:0"].iter().chain(flags))
}

fn mirror(scratch: &Path, seed: &NodeProcess, flags: &[&str]) -> NodeProcess {
    let ticket = seed.ticket(&[]);
    let arguments = ["peer", "--join", &ticket, "--mirror", "app"];
    NodeProcess::start(PROGRAM, &scratch.join("mirror"), arguments.iter().chain(flags))
}

/// Publishes a file that no compression makes smaller.
fn publish(seed: &NodeProcess, scratch: &Path) {
    let path = scratch.join("noise.bin");
    write(&path, noise("limits", SIZE));
    seed.publish(&path, "1.0.0", &[]);
}

fn is_held(status: &StatusView) -> bool {
    status.subscriptions[0].installed.as_deref() == Some("1.0.0")
}

/// Publishes, and watches what leaves the seed until the mirror holds everything.
fn watch(seed: &NodeProcess, mirror: &NodeProcess, scratch: &Path) {
    let started = Instant::now();
    publish(seed, scratch);
    until("the release at the mirror", || {
        let bytes = seed.status().transfer.bytes_out;
        // Measured after the bytes were counted: what was moved by then may only be less.
        let elapsed_ms = u64::try_from(started.elapsed().as_millis()).expect("not that long");
        let most = BURST + CAP * elapsed_ms / 1_000;
        assert!(bytes <= most, "{bytes} bytes after {elapsed_ms} ms, where at most {most} may pass");
        is_held(&mirror.status()).then_some(())
    });
}

#[test]
fn a_limited_seed_stays_under_its_limit_and_says_which_and_why() {
    let scratch = scratch();
    let seed = seed(scratch.path(), "upload_limit = \"1MiB/s\"\negress_budget = 1.5\n", &[]);
    let mirror = mirror(scratch.path(), &seed, &[]);
    watch(&seed, &mirror, scratch.path());

    // A seed counts a block after it has left: the mirror may have the last one before that.
    seed.until("the count of every byte", |status| {
        status.artifacts.first().is_some_and(|sent| sent.bytes_sent_first == SIZE as u64)
    });
    let status = seed.json(["status"]);
    let upload = serde_json::json!({ "bytes_per_second": CAP, "why": "always", "until": null });
    assert_eq!(status["limits"]["upload"], upload, "{status}");
    assert_eq!(status["limits"]["download"]["bytes_per_second"], Value::Null, "{status}");
    assert_eq!(status["limits"]["egress_budget_percent"], 150, "{status}");
    let sent = &status["artifacts"][0];
    assert_eq!((&sent["product"], &sent["version"]), (&Value::from("app"), &Value::from("1.0.0")));
    assert_eq!(sent["bytes_sent_first"], SIZE, "every byte left once: {sent}");

    let seed_id = seed.status().peer_id;
    let mirror_id = mirror.status().peer_id;
    let received = &mirror.json(["status"])["artifacts"][0];
    assert_eq!(received["sources"][0], serde_json::json!({ "peer_id": seed_id, "bytes": SIZE }));
    assert!(mirror.status().transfer.bytes_overhead_in > 0);

    let numbers = until("numbers of the release", || {
        let numbers = http::get(&seed.http(), "/metrics", &[]).text();
        let line =
            format!("updraft_release_sent_bytes_total{{product=\"app\",version=\"1.0.0\",copy=\"first\"}} {SIZE}");
        numbers.lines().any(|found| found == line).then_some(numbers)
    });
    assert!(numbers.contains("updraft_limit_bytes_per_second{direction=\"upload\"} 1048576"), "{numbers}");
    assert!(!numbers.contains(&mirror_id) && !numbers.contains(&seed_id), "a peer is no label: {numbers}");
}

/// Requests the release as an app does.
fn download(seed: &str) -> http::TestResponse {
    let offer = http::get(seed, "/update?product=app&version=0.1.0", &[]).json();
    http::get(seed, offer["url"].as_str().expect("an offer"), &[])
}

#[test]
fn a_paused_seed_makes_http_clients_retry_later_and_still_serves_metadata() {
    let scratch = scratch();
    let seed = seed(scratch.path(), "upload_limit = \"0\"\n", &[]);
    publish(&seed, scratch.path());
    let answer = download(&seed.http());
    assert_eq!((answer.status, answer.header("retry-after")), (503, Some("60")), "{answer:?}");
    assert!(answer.text().contains("uploads are paused by the limits of this node"), "{answer:?}");
    assert_eq!(http::get(&seed.http(), "/metadata/timestamp.json", &[]).status, 200);
}

#[test]
fn a_paused_peer_fetches_nothing_and_says_so() {
    let scratch = scratch();
    let seed = seed(scratch.path(), "", &[]);
    let mirror = mirror(scratch.path(), &seed, &["--download-limit", "0"]);
    publish(&seed, scratch.path());
    let status = mirror.until("the reason", |status| {
        status.subscriptions[0].reason.as_deref().is_some_and(|reason| reason.contains("downloads are paused (always)"))
    });
    assert_eq!(status.transfer.bytes_in, 0, "{status:#?}");
    let doctor = mirror.json(["doctor"]).to_string();
    assert!(doctor.contains("the node receives nothing: always"), "{doctor}");
}

#[test]
fn a_pause_by_the_hour_does_not_hold_for_local_peers_where_it_is_so_chosen() {
    let scratch = scratch();
    let file = "lan_exempt = true\ntime_zone = \"UTC\"\n\n[[limit_windows]]\nfrom = \"00:00\"\nto = \"24:00\"\nupload = \"0\"\n";
    let seed = seed(scratch.path(), file, &[]);
    let mirror = mirror(scratch.path(), &seed, &[]);
    publish(&seed, scratch.path());
    mirror.until("the release at the mirror", is_held);
    let upload = serde_json::json!({ "bytes_per_second": 0, "why": "window 00:00-24:00 daily", "until": null });
    assert_eq!(seed.json(["status"])["limits"]["upload"], upload);
    assert_eq!(seed.json(["peers"])["peers"][0]["lan_exempt"], true);
    let shown = seed.run(["status"]).succeeded().stdout;
    assert!(shown.contains("upload paused (window 00:00-24:00 daily)"), "{shown}");
}
