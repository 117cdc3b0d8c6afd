//! Releases that are signed on another machine than the seed: real processes, real keys, and whatever
//! goes wrong on the way.
//!
//! The seed has the online keys and no other; each build machine has the publisher's key and no other.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{CWD, FileType, Mode, mknodat};
use tempfile::TempDir;
use updraft_test_support::relay::TcpRelay;
use updraft_tests::cluster::{has_installed, tree};
use updraft_tests::noise;
use updraft_tests::process::{
    ChildProcess, CommandRun, NodeProcess, differences, installing_peer, plain, run_to_end, script, until, write,
};

use crate::PROGRAM;

const PIPELINE: &str = include_str!("../../../../docs/how-to/publish-from-ci.md");

/// Size of a release that is pushed while a process is killed: small enough for a slow machine, and many pieces.
const LARGE_BYTES: usize = 24 << 20;

/// A seed without offline keys, and the publisher's key elsewhere.
struct PushFixture {
    scratch: TempDir,
    seed: NodeProcess,
    key: PathBuf,
}

impl PushFixture {
    fn new() -> Self {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let data_dir = scratch.path().join("seed");
        PROGRAM.run(&data_dir, ["init", "--product", "app"]).succeeded();
        let key = scratch.path().join("publisher").join("app.pem");
        fs::create_dir(scratch.path().join("publisher")).expect("writable");
        fs::rename(data_dir.join("keys/releases-app.pem"), &key).expect("init makes a key for each product");
        for offline in ["root", "targets"] {
            fs::remove_file(data_dir.join(format!("keys/{offline}.pem"))).expect("init makes it");
        }
        let seed = NodeProcess::start(PROGRAM, &data_dir, ["seed", "--http", "127.0.0.1:0"]);
        Self { scratch, seed, key }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    /// A tree to publish, of `bytes` bytes that do not compress.
    fn source(&self, name: &str, bytes: usize) -> PathBuf {
        let source = self.path(name);
        write(&source.join("bin/app"), noise("app", bytes));
        write(&source.join("NAME"), name);
        source
    }

    fn arguments(&self, source: &Path, version: &str, ticket: &str, more: &[&str]) -> Vec<String> {
        let mut arguments: Vec<String> =
            ["publish", plain(source), "--product", "app", "--version", version, "--level", "1"]
                .map(str::to_owned)
                .into();
        arguments.extend(["--join", ticket, "--key", plain(&self.key)].map(str::to_owned));
        arguments.extend(more.iter().map(|&more| more.to_owned()));
        arguments
    }

    fn push(&self, machine: &str, source: &Path, version: &str, more: &[&str]) -> CommandRun {
        let ticket = self.seed.ticket(&[]);
        PROGRAM.run(&self.path(machine), self.arguments(source, version, &ticket, more))
    }

    fn begin_push(&self, machine: &str, source: &Path, version: &str, ticket: &str, more: &[&str]) -> ChildProcess {
        PROGRAM.spawn(&self.path(machine), self.arguments(source, version, ticket, more))
    }

    /// A slow relay to the seed, which stops before a large release has passed.
    fn stalling_relay(&self) -> (TcpRelay, String) {
        let status = self.seed.status();
        let port = status.listen.iter().find_map(|address| address.split('/').nth(4)?.parse().ok());
        let relay = TcpRelay::start(([127, 0, 0, 1], port.expect("it listens on TCP")).into());
        relay.limit_upload(LARGE_BYTES as u64 / 6);
        relay.let_upload_through(LARGE_BYTES as u64 * 3 / 4);
        let address = format!("/ip4/127.0.0.1/tcp/{}/p2p/{}", relay.address.port(), status.peer_id);
        let ticket = self.seed.ticket(&[address]);
        (relay, ticket)
    }

    /// Bytes of blocks that the seed has received since it started.
    fn received(&self) -> u64 {
        self.seed.status().transfer.bytes_in
    }

    fn versions(&self) -> Vec<String> {
        let mut versions: Vec<String> =
            self.seed.releases().releases.into_iter().map(|release| release.version).collect();
        versions.sort_unstable();
        versions
    }
}

#[test]
fn a_release_signed_elsewhere_is_published_by_a_seed_that_has_online_keys_only() {
    let bed = PushFixture::new();
    let (peer, directory) = installing_peer(PROGRAM, bed.scratch.path(), "peer", &bed.seed.ticket(&[]));
    for (number, version) in ["1.0.0", "1.1.0"].into_iter().enumerate() {
        let source = bed.source(version, 3_000_000 + number);
        let ended = bed.push("ci", &source, version, &["--json"]).succeeded();
        let answer = ended.json();
        assert_eq!(answer["version"], version);
        assert_eq!(answer["channel"], "stable");
        assert_eq!(answer["dry_run"], false);
        assert!(answer["timestamp_version"].as_u64() > Some(1), "{answer}");
        // Signing may be over before it is shown.
        for phase in ["packing", "pushing"] {
            assert!(ended.stderr.contains(phase), "{ended:#?}");
        }
        peer.until(version, |status| has_installed(status, version));
        let wrong = differences(&tree(&source), &tree(&directory.join("current")));
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
    let warnings = bed.seed.status().warnings;
    assert!(!warnings.iter().any(|warning| warning.contains("offline keys")), "{warnings:?}");
    // The machine that pushed keeps nothing of what is out.
    let kept = fs::read_dir(bed.path("ci").join("artifacts")).expect("a store").count();
    assert_eq!(kept, 0);
    // Pushing the same release twice does no harm; pushing other content under the same version changes nothing.
    let again = bed.push("ci", &bed.path("1.1.0"), "1.1.0", &[]).succeeded();
    assert!(again.stdout.starts_with("already published") && again.stderr.contains("nothing was done"), "{again:#?}");
    bed.push("ci", &bed.path("1.1.0"), "1.1.0", &["--channel", "beta"]).failed(1, "--also-on beta");
    bed.push("ci", &bed.path("1.0.0"), "1.1.0", &[]).failed(1, "immutable");
    bed.push("ci", &bed.source("old", 1_000), "0.9.0", &[]).failed(1, "move it back");
}

#[test]
fn a_release_signed_elsewhere_has_patches() {
    let bed = PushFixture::new();
    let (peer, directory) = installing_peer(PROGRAM, bed.scratch.path(), "peer", &bed.seed.ticket(&[]));
    let [old, between, new] = ["old", "between", "new"].map(|name| bed.source(name, 3_000_000));
    bed.push("ci", &old, "1.0.0", &[]).succeeded();
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    // The channel goes on. Only the seed knows that a machine is still at 1.0.0.
    peer.run(["hold", "app"]).succeeded();
    bed.push("ci", &between, "1.1.0", &["--no-patches"]).succeeded();
    until("the report of 1.0.0", || {
        let fleet = bed.seed.json(["fleet"]);
        let mut nodes = fleet["nodes"].as_array().expect("the contract says so").iter();
        nodes.any(|node| node["products"][0]["runs"] == "1.0.0").then_some(())
    });
    let received = |node: &NodeProcess| node.status().transfer.bytes_in;
    let before = [received(&peer), received(&bed.seed)];
    let answer = bed.push("ci", &new, "1.2.0", &["--json"]).succeeded().json();
    let from = answer["patches"].as_array().expect("a list").iter().map(|patch| &patch["from"]);
    assert_eq!(from.collect::<Vec<_>>(), ["1.0.0", "1.1.0"], "{answer}");
    assert!(received(&bed.seed) - before[1] < 20_000, "the seed makes the release with a patch");
    peer.run(["unhold", "app"]).succeeded();
    peer.until("1.2.0", |status| has_installed(status, "1.2.0"));
    assert!(received(&peer) - before[0] < 10_000);
    assert!(differences(&tree(&new), &tree(&directory.join("current"))).is_empty());
    assert_eq!(fs::read_dir(bed.path("ci").join("artifacts")).expect("a store").count(), 0);
}

#[test]
fn the_seed_signs_with_a_key_from_elsewhere() {
    let mut bed = PushFixture::new();
    let publish = |bed: &PushFixture, version: &str| {
        let source = bed.source(version, 1_000);
        let release = ["publish", plain(&source), "--product", "app", "--version", version, "--key", plain(&bed.key)];
        PROGRAM.run(&bed.seed.data_dir, release).succeeded();
    };
    publish(&bed, "1.0.0");
    bed.seed.terminate();
    publish(&bed, "1.1.0");
    PROGRAM.run(&bed.seed.data_dir, ["retire", "app", "1.0.0", "--key", plain(&bed.key)]).succeeded();
    bed.seed.restart();
    assert_eq!(bed.versions(), ["1.1.0"]);
}

#[test]
fn the_key_may_come_through_a_pipe_and_the_fleet_says_by_which_ticket_the_build_machine_came() {
    let bed = PushFixture::new();
    let pipe = bed.path("pipe");
    let pem = fs::read(&bed.key).expect("readable");
    mknodat(CWD, &pipe, FileType::Fifo, Mode::from_raw_mode(0o600), 0).expect("a pipe");
    let source = bed.source("1.0.0", 1_000);
    let ticket = bed.seed.ticket(&[]);
    let mut arguments = bed.arguments(&source, "1.0.0", &ticket, &["--rollout", "10@now,100@+1d"]);
    let key = arguments.iter().position(|argument| argument == "--key").expect("it was put there");
    arguments[key + 1] = plain(&pipe).to_owned();
    let writer = std::thread::spawn(move || fs::write(pipe, pem));
    PROGRAM.run(&bed.path("ci"), arguments).succeeded();
    writer.join().expect("no panic").expect("somebody read it");
    assert_eq!(bed.versions(), ["1.0.0"]);
    assert_eq!(bed.seed.json(["channel", "show"])["channels"][0]["rollout_percent"], 10);
    assert_eq!(bed.seed.json(["fleet"])["nodes"][0]["ticket"], "default");
    bed.seed.run(["fleet", "forget", "12D3KooWnobody"]).failed(3, "no machine");
}

/// The commands of a step in the documented pipeline.
pub(super) fn step(name: &str) -> String {
    let (_, step) = PIPELINE.split_once(&format!("- name: {name}\n")).expect("there is such a step");
    let (_, commands) = step.split_once("run: |\n").expect("it runs something");
    commands.lines().take_while(|line| line.starts_with("          ")).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_documented_pipeline_publishes_fails_with_a_refused_release_and_keeps_no_key() {
    let bed = PushFixture::new();
    let runner = bed.path("runner");
    let programs = bed.path("bin");
    script(&programs.join("updraft"), &format!("exec '{}' \"$@\"", PROGRAM.0));
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    let key = fs::read_to_string(&bed.key).expect("readable");
    let ticket = bed.seed.ticket(&[]);
    let run = |tag: &str, content: &str| {
        write(&runner.join("project/build/NAME"), content);
        let commands = step("Publish with a stored key")
            .replace("editor", "app")
            .replace("$(git log -1 --format=%ct)", "1700000000");
        let mut command = Command::new("bash");
        command.args(["-e", "-c", &commands]).current_dir(runner.join("project"));
        command.env("PATH", &path).env("RUNNER_TEMP", runner.join("temp")).env("GITHUB_REF_NAME", tag);
        command.env("PUBLISHER_KEY", &key).env("TICKET", &ticket);
        run_to_end(&mut command, "the pipeline")
    };
    run("v1.0.0", "one").succeeded();
    run("v1.0.0", "one").succeeded();
    run("v1.0.0", "another").failed(1, "immutable");
    // The channel keeps its stages, and the pipeline knows nothing of them.
    bed.seed.run(["channel", "set", "app", "--plan", "10@now,100@+1d"]).succeeded();
    run("v1.1.0", "another").succeeded();
    assert_eq!(bed.versions(), ["1.0.0", "1.1.0"]);
    assert_eq!(bed.seed.json(["channel", "show"])["channels"][0]["rollout_percent"], 10);
    let secret = key.lines().nth(1).expect("a PEM file");
    let found =
        Command::new("grep").args(["-r", "-D", "skip", "-F", "-e", secret]).arg(&runner).output().expect("it runs");
    assert_eq!(found.status.code(), Some(1), "the key is left in {}", String::from_utf8_lossy(&found.stdout));
}

#[test]
fn a_push_without_a_seed_says_which_address_was_tried() {
    let bed = PushFixture::new();
    let ticket = bed.seed.ticket(&["/ip4/127.0.0.1/tcp/1".to_owned()]);
    let mut push = bed.begin_push("ci", &bed.source("1.0.0", 1_000), "1.0.0", &ticket, &[]);
    until("the address", || push.stderr().contains("/ip4/127.0.0.1/tcp/1 did not answer").then_some(()));
    push.terminate();
}

#[test]
fn a_build_machine_that_is_not_admitted_does_not_wait_for_a_seed() {
    let bed = PushFixture::new();
    let ticket = bed.seed.ticket(&[]);
    bed.seed.run(["revoke", "--ticket", "default", "--keep-machines"]).succeeded();
    let arguments = bed.arguments(&bed.source("1.0.0", 1_000), "1.0.0", &ticket, &[]);
    PROGRAM.run(&bed.path("ci"), arguments).failed(1, "error: the seed does not admit this node");
}

#[test]
fn old_releases_retire_and_their_versions_stay_taken() {
    let bed = PushFixture::new();
    for version in ["1.0.0", "1.1.0", "1.2.0"] {
        bed.push("ci", &bed.source(version, 1_000), version, &[]).succeeded();
    }
    bed.seed.run(["channel", "yank", "app", "1.0.0"]).succeeded();
    bed.seed.run(["channel", "yank", "app", "1.1.0"]).succeeded();
    bed.push("ci", &bed.source("1.3.0", 1_000), "1.3.0", &["--keep", "1"]).succeeded();
    assert_eq!(bed.versions(), ["1.2.0", "1.3.0"], "the channel still offers 1.2.0");
    bed.seed.run(["retire", "app", "1.3.0"]).failed(1, "a channel points to it");
    let retire =
        ["retire", "app", "1.2.0", "--join", &bed.seed.ticket(&[]), "--key", plain(&bed.key)].map(str::to_owned);
    bed.seed.run(&retire[..3]).failed(1, "--key FILE");
    PROGRAM.run(&bed.path("ci"), &retire).succeeded();
    let renewed = PROGRAM.json(&bed.path("ci"), [&retire[..2], &retire[3..]].concat());
    assert_eq!(renewed["retired"], serde_json::json!([]), "without a version, the role is only signed again");
    let other = bed.source("other", 2_000);
    bed.push("ci", &other, "1.0.0", &["--channel", "old"]).failed(1, "published before with other contents");
    assert_eq!(bed.versions(), ["1.3.0"]);
}

#[test]
fn a_push_without_a_key_prints_what_to_do() {
    let bed = PushFixture::new();
    let source = bed.source("1.0.0", 1_000);
    let arguments = ["publish", plain(&source), "--product", "app", "--version", "1.0.0", "--channel", "beta"];
    let ended = bed.seed.run(arguments).failed(1, "releases-app");
    assert!(
        ended.stderr.contains("with --key FILE or --signer PROGRAM, here or on the machine that has it"),
        "{ended:#?}"
    );
    // A key that is not the publisher's: the error names the one that is needed.
    let other = bed.path("other");
    PROGRAM.run(&other, ["init", "--product", "app"]).succeeded();
    let ticket = bed.seed.ticket(&[]);
    let mut arguments = bed.arguments(&source, "1.0.0", &ticket, &[]);
    let key = arguments.iter().position(|argument| argument == "--key").expect("it was put there");
    arguments[key + 1] = plain(&other.join("keys/releases-app.pem")).to_owned();
    let public = fs::read_to_string(bed.seed.data_dir.join("keys/releases-app.pub"));
    let ended = PROGRAM.run(&bed.path("ci"), arguments).failed(1, "releases-app cannot be signed here");
    assert!(public.is_ok() && ended.stderr.contains("--key FILE"), "{ended:#?}");
    // A product that nobody has added.
    let ticket = bed.seed.ticket(&[]);
    let arguments = bed.arguments(&source, "1.0.0", &ticket, &[]);
    let arguments = arguments.iter().map(|argument| if argument == "app" { "tool" } else { argument });
    PROGRAM.run(&bed.path("ci"), arguments).failed(1, "add-product");
    assert!(bed.versions().is_empty());
}

#[test]
fn a_push_goes_on_where_a_killed_one_stopped() {
    let bed = PushFixture::new();
    // Push from another machine: one that has met the seed would bypass the relay.
    bed.push("elsewhere", &bed.source("first", 1_000), "0.1.0", &[]).succeeded();
    let source = bed.source("1.0.0", LARGE_BYTES);
    let before = bed.received();
    let (relay, broken) = bed.stalling_relay();
    let mut pushing = bed.begin_push("ci", &source, "1.0.0", &broken, &["--no-patches"]);
    until("the middle of the upload", || {
        assert!(pushing.ended().is_none(), "{}", pushing.stderr());
        (bed.received() - before > LARGE_BYTES as u64 / 3).then_some(())
    });
    pushing.kill();
    assert_eq!(bed.versions(), ["0.1.0"], "nothing is half published");
    // The machine remembers the relay's address, and may use it again.
    relay.limit_upload(0);
    relay.let_upload_through(u64::MAX);
    bed.push("ci", &source, "1.0.0", &["--no-patches"]).succeeded();
    assert_eq!(bed.versions(), ["0.1.0", "1.0.0"]);
    let received = bed.received() - before;
    assert!(received < LARGE_BYTES as u64 * 5 / 4, "{received} bytes came in all: it began anew");
}

#[test]
fn an_encrypted_publishers_key_opens_with_its_passphrase() {
    let bed = PushFixture::new();
    let ticket = bed.seed.ticket(&[]);
    let secret = bed.path("passphrase");
    std::fs::write(&secret, "correct horse\n").expect("writable");
    let directory = bed.key.parent().expect("it is in a directory");
    let label = bed.key.file_stem().and_then(|stem| stem.to_str()).expect("a label");
    let lock = ["key", "passphrase", label, "--keys", plain(directory), "--new-passphrase-file", plain(&secret)];
    PROGRAM.run(&bed.path("ci"), lock).succeeded();
    let source = bed.source("1.0.0", 1_000);
    let push = bed.arguments(&source, "1.0.0", &ticket, &[]);
    assert_ne!(PROGRAM.run(&bed.path("ci"), &push).code, Some(0), "nobody can be asked");
    let push = bed.arguments(&source, "1.0.0", &ticket, &["--passphrase-file", plain(&secret)]);
    PROGRAM.run(&bed.path("ci"), &push).succeeded();
    assert_eq!(bed.versions(), ["1.0.0"]);
}

#[test]
fn a_killed_seed_keeps_the_old_set_and_takes_the_same_push_again() {
    let mut bed = PushFixture::new();
    // Push from another machine: one that has met the seed would bypass the relay.
    bed.push("elsewhere", &bed.source("first", 1_000), "0.1.0", &[]).succeeded();
    let source = bed.source("1.0.0", LARGE_BYTES);
    let before = bed.received();
    let (_relay, broken) = bed.stalling_relay();
    let mut pushing = bed.begin_push("ci", &source, "1.0.0", &broken, &["--no-patches"]);
    until("the middle of the upload", || {
        assert!(pushing.ended().is_none(), "{}", pushing.stderr());
        (bed.received() - before > LARGE_BYTES as u64 / 2).then_some(())
    });
    until("a word about the upload", || pushing.stderr().contains("uploading").then_some(()));
    bed.seed.kill();
    bed.seed.restart();
    assert_eq!(bed.versions(), ["0.1.0"], "the old set is in force");
    assert_eq!(pushing.terminate().code(), Some(1), "{}", pushing.stderr());
    assert!(pushing.stderr().contains("run the same command again"), "{}", pushing.stderr());
    bed.push("ci", &source, "1.0.0", &["--no-patches"]).succeeded();
    assert_eq!(bed.versions(), ["0.1.0", "1.0.0"]);
    assert!(bed.received() < LARGE_BYTES as u64, "pieces from before the crash are used");
}

#[test]
fn two_machines_that_push_at_once_both_succeed() {
    let bed = PushFixture::new();
    let one = bed.source("one", 4_000_000);
    let other = bed.source("other", 4_000_001);
    let ticket = bed.seed.ticket(&[]);
    let mut pushes = [
        bed.begin_push("ci-1", &one, "1.0.0", &ticket, &[]),
        bed.begin_push("ci-2", &other, "2.0.0", &ticket, &["--channel", "beta"]),
    ];
    for push in &mut pushes {
        let status = push.wait("a push");
        assert!(status.success(), "{}", push.stderr());
    }
    assert_eq!(bed.versions(), ["1.0.0", "2.0.0"]);
}
