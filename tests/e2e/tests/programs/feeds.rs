//! A peer serves third-party update clients in their own feed formats, while its seed is down.

use std::path::{Path, PathBuf};
use std::process::Command;

use updraft_config::this_platform;
use updraft_tests::http;
use updraft_tests::process::{NodeProcess, plain, run_to_end, seed, until, write};

use super::clients::{SCRIPTS, clients};
use crate::PROGRAM;

/// Devices that have a token. The first one is that of the guide.
const DEVICES: [&str; 2] = ["device-1", "device-2"];

/// A peer that has a release of `app` and lost its seed.
struct FeedPeer {
    peer: NodeProcess,
    /// The token of each device.
    tokens: [String; 2],
    // Dropped last: the peer writes to it as long as it lives.
    scratch: tempfile::TempDir,
}

impl FeedPeer {
    /// `make` returns the file that is published as 2.0.0, below the directory that it is given.
    fn of(make: impl FnOnce(&Path) -> PathBuf) -> Self {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let mut seed = seed(PROGRAM, scratch.path());
        let file = make(&scratch.path().join("files"));
        seed.publish(&file, "2.0.0", &["--platform", &this_platform().to_string()]);
        let other = scratch.path().join("other");
        write(&other, "other");
        seed.run(["publish", plain(&other), "--product", "other", "--version", "2.0.0"]).succeeded();
        let ticket = seed.ticket(&[]);
        let arguments = ["peer", "--join", &ticket, "--mirror", "app", "--http", "127.0.0.1:0"];
        let peer = NodeProcess::start(PROGRAM, &scratch.path().join("peer"), arguments);
        peer.until("the release", |status| status.subscriptions[0].installed.as_deref() == Some("2.0.0"));
        let token = |name| seed.json(["token", name])["token"].as_str().expect("the contract says so").to_owned();
        let tokens = DEVICES.map(token);
        seed.kill();
        Self { peer, tokens, scratch }
    }

    fn get(&self, path: &str) -> http::TestResponse {
        http::get(&self.peer.http(), path, &[])
    }

    /// Lets an installed program update itself from a path of the peer. Returns its output.
    fn update(&self, interpreter: &str, script: &str, path: &str, clients_dir: &Path) -> String {
        let url = format!("http://{}{path}", self.peer.http());
        let directory = self.scratch.path().join("files");
        run(interpreter, script, clients_dir, &["update", &url, plain(&directory)])
    }
}

fn run(interpreter: &str, script: &str, clients_dir: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new(interpreter);
    let path = format!("{}:{}", clients_dir.join("bin").display(), std::env::var("PATH").unwrap_or_default());
    command.arg(Path::new(SCRIPTS).join(script)).args(arguments).env("PATH", path);
    command.env("NODE_PATH", clients_dir.join("npm/node_modules")).env("PYTHONPATH", clients_dir.join("python"));
    run_to_end(&mut command, script).succeeded().stdout
}

/// Runs the first half of a script, and returns the file `name` that it writes below the directory.
fn written(interpreter: &str, script: &str, clients_dir: &Path, name: &str) -> impl FnOnce(&Path) -> PathBuf {
    move |directory| {
        run(interpreter, script, clients_dir, &["publish", plain(directory)]);
        directory.join(name)
    }
}

#[test]
#[ignore = "needs electron-updater"]
fn electron_updater_updates_from_a_feed_of_a_peer() {
    let clients_dir = clients(&["npm/node_modules/electron-updater"]);
    let mirror = FeedPeer::of(written("node", "electron-app.js", &clients_dir, "demo-2.0.0.AppImage"));
    let said = mirror.update("node", "electron-app.js", "/feeds/electron/app", &clients_dir);
    assert!(said.contains("updated to 2.0.0: demo-2.0.0.AppImage"), "{said}");
}

#[test]
#[ignore = "needs Velopack"]
fn velopack_updates_from_a_feed_of_a_peer() {
    let clients_dir = clients(&["python/velopack"]);
    let mirror = FeedPeer::of(written("python3", "velopack-app.py", &clients_dir, "demo-2.0.0-full.nupkg"));
    let said = mirror.update("python3", "velopack-app.py", "/feeds/velopack/app", &clients_dir);
    assert!(said.contains("updated to 2.0.0"), "{said}");
}

