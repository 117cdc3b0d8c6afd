//! Publishing releases, and the releases that are refused.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::Value;
use updraft_api::client::ApiClient;
use updraft_api::messages::ApiRequest;
use updraft_api::results::PublishView;
use updraft_tests::noise;
use updraft_tests::process::{NodeProcess, installing_peer, seed, write};

use super::*;

#[test]
fn a_release_is_published_through_the_running_seed_and_into_a_stopped_one() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let tree = tree(scratch.path());
    let offline = publish(&data_dir, &tree, "1.0.0", &["--json"]).succeeded().json();
    let mut node = NodeProcess::start(PROGRAM, &data_dir, ["seed", "--http", "off"]);
    let again = publish(&data_dir, &tree, "1.0.1", &["--json"]).succeeded().json();
    assert_eq!(offline["sha256"], again["sha256"], "the same tree makes the same bytes");
    let warned = again["warnings"].to_string();
    assert!(warned.contains("it has exactly the files of 1.0.0"), "{warned}");
    node.terminate();
    publish(&data_dir, &tree, "1.0.2", &[]).succeeded();
    node.restart();
    let releases = node.json(["releases", "app"]);
    let known: Vec<&Value> = releases["releases"].as_array().expect("a list").iter().map(|r| &r["version"]).collect();
    assert_eq!(known, ["1.0.2", "1.0.1", "1.0.0"]);
}

/// Files in `directory` that belong to another user, or `directory` itself.
fn of_others(directory: &Path, user: u32) -> Vec<PathBuf> {
    let mut found = Vec::new();
    if fs::symlink_metadata(directory).expect("readable").uid() != user {
        found.push(directory.to_owned());
    }
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        found.extend(of_others(&entry.path(), user));
    }
    found
}

#[test]
#[ignore = "needs root"]
fn what_root_does_in_the_directory_of_a_service_belongs_to_the_user_of_the_service() {
    /// A user without an entry in `/etc/passwd`.
    const SERVICE: u32 = 54_321;
    let scratch = scratch();
    fs::set_permissions(scratch.path(), fs::Permissions::from_mode(0o755)).expect("writable");
    let data_dir = scratch.path().join("seed");
    let tree = tree(scratch.path());
    fs::create_dir(&data_dir).expect("writable");
    chown(&data_dir, Some(SERVICE), Some(SERVICE)).expect("root may");
    // Only root can read what is published.
    fs::set_permissions(&tree, fs::Permissions::from_mode(0o700)).expect("writable");
    PROGRAM.run(&data_dir, ["init", "--product", "app"]).succeeded();
    publish(&data_dir, &tree, "1.0.0", &[]).succeeded();
    for arguments in [&["channel", "pause", "app"][..], &["key", "generate", "spare"], &["ticket"]] {
        PROGRAM.run(&data_dir, arguments).succeeded();
    }
    assert_eq!(of_others(&data_dir, SERVICE), Vec::<PathBuf>::new());
    // The seed takes the rights of the service, too, and publishes what it could not read itself.
    let node = NodeProcess::start(PROGRAM, &data_dir, ["seed", "--http", "off"]);
    publish(&data_dir, &tree, "1.0.1", &[]).succeeded();
    publish(&data_dir, &tree.join("share/data"), "1.0.2", &[]).succeeded();
    assert_eq!(node.json(["releases"])["releases"].as_array().map(Vec::len), Some(3));
    let renewal = scratch.path().join("renewal.json");
    PROGRAM.run(&data_dir, ["root", "draft", "--renew", "--output", plain(&renewal)]).succeeded();
    PROGRAM.run(&data_dir, ["root", "sign", plain(&renewal), "--yes"]).succeeded();
    fs::set_permissions(&renewal, fs::Permissions::from_mode(0o600)).expect("our own file");
    PROGRAM.run(&data_dir, ["root", "apply", plain(&renewal)]).succeeded();
    assert_eq!(node.status().repository.root_version, 2);
    // A build machine may have such a directory, too, and a key that only root can read.
    let ci = scratch.path().join("ci");
    let key = scratch.path().join("key.pem");
    fs::create_dir(&ci).expect("writable");
    chown(&ci, Some(SERVICE), Some(SERVICE)).expect("root may");
    PROGRAM.run(&data_dir, ["key", "export", "releases-app", "--output", plain(&key)]).succeeded();
    publish(&ci, &tree, "1.0.3", &["--join", &node.ticket(&[]), "--key", plain(&key)]).succeeded();
    assert_eq!(of_others(&ci, SERVICE), Vec::<PathBuf>::new());
    drop(node);
    assert_eq!(of_others(&data_dir, SERVICE), Vec::<PathBuf>::new());
    let findings = PROGRAM.run(&data_dir, ["doctor"]).stdout;
    assert!(findings.contains("one user owns all files"), "{findings}");
}

