//! A team at the seed: waiting for a rollout, approval, the audit trail, and the dashboard behind a real sign-on proxy.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::geteuid;
use serde_json::{Value, json};
use updraft_tests::process::{NodeProcess, plain, run_to_end, script, seed, spawn, until, write};

use crate::clients::clients;
use crate::{BLOCKED_BY_POLICY, ERROR, OK, PROGRAM, ROLLED_BACK, USAGE};

/// The newest entry of this kind in the audit trail.
fn audited(seed: &NodeProcess, kind: &str) -> Value {
    until(kind, || {
        let history = seed.json(["history", "--audit"]);
        history["entries"].as_array()?.iter().find(|entry| entry["kind"] == kind).cloned()
    })
}

#[test]
fn a_job_waits_through_the_approval_and_fails_with_the_output_of_the_canary() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed(PROGRAM, scratch.path());
    let build = scratch.path().join("build");
    let data_dir = scratch.path().join("canary");
    let directory = scratch.path().join("app");
    let settings = format!(
        "report_output = true\n[[subscriptions]]\nproduct = 'app'\ndirectory = '{}'\nactivate = ['./run']",
        plain(&directory)
    );
    write(&data_dir.join("updraft.toml"), settings);
    script(&build.join("run"), "true");
    seed.publish(&build, "1.0.0", &[]);
    let arguments = ["peer", "--join", &seed.ticket(&[]), "--name", "canary", "--labels", "ring=lab"];
    let _canary = NodeProcess::start(PROGRAM, &data_dir, arguments);
    assert_eq!(seed.json(["channel", "wait", "app", "1.0.0"])["succeeded"], 1);
    assert_eq!(seed.json(["channel", "wait", "app", "1.0.0", "--label", "ring=lab"])["succeeded"], 1);
    assert_eq!(
        seed.run(["channel", "wait", "app", "1.0.0", "--label", "ring=no", "--timeout", "1s"]).code,
        Some(ERROR)
    );

    seed.run(["channel", "set", "app", "--approval", "on"]).succeeded();
    script(&build.join("run"), "echo 'DATABASE_URL is not set' >&2; exit 3");
    let publish =
        ["publish", plain(&build), "--product", "app", "--version", "1.1.0", "--rollout", "100@now", "--wait"];
    let mut job = PROGRAM.spawn(&seed.data_dir, publish);
    until("the job waits", || job.stderr().contains("channel promote app 1.1.0").then_some(()));
    assert!(seed.run(["history"]).stdout.contains("release_waits"));
    assert_eq!(seed.json(["channel", "show"])["channels"][0]["version"], "1.0.0");
    seed.run(["channel", "promote", "app", "1.1.0"]).succeeded();
    assert_eq!(job.wait("the job").code(), Some(ROLLED_BACK));
    assert!(job.stdout().contains("canary") && job.stdout().contains("DATABASE_URL is not set"), "{}", job.stdout());

    seed.run(["channel", "set", "app", "--approval", "off"]).succeeded();
    seed.run(["channel", "pause", "app"]).succeeded();
    script(&build.join("run"), "true # fixed");
    let publish = ["publish", plain(&build), "--product", "app", "--version", "1.2.0", "--wait", "5m"];
    assert_eq!(seed.run(publish).code, Some(BLOCKED_BY_POLICY), "the failure of 1.1.0 does not count");
    seed.run(["channel", "resume", "app"]).succeeded();
    assert_eq!(seed.run(["channel", "wait", "app", "1.2.0"]).code, Some(OK));
}

