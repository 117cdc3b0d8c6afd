//! Fetching, installing and rolling back.

use std::fs;
use std::path::Path;

use updraft_tests::process::{NodeProcess, seed, until, write};

use super::*;

#[test]
fn an_artifact_is_fetched_into_a_file_without_being_installed() {
    let scratch = scratch();
    let seed = seed(PROGRAM, scratch.path());
    let file = scratch.path().join("app.bin");
    write(&file, "artifact".repeat(100_000));
    publish(&seed.data_dir, &file, "1.0.0", &[]).succeeded();
    let data_dir = scratch.path().join("peer");
    let peer = NodeProcess::start(PROGRAM, &data_dir, ["peer", "--join", &seed.ticket(&[])]);
    let output = scratch.path().join("fetched");
    peer.until("the head", |status| status.repository.head.is_some());
    let answer = peer.json(["fetch", "app", "--output", plain(&output)]);
    assert_eq!(answer["path"], plain(&output));
    assert!(fs::read(&output).expect("written") == fs::read(&file).expect("readable"));
    let ended = peer.run(["fetch", "app@9.9.9"]).failed(ERROR, "9.9.9");
    assert!(ended.stderr.contains("updraft releases"), "{ended:#?}");
    peer.run(["fetch", "app", "--output", "/nonexistent/directory/file"]).failed(ERROR, "/nonexistent");
}

fn corrupt(held: &Path) {
    let mut bytes = fs::read(held).expect("readable");
    bytes[400_000] ^= 1;
    fs::write(held, bytes).expect("writable");
}

#[test]
fn an_artifact_that_is_corrupt_on_disk_is_not_handed_out() {
    let scratch = scratch();
    let seed = seed(PROGRAM, scratch.path());
    let file = scratch.path().join("app.bin");
    write(&file, "artifact".repeat(100_000));
    publish(&seed.data_dir, &file, "1.0.0", &[]).succeeded();
    let held = seed.json(["fetch", "app"]);
    corrupt(Path::new(held["path"].as_str().expect("a path")));
    let output = scratch.path().join("fetched");
    seed.run(["fetch", "app", "--output", plain(&output)]).failed(VERIFICATION_FAILED, "damaged");
    assert!(!output.exists());
}

#[test]
fn a_peer_reports_the_end_of_a_requested_fetch_and_goes_on_serving() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let file = scratch.path().join("app.bin");
    write(&file, "artifact".repeat(500_000));
    publish(&data_dir, &file, "1.0.0", &[]).succeeded();
    let mut seed = NodeProcess::start(PROGRAM, &data_dir, ["seed", "--http", "off"]);
    let ticket = scratch.path().join("ticket");
    write(&ticket, format!("{}\n", seed.ticket(&[])));
    let out = scratch.path().join("out");
    let done = scratch.path().join("done");
    let wish = format!("app={}", plain(&out));
    let arguments = ["peer", "--join", plain(&ticket), "--fetch", &wish, "--done-file", plain(&done)];
    let first = NodeProcess::start(PROGRAM, &scratch.path().join("first"), arguments);
    until("the done file", || done.exists().then_some(()));
    let second = NodeProcess::start(PROGRAM, &scratch.path().join("second"), ["peer", "--join", plain(&ticket)]);
    second.until("both", |status| status.connected_peers == 2 && status.repository.head.is_some());
    seed.terminate();
    let copy = scratch.path().join("copy");
    second.run(["fetch", "app", "--output", plain(&copy)]).succeeded();
    for written in [out, copy] {
        assert!(fs::read(written).expect("written") == fs::read(&file).expect("readable"));
    }
    first.until("the bytes that the second had from it", |status| status.transfer.bytes_out > 0);
}
