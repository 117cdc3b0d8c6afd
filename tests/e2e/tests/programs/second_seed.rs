//! A seed was restored from its backup, and then the old one is switched on again.

use std::process::Command;

use updraft_tests::cluster::head_version;
use updraft_tests::http;
use updraft_tests::process::{NodeProcess, run_to_end, until, write};

use crate::PROGRAM;

/// With a key of 32 such bytes, the seeds have a smaller peer id than the machine. So they open the sessions, and at
/// once. If the machine did, it would wait for seconds before it gives up an earlier session.
const SMALL_ID: &str = "4f";

#[test]
fn both_seeds_report_the_duplicate_identity_before_one_of_them_signs() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let data_dir = scratch.path().join("seed");
    let restored = scratch.path().join("restored");
    PROGRAM.run(&data_dir, ["init", "--product", "app"]).succeeded();
    write(&data_dir.join("node.key"), format!("{} -\n", SMALL_ID.repeat(32)));
    let start = ["seed", "--http", "off"];
    let mut old = NodeProcess::start(PROGRAM, &data_dir, start);
    let machine = ["peer", "--join", &old.ticket(&[]), "--mirror", "app"];
    let machine = NodeProcess::start(PROGRAM, &scratch.path().join("machine"), machine);
    // By then, the seed has stored the machine's address.
    machine.until("the head", |status| status.repository.head.is_some());
    let signed = head_version(&old.status());
    old.terminate();
    run_to_end(Command::new("cp").arg("-a").args([&data_dir, &restored]), "cp").succeeded();
    for (directory, name) in [(&data_dir, "attic"), (&restored, "office")] {
        write(&directory.join("updraft.toml"), format!("name = \"{name}\"\n"));
    }
    let new = NodeProcess::start(PROGRAM, &restored, start);
    old.restart();

    for (seed, other) in [(&old, "office"), (&new, "attic")] {
        let alarm = format!("another seed runs with the keys of this one: {other} at /ip4/127.0.0.1/tcp/");
        seed.until("word of the other one", |status| {
            status.second_seed.as_ref().is_some_and(|text| text.starts_with(&alarm))
        });
        let [status, doctor] = ["status", "doctor"].map(|command| seed.run([command]).failed(1, "").stdout);
        for said in [status, doctor, dashboard(seed)] {
            assert!(said.contains(&alarm), "{said}");
        }
        assert_eq!(head_version(&seed.status()), signed);
    }
}

/// The dashboard's list of things to do soon.
fn dashboard(node: &NodeProcess) -> String {
    let dashboard = PROGRAM.spawn(&node.data_dir, ["dashboard", "--port", "0"]);
    let url = until("the address", || dashboard.stdout().lines().next().map(str::to_owned));
    let (origin, code) = url.split_once("/#code=").expect("a code");
    let address = origin.trim_start_matches("http://");
    let login = http::post(address, "/login", ("Origin", origin), &format!(r#"{{"code":"{code}"}}"#)).json();
    http::get(address, "/doctor", &[("X-Updraft-Key", login["key"].as_str().expect("a key"))]).text()
}
