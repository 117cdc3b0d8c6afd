//! Encrypts artifacts for web servers, which must not read them (AES-256 in counter mode).
//!
//! Each artifact has a key of its own, so that no two share a key stream, and any range can be decrypted alone. The
//! cipher is not authenticated: integrity comes from the signed hashes of the plaintext, which the receiver verifies as
//! always.

use aes::Aes256;
use ctr::Ctr128BE;
use ctr::cipher::{KeyIvInit as _, StreamCipher as _, StreamCipherSeek as _};
use updraft_protocol::members::ArtifactKey;

/// Encrypts or decrypts `bytes` in place. `offset` is their position in the artifact.
pub fn apply_keystream(ArtifactKey(key): &ArtifactKey, offset: u64, bytes: &mut [u8]) {
    let mut cipher = Ctr128BE::<Aes256>::new(key.into(), &[0; 16].into());
    cipher.seek(offset);
    cipher.apply_keystream(bytes);
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    #[test]
    fn any_range_can_be_decrypted_alone() {
        let plain = vec![7; 100_000];
        let key = ArtifactKey([1; 32]);
        let mut sealed = plain.clone();
        apply_keystream(&key, 0, &mut sealed);
        assert_ne!(sealed, plain);
        for (start, end) in [(0, 100_000), (1, 2), (16_384, 40_000), (99_999, 100_000)] {
            let mut part = sealed[start..end].to_vec();
            apply_keystream(&key, start as u64, &mut part);
            assert_eq!(part, plain[start..end]);
        }
    }

    /// Mirrors keep these bytes for years. They are the AES-256 encryptions of the counters 0 and 1, as `openssl enc
    /// -aes-256-ctr` produces them.
    #[test]
    fn what_web_servers_keep_never_changes() {
        let mut bytes = [0; 32];
        apply_keystream(&ArtifactKey([0; 32]), 0, &mut bytes);
        assert_eq!(HEXLOWER.encode(&bytes), "dc95c078a2408989ad48a21492842087530f8afbc74536b9a963b4f1c4cb738b");
    }
}
