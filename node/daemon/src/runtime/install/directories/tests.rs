//! Install workers with real directories and a real database, whose tables go missing for a while.

use std::collections::BTreeMap;
use std::time::Duration;

use rusqlite::Connection;
use updraft_engine::io::{AttemptOutcome, CheckRequest, EventKind, HookContext, InstallState, InstalledRelease};
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::ManifestBuilder;
use updraft_protocol::names::{Channel, ReleaseId};
use updraft_protocol::release::{ArtifactFormat, ManifestRef, ReleaseContent, ReleaseNotes};
use updraft_test_support::DEADLINE;

use super::*;

struct Fixture {
    scratch: tempfile::TempDir,
    installs: InstallWorkers,
    done: mpsc::Receiver<Input>,
    storage: NodeStorage,
}

impl Fixture {
    fn new() -> Self {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let product = "app".parse().expect("a name");
        let storage = NodeStorage::create(&scratch.path().join("data"), &[product]).expect("a new repository");
        let (sender, done) = mpsc::channel(16);
        let token = CancellationToken::new;
        let installs = InstallWorkers::new(&storage, &sender, 2, &[], &token(), &token());
        Self { scratch, installs, done, storage }
    }

    fn directory(&self, name: &str) -> String {
        self.scratch.path().join(name).to_str().expect("UTF-8").to_owned()
    }

    async fn step(&mut self, directory: &str, step: InstallJob) {
        if let Some((queue, job)) = self.installs.route(directory, step) {
            queue.send(job).await.expect("the thread runs");
        }
    }

    async fn response(&mut self) -> InstallResponse {
        let input = tokio::time::timeout(DEADLINE, self.done.recv()).await.expect("in time").expect("the threads run");
        let Input::Install { response: answer, .. } = input else { panic!("no answer: {input:?}") };
        answer
    }

    /// Waits until all queued steps of `directory` are done.
    async fn until_idle(&mut self, directory: &str) {
        let inspect = InstallEffect::Inspect { release_dir: "1.0.0".to_owned(), settings: Box::default() };
        self.step(directory, InstallJob::Install(inspect)).await;
        assert!(matches!(self.response().await, InstallResponse::Inspected { .. }));
    }

    /// Renames a table, to take it away or give it back.
    fn rename(&self, from: &str, to: &str) {
        let database = Connection::open(self.storage.store.state_path()).expect("it is there");
        database.execute_batch(&format!("ALTER TABLE {from} RENAME TO {to}")).expect("nobody writes now");
    }

    fn history(&self) -> Vec<String> {
        let rows = self.storage.state.history(10, None, false).expect("readable");
        rows.into_iter().map(|row| row.text).collect()
    }

    /// A release in the store whose unpacking would fail.
    fn release(&self) -> Release {
        let mut builder = ManifestBuilder::new();
        builder.update(b"no archive");
        let manifest = builder.finish().expect("not empty");
        self.storage.store.begin(&manifest).expect("room on the disk");
        let path = "releases/app/1.1.0/any/app.tar.zst".to_owned();
        let (id, file_name) = ReleaseId::from_path(&path).expect("a release path");
        Release {
            id,
            file_name,
            path,
            artifact: *manifest.artifact(),
            length: manifest.length(),
            format: ArtifactFormat::TarZst,
            content: ReleaseContent { sha256: Digest::of(b"content"), length: 100, entries: 3, files_sha256: None },
            manifest: ManifestRef { sha256: Digest::of(b"manifest"), length: 64 },
            channels: [Channel::stable()].into(),
            min_from: None,
            notes: ReleaseNotes::None,
            critical: false,
            irreversible_since: None,
            has_steps: false,
            attributes: BTreeMap::new(),
        }
    }
}

fn check() -> InstallEffect {
    InstallEffect::Check {
        transaction: "check".to_owned(),
        request: CheckRequest { number: 1, is_probe: true, restarts: None, wants_log: false },
        settings: Box::default(),
        context: HookContext {
            product: "app".parse().expect("a name"),
            version: "1.0.0".parse().expect("a version"),
            previous: None,
        },
        is_first: true,
    }
}

fn installed(version: &str) -> InstalledRelease {
    InstalledRelease {
        version: version.parse().expect("a version"),
        artifact: Digest::of(version.as_bytes()),
        release_dir: version.to_owned(),
    }
}

fn line(directory: &str, state: InstallState, outcome: Option<AttemptOutcome>) -> InstallJob {
    InstallJob::Journal(Box::new(JournalEntry {
        to: Some(installed("1.0.0")),
        attempts: 0,
        outcome,
        ..JournalEntry::new(directory.to_owned(), "app".parse().expect("a name"), state, "one".to_owned())
    }))
}

fn committed(text: &str) -> AttemptOutcome {
    AttemptOutcome {
        installed: Some((installed("1.0.0"), None)),
        quarantine: None,
        kind: EventKind::Installed,
        version: "1.0.0".parse().expect("a version"),
        text: text.to_owned(),
    }
}

