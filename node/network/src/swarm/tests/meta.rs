//! Metadata requests and their bounds.

use updraft_engine::io::{SwarmEffect, SwarmInput};
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_HEAD_BYTES;
use updraft_protocol::meta::{MetaFile, MetaRequest, MetaResponse};

use super::harness::{SwarmNode, TCP, connect};

fn request(file: MetaFile) -> MetaRequest {
    MetaRequest { repository: Digest::of(b"a repository"), file, limit: None }
}

async fn send_request(node: &SwarmNode, peer: &SwarmNode, request_id: u64, file: MetaFile) {
    node.apply(SwarmEffect::RequestMeta { request_id, peer: peer.peer.clone(), request: request(file) }).await;
}

async fn next_request(node: &mut SwarmNode) -> (u64, MetaRequest) {
    node.wait("a question", |input| match input {
        SwarmInput::MetaRequested { channel, request, .. } => Some((channel, request)),
        _ => None,
    })
    .await
}

async fn next_response(node: &mut SwarmNode) -> (u64, Result<MetaResponse, String>) {
    node.wait("an answer", |input| match input {
        SwarmInput::MetaResponded { request_id, result, .. } => Some((request_id, result)),
        _ => None,
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_gets_its_response() {
    let mut one = SwarmNode::with_seed(1, TCP).await;
    let mut other = SwarmNode::with_seed(2, TCP).await;
    connect(&mut one, &mut other).await;
    let file = MetaFile::Manifest { sha256: Digest::ZERO };
    send_request(&one, &other, 42, file.clone()).await;
    let (channel, question) = next_request(&mut other).await;
    assert_eq!(question, request(file));
    let answer = MetaResponse::File(vec![7; 8 << 20]);
    other.apply(SwarmEffect::RespondMeta { channel, response: answer.clone() }).await;
    assert!(next_response(&mut one).await == (42, Ok(answer)));
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_may_come_in_any_order() {
    let mut one = SwarmNode::with_seed(1, TCP).await;
    let mut other = SwarmNode::with_seed(2, TCP).await;
    connect(&mut one, &mut other).await;
    send_request(&one, &other, 1, MetaFile::Head).await;
    let (first, _) = next_request(&mut other).await;
    send_request(&one, &other, 2, MetaFile::Root { version: 1 }).await;
    let (second, _) = next_request(&mut other).await;
    other.apply(SwarmEffect::RespondMeta { channel: second, response: MetaResponse::NotFound }).await;
    assert_eq!(next_response(&mut one).await, (2, Ok(MetaResponse::NotFound)));
    let refused = MetaResponse::Refused { reason: "later".to_owned() };
    other.apply(SwarmEffect::RespondMeta { channel: first, response: refused.clone() }).await;
    assert_eq!(next_response(&mut one).await, (1, Ok(refused)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_longer_than_the_request_allows_is_refused() {
    let mut one = SwarmNode::with_seed(1, TCP).await;
    let mut other = SwarmNode::with_seed(2, TCP).await;
    connect(&mut one, &mut other).await;
    send_request(&one, &other, 1, MetaFile::Head).await;
    let (channel, _) = next_request(&mut other).await;
    let response = MetaResponse::File(vec![7; MAX_HEAD_BYTES + 100]);
    other.apply(SwarmEffect::RespondMeta { channel, response }).await;
    let (_, result) = next_response(&mut one).await;
    assert!(result.as_ref().is_err_and(|reason| reason.contains("the most here is")), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn excess_requests_fail_locally_and_the_others_get_responses() {
    let mut one = SwarmNode::with_seed(1, TCP).await;
    let mut other = SwarmNode::with_seed(2, TCP).await;
    connect(&mut one, &mut other).await;
    for request_id in 0..65 {
        send_request(&one, &other, request_id, MetaFile::Head).await;
    }
    let (refused, result) = next_response(&mut one).await;
    assert_eq!((refused, result), (64, Err("too many requests are open".to_owned())));
    for _ in 0..64 {
        let (channel, _) = next_request(&mut other).await;
        other.apply(SwarmEffect::RespondMeta { channel, response: MetaResponse::NotFound }).await;
    }
    for _ in 0..64 {
        assert_eq!(next_response(&mut one).await.1, Ok(MetaResponse::NotFound));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_to_an_unconnected_peer_fails_at_once() {
    let mut one = SwarmNode::with_seed(1, TCP).await;
    let other = SwarmNode::with_seed(2, TCP).await;
    send_request(&one, &other, 1, MetaFile::Head).await;
    assert_eq!(next_response(&mut one).await, (1, Err("the peer is not connected".to_owned())));
}
