//! Tests of the control socket with real sockets and a fake runtime.

use axum::extract::Path;
use axum::routing::get;
use serde::de::IgnoredAny;
use tokio::task::{JoinHandle, spawn_blocking};
use updraft_protocol::time::UtcTime;
use updraft_test_support::DEADLINE;

use super::*;
use crate::MAX_QUEUED_EVENTS;
use crate::client::{ApiClient, ClientError};
use crate::messages::{ApiRequest, ApiResponse, EventView, ProgressPhase, RequestProgress, ResponseLine};
use crate::results::InstallView;
use crate::views::{PeersView, Schema};

struct FakeNode {
    dir: tempfile::TempDir,
    calls: mpsc::Receiver<ApiCall>,
    shutdown: CancellationToken,
    task: JoinHandle<()>,
}

fn node() -> FakeNode {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ApiServer::bind(dir.path()).expect("binds");
    let (sender, calls) = mpsc::channel(4);
    let shutdown = CancellationToken::new();
    let repository = Router::new().route("/targets/{*path}", get(|Path(path): Path<String>| async { path }));
    let task = tokio::spawn(server.run(sender, repository, shutdown.clone()));
    FakeNode { dir, calls, shutdown, task }
}

fn event(seq: u64, text: &str) -> EventView {
    EventView {
        seq,
        at: UtcTime::from_unix(0),
        kind: "test".to_owned(),
        product: None,
        version: None,
        peer: None,
        text: text.to_owned(),
        fields: serde_json::Map::new(),
    }
}

fn events() -> ApiRequest {
    ApiRequest::Events { follow: true, since: None }
}

#[tokio::test]
async fn progress_then_a_result_make_the_round_trip() {
    let mut node = node();
    let view = InstallView {
        schema: Schema,
        product: "editor".parse().expect("a name"),
        directory: "/opt/editor".into(),
        from: None,
        to: "1.0.0".to_owned(),
    };
    let request = ApiRequest::Install { product: view.product.clone(), version: None, now: true };
    let data_dir = node.dir.path().to_owned();
    let asked = request.clone();
    let client = spawn_blocking(move || {
        let mut conversation = ApiClient::connect(&data_dir)?.send(&asked)?;
        let first = conversation.receive()?;
        let second = conversation.receive()?;
        Ok::<_, ClientError>((first, second))
    });
    let call = node.calls.recv().await.expect("a call");
    assert_eq!(call.request, request);
    let progress = RequestProgress::local(ProgressPhase::Staging, 1, Some(2));
    call.reply.progress(progress.clone());
    call.reply.finish(Ok(ApiResponse::Install(view.clone())));
    let (first, second) = client.await.expect("no panic").expect("answers");
    assert_eq!(first, ResponseLine::Progress(progress));
    assert_eq!(second, ResponseLine::Result(serde_json::to_value(view).expect("plain data")));
}

#[tokio::test]
async fn files_of_the_repository_come_as_they_are() {
    use std::io::Read as _;

    let node = node();
    let data_dir = node.dir.path().to_owned();
    let read = move |path: &str| {
        let file = ApiClient::connect(&data_dir)?.read_file(path)?;
        Ok::<_, ClientError>(file.map(|mut file| {
            let mut text = String::new();
            file.read_to_string(&mut text).expect("to its end");
            text
        }))
    };
    let path = "targets/a b+c%2F?";
    let found = spawn_blocking(move || (read(path), read("sealed/a"))).await.expect("no panic");
    assert_eq!(found.0.expect("answered").as_deref(), Some("a b+c%2F?"));
    assert_eq!(found.1.expect("answered"), None);
}

#[tokio::test]
async fn an_error_keeps_its_code_message_and_hint() {
    let mut node = node();
    let data_dir = node.dir.path().to_owned();
    let client =
        spawn_blocking(move || ApiClient::connect(&data_dir)?.send(&ApiRequest::Peers {})?.finish::<IgnoredAny>());
    let body = ErrorBody::new(ErrorCode::BlockedByPolicy, "paused").with_hint("ask the publisher");
    node.calls.recv().await.expect("a call").reply.finish(Err(body.clone()));
    let error = client.await.expect("no panic").expect_err("refused");
    assert!(matches!(error, ClientError::Refused(refusal) if refusal == body));
}

