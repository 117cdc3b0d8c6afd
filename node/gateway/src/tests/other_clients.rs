//! Responses to third-party update clients.

use super::access::token;
use super::*;

#[tokio::test]
async fn an_artifact_is_served_under_its_plain_name() {
    let (status, headers, body) = get_once("GET /releases/editor/1.1.0/any/editor.tar.zst HTTP/1.1").await;
    assert_eq!((status, body.as_bytes()), (200, BODY));
    assert!(headers.contains(&format!("etag: \"{}\"", Digest::of(BODY))), "{headers}");
    assert_eq!(get_once("GET /releases/editor/1.0.0/any/editor.tar.zst HTTP/1.1").await.0, 404);
}

#[tokio::test]
async fn names_of_headers_begin_with_capitals() {
    let (gateway, _shutdown) = start(FakeRepository::new(), RouteSet::Full).await;
    let mut stream = TcpStream::connect(gateway.address).await.expect("connects");
    let request = format!("{}\r\nHost: x\r\nConnection: close\r\n\r\n", target_request("HEAD", ""));
    stream.write_all(request.as_bytes()).await.expect("sends");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("an answer");
    assert!(answer.contains("\r\nContent-Length: 10\r\n"), "GRUB knows only this: {answer}");
}

#[tokio::test]
async fn a_feed_responds_in_its_clients_format_with_absolute_urls() {
    let tauri = |rest: &str| format!("GET /feeds/tauri/{rest} HTTP/1.1\r\nX-Forwarded-Proto: https");
    let (status, _, body) = get_once(&tauri("editor/linux/x86_64/1.0.0?bundle=appimage")).await;
    let name = artifact_name();
    let expected = format!("{{\"signature\":\"signed\",\"url\":\"https://x/targets/{name}\",\"version\":\"1.1.0\"}}\n");
    assert_eq!((status, body), (200, expected));
    for (rest, expected) in [
        ("editor/linux/x86_64/1.1.0", 204),
        ("editor:beta/linux/x86_64/1.0.0", 404),
        ("other/linux/x86_64/1.0.0", 404),
        ("editor/linux/x86_64", 404),
        ("editor/linux/x86_64/one", 400),
        ("Editor/linux/x86_64/1.0.0", 400),
    ] {
        assert_eq!(get_once(&tauri(rest)).await.0, expected, "{rest}");
    }
    let (status, _, body) = get_once("GET /feeds/unheard/of/it HTTP/1.1").await;
    assert!(status == 404 && body.contains("electron, sparkle"), "{body}");
    let (status, headers, _) = get_once("GET /feeds/velopack/editor/editor.tar.zst HTTP/1.1").await;
    assert_eq!(status, 307);
    assert!(headers.contains("location: http://x/releases/editor/1.1.0/any/editor.tar.zst"), "{headers}");
}

#[tokio::test]
async fn a_device_finds_its_deployment_and_reports() {
    let own = token("my device", "");
    let get = async |path: &str| get_once(&format!("GET {path} HTTP/1.1\r\nAuthorization: GatewayToken {own}")).await;
    let (status, _, body) = get("/editor/controller/v1/my%20device").await;
    let action = feeds::hawkbit::action_id("1.1.0", &Digest::of(BODY), 0);
    let link = format!("http://x/editor/controller/v1/my%20device/deploymentBase/{action}");
    assert_eq!(status, 200);
    assert!(body.contains(&format!("{{\"deploymentBase\":{{\"href\":\"{link}\"}}}}")), "{body}");
    let (status, _, body) = get(&link.replace("http://x", "")).await;
    assert!(status == 200 && body.contains(&format!("\"id\":\"{action}\"")), "{body}");
    assert_eq!(get(&format!("/editor/controller/v1/my%20device/deploymentBase/{}", action ^ 1)).await.0, 404);
    for refused in [get("/editor/controller/v1/one").await, get_once("GET /editor/controller/v1/one HTTP/1.1").await] {
        assert!(refused.0 == 401 && refused.2.contains("updraft token one"), "{}", refused.2);
    }

    let (gateway, shutdown) = start(FakeRepository::new(), RouteSet::Full).await;
    let report = r#"{"id":"1","status":{"execution":"closed","result":{"finished":"success"}}}"#;
    for (token, action, body, expected) in [
        (token("one", "editor"), action, report, 200),
        (token("one", ""), action ^ 1, report, 503),
        (token("one", ""), action, "{}", 400),
        (token("two", ""), action, report, 401),
        (token("one", "other"), action, report, 401),
    ] {
        let mut stream = TcpStream::connect(gateway.address).await.expect("connects");
        let head = format!("POST /editor/controller/v1/one/deploymentBase/{action}/feedback HTTP/1.1\r\nHost: x");
        let length = body.len();
        let more = format!("Connection: close\r\nAuthorization: TargetToken {token}\r\nContent-Length: {length}");
        stream.write_all(format!("{head}\r\n{more}\r\n\r\n{body}").as_bytes()).await.expect("sends");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("an answer");
        assert!(answer.starts_with(&format!("HTTP/1.1 {expected}")), "{answer}");
    }
    shutdown.cancel();
}

