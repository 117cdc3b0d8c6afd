//! A statement and its signature in one line of text.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::digest::Digest;
use crate::key::{PublicKey, SigningKey};

/// Bytes of the longest text: a grant for some hundred products.
const MAX_BYTES: usize = 6 * 1024;

/// JSON and its signature, both in base64url (RFC 4648, section 5) without padding, with a dot between them. It can be a
/// part of a URL. What is signed begins with the kind of the statement, the repository, and whom it is about or for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Signed(String);

/// A text that is not a signed statement.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this is not a signed text of Updraft; copy it again, whole and on one line")]
pub struct InvalidSignedText;

fn message(kind: &str, repository: &Digest, subject: &str, json: &[u8]) -> Vec<u8> {
    [format!("{kind} {repository} {subject} ").as_bytes(), json].concat()
}

impl Signed {
    pub(super) fn new<T: Serialize>(
        kind: &str,
        repository: &Digest,
        subject: &str,
        statement: &T,
        key: &SigningKey,
    ) -> Self {
        let json = serde_json::to_vec(statement).expect("plain data");
        let signature = key.sign(&message(kind, repository, subject, &json));
        Self(format!("{}.{}", BASE64URL_NOPAD.encode(&json), BASE64URL_NOPAD.encode(&signature)))
    }

    /// The statement, if one of `keys` signed it. None as well if a later version wrote it.
    pub(super) fn open<T: DeserializeOwned>(
        &self,
        kind: &str,
        repository: &Digest,
        subject: &str,
        keys: &[PublicKey],
    ) -> Option<T> {
        let (json, signature) = self.parts()?;
        let message = message(kind, repository, subject, &json);
        keys.iter().any(|key| key.verify(&message, &signature)).then(|| serde_json::from_slice(&json).ok())?
    }

    fn parts(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let (json, signature) = self.0.split_once('.')?;
        Some((BASE64URL_NOPAD.decode(json.as_bytes()).ok()?, BASE64URL_NOPAD.decode(signature.as_bytes()).ok()?))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Signed {
    type Err = InvalidSignedText;

    fn from_str(text: &str) -> Result<Self, InvalidSignedText> {
        let signed = Self(text.trim().to_owned());
        if text.len() <= MAX_BYTES && signed.parts().is_some() { Ok(signed) } else { Err(InvalidSignedText) }
    }
}

impl fmt::Display for Signed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Signed {
    /// A token is a secret: none of these texts belongs into a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Signed({})", Digest::of(self.0.as_bytes()).short())
    }
}

crate::json_as_text!(Signed);