/// Sends `request` unchanged, and returns the node's whole response.
fn exchange(node: &FakeNode, request: impl Into<Vec<u8>>) -> JoinHandle<String> {
    use std::io::{Read as _, Write as _};

    let data_dir = node.dir.path().to_owned();
    let request = request.into();
    spawn_blocking(move || {
        let mut stream = local::connect(&data_dir, DEADLINE).expect("connects");
        // A node that refuses the request may close the connection before it has read everything.
        let _ = stream.write_all(&request);
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        String::from_utf8(answer).expect("UTF-8")
    })
}

const GET_PEERS: &str = "GET /v1/peers HTTP/1.1\r\nHost: updraft\r\n\r\n";

#[tokio::test]
async fn a_script_gets_one_object_and_a_status() {
    let mut node = node();
    let answer = exchange(&node, GET_PEERS);
    let call = node.calls.recv().await.expect("a call");
    assert_eq!(call.request, ApiRequest::Peers {});
    call.reply.progress(RequestProgress::local(ProgressPhase::Waiting, 0, None));
    call.reply.finish(Ok(ApiResponse::Peers(PeersView { schema: Schema, peers: Vec::new(), banned: Vec::new() })));
    let answer = answer.await.expect("no panic");
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    assert!(answer.ends_with("\r\n\r\n{\"schema\":1,\"peers\":[],\"banned\":[]}\n"), "{answer}");

    let answer = exchange(&node, GET_PEERS);
    let call = node.calls.recv().await.expect("a call");
    call.reply.finish(Err(ErrorBody::new(ErrorCode::NothingToDo, "no")));
    let answer = answer.await.expect("no panic");
    assert!(answer.starts_with("HTTP/1.1 409 "), "{answer}");
    assert!(
        answer.ends_with("{\"error\":{\"code\":\"nothing_to_do\",\"message\":\"no\",\"hint\":null}}\n"),
        "{answer}"
    );
}