#[test]
fn a_file_is_published_that_the_node_does_not_find_under_its_path() {
    let scratch = scratch();
    let seed = seed(PROGRAM, scratch.path());
    let file = scratch.path().join("app.bin");
    write(&file, "what is published");
    let opened = fs::File::open(&file).expect("readable");
    fs::remove_file(&file).expect("writable");
    let request = serde_json::json!({"publish": {
        "path": file, "product": "app", "version": "1.0.0", "channel": "stable", "platform": "any", "level": 1,
    }});
    let request: ApiRequest = serde_json::from_value(request).expect("a request");
    let ask = |files: &[fs::File]| {
        let client = ApiClient::connect(&seed.data_dir).expect("the seed runs");
        client.send_with(&request, files).expect("sent").finish::<PublishView>()
    };
    let refused = ask(&[]).expect_err("it is gone").to_string();
    assert!(refused.contains("No such file"), "{refused}");
    let view = ask(&[opened]).expect("published");
    assert_eq!((view.size_bytes, view.format.as_str()), (17, "file"));
}

#[test]
fn what_cannot_be_published_is_refused_and_leaves_the_repository_as_it_was() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let good = tree(scratch.path());
    publish(&data_dir, &good, "1.0.0", &[]).succeeded();
    let place = |name: &str| scratch.path().join(name);
    fs::create_dir(place("empty")).expect("writable");
    write(&place("nothing"), "");
    write(&place("cut.tar.gz"), "this is no archive");
    mknodat(CWD, place("pipe"), FileType::Fifo, Mode::from_raw_mode(0o644), 0).expect("a fifo");
    let cases: [(PathBuf, &str, &str); 6] = [
        (good.join("share/data"), "1.0.0", "immutable"),
        (good, "1.0.0+again", "immutable"),
        (place("empty"), "1.1.0", "is empty"),
        (place("nothing"), "1.1.0", "is empty"),
        (place("cut.tar.gz"), "1.1.0", "cut.tar.gz"),
        (place("pipe"), "1.1.0", "not a regular file"),
    ];
    let before = versions(&data_dir);
    let artifacts = count(&data_dir.join("artifacts"));
    for round in ["stopped", "running"] {
        let node = (round == "running").then(|| NodeProcess::start(PROGRAM, &data_dir, ["seed", "--http", "off"]));
        for (path, version, part) in &cases {
            publish(&data_dir, path, version, &[]).failed(ERROR, part);
        }
        assert_eq!(versions(&data_dir), before, "{round}");
        drop(node);
    }
    assert_eq!(count(&data_dir.join("artifacts")), artifacts, "what was packed in vain is gone");
}

#[test]
fn a_release_that_takes_a_working_program_away_is_refused_before_it_is_signed() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let tree = tree(scratch.path());
    let allow = |mode| fs::set_permissions(tree.join("bin/app"), fs::Permissions::from_mode(mode)).expect("ours");
    allow(0o644);
    let first = publish(&data_dir, &tree, "1.0.0", &["--json"]).succeeded().json();
    assert!(first["warnings"].to_string().contains("`bin/app` would not start"), "nothing is lost yet: {first}");
    allow(0o755);
    publish(&data_dir, &tree, "1.1.0", &[]).succeeded();
    let before = versions(&data_dir);
    allow(0o644);
    publish(&data_dir, &tree, "1.2.0", &[]).failed(ERROR, "Machines that run 1.1.0 would lose its programs");
    let packed = scratch.path().join("app.7z");
    write(&packed, b"7z\xBC\xAF\x27\x1C\0\x04");
    publish(&data_dir, &packed, "1.2.0", &[]).failed(ERROR, "is a 7z archive");
    allow(0o755);
    fs::create_dir(scratch.path().join("dist")).expect("writable");
    fs::rename(&tree, scratch.path().join("dist/app-1.2.0")).expect("writable");
    let dist = scratch.path().join("dist");
    publish(&data_dir, &dist, "1.2.0", &[]).failed(ERROR, "--strip-top leaves that directory out");
    assert_eq!(versions(&data_dir), before, "nothing was signed");
    publish(&data_dir, &dist, "1.2.0", &["--strip-top"]).succeeded();
    publish(&data_dir, &packed, "1.3.0", &["--yes"]).succeeded();
}

