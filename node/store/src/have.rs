//! The file `have`, which lists the pieces of an artifact that were on disk at the last checkpoint.
//!
//! Layout: magic, SHA-256 of the manifest it belongs to, piece count (big-endian `u32`), bitmap, SHA-256 of everything
//! before. Any other file is ignored: a bit is never taken from bytes that may be corrupt or belong to another
//! manifest.

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_PIECES;

const MAGIC: &[u8; 8] = b"updhave1";
const HEADER_BYTES: usize = MAGIC.len() + 32 + 4;
const DIGEST_BYTES: usize = 32;

/// Maximum size, in bytes, of the file `have`, which stores an artifact's piece bitmap. No more is read from an invalid
/// file.
pub(super) const MAX_HAVE_BYTES: u64 = (HEADER_BYTES + DIGEST_BYTES) as u64 + (MAX_PIECES / 8) as u64;

/// The decoded file `have`, which records the verified pieces of an artifact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HaveFile {
    /// Digest of the manifest to which the piece bitmap belongs.
    pub(super) manifest: Digest,
    pub(super) pieces: Bitmap,
}

impl HaveFile {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + DIGEST_BYTES + self.pieces.as_bytes().len());
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(self.manifest.as_bytes());
        bytes.extend_from_slice(&self.pieces.count().to_be_bytes());
        bytes.extend_from_slice(self.pieces.as_bytes());
        let digest = Digest::of(&bytes);
        bytes.extend_from_slice(digest.as_bytes());
        bytes
    }

    /// Decodes a `have` file. `None` if it is malformed or damaged.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, digest) = bytes.split_last_chunk::<DIGEST_BYTES>()?;
        let (manifest, rest) = body.strip_prefix(MAGIC)?.split_first_chunk::<32>()?;
        let (count, rest) = rest.split_first_chunk::<4>()?;
        let pieces = Bitmap::from_bytes(rest, u32::from_be_bytes(*count))?;
        let is_whole = Digest::of(body) == Digest::from(*digest);
        is_whole.then_some(Self { manifest: Digest::from(*manifest), pieces })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn with_digest(mut body: Vec<u8>) -> Vec<u8> {
        let digest = Digest::of(&body);
        body.extend_from_slice(digest.as_bytes());
        body
    }

    #[test]
    fn the_longest_file_is_within_the_limit() {
        let have = HaveFile { manifest: Digest::ZERO, pieces: Bitmap::full(MAX_PIECES) };
        assert_eq!(have.encode().len() as u64, MAX_HAVE_BYTES);
    }

    proptest! {
        #[test]
        fn every_bitmap_survives_its_file(count in 0u32..200, set in proptest::collection::vec(0u32..200, 0..50)) {
            let mut pieces = Bitmap::empty(count);
            for index in set {
                pieces.set(index);
            }
            let have = HaveFile { manifest: Digest::of(b"manifest"), pieces };
            prop_assert_eq!(HaveFile::decode(&have.encode()), Some(have));
        }

        #[test]
        fn a_file_with_one_wrong_bit_is_ignored(position in 0usize..1000, bit in 0u8..8) {
            let mut bytes = HaveFile { manifest: Digest::of(b"manifest"), pieces: Bitmap::full(100) }.encode();
            let at = position % bytes.len();
            bytes[at] ^= 1 << bit;
            prop_assert!(HaveFile::decode(&bytes).is_none());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = HaveFile::decode(&bytes);
            let _ = HaveFile::decode(&with_digest(bytes.clone()));
            let _ = HaveFile::decode(&with_digest([MAGIC.as_slice(), &bytes].concat()));
        }
    }
}
