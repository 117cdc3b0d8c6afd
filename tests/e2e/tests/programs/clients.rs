//! Unmodified third-party update clients, which take their updates from a peer whose seed is down.
//!
//! `tests/clients/install` installs them, and `tests/clients` has a script for each: one half publishes as the client's
//! users do today, the other half is an installed program that requests its update.

use std::path::{Path, PathBuf};
use std::process::Command;

use updraft_tests::http;
use updraft_tests::process::{NodeProcess, plain, run_to_end, seed, write};

use crate::PROGRAM;

pub(super) const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients");

/// The directory of the installed clients. Panics unless each of `needed` is a path below it, or a command.
pub(super) fn clients(needed: &[&str]) -> PathBuf {
    const ADVICE: &str = "run tests/clients/install DIR, and set UPDRAFT_TEST_CLIENTS to DIR";
    let clients_dir = PathBuf::from(std::env::var_os("UPDRAFT_TEST_CLIENTS").expect(ADVICE));
    let is_command = |name: &str| run_to_end(Command::new("which").arg(name), "which").code == Some(0);
    for name in needed {
        assert!(clients_dir.join(name).exists() || is_command(name), "there is no {name}; {ADVICE}");
    }
    clients_dir
}

/// A peer that has installed and serves a tree, and has lost its seed.
struct ClientFixture {
    peer: NodeProcess,
    scratch: tempfile::TempDir,
}

impl ClientFixture {
    /// `make` writes the tree that is published.
    fn open(make: impl FnOnce(&Path)) -> Self {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let mut seed = seed(PROGRAM, scratch.path());
        let tree = scratch.path().join("tree");
        let data_dir = scratch.path().join("peer");
        let directory = scratch.path().join("site");
        let directory = directory.display();
        let row = format!("[[subscriptions]]\nproduct = \"app\"\ndirectory = \"{directory}\"\nserve = true\n");
        write(&data_dir.join("updraft.toml"), format!("http = \"127.0.0.1:0\"\n{row}"));
        let peer = NodeProcess::start(PROGRAM, &data_dir, ["peer", "--join", &seed.ticket(&[])]);
        make(&tree);
        seed.publish(&tree, "1.0.0", &[]);
        peer.until("the install", |status| status.subscriptions[0].installed.as_deref() == Some("1.0.0"));
        seed.kill();
        Self { peer, scratch }
    }

    fn url(&self) -> String {
        format!("http://{}/sites/app/", self.peer.http())
    }
}

/// Publishes with one half of a script, and updates with the other. Returns the output of the update.
fn update(interpreter: &str, script: &str, clients_dir: &Path) -> String {
    let run = |arguments: &[&str]| {
        let mut command = Command::new(interpreter);
        command.arg(Path::new(SCRIPTS).join(script)).args(arguments);
        command.env("NODE_PATH", clients_dir.join("npm/node_modules")).env("PYTHONPATH", clients_dir.join("python"));
        run_to_end(&mut command, script).succeeded().stdout
    };
    let site = ClientFixture::open(|tree| drop(run(&["publish", plain(tree)])));
    let tree = site.scratch.path().join("tree");
    run(&["update", &site.url(), plain(&tree)])
}

#[test]
#[ignore = "needs apt and gpg"]
fn apt_get_installs_from_a_peer() {
    let clients_dir = clients(&["apt-get", "gpg"]);
    let said = update("bash", "apt.sh", &clients_dir);
    assert!(said.contains("updated to 2.0.0+b~1"), "{said}");
}

#[test]
#[ignore = "needs root, dnf, rpmbuild and createrepo_c"]
fn dnf_installs_from_a_peer() {
    let clients_dir = clients(&["dnf", "rpmbuild", "createrepo_c"]);
    let said = update("bash", "dnf.sh", &clients_dir);
    assert!(said.contains("updated to demo-2.0.0-1"), "{said}");
}

