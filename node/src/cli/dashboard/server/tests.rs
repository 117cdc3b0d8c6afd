use axum::body::Body;
use updraft_platform::local;

use super::*;

/// A dashboard of a directory without a node.
fn dashboard(may_change: bool) -> (tempfile::TempDir, DashboardState) {
    let directory = tempfile::tempdir().expect("a directory");
    let access = DashboardAuth::new().expect("random numbers");
    let data_dir = directory.path().to_owned();
    (directory, DashboardState { seed: None, auth: access, proxy: None, data_dir, may_change, cache: Mutex::default() })
}

fn request(method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Request {
    let request =
        headers.iter().fold(axum::http::Request::builder().method(method).uri(path), |request, (name, value)| {
            request.header(*name, *value)
        });
    request
        .header("host", "localhost:1")
        .header("origin", "http://localhost:1")
        .body(Body::from(body.to_owned()))
        .expect("a request")
}

/// The session key of a browser that has logged in.
fn key(dashboard: &DashboardState) -> String {
    let code = dashboard.auth.codes().borrow().clone();
    dashboard.auth.exchange(&code).expect("the code is right")
}

async fn status(dashboard: &DashboardState, request: Request) -> u16 {
    dashboard.respond(request).await.unwrap_or_else(AuthFailure::into_response).status().as_u16()
}

#[tokio::test]
async fn without_a_code_there_is_only_an_empty_page() {
    let (_directory, dashboard) = dashboard(true);
    for (path, ..) in FILES {
        assert_eq!(status(&dashboard, request("GET", path, &[], "")).await, 200, "{path}");
    }
    for (method, path) in [
        ("GET", "/v1/fleet"),
        ("GET", "/v1/../v1/fleet"),
        ("POST", "/v1/change_channel"),
        ("GET", "/doctor"),
        ("GET", "/login"),
    ] {
        assert_eq!(status(&dashboard, request(method, path, &[], "{}")).await, 401, "{method} {path}");
    }
    for body in ["", "{}", r#"{"code":""}"#, r#"{"code":"0"}"#, "x".repeat(MAX_BODY_BYTES + 1).as_str()] {
        assert_eq!(status(&dashboard, request("POST", "/login", &[], body)).await, 401, "{body:.20}");
    }
}

#[tokio::test]
async fn a_logged_in_browser_may_only_do_what_is_allowed() {
    for may_change in [false, true] {
        let (_directory, dashboard) = dashboard(may_change);
        let body = format!(r#"{{"code":"{}"}}"#, *dashboard.auth.codes().borrow());
        let response = dashboard.respond(request("POST", "/login", &[], &body)).await.expect("welcome");
        let answer = to_bytes(response.into_body(), MAX_BODY_BYTES).await.expect("a body");
        let key = serde_json::from_slice::<serde_json::Value>(&answer).expect("JSON")["key"].clone();
        let secrets = [("x-updraft-key", key.as_str().expect("text"))];

        // No node runs in the directory, and the page says so.
        assert_eq!(status(&dashboard, request("GET", "/v1/fleet?limit=1", &secrets, "")).await, 502);
        assert_eq!(status(&dashboard, request("GET", "/v1/fleet?limit=x", &secrets, "")).await, 400);
        assert_eq!(status(&dashboard, request("GET", "/v1/nothing", &secrets, "")).await, 404);
        assert_eq!(status(&dashboard, request("POST", "/v1/gc", &secrets, "")).await, 403);
        for (change, is_allowed) in [
            (r#"{"pause":{}}"#, may_change),
            (r#"{"resume":{}}"#, may_change),
            (r#"{"resume":{"version":"1.0.0"}}"#, may_change),
            (r#"{"advance":{}}"#, may_change),
            (r#"{"back":{}}"#, may_change),
            (r#"{"back":{"to":"0.1.0"}}"#, false),
            (r#"{"yank":{"version":"1.0.0"}}"#, false),
        ] {
            let body = format!(r#"{{"product":"a","channel":"stable","change":{change}}}"#);
            let asked = request("POST", "/v1/change_channel", &secrets, &body);
            assert_eq!(status(&dashboard, asked).await, if is_allowed { 502 } else { 403 }, "{change}");
        }
    }
}

#[tokio::test]
async fn an_error_includes_its_hint() {
    let (_directory, dashboard) = dashboard(false);
    let asked = request("GET", "/v1/channels", &[("x-updraft-key", &key(&dashboard))], "");
    let response = dashboard.respond(asked).await.expect("welcome");
    let answer = to_bytes(response.into_body(), MAX_BODY_BYTES).await.expect("a body");
    let text = String::from_utf8_lossy(&answer);
    assert!(text.contains("no node answers") && text.contains("; start one"), "{text}");
}

#[tokio::test]
async fn viewers_do_not_wait_for_a_change() {
    let (directory, dashboard) = dashboard(true);
    let node = local::bind(directory.path()).expect("binds");
    let key = key(&dashboard);
    let secrets = [("x-updraft-key", key.as_str())];
    let change = r#"{"product":"a","channel":"stable","change":{"pause":{}}}"#;
    let change = dashboard.respond(request("POST", "/v1/change_channel", &secrets, change));
    let view = dashboard.respond(request("GET", "/v1/channels", &secrets, ""));
    // The node answers neither of them.
    tokio::select! {
        _ = change => panic!("the change has no answer yet"),
        _ = view => panic!("the viewer has no answer yet"),
        asked = blocking(move || [node.accept(), node.accept()]) => assert!(asked.iter().all(Result::is_ok)),
    }
}

#[tokio::test]
async fn every_response_forbids_foreign_scripts_and_frames() {
    let (_directory, dashboard) = dashboard(false);
    let dashboard = Arc::new(dashboard);
    for path in ["/", "/v1/fleet"] {
        let response = handle(State(Arc::clone(&dashboard)), request("GET", path, &[], "")).await;
        let policy = response.headers()["content-security-policy"].to_str().expect("text");
        assert!(policy.contains("default-src 'none'") && policy.contains("frame-ancestors 'none'"));
        assert!(!policy.contains("unsafe"));
    }
}

#[tokio::test]
async fn behind_a_proxy_a_request_needs_its_host_its_origin_and_one_user() {
    let (_directory, dashboard) = dashboard(true);
    let proxy = SignOnProxy {
        public_url: "https://updates.example.org".parse().expect("a URL"),
        user_header: "X-User".parse().expect("a name"),
        socket: PathBuf::new(),
    };
    let key = key(&dashboard);
    let dashboard = DashboardState { proxy: Some(proxy), ..dashboard };
    let host = ("host", "updates.example.org");
    let origin = ("origin", "https://updates.example.org");
    let user = ("x-user", "anna");
    // No node runs in the directory, so 502 means that the request has passed.
    for (headers, expected) in [
        (&[host, origin, user][..], 502),
        (&[host, origin], 403),
        (&[host, origin, ("x-updraft-key", &key)], 403),
        (&[host, origin, ("x-user", "")], 403),
        (&[host, origin, ("x-user", "mallory"), user], 403),
        (&[host, user], 403),
        (&[host, ("origin", "http://updates.example.org"), user], 403),
        (&[host, ("origin", "https://wiki.example.org"), user], 403),
        (&[("host", "localhost"), ("origin", "http://localhost"), user], 421),
    ] {
        let request = axum::http::Request::post("/v1/change_channel");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.body(Body::from(r#"{"product":"a","channel":"stable","change":{"pause":{}}}"#));
        assert_eq!(status(&dashboard, request.expect("a request")).await, expected, "{headers:?}");
    }
}
