//! `updraft dashboard` in a real browser: five questions about a large fleet, and who may ask them.

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::json;
use updraft_tests::browser::Browser;
use updraft_tests::large_fleet;
use updraft_tests::process::{ChildProcess, print_note, until};

use crate::PROGRAM;

const MACHINES: u32 = 10_000;

/// The addresses that the command has shown so far.
fn addresses(dashboard: &ChildProcess) -> Vec<String> {
    dashboard.stdout().lines().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium"]
async fn a_browser_answers_five_questions_about_a_large_fleet() {
    let profiles = tempfile::tempdir().expect("a directory");
    let mut browser = Browser::start(&profiles.path().join("a"));
    let (seed, data_dir) = large_fleet::start(MACHINES).await;
    let arguments = ["dashboard", "--port", "0", "--allow", "rollout"];
    let dashboard = PROGRAM.spawn(&data_dir, arguments);
    let address = until("the address", || addresses(&dashboard).first().cloned());
    tokio::task::block_in_place(|| {
        let all = PROGRAM.json(&data_dir, ["fleet", "--limit", "10000"]);
        let ids = all["nodes"].as_array().expect("machines").iter().map(|node| node["peer_id"].as_str());
        assert_eq!(ids.collect::<BTreeSet<_>>().len(), MACHINES as usize, "more than one answer holds");

        // The browser itself needs seconds for its first page.
        let (page, _) = address.split_once('#').expect("a code");
        browser.open(&format!("{page}?ask=runs"));
        browser.wait_for_text("This page needs a code");
        let started = Instant::now();
        browser.resize(1_440, 900);
        browser.open(&address);
        browser.wait_for_text("4,316 of 9,950 machines run the newest release");
        print_note(&format!("the first view of {MACHINES} machines took {} ms", started.elapsed().as_millis()));
        assert_eq!(browser.value("location.hash"), "", "the code stays out of the history");
        each_question_has_its_answer(&mut browser);
        scripts_decide_correctly(&mut browser);
        fits_a_phone(&mut browser);
        changes_a_rollout(&mut browser);

        // The code was used. The terminal shows another one.
        let mut other = Browser::start(&profiles.path().join("b"));
        other.open(&address);
        other.wait_for_text("This page needs a code");
        until("another address", || addresses(&dashboard).get(1).filter(|next| **next != address).cloned());
    });
    drop(dashboard);
    seed.stop().await;
}

/// Each question has its answer, by keyboard.
fn each_question_has_its_answer(browser: &mut Browser) {
    // The text of a machine is text.
    browser.wait_for_text("<img src=x onerror=alert(1)>");
    assert_eq!(browser.value("document.querySelectorAll('main img').length"), 0);
    for (key, parts) in [
        ("2", ["A release of app has failed on 100 machines", "when stage 3 opens"]),
        ("3", ["Held by an operator", "inventory week"]),
        ("4", ["One download for each install would have cost", "All that left the seed"]),
        ("5", ["100 machines could not install the new release of app stable", "See what helps"]),
        ("1", ["Machines", "10,000 machines, 1 to 50"]),
    ] {
        browser.press(key);
        for part in parts {
            browser.wait_for_text(part);
        }
    }
    browser.press("/");
    browser.call("Input.insertText", &json!({ "text": "till-vienna-0004" }));
    browser.wait_for_text("1 machine");
    assert_eq!(
        browser.value("location.search"),
        "?ask=runs&search=till-vienna-0004",
        "a view can be sent to a colleague"
    );
    browser.value("document.querySelector('tbody a').click()");
    browser.wait_for_text("Not connected for a long time");
    browser.call("HeapProfiler.collectGarbage", &json!({}));
    let heap = browser.call("Runtime.getHeapUsage", &json!({}))["usedSize"].as_f64().expect("a number");
    assert!(heap < 100e6, "the page needs {heap} bytes");
}

/// Calls the page's scripts directly wherever they make a decision.
fn scripts_decide_correctly(browser: &mut Browser) {
    // A name is untrusted text, and a command is copied into a shell.
    let machine = json!({ "id": "12D3KooW00000004", "name": "till-7;id>/tmp/x", "state": "gone", "product": "app" });
    let command = format!("import('/words.js').then(({{ explain }}) => explain({machine}).command)");
    assert_eq!(browser.value(&command), "updraft fleet forget 00000004");

    let overview = json!({ "fleet": { "states": { "failed": 1, "gone": 1, "current": 3 }, "role": "seed" } });
    let answer = format!("import('/view-runs.js').then(({{ answer }}) => answer({overview}).text)");
    assert_eq!(browser.value(&answer), "3 of 4 are up to date");

    // A machine that fetches nothing has joined all the same.
    let overview = json!({ "fleet": { "states": {}, "nodes_known": 1, "role": "seed" } });
    let answer = format!("import('/view-runs.js').then(({{ answer }}) => answer({overview}).text)");
    assert_eq!(browser.value(&answer), "None runs a release");

    // An operator searches for a machine that is up to date.
    for (parameters, outdated) in [("{}", true), ("{ search: 'till-7' }", false)] {
        let asked = format!("import('/view-why.js').then(({{ machines }}) => machines({parameters}).outdated)");
        assert_eq!(browser.value(&asked), outdated, "{parameters}");
    }

    // No machine is gone, and there is nothing to do.
    let overview = json!({ "fleet": { "states": { "current": 3 }, "channels": [], "paused": [] }, "findings": [] });
    let answer = format!("import('/view-soon.js').then(({{ answer }}) => answer({overview}).text)");
    assert_eq!(browser.value(&answer), "Nothing");

    // The node decides the health, and the page shows the worst.
    for (healths, expected) in [
        (["healthy", "healthy"], "None is under way"),
        (["healthy", "unknown"], "No results"),
        (["healthy", "progressing"], "1 under way"),
        (["progressing", "degraded"], "Some failures"),
        (["paused", "halted"], "1 channel is halted"),
    ] {
        let row =
            |health| json!({ "version": "1.0.0", "outcomes": {}, "progress": { "health": health, "offers": [] } });
        let overview = json!({ "channels": healths.map(row), "fleet": { "channels": [], "role": "seed" } });
        let answer = format!("import('/view-rollout.js').then(({{ answer }}) => answer({overview}).text)");
        assert_eq!(browser.value(&answer), expected);
    }

    // A halted offer can be resumed and not advanced. A peer has no counts.
    let stages = json!([{ "to": "ring=lab", "state": "open" }, { "to": "100", "state": "closed", "delay_s": 60 }]);
    let offer = |version, state| json!({ "version": version, "state": state, "text": "", "stages": stages });
    let row = json!({ "progress": { "offers": [offer("1.2.0", "halted"), offer("1.1.0", "awaits_success")] } });
    let buttons =
        format!("[...offers({row}, new Date(), true).querySelectorAll('button')].map((one) => one.textContent)");
    let buttons = format!("import('/offers.js').then(({{ offers }}) => {buttons})");
    assert_eq!(browser.value(&buttons), json!(["Resume 1.2.0", "Open stage 2 now"]));
}

/// Checks that no element is wider than the screen of a phone.
fn fits_a_phone(browser: &mut Browser) {
    browser.resize(390, 844);
    for key in ["1", "2", "3", "4", "5"] {
        browser.press(key);
        until("a view that fits", || {
            // The window grows with a page that is too wide.
            let fits = "document.documentElement.scrollWidth <= 390 && !document.body.innerText.includes('Loading')";
            (browser.value(fits) == true).then_some(())
        });
    }
}

fn changes_a_rollout(browser: &mut Browser) {
    browser.press("2");
    shows_a_refusal(browser);
    for (button, question, text, result) in [
        ("Pause", "Pause: app stable?", "too slow", "too slow"),
        ("Resume", "The stages continue where they were paused", "", "A release of app has failed"),
        ("Open stage 3 now", "The next stage of 1.1.0 opens now", "", "stage 3 of 3 is open"),
        ("Roll back to 1.0.0", "This affects 4,416 machines", "", "Machines roll back to app 1.0.0"),
    ] {
        let buttons = "[...document.querySelectorAll('[data-change]')]";
        let found = format!("{buttons}.filter((button) => button.textContent === '{button}').slice(0, 1)");
        until(button, || {
            (browser.value(&format!("{found}.map((button) => button.click()).length")) == 1).then_some(())
        });
        browser.wait_for_text(question);
        if !text.is_empty() {
            browser.call("Input.insertText", &json!({ "text": text }));
        }
        browser.value("document.querySelector('dialog button[value=yes]').click()");
        until("the end of the change", || (browser.value(IS_DIALOG_OPEN) == false).then_some(()));
        browser.wait_for_text(result);
        if button == "Pause" {
            // On a phone, each view says so.
            browser.press("1");
            browser.wait_for_text("Rollouts: 1 channel is paused");
            browser.press("2");
        }
    }
}

const IS_DIALOG_OPEN: &str = "document.querySelector('dialog').open";

/// Checks that the reason for a refusal stays until the operator has read it.
fn shows_a_refusal(browser: &mut Browser) {
    browser.wait_for_text("Pause");
    let change = json!({ "product": "nobody", "channel": "stable", "change": "pause" }).to_string();
    // A button of its own: one of the page would keep the change until the node has answered again.
    let button = "const button = document.body.appendChild(document.createElement('button'))";
    browser.value(&format!("{{ {button}; button.dataset.change = '{change}'; button.click(); button.remove(); }}"));
    browser.value("document.querySelector('dialog button[value=yes]').click()");
    let said = "document.querySelector('dialog output').value";
    until("the reason", || browser.value(said).as_str().is_some_and(|said| !said.is_empty()).then_some(()));
    assert_eq!(browser.value(IS_DIALOG_OPEN), true);
    browser.value("document.querySelector('dialog button[value=\"\"]').click()");
}

/// For work on the page: `cargo test -p updraft-tests --test programs show_a_large_fleet -- --ignored --nocapture`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "manual: serves until it is stopped"]
async fn show_a_large_fleet() {
    let (_seed, data_dir) = large_fleet::start(MACHINES).await;
    let mut dashboard = PROGRAM.spawn(&data_dir, ["dashboard", "--allow", "rollout"]);
    let mut shown = 0;
    while dashboard.ended().is_none() {
        for address in addresses(&dashboard).iter().skip(shown) {
            print_note(address);
            shown += 1;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    print_note(&dashboard.stderr());
}