#[tokio::test]
async fn a_device_sends_its_attributes_before_it_polls() {
    let own = token("one", "");
    for (device, expected) in [("one", 200), ("two", 401)] {
        let path = format!("/editor/controller/v1/{device}/configData");
        let headers = format!("Authorization: TargetToken {own}\r\nContent-Length: 0");
        assert_eq!(get_once(&format!("PUT {path} HTTP/1.1\r\n{headers}")).await.0, expected);
    }
}

#[tokio::test]
async fn a_directory_with_a_page_is_at_its_name_with_a_slash() {
    let (gateway, _shutdown) =
        start(site(&[("index.html", b"<p>"), ("docs/index.html", b"<h1>")]), RouteSet::Full).await;
    for (path, location) in [("editor", "./editor/"), ("editor/docs?a=b", "./docs/?a=b")] {
        let (status, headers, _) = send_raw(gateway.address, &format!("GET /sites/{path} HTTP/1.1")).await;
        assert_eq!(status, 307, "{path}");
        assert!(headers.contains(&format!("location: {location}\r\n")), "{headers}");
    }
    assert_eq!(send_raw(gateway.address, "GET /sites/editor/docs/ HTTP/1.1").await.2, b"<h1>");
}

#[tokio::test]
async fn an_image_layout_is_served_as_a_registry() {
    let child = br#"{"schemaVersion":2,"config":{},"layers":[]}"#;
    let child_path = format!("blobs/sha256/{}", Digest::of(child));
    let list = br#"{"schemaVersion":2,"manifests":[]}"#;
    let list_path = format!("blobs/sha256/{}", Digest::of(list));
    let image = |key: &str, name: &str| {
        let annotations = serde_json::json!({ key: name });
        serde_json::json!({ "digest": format!("sha256:{}", Digest::of(list)), "annotations": annotations })
    };
    let index = serde_json::json!({ "manifests": [image("org.opencontainers.image.ref.name", "2.0.0"), image("io.containerd.image.name", "docker.io/library/web:latest")] }).to_string();
    let fake = site(&[("index.json", index.as_bytes()), (&child_path, child), (&list_path, list)]);
    let (gateway, _shutdown) = start(fake, RouteSet::Full).await;
    assert_eq!(send_raw(gateway.address, "GET /v2/ HTTP/1.1").await.0, 200);
    for name in ["editor/manifests/2.0.0", "editor/library/web/manifests/latest"] {
        let (status, headers, body) = send_raw(gateway.address, &format!("GET /v2/{name}?ns=docker.io HTTP/1.1")).await;
        assert_eq!((status, body.as_slice()), (200, &list[..]), "{name}");
        let digest = format!("docker-content-digest: sha256:{}", Digest::of(list));
        assert!(headers.contains("content-type: application/vnd.oci.image.index.v1+json"), "{headers}");
        assert!(headers.contains(&digest), "{headers}");
    }
    let by_digest = |kind: &str| format!("GET /v2/editor/{kind}/sha256:{} HTTP/1.1", Digest::of(child));
    let (_, headers, _) = send_raw(gateway.address, &by_digest("manifests")).await;
    assert!(headers.contains("content-type: application/vnd.oci.image.manifest.v1+json"), "{headers}");
    assert_eq!(send_raw(gateway.address, &by_digest("blobs")).await.2, child);
    for (path, code) in [
        ("editor/manifests/1.0.0", "MANIFEST_UNKNOWN"),
        ("editor/library/other/manifests/2.0.0", "MANIFEST_UNKNOWN"),
        ("other/manifests/2.0.0", "MANIFEST_UNKNOWN"),
        ("editor/blobs/2.0.0", "BLOB_UNKNOWN"),
        ("editor", "NAME_UNKNOWN"),
    ] {
        let (status, _, body) = send_raw(gateway.address, &format!("GET /v2/{path} HTTP/1.1")).await;
        let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        assert_eq!((status, &body["errors"][0]["code"]), (404, &code.into()), "{path}");
    }
}

