//! One artifact on disk: a preallocated data file, its manifest, and which pieces are held.
//!
//! An artifact must never claim a piece whose bytes are not the signed ones. In memory, a piece counts as held once all
//! its leaves (16 KiB hash units), hashed on their way to the file, match the manifest (`pieces` makes this safe with
//! many writers). On disk, a bit is written only after its data was synced. So a `kill -9` or a power cut loses only
//! the pieces since the last checkpoint.
//!
//! All methods block. Many threads may write and read blocks of one artifact at once.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError, RwLock, RwLockReadGuard, TryLockError};
use std::time::SystemTime;

use updraft_engine::io::BlockOutcome;
use updraft_platform::atomic;
use updraft_platform::file::{self, FileExt as _};
use updraft_platform::lock::lock;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::LEAF_BYTES;
use updraft_protocol::manifest::{Manifest, PieceIndex, leaf_digests};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use self::verify::RecentlyVerified;
use super::StoreResources;
use super::error::StoreError;
use super::files;
use super::have::HaveFile;
use super::pieces::{ClaimResult, LeafRange, PieceOutcome, PieceTracker};

mod verify;

/// Bounds for the number of verified bytes after which a checkpoint is due; within them, the number is 1/32 of the
/// artifact. The lower bound keeps small artifacts from syncing at every piece. The upper bound limits the loss in a
/// crash.
const CHECKPOINT_BYTES: Range<u64> = (4 << 20)..(64 << 20);

#[derive(Debug)]
struct ArtifactState {
    pieces: PieceTracker,
    recently_verified: RecentlyVerified,
    /// Verified bytes since the last checkpoint began.
    unsaved_bytes: u64,
    /// The data file, open for writing while pieces are missing.
    writer: Option<Arc<File>>,
    /// Number of times that the disk has lost writes to this artifact.
    losses: u64,
}

/// The pieces of an artifact as of the last checkpoint, which survive a crash.
#[derive(Debug)]
struct SavedPieces {
    /// Pieces whose data was synced.
    pieces: Bitmap,
    /// Whether the `have` file claims a piece that is not in `pieces`.
    claims_more: bool,
}

#[derive(Debug)]
pub struct ArtifactHandle {
    manifest: Manifest,
    manifest_digest: Digest,
    directory: PathBuf,
    data: PathBuf,
    /// Key of this handle in the cache of open files.
    id: u64,
    recoverable: AtomicBool,
    state: Mutex<ArtifactState>,
    /// Notified whenever a write ends.
    write_ended: Condvar,
    /// Locked during a scan of all pieces, so that only one runs at a time.
    scanning: Mutex<()>,
    /// Locked for the length of a checkpoint.
    saved: Mutex<SavedPieces>,
    /// Whether the artifact was removed. Every operation that touches the disk holds the read lock, so that a handle to
    /// a removed artifact never writes to a new artifact in the same directory.
    removed: RwLock<bool>,
    shared: Arc<StoreResources>,
}

/// A thread's exclusive right to write some leaves (16 KiB hash units) of a piece. Released on drop if the write did
/// not finish.
struct WriteGuard<'a> {
    artifact: &'a ArtifactHandle,
    piece: PieceIndex,
    runs: Vec<Range<usize>>,
    losses: u64,
    open: bool,
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        if self.open {
            lock(&self.artifact.state).pieces.release(self.piece, &self.runs);
            self.artifact.write_ended.notify_all();
        }
    }
}

fn leaf_offset(leaf: usize) -> usize {
    leaf * LEAF_BYTES as usize
}

