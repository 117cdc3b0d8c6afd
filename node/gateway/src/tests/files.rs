//! Metadata, targets and the files of installed releases: whole, in ranges, or not modified.

use super::*;

#[tokio::test]
async fn metadata_is_served_with_a_tag_and_a_role_name_is_decoded_once() {
    let (status, headers, body) = get_once("GET /metadata/timestamp.json HTTP/1.1").await;
    assert_eq!((status, body.as_str()), (200, "{\"a\":1}"));
    assert!(headers.contains(&format!("etag: \"{}\"", Digest::of(b"{\"a\":1}"))), "{headers}");
    assert!(headers.contains("cache-control: no-cache"), "{headers}");
    let (status, headers, _) = get_once("GET /metadata/7.odd%20name.json HTTP/1.1").await;
    assert_eq!(status, 200);
    assert!(headers.contains("immutable"), "{headers}");
    assert_eq!(get_once("GET /metadata/7.odd%2520name.json HTTP/1.1").await.0, 404);
}

#[tokio::test]
async fn a_target_is_served_whole_with_its_signed_hash_as_tag() {
    let (status, headers, body) = get_once(&target_request("GET", "")).await;
    assert_eq!((status, body.as_bytes()), (200, BODY));
    for part in [
        &format!("etag: \"{}\"", Digest::of(BODY)),
        "content-length: 10",
        "accept-ranges: bytes",
        "content-type: application/zstd",
    ] {
        assert!(headers.contains(part), "{part}: {headers}");
    }
}

#[tokio::test]
async fn head_has_the_headers_of_get_and_no_body() {
    let (status, headers, body) = get_once(&target_request("HEAD", "")).await;
    assert_eq!((status, body.as_str()), (200, ""));
    assert!(headers.contains("content-length: 10"), "{headers}");
    let (status, headers, body) = get_once("HEAD /metadata/timestamp.json HTTP/1.1\r\nRange: bytes=0-1").await;
    assert_eq!((status, body.as_str()), (200, ""), "ranges are only for GET");
    assert!(headers.contains("content-length: 7"), "{headers}");
}

#[tokio::test]
async fn a_range_is_206_and_one_beyond_the_end_416() {
    let (status, headers, body) = get_once(&target_request("GET", "\r\nRange: bytes=2-4")).await;
    assert_eq!((status, body.as_str()), (206, "234"));
    assert!(headers.contains("content-range: bytes 2-4/10"), "{headers}");
    assert!(headers.contains("content-length: 3"), "{headers}");
    let (status, headers, _) = get_once(&target_request("GET", "\r\nRange: bytes=10-")).await;
    assert_eq!(status, 416);
    assert!(headers.contains("content-range: bytes */10"), "{headers}");
    let (status, _, body) = get_once("GET /metadata/timestamp.json HTTP/1.1\r\nRange: bytes=-2").await;
    assert_eq!((status, body.as_str()), (206, "1}"));
}

#[tokio::test]
async fn a_range_of_another_body_gets_the_whole() {
    let (status, _, body) = get_once(&target_request("GET", "\r\nRange: bytes=2-4\r\nIf-Range: \"other\"")).await;
    assert_eq!((status, body.as_bytes()), (200, BODY));
    let same = format!("\r\nRange: bytes=2-4\r\nIf-Range: \"{}\"", Digest::of(BODY));
    assert_eq!(get_once(&target_request("GET", &same)).await.0, 206);
}

#[tokio::test]
async fn a_client_that_resumes_a_file_gets_no_bytes_of_another() {
    let go_on =
        async |tag: &str| get_once(&target_request("GET", &format!("\r\nRange: bytes=2-4\r\nIf-Match: {tag}"))).await;
    let (status, headers, body) = go_on("\"other\"").await;
    assert!(status == 412 && headers.contains("cache-control: no-store"), "{headers}");
    assert!(body.starts_with("{\"error\":"), "{body}");
    assert_eq!(go_on(&format!("\"{}\"", Digest::of(BODY))).await.2, "234");
}

#[tokio::test]
async fn a_client_that_has_the_body_gets_304() {
    let (status, headers, body) =
        get_once(&target_request("GET", &format!("\r\nIf-None-Match: \"{}\"", Digest::of(BODY)))).await;
    assert_eq!((status, body.as_str()), (304, ""));
    assert!(headers.contains("etag:"), "{headers}");
}

#[tokio::test]
async fn a_file_that_is_not_what_was_signed_is_not_served() {
    let (status, _, body) = get_once("GET /targets/cut-short HTTP/1.1").await;
    assert_eq!(status, 500);
    assert!(!body.contains('/'), "no path of this machine leaves it: {body}");
}

