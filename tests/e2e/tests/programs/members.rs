//! Enrolment and revocation, with the commands that an operator types.

use std::path::Path;

use serde_json::Value;
use updraft_api::views::Refusal;
use updraft_tests::process::{NodeProcess, plain, seed, until, write};

use crate::PROGRAM;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("no text: {value}"))
}

fn join(scratch: &Path, name: &str, ticket: &str) -> NodeProcess {
    let data_dir = scratch.join(name);
    write(&data_dir.join("updraft.toml"), format!("name = \"{name}\"\n"));
    NodeProcess::start(PROGRAM, &data_dir, ["peer", "--join", ticket, "--mirror", "app"])
}

#[test]
fn a_stolen_machine_is_revoked_by_its_name_and_its_ticket_gets_a_successor() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed(PROGRAM, scratch.path());
    let ticket = || text(&seed.json(["ticket", "--name", "acme"])["ticket"]).to_owned();
    let old = ticket();
    assert_eq!(ticket(), old, "it is the same until it is closed");
    let laptop = join(scratch.path(), "laptop-7", &old);
    let till = join(scratch.path(), "till-1", &old);
    until("the names at the seed", || {
        let fleet = seed.json(["fleet", "--ticket", "acme"]);
        let nodes = fleet["nodes"].as_array().expect("the contract says so");
        (nodes.len() == 2 && nodes.iter().all(|node| node["name"].is_string())).then_some(())
    });

    let answer = seed.json(["revoke", "laptop-7"]);
    assert_eq!(text(&answer["machines"][0]["peer_id"]), laptop.status().peer_id);
    let new = text(&answer["tickets"][0]["new_ticket"]).to_owned();
    assert_eq!(ticket(), new);
    laptop.until("its refusal", |status| status.refused == Some(Refusal::Revoked) && status.connected_peers == 0);
    let late = join(scratch.path(), "late", &old);
    late.until("its refusal", |status| status.refused == Some(Refusal::TicketClosed));
    let invited = join(scratch.path(), "invited", &new);
    invited.until("the seed and the till", |status| status.connected_peers == 2);
    till.until("the seed and the newcomer", |status| status.connected_peers == 2);
}

#[test]
fn a_machine_is_revoked_at_any_other_one_while_the_seed_is_down() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut seed = seed(PROGRAM, scratch.path());
    let ticket = seed.ticket(&[]);
    let [laptop, till, kiosk] = ["laptop", "till", "kiosk"].map(|name| join(scratch.path(), name, &ticket));
    for machine in [&laptop, &till, &kiosk] {
        machine.until("the seed and the two others", |status| status.connected_peers == 3);
    }
    seed.kill();
    let key = seed.data_dir.join("keys/members.pem");
    till.run(["revoke", &laptop.status().peer_id, "--key", plain(&key)]).succeeded();
    laptop.until("nobody", |status| status.connected_peers == 0);
    for machine in [&till, &kiosk] {
        machine.until("each other", |status| status.connected_peers == 1);
    }
}
