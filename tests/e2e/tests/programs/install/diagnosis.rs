//! The debug log and the bug report of a machine on which a release failed.

use std::fs;

use serde_json::Value;
use updraft_tests::cluster::has_installed;
use updraft_tests::process::{plain, until, write};

use super::{GOOD, InstallFixture, PROGRAM, is_rolled_back};

/// Settings with a password in each place where an operator may put one. The health check prints it.
const NOTIFY: &str = r#"
notify = [{ url = "http://127.0.0.1:1/hooks/s3cret" }, { command = ["true", "s3cret"] }]"#;
const COMMANDS: &str = r#"
activate = ["true", "--password=s3cret"]
ask = { command = ["true", "s3cret"] }
health = { command = ["sh", "-c", "echo s3cret; test -e good"], interval = "100ms", probation = "100ms" }"#;

#[test]
fn the_debug_log_and_the_report_explain_a_rollback_and_hold_no_secret() {
    let site = InstallFixture::new();
    let mut peer = site.peer(PROGRAM, NOTIFY, COMMANDS);
    peer.terminate();
    peer.environment.push(("UPDRAFT_LOG", "updraft=trace".to_owned()));
    peer.restart();
    site.publish("1.0.0", GOOD);
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    site.publish("1.1.0", &[]);
    peer.until("the rollback", |status| is_rolled_back(status, "1.0.0"));
    let events = peer.run(["events"]).succeeded().stdout;
    assert!(events.contains("s3cret"), "the node must know the secret, or this test shows nothing: {events}");

    let path = site.path("report.json");
    let report = || {
        PROGRAM.run(&site.path("peer"), ["doctor", "--report", plain(&path)]);
        let text = fs::read_to_string(&path).expect("the report was written");
        assert!(!text.contains("s3cret") && !text.contains(&site.ticket), "{text}");
        serde_json::from_str::<Value>(&text).expect("JSON")
    };
    let running = until("the rollback in the history", || {
        Some(report()).filter(|report| report["history"].to_string().contains("rolled_back"))
    });
    assert_eq!(running["status"]["subscriptions"][0]["installed"], "1.0.0");
    assert_eq!(running["settings"]["subscriptions"][0]["activate"][0], "true");
    assert!(running["events"].as_array().is_some_and(|events| !events.is_empty()), "{running}");
    let version = PROGRAM.run(&site.path("peer"), ["--version"]).succeeded().stdout;
    assert_eq!(version.trim().strip_prefix("updraft "), running["version"].as_str());

    let log = until("the rollback in the log", || Some(peer.log()).filter(|log| log.contains("direction: Back")));
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("DEBUG") || line.contains("TRACE")).collect();
    for parts in [["peer=", "BlockArrived"], ["product=app", "effect Install"], ["product=app", "Checked"]] {
        assert!(lines.iter().any(|line| parts.iter().all(|part| line.contains(part))), "no {parts:?} in {log}");
    }
    assert_eq!(lines.iter().find(|line| line.contains("s3cret") || line.contains(&site.ticket)), None);

    // A node that cannot start is the one that most needs a report.
    peer.terminate();
    write(
        &site.path("peer/updraft.toml"),
        format!("ticket = \"{}\"\nweb_seeds = [\"ftp://me:s3cret@a\"]", site.ticket),
    );
    let stopped = report();
    assert!(stopped["status"]["error"].is_string() && stopped["settings"]["error"].is_string(), "{stopped}");
}
