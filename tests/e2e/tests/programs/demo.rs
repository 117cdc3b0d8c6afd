//! `updraft demo`, the first minute of a newcomer, and the picture of its dashboard in README.md.

use std::fs;
use std::time::Duration;

use data_encoding::BASE64;
use serde_json::json;
use updraft_tests::browser::Browser;
use updraft_tests::process::{ChildProcess, plain, until};

use crate::PROGRAM;

const PICTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/dashboard.webp");
/// If this variable is set, the test takes a new picture.
const NEW_PICTURE: &str = "UPDRAFT_TEST_PICTURE";
/// Texts that the picture shows. If the page does not show them any more, change this list and take a new picture.
const IN_PICTURE: [&str; 14] = [
    "Machines",
    "Rollouts",
    "Pending",
    "Traffic",
    "Tasks",
    "hello 1.4.0 is on its way",
    "Under way",
    "installed",
    "to come",
    "succeeded",
    "last known good",
    "The seed halts a release at 20 % failures",
    "Pause",
    "Roll back to 1.3.0",
];

/// Waits until the demo has told its story, and returns the address of its dashboard.
fn wait_for_dashboard(demo: &mut ChildProcess) -> String {
    until("the address of the dashboard", || {
        assert!(demo.ended().is_none(), "{}{}", demo.stdout(), demo.stderr());
        demo.stdout().lines().find(|line| line.starts_with("http://")).map(str::to_owned)
    })
}

#[test]
fn the_demo_shows_what_it_promises() {
    let scratch = tempfile::tempdir().expect("a directory");
    let directory = scratch.path().join("demo");
    let mut demo = PROGRAM.spawn(scratch.path(), ["demo", "--dir", plain(&directory)]);
    wait_for_dashboard(&mut demo);

    let said = demo.stdout();
    for part in [
        "KiB instead of 16",
        "1.1.0 runs again",
        "before others get it",
        "unknown key 'nmae'",
        " 0 B came from the seed",
    ] {
        assert!(said.contains(part), "'{part}' is not in {said}");
    }
    let runs = |machine: &str, version: &str| {
        let current = directory.join(format!("hello-on-{machine}/current"));
        let release = fs::read_link(current).expect("a release is installed");
        release.to_string_lossy().starts_with(&format!("releases/{version}-"))
    };
    until("the last release on the first machine", || runs("machine-1", "1.4.0").then_some(()));
    assert!(runs("machine-4", "1.1.0"), "a machine that was shut out gets nothing new");

    assert!(demo.terminate().success(), "{}", demo.stderr());
    PROGRAM.run(&directory.join("seed"), ["status"]).failed(8, "no node answers");
}

#[test]
#[ignore = "needs Chromium"]
fn the_readme_has_a_true_picture_of_the_demo() {
    let scratch = tempfile::tempdir().expect("a directory");
    // First of all, because the rollout on the page does not wait for it.
    let mut browser = Browser::start(&scratch.path().join("browser"));
    let directory = scratch.path().join("demo");
    let mut demo = PROGRAM.spawn(scratch.path(), ["demo", "--dir", plain(&directory)]);
    let address = wait_for_dashboard(&mut demo);
    browser.resize(1_280, 640);
    browser.open(&address.replace("/#", "/?ask=rollout#"));
    for part in IN_PICTURE {
        browser.wait_for_text(part);
    }
    if std::env::var_os(NEW_PICTURE).is_some() {
        // A rollout that has just begun makes a poor picture.
        std::thread::sleep(Duration::from_secs(100));
        browser.call("Emulation.setScrollbarsHidden", &json!({ "hidden": true }));
        let picture = browser.call("Page.captureScreenshot", &json!({ "format": "webp", "quality": 80 }));
        let picture = BASE64.decode(picture["data"].as_str().expect("a text").as_bytes()).expect("base64");
        fs::write(PICTURE, picture).expect("writable");
    }
    assert!(demo.terminate().success(), "{}", demo.stderr());
}