#[test]
fn the_history_names_users_tickets_and_keys() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut seed = seed(PROGRAM, scratch.path());
    let build = scratch.path().join("build");
    let keys = scratch.path().join("keys");
    seed.run(["key", "generate", "anna", "--keys", plain(&keys)]).succeeded();
    let added = format!("releases-app={}", plain(&keys.join("anna.pub")));
    seed.run(["targets", "draft", "--add-key", &added, "--apply", "--yes"]).succeeded();
    let change = audited(&seed, "keys_changed");

    write(&build, "1");
    let ticket = seed.run(["ticket", "--name", "ci"]).succeeded().stdout;
    let key = keys.join("anna.pem");
    let publish = ["publish", plain(&build), "--product", "app", "--version", "1.0.0", "--join", ticket.trim()];
    PROGRAM.run(&scratch.path().join("ci"), publish.into_iter().chain(["--key", plain(&key)])).succeeded();
    let by = audited(&seed, "published")["by"].clone();
    let anna = by["keys"][0].as_str().expect("a key");
    assert_eq!(by, json!({"ticket": "ci", "keys": [anna]}));
    assert!(
        change["text"].as_str().is_some_and(|text| text.contains(anna) && text.contains("releases-app")),
        "{change}"
    );
    assert!(change["by"]["keys"][0].as_str().is_some_and(|targets_key| targets_key != anna), "{change}");

    // A command on a stopped seed is on record, too.
    seed.terminate();
    let mut pause = Command::new(PROGRAM.0);
    pause.env("SUDO_USER", "bob").args(["--data-dir", plain(&seed.data_dir), "channel", "pause", "app"]);
    run_to_end(&mut pause, "pause").succeeded();
    seed.restart();
    let user = if geteuid().is_root() { json!("bob") } else { change["by"]["user"].clone() };
    assert_eq!(audited(&seed, "channel_changed")["by"], json!({"user": user}));
}

/// Sends a request to the proxy as a browser with the cookies in `scratch`, and returns the status.
fn browse(scratch: &Path, path: &str, more: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.current_dir(scratch).args(["--silent", "--noproxy", "*", "--unix-socket", "proxy.sock", "--output", "body"]);
    curl.args(["--cookie", "jar", "--cookie-jar", "jar", "--write-out", "%{http_code}"]);
    run_to_end(curl.args(more).arg(format!("http://updates.example.org{path}")), "curl").stdout
}

#[test]
#[ignore = "needs oauth2-proxy and curl"]
fn oauth2_proxy_signs_a_user_on_and_the_history_names_her() {
    const PROXY: &str = "oauth2-proxy/bin/oauth2-proxy";
    let clients = clients(&[PROXY]);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let scratch = directory.path();
    let seed = seed(PROGRAM, scratch);
    let socket = scratch.join("dashboard.sock");
    write(&scratch.join("build"), "1");
    seed.publish(&scratch.join("build"), "1.0.0", &[]);
    let public = ["dashboard", "--public-url", "http://updates.example.org", "--user-header", "X-Forwarded-User"];
    assert_eq!(seed.run(public).code, Some(USAGE), "never on a port");
    let arguments = || public.into_iter().chain(["--socket", plain(&socket), "--allow", "rollout"]);
    let mut dashboard = PROGRAM.spawn(&seed.data_dir, arguments());
    until("the dashboard", || (!dashboard.stdout().is_empty()).then_some(()));
    assert_eq!(seed.run(arguments()).code, Some(ERROR), "the socket is taken");

    // The password is "password".
    write(&scratch.join("users"), "anna:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n");
    let mut proxy = Command::new(clients.join(PROXY));
    proxy.current_dir(scratch).args(["--htpasswd-file=users", "--client-id=unused", "--client-secret=unused"]);
    proxy.args(["--cookie-secret=0123456789abcdef", "--cookie-secure=false", "--http-address=unix://proxy.sock"]);
    let _proxy = spawn(proxy.arg(format!("--upstream=unix://{}", plain(&socket))), "oauth2-proxy");
    until("the proxy", || (browse(scratch, "/ping", &[]) == "200").then_some(()));

    let forged = ["--header", "X-Forwarded-User: mallory"];
    assert_eq!(browse(scratch, "/v1/fleet?limit=1", &forged), "403");
    assert_eq!(browse(scratch, "/oauth2/sign_in", &["--data", "username=anna&password=password"]), "302");
    for path in ["/", "/app.js", "/doctor", "/v1/fleet?limit=1"] {
        assert_eq!(browse(scratch, path, &[]), "200", "{path}: {:?}", fs::read_to_string(scratch.join("body")));
    }
    let pause = |origin| {
        let body = r#"{"product":"app","channel":"stable","change":{"pause":{}}}"#;
        browse(scratch, "/v1/change_channel", &[forged[0], forged[1], "--header", origin, "--data", body])
    };
    assert_eq!(pause("Origin: http://wiki.example.org"), "403");
    assert_eq!(pause("Origin: http://updates.example.org"), "200");
    assert_eq!(audited(&seed, "channel_changed")["by"]["proxy_user"], "anna");
    assert!(dashboard.terminate().success() && !socket.exists());
}
