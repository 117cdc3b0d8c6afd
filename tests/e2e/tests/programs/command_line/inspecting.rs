//! The output of read-only commands.

use std::path::{Path, PathBuf};

use updraft_tests::cluster::has_installed;
use updraft_tests::process::{ChildProcess, NodeProcess, installing_peer, seed, until, write};

use super::*;

#[test]
fn every_inspecting_command_prints_schema_1() {
    let scratch = scratch();
    let seed = seed(PROGRAM, scratch.path());
    let (peer, _) = installing_peer(PROGRAM, scratch.path(), "peer", &seed.ticket(&[]));
    publish(&seed.data_dir, &tree(scratch.path()), "1.0.0", &["--notes", plain(&notes(scratch.path()))]).succeeded();
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    for node in [&seed, &peer] {
        for arguments in [
            &["status"][..],
            &["status", "--explain"],
            &["peers"],
            &["releases"],
            &["releases", "app"],
            &["history"],
            &["history", "app", "-n", "1"],
            &["ticket"],
            &["config", "show"],
            &["config", "check"],
            &["fetch", "app"],
            &["fetch", "app@1.0.0"],
        ] {
            node.json(arguments);
            let human = node.run(arguments).succeeded();
            assert!(!human.stdout.is_empty() && !human.stdout.starts_with('{'), "{human:#?}");
        }
    }
    let status = peer.json(["status"]);
    for key in ["role", "peer_id", "listen", "connected_peers", "transfer", "warnings"] {
        assert!(!status[key].is_null(), "{key} is missing: {status}");
    }
    assert_eq!(status["subscriptions"][0]["installed"], "1.0.0");
    assert_eq!(status["subscriptions"][0]["state"], "committed");
    assert_eq!(peer.json(["releases"])["releases"][0]["notes"], "what is new\n");
    for (node, kind) in [(&seed, "published"), (&peer, "installed")] {
        until(kind, || node.json(["history"])["entries"].to_string().contains(kind).then_some(()));
    }
}

fn notes(scratch: &Path) -> PathBuf {
    let notes = scratch.join("notes");
    write(&notes, "what is new\n");
    notes
}

#[test]
fn a_follower_of_events_goes_on_after_the_node_was_restarted() {
    let scratch = scratch();
    let mut seed = seed(PROGRAM, scratch.path());
    let mut follower = PROGRAM.spawn(&seed.data_dir, ["events", "-f", "--json"]);
    let published = |follower: &ChildProcess, version: &str| {
        until(version, || follower.stdout().contains(&format!(r#""version":"{version}""#)).then_some(()));
    };
    publish(&seed.data_dir, &tree(scratch.path()), "1.0.0", &[]).succeeded();
    published(&follower, "1.0.0");
    seed.terminate();
    until("a word about the restart", || follower.stderr().contains("waiting for the node").then_some(()));
    seed.restart();
    publish(&seed.data_dir, &tree(scratch.path()), "1.0.1", &[]).succeeded();
    published(&follower, "1.0.1");
    assert!(follower.ended().is_none());
}

#[test]
fn a_setting_without_effect_is_reported_and_a_seeds_directory_is_shown_as_one() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    write(&data_dir.join("updraft.toml"), "cache_limit = \"1GiB\"\n");
    for command in [&["config", "show"][..], &["config", "check"], &["doctor"]] {
        let ended = PROGRAM.run(&data_dir, command);
        let said = format!("{}{}", ended.stdout, ended.stderr);
        assert!(said.contains("cache_limit has no effect: a seed keeps every release"), "{ended:#?}");
    }
    let shown = PROGRAM.run(&data_dir, ["config", "show"]).succeeded().stdout;
    assert!(shown.contains("role = \"seed\"  # default"), "{shown}");
}

#[test]
fn the_doctor_says_of_a_peer_that_reached_nobody_that_it_has_joined() {
    let scratch = scratch();
    let ticket = PROGRAM.json(&repository(scratch.path()), ["ticket", "--address", "/ip4/127.0.0.1/tcp/1"]);
    let ticket = ticket["ticket"].as_str().expect("the contract says so");
    let peer = NodeProcess::start(PROGRAM, &scratch.path().join("peer"), ["peer", "--join", ticket]);
    let findings = peer.run(["doctor"]).stdout;
    assert!(findings.contains("has not reached a peer of it yet"), "{findings}");
    assert!(!findings.contains("holds no repository"), "{findings}");
}
