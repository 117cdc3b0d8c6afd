//! The units of the packages, set up as `docs/how-to` says, on machines of their own.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use updraft_api::views::StatusView;
use updraft_tests::cluster::has_installed;
use updraft_tests::machine::SystemdMachine;
use updraft_tests::process::{CommandRun, NodeProcess, plain, script, seed, until, write};
use updraft_tests::self_update::{program_of, stripped, until_status};

use super::{PROGRAM, STAYS, subscription};

const MANUAL: &str = include_str!("../../../../../docs/how-to/run-as-a-service.md");
const AFTER_INSTALL: &str = include_str!("../../../../../node/packaging/after-install");
const SEED: (&str, &str) = ("updraft-seed.service", include_str!("../../../../../node/packaging/updraft-seed.service"));
const PEER: (&str, &str) = ("updraft-peer.service", include_str!("../../../../../node/packaging/updraft-peer.service"));
const APP: (&str, &str) = ("updraft-app@.service", include_str!("../../../../../node/packaging/updraft-app@.service"));
const USER: (&str, &str) =
    ("updraft-user@.service", include_str!("../../../../../node/packaging/updraft-user@.service"));
/// Settings with which a node takes no port that the test machine shares with others.
const OWN_PORTS: &str = "listen = [\"/ip4/127.0.0.1/tcp/0\"]\nhttp = \"off\"\n";

/// The first block of a language below a heading of the manual.
fn block(heading: &str, language: &str) -> &'static str {
    let (_, text) = MANUAL.split_once(&format!("\n{heading}\n")).unwrap_or_else(|| panic!("no '{heading}'"));
    let (_, text) = text.split_once(&format!("```{language}\n")).expect("it has such a block");
    text.split("```").next().expect("there is always a first part")
}

/// A machine on which the package was installed.
struct PackageFixture {
    machine: SystemdMachine,
    scratch: TempDir,
    unit: &'static str,
}

impl PackageFixture {
    /// With this unit, and these lines that change it.
    fn new((unit, text): (&'static str, &str), changes: &str) -> Self {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let root = scratch.path().join("root");
        for relative in ["opt", "usr/local/bin", "var/lib"] {
            fs::create_dir_all(root.join(relative)).expect("writable");
        }
        // Users are made there, and nowhere else. Only root can copy all of it, and only root gets a machine.
        let _ = std::process::Command::new("cp").args(["-a", "/etc"]).arg(root.join("etc")).output();
        let program = stripped(PROGRAM, scratch.path());
        fs::rename(program, root.join("usr/local/bin/updraft")).expect("one file system");
        script(&root.join("usr/local/bin/sudo"), "exec \"$@\"");
        // The machine has the host's programs, and a directory for its own.
        let here = |text: &str| text.replace("/usr/bin/updraft", "/usr/local/bin/updraft");
        let drop_in = format!("{unit}.d/changes.conf");
        let units =
            [(unit, here(text)), (APP.0, here(APP.1)), (USER.0, here(USER.1)), (drop_in.as_str(), here(changes))];
        let machine = SystemdMachine::boot(scratch.path(), &units).expect("a host that can boot systemd");
        let site = Self { machine, scratch, unit };
        site.sh(AFTER_INSTALL).succeeded();
        site
    }

    fn sh(&self, script: &str) -> CommandRun {
        self.machine.run(["sh", "-e", "-c", script])
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.scratch.path().join("root").join(relative)
    }

    fn data(&self) -> PathBuf {
        self.path("var/lib/updraft")
    }

    fn configure(&self, text: &str) {
        write(&self.data().join("updraft.toml"), text);
    }

    fn start(&self) {
        let started = self.machine.systemctl(["start", self.unit]);
        assert_eq!(started.code, Some(0), "{started:#?}\n{}", self.machine.systemctl(["status", self.unit]).stdout);
    }

    fn status(&self) -> StatusView {
        until_status(&self.data(), "an answer", |_| true)
    }
}

#[test]
#[ignore = "needs systemd-analyze 250 or later"]
fn systemd_rates_the_exposure_of_both_units_at_most_4() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let analyze = || std::process::Command::new("systemd-analyze");
    for (unit, text) in [SEED, PEER] {
        let path = scratch.path().join(unit);
        write(&path, text);
        let rated =
            analyze().args(["security", "--offline=true", "--threshold=40"]).arg(path).output().expect("it runs");
        assert!(rated.status.success(), "{}", String::from_utf8_lossy(&rated.stdout));
    }
}

