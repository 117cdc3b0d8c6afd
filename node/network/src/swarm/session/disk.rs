//! Blocks on their way between the sessions and the store.
//!
//! Waking another thread costs more than hashing and writing a block. So a session does that inline, as long as the
//! disk does not stall it. Blocking threads do the work that waits for the disk:
//! - reads that miss the page cache,
//! - syncs,
//! - writes, while they are slow: the kernel throttles a program that writes faster than the disk.

use std::iter;
use std::sync::{Arc, Mutex};

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;
use updraft_engine::io::SwarmInput;
use updraft_engine::io::token_bucket::{TokenBucket, TokenRate};
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;
use updraft_protocol::transfer::BlockRange;

use super::{CloseReason, SessionHandle};
use crate::swarm::buffers::BlockBuffer;
use crate::swarm::{BlockIo, BlockWriteResult, ReceivedBlock};

/// Size of the largest block that a session stores on its own task, in bytes. A larger block is hashed on another
/// thread while the session continues to receive.
const MAX_INLINE_BYTES: u32 = 512 * 1024;
/// Time that hashing and copying one block may take, in milliseconds. Any excess counts as waiting for the disk or the
/// processor.
const WORK_MS: u64 = 4;
/// Budget for the time that inline disk writes may stall all connections, in milliseconds per second.
const STALL_BUDGET_MS: TokenRate = TokenRate { per_second: 100, burst: 50 };
/// Maximum time that a single hanging write is charged to `STALL_BUDGET_MS`, in milliseconds.
const MAX_STALL_MS: u64 = 1_000;

/// A block that was received whole.
#[derive(Debug)]
pub(super) struct BufferedBlock {
    pub(super) from: Arc<SessionHandle>,
    pub(super) artifact: Digest,
    pub(super) block: BlockRange,
    pub(super) buffer: BlockBuffer,
    /// A guard that keeps the session from ending until the block's outcome has been reported to the engine.
    #[expect(dead_code, reason = "it is only dropped")]
    pub(super) session_guard: TaskTrackerToken,
}

impl BufferedBlock {
    fn received(&self) -> ReceivedBlock<'_> {
        let bytes = self.buffer.bytes(self.block.length as usize);
        ReceivedBlock { from: &self.from.peer, artifact: self.artifact, block: self.block, bytes }
    }
}

/// The sessions' interface to the store, for reading and writing blocks.
pub(in crate::swarm) struct BlockDisk {
    io: Arc<dyn BlockIo>,
    inputs: mpsc::Sender<SwarmInput>,
    /// Limits the blocking threads that work for the sessions.
    slots: Arc<Semaphore>,
    started: Instant,
    stall_budget: Mutex<TokenBucket>,
}

impl BlockDisk {
    /// Creates the sessions' interface to the store. It uses at most `threads` blocking threads, and reports stored
    /// blocks to `inputs`.
    pub(in crate::swarm) fn new(io: Arc<dyn BlockIo>, threads: usize, inputs: mpsc::Sender<SwarmInput>) -> Arc<Self> {
        let slots = Arc::new(Semaphore::new(threads));
        let stall_budget = Mutex::new(TokenBucket::full(STALL_BUDGET_MS, 0));
        Arc::new(Self { io, inputs, slots, started: Instant::now(), stall_budget })
    }

    /// Reads `part` of an artifact into `buffer`. The inner error is a read error of the store; the outer error ends
    /// the session.
    pub(super) async fn read(
        self: &Arc<Self>,
        artifact: Digest,
        part: BlockRange,
        mut buffer: BlockBuffer,
    ) -> Result<(BlockBuffer, Result<(), String>), CloseReason> {
        let length = part.length as usize;
        if self.io.read_cached(&artifact, part, buffer.bytes_mut(length)) {
            return Ok((buffer, Ok(())));
        }
        let this = Arc::clone(self);
        let slot = Arc::clone(&self.slots).acquire_owned().await;
        let read = spawn_blocking(move || {
            let _slot = slot;
            let read = this.io.read(&artifact, part, buffer.bytes_mut(length));
            (buffer, read)
        });
        read.await.map_err(|_| "the store failed; its log says why".to_owned())
    }

