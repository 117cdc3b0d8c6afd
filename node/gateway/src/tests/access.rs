//! Access control in a repository that is for members only.

use updraft_http::cipher;

use super::*;

/// A token for one product, or for all, as the fake repository reads it.
pub(super) fn token(name: &str, product: &str) -> String {
    format!("{}.AA", BASE64URL_NOPAD.encode(format!("{name}/{product}").as_bytes()))
}

/// Sends a request to a node whose repository is for members only.
async fn get_members_only(head: &str) -> (u16, String, String) {
    let fake = FakeRepository { admits_guests: false, ..site(&[("docs/index.html", b"<h1>")]) };
    let (gateway, _shutdown) = start(fake, RouteSet::Full).await;
    let (status, headers, body) = send_raw(gateway.address, head).await;
    (status, headers, String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test]
async fn anonymous_callers_read_mirrored_paths_and_are_challenged_for_others() {
    let sealed = format!("/sealed/{}", artifact_name());
    for open in ["/healthz", "/metadata/timestamp.json", &sealed] {
        assert_eq!(get_members_only(&format!("GET {open} HTTP/1.1")).await.0, 200, "{open}");
    }
    let target = format!("/targets/{}", artifact_name());
    let release = "/releases/editor/1.1.0/any/editor.tar.zst";
    for closed in ["/update", "/metrics", &target, release, "/sites/editor/docs/", "/feeds/electron/editor/latest.yml"]
    {
        let (status, headers, body) = get_members_only(&format!("GET {closed} HTTP/1.1")).await;
        assert!(status == 401 && headers.contains("www-authenticate: basic realm="), "{closed}: {headers}");
        assert!(body.contains("updraft token NAME"), "{body}");
    }
    let (status, headers, body) = get_members_only("GET /v2/ HTTP/1.1").await;
    assert!(status == 401 && headers.contains("www-authenticate: basic"), "{headers}");
    assert!(body.starts_with(r#"{"errors":[{"code":"UNAUTHORIZED""#), "registries have errors of their own: {body}");
}

#[tokio::test]
async fn guests_fetch_without_a_token_and_read_no_metrics() {
    assert_eq!(get_once("GET /update HTTP/1.1").await.0, 200);
    assert_eq!(get_once("GET /metrics HTTP/1.1").await.0, 401);
}

#[tokio::test]
async fn a_program_of_this_machine_needs_no_token_and_a_proxy_is_none() {
    let here = "HTTP/1.1\r\nHost: 127.0.0.1:8888";
    for here in [here, &here.replace("127.0.0.1", "LocalHost")] {
        assert_eq!(get_members_only(&format!("GET /update {here}")).await.0, 200, "{here}");
    }
    for passed_on in [
        format!("{here}\r\nX-Forwarded-For: 192.0.2.1"),
        format!("{here}\r\nVia: 1.1 proxy"),
        here.replace("1.1", "1.0"),
        here.replace("127.0.0.1", "updates.example.org"),
    ] {
        assert_eq!(get_members_only(&format!("GET /update {passed_on}")).await.0, 401, "{passed_on}");
    }
}

#[tokio::test]
async fn untrusted_loopback_learns_of_updates_and_downloads_only_with_a_token() {
    let target = format!("/targets/{}", artifact_name());
    let release = "/releases/editor/1.1.0/any/editor.tar.zst";
    for trusts_loopback in [true, false] {
        let fake = FakeRepository { admits_guests: false, trusts_loopback, ..site(&[("docs/index.html", b"<h1>")]) };
        let (gateway, _shutdown) = start(fake, RouteSet::Full).await;
        let get =
            async |path: &str| send_raw(gateway.address, &format!("GET {path} HTTP/1.1\r\nHost: localhost")).await.0;
        assert_eq!(get("/update").await, 200);
        assert_eq!(get("/update?product=editor&version=1.0.0").await, 200);
        for path in [&target, release, "/sites/editor/docs/", "/feeds/tauri/editor/linux/x86_64/1.0.0", "/metrics"] {
            assert_eq!(get(path).await, if trusts_loopback { 200 } else { 401 }, "{path}");
            assert_eq!(get(&format!("/token/{}{path}", token("acme", ""))).await, 200, "{path}");
        }
    }
}

#[tokio::test]
async fn urls_keep_the_token_that_came_in_one() {
    let prefix = format!("/token/{}", token("acme", ""));
    let (_, _, body) = get_members_only(&format!("GET {prefix}/update HTTP/1.1")).await;
    assert!(body.contains(&format!("\"url\":\"{prefix}/targets/releases/")), "{body}");
    let feed = "feeds/tauri/editor/linux/x86_64/1.0.0";
    let (_, _, body) = get_members_only(&format!("GET {prefix}/{feed} HTTP/1.1")).await;
    assert!(body.contains(&format!("\"url\":\"http://x{prefix}/targets/releases/")), "{body}");
    let (status, headers, _) = get_members_only(&format!("GET {prefix}/sites/editor/docs HTTP/1.1")).await;
    assert!(status == 307 && headers.contains("location: ./docs/"), "{headers}");
    let (_, headers, _) = get_members_only(&format!("GET {prefix}/sites/editor/docs/ HTTP/1.1")).await;
    assert!(headers.contains("referrer-policy: no-referrer"), "others must not learn it: {headers}");
    let package = "feeds/velopack/editor/editor.tar.zst";
    let (_, headers, _) = get_members_only(&format!("GET {prefix}/{package} HTTP/1.1")).await;
    assert!(headers.contains(&format!("location: http://x{prefix}/releases/").to_lowercase()), "{headers}");
    let header = format!("Authorization: Bearer {}", token("acme", ""));
    let (_, _, body) = get_members_only(&format!("GET /{feed} HTTP/1.1\r\n{header}")).await;
    assert!(body.contains("\"url\":\"http://x/targets/releases/"), "such a client sends it again: {body}");
}

#[tokio::test]
async fn a_token_for_one_product_permits_no_other_and_bypasses_shared_caches() {
    let get = async |product: &str, path: &str| {
        get_members_only(&format!("GET /token/{}{path} HTTP/1.1", token("acme", product))).await
    };
    let release = "/releases/editor/1.1.0/any/editor.tar.zst";
    let (status, headers, body) = get("editor", release).await;
    assert_eq!((status, body.as_bytes()), (200, BODY));
    assert!(headers.contains("cache-control: private"), "{headers}");
    assert_eq!(get("editor", "/update?product=editor&version=1.0.0").await.0, 200);
    assert_eq!(get("editor", "/v2/").await.0, 200);
    for path in ["/update", "/metrics", "/sites/other/", "/v2/other/tags/list"] {
        let (status, _, body) = get("editor", path).await;
        assert!(status == 403 && body.contains("only for editor"), "{path}: {body}");
    }
    assert_eq!(get("other", release).await.0, 403);
}

#[tokio::test]
async fn an_encrypted_artifact_has_ranges_and_an_etag_of_its_own() {
    let get = async |headers: &str| {
        let (gateway, _shutdown) = start(FakeRepository::new(), RouteSet::Full).await;
        send_raw(gateway.address, &format!("GET /sealed/{} HTTP/1.1{headers}", artifact_name())).await
    };
    let (status, headers, mut body) = get("").await;
    assert_eq!((status, body.len()), (200, BODY.len()));
    assert!(headers.contains("cache-control: public") && headers.contains("application/octet-stream"), "{headers}");
    assert!(!headers.contains(&Digest::of(BODY).to_string()), "the same name may have other bytes after a new key");
    let (status, _, part) = get("\r\nRange: bytes=3-6").await;
    assert_eq!((status, &part[..]), (206, &body[3..7]));
    cipher::apply_keystream(&ArtifactKey([7; 32]), 0, &mut body);
    assert_eq!(body, BODY);
}

#[tokio::test]
async fn a_machine_that_is_not_admitted_gets_the_reason() {
    for (question, expected, reason) in
        [("me", 200, "grant"), ("soon", 503, "has just started"), ("hello", 403, "revoked")]
    {
        let (gateway, _shutdown) =
            start(FakeRepository { admits_guests: false, ..FakeRepository::new() }, RouteSet::Full).await;
        let (status, _, answer) = send_raw(gateway.address, &format!("GET /members/{question} HTTP/1.1")).await;
        let answer = String::from_utf8_lossy(&answer);
        assert!(status == expected && answer.contains(reason), "{answer}");
    }
}