#[tokio::test]
async fn a_wrong_request_is_refused_with_a_reason() {
    let node = node();
    let answer = exchange(&node, GET_PEERS.replace("peers", "pears")).await.expect("no panic");
    assert!(answer.starts_with("HTTP/1.1 404 ") && answer.contains(r#"{"error":{"code":"usage""#), "{answer}");
    let headers = format!("POST /v1/gc HTTP/1.1\r\nHost: updraft\r\nContent-Length: {}\r\n\r\n", MAX_REQUEST_BYTES + 1);
    let too_long = headers + &" ".repeat(MAX_REQUEST_BYTES + 1);
    let answer = exchange(&node, too_long).await.expect("no panic");
    assert!(answer.starts_with("HTTP/1.1 413 ") && answer.contains("longer than"), "{answer}");
}

#[tokio::test]
async fn headers_without_end_are_cut_off_at_a_limit() {
    let node = node();
    let answer = exchange(&node, format!("GET /{} HTTP/1.1\r\n", "x".repeat(1 << 20))).await.expect("no panic");
    assert!(answer.starts_with("HTTP/1.1 4"), "{answer}");
}

#[tokio::test]
async fn open_files_travel_with_the_request() {
    use std::io::{Seek as _, Write as _};

    let mut node = node();
    let data_dir = node.dir.path().to_owned();
    let files = ["release", "key"].map(|text| {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(text.as_bytes()).expect("writes");
        file.rewind().expect("rewinds");
        file
    });
    let conversation = spawn_blocking(move || ApiClient::connect(&data_dir)?.send_with(&events(), &files));
    let call = node.calls.recv().await.expect("a call");
    conversation.await.expect("no panic").expect("sent");
    let received: Vec<_> = call.files.into_iter().map(|file| std::io::read_to_string(file).expect("reads")).collect();
    assert_eq!(received, ["release", "key"]);
}

#[tokio::test]
async fn a_client_that_leaves_cancels_its_request() {
    let mut node = node();
    let data_dir = node.dir.path().to_owned();
    let conversation = spawn_blocking(move || ApiClient::connect(&data_dir)?.send(&events()));
    let call = node.calls.recv().await.expect("a call");
    drop(conversation.await.expect("no panic").expect("sent"));
    let left = async {
        while !call.reply.is_closed() {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, left).await.expect("is noticed");
}

#[tokio::test]
async fn a_slow_event_reader_loses_the_oldest_and_learns_how_many() {
    let mut node = node();
    let data_dir = node.dir.path().to_owned();
    let conversation = spawn_blocking(move || ApiClient::connect(&data_dir)?.send(&events()));
    let call = node.calls.recv().await.expect("a call");
    let mut conversation = conversation.await.expect("no panic").expect("sent");
    // Far more than the socket's buffers and the queue hold together, while nobody reads.
    let text = "x".repeat(1000);
    let total = 4000;
    for seq in 1..=total {
        call.reply.event(event(seq, &text));
        tokio::task::yield_now().await;
    }
    call.reply.finish(Ok(ApiResponse::Done {}));
    let (received, dropped, last) = spawn_blocking(move || {
        let mut received = 0;
        let mut dropped = 0;
        let mut last = 0;
        loop {
            match conversation.receive().expect("answers") {
                ResponseLine::Event(event) => {
                    assert!(event.seq > last, "in order");
                    last = event.seq;
                    received += 1;
                }
                ResponseLine::Dropped(count) => dropped += count,
                ResponseLine::Result(_) => return (received, dropped, last),
                _ => {}
            }
        }
    })
    .await
    .expect("no panic");
    assert_eq!(received + dropped, total);
    assert!(dropped > 0);
    assert!(received >= MAX_QUEUED_EVENTS as u64);
    assert_eq!(last, total, "the newest are kept");
}

#[tokio::test]
async fn a_new_client_evicts_the_one_that_received_nothing_for_longest() {
    let mut node = node();
    let mut kept = Vec::new();
    for _ in 0..=MAX_CLIENTS {
        let data_dir = node.dir.path().to_owned();
        let conversation = spawn_blocking(move || ApiClient::connect(&data_dir)?.send(&events()));
        let call = node.calls.recv().await.expect("a call");
        kept.push((conversation.await.expect("no panic").expect("sent"), call));
    }
    let (newest, call) = kept.pop().expect("there are some");
    call.reply.finish(Ok(ApiResponse::Done {}));
    spawn_blocking(move || newest.finish::<IgnoredAny>()).await.expect("no panic").expect("it is served");
    let (oldest, _call) = kept.remove(0);
    let error =
        spawn_blocking(move || oldest.finish::<IgnoredAny>()).await.expect("no panic").expect_err("it had to go");
    assert!(matches!(error, ClientError::Refused(body) if body.message.contains("has evicted")));
    assert!(kept.iter().all(|(_, call)| !call.reply.is_closed()), "one was enough");
}

#[tokio::test]
async fn stopping_ends_every_request_and_removes_the_socket() {
    let mut node = node();
    let data_dir = node.dir.path().to_owned();
    let client = spawn_blocking(move || ApiClient::connect(&data_dir)?.send(&events())?.finish::<IgnoredAny>());
    let _call = node.calls.recv().await.expect("a call");
    node.shutdown.cancel();
    let error = client.await.expect("no panic").expect_err("the node stopped");
    assert!(matches!(error, ClientError::Refused(body) if body.code == ErrorCode::NodeUnreachable));
    node.task.await.expect("no panic");
    assert!(!local::socket_path(node.dir.path()).exists());
}

#[test]
fn only_root_may_name_another_user() {
    let headers = [("updraft-user", "b%C3%B6b%0A"), ("updraft-proxy-user", "anna%40example.org")];
    let headers = headers.iter().map(|(name, value)| (name.parse().expect("a name"), value.parse().expect("text")));
    let headers: HeaderMap = headers.collect();
    assert_eq!(actor(Some("root"), &headers).user.as_deref(), Some("böb"));
    assert_eq!(actor(Some("root"), &HeaderMap::new()).user.as_deref(), Some("root"));
    let Actor { user, proxy_user, .. } = actor(Some("updraft"), &headers);
    assert_eq!((user.as_deref(), proxy_user.as_deref()), (Some("updraft"), Some("anna@example.org")));
}
