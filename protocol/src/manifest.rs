//! The piece list of an artifact.
//!
//! The hash tree is that of BitTorrent v2 (BEP 52): SHA-256 over leaves of 16 KiB, a last leaf
//! hashed at its own length, missing leaves taken as zero digests. A manifest carries the piece
//! layer of that tree. Blocks inside a piece are whole leaves that many cores can hash side by side.
//!
//! A received manifest is trusted only if its digest matches the one in signed targets metadata. [`Manifest::decode`]
//! takes that digest, so the check cannot be skipped.

use std::sync::Arc;

use prost::Message;

use crate::digest::{Digest, Hasher};
use crate::limits::{LEAF_BYTES, MAX_MANIFEST_BYTES, MAX_PIECE_BYTES, MAX_PIECES};

/// Target number of pieces. Where the bounds on the piece length allow, an artifact has at most this many, and at least
/// half as many.
const TARGET_PIECE_COUNT: u64 = 1024;

/// Errors of decoding or building a manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// The manifest's digest differs from the one in the signed metadata.
    #[error("the manifest's digest is {found}, the signed metadata says {expected}")]
    Digest {
        /// Digest in signed metadata.
        expected: Digest,
        found: Digest,
    },
    #[error("the manifest cannot be decoded: {0}")]
    Encoding(String),
    /// The manifest decodes, but is inconsistent.
    #[error("the manifest is invalid: {0}")]
    Invalid(&'static str),
    #[error("the artifact is empty; there is nothing to distribute")]
    Empty,
    /// The artifact exceeds the maximum size.
    #[error("the artifact has {length} bytes; the most is {limit} (1 TiB)")]
    TooLong {
        /// Size of the artifact, in bytes.
        length: u64,
        /// Maximum size of an artifact, in bytes.
        limit: u64,
    },
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct WireManifest {
    /// Version of this encoding: 1.
    #[prost(uint32, tag = "1")]
    schema: u32,
    #[prost(bytes = "vec", tag = "2")]
    artifact: Vec<u8>,
    #[prost(uint64, tag = "3")]
    length: u64,
    #[prost(uint32, tag = "4")]
    piece_length: u32,
    /// Digests of all pieces, 32 bytes each, in order.
    #[prost(bytes = "vec", tag = "5")]
    pieces: Vec<u8>,
}

/// The index of a piece. Only a `Manifest` creates one, so the index is in range for that manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PieceIndex(u32);

impl PieceIndex {
    /// The index as a number.
    pub fn get(self) -> u32 {
        self.0
    }

    /// The index as a `usize`, for slices.
    pub fn as_usize(self) -> usize {
        usize::try_from(self.0).expect("u32 fits usize on every supported target")
    }
}

/// The list of an artifact's pieces with their digests. Always consistent, because it is built by [`ManifestBuilder`]
/// or checked by [`Manifest::decode`]. Clones share the digests to save memory, since a node keeps the manifest of a
/// release for as long as the release is listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    artifact: Digest,
    length: u64,
    piece_length: u32,
    pieces: Arc<[Digest]>,
}

/// Returns the piece size, in bytes, for an artifact of `length` bytes: the smallest power of two, from 16 KiB to 4
/// MiB, that cuts the artifact into at most 1,024 pieces.
pub(crate) fn piece_length_for(length: u64) -> u32 {
    let mut piece = LEAF_BYTES;
    while piece < MAX_PIECE_BYTES && length.div_ceil(u64::from(piece)) > TARGET_PIECE_COUNT {
        piece *= 2;
    }
    piece
}

/// The digests of the 16 KiB leaves of `bytes`, which must start at a leaf boundary. The last leaf may be shorter.
pub fn leaf_digests(bytes: &[u8]) -> Vec<Digest> {
    bytes.chunks(LEAF_BYTES as usize).map(Digest::of).collect()
}

/// The root of the hash tree over `leaves`, padded with zero digests to `width` (a power of two).
pub fn subtree_root(leaves: &[Digest], width: usize) -> Digest {
    debug_assert!(width.is_power_of_two() && leaves.len() <= width);
    let mut layer = leaves.to_vec();
    let mut padding = Digest::ZERO;
    let mut remaining = width;
    while remaining > 1 {
        layer = layer.chunks(2).map(|pair| Digest::of_pair(&pair[0], pair.get(1).unwrap_or(&padding))).collect();
        padding = Digest::of_pair(&padding, &padding);
        remaining /= 2;
    }
    layer.first().copied().unwrap_or(padding)
}

