//! Responses that need no file: updates, health and metrics.

use super::access::token;
use super::*;

#[tokio::test]
async fn an_app_behind_is_offered_the_update() {
    let (status, headers, body) = get_once("GET /update?product=editor&version=1.0.0 HTTP/1.1").await;
    let name = artifact_name();
    let sha256 = Digest::of(BODY);
    assert_eq!(status, 200);
    assert!(headers.contains("content-type: application/json"), "{headers}");
    assert_eq!(
        body,
        format!(
            "{{\"product\":\"editor\",\"version\":\"1.1.0\",\"platform\":\"any\",\"url\":\"/targets/{name}\",\"sha256\":\"{sha256}\",\"length\":10,\"notes\":null,\"target\":\"releases/editor/1.1.0/any/editor.tar.zst\"}}\n"
        )
    );
}

#[tokio::test]
async fn a_current_app_gets_204_and_no_body() {
    let (status, headers, body) = get_once("GET /update?product=editor&version=1.1.0 HTTP/1.1").await;
    assert_eq!((status, body.as_str()), (204, ""));
    assert!(headers.contains("cache-control: no-store"), "the next answer may be another: {headers}");
}

#[tokio::test]
async fn unknown_products_and_channels_are_404_and_bad_input_400() {
    for (query, expected) in [
        ("product=other&version=1.0.0", 404),
        ("product=editor&version=1.0.0&channel=beta", 404),
        ("product=editor&version=one", 400),
        ("product=editor", 400),
    ] {
        let (status, _, body) = get_once(&format!("GET /update?{query} HTTP/1.1")).await;
        assert_eq!(status, expected, "{query}");
        assert!(body.starts_with("{\"error\":\""), "{body}");
    }
}

#[tokio::test]
async fn a_bare_update_lists_the_newest_of_every_product() {
    let (status, _, body) = get_once("GET /update HTTP/1.1").await;
    assert_eq!(status, 200);
    assert!(body.starts_with("{\"releases\":[{\"product\":\"editor\""), "{body}");
}

#[tokio::test]
async fn health_has_reasons() {
    assert_eq!(get_once("GET /healthz HTTP/1.1").await.2, "{\"problems\":[],\"status\":\"ok\"}\n");
    let fake = FakeRepository { problems: vec!["the head has expired".to_owned()], ..FakeRepository::new() };
    let (gateway, _shutdown) = start(fake, RouteSet::Full).await;
    let (status, _, body) = send_raw(gateway.address, "GET /healthz HTTP/1.1").await;
    assert_eq!(status, 503);
    assert_eq!(body, b"{\"problems\":[\"the head has expired\"],\"status\":\"unwell\"}\n");
}

#[tokio::test]
async fn metrics_are_at_one_address_only() {
    for (face, metrics, update) in
        [(RouteSet::Full, 200, 200), (RouteSet::WithoutMetrics, 404, 200), (RouteSet::MetricsOnly, 200, 404)]
    {
        let (gateway, _shutdown) = start(FakeRepository::new(), face).await;
        let here = "GET /metrics HTTP/1.1\r\nHost: localhost";
        assert_eq!(send_raw(gateway.address, here).await.0, metrics, "{face:?}");
        assert_eq!(send_raw(gateway.address, "GET /update HTTP/1.1").await.0, update, "{face:?}");
    }
}

#[tokio::test]
async fn other_methods_and_paths_are_refused() {
    assert_eq!(get_once("POST /update HTTP/1.1\r\nContent-Length: 0").await.0, 405);
    assert_eq!(get_once("DELETE /targets/a HTTP/1.1").await.0, 405);
    for path in
        ["/", "/updates", "/metadata/", "/metadata/a/b", "/metadata/../secret", "/targets/%2e%2e/%2e%2e/etc/passwd"]
    {
        assert_eq!(get_once(&format!("GET {path} HTTP/1.1")).await.0, 404, "{path}");
    }
}

#[tokio::test]
async fn responses_from_memory_do_not_wait_for_file_reads() {
    let (gateway, _shutdown) = start(FakeRepository::new(), RouteSet::Full).await;
    let _all_turns = BLOCKING_PERMITS.acquire_many(MAX_BLOCKING_CALLS).await.expect("it is never closed");
    let device = format!("/token/{}/editor/controller/v1/one", token("one", ""));
    for path in [
        "/update?product=editor&version=1.0.0",
        "/metadata/timestamp.json",
        "/feeds/tauri/editor/linux/x86_64/1.0.0",
        "/healthz",
        &device,
    ] {
        let head = format!("GET {path} HTTP/1.1");
        let asked = tokio::time::timeout(DEADLINE, send_raw(gateway.address, &head));
        assert_eq!(asked.await.expect(path).0, 200, "{path}");
    }
}
