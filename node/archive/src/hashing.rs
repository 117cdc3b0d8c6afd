//! Hashing in the background, so that unpacking takes as long as its slowest stage and not as long as all stages
//! together.
//!
//! Small inputs are hashed inline. For larger ones, a thread receives copies of the bytes and lags by a few blocks at
//! most, so memory use is bounded. The thread ends with its hasher.

use std::io::{self, Write};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{Builder, JoinHandle};

use updraft_protocol::digest::{Digest, Hasher};

use super::source::BLOCK_BYTES;

/// Maximum input size that is hashed on the calling thread. Up to this size, starting a thread costs more than it
/// saves.
const MAX_INLINE_BYTES: usize = 1024 * 1024;

/// Capacity of the hashing thread's queue.
const MAX_QUEUED_BLOCKS: usize = 8;

/// A hasher that starts on the calling thread, and moves to a background thread once the input is large.
#[derive(Debug)]
pub(super) enum BackgroundHasher {
    Inline { hasher: Hasher, until_thread: Option<usize> },
    Threaded(HashThread),
}

/// The handle of a hashing thread.
#[derive(Debug)]
pub(super) struct HashThread {
    blocks: SyncSender<Vec<u8>>,
    /// Buffers that the thread returns for reuse.
    recycled: Receiver<Vec<u8>>,
    filling: Vec<u8>,
    thread: JoinHandle<Hasher>,
}

impl BackgroundHasher {
    pub(super) fn new() -> Self {
        Self::Inline { hasher: Hasher::new(), until_thread: Some(MAX_INLINE_BYTES) }
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Threaded(thread) => thread.update(bytes),
            Self::Inline { hasher, until_thread } => {
                hasher.update(bytes);
                let Some(left) = until_thread else { return };
                *left = left.saturating_sub(bytes.len());
                if *left == 0 {
                    // If no thread can be spawned, hashing stays inline and does not try again.
                    *until_thread = None;
                    if let Some(thread) = HashThread::spawn(hasher.clone()) {
                        *self = Self::Threaded(thread);
                    }
                }
            }
        }
    }

    pub(super) fn finish(self) -> Digest {
        match self {
            Self::Inline { hasher, .. } => hasher.finish(),
            Self::Threaded(thread) => thread.finish(),
        }
    }
}

/// A writer that hashes and counts the bytes that it passes on.
pub(super) struct HashingWriter<W> {
    hasher: BackgroundHasher,
    length: u64,
    inner: W,
}

impl<W: Write> HashingWriter<W> {
    pub(super) fn new(inner: W) -> Self {
        Self { hasher: BackgroundHasher::new(), length: 0, inner }
    }

    /// Returns the digest and length of all bytes written, and the inner writer.
    pub(super) fn finish(self) -> (Digest, u64, W) {
        (self.hasher.finish(), self.length, self.inner)
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // No short writes: how much the inner writer accepts at once must not affect the digest.
        self.inner.write_all(bytes)?;
        self.hasher.update(bytes);
        self.length += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        // A flush would end a block of a compressor, and change its output.
        Ok(())
    }
}

impl HashThread {
    /// Spawns a thread that continues from the state of `hasher`. `None` if no thread can be spawned.
    fn spawn(mut hasher: Hasher) -> Option<Self> {
        let (blocks, queue) = mpsc::sync_channel::<Vec<u8>>(MAX_QUEUED_BLOCKS);
        let (empty, recycled) = mpsc::sync_channel(MAX_QUEUED_BLOCKS + 1);
        let work = move || {
            for mut block in queue {
                hasher.update(&block);
                block.clear();
                // The channel has capacity for every buffer, so this fails only after the receiver is dropped.
                let _ = empty.try_send(block);
            }
            hasher
        };
        let thread = Builder::new().name("hashing".to_owned()).spawn(work).ok()?;
        Some(Self { blocks, recycled, filling: Vec::with_capacity(BLOCK_BYTES), thread })
    }

    fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(BLOCK_BYTES - self.filling.len()));
            self.filling.extend_from_slice(now);
            bytes = later;
            if self.filling.len() == BLOCK_BYTES {
                let empty = self.recycled.try_recv().unwrap_or_else(|_| Vec::with_capacity(BLOCK_BYTES));
                self.send_block(empty);
            }
        }
    }

    fn send_block(&mut self, next: Vec<u8>) {
        let full = std::mem::replace(&mut self.filling, next);
        self.blocks.send(full).expect("the thread receives blocks until the sender is dropped");
    }

    fn finish(mut self) -> Digest {
        self.send_block(Vec::new());
        drop(self.blocks);
        self.thread.join().expect("hashing does not panic").finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_does_not_depend_on_where_it_is_made() {
        let bytes: Vec<u8> = (0..5_000_000_u32).map(|n| n.to_le_bytes()[n as usize % 3]).collect();
        for length in [
            0,
            1,
            MAX_INLINE_BYTES - 1,
            MAX_INLINE_BYTES,
            MAX_INLINE_BYTES + 1,
            MAX_INLINE_BYTES + BLOCK_BYTES,
            bytes.len(),
        ] {
            for step in [7_777, BLOCK_BYTES, 3 * BLOCK_BYTES + 1] {
                let mut hasher = BackgroundHasher::new();
                for part in bytes[..length].chunks(step) {
                    hasher.update(part);
                }
                assert_eq!(hasher.finish(), Digest::of(&bytes[..length]), "{length} in steps of {step}");
            }
        }
    }

    #[test]
    fn a_hasher_that_is_dropped_ends_its_thread() {
        let mut hasher = BackgroundHasher::new();
        hasher.update(&vec![1; 3 * MAX_INLINE_BYTES]);
        let BackgroundHasher::Threaded(thread) = hasher else { panic!("no thread was started") };
        let HashThread { blocks, thread, .. } = thread;
        drop(blocks);
        thread.join().expect("it ends");
    }
}
