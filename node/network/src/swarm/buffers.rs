//! Memory for blocks on their way between disk and network: one budget for the whole node, whatever
//! the number of its peers.
//!
//! A quarter is reserved for incoming blocks and a quarter for outgoing blocks, for the first buffer of each session. A
//! session's further buffers come from the shared half. So receiving and sending never wait for each other, and reading
//! ahead for a fast peer leaves capacity for others. The pool cannot deadlock: no task needs two buffers to make
//! progress, and a peer has limited time for each block ([`super::session`]), so every buffer is released.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use updraft_platform::lock::lock;
use updraft_protocol::limits::{LEAF_BYTES, MAX_BLOCK_BYTES};

/// Total size of all block buffers of a node: 64 MiB.
pub(super) const BUDGET_BYTES: usize = 64 * 1024 * 1024;
/// Size of the unit in which buffer memory is counted, in bytes. A unit is one hash tree leaf, which is the smallest
/// block except at the end of an artifact.
const UNIT_BYTES: usize = LEAF_BYTES as usize;
/// Buffer memory reserved for each transfer direction, in units of `UNIT_BYTES`: 16 MiB.
const RESERVED_UNITS: usize = BUDGET_BYTES / UNIT_BYTES / 4;
/// Buffer memory that both transfer directions share, first come, first served, in units of `UNIT_BYTES`: 32 MiB.
const SHARED_UNITS: usize = BUDGET_BYTES / UNIT_BYTES - 2 * RESERVED_UNITS;
/// Buffer memory available to outgoing blocks, in units of `UNIT_BYTES`.
const OUT_UNITS: usize = RESERVED_UNITS + SHARED_UNITS;
/// Maximum number of unused buffers that are kept for reuse instead of being freed.
const MAX_CACHED: usize = 8;
/// Size of the smallest buffer that is worth keeping for reuse, in bytes.
const MIN_CACHED_BYTES: usize = 64 * 1024;
/// Alignment of block buffers, in bytes. Some processors copy 30 times slower if the target's offset in its page is up
/// to 31 bytes greater than the source's. Files and most large buffers are page-aligned.
const PAGE_BYTES: usize = 4 * 1024;

/// The direction of a block transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockDirection {
    /// From a peer to the store.
    In,
    /// From the store to a peer.
    Out,
}

/// The node's pool of block buffers.
#[derive(Debug)]
pub(super) struct BufferPool {
    /// Maximum size of an outgoing buffer once half of the memory for outgoing blocks is in use. With this limit, some
    /// five hundred peers that do not read still leave capacity for others.
    congested_bytes: usize,
    reserved_in: Arc<Semaphore>,
    reserved_out: Arc<Semaphore>,
    shared: Arc<Semaphore>,
    unused: Mutex<Vec<Vec<u8>>>,
}

impl BufferPool {
    /// Creates the pool for a node with at most `peers` neighbours.
    pub(super) fn new(peers: usize) -> Arc<Self> {
        // Each peer needs two buffers: one is being filled and one is being sent.
        let units = OUT_UNITS / 2 / (2 * peers.max(1));
        Arc::new(Self {
            congested_bytes: (units * UNIT_BYTES).clamp(UNIT_BYTES, MAX_BLOCK_BYTES as usize),
            reserved_in: Arc::new(Semaphore::new(RESERVED_UNITS)),
            reserved_out: Arc::new(Semaphore::new(RESERVED_UNITS)),
            shared: Arc::new(Semaphore::new(SHARED_UNITS)),
            unused: Mutex::new(Vec::new()),
        })
    }

    fn max_buffer_bytes(&self, direction: BlockDirection) -> usize {
        let free = || self.reserved_out.available_permits() + self.shared.available_permits();
        if direction == BlockDirection::Out && free() < OUT_UNITS / 2 {
            self.congested_bytes
        } else {
            MAX_BLOCK_BYTES as usize
        }
    }

    /// Returns a new or reused buffer of at least `bytes`. The buffer is not much larger, because the memory budget
    /// counts only `bytes`. A reused buffer is not cleared.
    fn take(&self, bytes: usize) -> Vec<u8> {
        if bytes >= MIN_CACHED_BYTES {
            let mut unused = lock(&self.unused);
            let fits = |kept: &Vec<u8>| (bytes..=2 * bytes).contains(&(kept.len() - PAGE_BYTES));
            if let Some(at) = unused.iter().position(fits) {
                return unused.swap_remove(at);
            }
        }
        vec![0; bytes + PAGE_BYTES]
    }

