use tempfile::TempDir;
use updraft_api::reply;
use updraft_config::NodeConfig;

use super::*;
use crate::runtime::startup::open::NodeStorage;
use crate::runtime::{RunningNode, start_offline};

/// A seed with a new repository.
async fn seed(products: &[Product]) -> (TempDir, RunningNode) {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    drop(NodeStorage::create(scratch.path(), products).expect("a new repository"));
    let node = start_offline(NodeConfig::new(scratch.path(), NodeRole::Seed).expect("valid")).await.expect("started");
    (scratch, node)
}

async fn catalog(node: &RunningNode) -> Arc<CatalogView> {
    let view = node.event_loop.query(|runtime| runtime.engine.catalog().cloned()).await.expect("it runs");
    view.expect("a repository")
}

#[tokio::test]
async fn a_new_product_belongs_to_the_publisher_that_was_first() {
    let (scratch, node) = seed(&[]).await;
    let (reply, _client) = reply::channel();
    let reply = Arc::new(reply);
    let product: Product = "app".parse().expect("a name");
    let keys = KeyStore::at(scratch.path().join("publishers"));
    let mut ids = Vec::new();
    for label in ["first", "second"] {
        ids.push(keys.generate(label, None).expect("made").public().id());
        let keys = PublisherKeys::at(&keys.path(label), None).expect("a key file");
        let publisher = PublishSession { event_loop: node.event_loop.clone(), reply: reply.clone(), keys };
        // Each publisher began before the product existed.
        publisher.add_product(&product).await.expect("it is there");
    }
    let signers = catalog(&node).await.trusted.signers(&RoleName::releases(&product)).expect("a product");
    assert_eq!(ids.iter().map(|id| signers.lists(id)).collect::<Vec<_>>(), [true, false]);
    node.stop();
    node.stopped().await;
}

#[tokio::test]
async fn any_number_of_publishers_may_sign_at_the_same_time() {
    let product: Product = "app".parse().expect("a name");
    let (scratch, node) = seed(std::slice::from_ref(&product)).await;
    let (reply, _client) = reply::channel();
    let reply = Arc::new(reply);
    let keys = PublisherKeys::at(&scratch.path().join("keys"), None).expect("the keys");
    let version =
        |view: Arc<CatalogView>| view.trusted.role(&RoleName::releases(&product)).map_or(0, |role| role.version);
    let before = version(catalog(&node).await);
    let sign = |_| {
        let event_loop = node.event_loop.clone();
        let reply = reply.clone();
        let keys = keys.clone();
        let product = product.clone();
        let versions = Vec::new();
        let renewal = RetireRequest { product, versions, keep: None, dry_run: false, key: None };
        tokio::spawn(PublishSession { event_loop, reply, keys }.retire(renewal))
    };
    let signing: Vec<_> = (0..12).map(sign).collect();
    for signed in signing {
        signed.await.expect("no panic").expect("it had its turn");
    }
    assert_eq!(version(catalog(&node).await), before + 12);
    node.stop();
    node.stopped().await;
}
