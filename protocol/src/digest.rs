//! SHA-256 digests, the only content hash on Updraft's wire.

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};
use sha2::{Digest as _, Sha256};

/// A SHA-256 digest. Shown and parsed as 64 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest([u8; 32]);

/// Error for a text or byte string that is not a SHA-256 digest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a sha256 digest (64 lower-case hexadecimal digits, 32 bytes)")]
pub struct InvalidDigest;

impl Digest {
    /// The all-zero digest: the padding leaf of a BEP 52 hash tree.
    pub const ZERO: Self = Self([0; 32]);

    /// Hashes `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        let mut hasher = Hasher::new();
        hasher.update(bytes);
        hasher.finish()
    }

    /// Hashes the concatenation of `left` and `right`: one inner node of a hash tree.
    pub(crate) fn of_pair(left: &Self, right: &Self) -> Self {
        let mut hasher = Hasher::new();
        hasher.update(&left.0);
        hasher.update(&right.0);
        hasher.finish()
    }

    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// The first eight bytes as a big-endian integer.
    pub fn prefix_u64(&self) -> u64 {
        u64::from_be_bytes(*self.0.first_chunk().expect("a digest has 32 bytes"))
    }

    /// The first eight hexadecimal digits, for names that people read.
    pub fn short(&self) -> String {
        HEXLOWER.encode(&self.0[..4])
    }
}

/// A streaming SHA-256 hasher. Uses the processor's SHA instructions if it has them, else `ring`'s assembly, which is
/// nearly twice as fast as `sha2`'s portable code.
#[derive(Clone)]
pub struct Hasher(HashBackend);

#[derive(Clone)]
enum HashBackend {
    Instructions(Sha256),
    Assembly(Context),
}

/// Whether this processor has the SHA-256 instructions that the `sha2` crate uses.
fn has_sha_instructions() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("sha");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("sha2");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    false
}

impl HashBackend {
    fn instructions() -> Self {
        Self::Instructions(Sha256::new())
    }

    fn assembly() -> Self {
        Self::Assembly(Context::new(&SHA256))
    }
}

impl Default for Hasher {
    fn default() -> Self {
        Self(if has_sha_instructions() { HashBackend::instructions() } else { HashBackend::assembly() })
    }
}

impl Hasher {
    /// Creates a hasher that has no input yet.
    pub fn new() -> Self {
        Self::default()
    }

    pub fn update(&mut self, bytes: &[u8]) {
        match &mut self.0 {
            HashBackend::Instructions(hash) => hash.update(bytes),
            HashBackend::Assembly(hash) => hash.update(bytes),
        }
    }

    /// Returns the digest of all bytes passed to `update`.
    pub fn finish(self) -> Digest {
        let mut digest = [0; 32];
        match self.0 {
            HashBackend::Instructions(hash) => digest.copy_from_slice(&hash.finalize()),
            HashBackend::Assembly(hash) => digest.copy_from_slice(hash.finish().as_ref()),
        }
        Digest(digest)
    }
}

impl fmt::Debug for Hasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hasher")
    }
}

impl From<[u8; 32]> for Digest {
    fn from(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }
}

impl TryFrom<&[u8]> for Digest {
    type Error = InvalidDigest;

    fn try_from(bytes: &[u8]) -> Result<Self, InvalidDigest> {
        bytes.try_into().map(Self).map_err(|_| InvalidDigest)
    }
}

impl FromStr for Digest {
    type Err = InvalidDigest;

    fn from_str(text: &str) -> Result<Self, InvalidDigest> {
        let bytes = HEXLOWER.decode(text.as_bytes()).map_err(|_| InvalidDigest)?;
        Self::try_from(bytes.as_slice())
    }
}

crate::json_as_text!(Digest);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({})", self.short())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_digest_is_independent_of_backend_and_chunking(parts in vec(vec(any::<u8>(), 0..200), 0..5)) {
            let whole = parts.concat();
            let expected = Digest(Sha256::digest(&whole).into());
            for state in [HashBackend::instructions(), HashBackend::assembly()] {
                let mut hasher = Hasher(state);
                for part in &parts {
                    hasher.update(part);
                }
                prop_assert_eq!(hasher.finish(), expected);
            }
            prop_assert_eq!(Digest::of(&whole), expected);
        }
    }

    #[test]
    fn the_digest_of_abc_is_the_one_in_fips_180() {
        assert_eq!(Digest::of(b"abc").to_string(), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }

    #[test]
    fn only_64_lower_case_digits_parse() {
        let text = Digest::of(b"x").to_string();
        assert_eq!(text.parse::<Digest>(), Ok(Digest::of(b"x")));
        assert!(text.to_uppercase().parse::<Digest>().is_err());
        assert!(text[1..].parse::<Digest>().is_err());
        assert!(format!("{text}00").parse::<Digest>().is_err());
    }
}
