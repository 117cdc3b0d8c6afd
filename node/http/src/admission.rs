//! Admission of machines that can only make HTTP requests: `GET /members/REQUEST` at a seed's HTTP server. Many proxies
//! forward nothing but `GET`.
//!
//! The response carries the machine's grant, and the key of the artifact that it wants to read. TLS may end at a proxy
//! or a CDN, which must not read software. So the machine signs its request with its node key, and the artifact key is
//! encrypted for this request alone (HPKE, RFC 9180).

use std::fmt;

use data_encoding::BASE64URL_NOPAD;
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as HPKE;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkePrivateKey, HpkePublicKey};
use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::key::{PublicKey, SigningKey};
use updraft_protocol::members::{ArtifactKey, Credential, Signed};
use updraft_protocol::peer::PeerId;

pub const MAX_RESPONSE_BYTES: u64 = 16 * 1024;

/// The `info` parameter of RFC 9180, which binds the encryption to this purpose.
const HPKE_INFO: &[u8] = b"updraft artifact key";
/// Length of the encapsulated key (an ephemeral public key) that precedes the ciphertext.
const ENCAPSULATED_BYTES: usize = 32;

/// A machine's request for admission and for the key of one artifact.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AdmissionRequest {
    pub peer: PeerId,
    /// The credential that the machine would present in a handshake.
    pub credential: Credential,
    /// The artifact that the machine wants to read.
    pub artifact: Digest,
    /// The HPKE public key to which the artifact key is encrypted.
    answer_key: String,
}

/// The wire form of an [`AdmissionRequest`]: its JSON text and its signature.
#[derive(Serialize, Deserialize)]
struct RequestEnvelope {
    /// The request in JSON, exactly as it was signed.
    question: String,
    signature: String,
}

/// A node's response to an [`AdmissionRequest`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AdmissionResponse {
    /// A new membership grant; `None` if the machine's current grant is still valid.
    pub grant: Option<Signed>,
    /// The encrypted artifact key. `None` if this node has no such key, or the machine may not download the product.
    key: Option<String>,
    /// The seed's signature of that key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voucher: Option<Signed>,
}

/// A signed request, and the private key that decrypts its response.
pub struct PendingAdmission {
    /// The signed request in base64url, for use in a URL.
    pub request: String,
    artifact: Digest,
    private_key: HpkePrivateKey,
}

fn signed_bytes(repository: &Digest, request: &str) -> Vec<u8> {
    format!("updraft question {repository} {request}").into_bytes()
}

impl AdmissionRequest {
    /// Decodes a request from a URL, and verifies its signature. `None` if it is malformed, or not signed by the
    /// machine that it names.
    pub fn decode(request: &str, repository: &Digest) -> Option<Self> {
        let envelope = BASE64URL_NOPAD.decode(request.as_bytes()).ok()?;
        let RequestEnvelope { question: text, signature } = serde_json::from_slice(&envelope).ok()?;
        let request: Self = serde_json::from_str(&text).ok()?;
        let signature = BASE64URL_NOPAD.decode(signature.as_bytes()).ok()?;
        let key = PublicKey::ed25519(request.peer.ed25519()?);
        key.verify(&signed_bytes(repository, &text), &signature).then_some(request)
    }

    pub fn respond(&self, grant: Option<Signed>, key: Option<ArtifactKey>) -> AdmissionResponse {
        AdmissionResponse { grant, key: key.and_then(|key| self.encrypt(&key)), voucher: None }
    }

    fn encrypt(&self, ArtifactKey(key): &ArtifactKey) -> Option<String> {
        let public_key = HpkePublicKey(BASE64URL_NOPAD.decode(self.answer_key.as_bytes()).ok()?);
        let (EncapsulatedSecret(encapsulated), ciphertext) =
            HPKE.seal(HPKE_INFO, self.artifact.as_bytes(), key, &public_key).ok()?;
        Some(BASE64URL_NOPAD.encode(&[encapsulated, ciphertext].concat()))
    }
}

impl PendingAdmission {
    /// Builds and signs a request for the key of an artifact. `None` if the system's random source fails.
    pub fn new(
        peer: &PeerId,
        credential: &Credential,
        artifact: Digest,
        repository: &Digest,
        signer: &SigningKey,
    ) -> Option<Self> {
        let (HpkePublicKey(answer_key), private_key) = HPKE.generate_key_pair().ok()?;
        let answer_key = BASE64URL_NOPAD.encode(&answer_key);
        let request = AdmissionRequest { peer: peer.clone(), credential: credential.clone(), artifact, answer_key };
        let request = serde_json::to_string(&request).expect("plain data");
        let signature = BASE64URL_NOPAD.encode(&signer.sign(&signed_bytes(repository, &request)));
        let envelope = serde_json::to_vec(&RequestEnvelope { question: request, signature }).expect("plain data");
        Some(Self { request: BASE64URL_NOPAD.encode(&envelope), artifact, private_key })
    }

    /// Decrypts the artifact key in the response.
    pub fn decrypt_key(&self, response: &AdmissionResponse) -> Option<ArtifactKey> {
        let encrypted = BASE64URL_NOPAD.decode(response.key.as_ref()?.as_bytes()).ok()?;
        let (encapsulated, ciphertext) = encrypted.split_at_checked(ENCAPSULATED_BYTES)?;
        let encapsulated = EncapsulatedSecret(encapsulated.to_vec());
        let key = HPKE.open(&encapsulated, HPKE_INFO, self.artifact.as_bytes(), ciphertext, &self.private_key).ok()?;
        Some(ArtifactKey(key.try_into().ok()?))
    }
}

impl fmt::Debug for PendingAdmission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingAdmission").field("artifact", &self.artifact).finish_non_exhaustive()
    }
}