fn switch() -> InstallJob {
    let transaction = "one".to_owned();
    let release_dir = "missing".to_owned();
    InstallJob::Install(InstallEffect::Switch { transaction, release_dir, is_new: true })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_step_is_taken_before_its_line_and_the_line_is_written_once_it_can_be() {
    let mut fixture = Fixture::new();
    let directory = fixture.directory("app");
    fixture.rename("facts", "elsewhere");
    fixture.step(&directory, line(&directory, InstallState::Armed, None)).await;
    fixture.step(&directory, switch()).await;
    let InstallResponse::Switched { result: Err(failure), .. } = fixture.response().await else {
        panic!("not refused")
    };
    assert!(failure.cause == FailureCause::Environment && failure.reason.contains("journal"), "{failure:?}");
    fixture.rename("elsewhere", "facts");
    // A retry needs no new line.
    fixture.step(&directory, switch()).await;
    let InstallResponse::Switched { result: Err(failure), .. } = fixture.response().await else {
        panic!("there is nothing there")
    };
    assert!(!failure.reason.contains("journal"), "{failure:?}");
    let line = fixture.storage.state.last_entry(std::path::Path::new(&directory)).expect("readable").expect("written");
    assert_eq!(line.state, InstallState::Armed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_installed_below_the_mount_point_of_a_disk_that_is_not_mounted_yet() {
    let mut fixture = Fixture::new();
    let directory = fixture.directory("app");
    fixture.storage.state.put_fact(&format!("{MOUNT_KEY_PREFIX}{directory}"), &directory).expect("written");
    fixture.step(&directory, switch()).await;
    let InstallResponse::Switched { result: Err(failure), .. } = fixture.response().await else {
        panic!("not refused")
    };
    assert!(
        failure.cause == FailureCause::Environment && failure.reason.contains("nothing is mounted at"),
        "{failure:?}"
    );
    assert!(!Path::new(&directory).exists());
    std::fs::create_dir_all(Path::new(&directory).join("releases")).expect("writable");
    fixture.step(&directory, switch()).await;
    let InstallResponse::Switched { result: Err(failure), .. } = fixture.response().await else {
        panic!("nothing is there")
    };
    assert!(!failure.reason.contains("mounted"), "{failure:?}");
    let known: Option<String> =
        fixture.storage.state.fact(&format!("{MOUNT_KEY_PREFIX}{directory}")).expect("readable");
    assert!(known.is_some_and(|known| known != directory), "it is there now");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn how_an_install_ended_is_written_late_rather_than_never() {
    let mut fixture = Fixture::new();
    let directory = fixture.directory("app");
    fixture.rename("facts", "elsewhere");
    fixture.step(&directory, line(&directory, InstallState::Switched, None)).await;
    fixture.step(&directory, line(&directory, InstallState::Committed, Some(committed("1.0.0 is installed")))).await;
    fixture.step(&directory, line(&directory, InstallState::Fetching, None)).await;
    fixture.until_idle(&directory).await;
    assert_eq!(fixture.history(), Vec::<String>::new());
    fixture.rename("elsewhere", "facts");
    fixture.until_idle(&directory).await;
    assert_eq!(fixture.history(), ["1.0.0 is installed"]);
    let at = std::path::Path::new(&directory);
    let installed = fixture.storage.state.releases(at).expect("readable").installed.expect("written");
    assert_eq!(installed.version.to_string(), "1.0.0");
    let line = fixture.storage.state.last_entry(at).expect("readable").expect("written");
    assert_eq!(line.state, InstallState::Fetching, "the last line is the one that counts");
    fixture.until_idle(&directory).await;
    assert_eq!(fixture.history().len(), 1, "once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_follows_a_hold_waits_until_it_is_written() {
    let mut fixture = Fixture::new();
    let directory = fixture.directory("app");
    let hold = HoldChange {
        directory: directory.clone(),
        product: "app".parse().expect("a name"),
        version: None,
        reason: Some("an operator went back".to_owned()),
    };
    let (told, written) = oneshot::channel();
    fixture.rename("facts", "elsewhere");
    fixture.step(&directory, InstallJob::AwaitHold(hold.clone(), written)).await;
    fixture.step(&directory, switch()).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(fixture.done.try_recv().is_err(), "nothing is begun before it is known whether the hold is on disk");
    told.send(journal::write_hold(&fixture.storage, &hold).map_err(|error| error.to_string())).expect("somebody waits");
    let InstallResponse::Switched { result: Err(failure), .. } = fixture.response().await else {
        panic!("not refused")
    };
    assert!(failure.reason.contains("facts"), "{failure:?}");
    fixture.rename("elsewhere", "facts");
    fixture.until_idle(&directory).await;
    let rows = fixture.storage.state.holds(&hold.product).expect("readable");
    assert_eq!(rows, [(None, "an operator went back".to_owned())]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_directory_unpacks_at_a_time_and_holds_up_no_health_check() {
    let mut fixture = Fixture::new();
    let busy = fixture.directory("busy");
    let ill = fixture.directory("ill");
    let release = Arc::new(fixture.release());
    let unpacking = fixture.installs.unpacking.clone().try_acquire_owned().expect("nobody unpacks yet");
    let stage = InstallEffect::Stage {
        settings: Box::default(),
        transaction: "one".to_owned(),
        release,
        patch: None,
        release_dir: "1.1.0".to_owned(),
    };
    fixture.step(&busy, InstallJob::Install(stage)).await;
    fixture.until_idle(&ill).await;
    fixture.step(&busy, InstallJob::Install(check())).await;
    assert!(matches!(fixture.response().await, InstallResponse::Checked { .. }));
    // An abandoned install stops waiting for its permit.
    fixture.installs.abandon(&busy, "one");
    let InstallResponse::Staged { result: Err(failure), .. } = fixture.response().await else { panic!("not given up") };
    assert!(failure.cause == FailureCause::Environment, "{failure:?}");
    drop(unpacking);
}