#[test]
#[ignore = "needs SWUpdate"]
fn swupdate_installs_from_a_peer_and_reports() {
    let clients_dir = clients(&["bin/swupdate"]);
    let mirror = FeedPeer::of(written("python3", "device.py", &clients_dir, "update.swu"));
    let said = mirror.update("python3", "device.py", &format!("/token/{}/app", mirror.tokens[0]), &clients_dir);
    assert!(said.contains("updated to 2.0.0"), "{said}");
}

/// A signature of [`FOR_TAURI`], as `tauri build` writes it, and the public key of the app.
const SIGNATURE: &str = include_str!("../../../clients/tauri/app.sig");
const PUBLIC_KEY: &str = include_str!("../../../clients/tauri/app.pub");
const FOR_TAURI: &str = "the new version";

fn signed_for_tauri() -> FeedPeer {
    FeedPeer::of(|directory| {
        write(&directory.join("app_2.0.0.AppImage.sig"), SIGNATURE);
        write(&directory.join("app_2.0.0.AppImage"), FOR_TAURI);
        directory.join("app_2.0.0.AppImage")
    })
}

#[test]
#[ignore = "needs Tauri's updater"]
fn tauri_updates_from_a_feed_of_a_peer() {
    let clients_dir = clients(&["bin/tauri-app"]);
    let mirror = signed_for_tauri();
    let path = "feeds/tauri/app/{{target}}/{{arch}}/{{current_version}}?bundle={{bundle_type}}";
    let endpoint = format!("http://{}/{path}", mirror.peer.http());
    let update = |version: &str| {
        let mut app = Command::new(clients_dir.join("bin/tauri-app"));
        app.args([&endpoint, PUBLIC_KEY.trim(), version]);
        run_to_end(&mut app, "the Tauri app").succeeded().stdout
    };
    assert_eq!(update("1.0.0"), format!("updated to 2.0.0: {} bytes\n", FOR_TAURI.len()));
    assert_eq!(update("2.0.0"), "nothing new\n");
}

/// The Tauri test without the app, which takes minutes to build.
#[test]
fn tauri_finds_a_signed_file_at_a_peer() {
    let mirror = signed_for_tauri();
    let machine = std::env::consts::ARCH;
    let feed = |version: &str| mirror.get(&format!("/feeds/tauri/app/linux/{machine}/{version}?bundle=appimage"));
    let update = feed("1.0.0").json();
    assert_eq!((&update["version"], &update["signature"]), (&"2.0.0".into(), &SIGNATURE.trim().into()));
    let url = update["url"].as_str().expect("a URL");
    let path = url.strip_prefix(&format!("http://{}", mirror.peer.http())).expect("a whole URL");
    assert!(path.ends_with("/app_2.0.0.AppImage"), "{path}");
    assert_eq!(mirror.get(path).body, FOR_TAURI.as_bytes());
    assert_eq!(feed("2.0.0").status, 204);
}

#[test]
fn a_peer_offers_only_what_it_has() {
    let mirror = FeedPeer::of(|directory| {
        write(&directory.join("app"), "the new version");
        directory.join("app")
    });
    let releases = mirror.get("/update").json()["releases"].as_array().expect("a list").len();
    assert_eq!(releases, 1);
    assert_eq!(mirror.get("/update?product=other&version=1.0.0").status, 404, "another node may have it");
    assert_eq!(mirror.get("/update?product=other&version=2.0.0").status, 204, "nobody has anything newer");
    assert_eq!(mirror.get("/releases/other/2.0.0/any/other").status, 404);
    assert_eq!(mirror.get("/update?product=app&version=1.0.0&platform=windows-x86_64").status, 204);
    for feed in ["electron/app/latest.yml", "tauri/app/windows/x86_64/1.0.0", "squirrel/app/win32-x64/1.0.0"] {
        assert_eq!(mirror.get(&format!("/feeds/{feed}")).status, 404, "{feed}: there is no build for Windows");
    }
}