#[test]
#[ignore = "needs root and systemd"]
fn the_unit_of_a_seed_starts_reloads_and_is_not_started_again_with_a_wrong_configuration() {
    let site = PackageFixture::new(SEED, "");
    let setup = "updraft setup seed --product editor --listen /ip4/127.0.0.1/tcp/0 --http off";
    site.sh(setup).succeeded();
    site.sh(setup).succeeded();
    site.sh(&format!("{setup} --max-peers 5")).succeeded();
    site.sh(&setup.replace("--http off", "--http 127.0.0.1:0")).failed(2, "has another value of `http`");
    assert_eq!(site.status().limits.upload.bytes_per_second, None);
    let pid = site.machine.property(site.unit, "MainPID");

    site.configure(&format!("{OWN_PORTS}upload_limit = \"1MiB/s\"\n"));
    site.machine.systemctl(["reload", site.unit]).succeeded();
    let limit = |status: &StatusView| status.limits.upload.bytes_per_second;
    until_status(&site.data(), "the new limit", |status| limit(status) == Some(1 << 20));
    site.configure("upload_limit = \"much\"\n");
    site.machine.systemctl(["reload", site.unit]).succeeded();
    assert_eq!(limit(&site.status()), Some(1 << 20), "the old configuration stays in force");
    assert_eq!(site.machine.property(site.unit, "MainPID"), pid);

    assert_ne!(site.machine.systemctl(["restart", site.unit]).code, Some(0));
    site.machine.until(site.unit, "ActiveState", "failed");
    assert_eq!(site.machine.property(site.unit, "ExecMainStatus"), "2");
    assert_eq!(site.machine.property(site.unit, "NRestarts"), "0");
}

/// A seed on this machine, and its ticket for the one in the test.
fn published(scratch: &Path, version: &str, tree: impl Fn(&Path)) -> (NodeProcess, String) {
    let seed = seed(PROGRAM, scratch);
    let path = scratch.join("tree");
    tree(&path);
    seed.publish(&path, version, &[]);
    let ticket = seed.ticket(&[]);
    (seed, format!("{OWN_PORTS}ticket = \"{ticket}\"\n[[subscriptions]]\nproduct = \"app\"\n"))
}

#[test]
#[ignore = "needs root and systemd"]
fn one_command_makes_a_peer_run() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let (seed, _) = published(scratch.path(), "1.0.0", |tree| write(&tree.join("file"), "text"));
    let site = PackageFixture::new(PEER, "");
    let ticket = seed.ticket(&[]);
    let flags = format!("--join {ticket} --subscribe app=/opt/apps/app --listen /ip4/127.0.0.1/tcp/0");
    site.sh(&format!("updraft setup peer {flags}")).succeeded();
    until_status(&site.data(), "1.0.0", |status| has_installed(status, "1.0.0"));
    let link = site.path("etc/systemd/system/multi-user.target.wants").join(site.unit);
    assert!(link.is_symlink(), "it starts with the machine");

    // A user without rights there gets a hint on how to run the command.
    let nobody = "env -i PATH=$PATH HOME=/home/nobody setpriv --reuid 65534 --regid 65534 --clear-groups updraft";
    site.sh(&format!("{nobody} status")).failed(8, "put `sudo` before the command");
    let doctor = site.sh(&format!("{nobody} doctor")).stdout;
    assert!(doctor.contains("put `sudo` before the command"), "{doctor}");
}

