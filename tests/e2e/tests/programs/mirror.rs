//! `updraft mirror` as an operator runs it, and the clients that read the copy.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use updraft_test_support::small_disk::{SmallDisk, fill};
use updraft_tests::http;
use updraft_tests::noise;
use updraft_tests::process::{NodeProcess, installing_peer, plain, seed, spawn, until, write};

use super::interop::{downloaded, read_with_python_tuf};
use crate::PROGRAM;

const TIMESTAMP: &str = "metadata/timestamp.json";

/// Publishes bytes that depend on the version. Returns the target path.
fn publish(seed: &NodeProcess, scratch: &Path, version: &str, length: usize) -> String {
    let file = scratch.join("app.bin");
    write(&file, noise(version, length));
    let published = seed.publish(&file, version, &[]);
    published["target"].as_str().expect("the contract says so").to_owned()
}

#[test]
fn an_air_gapped_machine_installs_from_a_stick_and_updates_from_the_next_copy() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed(PROGRAM, scratch.path());
    let stick = scratch.path().join("my stick");
    publish(&seed, scratch.path(), "1.0.0", 100_000);
    // A ticket that is there already stays. No node listens at the only address of this one.
    write(&stick.join("ticket"), seed.ticket(&["/ip4/127.0.0.1/tcp/1".to_owned()]));
    let copy = || seed.json(["mirror", plain(&stick), "--plain"]);
    assert_eq!(copy()["encrypted"], false);
    let (peer, install_dir) = installing_peer(PROGRAM, scratch.path(), "kiosk", plain(&stick));
    let has = |version: &'static str| {
        peer.until(version, |status| status.subscriptions[0].installed.as_deref() == Some(version))
    };
    let first = has("1.0.0");
    assert_eq!((first.connected_peers, first.transfer.bytes_from_web_seeds), (0, 100_000), "{first:#?}");
    assert_eq!(first.web_seeds[0].url, format!("{}/", stick.display()));
    publish(&seed, scratch.path(), "1.1.0", 100_000);
    copy();
    // The node would poll by itself within a minute.
    peer.run(["install", "app"]);
    has("1.1.0");
    assert_eq!(fs::read(install_dir.join("current/app.bin")).expect("installed"), noise("1.1.0", 100_000));
}

#[test]
fn a_first_copy_for_air_gapped_machines_gets_a_ticket() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed(PROGRAM, scratch.path());
    let stick = scratch.path().join("stick");
    fs::create_dir(&stick).expect("writable");
    seed.run(["mirror", plain(&stick)]).succeeded();
    assert!(!stick.join("ticket").exists(), "web servers get none");
    seed.run(["mirror", plain(&stick), "--plain"]).succeeded();
    assert_eq!(fs::read_to_string(stick.join("ticket")).expect("made"), format!("{}\n", seed.ticket(&[])));
    seed.run(["mirror", plain(&stick)]).failed(2, "--plain");
    let node = scratch.path().join("node");
    write(&node.join("node.key"), "a key");
    seed.run(["mirror", plain(&node), "--plain"]).failed(2, "data directory");
    let missing = scratch.path().join("missing");
    seed.run(["mirror", plain(&missing)]).failed(1, "no such file");
    assert!(!missing.exists(), "a stick that is not mounted is no place on this disk");
    PROGRAM.run(&scratch.path().join("nobody"), ["mirror", plain(&stick), "--plain"]).failed(8, "nobody");
}

#[test]
fn a_machine_uses_a_damaged_stick_again_once_it_is_mended() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed(PROGRAM, scratch.path());
    let stick = scratch.path().join("stick");
    let target = publish(&seed, scratch.path(), "1.0.0", 100_000);
    write(&stick.join("ticket"), seed.ticket(&["/ip4/127.0.0.1/tcp/1".to_owned()]));
    seed.run(["mirror", plain(&stick), "--plain"]).succeeded();
    let place = stick.join("targets").join(target);
    let mut files =
        fs::read_dir(place.parent().expect("a directory")).expect("copied").map(|file| file.expect("copied"));
    let is_release = |file: &fs::DirEntry| file.file_name().to_string_lossy().ends_with(".app.bin");
    let release = files.find(is_release).expect("copied").path();
    let right = fs::read(&release).expect("copied");
    write(&release, vec![0; right.len()]);
    let (peer, _) = installing_peer(PROGRAM, scratch.path(), "kiosk", plain(&stick));
    let is_found = |error: &String| error.contains("not what was signed");
    peer.until("the damage", |status| status.web_seeds[0].error.as_ref().is_some_and(is_found));
    write(&release, right);
    peer.run(["install", "app"]).succeeded();
}

