//! An operator's actions on an install: holds, rollback, ending a probation.

use std::fs;

use updraft_api::views::{InstallState, StatusView};
use updraft_tests::cluster::has_installed;
use updraft_tests::process::{until, write};

use super::{
    BLOCKED_BY_POLICY, ERROR, GOOD, InstallFixture, NOTHING_TO_DO, OK, PROGRAM, gate, is_in, kinds, subscription,
};

#[test]
fn an_operator_ends_a_probation_and_only_a_hold_keeps_the_release_away() {
    let site = InstallFixture::new();
    let peer = site.peer(PROGRAM, "", &format!("{}\n{}", site.activation(), site.health()));
    site.publish("1.0.0", GOOD);
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    // From now on, a probation lasts until the operator has ended it.
    write(&site.pause(), "");
    site.publish("1.1.0", GOOD);
    let on_probation = |status: &StatusView| is_in(status, InstallState::Probation);
    peer.until("probation", on_probation);
    peer.run(["rollback", "app", "--yes", "--to", "0.9.0"]).failed(ERROR, "these are: 1.0.0");
    peer.run(["rollback", "app", "--yes"]).succeeded();
    assert_eq!(site.running_version(), "1.0.0");
    let status = peer.until("the gate", |status| gate(status, "hold").is_some());
    assert!(gate(&status, "quarantine").is_none(), "a person's word is no verdict: {status:#?}");
    assert!(!kinds(&peer).contains(&"install_failed".to_owned()), "{:?}", kinds(&peer));
    peer.run(["unhold", "app", "--version", "1.1.0"]).succeeded();

    site.resume_until(&peer, "probation, once nobody holds it", on_probation);
    peer.run(["rollback", "app", "--yes", "--no-hold"]).succeeded();
    fs::remove_file(site.pause()).expect("our own file");
    site.resume_until(&peer, "1.1.0, which nobody held", |status| has_installed(status, "1.1.0"));
    until("both in the history", || {
        (kinds(&peer).iter().filter(|kind| *kind == "rolled_back").count() == 2).then_some(())
    });
}

#[test]
fn an_operator_rolls_back_holds_and_lifts() {
    let site = InstallFixture::new();
    let peer = site.peer(PROGRAM, "keep_releases = 3", "");
    for version in ["1.0.0", "1.1.0", "1.2.0"] {
        site.publish(version, GOOD);
        peer.until(version, |status| has_installed(status, version));
    }
    let ended = peer.run(["install", "app"]).failed(NOTHING_TO_DO, "up to date");
    assert!(!ended.stderr.contains("installed 1.2.0"), "that was before: {ended:#?}");
    peer.run(["rollback", "app", "--yes", "--to", "1.2.0"]).failed(NOTHING_TO_DO, "what runs here");
    peer.run(["rollback", "app", "--yes", "--to", "0.9.0"]).failed(ERROR, "these are: 1.0.0, 1.1.0");
    let answer = peer.json(["rollback", "app", "--yes", "--to", "1.0.0"]);
    assert_eq!((answer["from"].as_str(), answer["to"].as_str()), (Some("1.2.0"), Some("1.0.0")));
    assert_eq!(site.running_version(), "1.0.0");
    let status = peer.until("the gate", |status| gate(status, "hold").is_some());
    assert!(gate(&status, "hold").expect("closed").reason.contains("1.2.0 is held"), "{status:#?}");

    let held = peer.json(["hold", "app", "--reason", "fair week"]);
    assert_eq!(held["held"].as_array().map(Vec::len), Some(3), "1.1.0, 1.2.0 and every update: {held}");
    peer.run(["hold", "app", "--reason", "fair week"]).failed(NOTHING_TO_DO, "held already");
    peer.run(["hold", "other"]).failed(ERROR, "other");
    site.publish("1.3.0", GOOD);
    peer.until("the gate", |status| {
        subscription(status).offered.as_deref() == Some("1.3.0") && gate(status, "hold").is_some()
    });
    peer.run(["install", "app"]).failed(BLOCKED_BY_POLICY, "fair week");

    let mut peer = peer;
    peer.terminate();
    peer.restart();
    let status = peer.until("the catalog", |status| subscription(status).offered.is_some());
    assert!(gate(&status, "hold").is_some(), "a hold survives a restart: {status:#?}");
    assert_eq!(site.running_version(), "1.0.0");
    assert_eq!(peer.run(["unhold", "app"]).code, Some(OK));
    peer.run(["unhold", "app"]).failed(NOTHING_TO_DO, "not held");
    peer.until("1.3.0", |status| has_installed(status, "1.3.0"));
}
