//! Public keys as TUF metadata states them (TUF 4.2), and the private keys that sign metadata.
//!
//! A key that this version cannot use (an unknown scheme, a broken value) is kept as it was signed
//! and simply never verifies anything: metadata that also serves newer clients stays readable. A
//! private key never appears in debug output and is wiped when dropped.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use ed25519_dalek::Signer as _;
use ed25519_dalek::pkcs8::spki::der::pem::LineEnding;
use ed25519_dalek::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _, KeypairBytes};
use serde_json::Value;
pub use signer::{MetadataSigner, SharedSigner, SignerError};
use verifying::VerifyingKey;
use zeroize::Zeroizing;

use crate::canonical;
use crate::digest::Digest;
use crate::limits::MAX_KEY_ID_BYTES;

mod low_s;
mod signer;
mod spki;
mod verifying;

/// Errors of parsing a key or a key id, and of encoding a private key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// A key id that is empty or too long.
    #[error("a key id has {found} bytes; 1 to {MAX_KEY_ID_BYTES} are allowed")]
    KeyIdLength { found: usize },
    /// Not a PKCS#8 PEM file of an ed25519 key. The reason never quotes key material.
    #[error("not an unencrypted ed25519 private key in PKCS#8 PEM form: {reason}")]
    PrivateKey {
        /// The decoder's error message.
        reason: String,
    },
    /// A private key that could not be written as PKCS#8 PEM.
    #[error("cannot write the private key as PKCS#8 PEM: {reason}")]
    Encode {
        /// The encoder's error message.
        reason: String,
    },
}

/// The id of a key in a key table (TUF 4.2 `KEYID`). Opaque to a verifier, which does not rely on the id being a hash.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(String);

impl KeyId {
    /// The key id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for KeyId {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        if text.is_empty() || text.len() > MAX_KEY_ID_BYTES {
            return Err(KeyError::KeyIdLength { found: text.len() });
        }
        Ok(Self(text.to_owned()))
    }
}

crate::json_as_text!(KeyId);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A signature scheme that metadata may name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SignatureScheme {
    /// `ed25519`. Updraft signs and verifies with this scheme.
    Ed25519,
    /// `ecdsa-sha2-nistp256`. Updraft verifies with this scheme; only a [`MetadataSigner`] of others signs with it.
    EcdsaSha2Nistp256,
    /// `rsassa-pss-sha256`. Updraft only verifies with this scheme.
    RsassaPssSha256,
    /// Any other scheme name. The name is preserved, but no signature of this scheme is valid.
    Unknown(String),
}

impl SignatureScheme {
    fn of(text: &str) -> Self {
        match text {
            "ed25519" => Self::Ed25519,
            "ecdsa-sha2-nistp256" => Self::EcdsaSha2Nistp256,
            "rsassa-pss-sha256" => Self::RsassaPssSha256,
            other => Self::Unknown(other.to_owned()),
        }
    }

    /// The scheme's name in metadata.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Ed25519 => "ed25519",
            Self::EcdsaSha2Nistp256 => "ecdsa-sha2-nistp256",
            Self::RsassaPssSha256 => "rsassa-pss-sha256",
            Self::Unknown(other) => other,
        }
    }
}

/// A public key as TUF metadata lists it (TUF 4.2 `KEY`). Unknown fields are preserved.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "KeyObject", into = "KeyObject")]
pub struct PublicKey {
    object: KeyObject,
    scheme: SignatureScheme,
    usable: Option<VerifyingKey>,
}

#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct KeyObject {
    keytype: String,
    scheme: String,
    keyval: KeyValue,
    #[serde(flatten)]
    other: BTreeMap<String, Value>,
}

#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct KeyValue {
    public: String,
    #[serde(flatten)]
    other: BTreeMap<String, Value>,
}

impl From<KeyObject> for PublicKey {
    fn from(object: KeyObject) -> Self {
        let scheme = SignatureScheme::of(&object.scheme);
        let usable = VerifyingKey::read(&object.keytype, &scheme, &object.keyval.public);
        Self { object, scheme, usable }
    }
}

impl From<PublicKey> for KeyObject {
    fn from(key: PublicKey) -> Self {
        key.object
    }
}

impl PublicKey {
    /// The ed25519 public key of these 32 bytes. Bytes that are not a curve point give a key that verifies nothing.
    pub fn ed25519(bytes: [u8; 32]) -> Self {
        Self::new("ed25519", &SignatureScheme::Ed25519, HEXLOWER.encode(&bytes))
    }

