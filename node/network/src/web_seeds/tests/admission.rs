//! Admission over HTTP, with the peer ids of real identities.

use data_encoding::BASE64URL_NOPAD;
use updraft_http::admission::{AdmissionRequest, PendingAdmission};
use updraft_protocol::digest::Digest;
use updraft_protocol::key::SigningKey;
use updraft_protocol::members::{ArtifactKey, Credential};

use crate::swarm::SwarmIdentity;

fn pending(repository: &Digest) -> PendingAdmission {
    let peer = SwarmIdentity::from_ed25519_seed([1; 32]).peer_id();
    let signer = SigningKey::from_seed([1; 32]);
    PendingAdmission::new(&peer, &Credential::default(), Digest::of(b"artifact"), repository, &signer)
        .expect("randomness")
}

#[test]
fn only_the_requester_can_decrypt_the_key() {
    let repository = Digest::of(b"repository");
    let asked = pending(&repository);
    let other = pending(&repository);
    let request = AdmissionRequest::decode(&asked.request, &repository).expect("signed");
    assert_eq!(request.artifact, Digest::of(b"artifact"));
    let key = ArtifactKey([7; 32]);
    let response = serde_json::to_string(&request.respond(None, Some(key))).expect("plain data");
    let response = serde_json::from_str(&response).expect("an answer");
    assert_eq!(asked.decrypt_key(&response), Some(key));
    assert_eq!(other.decrypt_key(&response), None);
    assert_eq!(asked.decrypt_key(&request.respond(None, None)), None);
}

#[test]
fn a_request_is_bound_to_its_signer_and_to_one_repository() {
    let repository = Digest::of(b"repository");
    let asked = pending(&repository);
    assert!(AdmissionRequest::decode(&asked.request, &Digest::of(b"another")).is_none());
    let other = SwarmIdentity::from_ed25519_seed([2; 32]).peer_id().to_string();
    let me = SwarmIdentity::from_ed25519_seed([1; 32]).peer_id().to_string();
    let envelope = BASE64URL_NOPAD.decode(asked.request.as_bytes()).expect("base64url");
    let envelope = String::from_utf8(envelope).expect("JSON");
    assert!(envelope.contains(&me));
    let changed = BASE64URL_NOPAD.encode(envelope.replace(&me, &other).as_bytes());
    assert!(AdmissionRequest::decode(&changed, &repository).is_none());
    assert!(AdmissionRequest::decode("e30", &repository).is_none());
}
