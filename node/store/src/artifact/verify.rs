//! Reverification of held pieces: one piece before it is sent, unless it was verified recently, and all pieces after a
//! fault.
//!
//! Disks corrupt bits, and other processes may write to the store's files. Every neighbour that receives a corrupt
//! piece bans this node for a week. So a piece counts as recently verified for a day after it was hashed, and only
//! while its file is unmodified since it was complete. All pieces share one deadline; after a start, the deadline is a
//! day after they were saved. The cost is small beside a day's transfers: each piece is hashed once, however many
//! neighbours receive it.

use std::fs::{self, Metadata};
use std::io;
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::TryLockError;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use updraft_platform::lock::lock;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::manifest::{PieceIndex, leaf_digests};

use super::super::error::StoreError;
use super::super::pieces::LeafRange;
use super::ArtifactHandle;

/// Time for which a verified piece is trusted without hashing it again.
const VERIFIED_TTL: Duration = Duration::from_secs(86_400);

/// Modification time and length of a complete data file. A different stamp means that the file was written to.
type DataFileStamp = (SystemTime, u64);

fn stamp(metadata: &Metadata) -> io::Result<DataFileStamp> {
    Ok((metadata.modified()?, metadata.len()))
}

/// The pieces of one artifact that were verified recently.
#[derive(Debug)]
pub(super) struct RecentlyVerified {
    pieces: Bitmap,
    until: Instant,
    /// Stamp of the data file when it was complete.
    stamp: Option<DataFileStamp>,
}

impl RecentlyVerified {
    /// Restores the recently verified pieces of the artifact in `directory` after a start. `have` lists the pieces of
    /// the last checkpoint.
    pub(super) fn open(directory: &Path, have: &Bitmap) -> Self {
        let data = directory.join("data");
        let now = Instant::now();
        let written = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
        let saved = written(&directory.join("have")).filter(|saved| written(&data).is_some_and(|data| data <= *saved));
        let left = saved.and_then(|saved| VERIFIED_TTL.checked_sub(saved.elapsed().ok()?));
        let Some(left) = left else { return Self::new(Bitmap::empty(have.count()), now) };
        let mut verified = Self { pieces: have.clone(), until: now + left, stamp: None };
        if have.is_full() {
            verified.on_complete(&data);
        }
        verified
    }

    pub(super) fn new(pieces: Bitmap, now: Instant) -> Self {
        Self { pieces, until: now + VERIFIED_TTL, stamp: None }
    }

    /// Records the modification time and length of the data file once it is complete, so that later writes can be
    /// detected.
    pub(super) fn on_complete(&mut self, data: &Path) {
        self.stamp = fs::metadata(data).and_then(|metadata| stamp(&metadata)).ok();
    }

    /// Whether all of `pieces` were verified recently.
    pub(super) fn covers(&self, pieces: &Bitmap) -> bool {
        Instant::now() < self.until && pieces.iter().all(|piece| self.pieces.get(piece))
    }

    /// Records that a piece was hashed and matches.
    pub(super) fn add(&mut self, piece: u32) {
        self.pieces.set(piece);
    }

    /// Returns the pieces that may be sent without hashing them again. `stamp` is the data file's current modification
    /// time and length, or `None` while the file is incomplete.
    fn current(&mut self, stamp: Option<DataFileStamp>, now: Instant) -> &Bitmap {
        let changed = self.stamp.is_some() && stamp.is_some() && stamp != self.stamp;
        if changed || now >= self.until {
            *self = Self::new(Bitmap::empty(self.pieces.count()), now);
        }
        self.stamp = stamp;
        &self.pieces
    }
}

impl ArtifactHandle {
    /// Modification time of the data file. For callers that read the file by its path and must stop if it changes.
    ///
    /// # Errors
    ///
    /// If the system cannot inspect the file.
    pub fn modified(&self) -> Result<SystemTime, StoreError> {
        fs::metadata(&self.data).and_then(|metadata| metadata.modified()).map_err(StoreError::io("inspect", &self.data))
    }