#[test]
#[ignore = "needs root and pacman"]
fn pacman_installs_from_a_peer() {
    let clients_dir = clients(&["pacman"]);
    let said = update("bash", "pacman.sh", &clients_dir);
    assert!(said.contains("updated to demo-2.0.0-1"), "{said}");
}

#[test]
#[ignore = "needs electron-updater"]
fn electron_updater_gets_the_changed_blocks_from_a_peer() {
    let clients_dir = clients(&["npm/node_modules/electron-updater"]);
    let said = update("node", "electron-app.js", &clients_dir);
    assert!(said.contains("updated to 2.0.0: demo-2.0.0.AppImage"), "{said}");
    assert!(said.contains("To download") && !said.contains("fallback"), "it asks for several ranges at once: {said}");
}

#[test]
#[ignore = "needs Velopack"]
fn velopack_updates_from_a_peer() {
    let clients_dir = clients(&["python/velopack"]);
    let said = update("python3", "velopack-app.py", &clients_dir);
    assert!(said.contains("updated to 2.0.0"), "{said}");
}

#[test]
#[ignore = "needs skopeo"]
fn skopeo_pulls_an_image_from_a_peer() {
    let clients_dir = clients(&["skopeo"]);
    let said = update("python3", "image.py", &clients_dir);
    assert!(said.contains("updated to 2.0.0"), "{said}");
}

#[test]
#[ignore = "needs npm and pip"]
fn pip_and_npm_install_from_a_peer() {
    let clients_dir = clients(&["npm"]);
    let said = update("python3", "indexes.py", &clients_dir);
    assert!(said.contains("pip installed version = '2.0.0'") && said.contains("npm installed 2.0.0"), "{said}");
}

#[test]
#[ignore = "needs python-tuf"]
fn python_tuf_downloads_from_a_peer() {
    let clients_dir = clients(&["python/tuf"]);
    let site = ClientFixture::open(|tree| write(&tree.join("bin/app"), "the program"));
    let address = site.peer.http();
    let path = |name: &str| site.scratch.path().join(name);
    write(&path("root.json"), http::get(&address, "/metadata/1.root.json", &[]).body);
    let releases = http::get(&address, "/update", &[]).json();
    let target = releases["releases"][0]["target"].as_str().expect("a release is offered").to_owned();
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", clients_dir.join("python")).arg(Path::new(SCRIPTS).join("tuf_client.py"));
    command.arg(format!("http://{address}")).arg(path("root.json")).arg(path("tuf")).arg(&target);
    let answer = run_to_end(&mut command, "python-tuf").succeeded().json();
    assert_eq!(answer["targets"][&target]["sha256"], releases["releases"][0]["sha256"]);
}

#[test]
fn a_mirror_has_the_builds_of_other_platforms_and_formats() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut seed = seed(PROGRAM, scratch.path());
    let data_dir = scratch.path().join("peer");
    write(&data_dir.join("updraft.toml"), "[[subscriptions]]\nproduct = \"app\"\nplatforms = \"all\"\n");
    let peer = NodeProcess::start(PROGRAM, &data_dir, ["peer", "--join", &seed.ticket(&[])]);
    let platforms = ["linux-x86_64-deb", "macos-aarch64", "windows-x86_64"];
    for platform in platforms {
        let file = scratch.path().join(platform);
        write(&file, format!("for {platform}"));
        seed.publish(&file, "1.0.0", &["--platform", platform]);
    }
    peer.until("every build", |status| {
        let held = status.subscriptions.iter().filter(|row| row.installed.as_deref() == Some("1.0.0"));
        held.map(|row| row.platform.as_str()).eq(platforms)
    });
    seed.kill();
    let output = scratch.path().join("fetched");
    let file = plain(&output);
    peer.run(["fetch", "app", "--platform", "windows-x86_64", "--output", file]).succeeded();
    assert_eq!(std::fs::read_to_string(&output).expect("fetched"), "for windows-x86_64");
    peer.run(["fetch", "app", "--platform", "linux-aarch64"]).failed(1, "no release of app 1.0.0 for linux-aarch64");
}
