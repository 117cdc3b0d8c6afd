//! A repository and the nodes on its directory.

use std::fs;
use std::process::Command;

use updraft_tests::process::{NodeProcess, seed};

use super::*;

#[test]
fn a_repository_is_made_once() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let before = versions(&data_dir);
    let key = fs::read(data_dir.join("keys/root.pem")).expect("readable");
    PROGRAM.run(&data_dir, ["init"]).failed(ERROR, "already belongs to repository");
    PROGRAM.run(&data_dir, ["init", "--product", "other"]).failed(ERROR, "already belongs to repository");
    assert_eq!(versions(&data_dir), before);
    assert!(fs::read(data_dir.join("keys/root.pem")).expect("readable") == key);
}

#[test]
fn a_ticket_names_the_same_addresses_whether_or_not_the_seed_runs() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let arguments = ["ticket", "--address", "/ip4/192.0.2.1/tcp/5000", "--address", "/dns4/example.org/tcp/1"];
    let stopped = PROGRAM.json(&data_dir, arguments);
    let running = NodeProcess::start(PROGRAM, &data_dir, ["seed", "--http", "off"]).json(arguments);
    assert_eq!(stopped, running);
    let addresses = running["addresses"].as_array().expect("a list");
    assert!(addresses.len() == 2 && addresses.iter().all(|a| a.as_str().is_some_and(|a| a.contains("/p2p/"))));
}

#[test]
fn a_ticket_with_only_private_addresses_says_so() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let private = ["--address", "/ip4/10.0.0.2/tcp/4880"];
    let public = ["--address", "/ip4/192.0.2.1/tcp/4880"];
    for (addresses, is_private) in [(&private[..], true), (&[private, public].concat()[..], false)] {
        let arguments = [&["ticket"][..], addresses].concat();
        assert_eq!(PROGRAM.json(&data_dir, &arguments)["private"], is_private);
        let told = PROGRAM.run(&data_dir, &arguments).succeeded().stderr;
        assert_eq!(told.contains("set `external`"), is_private, "{told}");
    }
}

#[test]
fn a_restored_copy_signs_nothing_until_the_operator_vouches_for_its_metadata() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let copy = scratch.path().join("copy");
    let tree = tree(scratch.path());
    let copied = Command::new("cp").arg("-a").args([&data_dir, &copy]).status().expect("cp");
    assert!(copied.success());
    publish(&copy, &tree, "1.0.0", &[]).failed(BLOCKED_BY_POLICY, "restored copy");
    PROGRAM.run(&copy, ["channel", "pause", "app"]).failed(BLOCKED_BY_POLICY, "updraft metadata trust");
    // The seed does not wait for peers: there are none.
    write(&copy.join("updraft.toml"), "adopt_wait_seconds = 0\n");
    let node = NodeProcess::start(PROGRAM, &copy, ["seed", "--http", "off"]);
    let warnings = node.status().warnings;
    assert!(warnings.iter().any(|warning| warning.contains("restored copy")), "{warnings:?}");
    let findings = node.run(["doctor"]).stdout;
    assert!(findings.contains("restored copy"), "{findings}");
    publish(&copy, &tree, "1.0.0", &[]).failed(BLOCKED_BY_POLICY, "restored copy");
    drop(node);
    PROGRAM.run(&copy, ["metadata", "trust"]).succeeded();
    PROGRAM.run(&copy, ["metadata", "trust"]).failed(NOTHING_TO_DO, "is trusted already");
    publish(&copy, &tree, "1.0.0", &[]).succeeded();
}

#[test]
fn a_terminated_node_exits_cleanly_and_restarts_with_the_same_identity() {
    let scratch = scratch();
    let mut node = seed(PROGRAM, scratch.path());
    let before = node.status().peer_id;
    node.terminate();
    PROGRAM.run(&node.data_dir, ["status"]).failed(NODE_UNREACHABLE, "control.sock");
    node.restart();
    assert_eq!(node.status().peer_id, before);
    node.kill();
    node.restart();
    assert_eq!(node.status().peer_id, before);
}
