use std::path::{Path, PathBuf};

use serde_json::Value;
use updraft_api::members::RevokeRequest;
use updraft_api::messages::{ApiRequest, ErrorBody, ErrorCode, PublishRequest};
use updraft_config::{NodeConfig, NodeRole};
use updraft_engine::io::NodeRecord;
use updraft_protocol::peer::PeerId;
use updraft_test_support::object_store::{FakeObjectStore, give_credentials};
use updraft_test_support::{until_found, until_free};

use super::*;
use crate::runtime::start;
use crate::runtime::{RunningNode, StartError, start_offline};

/// Two machines, and a bucket for the seeds on them.
struct SeedPair {
    scratch: tempfile::TempDir,
    store: FakeObjectStore,
}

impl SeedPair {
    /// Creates a repository on the first machine.
    async fn new() -> Self {
        let pair = Self {
            scratch: tempfile::tempdir().expect("a temporary directory"),
            store: FakeObjectStore::start().await,
        };
        drop(NodeStorage::create(&pair.directory("one"), &["app".parse().expect("a name")]).expect("a new repository"));
        for name in ["one", "two"] {
            give_credentials(&pair.directory(name));
        }
        pair
    }

    fn directory(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    fn config(&self, name: &str) -> NodeConfig {
        NodeConfig {
            bucket: Some(self.store.bucket().parse().expect("an address")),
            listen: vec!["/ip4/127.0.0.1/tcp/0".to_owned()],
            http: None,
            adopt_wait_seconds: 0,
            ..NodeConfig::new(&self.directory(name), NodeRole::Seed).expect("defaults are valid")
        }
    }

    async fn start(&self, name: &str) -> RunningNode {
        start(self.config(name)).await.expect("it is the leader")
    }

    async fn stop(&self, name: &str, node: RunningNode) {
        node.stop();
        node.stopped().await;
        until_free(&self.directory(name)).await;
    }

    /// Copies the backup key from the first machine to the second.
    async fn copy_key(&self) {
        let key = std::fs::read_to_string(self.directory("one").join("bucket.key")).expect("the first start makes it");
        import_key(&self.config("two"), &key).await.expect("it fits");
    }

    async fn publish(&self, seed: &RunningNode, version: &str) -> Result<Value, ErrorBody> {
        let file = self.scratch.path().join("app.bin");
        std::fs::write(&file, version.repeat(1_000)).expect("writable");
        let version = version.parse().expect("a version");
        let request = PublishRequest::new(file, "app".parse().expect("a name"), version, 3);
        seed.request(ApiRequest::Publish(Box::new(request))).await
    }

    /// The version of the timestamp that members see.
    fn served_version(&self) -> u64 {
        let timestamp = self.store.file("metadata/timestamp.json").unwrap_or_default();
        let timestamp: Value = serde_json::from_slice(&timestamp).unwrap_or_default();
        timestamp["signed"]["version"].as_u64().unwrap_or(0)
    }
}

async fn releases(seed: &RunningNode) -> Vec<String> {
    let view: Value = seed.request(ApiRequest::Releases { product: None }).await.expect("answered");
    let releases = view["releases"].as_array().expect("a list").iter();
    let mut versions: Vec<_> =
        releases.map(|release| release["version"].as_str().expect("a version").to_owned()).collect();
    versions.sort();
    versions
}

fn other_leader(error: StartError) -> OtherLeader {
    match error {
        StartError::Failover(FailoverError::NotLeader(other)) => *other,
        error => panic!("something else: {error}"),
    }
}

fn is_readable(path: &Path, store: &FakeObjectStore) -> bool {
    let bytes = std::fs::read(path).expect("readable");
    let has_it = |path: &String| {
        let file = store.file(path).expect("listed");
        file.windows(64).any(|part| part == &bytes[..64])
    };
    store.paths().iter().any(has_it)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seed_that_takes_over_knows_everything_and_the_other_one_stays_quiet() {
    let pair = SeedPair::new().await;
    let one = pair.start("one").await;
    pair.publish(&one, "1.0.0").await.expect("published");
    assert!(!is_readable(&pair.scratch.path().join("app.bin"), &pair.store), "only members read releases");
    assert!(!is_readable(&pair.directory("one").join("keys/members.pem"), &pair.store));

    let error = start_offline(pair.config("two")).await.expect_err("it lacks the key");
    assert!(error.to_string().contains("--bucket-key"), "{error}");
    pair.copy_key().await;
    let error = start_offline(pair.config("two")).await.expect_err("another seed is the leader");
    assert_eq!(other_leader(error).address.to_string(), pair.store.bucket());

    take_over(&pair.config("two")).await.expect("the operator says so");
    let refused = pair.publish(&one, "1.1.0").await.expect_err("it has lost");
    assert!(refused.message.contains("is the leader"), "{refused:?}");
    one.lease_lost().await;
    pair.stop("one", one).await;
    let two = pair.start("two").await;
    assert_eq!(releases(&two).await, ["1.0.0"]);
    pair.publish(&two, "1.1.0").await.expect("published");
    let shown = pair.served_version();
    assert_eq!(pair.store.replay_all(), 0, "requests that arrive late change nothing");
    assert_eq!(pair.served_version(), shown);
    other_leader(start_offline(pair.config("one")).await.expect_err("it lost for good"));
    pair.stop("two", two).await;

    take_over(&pair.config("one")).await.expect("back again");
    let one = pair.start("one").await;
    assert_eq!(releases(&one).await, ["1.0.0", "1.1.0"]);
    pair.stop("one", one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_published_counts_even_if_the_seed_dies_before_anybody_sees_it() {
    let pair = SeedPair::new().await;
    let one = pair.start("one").await;
    pair.publish(&one, "1.0.0").await.expect("published");
    let before = pair.served_version();
    pair.store.refuse("timestamp.json");
    pair.store.lose_responses("seed/backup", 2);
    pair.publish(&one, "1.1.0").await.expect("the backup has it");
    assert_eq!(pair.served_version(), before);
    pair.stop("one", one).await;
    pair.store.permit();
    pair.copy_key().await;
    take_over(&pair.config("two")).await.expect("taken over");
    let two = pair.start("two").await;
    assert_eq!(releases(&two).await, ["1.0.0", "1.1.0"]);
    until_found("the release in the bucket", async || (pair.served_version() > before).then_some(())).await;
    pair.stop("two", two).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_a_ticket_at_a_deposed_leader_reports_an_error() {
    let pair = SeedPair::new().await;
    let one = pair.start("one").await;
    let request: RevokeRequest = serde_json::from_str(r#"{"ticket":"default"}"#).expect("a request");
    let _: Value = one.request(ApiRequest::Revoke(request.clone())).await.expect("the bucket has it");
    pair.copy_key().await;
    take_over(&pair.config("two")).await.expect("the operator says so");
    let refused = one.request::<Value>(ApiRequest::Revoke(request)).await.expect_err("only this seed knows it");
    assert!(refused.message.contains("is the leader"), "{refused:?}");
    one.lease_lost().await;
    pair.stop("one", one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_takes_over_from_a_silent_leader() {
    let pair = SeedPair::new().await;
    let one = pair.start("one").await;
    pair.copy_key().await;
    other_leader(start(pair.config("two")).await.expect_err("another seed is the leader"));
    let config = NodeConfig { take_over_after: Some(Duration::from_millis(400)), ..pair.config("two") };
    pair.stop("one", one).await;
    stand_by(&config).await.expect("taken over");
    let two = start(config).await.expect("it is the leader now");
    let status: Value = two.request(ApiRequest::Status { explain: false }).await.expect("answered");
    assert_eq!(status["signing"]["state"], "ready", "{status}");
    pair.stop("two", two).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seed_whose_backup_was_deleted_signs_once_the_operator_trusts_its_metadata() {
    let pair = SeedPair::new().await;
    let one = pair.start("one").await;
    pair.publish(&one, "1.0.0").await.expect("published");
    let bucket = one.event_loop.lease.as_ref().expect("it has a bucket").bucket.clone();
    pair.stop("one", one).await;
    bucket.remove(BACKUP_PATH).await.expect("deleted");
    let one = pair.start("one").await;
    let refused = pair.publish(&one, "1.1.0").await.expect_err("another seed may have signed");
    assert_eq!(refused.code, ErrorCode::BlockedByPolicy);
    let _: Value = one.request(ApiRequest::TrustMetadata {}).await.expect("trusted");
    pair.stop("one", one).await;
    let one = pair.start("one").await;
    pair.publish(&one, "1.1.0").await.expect("published");
    pair.stop("one", one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_backup_without_a_position_is_restored_only_on_a_new_machine() {
    let pair = SeedPair::new().await;
    let one = pair.start("one").await;
    pair.publish(&one, "1.0.0").await.expect("published");
    let bucket = one.event_loop.lease.as_ref().expect("it has a bucket").bucket.clone();
    pair.stop("one", one).await;
    // This backup of 0.1.0 has the current metadata, and rows that may be older.
    let key = backup::BackupKey::open(&pair.directory("one"), false).expect("the first start makes it");
    let mut old: Value = key.decrypt(&pair.store.file(BACKUP_PATH).expect("written")).expect("its own");
    old.as_object_mut().and_then(|fields| fields.remove("position")).expect("it has one");
    old["holder"] = serde_json::json!({ "id": 1, "name": "earlier", "at": wall_clock().plus_seconds(-600) });
    let put_back = async || {
        bucket.remove(BACKUP_PATH).await.expect("deleted");
        bucket.replace(BACKUP_PATH, &key.encrypt(&old).expect("encrypted").into(), None).await.expect("written");
    };
    put_back().await;
    let one = start(pair.config("one")).await.expect("it does not take the backup for that of a successor");
    pair.stop("one", one).await;

    put_back().await;
    pair.copy_key().await;
    take_over(&pair.config("two")).await.expect("restored");
    until_free(&pair.directory("two")).await;
    let two = pair.start("two").await;
    assert_eq!(releases(&two).await, ["1.0.0"]);
    pair.stop("two", two).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_bucket_has_counts_though_this_disk_refuses_it() {
    let pair = SeedPair::new().await;
    let one = pair.start("one").await;
    pair.publish(&one, "1.0.0").await.expect("published");
    let mut repositories = std::fs::read_dir(pair.directory("one").join("metadata")).expect("readable");
    let signed = repositories.next().expect("there is one").expect("readable").path().join("signed");
    // A file cannot replace a directory.
    std::fs::remove_file(&signed).expect("what was signed last");
    std::fs::create_dir(&signed).expect("writable");
    pair.publish(&one, "1.1.0").await.expect("the bucket has it");
    let shown = pair.served_version();
    std::fs::remove_dir(&signed).expect("empty");
    pair.publish(&one, "1.2.0").await.expect("published");
    assert_eq!(pair.served_version(), shown + 1, "members saw the other version");
    assert_eq!(releases(&one).await, ["1.0.0", "1.1.0", "1.2.0"]);
    pair.stop("one", one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_and_the_backup_after_it_have_every_machine_together() {
    let pair = SeedPair::new().await;
    let one = pair.start("one").await;
    let state = &one.event_loop.storage.state;
    let lease = one.event_loop.lease.clone().expect("it has a bucket");
    let peer = |number: u8| PeerId::from_bytes(&[number; 8]).expect("in bounds");
    for number in 1..=4 {
        lease.write_archive().await.expect("written");
        let joined = (peer(number), NodeRecord::new(wall_clock()));
        state.put_nodes(&[joined], &[peer(number - 1)]).expect("written");
    }
    lease.renew().await.expect("written");
    let archives = pair.store.paths().into_iter().filter(|path| path.starts_with(ARCHIVES_DIR));
    assert_eq!(archives.count(), 2, "nobody needs the older ones");
    pair.copy_key().await;
    take_over(&pair.config("two")).await.expect("the operator says so");
    let storage = NodeStorage::open_existing(&pair.directory("two")).expect("a repository");
    let machines = storage.state.nodes().expect("read");
    let is_known = |number| machines.iter().any(|(machine, _)| *machine == peer(number));
    assert_eq!([1, 2, 3, 4].map(is_known), [false, false, false, true]);
    drop(lease);
    pair.stop("one", one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_is_here_stays_beside_one_of_the_same_name() {
    let pair = SeedPair::new().await;
    let one = pair.start("one").await;
    pair.stop("one", one).await;
    pair.copy_key().await;
    let [theirs, here] = ["one", "two"].map(|name| pair.directory(name).join("keys"));
    std::fs::create_dir(&here).expect("a new directory");
    std::fs::write(here.join("members.pem"), "another key").expect("writable");
    take_over(&pair.config("two")).await.expect("the operator says so");
    let read = |path: PathBuf| std::fs::read_to_string(path).expect("readable");
    assert_eq!(read(here.join("members-2.pem")), "another key");
    assert_eq!(read(here.join("members.pem")), read(theirs.join("members.pem")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_backup_key_does_not_replace_the_existing_one() {
    let pair = SeedPair::new().await;
    let one = pair.start("one").await;
    pair.stop("one", one).await;
    let file = pair.directory("one").join("bucket.key");
    let right = std::fs::read(&file).expect("the first start makes it");
    for wrong in ["hello", &"0".repeat(64)] {
        let error = import_key(&pair.config("one"), wrong).await.expect_err("another key");
        assert!(error.to_string().contains("--bucket-key"), "{error}");
        assert_eq!(std::fs::read(&file).expect("still there"), right);
    }
    let elsewhere = pair.store.bucket().replace("updates?", "updates/elsewhere?");
    let config = NodeConfig { bucket: Some(elsewhere.parse().expect("an address")), ..pair.config("one") };
    import_key(&config, &"0".repeat(64)).await.expect_err("there is no backup");
    assert_eq!(std::fs::read(&file).expect("still there"), right);
}

#[tokio::test]
async fn a_seed_without_a_bucket_needs_no_lease() {
    let pair = SeedPair::new().await;
    let config = NodeConfig { bucket: None, ..pair.config("one") };
    pair.stop("one", start_offline(config).await.expect("started")).await;
    assert_eq!(pair.store.paths(), Vec::<String>::new());
    assert!(!pair.directory("one").join("bucket.key").exists());
}