#[tokio::test]
async fn a_registry_lists_what_is_attached_to_an_image() {
    let image = br#"{"schemaVersion":2,"config":{"mediaType":"an image"},"layers":[]}"#;
    let subject = format!("sha256:{}", Digest::of(image));
    let signature = serde_json::json!({
        "schemaVersion": 2,
        "config": { "mediaType": "application/vnd.example.signature" },
        "subject": { "digest": subject },
        "annotations": { "by": "the vendor" },
    });
    let signature = signature.to_string();
    let digests = [Digest::of(image), Digest::of(signature.as_bytes())].map(|digest| format!("sha256:{digest}"));
    let index =
        serde_json::json!({ "manifests": digests.clone().map(|digest| serde_json::json!({ "digest": digest })) });
    let blobs = digests.clone().map(|digest| format!("blobs/{}", digest.replace(':', "/")));
    let index = index.to_string();
    let files = [image.as_slice(), signature.as_bytes()];
    let fake = site(&[("index.json", index.as_bytes()), (&blobs[0], files[0]), (&blobs[1], files[1])]);
    let (gateway, _shutdown) = start(fake, RouteSet::Full).await;
    let attached = async |digest: &str| {
        let (status, headers, body) =
            send_raw(gateway.address, &format!("GET /v2/editor/referrers/{digest} HTTP/1.1")).await;
        assert_eq!(status, 200);
        assert!(headers.contains("content-type: application/vnd.oci.image.index.v1+json"), "{headers}");
        serde_json::from_slice::<serde_json::Value>(&body).expect("JSON")["manifests"].clone()
    };
    let expected = serde_json::json!([{
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "digest": digests[1],
        "size": signature.len(),
        "artifactType": "application/vnd.example.signature",
        "annotations": { "by": "the vendor" },
    }]);
    assert_eq!(attached(&digests[0]).await, expected);
    assert_eq!(attached(&digests[1]).await, serde_json::json!([]));
    assert_eq!(send_raw(gateway.address, &format!("GET /v2/other/referrers/{} HTTP/1.1", digests[0])).await.0, 404);
}

#[tokio::test]
async fn the_manifests_of_a_registry_are_read_once_to_find_what_is_attached() {
    let images = (0..9).map(|number| serde_json::json!({ "schemaVersion": 2, "annotations": { "number": number } }));
    let images = images.map(|image| image.to_string().into_bytes());
    let mut site: BTreeMap<String, Vec<u8>> =
        images.map(|image| (format!("blobs/sha256/{}", Digest::of(&image)), image)).collect();
    let digests = site.keys().map(|path| serde_json::json!({ "digest": path.replace("blobs/sha256/", "sha256:") }));
    let index = serde_json::json!({ "manifests": digests.collect::<Vec<_>>() });
    site.insert("index.json".to_owned(), index.to_string().into_bytes());
    let fake = FakeRepository { site, ..FakeRepository::new() };
    let opened = Arc::clone(&fake.opened);
    let (gateway, _shutdown) = start(fake, RouteSet::Full).await;
    let question = format!("GET /v2/editor/referrers/sha256:{} HTTP/1.1", Digest::ZERO);
    for files in [1 + 9, 1 + 9 + 1] {
        assert_eq!(send_raw(gateway.address, &question).await.0, 200);
        assert_eq!(opened.load(Ordering::Relaxed), files, "the index is read each time");
    }
}

#[tokio::test]
async fn a_registry_lists_the_tags_of_a_name() {
    let image = |name: &str| {
        let annotations = serde_json::json!({ "org.opencontainers.image.ref.name": name });
        serde_json::json!({ "digest": format!("sha256:{}", Digest::of(BODY)), "annotations": annotations })
    };
    let images = [image("2.0.0"), image("web:latest"), image("2.0.0+b7")];
    let index = serde_json::json!({ "manifests": images }).to_string();
    let (gateway, _shutdown) = start(site(&[("index.json", index.as_bytes())]), RouteSet::Full).await;
    let (_, headers, body) = send_raw(gateway.address, "GET /v2/editor/tags/list?n=1 HTTP/1.1").await;
    assert!(headers.contains(r#"link: <list?n=1&last=2%2e0%2e0>; rel="next""#), "{headers}");
    assert!(body.ends_with(b"[\"2.0.0\"]}\n"), "{}", String::from_utf8_lossy(&body));
    for (name, tags) in [("editor", r#"["2.0.0","latest"]"#), ("editor/web", r#"["latest"]"#)] {
        let (status, _, body) = send_raw(gateway.address, &format!("GET /v2/{name}/tags/list HTTP/1.1")).await;
        let expected = format!("{{\"name\":\"{name}\",\"tags\":{tags}}}\n");
        assert_eq!((status, String::from_utf8_lossy(&body).into_owned()), (200, expected));
    }
    assert_eq!(send_raw(gateway.address, "GET /v2/editor/db/tags/list HTTP/1.1").await.0, 404);
}

#[tokio::test]
async fn an_image_without_a_tag_is_the_latest_if_it_is_alone() {
    let digest = format!("sha256:{}", Digest::of(BODY));
    for (count, status) in [(1, 200), (2, 404)] {
        let index =
            serde_json::json!({ "manifests": vec![serde_json::json!({ "digest": digest }); count] }).to_string();
        let (gateway, _shutdown) = start(site(&[("index.json", index.as_bytes())]), RouteSet::Full).await;
        let (found, _, body) = send_raw(gateway.address, "GET /v2/editor/tags/list HTTP/1.1").await;
        assert_eq!(found, status, "{}", String::from_utf8_lossy(&body));
    }
}