#[tokio::test]
async fn a_file_that_was_written_to_is_not_served() {
    assert_eq!(get_once("GET /targets/changed HTTP/1.1").await.0, 500);
    assert_eq!(get_once("GET /targets/changed HTTP/1.1\r\nRange: bytes=2-4").await.0, 500);
}

#[tokio::test]
async fn corrupt_bytes_of_a_target_are_not_sent() {
    let (mut fake, _) = with_large_target();
    fake.rots_at = Some(2_000_000);
    let (gateway, _shutdown) = start(fake, RouteSet::Full).await;
    let mut stream = TcpStream::connect(gateway.address).await.expect("connects");
    stream.write_all(b"GET /targets/large HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sends");
    let mut all = Vec::new();
    // The body ends in a reset or early, depending on the system.
    let _ = stream.read_to_end(&mut all).await;
    let head = all.windows(4).position(|four| four == b"\r\n\r\n").expect("an answer") + 4;
    assert!(all.len() - head < 2_000_000, "{} bytes", all.len() - head);
}

#[tokio::test]
async fn a_file_that_is_written_to_while_it_is_served_breaks_off() {
    let (fake, large) = with_large_target();
    let (gateway, _shutdown) = start(fake, RouteSet::Full).await;
    let mut stream = TcpStream::connect(gateway.address).await.expect("connects");
    stream.write_all(b"GET /targets/large HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sends");
    let mut some = vec![0; 1024 * 1024];
    stream.read_exact(&mut some).await.expect("reads");
    large.set_modified(SystemTime::now() + Duration::from_secs(9)).expect("ours");
    let mut rest = Vec::new();
    // The body ends in a reset or early, depending on the system.
    let _ = stream.read_to_end(&mut rest).await;
    assert!(rest.len() < 60 * 1024 * 1024, "{} bytes more were sent", rest.len());
}

#[tokio::test]
async fn a_site_has_plain_names_types_and_etags_and_is_revalidated() {
    let fake = site(&[("latest-linux.yml", b"version: 2.0.0\n"), ("pool/a+b~1.deb", b"deb"), ("index.html", b"<p>")]);
    let (gateway, _shutdown) = start(fake, RouteSet::Full).await;
    let (status, headers, body) =
        send_raw(gateway.address, "GET /sites/editor/latest-linux.yml?noCache=1a HTTP/1.1").await;
    assert_eq!((status, body.as_slice()), (200, &b"version: 2.0.0\n"[..]));
    let tag = format!("etag: \"{}\"", Digest::of(b"version: 2.0.0\n"));
    let dated = "last-modified: thu, 01 jan 1970 00:00:00 gmt";
    for part in ["content-type: application/yaml", "cache-control: no-cache", "content-length: 15", dated, &tag] {
        assert!(headers.contains(part), "{part}: {headers}");
    }
    assert_eq!(send_raw(gateway.address, "GET /sites/editor/pool/a%2bb%7e1.deb HTTP/1.1").await.2, b"deb");
    for path in ["/sites/editor/", "//sites/editor/./index.html", "http://x/sites/editor/"] {
        assert_eq!(send_raw(gateway.address, &format!("GET {path} HTTP/1.1")).await.2, b"<p>", "{path}");
    }
    for path in ["", "editor/pool", "editor/pool/", "other/latest-linux.yml", "editor/../editor/index.html"] {
        assert_eq!(send_raw(gateway.address, &format!("GET /sites/{path} HTTP/1.1")).await.0, 404, "{path}");
    }
}

#[tokio::test]
async fn several_ranges_are_parts_of_one_body() {
    let (status, headers, body) = get_once(&target_request("GET", "\r\nRange: bytes=0-1, 5-6")).await;
    let boundary = Digest::of(BODY);
    assert_eq!(status, 206);
    assert!(headers.contains(&format!("content-type: multipart/byteranges; boundary={boundary}")), "{headers}");
    assert!(headers.contains(&format!("content-length: {}", body.len())), "{headers}");
    let part = |range: &str, bytes: &str| {
        format!("\r\n--{boundary}\r\nContent-Type: application/zstd\r\nContent-Range: bytes {range}/10\r\n\r\n{bytes}")
    };
    assert_eq!(body, format!("{}{}\r\n--{boundary}--\r\n", part("0-1", "01"), part("5-6", "56")));
    assert_eq!(get_once(&target_request("GET", "\r\nRange: bytes=5-6,0-1")).await.0, 200);
    let many: Vec<String> = (0..500_u64).map(|part| 2_000_000_000 + 2 * part).map(|at| format!(",{at}-{at}")).collect();
    let many = many.concat();
    let (status, _, body) = get_once(&target_request("GET", &format!("\r\nRange: bytes=0-1{many}"))).await;
    assert_eq!((status, body.as_str()), (206, "01"), "electron-updater asks for so many in a large file");
}
