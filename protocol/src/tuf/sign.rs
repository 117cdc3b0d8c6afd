//! Building signed metadata: the publisher's side.
//!
//! This module always writes the canonical envelope, with signatures sorted by key id, so that a head can carry what a
//! seed signs. Control characters in strings (line ends in notes, keys in PEM) are escaped in the file, which must be
//! JSON, but not in the signed bytes, which must be canonical. It must never sign what it did not encode itself.

use serde_json::Value;

use super::envelope::{self, Envelope, Signature};
use super::error::TufError;
use super::part::RoleName;
use super::signed_part::Role;
use crate::canonical;
use crate::key::{MetadataSigner, SharedSigner, SignerError, SigningKey};

/// Signs `role` with `keys`, and returns the exact bytes of its metadata file.
///
/// For a timestamp or snapshot, pass exactly as many keys as the role's threshold: a head must not carry more
/// signatures.
pub fn sign_role<T: Role>(role: &T, keys: &[&SigningKey]) -> Vec<u8> {
    let message = canonical::encode(&Value::Object(role.to_signed()));
    build_envelope(&message, Vec::new(), keys)
}

/// Signs `role` like [`sign_role`], with signers of any kind.
///
/// # Errors
///
/// If a signer fails.
pub fn try_sign_role<T: Role>(role: &T, signers: &[SharedSigner]) -> Result<Vec<u8>, SignerError> {
    let message = canonical::encode(&Value::Object(role.to_signed()));
    let signatures = signers.iter().map(|signer| signature(&**signer, &message));
    Ok(build_envelope(&message, signatures.collect::<Result<_, _>>()?, &[]))
}

pub(super) fn signature(signer: &dyn MetadataSigner, message: &[u8]) -> Result<Signature, SignerError> {
    Ok(Signature::new(signer.public().id(), &signer.try_sign(message)?))
}

/// Adds the signatures of `keys` to metadata that others may have signed already, as in a ceremony. Earlier signatures
/// of the same keys are replaced. Nothing is verified.
///
/// # Errors
///
/// Fails if `bytes` is too large or not an envelope.
pub fn cosign<T: Role>(role: &RoleName, bytes: &[u8], keys: &[&SigningKey]) -> Result<Vec<u8>, TufError> {
    let envelope = Envelope::parse(role, bytes, T::MAX_BYTES)?;
    let signatures = envelope.signatures().to_vec();
    Ok(build_envelope(envelope.message(), signatures, keys))
}

/// Signs `message` with `keys`, and encodes the canonical envelope of these and the existing `signatures`.
pub(super) fn build_envelope(message: &[u8], mut signatures: Vec<Signature>, keys: &[&SigningKey]) -> Vec<u8> {
    for key in keys {
        let keyid = key.public().id();
        signatures.retain(|known| known.keyid != keyid);
        signatures.push(Signature::new(keyid, &key.sign(message)));
    }
    canonical::escape_controls(envelope::encode(&signatures, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::canonical::parse;
    use crate::time::UtcTime;
    use crate::tuf::{CustomJson, TargetInfo, Targets};

    #[test]
    fn a_text_of_several_lines_is_signed_as_it_is_and_written_as_json() {
        let key = SigningKey::from_seed([7; 32]);
        let mut targets = Targets::new(1, UtcTime::from_unix(2_000_000_000));
        let mut target = TargetInfo::of(b"x");
        target.custom = Some(CustomJson::new(&serde_json::json!({"notes": "one\n\ttwo\u{7f}"})));
        targets.targets.insert("a".to_owned(), target);
        let file = sign_role(&targets, &[&key]);
        let value = parse(&file).expect("strict JSON");
        let message = canonical::encode(&value["signed"]);
        let signature = value["signatures"][0]["sig"].as_str().expect("a text");
        let signature = data_encoding::HEXLOWER.decode(signature.as_bytes()).expect("hexadecimal");
        assert!(message.contains(&b'\n'), "the canonical form keeps the line end");
        assert!(key.public().verify(&message, &signature));
    }
}