impl Manifest {
    /// Decodes `bytes` whose digest must be `expected` (from signed metadata).
    ///
    /// # Errors
    ///
    /// Fails if the digest differs, or the manifest is too long, malformed, inconsistent or not canonically encoded.
    pub fn decode(bytes: &[u8], expected: &Digest) -> Result<Self, ManifestError> {
        if bytes.len() as u64 > MAX_MANIFEST_BYTES {
            return Err(ManifestError::Invalid("longer than any manifest"));
        }
        let found = Digest::of(bytes);
        if found != *expected {
            return Err(ManifestError::Digest { expected: *expected, found });
        }
        let wire = WireManifest::decode(bytes).map_err(|error| ManifestError::Encoding(error.to_string()))?;
        if wire.schema != 1 {
            return Err(ManifestError::Invalid("unknown schema; update this node"));
        }
        let artifact = Digest::try_from(wire.artifact.as_slice())
            .map_err(|_| ManifestError::Invalid("the artifact digest is not 32 bytes"))?;
        let (digests, rest) = wire.pieces.as_chunks::<32>();
        if !rest.is_empty() {
            return Err(ManifestError::Invalid("piece digests are not 32 bytes each"));
        }
        let pieces = digests.iter().copied().map(Digest::from).collect();
        let manifest = Self { artifact, length: wire.length, piece_length: wire.piece_length, pieces };
        manifest.check()?;
        // A node stores the manifest, not its bytes, and encodes it again to serve it.
        if manifest.encode() != bytes {
            return Err(ManifestError::Invalid("it is not in its canonical encoding"));
        }
        Ok(manifest)
    }

    fn check(&self) -> Result<(), ManifestError> {
        if self.length == 0 {
            return Err(ManifestError::Empty);
        }
        if !self.piece_length.is_power_of_two() || !(LEAF_BYTES..=MAX_PIECE_BYTES).contains(&self.piece_length) {
            return Err(ManifestError::Invalid("the piece length is not a power of two from 16 KiB to 4 MiB"));
        }
        let count = self.length.div_ceil(u64::from(self.piece_length));
        if count > u64::from(MAX_PIECES) {
            return Err(ManifestError::Invalid("too many pieces"));
        }
        if count != self.pieces.len() as u64 {
            return Err(ManifestError::Invalid("the number of pieces does not fit the length"));
        }
        if count == 1 && self.piece_length != LEAF_BYTES {
            return Err(ManifestError::Invalid("a single piece longer than one leaf has two possible roots"));
        }
        Ok(())
    }

    /// The canonical encoding of this manifest.
    pub fn encode(&self) -> Vec<u8> {
        let artifact = self.artifact.as_bytes().to_vec();
        let pieces = self.pieces.iter().flat_map(|digest| *digest.as_bytes()).collect();
        WireManifest { schema: 1, artifact, length: self.length, piece_length: self.piece_length, pieces }
            .encode_to_vec()
    }

    /// SHA-256 of the whole artifact.
    pub fn artifact(&self) -> &Digest {
        &self.artifact
    }

    /// Size of the artifact, in bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Size of a piece, in bytes. The last piece may be shorter.
    pub fn piece_length(&self) -> u32 {
        self.piece_length
    }

    pub fn piece_count(&self) -> u32 {
        u32::try_from(self.pieces.len()).expect("checked against MAX_PIECES")
    }

    /// All piece indices in order.
    pub fn indices(&self) -> impl Iterator<Item = PieceIndex> + use<> {
        (0..self.piece_count()).map(PieceIndex)
    }

    /// Converts `index` to a `PieceIndex`; `None` if the artifact has no such piece.
    pub fn index(&self, index: u32) -> Option<PieceIndex> {
        (index < self.piece_count()).then_some(PieceIndex(index))
    }

    /// The piece that holds the byte at `offset`, if the artifact has that byte.
    pub fn piece_at(&self, offset: u64) -> Option<PieceIndex> {
        let index = u32::try_from(offset / u64::from(self.piece_length)).ok()?;
        if offset < self.length { self.index(index) } else { None }
    }

    /// Offset of the first byte of `piece`.
    pub fn offset_of(&self, piece: PieceIndex) -> u64 {
        u64::from(piece.0) * u64::from(self.piece_length)
    }

    /// Size of `piece`, in bytes.
    pub fn length_of(&self, piece: PieceIndex) -> u32 {
        let rest = self.length - self.offset_of(piece);
        u32::try_from(rest).map_or(self.piece_length, |rest| rest.min(self.piece_length))
    }

    /// Number of hash tree leaves in a piece of full size.
    pub fn leaves_per_piece(&self) -> usize {
        (self.piece_length / LEAF_BYTES) as usize
    }

    /// The signed digest of `piece`.
    pub fn digest_of(&self, piece: PieceIndex) -> &Digest {
        &self.pieces[piece.as_usize()]
    }

    /// Whether `leaves`, the leaf digests of `piece` in order, hash to the signed digest of `piece`.
    pub fn verify_leaves(&self, piece: PieceIndex, leaves: &[Digest]) -> bool {
        leaves.len() == self.length_of(piece).div_ceil(LEAF_BYTES) as usize
            && subtree_root(leaves, self.leaves_per_piece()) == *self.digest_of(piece)
    }

