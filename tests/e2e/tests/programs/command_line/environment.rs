//! A node's environment: its log, its signals, its configuration and the time zone of its machine.

use std::io::Write as _;
use std::process::{Child, Command, Stdio};

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use updraft_api::views::StatusView;
use updraft_tests::process::{NodeProcess, run_to_end, until};
use updraft_tests::self_update::{status, until_status};

use super::*;

/// Fills a pipe. How much it takes depends on the system, and on how many pipes its user has.
fn fill(pipe: &mut std::io::PipeWriter) {
    let flags = fcntl_getfl(&*pipe).expect("it is open");
    fcntl_setfl(&*pipe, flags | OFlags::NONBLOCK).expect("it is open");
    while pipe.write_all(b"\n").is_ok() {}
    fcntl_setfl(&*pipe, flags).expect("it is open");
}

struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_node_goes_on_whatever_becomes_of_its_log() {
    let full_disk = || Stdio::from(fs::File::create("/dev/full").expect("writable"));
    let (gone, pipe) = std::io::pipe().expect("a pipe");
    drop(gone);
    let (_hangs, mut full_pipe) = std::io::pipe().expect("a pipe");
    fill(&mut full_pipe);
    for (name, log) in [("disk", full_disk()), ("gone", pipe.into()), ("hangs", full_pipe.into())] {
        let scratch = scratch();
        let data_dir = repository(scratch.path());
        let mut command = Command::new(PROGRAM.0);
        command.arg("--data-dir").arg(&data_dir).args(["seed", "--listen", "/ip4/127.0.0.1/tcp/0", "--http", "off"]);
        let mut node =
            ChildGuard(command.stdin(Stdio::null()).stdout(full_disk()).stderr(log).spawn().expect("it starts"));
        until_status(&data_dir, name, |status| !status.listen.is_empty());
        for version in ["1.0.0", "1.1.0"] {
            publish(&data_dir, &tree(scratch.path()), version, &[]).succeeded();
        }
        assert!(status(&data_dir).is_some(), "{name}: it answers");
        let pid = rustix::process::Pid::from_child(&node.0);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("it runs");
        let ended = until("its end", || node.0.try_wait().expect("a child"));
        assert!(ended.success(), "{name}: {ended}");
    }
}

#[test]
fn sighup_applies_what_needs_no_restart_and_never_ends_a_node() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let mut node = NodeProcess::start(PROGRAM, &data_dir, ["seed", "--http", "off"]);
    let limit = |status: &StatusView| status.limits.upload.bytes_per_second;
    let mut hang_up = |text: &str| {
        write(&data_dir.join("updraft.toml"), text);
        node.process().signal(rustix::process::Signal::HUP);
    };
    hang_up("upload_limit = \"1MiB/s\"\nmdns = true\n");
    until_status(&data_dir, "the new limit", |status| limit(status) == Some(1 << 20));
    hang_up("upload_limit = \"fast\"\n");
    for said in ["restart the node to apply the change of mdns", "the configuration stays as it was"] {
        until(said, || node.log().contains(said).then_some(()));
    }
    assert_eq!(limit(&node.status()), Some(1 << 20));
    write(&data_dir.join("updraft.toml"), "");
    node.process().signal(rustix::process::Signal::HUP);
    node.until("no limit", |status| limit(status).is_none());
    node.terminate();
}

#[test]
fn a_test_alarm_shows_which_targets_work() {
    let scratch = scratch();
    let data_dir = repository(scratch.path());
    let works = r#"command = ["sh", "-c", "echo $UPDRAFT_TEXT > told"]"#;
    write(&data_dir.join("updraft.toml"), format!("[[notify]]\n{works}\n\n[[notify]]\ncommand = [\"false\"]\n"));
    let mut node = NodeProcess::start(PROGRAM, &data_dir, ["seed", "--http", "off"]);
    let ended = node.run(["notify", "test"]);
    assert_eq!(ended.code, Some(1), "{ended:#?}");
    assert!(ended.stdout.starts_with("accepted by 'sh'\nnot accepted by 'false': "), "{ended:#?}");
    assert!(fs::read_to_string(data_dir.join("told")).expect("the alarm").contains("this is a test"));
    node.terminate();
}

#[test]
fn a_configuration_that_cannot_work_ends_a_node_with_the_code_that_supervisors_do_not_repeat() {
    let scratch = scratch();
    let seed = repository(scratch.path());
    PROGRAM.run(&seed, ["peer"]).failed(USAGE, "holds a repository of its own");
    PROGRAM.run(&scratch.path().join("new"), ["peer"]).failed(USAGE, "belongs to no repository");
    write(&seed.join("updraft.toml"), "max_peers = \"many\"\n");
    PROGRAM.run(&seed, ["seed"]).failed(USAGE, "updraft.toml:1");
}

#[test]
fn windows_need_a_time_zone_that_the_machine_knows() {
    let scratch = scratch();
    let check = |zone: &str, text: &str| {
        write(&scratch.path().join("updraft.toml"), text);
        let mut command = Command::new(PROGRAM.0);
        command.env("TZ", zone).arg("--data-dir").arg(scratch.path()).args(["config", "check"]);
        run_to_end(&mut command, "config check")
    };
    let windows = "\n[[maintenance_windows]]\nfrom = \"02:00\"\nto = \"04:00\"\n";
    check("Nowhere/Land", windows).failed(USAGE, "time_zone");
    check("Nowhere/Land", &format!("time_zone = \"UTC\"\n{windows}")).succeeded();
    check("Nowhere/Land", "mdns = true\n").succeeded();
    check("UTC0", windows).succeeded();
}
