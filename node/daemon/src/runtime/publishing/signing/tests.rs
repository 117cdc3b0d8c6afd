use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use serde_json::Value;
use tokio::sync::oneshot;
use updraft_api::channels::ChannelRequest;
use updraft_api::messages::{ApiRequest, PublishRequest};
use updraft_api::{ApiCall, reply};
use updraft_config::{NodeConfig, NodeRole};
use updraft_engine::io::Actor;
use updraft_engine::publish::policy::ChannelChange;
use updraft_platform::atomic::steps::{self, DiskStep};
use updraft_platform::lock::lock;
use updraft_protocol::names::Channel;

use crate::runtime::start_offline;
use crate::runtime::startup::open::NodeStorage;

/// The disk takes as long as the test wants.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_takes_two_syncs_and_the_seed_answers_meanwhile() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let data_dir = scratch.path().join("seed");
    let product: updraft_protocol::names::Product = "app".parse().expect("a name");
    drop(NodeStorage::create(&data_dir, std::slice::from_ref(&product)).expect("a new repository"));
    let config = NodeConfig::new(&data_dir, NodeRole::Seed).expect("valid");
    let node = start_offline(config).await.expect("started");
    let file = scratch.path().join("app.bin");
    std::fs::write(&file, "a release").expect("written");
    let release = PublishRequest::new(file, product.clone(), semver::Version::new(1, 0, 0), 1);
    node.request::<Value>(ApiRequest::Publish(Box::new(release))).await.expect("published");

    let places = [data_dir.join("metadata"), data_dir.join("targets")];
    let (begins, begun) = oneshot::channel();
    let (goes_on, may_go_on) = mpsc::sync_channel(1);
    let begins = Mutex::new(Some(begins));
    let may_go_on = Mutex::new(may_go_on);
    let count = Arc::new(AtomicUsize::new(0));
    let counted = count.clone();
    steps::listen(move |step| {
        let (DiskStep::SyncFile(path) | DiskStep::SyncDir(path)) = step else { return };
        if places.iter().any(|place| path.starts_with(place)) {
            counted.fetch_add(1, Ordering::Relaxed);
            if let Some(begins) = lock(&begins).take() {
                begins.send(()).expect("the test waits");
                lock(&may_go_on).recv().expect("the test goes on");
            }
        }
    });
    let request = ChannelRequest {
        product,
        channel: Channel::stable(),
        change: ChannelChange::Pause { reason: None },
        dry_run: false,
    };
    let changing = node.request::<Value>(ApiRequest::ChangeChannel(Box::new(request)));
    let asking = async {
        begun.await.expect("something is saved");
        let status = node.request::<Value>(ApiRequest::Status { explain: false }).await;
        goes_on.send(()).expect("the disk waits");
        status.expect("answered")
    };
    let (changed, status) = tokio::join!(changing, asking);
    assert_eq!(changed.expect("signed")["timestamp_version"], 3);
    assert_eq!(status["repository"]["head"]["timestamp_version"], 2, "nobody has it before it is safe: {status}");
    node.stop();
    node.stopped().await;
    assert_eq!(count.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn a_seed_that_lacks_a_root_signs_nothing() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let product: updraft_protocol::names::Product = "app".parse().expect("a name");
    let storage = NodeStorage::create(scratch.path(), std::slice::from_ref(&product)).expect("a new repository");
    storage.metadata.put("3.root.json", b"{}").expect("put");
    drop(storage);
    let node = start_offline(NodeConfig::new(scratch.path(), NodeRole::Seed).expect("valid")).await.expect("started");
    let request = ChannelRequest {
        product,
        channel: Channel::stable(),
        change: ChannelChange::Pause { reason: None },
        dry_run: false,
    };
    let refused =
        node.request::<Value>(ApiRequest::ChangeChannel(Box::new(request))).await.expect_err("root 2 is missing");
    assert!(refused.message.contains("it has root 3"), "{refused:?}");
    node.stop();
    node.stopped().await;
}

#[tokio::test]
async fn the_request_of_a_disconnected_client_is_not_signed() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    drop(NodeStorage::create(scratch.path(), &["app".parse().expect("a name")]).expect("a new repository"));
    let node = start_offline(NodeConfig::new(scratch.path(), NodeRole::Seed).expect("valid")).await.expect("started");
    let admit = || ApiRequest::Guests(updraft_api::members::GuestsRequest::all());
    let (sender, client) = reply::channel();
    drop(client);
    node.calls
        .send(ApiCall {
            request: admit(),
            actor: Actor::default(),
            files: Vec::new(),
            signers: Vec::new(),
            reply: sender,
        })
        .await
        .expect("it runs");
    node.request::<Value>(admit()).await.expect("guests were not admitted before");
    node.stop();
    node.stopped().await;
}