    /// Parses an ed25519 or P-256 key in PEM (RFC 7468, 13). The key id does not depend on the text's line breaks.
    pub(crate) fn from_pem(pem: &str) -> Option<Self> {
        match spki::p256(pem) {
            Some(_) => Some(Self::new("ecdsa", &SignatureScheme::EcdsaSha2Nistp256, spki::normalise(pem)?)),
            None => spki::ed25519(pem).map(Self::ed25519),
        }
    }

    fn new(keytype: &str, scheme: &SignatureScheme, public: String) -> Self {
        let keytype = keytype.to_owned();
        let scheme = scheme.as_str().to_owned();
        let keyval = KeyValue { public, other: BTreeMap::new() };
        Self::from(KeyObject { keytype, scheme, keyval, other: BTreeMap::new() })
    }

    /// The 32 raw bytes of an ed25519 key, the inverse of [`PublicKey::ed25519`]. `None` for a key of another scheme.
    pub fn ed25519_bytes(&self) -> Option<[u8; 32]> {
        let bytes = HEXLOWER_PERMISSIVE.decode(self.public().as_bytes()).ok()?;
        if self.scheme == SignatureScheme::Ed25519 { bytes.try_into().ok() } else { None }
    }

    /// The key id that signers use: SHA-256 of the canonical JSON of the key object.
    pub fn id(&self) -> KeyId {
        KeyId(Digest::of(&canonical::encode(&canonical::value_of(&self.object))).to_string())
    }

    /// The scheme that the key states.
    pub fn scheme(&self) -> &SignatureScheme {
        &self.scheme
    }

    /// The key material (TUF's `keyval.public`): hexadecimal for ed25519, PEM for other key types.
    pub fn public(&self) -> &str {
        &self.object.keyval.public
    }

    /// Whether this version of Updraft can verify signatures with this key.
    pub(crate) fn is_usable(&self) -> bool {
        self.usable.is_some()
    }

    /// Whether `signature` is a valid signature of `message` by this key. False for a key that is not usable.
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        self.usable.as_ref().is_some_and(|key| key.verify(message, signature))
    }

    /// Returns the canonical form of `signature`. [`PublicKey::verify`] may accept several equivalent forms of one
    /// signature, but data that needs a unique encoding carries only the canonical one. `None` if the signature is
    /// malformed or this key is not usable.
    pub(crate) fn canonical_signature(&self, signature: &[u8]) -> Option<Vec<u8>> {
        self.usable.as_ref()?.canonical_signature(signature)
    }

    /// Whether both objects hold the same key, even if their encodings or key ids differ. One key must not count twice
    /// towards a threshold.
    pub fn is_same_key(&self, other: &Self) -> bool {
        match (&self.usable, &other.usable) {
            (Some(mine), Some(theirs)) => mine == theirs,
            _ => self.scheme == other.scheme && self.object.keyval.public == other.object.keyval.public,
        }
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({} {})", self.scheme.as_str(), self.object.keyval.public)
    }
}

/// An ed25519 private key. Wiped from memory when dropped, and never printed.
#[derive(Clone)]
pub struct SigningKey(ed25519_dalek::SigningKey);