    /// Whether `bytes` has the length and the signed digest of `piece`.
    pub fn verify_piece(&self, piece: PieceIndex, bytes: &[u8]) -> bool {
        if bytes.len() != self.length_of(piece) as usize {
            return false;
        }
        self.verify_leaves(piece, &leaf_digests(bytes))
    }
}

/// Builds the `Manifest` of an artifact from a stream of unknown length, in bounded memory. Whenever the stream grows
/// long enough to need a larger piece size, the digests collected so far are merged.
#[derive(Debug)]
pub struct ManifestBuilder {
    whole: Hasher,
    leaf: Hasher,
    leaf_bytes: u32,
    length: u64,
    /// Root digests of the completed subtrees, each of which covers `granularity` bytes.
    layer: Vec<Digest>,
    granularity: u32,
    /// Subtrees smaller than `granularity` that wait for their siblings: the bytes covered, and the root digest.
    carry: Vec<(u32, Digest)>,
}

impl Default for ManifestBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl ManifestBuilder {
    /// An empty builder.
    pub fn new() -> Self {
        let whole = Hasher::new();
        let leaf = Hasher::new();
        Self { whole, leaf, leaf_bytes: 0, length: 0, layer: Vec::new(), granularity: LEAF_BYTES, carry: Vec::new() }
    }

    /// Appends `bytes` of the artifact.
    pub fn update(&mut self, mut bytes: &[u8]) {
        self.whole.update(bytes);
        self.length += bytes.len() as u64;
        while !bytes.is_empty() {
            let free = (LEAF_BYTES - self.leaf_bytes) as usize;
            let (now, later) = bytes.split_at(free.min(bytes.len()));
            self.leaf.update(now);
            self.leaf_bytes += u32::try_from(now.len()).expect("at most one leaf");
            if self.leaf_bytes == LEAF_BYTES {
                self.end_leaf();
            }
            bytes = later;
        }
    }

    fn end_leaf(&mut self) {
        let digest = std::mem::take(&mut self.leaf).finish();
        self.leaf_bytes = 0;
        self.push(LEAF_BYTES, digest);
        let max_len = usize::try_from(TARGET_PIECE_COUNT).expect("a small constant") * 2;
        while self.layer.len() >= max_len && self.granularity < MAX_PIECE_BYTES {
            self.layer = self.layer.chunks(2).map(|pair| Digest::of_pair(&pair[0], &pair[1])).collect();
            self.granularity *= 2;
        }
    }

    /// Adds the root `digest` of a subtree that covers `bytes` bytes. Merges siblings of equal size until the subtree
    /// is large enough for `layer`.
    fn push(&mut self, mut bytes: u32, mut digest: Digest) {
        while bytes < self.granularity {
            match self.carry.last() {
                Some((width, left)) if *width == bytes => {
                    digest = Digest::of_pair(left, &digest);
                    bytes *= 2;
                    self.carry.pop();
                }
                _ => {
                    self.carry.push((bytes, digest));
                    return;
                }
            }
        }
        self.layer.push(digest);
    }

    /// The manifest of everything appended.
    ///
    /// # Errors
    ///
    /// [`ManifestError::Empty`] if no bytes were appended, [`ManifestError::TooLong`] if more than 1 TiB were.
    pub fn finish(mut self) -> Result<Manifest, ManifestError> {
        let limit = u64::from(MAX_PIECES) * u64::from(MAX_PIECE_BYTES);
        if self.length == 0 {
            return Err(ManifestError::Empty);
        }
        if self.length > limit {
            return Err(ManifestError::TooLong { length: self.length, limit });
        }
        let piece_length = piece_length_for(self.length);
        if self.leaf_bytes > 0 {
            self.end_leaf();
        }
        let mut zero = (LEAF_BYTES, Digest::ZERO);
        while let Some((width, _)) = self.carry.last().copied() {
            while zero.0 < width {
                zero = (zero.0 * 2, Digest::of_pair(&zero.1, &zero.1));
            }
            self.push(width, zero.1);
        }
        while zero.0 < self.granularity {
            zero = (zero.0 * 2, Digest::of_pair(&zero.1, &zero.1));
        }
        while self.granularity < piece_length {
            self.layer =
                self.layer.chunks(2).map(|pair| Digest::of_pair(&pair[0], pair.get(1).unwrap_or(&zero.1))).collect();
            zero = (zero.0 * 2, Digest::of_pair(&zero.1, &zero.1));
            self.granularity *= 2;
        }
        let pieces = self.layer.into();
        let manifest = Manifest { artifact: self.whole.finish(), length: self.length, piece_length, pieces };
        manifest.check()?;
        Ok(manifest)
    }
}

#[cfg(test)]
mod tests;