    /// Stores a block and reports it to the engine.
    pub(super) fn store(self: &Arc<Self>, block: BufferedBlock) {
        let written = (block.block.length <= MAX_INLINE_BYTES && self.may_write_inline()).then(|| self.write(&block));
        match written {
            Some(written) if !written.is_save_due => self.report(block, written),
            written => {
                let this = Arc::clone(self);
                tokio::spawn(async move {
                    let slot = Arc::clone(&this.slots).acquire_owned().await;
                    spawn_blocking(move || {
                        let _slot = slot;
                        let written = written.unwrap_or_else(|| this.write(&block));
                        let written = written.save_if_due(&*this.io, &block.artifact);
                        this.report(block, written);
                    });
                });
            }
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether a block may be written on the session's own task, which is allowed until the stall budget is used up.
    fn may_write_inline(&self) -> bool {
        lock(&self.stall_budget).has_tokens(self.now_ms())
    }

    fn write(&self, block: &BufferedBlock) -> BlockWriteResult {
        let began = Instant::now();
        let written = self.io.write(&block.received());
        let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        lock(&self.stall_budget).charge(took_ms.saturating_sub(WORK_MS).min(MAX_STALL_MS), self.now_ms());
        written
    }

    /// Reports the result of storing a block to the engine. The block's buffer is released only afterwards, so a busy
    /// engine stops the session from reading more blocks.
    fn report(&self, block: BufferedBlock, written: BlockWriteResult) {
        let mut remaining = written.into_inputs(&block.from.peer, block.artifact, block.block).into_iter();
        while let Some(input) = remaining.next() {
            // A send fails only while the node stops.
            if let Err(TrySendError::Full(input)) = self.inputs.try_send(input) {
                let inputs = self.inputs.clone();
                tokio::spawn(async move {
                    for input in iter::once(input).chain(remaining) {
                        let _ = inputs.send(input).await;
                    }
                    drop(block);
                });
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread::{self, ThreadId};
    use std::time::Duration;

    use futures::FutureExt as _;
    use tokio::time::timeout;
    use tokio_util::task::TaskTracker;
    use updraft_engine::io::BlockOutcome;
    use updraft_protocol::digest::Digest;
    use updraft_protocol::limits::LEAF_BYTES;
    use updraft_protocol::peer::PeerId;
    use updraft_test_support::DEADLINE;

    use super::*;
    use crate::swarm::buffers::{BlockDirection, BufferPool, BufferQuota};
    use crate::swarm::session::QueuedBytes;

    /// A block that a peer sent.
    fn arrived() -> BufferedBlock {
        let peer = PeerId::from_bytes(&[0, 1, 1]).expect("a peer id");
        let lane = BufferQuota::new(&BufferPool::new(1), BlockDirection::In, 1 << 20);
        BufferedBlock {
            from: SessionHandle::new(peer, true, &QueuedBytes::default()),
            artifact: Digest::ZERO,
            block: BlockRange { offset: 0, length: LEAF_BYTES },
            buffer: lane.acquire(LEAF_BYTES as usize).now_or_never().expect("nobody else has one"),
            session_guard: TaskTracker::new().token(),
        }
    }

    /// Records which threads write and save. A write takes `delay`.
    #[derive(Default)]
    struct RecordingIo {
        delay: Mutex<Duration>,
        is_save_due: bool,
        wrote: Mutex<Vec<ThreadId>>,
        saved: Mutex<Vec<ThreadId>>,
    }

    impl BlockIo for RecordingIo {
        fn read(&self, _: &Digest, _: BlockRange, _: &mut [u8]) -> Result<(), String> {
            unreachable!("nobody reads")
        }

        fn write(&self, _: &ReceivedBlock<'_>) -> BlockWriteResult {
            lock(&self.wrote).push(thread::current().id());
            thread::sleep(*lock(&self.delay));
            BlockWriteResult { is_save_due: self.is_save_due, ..BlockOutcome::Duplicate.into() }
        }

        fn save(&self, _: &Digest) -> Result<(), String> {
            lock(&self.saved).push(thread::current().id());
            Err("the disk is full".to_owned())
        }
    }

    /// Stores a block, and returns what is reported to the engine.
    async fn store(io: &Arc<RecordingIo>, disk: &Arc<BlockDisk>, reported: &mut mpsc::Receiver<SwarmInput>) -> String {
        lock(&io.wrote).clear();
        disk.store(arrived());
        match timeout(DEADLINE, reported.recv()).await.expect("it is reported") {
            Some(SwarmInput::BlockArrived { outcome, .. }) => format!("{outcome:?}"),
            other => panic!("{other:?}"),
        }
    }

    fn disk(io: RecordingIo) -> (Arc<RecordingIo>, Arc<BlockDisk>, mpsc::Receiver<SwarmInput>) {
        let io = Arc::new(io);
        let (inputs, reported) = mpsc::channel(8);
        let disk = BlockDisk::new(Arc::clone(&io) as Arc<dyn BlockIo>, 2, inputs);
        (io, disk, reported)
    }

    #[tokio::test]
    async fn slow_writes_move_to_a_blocking_thread() {
        let (io, disk, mut reported) = disk(RecordingIo::default());
        let here = thread::current().id();
        *lock(&io.delay) = Duration::from_millis(60);
        store(&io, &disk, &mut reported).await;
        assert_eq!(*lock(&io.wrote), [here]);
        store(&io, &disk, &mut reported).await;
        assert_ne!(*lock(&io.wrote), [here]);
        *lock(&io.delay) = Duration::ZERO;
        let quick_again = async {
            while *lock(&io.wrote) != [here] {
                tokio::task::yield_now().await;
                store(&io, &disk, &mut reported).await;
            }
        };
        timeout(DEADLINE, quick_again).await.expect("the disk is quick again");
    }

    #[tokio::test]
    async fn a_session_does_not_wait_for_a_sync() {
        let (io, disk, mut reported) = disk(RecordingIo { is_save_due: true, ..RecordingIo::default() });
        let outcome = store(&io, &disk, &mut reported).await;
        assert_eq!(outcome, "Failed(\"the disk is full\")");
        assert_ne!(*lock(&io.saved), *lock(&io.wrote));
    }
}