    /// Checks that the bytes in `range` are on disk and not corrupt. For callers that read the data file by its path in
    /// order to send those bytes.
    ///
    /// # Errors
    ///
    /// If the bytes are missing, corrupt or unreadable.
    pub fn check(&self, range: &Range<u64>) -> Result<(), StoreError> {
        let _present = self.ensure_present()?;
        self.ensure_verified(self.require_held(range)?)
    }

    /// Returns the indices of the pieces that the byte `range` overlaps. Fails unless all those pieces are held.
    pub(super) fn require_held(&self, range: &Range<u64>) -> Result<RangeInclusive<u32>, StoreError> {
        let pieces = || {
            let last = range.end.checked_sub(1).filter(|last| *last >= range.start)?;
            Some(self.manifest.piece_at(range.start)?.get()..=self.manifest.piece_at(last)?.get())
        };
        let length = range.end.saturating_sub(range.start);
        let pieces = pieces().ok_or_else(|| self.invalid_block(range.start, length))?;
        let state = lock(&self.state);
        match pieces.clone().find(|piece| !state.pieces.have.get(*piece)) {
            Some(piece) => Err(StoreError::NotHeld { artifact: *self.manifest.artifact(), piece }),
            None => Ok(pieces),
        }
    }

    /// Hashes each of `pieces` that was not verified recently. A corrupt piece is discarded and causes an error.
    pub(super) fn ensure_verified(&self, pieces: RangeInclusive<u32>) -> Result<(), StoreError> {
        for piece in pieces.filter_map(|piece| self.manifest.index(piece)) {
            if !self.is_intact(piece).map_err(StoreError::io("read", &self.data))? {
                self.discard(&[piece])?;
                return Err(StoreError::CorruptPiece { path: self.data.clone(), piece: piece.get() });
            }
        }
        Ok(())
    }

    fn complete_stamp(&self) -> io::Result<Option<DataFileStamp>> {
        if !self.is_complete() {
            return Ok(None);
        }
        stamp(&self.shared.readers.get(self.id, &self.data)?.metadata()?).map(Some)
    }

    /// Whether all of `pieces` were verified recently, and so may be sent without hashing them again.
    pub(super) fn were_verified_recently(&self, mut pieces: RangeInclusive<u32>) -> bool {
        let Ok(stamp) = self.complete_stamp() else { return false };
        let mut state = lock(&self.state);
        let recently_verified = state.recently_verified.current(stamp, Instant::now());
        pieces.all(|piece| recently_verified.get(piece))
    }

    fn is_intact(&self, piece: PieceIndex) -> io::Result<bool> {
        let stamp = self.complete_stamp()?;
        if lock(&self.state).recently_verified.current(stamp, Instant::now()).get(piece.get()) {
            return Ok(true);
        }
        let is_intact = self.read_and_verify(piece, &mut Vec::new())?;
        let mut state = lock(&self.state);
        if is_intact && stamp == state.recently_verified.stamp {
            state.recently_verified.add(piece.get());
        }
        Ok(is_intact)
    }

    /// Reads `piece` into `buffer`, and returns whether it matches the manifest.
    fn read_and_verify(&self, piece: PieceIndex, buffer: &mut Vec<u8>) -> io::Result<bool> {
        buffer.resize(self.manifest.length_of(piece) as usize, 0);
        self.read_at(buffer, self.manifest.offset_of(piece))?;
        Ok(self.manifest.verify_piece(piece, buffer))
    }

    /// Marks the `corrupt` pieces as missing, and makes a checkpoint of the other pieces.
    fn discard(&self, corrupt: &[PieceIndex]) -> Result<(), StoreError> {
        let mut saved = lock(&self.saved);
        for piece in corrupt {
            saved.claims_more |= saved.pieces.clear(piece.get());
        }
        // On disk first: a crash must not bring back a claim whose bytes are being written again.
        let outcome = self.save(&mut saved, corrupt);
        let mut state = lock(&self.state);
        for piece in corrupt {
            state.pieces.have.clear(piece.get());
        }
        outcome
    }