#[test]
#[ignore = "needs python-tuf"]
fn python_tuf_reads_a_copy_whenever_the_command_was_killed() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed(PROGRAM, scratch.path());
    let web = scratch.path().join("web");
    let root = scratch.path().join("root.json");
    let memory = scratch.path().join("tuf client");
    write(&root, http::get(&seed.http(), "/metadata/1.root.json", &[]).body);
    fs::create_dir(&web).expect("writable");
    publish(&seed, scratch.path(), "1.0.0", 1_000);
    let copy = ["mirror", plain(&web), "--plain"];
    seed.run(copy).succeeded();
    let mut command = Command::new("python3");
    command.args(["-u", "-m", "http.server", "0", "--bind", "127.0.0.1", "--directory", plain(&web)]);
    let server = spawn(&mut command, "a web server");
    let url = until("the address of the web server", || {
        let said = server.stdout();
        let (_, rest) = said.split_once("(http://")?;
        Some(format!("http://{}", rest.split_once("/)")?.0))
    });
    let channel = "channels/app/stable.json";
    // Returns whether the copy has this release, which is the newest.
    let reads = |version: &str, target: &str| {
        let answer = read_with_python_tuf(&url, &root, &memory, &[channel, target]);
        let policy: Value = serde_json::from_slice(&downloaded(&answer, channel)).expect("JSON");
        let is_there = policy["version"] == version;
        assert_eq!(is_there, !answer["targets"][target].is_null(), "{answer}");
        assert!(!is_there || downloaded(&answer, target) == noise(version, 2 << 20));
        is_there
    };
    for number in 1..=5_u64 {
        let version = format!("1.{number}.0");
        let target = publish(&seed, scratch.path(), &version, 2 << 20);
        let mut running = PROGRAM.spawn(&seed.data_dir, copy);
        // Each time at another moment. What is true after it must be true at any.
        std::thread::sleep(Duration::from_millis(12 * number));
        running.kill();
        reads(&version, &target);
    }
    let target = publish(&seed, scratch.path(), "2.0.0", 2 << 20);
    seed.run(copy).succeeded();
    assert!(reads("2.0.0", &target));
}

#[test]
#[ignore = "needs root, to mount"]
fn a_full_stick_keeps_its_copy_and_takes_the_next_one_when_there_is_space() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let disk = SmallDisk::mount(&scratch.path().join("stick"), 16);
    let seed = seed(PROGRAM, scratch.path());
    publish(&seed, scratch.path(), "1.0.0", 2 << 20);
    let copy = || seed.run(["mirror", plain(disk.path())]);
    copy().succeeded();
    let timestamp = || fs::read(disk.path().join(TIMESTAMP)).expect("a copy");
    let first = timestamp();
    let films = disk.path().join("films");
    fill(&films, u64::MAX);
    publish(&seed, scratch.path(), "1.1.0", 2 << 20);
    copy().failed(1, "the disk is full");
    assert_eq!(timestamp(), first);
    fs::remove_file(films).expect("our own");
    copy().succeeded();
    assert_ne!(timestamp(), first);
}

#[test]
fn a_copy_that_is_watched_follows_the_repository_and_nobody_else_writes_there() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed(PROGRAM, scratch.path());
    let web = scratch.path().join("web");
    fs::create_dir(&web).expect("writable");
    let _running = PROGRAM.spawn(&seed.data_dir, ["mirror", plain(&web), "--watch"]);
    let timestamp = || fs::read(web.join(TIMESTAMP)).ok();
    let first = until("the first copy", timestamp);
    publish(&seed, scratch.path(), "1.0.0", 1_000);
    until("the release", || timestamp().filter(|newest| *newest != first));
    assert!(web.join("sealed/releases/app/1.0.0/any").is_dir());
    seed.run(["mirror", plain(&web)]).failed(1, "another `updraft mirror`");
}
