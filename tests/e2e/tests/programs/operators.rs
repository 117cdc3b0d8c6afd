//! Operators on other machines: their tickets, and `--join`.

use serde_json::{Value, json};
use updraft_tests::process::{installing_peer, plain, seed, until, write};

use crate::{BLOCKED_BY_POLICY, ERROR, PROGRAM};

#[test]
fn an_operator_sees_and_changes_only_the_products_of_his_ticket() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed(PROGRAM, scratch.path());
    let build = scratch.path().join("build");
    write(&build, "1");
    seed.publish(&build, "1.0.0", &[]);
    seed.run(["publish", plain(&build), "--product", "secret", "--version", "1.0.0"]).succeeded();
    let _machine = installing_peer(PROGRAM, scratch.path(), "machine", &seed.ticket(&[]));
    let ticket = |name: &str, more: &[&str]| seed.run([&["ticket", "--name", name], more].concat()).succeeded().stdout;
    let watcher = ticket("ci", &["--may", "watch"]);
    let limited = ticket("ops", &["--may", "rollout", "--only", "app"]);
    let laptop = scratch.path().join("laptop");
    let remote =
        |ticket: &str, words: &[&str]| PROGRAM.run(&laptop, [words, &["--json", "--join", ticket.trim()]].concat());

    assert_eq!(remote(&watcher, &["channel", "wait", "app", "1.0.0"]).succeeded().json()["succeeded"], 1);
    assert!(remote(&watcher, &["channel", "show"]).succeeded().stdout.contains("secret"));
    for query in [&["channel", "show"][..], &["history"], &["fleet"]] {
        let shown = remote(&limited, query).succeeded().stdout;
        assert!(shown.contains("\"app\"") && !shown.contains("secret"), "{shown}");
    }
    assert_eq!(
        remote(&watcher, &["fleet"]).json()["nodes"].as_array().map(Vec::len),
        Some(1),
        "operators are no machines"
    );

    let plain_ticket = seed.ticket(&[]);
    for (ticket, product) in [(&watcher, "app"), (&limited, "secret"), (&plain_ticket, "app")] {
        assert_eq!(remote(ticket, &["channel", "pause", product]).code, Some(BLOCKED_BY_POLICY));
    }
    remote(&limited, &["channel", "pause", "app"]).succeeded();
    let by: Value = until("the audit trail", || {
        let history = seed.json(["history", "--audit"]);
        Some(history["entries"].as_array()?.iter().find(|entry| entry["kind"] == "channel_changed")?["by"].clone())
    });
    assert_eq!(by, json!({"ticket": "ops"}));

    seed.run(["revoke", "--ticket", "ops"]).succeeded();
    assert_eq!(remote(&limited, &["channel", "resume", "app"]).code, Some(ERROR));
    let listed = seed.json(["ticket", "--list"]);
    let states = listed["tickets"].as_array().into_iter().flatten().map(|row| json!([row["name"], row["state"]]));
    assert_eq!(states.collect::<Value>(), json!([["ci", "open"], ["default", "open"], ["ops", "revoked"]]));
}

#[test]
fn the_ticket_that_has_published_a_release_cannot_approve_it() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed(PROGRAM, scratch.path());
    let build = scratch.path().join("build");
    write(&build, "1");
    seed.publish(&build, "1.0.0", &[]);
    seed.run(["channel", "set", "app", "--approval", "on"]).succeeded();
    let [job, person] =
        ["ci", "ops"].map(|name| seed.run(["ticket", "--name", name, "--may", "rollout"]).succeeded().stdout);
    let key = seed.data_dir.join("keys/releases-app.pem");
    let elsewhere = scratch.path().join("ci");
    write(&build, "2");
    let publish = [
        "publish",
        plain(&build),
        "--product",
        "app",
        "--version",
        "1.1.0",
        "--key",
        plain(&key),
        "--join",
        job.trim(),
    ];
    PROGRAM.run(&elsewhere, publish).succeeded();
    let promotes = |ticket: &str| {
        PROGRAM.run(&elsewhere, ["channel", "promote", "app", "1.1.0", "--join", ticket.trim()]).code == Some(0)
    };
    assert_eq!([promotes(&job), promotes(&person)], [false, true]);
}
