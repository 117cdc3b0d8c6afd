//! Products that the seed assigns to machines, on which nobody does anything.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use updraft_tests::cluster::has_installed;
use updraft_tests::process::{NodeProcess, plain, seed, until, write};

use crate::PROGRAM;

/// A seed that has published 1.0.0 of these products.
fn seed_with(scratch: &Path, products: &[&str]) -> NodeProcess {
    let seed = seed(PROGRAM, scratch);
    let tree = scratch.join("tree");
    for product in products {
        write(&tree.join("program"), product);
        seed.run(["publish", plain(&tree), "--product", product, "--version", "1.0.0"]).succeeded();
    }
    seed
}

#[test]
fn a_machine_installs_what_is_assigned_to_its_label_and_keeps_what_was_written_when_that_ends() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed_with(scratch.path(), &["app", "tool"]);
    let warned = seed.run(["assign", "app", "--to", "site=berlin"]).succeeded();
    assert!(warned.stderr.contains("no machine that this seed knows has the label site=berlin"), "{warned:#?}");

    let data_dir = scratch.path().join("peer");
    let apps = scratch.path().join("apps");
    let settings =
        format!("labels = {{ site = \"berlin\" }}\n[assigned]\ndirectory = \"{}/{{product}}\"\n", apps.display());
    write(&data_dir.join("updraft.toml"), settings);
    let mut peer = NodeProcess::start(PROGRAM, &data_dir, ["peer", "--join", &seed.ticket(&[])]);
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    write(&apps.join("app/current/notes"), "mine");

    // Whatever was installed before a restart is known after it.
    peer.kill();
    peer.restart();
    peer.until("1.0.0 again", |status| has_installed(status, "1.0.0"));
    peer.kill();
    // The machine gets another name.
    seed.run(["assign", "tool", "--to", "site=berlin", "--instead-of", "app"]).succeeded();
    peer.restart();
    until("the end of the old one in the history", || {
        let history = peer.json(["history", "app"]);
        let last = &history["entries"][0];
        (last["kind"] == "removed" && last["text"].as_str()?.contains("app/kept")).then_some(())
    });
    assert!(!apps.join("app/current").exists() && !apps.join("app/releases").exists());
    let kept = fs::read_dir(apps.join("app/kept")).expect("it stays").next().expect("one release").expect("readable");
    assert_eq!(fs::read_to_string(kept.path().join("notes")).expect("it stays"), "mine");
    peer.until("the new one", |status| has_installed(status, "1.0.0"));
    assert!(apps.join("tool/current/program").exists());

    for product in ["app", "tool"] {
        seed.run(["unassign", product, "--from", "site=berlin"]).succeeded();
    }
    peer.until("nothing", |status| status.subscriptions.is_empty());
    until("a fleet that does not list them any more", || {
        let fleet = seed.json(["fleet"]);
        fleet["nodes"][0]["products"].as_array()?.is_empty().then_some(())
    });
}

#[test]
fn a_product_that_the_database_has_forgotten_is_removed_but_not_a_copy_of_it() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed_with(scratch.path(), &["app"]);
    seed.run(["assign", "app", "--all"]).succeeded();
    let apps = scratch.path().join("apps");
    let start = |name: &str| {
        let data_dir = scratch.path().join(name);
        write(&data_dir.join("updraft.toml"), format!("[assigned]\ndirectory = \"{}/{{product}}\"\n", apps.display()));
        NodeProcess::start(PROGRAM, &data_dir, ["peer", "--join", &seed.ticket(&[])])
    };
    let mut peer = start("lost");
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    peer.kill();
    let copied = std::process::Command::new("cp").arg("-a").args([apps.join("app"), apps.join("backup")]).status();
    assert!(copied.expect("cp runs").success());
    seed.run(["unassign", "app", "--all"]).succeeded();

    let _peer = start("new");
    until("the removal", || (!apps.join("app/current").exists()).then_some(()));
    assert!(apps.join("backup/current/program").exists());
}

#[test]
fn the_seed_sees_why_a_machine_does_not_take_what_is_assigned_to_it() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed_with(scratch.path(), &["app", "tool", "updraft"]);
    let assigned_to = |product: &str| seed.json(["channel", "show", product])["channels"][0]["assigned_to"].clone();
    // Updraft itself is for all machines from its first release on.
    assert_eq!((assigned_to("tool"), assigned_to("updraft")), (Value::Null, json!(["all"])));
    seed.run(["assign", "tool", "--all"]).succeeded();
    let peer = ["peer", "--join", &seed.ticket(&[]), "--mirror", "app"];
    let _peer = NodeProcess::start(PROGRAM, &scratch.path().join("peer"), peer);
    until("the reason", || {
        let fleet = seed.json(["fleet", "--why", "--product", "tool"]);
        let blocked = &fleet["nodes"][0]["products"][0];
        let is_told = blocked["reason"].as_str()?.contains("has no [assigned]");
        (is_told && blocked["state"] == "blocked" && blocked["opened_by"] == "machine").then_some(())
    });
}