    /// Returns the bitmap of the verified pieces. Returns `None` while all pieces are being hashed again, because the
    /// bitmap may then be incomplete.
    pub fn have_if_idle(&self) -> Option<Bitmap> {
        match self.scanning.try_lock() {
            Err(TryLockError::WouldBlock) => None,
            _idle => Some(self.have()),
        }
    }

    /// Hashes every held piece. Corrupt or unreadable pieces are marked as missing, and their indices are returned.
    ///
    /// # Errors
    ///
    /// If the artifact was removed, or the disk fails.
    pub fn verify(&self) -> Result<Vec<u32>, StoreError> {
        let _scanning = lock(&self.scanning);
        let have = self.have();
        let mut buffer = Vec::new();
        let mut corrupt = Vec::new();
        for piece in have.iter().filter_map(|index| self.manifest.index(index)) {
            // Taken again for each piece, so that a removal does not wait for the whole pass.
            let _present = self.ensure_present()?;
            if !self.read_and_verify(piece, &mut buffer).unwrap_or(false) {
                corrupt.push(piece);
            }
        }
        let _present = self.ensure_present()?;
        self.discard(&corrupt)?;
        Ok(corrupt.iter().map(|piece| piece.get()).collect())
    }

    /// Hashes every missing piece, and marks it as held if the data file has its correct bytes after all. Meant for
    /// artifacts for which [`ArtifactHandle::is_recoverable`] is true.
    ///
    /// # Errors
    ///
    /// If the artifact was removed, or the disk fails.
    pub fn recover(&self) -> Result<(), StoreError> {
        let _scanning = lock(&self.scanning);
        let have = self.have();
        let mut buffer = Vec::new();
        for piece in have.iter_missing().filter_map(|index| self.manifest.index(index)) {
            let _present = self.ensure_present()?;
            self.recover_piece(piece, &mut buffer)?;
        }
        let _present = self.ensure_present()?;
        self.save(&mut lock(&self.saved), &[])?;
        self.recoverable.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Marks `piece` as held if the data file has its correct bytes. Skips the piece if a download has written part of
    /// it.
    fn recover_piece(&self, piece: PieceIndex, buffer: &mut Vec<u8>) -> Result<(), StoreError> {
        let in_piece = self.leaves_in(piece);
        let Some(guard) = self.claim(&LeafRange { piece, piece_leaves: in_piece, range: 0..in_piece })? else {
            return Ok(());
        };
        if guard.runs.first() != Some(&(0..in_piece)) || !self.read_and_verify(piece, buffer).unwrap_or(false) {
            return Ok(());
        }
        self.finish_write(guard, &leaf_digests(buffer), None).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nothing(count: u32, now: Instant) -> RecentlyVerified {
        RecentlyVerified::new(Bitmap::empty(count), now)
    }

    #[test]
    fn a_verified_piece_is_trusted_for_a_day() {
        let start = Instant::now();
        let mut recently_verified = nothing(2, start);
        assert!(!recently_verified.current(None, start).get(0));
        recently_verified.add(0);
        assert_eq!(recently_verified.current(None, start + VERIFIED_TTL / 2).iter().collect::<Vec<u32>>(), [0]);
        assert!(!recently_verified.current(None, start + VERIFIED_TTL).get(0));
    }

    #[test]
    fn no_piece_is_trusted_after_a_write_to_a_complete_file() {
        let start = Instant::now();
        let written_at = |seconds| Some((SystemTime::UNIX_EPOCH + Duration::from_secs(seconds), 1));
        let mut recently_verified = nothing(1, start);
        recently_verified.add(0);
        let looks = [None, written_at(1), written_at(1)];
        assert!(looks.into_iter().all(|stamp| recently_verified.current(stamp, start).get(0)));
        assert!(!recently_verified.current(written_at(2), start).get(0));
        recently_verified.add(0);
        assert!(recently_verified.current(written_at(2), start).get(0));
    }
}