    fn release(&self, bytes: Vec<u8>) {
        if bytes.len() >= MIN_CACHED_BYTES {
            let mut unused = lock(&self.unused);
            if unused.len() >= MAX_CACHED {
                unused.remove(0);
            }
            unused.push(bytes);
        }
    }
}

/// The share of the buffer pool that one direction of one session may use.
#[derive(Debug, Clone)]
pub(super) struct BufferQuota {
    pool: Arc<BufferPool>,
    direction: BlockDirection,
    first: Arc<Semaphore>,
    limit: Arc<Semaphore>,
}

impl BufferQuota {
    /// Creates a quota that grants at most `max_bytes` of buffers at a time. One buffer at a time may come from the
    /// pool's reserve for `direction`; the others come from the pool's shared memory.
    pub(super) fn new(pool: &Arc<BufferPool>, direction: BlockDirection, max_bytes: usize) -> Self {
        let limit = Arc::new(Semaphore::new(max_bytes / UNIT_BYTES));
        Self { pool: Arc::clone(pool), direction, first: Arc::new(Semaphore::new(1)), limit }
    }

    /// Waits for a buffer of `bytes`, at most [`MAX_BLOCK_BYTES`]. An outgoing buffer may be smaller than requested.
    pub(super) async fn acquire(&self, bytes: usize) -> BlockBuffer {
        const OPEN: &str = "these semaphores are never closed";
        let bytes = bytes.min(self.pool.max_buffer_bytes(self.direction));
        let units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).expect("a block has few leaves");
        let limit = Arc::clone(&self.limit).acquire_many_owned(units).await.expect(OPEN);
        let reserved = match self.direction {
            BlockDirection::In => &self.pool.reserved_in,
            BlockDirection::Out => &self.pool.reserved_out,
        };
        let from_reserve = async {
            let first = Arc::clone(&self.first).acquire_owned().await.expect(OPEN);
            (Arc::clone(reserved).acquire_many_owned(units).await.expect(OPEN), Some(first))
        };
        let from_shared = async { (Arc::clone(&self.pool.shared).acquire_many_owned(units).await.expect(OPEN), None) };
        let (permit, first) = tokio::select! {
            biased;
            taken = from_reserve => taken,
            taken = from_shared => taken,
        };
        let bytes = bytes.div_ceil(UNIT_BYTES) * UNIT_BYTES;
        let pool = Arc::clone(&self.pool);
        BlockBuffer { bytes: pool.take(bytes), pool, capacity: bytes, _permits: (limit, permit, first) }
    }
}

/// A buffer from the pool. Dropping it releases it for the next block.
#[derive(Debug)]
pub(super) struct BlockBuffer {
    bytes: Vec<u8>,
    pool: Arc<BufferPool>,
    capacity: usize,
    _permits: (OwnedSemaphorePermit, OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
}

impl BlockBuffer {
    fn range(&self, length: usize) -> Range<usize> {
        let start = self.bytes.as_ptr().align_offset(PAGE_BYTES) % PAGE_BYTES;
        start..start + length
    }

    /// Returns the buffer's first `length` bytes for writing. `length` must not exceed [`BlockBuffer::capacity`].
    pub(super) fn bytes_mut(&mut self, length: usize) -> &mut [u8] {
        let range = self.range(length);
        &mut self.bytes[range]
    }

    /// The first `length` bytes.
    pub(super) fn bytes(&self, length: usize) -> &[u8] {
        &self.bytes[self.range(length)]
    }

    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }
}