impl SigningKey {
    /// Creates a key from 32 secret bytes, RFC 8032's private key. The caller must draw `seed` at random.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        let seed = Zeroizing::new(seed);
        Self(ed25519_dalek::SigningKey::from_bytes(&seed))
    }

    /// Reads a PKCS#8 PEM file (`-----BEGIN PRIVATE KEY-----`), with or without its public key.
    ///
    /// # Errors
    ///
    /// [`KeyError::PrivateKey`] if `pem` is not an unencrypted ed25519 key.
    pub fn from_pkcs8_pem(pem: &str) -> Result<Self, KeyError> {
        ed25519_dalek::SigningKey::from_pkcs8_pem(pem)
            .map(Self)
            .map_err(|error| KeyError::PrivateKey { reason: error.to_string() })
    }

    /// The key as a PKCS#8 PEM file, version 1 (without the public key), which every tool reads.
    ///
    /// # Errors
    ///
    /// [`KeyError::Encode`] if the encoder fails.
    pub fn to_pkcs8_pem(&self) -> Result<Zeroizing<String>, KeyError> {
        KeypairBytes { secret_key: self.0.to_bytes(), public_key: None }
            .to_pkcs8_pem(LineEnding::LF)
            .map_err(|error| KeyError::Encode { reason: error.to_string() })
    }

    pub fn public(&self) -> PublicKey {
        PublicKey::ed25519(self.0.verifying_key().to_bytes())
    }

    /// Signs `message`, and returns the 64 bytes of the signature.
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.0.sign(message).to_bytes().to_vec()
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey(of {})", self.public().id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 8032, 7.1, test 1.
    const SEED: &str = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60";
    const PUBLIC: &str = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
    const SIGNATURE: &str = "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e065224901555fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b";

    fn key(seed: u8) -> SigningKey {
        SigningKey::from_seed([seed; 32])
    }

    fn from_json(text: &str) -> PublicKey {
        serde_json::from_str(text).expect("a key object")
    }

    #[test]
    fn the_first_vector_of_rfc_8032_holds() {
        let seed = HEXLOWER.decode(SEED.as_bytes()).expect("hexadecimal");
        let key = SigningKey::from_seed(seed.try_into().expect("32 bytes"));
        assert_eq!(key.public().public(), PUBLIC);
        assert_eq!(HEXLOWER.encode(&key.sign(b"")), SIGNATURE);
        assert!(key.public().verify(b"", &key.sign(b"")));
        assert!(!key.public().verify(b"x", &key.sign(b"")));
        assert_eq!(key.public().ed25519_bytes().map(PublicKey::ed25519), Some(key.public()));
    }

    #[test]
    fn the_key_id_is_the_one_other_tuf_tools_compute() {
        let object = format!(r#"{{"keytype":"ed25519","keyval":{{"public":"{PUBLIC}"}},"scheme":"ed25519"}}"#);
        assert_eq!(from_json(&object).id().as_str(), Digest::of(object.as_bytes()).to_string());
    }

    #[test]
    fn a_private_key_round_trips_through_pem() {
        let pem = key(7).to_pkcs8_pem().expect("a PEM file");
        assert!(pem.starts_with("-----BEGIN PRIVATE KEY-----\n"));
        let back = SigningKey::from_pkcs8_pem(&pem).expect("the same key");
        assert_eq!(back.public(), key(7).public());
    }

    #[test]
    fn a_broken_pem_file_is_refused_without_quoting_it() {
        let pem = key(7).to_pkcs8_pem().expect("a PEM file");
        let broken = pem.replace("PRIVATE KEY", "PUBLIC KEY");
        let error = SigningKey::from_pkcs8_pem(&broken).expect_err("the wrong label");
        let secret = pem.lines().nth(1).expect("the body");
        assert!(!error.to_string().contains(secret));
    }

    #[test]
    fn debug_output_hides_the_secret() {
        let shown = format!("{:?}", key(0x41));
        assert!(
            !shown.contains(&"41".repeat(16)) && !shown.contains("AAAAAAAA") && !shown.contains("65, 65"),
            "{shown}"
        );
    }

    #[test]
    fn unknown_fields_stay_and_change_the_key_id() {
        let plain = key(1).public();
        let extended = from_json(&format!(
            r#"{{"keytype":"ed25519","keyval":{{"public":"{}","hint":1}},"scheme":"ed25519","owner":"ops"}}"#,
            plain.public()
        ));
        assert_ne!(plain.id(), extended.id());
        assert!(plain.is_same_key(&extended));
        let text = serde_json::to_string(&extended).expect("JSON");
        assert!(text.contains("\"hint\":1") && text.contains("\"owner\":\"ops\""), "{text}");
    }

    #[test]
    fn the_same_key_in_upper_case_is_the_same_key() {
        let plain = key(1).public();
        let shouted = from_json(&format!(
            r#"{{"keytype":"ed25519","keyval":{{"public":"{}"}},"scheme":"ed25519"}}"#,
            plain.public().to_uppercase()
        ));
        assert!(plain.is_same_key(&shouted));
    }

    #[test]
    fn a_key_of_another_type_or_scheme_is_kept_and_verifies_nothing() {
        let signature = key(1).sign(b"m");
        for (keytype, scheme) in [
            ("ecdsa", "ecdsa-sha2-nistp256"),
            ("rsa", "rsassa-pss-sha256"),
            ("x", "dilithium"),
            ("rsa", "ed25519"),
            ("ed25519", "rsassa-pss-sha256"),
        ] {
            let other = from_json(&format!(
                r#"{{"keytype":"{keytype}","keyval":{{"public":"{}"}},"scheme":"{scheme}"}}"#,
                key(1).public().public()
            ));
            assert_eq!(other.scheme().as_str(), scheme);
            assert!(!other.is_usable() && !other.verify(b"m", &signature), "{scheme}");
            assert_eq!(other.canonical_signature(&signature), None, "{scheme}");
        }
    }

    /// `tests/vectors/signatures.json`, made with another library (OpenSSL, through pyca/cryptography).
    struct Vector {
        name: String,
        key: PublicKey,
        signature: Vec<u8>,
        usable: bool,
        valid: bool,
    }

    fn vectors() -> (String, Vec<Vector>) {
        let file: Value = serde_json::from_str(include_str!("../tests/vectors/signatures.json")).expect("JSON");
        let text = |value: &Value| value.as_str().expect("a text").to_owned();
        let vector = |value: &Value| Vector {
            name: text(&value["name"]),
            key: serde_json::from_value(serde_json::json!({
                "keytype": value["keytype"], "scheme": value["scheme"], "keyval": {"public": value["public"]},
            }))
            .expect("a key object"),
            signature: HEXLOWER.decode(text(&value["signature"]).as_bytes()).expect("hexadecimal"),
            usable: value["usable"] == true,
            valid: value["valid"] == true,
        };
        let vectors: Vec<Vector> = file["vectors"].as_array().expect("vectors").iter().map(vector).collect();
        assert!(vectors.len() > 40, "only {} vectors were read", vectors.len());
        (text(&file["message"]), vectors)
    }

    fn named<'v>(vectors: &'v [Vector], name: &str) -> &'v Vector {
        vectors.iter().find(|vector| vector.name == name).unwrap_or_else(|| panic!("no vector '{name}'"))
    }

    #[test]
    fn every_vector_has_its_expected_result() {
        let (message, vectors) = vectors();
        for Vector { name, key, signature, usable, valid } in &vectors {
            assert_eq!(key.is_usable(), *usable, "{name}");
            assert_eq!(key.verify(message.as_bytes(), signature), *valid, "{name}");
            assert!(!key.verify(b"something else", signature), "{name}");
        }
    }

    #[test]
    fn one_key_in_several_texts_is_one_key() {
        let (_, vectors) = vectors();
        let plain = &named(&vectors, "P-256, low s").key;
        for name in [
            "P-256 under the historical key type",
            "P-256, one long line without a final line end",
            "P-256, CRLF line ends",
        ] {
            let other = &named(&vectors, name).key;
            assert!(plain.is_same_key(other) && plain.id() != other.id(), "{name}");
        }
        assert!(!plain.is_same_key(&named(&vectors, "RSA 2048").key));
        assert!(!plain.is_same_key(&named(&vectors, "P-256, a point off the curve").key));
    }

    #[test]
    fn both_forms_of_a_malleable_signature_normalise_alike() {
        let (message, vectors) = vectors();
        let low = named(&vectors, "P-256, low s");
        let high = named(&vectors, "P-256, high s: the same signature as TUF sees it");
        assert_ne!(low.signature, high.signature);
        assert_eq!(low.key.canonical_signature(&low.signature), Some(low.signature.clone()));
        assert_eq!(low.key.canonical_signature(&high.signature), Some(low.signature.clone()));
        assert!(low.key.verify(message.as_bytes(), &low.signature));
    }

    #[test]
    fn signatures_of_the_other_schemes_are_canonical_already() {
        let (_, vectors) = vectors();
        let rsa = named(&vectors, "RSA 2048");
        assert_eq!(rsa.key.canonical_signature(&rsa.signature), Some(rsa.signature.clone()));
        assert_eq!(key(1).public().canonical_signature(&key(1).sign(b"m")), Some(key(1).sign(b"m")));
    }

    #[test]
    fn a_key_of_small_order_verifies_nothing() {
        // The neutral element with R = neutral element and s = 0 satisfies the cofactored equation
        // for every message.
        let mut neutral = [0; 32];
        neutral[0] = 1;
        let mut signature = [0; 64];
        signature[0] = 1;
        assert!(!PublicKey::ed25519(neutral).verify(b"anything", &signature));
    }

    #[test]
    fn key_ids_are_bounded() {
        assert!("".parse::<KeyId>().is_err());
        assert!("k".repeat(MAX_KEY_ID_BYTES + 1).parse::<KeyId>().is_err());
        assert!("any text at all".parse::<KeyId>().is_ok());
    }
}
