//! Web seeds that must not read what they have.

use std::sync::atomic::{AtomicUsize, Ordering};

use updraft_http::admission::AdmissionRequest;
use updraft_protocol::key::SigningKey;
use updraft_protocol::members::{Credential, Grant, GrantSubject, MemberRole, Signed, TicketClaims};
use updraft_protocol::time::UtcTime;

use super::*;
use crate::swarm::SwarmIdentity;

const KEY: ArtifactKey = ArtifactKey([7; 32]);
/// The id of the repository.
const REPOSITORY: Digest = Digest::ZERO;

pub(super) fn key_request(artifact: Digest) -> Option<PendingAdmission> {
    let peer = SwarmIdentity::from_ed25519_seed([1; 32]).peer_id();
    PendingAdmission::new(&peer, &Credential::default(), artifact, &REPOSITORY, &SigningKey::from_seed([1; 32]))
}

fn grant() -> Signed {
    let claims = TicketClaims::new("acme".parse().expect("a name"), 0);
    let now = UtcTime::from_unix(1_800_000_000);
    Grant::new(MemberRole::Member, claims, now).sign(GrantSubject::Bearer, &REPOSITORY, &SigningKey::from_seed([2; 32]))
}

/// Serves the artifact encrypted, and handles admission requests with `admit`.
async fn serve_encrypted(
    admit: impl Fn(&AdmissionRequest) -> HttpResponse<Body> + Clone + Send + Sync + 'static,
) -> (SocketAddr, Arc<AtomicUsize>) {
    let questions = Arc::new(AtomicUsize::new(0));
    let asked = Arc::clone(&questions);
    let address = serve_by(move |path, headers| {
        if let Some(question) = path.strip_prefix("/base/members/") {
            asked.fetch_add(1, Ordering::Relaxed);
            return admit(&AdmissionRequest::decode(question, &REPOSITORY).expect("a question"));
        }
        let mut response = respond(ServerBehaviour::Good, path, headers);
        let range = headers[header::RANGE].to_str().expect("ASCII").trim_start_matches("bytes=").to_owned();
        let (start, end) = range.split_once('-').expect("a range");
        let start: usize = start.parse().expect("a number");
        let end: usize = end.parse().expect("a number");
        let mut bytes = body()[start..=end].to_vec();
        cipher::apply_keystream(&KEY, start as u64, &mut bytes);
        *response.body_mut() = Body::from(bytes);
        response
    });
    (address.await, questions)
}

fn admit_nobody(_: &AdmissionRequest) -> HttpResponse<Body> {
    HttpResponse::builder().status(405).body(Body::empty()).expect("valid")
}

fn encrypted(index: u64) -> WebBlockRequest {
    WebBlockRequest { first_piece: Some(2 * LEAF_BYTES), ..wanted(index) }
}

#[tokio::test]
async fn the_right_one_of_the_keys_that_neighbours_sent_is_found() {
    let (address, questions) = serve_encrypted(admit_nobody).await;
    let mut asking = WebSeedFixture::with_keys(address, &[ArtifactKey([1; 32]), KEY]);
    for index in [4, 5, 9] {
        asking.seeds.request(&asking.id, encrypted(index));
    }
    assert_eq!(asking.received(3).await, [4, 5, 9].map(|index| (index, Ok(()))));
    assert_eq!(questions.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_machine_without_neighbours_is_admitted_and_gets_the_key() {
    let admit = |question: &AdmissionRequest| {
        let answer = question.respond(Some(grant()), Some(KEY));
        HttpResponse::new(Body::from(serde_json::to_vec(&answer).expect("plain data")))
    };
    let (address, questions) = serve_encrypted(admit).await;
    let mut asking = WebSeedFixture::of(address);
    asking.seeds.request(&asking.id, encrypted(4));
    let input = tokio::time::timeout(DEADLINE, asking.inputs.recv()).await.expect("in time");
    assert!(matches!(input, Some(Input::Granted(signed)) if signed == grant()));
    assert_eq!(asking.received(1).await, [(4, Ok(()))]);
    asking.seeds.request(&asking.id, encrypted(9));
    assert_eq!(asking.received(1).await, [(9, Ok(()))]);
    assert_eq!(questions.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn without_the_key_the_reason_says_what_to_do() {
    let refuse = |_: &AdmissionRequest| {
        let body = Body::from(r#"{"error":"this machine was shut out"}"#);
        HttpResponse::builder().status(403).body(body).expect("valid")
    };
    let wrong = |question: &AdmissionRequest| {
        let answer = question.respond(None, Some(ArtifactKey([1; 32])));
        HttpResponse::new(Body::from(serde_json::to_vec(&answer).expect("plain data")))
    };
    for (address, expected) in [
        (serve_encrypted(admit_nobody).await.0, "--web-seed"),
        (serve_encrypted(refuse).await.0, "gives this machine no key: this machine was shut out"),
        (serve_encrypted(wrong).await.0, "another key"),
    ] {
        let mut asking = WebSeedFixture::of(address);
        asking.seeds.request(&asking.id, encrypted(4));
        let received = asking.received(1).await;
        assert!(received[0].1.as_ref().is_err_and(|said| said.contains(expected)), "{received:?}");
    }
}