#[test]
#[ignore = "needs root and systemd"]
fn what_the_unit_of_a_peer_has_started_outlives_the_node_or_is_started_again() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let (_seed, keys) = published(scratch.path(), "1.0.0", |tree| {
        script(&tree.join("service"), STAYS);
        script(&tree.join("start"), "./service >/dev/null 2>&1 </dev/null &\necho $! > /opt/editor/pid");
    });
    let site = PackageFixture::new(PEER, "");
    site.sh(block("## Add a product", "sh")).succeeded();
    site.configure(&format!("{keys}directory = \"/opt/editor\"\nactivate = [\"./start\"]\n"));
    site.start();
    until_status(&site.data(), "1.0.0", |status| has_installed(status, "1.0.0"));
    let pid = || fs::read_to_string(site.path("opt/editor/pid")).expect("it was started").trim().to_owned();
    let kill = |signal: &str, pid: &str| site.machine.run(["sh", "-c", &format!("kill {signal} {pid}")]);
    let runs = |pid: &str| kill("-0", pid).code == Some(0);
    let first = pid();
    site.machine.systemctl(["restart", site.unit]).succeeded();
    site.status();
    assert!(runs(&first) && pid() == first, "it went on");

    // As after a start of the machine.
    site.machine.systemctl(["stop", site.unit]).succeeded();
    kill("-KILL", &first).succeeded();
    site.start();
    until("another start of it", || (pid() != first && runs(&pid())).then_some(()));

    kill("-KILL", &pid()).succeeded();
    until_status(&site.data(), "word of its end", |status| {
        subscription(status).reason.as_ref().is_some_and(|reason| reason.contains("has ended"))
    });
}

#[test]
#[ignore = "needs root and systemd"]
fn publishing_updraft_updates_the_peers_that_the_package_runs() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let (seed, _) = published(scratch.path(), "1.0.0", |tree| write(&tree.join("file"), "text"));
    let site = PackageFixture::new(PEER, "");
    let setup = format!("updraft setup peer --join {} --listen /ip4/127.0.0.1/tcp/0", seed.ticket(&[]));
    site.sh(&setup).succeeded();
    let program = scratch.path().join("updraft");
    fs::rename(stripped(PROGRAM, scratch.path()), &program).expect("one file system");
    let path = plain(&program);
    seed.run(["publish", path, "--product", "updraft", "--version", "1.0.0", "--level", "1"]).succeeded();
    let runs = |relative: &str| {
        let programs = site.machine.processes(site.unit).into_iter().filter_map(program_of);
        programs.map(|program| program.display().to_string()).any(|program| program.contains(relative))
    };
    until("the new program", || runs("updraft/releases/1.0.0").then_some(()));
    let is_offered = |status: &StatusView| {
        status.subscriptions.first().is_some_and(|updraft| updraft.offered.as_deref() == Some("1.0.0"))
    };
    until_status(&site.data(), "an answer of it", is_offered);
    assert_eq!(site.machine.property(site.unit, "NRestarts"), "0", "the unit never went down");

    seed.run(["unassign", "updraft", "--all"]).succeeded();
    until("the program of the package", || (!runs("updraft/releases")).then_some(()));
    until_status(&site.data(), "the end of it", |status| status.subscriptions.is_empty());
    until("an empty directory", || (!site.path("opt/updraft/releases").exists()).then_some(()));
}

#[test]
#[ignore = "needs root and systemd"]
fn what_is_assigned_runs_as_a_service_of_its_own_until_it_is_not() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let program = scratch.path().join("editor");
    script(&program, &format!("echo data > $STATE_DIRECTORY/file\n{STAYS}"));
    let seed = seed(PROGRAM, scratch.path());
    let path = plain(&program);
    seed.run(["publish", path, "--product", "editor", "--version", "1.0.0"]).succeeded();
    seed.run(["assign", "editor", "--all"]).succeeded();
    // Here is no polkit, which would let another user restart services.
    let site = PackageFixture::new(PEER, "[Service]\nUser=root\n");
    site.sh("chown -R root: /var/lib/updraft /opt/apps /opt/updraft").succeeded();
    let service = "updraft-app@{product}.service";
    let health = format!("{{ unit = \"{service}\", interval = \"200ms\", probation = \"1s\" }}");
    site.configure(&format!(
        "{OWN_PORTS}ticket = \"{}\"\n[assigned]\ndirectory = \"/opt/apps/{{product}}\"\nrestart = \"{service}\"\nhealth = {health}\n",
        seed.ticket(&[])
    ));
    site.start();
    until_status(&site.data(), "1.0.0", |status| has_installed(status, "1.0.0"));
    let service = "updraft-app@editor.service";
    assert_eq!(site.machine.property(service, "ActiveState"), "active");

    seed.run(["unassign", "editor", "--all"]).succeeded();
    until("an empty directory", || (!site.path("opt/apps/editor").exists()).then_some(()));
    assert_eq!(site.machine.property(service, "ActiveState"), "inactive");
    let data = site.path("var/lib/private/updraft-app/editor/file");
    assert_eq!(fs::read_to_string(data).expect("it stays"), "data\n");
}