impl Drop for BlockBuffer {
    fn drop(&mut self) {
        self.pool.release(std::mem::take(&mut self.bytes));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const BLOCK: usize = MAX_BLOCK_BYTES as usize;
    const MANY: usize = 1024 * BLOCK;

    /// Takes buffers until one would have to wait.
    fn drain(quota: &BufferQuota, bytes: usize) -> Vec<BlockBuffer> {
        std::iter::from_fn(|| quota.acquire(bytes).now_or_never()).collect()
    }

    fn total(held: &[BlockBuffer]) -> usize {
        held.iter().map(BlockBuffer::capacity).sum()
    }

    #[test]
    fn all_sessions_together_stay_within_the_budget() {
        let pool = BufferPool::new(1);
        let lanes: Vec<BufferQuota> = (0..300)
            .flat_map(|_| {
                [BlockDirection::In, BlockDirection::Out].map(|direction| BufferQuota::new(&pool, direction, 4 * BLOCK))
            })
            .collect();
        let held: Vec<BlockBuffer> = lanes.iter().flat_map(|quota| drain(quota, BLOCK)).collect();
        assert_eq!(total(&held), BUDGET_BYTES);
        let allocated: usize = held.iter().map(|buffer| buffer.bytes.capacity()).sum();
        assert!(allocated <= BUDGET_BYTES + held.len() * PAGE_BYTES);
        drop(held);
        assert_eq!(drain(&lanes[0], BLOCK).len(), 4);
    }

    #[test]
    fn a_session_gets_a_buffer_though_others_hold_the_shared_budget() {
        let pool = BufferPool::new(1);
        let greedy = BufferQuota::new(&pool, BlockDirection::In, MANY);
        let held = drain(&greedy, BLOCK);
        assert_eq!(total(&held), SHARED_UNITS * UNIT_BYTES + BLOCK);
        let modest = BufferQuota::new(&pool, BlockDirection::In, MANY);
        let first = modest.acquire(BLOCK).now_or_never().expect("its first is reserved");
        assert!(modest.acquire(BLOCK).now_or_never().is_none());
        drop(first);
        assert!(modest.acquire(BLOCK).now_or_never().is_some());
    }

    #[test]
    fn sending_goes_on_though_the_incoming_budget_is_used_up() {
        let pool = BufferPool::new(1);
        let lanes: Vec<BufferQuota> = (0..300).map(|_| BufferQuota::new(&pool, BlockDirection::In, MANY)).collect();
        let held: Vec<BlockBuffer> = lanes.iter().flat_map(|quota| drain(quota, BLOCK)).collect();
        assert_eq!(total(&held), BUDGET_BYTES - RESERVED_UNITS * UNIT_BYTES);
        assert!(BufferQuota::new(&pool, BlockDirection::Out, MANY).acquire(BLOCK).now_or_never().is_some());
    }

    #[test]
    fn max_peers_cannot_use_up_the_outgoing_budget() {
        for peers in [64, 200, 500] {
            let pool = BufferPool::new(peers);
            let idle: Vec<BufferQuota> =
                (1..peers).map(|_| BufferQuota::new(&pool, BlockDirection::Out, BLOCK / 2)).collect();
            let take = |quota: &BufferQuota| -> Vec<BlockBuffer> {
                std::iter::from_fn(|| quota.acquire(BLOCK / 4).now_or_never()).take(2).collect()
            };
            let held: Vec<BlockBuffer> = idle.iter().flat_map(take).collect();
            assert!(held.len() >= 2 * idle.len(), "{peers}");
            assert!(
                BufferQuota::new(&pool, BlockDirection::Out, BLOCK / 2).acquire(BLOCK / 4).now_or_never().is_some(),
                "{peers}"
            );
        }
    }

    #[test]
    fn small_blocks_take_little_of_the_budget() {
        let pool = BufferPool::new(1);
        let lanes: Vec<BufferQuota> = (0..1024).map(|_| BufferQuota::new(&pool, BlockDirection::Out, MANY)).collect();
        let held: Vec<BlockBuffer> =
            lanes.iter().filter_map(|quota| quota.acquire(UNIT_BYTES).now_or_never()).collect();
        assert_eq!(held.len(), 1024);
    }

    #[test]
    fn a_quota_never_exceeds_its_limit() {
        let quota = BufferQuota::new(&BufferPool::new(1), BlockDirection::In, 2 * BLOCK);
        assert_eq!(drain(&quota, BLOCK).len(), 2);
        assert_eq!(drain(&quota, UNIT_BYTES).len(), 2 * BLOCK / UNIT_BYTES);
    }

    #[tokio::test]
    async fn a_waiting_session_gets_a_released_buffer() {
        let pool = BufferPool::new(1);
        let greedy = BufferQuota::new(&pool, BlockDirection::In, MANY);
        let mut held = drain(&greedy, BLOCK);
        let other = BufferQuota::new(&pool, BlockDirection::In, MANY);
        let first = other.acquire(BLOCK).await;
        let second = other.acquire(BLOCK);
        futures::pin_mut!(second);
        assert!(second.as_mut().now_or_never().is_none());
        held.pop();
        assert!(second.now_or_never().is_some());
        drop(first);
    }
}