impl ArtifactHandle {
    /// Creates the handle of the artifact in `directory`. `have` lists the verified pieces on disk. `recoverable` means
    /// that the data file may hold more pieces than `have` lists.
    pub(super) fn new(
        manifest: Manifest,
        directory: PathBuf,
        have: Bitmap,
        recoverable: bool,
        shared: Arc<StoreResources>,
    ) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let recently_verified = RecentlyVerified::open(&directory, &have);
        Self {
            manifest_digest: Digest::of(&manifest.encode()),
            data: directory.join("data"),
            directory,
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            recoverable: AtomicBool::new(recoverable),
            state: Mutex::new(ArtifactState {
                pieces: PieceTracker::new(have.clone()),
                recently_verified,
                unsaved_bytes: 0,
                writer: None,
                losses: 0,
            }),
            write_ended: Condvar::new(),
            scanning: Mutex::new(()),
            // An untrusted `have` file must be overwritten.
            saved: Mutex::new(SavedPieces { pieces: have, claims_more: recoverable }),
            removed: RwLock::new(false),
            manifest,
            shared,
        }
    }

    /// The artifact's manifest.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// SHA-256 of the encoded manifest.
    pub(crate) fn manifest_digest(&self) -> &Digest {
        &self.manifest_digest
    }

    /// Path of the data file. The file has its full length from the start; only verified pieces hold valid bytes.
    pub fn path(&self) -> &Path {
        &self.data
    }

    /// Whether every piece is verified.
    pub fn is_complete(&self) -> bool {
        lock(&self.state).pieces.have.is_full()
    }

    /// Returns the bitmap of the verified pieces.
    pub fn have(&self) -> Bitmap {
        lock(&self.state).pieces.have.clone()
    }

    /// The index of the piece that contains the byte at `offset`. `None` unless that piece is verified.
    pub fn verified_piece_at(&self, offset: u64) -> Option<u32> {
        let piece = self.manifest.piece_at(offset)?.get();
        lock(&self.state).pieces.have.get(piece).then_some(piece)
    }

    /// The total size of the verified pieces, in bytes.
    pub fn bytes_done(&self) -> u64 {
        let have = self.have();
        let held = have.iter().filter_map(|piece| self.manifest.index(piece));
        held.map(|piece| u64::from(self.manifest.length_of(piece))).sum()
    }

    /// Whether the data file may hold valid pieces that the store lost track of, because the bitmap or the manifest was
    /// corrupt. [`ArtifactHandle::recover`] finds those pieces.
    pub fn is_recoverable(&self) -> bool {
        self.recoverable.load(Ordering::Relaxed) && !self.is_complete()
    }

    /// Reads `block`, which may span pieces, into `buffer`. Each piece must be held, and is hashed again unless it was
    /// verified recently. Fails with [`StoreError::CorruptPiece`] if a piece no longer matches its hash.
    ///
    /// # Errors
    ///
    /// If the bytes are missing, corrupt or unreadable.
    pub fn read_block(&self, block: BlockRange, buffer: &mut [u8]) -> Result<(), StoreError> {
        let _present = self.ensure_present()?;
        let range = block.offset..block.offset.saturating_add(u64::from(block.length));
        self.ensure_verified(self.require_held(&range)?)?;
        self.read_at(buffer, block.offset).map_err(StoreError::io("read", &self.data))
    }

    /// Reads a block like [`Self::read_block`], but only if that needs no waiting for the disk or another thread.
    /// Otherwise returns `false`, and the contents of `buffer` are unspecified.
    pub fn read_cached(&self, block: BlockRange, buffer: &mut [u8]) -> bool {
        let range = block.offset..block.offset.saturating_add(u64::from(block.length));
        let Ok(removed) = self.removed.try_read() else { return false };
        let mut read = || file::read_cached_at(&*self.shared.readers.get(self.id, &self.data)?, buffer, block.offset);
        !*removed && self.require_held(&range).is_ok_and(|pieces| self.were_verified_recently(pieces)) && read().is_ok()
    }

    /// Stores one block that the peer `from` sent. The block must lie inside one piece and consist of whole leaves (16
    /// KiB hash units); only the artifact's last leaf may be shorter.
    ///
    /// Memory holds the leaf digests until the piece is whole: a few KiB for each of at most
    /// `MAX_OPEN_PIECES` unfinished pieces. The call waits while another thread
    /// writes some of the same leaves.
    ///
    /// Returns the block's outcome, and the peers now proven to have sent corrupt data. Checkpoints wait for the disk,
    /// so they are left to [`ArtifactHandle::checkpoint_if_due`].
    ///
    /// # Errors
    ///
    /// If the block is invalid, the artifact was removed, or the disk fails.
    pub fn write_block_from(
        &self,
        from: &PeerId,
        block: BlockRange,
        bytes: &[u8],
    ) -> Result<(BlockOutcome, Vec<PeerId>), StoreError> {
        let leaves = self.leaves_of(block, bytes.len())?;
        let _present = self.ensure_present()?;
        let Some(guard) = self.claim(&leaves)? else {
            return Ok((BlockOutcome::Duplicate, Vec::new()));
        };
        let first = leaves.range.start;
        let mut digests = Vec::with_capacity(leaves.range.len());
        for run in &guard.runs {
            let part = &bytes[leaf_offset(run.start - first)..leaf_offset(run.end - first).min(bytes.len())];
            let offset = block.offset + leaf_offset(run.start - first) as u64;
            let written = self.writer().and_then(|file| files::write_all_at(&file, part, offset));
            written.map_err(StoreError::io("write", &self.data))?;
            digests.extend(leaf_digests(part));
        }
        let (result, culprits) = self.finish_write(guard, &digests, Some(from))?;
        let outcome = match result {
            PieceOutcome::Stored { attempt } => BlockOutcome::Stored { attempt },
            PieceOutcome::Rejected => BlockOutcome::PieceRejected(leaves.piece.get()),
            PieceOutcome::Verified => BlockOutcome::PieceVerified(leaves.piece.get()),
        };
        Ok((outcome, culprits))
    }

    /// Makes every verified piece survive a crash: syncs the data, then replaces the bitmap.
    ///
    /// If the sync fails, the system may have dropped written data, so all pieces since the last checkpoint are
    /// forgotten ([`StoreError::LostWrites`]).
    ///
    /// # Errors
    ///
    /// If the disk does not confirm the sync.
    pub fn checkpoint(&self) -> Result<(), StoreError> {
        let _present = self.ensure_present()?;
        self.save(&mut lock(&self.saved), &[])
    }

    /// Removes the artifact by calling `remove`, after the disk operations in progress have ended. New operations are
    /// locked out meanwhile. The artifact is marked as removed only if `remove` succeeds.
    pub(super) fn remove_with(&self, remove: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut removed = self.removed.write().unwrap_or_else(PoisonError::into_inner);
        self.shared.readers.close(self.id);
        lock(&self.state).writer = None;
        remove()?;
        *removed = true;
        Ok(())
    }

    fn ensure_present(&self) -> Result<RwLockReadGuard<'_, bool>, StoreError> {
        let removed = self.removed.read().unwrap_or_else(PoisonError::into_inner);
        if *removed { Err(StoreError::Removed { artifact: *self.manifest.artifact() }) } else { Ok(removed) }
    }

    fn invalid_block(&self, offset: u64, length: u64) -> StoreError {
        StoreError::InvalidBlock { artifact: *self.manifest.artifact(), offset, length }
    }

    fn leaves_in(&self, piece: PieceIndex) -> usize {
        self.manifest.length_of(piece).div_ceil(LEAF_BYTES) as usize
    }

    /// Returns the leaves (16 KiB hash units) that a block of `length` bytes covers. Fails unless the block consists of
    /// whole leaves of one piece.
    fn leaves_of(&self, block: BlockRange, length: usize) -> Result<LeafRange, StoreError> {
        let leaf = u64::from(LEAF_BYTES);
        let leaves = || {
            let piece = self.manifest.piece_at(block.offset)?;
            let start = block.offset - self.manifest.offset_of(piece);
            let end = start + u64::from(block.length);
            let ends = end.is_multiple_of(leaf) || block.end() == self.manifest.length();
            let fits = length == block.length as usize && end <= u64::from(self.manifest.length_of(piece));
            let range = usize::try_from(start / leaf).ok()?..usize::try_from(end.div_ceil(leaf)).ok()?;
            let is_whole = length > 0 && start.is_multiple_of(leaf) && ends && fits;
            is_whole.then(|| LeafRange { piece, piece_leaves: self.leaves_in(piece), range })
        };
        leaves().ok_or_else(|| self.invalid_block(block.offset, length as u64))
    }

    /// Claims the right to write `leaves`. `None` if all of them are already written.
    fn claim(&self, leaves: &LeafRange) -> Result<Option<WriteGuard<'_>>, StoreError> {
        let mut state = lock(&self.state);
        loop {
            match state.pieces.claim(leaves) {
                ClaimResult::Granted(runs) => {
                    let losses = state.losses;
                    return Ok(Some(WriteGuard { artifact: self, piece: leaves.piece, runs, losses, open: true }));
                }
                ClaimResult::Duplicate => return Ok(None),
                ClaimResult::Full => {
                    return Err(StoreError::TooManyOpenPieces { artifact: *self.manifest.artifact() });
                }
                ClaimResult::Wait => {
                    state = self.write_ended.wait(state).unwrap_or_else(PoisonError::into_inner);
                }
            }
        }
    }

    fn finish_write(
        &self,
        mut guard: WriteGuard<'_>,
        digests: &[Digest],
        from: Option<&PeerId>,
    ) -> Result<(PieceOutcome, Vec<PeerId>), StoreError> {
        let mut state = lock(&self.state);
        if state.losses != guard.losses {
            drop(state);
            let source = io::Error::other("the disk failed while this block was written");
            return Err(StoreError::LostWrites { path: self.data.clone(), source });
        }
        let (result, culprits) = state.pieces.finish_write(&self.manifest, guard.piece, &guard.runs, digests, from);
        if result == PieceOutcome::Verified {
            state.unsaved_bytes += u64::from(self.manifest.length_of(guard.piece));
            state.recently_verified.add(guard.piece.get());
        }
        guard.open = false;
        drop(state);
        self.write_ended.notify_all();
        Ok((result, culprits))
    }

    /// Whether [`ArtifactHandle::checkpoint_if_due`] would make a checkpoint, or wait for one in progress.
    pub fn is_checkpoint_due(&self) -> bool {
        // Backpressure: writers wait while a checkpoint is under way on a slow disk. Otherwise, the faster the network
        // is than the disk, the more a crash would lose.
        let is_under_way = || matches!(self.saved.try_lock(), Err(TryLockError::WouldBlock));
        self.is_complete_or_unsaved(1) || (self.is_complete_or_unsaved(2) && is_under_way())
    }

    /// Makes a [`ArtifactHandle::checkpoint`] if the artifact is complete or much was written since the last one.
    ///
    /// # Errors
    ///
    /// If the disk does not confirm the sync.
    pub fn checkpoint_if_due(&self) -> Result<(), StoreError> {
        let _present = self.ensure_present()?;
        if !self.is_checkpoint_due() {
            return Ok(());
        }
        let mut saved = lock(&self.saved);
        if self.is_complete_or_unsaved(1) { self.save(&mut saved, &[]) } else { Ok(()) }
    }

    /// Whether every piece is verified, or the unsaved bytes have reached the checkpoint threshold divided by
    /// `divisor`.
    fn is_complete_or_unsaved(&self, divisor: u64) -> bool {
        let threshold = (self.manifest.length() / 32).clamp(CHECKPOINT_BYTES.start, CHECKPOINT_BYTES.end);
        let state = lock(&self.state);
        state.pieces.have.is_full() || state.unsaved_bytes >= threshold / divisor
    }

    /// Makes a checkpoint of all verified pieces except the `corrupt` ones.
    fn save(&self, saved: &mut SavedPieces, corrupt: &[PieceIndex]) -> Result<(), StoreError> {
        // Taken before the sync: a piece verified during it may not be covered by it.
        let (mut pieces, unsaved_bytes) = {
            let mut state = lock(&self.state);
            (state.pieces.have.clone(), std::mem::take(&mut state.unsaved_bytes))
        };
        for piece in corrupt {
            pieces.clear(piece.get());
        }
        if pieces == saved.pieces && !saved.claims_more {
            return Ok(());
        }
        if let Err(source) = self.writer().and_then(|file| file.sync_data()) {
            let mut state = lock(&self.state);
            state.losses += 1;
            state.writer = None;
            state.pieces.revert_to(&saved.pieces);
            drop(state);
            self.write_ended.notify_all();
            return Err(StoreError::LostWrites { path: self.data.clone(), source });
        }
        if let Err(error) = self.write_have(&pieces) {
            lock(&self.state).unsaved_bytes += unsaved_bytes;
            return Err(error);
        }
        if pieces.is_full() {
            let mut state = lock(&self.state);
            state.writer = None;
            state.recently_verified.on_complete(&self.data);
        }
        *saved = SavedPieces { pieces, claims_more: false };
        Ok(())
    }

    fn write_have(&self, pieces: &Bitmap) -> Result<(), StoreError> {
        let file = self.directory.join("have");
        let bytes = HaveFile { manifest: self.manifest_digest, pieces: pieces.clone() }.encode();
        let write = || {
            atomic::write(&file, &bytes, 0o600)?;
            if !lock(&self.state).recently_verified.covers(pieces) {
                // Some pieces were not verified recently. Backdate the file, so that after a restart they are hashed
                // before they are sent.
                File::options().write(true).open(&file)?.set_modified(SystemTime::UNIX_EPOCH)?;
            }
            Ok(())
        };
        write().map_err(StoreError::io("write", &file))
    }

    /// Returns the data file open for writing, and opens it on first use.
    fn writer(&self) -> io::Result<Arc<File>> {
        let mut state = lock(&self.state);
        if let Some(file) = &state.writer {
            return Ok(Arc::clone(file));
        }
        let file = Arc::new(file::open_private(&self.data)?);
        // Another process may have truncated or removed the file.
        file.set_len(self.manifest.length())?;
        state.writer = Some(Arc::clone(&file));
        Ok(file)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.shared.readers.get(self.id, &self.data)?.read_exact_at(buffer, offset)
    }
}

#[cfg(test)]
mod tests;
