//! Real nodes whose neighbours bring nothing fetch from HTTP servers, and from each other what one of them got.

use updraft_api::views::StatusView;
use updraft_config::NodeConfig;
use updraft_tests::cluster::{Cluster, until, until_found};
use updraft_tests::{http, noise};

mod http_only;

fn holds_it(status: &StatusView) -> bool {
    status.subscriptions[0].installed.as_deref() == Some("1.0.0")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_no_peer_brings_comes_from_a_web_seed_and_spreads_from_there() {
    // This seed uploads no artifacts, but sends peers everything else.
    let silence = |config: &mut NodeConfig| config.settings.limits.always.upload_bytes_per_second = Some(0);
    let mut cluster = Cluster::start_seed(silence).await;
    cluster.admit_guests().await;
    // The web seed is a seed that they do not know. It has other keys, so that artifacts are not encrypted here.
    let web = Cluster::start(0).await;
    let url = format!("http://{}", web.http());
    cluster.add_mirrors(1, |config| config.web_seeds = vec![url.parse().expect("a URL")]).await;
    cluster.add_mirrors(1, |_| {}).await;
    let source = cluster.scratch().join("app.bin");
    std::fs::write(&source, noise("app", 12_000_000)).expect("writable");
    for seed in [&web, &cluster] {
        seed.publish(&source, "1.0.0").await.expect("published");
    }
    let first = until(&cluster.peers[0].node, "the release from the web seed", holds_it).await;
    let second = until(&cluster.peers[1].node, "the release from the peer", holds_it).await;
    let size = first.artifacts[0].size_bytes;
    assert_eq!((first.transfer.bytes_from_web_seeds, first.transfer.bytes_from_seed), (size, 0), "{first:#?}");
    assert!(first.web_seeds[0].bytes_in >= size && first.web_seeds[0].error.is_none(), "{first:#?}");
    assert_eq!(first.artifacts[0].sources[0].peer_id, first.web_seeds[0].url);
    let sent = until(web.seed(), "the bytes that left over HTTP", |status| {
        let sent = status.transfer.bytes_out_http;
        sent >= size && status.artifacts.first().is_some_and(|artifact| artifact.bytes_sent_http == sent)
    });
    let metric = format!("updraft_http_sent_bytes_total {}\n", sent.await.transfer.bytes_out_http);
    until_found("the metric", async || {
        http::get(&web.http().to_string(), "/metrics", &[]).text().contains(&metric).then_some(())
    })
    .await;
    assert_eq!((second.transfer.bytes_from_peers, second.transfer.bytes_from_web_seeds), (size, 0), "{second:#?}");
    cluster.stop().await;
    web.stop().await;
}
