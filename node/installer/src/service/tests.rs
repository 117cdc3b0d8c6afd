//! The contract of every service manager, against a fake `systemctl`. `tests/system` has the real supervisors.

use std::fs;
use std::process::Command;

use updraft_archive::compose::BUNDLE_FILE;
use updraft_platform::atomic;

use super::*;

/// The variable that names the directory with a file for each service that runs.
const RUNNING_VARIABLE: &str = "FAKE_RUNNING";
/// A release with the file `broken` does not start.
const SYSTEMCTL: &str = r#"#!/bin/sh
verb=$1
while [ "$1" != -- ]; do shift; done
shift
for unit; do
    case $verb:$unit in
    *:updraft-log@*) exit 1 ;;
    *:updraft-compose-purge@*) ;;
    restart:*) [ ! -e broken ] && touch "$FAKE_RUNNING/$unit" || exit 1 ;;
    stop:*) rm -f "$FAKE_RUNNING/$unit" ;;
    show:*) [ -e "$FAKE_RUNNING/$unit" ] && echo ActiveState=active || echo ActiveState=inactive ;;
    esac
done
"#;
const JOURNALCTL: &str = "#!/bin/sh\necho '99999999999 host app[7]: last line'\n";
const TIMEOUT_MS: u64 = 60_000;

/// Runs `test` in a process of its own, whose `PATH` has the fakes. Its argument counts the services that run.
async fn with_fake_supervisor(test: impl AsyncFnOnce(&dyn Fn() -> usize)) {
    if let Some(running) = std::env::var_os(RUNNING_VARIABLE) {
        return test(&|| fs::read_dir(&running).expect("readable").count()).await;
    }
    let programs = tempfile::tempdir().expect("a temporary directory");
    let running = tempfile::tempdir().expect("a temporary directory");
    for (name, script) in [("systemctl", SYSTEMCTL), ("journalctl", JOURNALCTL)] {
        atomic::write(&programs.path().join(name), script.as_bytes(), 0o755).expect("writable");
    }
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args(["--exact", std::thread::current().name().expect("the name of the test")]);
    command.env("PATH", format!("{}:/usr/bin:/bin", programs.path().display())).env(RUNNING_VARIABLE, running.path());
    let output = command.output().expect("it runs");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}");
}

/// A service whose current release has these empty files.
fn service_with(files: &[&str], activation: &Activation) -> (tempfile::TempDir, Service) {
    let root = tempfile::tempdir().expect("a temporary directory");
    let release = root.path().join("current");
    fs::create_dir(&release).expect("writable");
    for file in files {
        fs::write(release.join(file), "").expect("writable");
    }
    let used = |unit: &str| ComposeUnits::of(unit).map(|units| ComposeUnits { were_used: true, ..units });
    let service = Service::choose(root.path(), activation, used);
    (root, service)
}

fn packaged_unit() -> Activation {
    Activation { starter: StartMethod::Units(vec!["updraft-app@app.service".to_owned()]), timeout_ms: TIMEOUT_MS }
}

fn command(words: &[&str]) -> Activation {
    let starter = StartMethod::Command(words.iter().map(|&word| word.to_owned()).collect());
    Activation { starter, timeout_ms: TIMEOUT_MS }
}

async fn start(service: &Service) -> Result<(), FailureCause> {
    let version = semver::Version::new(1, 0, 0);
    let context = HookContext { product: "app".parse().expect("a name"), version, previous: None };
    service.start(&context).await.0.map_err(|failure| failure.cause)
}

async fn check_contract(files: &[&str], activation: &Activation, running: &dyn Fn() -> usize) -> AnyManager {
    let (_root, service) = service_with(files, activation);
    let capabilities = activation.capabilities();
    let timeout = service.target.timeout;
    assert!(!service.started_this_process());

    // A start that should end this process has failed if it returns.
    let ends_process = capabilities.reboots || capabilities.replaces_node;
    assert_eq!(start(&service).await.is_err(), ends_process, "{service:?}");
    assert_eq!(running(), usize::from(capabilities.supervises), "{service:?}");
    assert_eq!(service.state(timeout).await.inactive, None, "{service:?}");

    // After a crash, the node repeats its requests.
    for _ in 0..2 {
        let stopped = if capabilities.can_stop { Ok(()) } else { Err(ServiceError::Unsupported) };
        assert_eq!(service.stop().await, stopped, "{service:?}");
        assert_eq!(running(), 0, "{service:?}");
        assert_eq!(service.purge().await, Ok(()), "{service:?}");
    }
    let state = service.state(timeout).await;
    assert_eq!(state.inactive.is_some(), capabilities.supervises, "{service:?}");
    let output = service.with_logs("check".to_owned(), &state, SystemTime::now()).await;
    assert_eq!(output, if capabilities.supervises { "last line\ncheck" } else { "check" }, "{service:?}");

    fs::write(service.target.release.join("broken"), "").expect("writable");
    let cause = if capabilities.reboots { FailureCause::Starter } else { FailureCause::Release };
    assert_eq!(start(&service).await, Err(cause), "{service:?}");
    service.manager
}

#[tokio::test]
async fn every_manager_does_what_its_capabilities_promise() {
    with_fake_supervisor(async |running| {
        assert!(matches!(check_contract(&[], &packaged_unit(), running).await, AnyManager::System(_)));
        assert!(matches!(check_contract(&[BUNDLE_FILE], &packaged_unit(), running).await, AnyManager::Compose(_)));
        let command = command(&["test", "!", "-e", "broken"]);
        assert!(matches!(check_contract(&[], &command, running).await, AnyManager::Command(_)));
        let reboot = Activation { starter: StartMethod::Reboot(vec!["true".to_owned()]), timeout_ms: 50 };
        assert!(matches!(check_contract(&[], &reboot, running).await, AnyManager::Reboot(_)));
        let itself = Activation { starter: StartMethod::Node, timeout_ms: 1 };
        assert!(matches!(check_contract(&[], &itself, running).await, AnyManager::SelfUpdate(_)));
    })
    .await;
}

#[tokio::test]
async fn after_a_change_of_kind_the_old_release_is_stopped() {
    with_fake_supervisor(async |running| {
        let (_plain_root, plain) = service_with(&[], &packaged_unit());
        let (_compose_root, compose) = service_with(&[BUNDLE_FILE], &packaged_unit());
        for (old, new) in [(&plain, &compose), (&compose, &plain)] {
            assert_eq!(start(old).await, Ok(()));
            assert_eq!(new.stop().await, Ok(()));
            assert_eq!(running(), 0);
        }
    })
    .await;
}

#[tokio::test]
async fn a_start_command_that_is_missing_is_the_fault_of_whoever_should_have_it() {
    let (root, service) = service_with(&[], &command(&["true"]));
    let absolute = service.target.release.join("start");
    for (program, cause) in [
        ("no-such-program", FailureCause::Starter),
        ("/nonexistent/start", FailureCause::Starter),
        ("./start", FailureCause::Release),
        ("bin/start", FailureCause::Release),
        (absolute.to_str().expect("a plain name"), FailureCause::Release),
    ] {
        assert_eq!(start(&Service::new(root.path(), &command(&[program]))).await, Err(cause), "{program}");
    }
}