#[test]
fn a_device_is_not_offered_again_what_it_has_installed() {
    let mut mirror = FeedPeer::of(|directory| {
        write(&directory.join("update.swu"), "the new firmware");
        directory.join("update.swu")
    });
    let token = |mirror: &FeedPeer, device: usize| format!("TargetToken {}", mirror.tokens[device]);
    let deployment = |mirror: &FeedPeer, device: usize| {
        let path = format!("/app/controller/v1/{}", DEVICES[device]);
        let answer = http::get(&mirror.peer.http(), &path, &[("Authorization", &token(mirror, device))]).json();
        answer["_links"]["deploymentBase"]["href"].as_str().map(str::to_owned)
    };
    let link = deployment(&mirror, 0).expect("a deployment");
    let path = link.strip_prefix(&format!("http://{}", mirror.peer.http())).expect("a whole URL");
    let report = r#"{"id":"1","status":{"execution":"closed","result":{"finished":"failure"},"details":["why"]}}"#;
    let send = |device| {
        let token = token(&mirror, device);
        http::post(&mirror.peer.http(), &format!("{path}/feedback"), ("Authorization", &token), report).status
    };
    assert_eq!((send(1), send(0)), (401, 200), "a device speaks for itself");
    assert_eq!(deployment(&mirror, 0), None);
    mirror.peer.kill();
    mirror.peer.restart();
    until("a deployment for another device", || deployment(&mirror, 1));
    assert_eq!(deployment(&mirror, 0), None, "the peer has started again");
}

#[test]
fn feeds_and_devices_follow_the_offers_and_a_rollback() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed(PROGRAM, scratch.path());
    let publish = |version: &str, arguments: &[&str]| {
        let file = scratch.path().join(version).join("update.swu");
        write(&file, version);
        seed.publish(&file, version, arguments);
    };
    publish("1.0.0", &[]);
    publish("1.1.0", &["--rollout", "ring=lab@now,100@+1d"]);
    let ticket = seed.ticket(&[]);
    let arguments = ["peer", "--join", &ticket, "--mirror", "app", "--http", "127.0.0.1:0", "--labels", "ring=lab"];
    let peer = NodeProcess::start(PROGRAM, &scratch.path().join("peer"), arguments);
    let feed_has = |path: &str, version: &str| {
        let has = || String::from_utf8_lossy(&http::get(&peer.http(), path, &[]).body).contains(version);
        until(path, || has().then_some(()));
    };
    // A client without an id is in the stage of its node. Another one needs a release that the node never wanted.
    feed_has("/feeds/sparkle/app/macos-universal.xml", "/1.1.0/");
    feed_has("/feeds/sparkle/app/macos-universal.xml?id=a", "/1.0.0/");
    feed_has("/feeds/velopack/app/releases.linux.json?stagingId=a", "\"1.0.0\"");

    let token = format!("TargetToken {}", seed.json(["token", DEVICES[0]])["token"].as_str().expect("a text"));
    let get = |path: &str| http::get(&peer.http(), path, &[("Authorization", &token)]);
    let install = |version: &str, finished: &str| {
        let path = until(version, || {
            let poll = get("/app/controller/v1/device-1").json();
            let link = poll["_links"]["deploymentBase"]["href"].as_str()?;
            let path = link.strip_prefix(&format!("http://{}", peer.http()))?.to_owned();
            (get(&path).json()["deployment"]["chunks"][0]["version"] == version).then_some(path)
        });
        let report = format!(r#"{{"status":{{"execution":"closed","result":{{"finished":"{finished}"}}}}}}"#);
        assert_eq!(
            http::post(&peer.http(), &format!("{path}/feedback"), ("Authorization", &token), &report).status,
            200
        );
        path
    };
    install("1.1.0", "failure");
    let first = install("1.0.0", "success");
    publish("1.2.0", &[]);
    install("1.2.0", "success");
    seed.run(["channel", "rollback", "app", "--to", "1.0.0"]).succeeded();
    assert_ne!(install("1.0.0", "success"), first, "a client never installs one action twice");
    feed_has("/feeds/squirrel/app/darwin-arm64/1.2.0", "/1.0.0/");
}