#[test]
fn a_dry_run_signs_nothing_and_says_what_would_be() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let tree = tree(scratch.path());
    let before = versions(&data_dir);
    let would = publish(&data_dir, &tree, "1.0.0", &["--dry-run", "--json"]).succeeded().json();
    assert_eq!((&would["dry_run"], &would["timestamp_version"]), (&Value::Bool(true), &Value::Null));
    assert_eq!(versions(&data_dir), before);
    let did = publish(&data_dir, &tree, "1.0.0", &["--json"]).succeeded().json();
    assert_eq!(would["sha256"], did["sha256"]);
}

#[test]
fn a_release_gets_the_patches_that_its_publisher_wants() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let file = scratch.path().join("app.bin");
    let mut content = noise("app", 300_000);
    let mut publish = |version: &str, more: &[&str]| {
        content[100_000..100_005].copy_from_slice(version.as_bytes());
        write(&file, &content);
        publish(&data_dir, &file, version, more).succeeded()
    };
    let from = |view: &Value| {
        let patches = view["patches"].as_array().expect("a list").iter();
        patches.map(|patch| patch["from"].as_str().expect("a version").to_owned()).collect::<Vec<_>>()
    };
    let head = |view: &Value| view["timestamp_version"].as_u64().expect("it is published");
    publish("1.0.0", &[]);
    let without = publish("1.1.0", &["--no-patches", "--json"]).json();
    assert!(from(&without).is_empty(), "{without}");
    let named = publish("1.2.0", &["--patch-from", "1.0.0", "--patch-from", "0.9.0", "--json"]).json();
    assert_eq!(from(&named), ["1.0.0"]);
    assert!(named["patches"][0]["size_bytes"].as_u64() < Some(1_000), "{named}");
    assert!(named["warnings"].to_string().contains("no patch from 0.9.0"), "{named}");
    let text = publish("1.3.0", &[]).stdout;
    assert!(text.contains("\n  patch from 1.2.0: ") && text.contains(" % of it\n"), "{text}");
    let last = publish("1.4.0", &["--no-patches", "--json"]).json();
    assert_eq!(head(&last), head(&named) + 2, "a release and its patches are one change");
}

#[test]
fn only_the_key_holder_publishes() {
    let scratch = scratch();
    let mut seed = seed(PROGRAM, scratch.path());
    let (mut peer, _) = installing_peer(PROGRAM, scratch.path(), "peer", &seed.ticket(&[]));
    let tree = tree(scratch.path());
    publish(&peer.data_dir, &tree, "1.0.0", &[]).failed(ERROR, "releases-app cannot be signed here");
    seed.until("the peer", |status| status.connected_peers == 1);
    // The seed remembers a peer that has announced its addresses, which happens before the peer has the metadata.
    peer.until("the head", |status| status.repository.head.is_some());
    peer.terminate();
    publish(&peer.data_dir, &tree, "1.0.0", &[]).failed(ERROR, "releases-app cannot be signed here");
    seed.terminate();
    let published = publish(&seed.data_dir, &tree, "1.0.0", &[]).succeeded();
    for said in ["known peers were not asked", "peers are notified when it starts"] {
        assert!(published.stderr.contains(said), "{published:#?}");
    }
    let history = NodeProcess::start(PROGRAM, &seed.data_dir, ["seed", "--http", "off"]).json(["history"]).to_string();
    assert!(history.contains("published app 1.0.0"), "{history}");
}
