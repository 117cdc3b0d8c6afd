//! The sending half of the data stream: blocks from the store to the network.
//!
//! While one block is sent the next is read from the store, and no more than that: data that a peer does not read stays
//! on disk. A long block is read and sent in parts, so that many peers that do not read hold little memory.

use std::convert::Infallible;

use futures::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};
use updraft_engine::io::SwarmInput;
use updraft_platform::lock::lock;
use updraft_protocol::transfer::{BlockHeader, BlockRange};

use super::{BLOCK_TIMEOUT, CloseReason, QueuedBlock, SessionContext, SessionHandle};
use crate::swarm::buffers::{BlockBuffer, BufferQuota};

/// Maximum size, in bytes, of the parts in which an outgoing block is read from the store. The upload of a block cannot
/// be cancelled once its first part is read.
pub(super) const PART_BYTES: usize = 256 * 1024;

/// The part of a block that is read at once: all of it, unless the block is long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct BlockPart {
    upload: QueuedBlock,
    /// Offset of this part within the block, in bytes.
    start: u32,
    length: u32,
}

impl BlockPart {
    fn whole(upload: QueuedBlock) -> Self {
        Self { upload, start: 0, length: upload.block.length }
    }

    /// Shortens this part to `max_bytes`, a whole number of hash tree leaves, and returns the remainder. `None` if the
    /// part is short enough already.
    fn split_off(&mut self, max_bytes: usize) -> Option<Self> {
        let max = u32::try_from(max_bytes).unwrap_or(u32::MAX);
        let rest = self.length.checked_sub(max).filter(|rest| *rest > 0)?;
        self.length = max;
        Some(Self { upload: self.upload, start: self.start + max, length: rest })
    }

    fn is_first(&self) -> bool {
        self.start == 0
    }

    fn is_last(&self) -> bool {
        self.start + self.length == self.upload.block.length
    }

    fn range(&self) -> BlockRange {
        BlockRange { offset: self.upload.block.offset + u64::from(self.start), length: self.length }
    }
}

/// Sends queued blocks until the stream or the peer fails.
pub(super) async fn run(
    context: &SessionContext,
    handle: &SessionHandle,
    quota: &BufferQuota,
    stream: impl AsyncWrite + Unpin,
) -> CloseReason {
    let Err(reason) = send(context, handle, quota, stream).await;
    reason
}

async fn send(
    context: &SessionContext,
    handle: &SessionHandle,
    quota: &BufferQuota,
    mut stream: impl AsyncWrite + Unpin,
) -> Result<Infallible, CloseReason> {
    let mut rest = None;
    let mut deadline = Instant::now();
    let (mut part, mut buffer) = read_next(context, handle, quota, &mut rest).await?;
    loop {
        if part.is_first() {
            deadline = Instant::now() + BLOCK_TIMEOUT;
        }
        let write = async {
            let written = timeout_at(deadline, write(&mut stream, part, &buffer)).await;
            written.unwrap_or_else(|_| Err("the peer takes too long for a block".to_owned()))?;
            report_sent(context, handle, part).await
        };
        let ((), next) = tokio::try_join!(write, read_next(context, handle, quota, &mut rest))?;
        (part, buffer) = next;
    }
}

/// Reads the next part of a block from the store. Continues with `rest`, the remainder of the current block, or else
/// waits for a queued block.
async fn read_next(
    context: &SessionContext,
    handle: &SessionHandle,
    quota: &BufferQuota,
    rest: &mut Option<BlockPart>,
) -> Result<(BlockPart, BlockBuffer), CloseReason> {
    loop {
        let length = match rest {
            Some(rest) => rest.length,
            None => wait_for_block(handle).await,
        };
        // Blocks stay in the queue, where they can be dropped, until there is a buffer for them.
        let buffer = quota.acquire((length as usize).min(PART_BYTES)).await;
        let Some(mut part) = rest.take().or_else(|| lock(&handle.uploads).pop_front().map(BlockPart::whole)) else {
            continue;
        };
        *rest = part.split_off(buffer.capacity());
        let QueuedBlock { artifact, block, .. } = part.upload;
        let (buffer, read) = context.disk.read(artifact, part.range(), buffer).await?;
        let Err(reason) = read else { return Ok((part, buffer)) };
        *rest = None;
        let broken = format!("a block could not be read to its end: {reason}");
        emit(context, SwarmInput::BlockUnreadable { peer: handle.peer.clone(), artifact, block, reason }).await?;
        if !part.is_first() {
            return Err(broken);
        }
    }
}

/// Waits until a block is queued for upload. Returns the block's length in bytes.
async fn wait_for_block(handle: &SessionHandle) -> u32 {
    loop {
        let changed = handle.uploads_changed.notified();
        if let Some(first) = lock(&handle.uploads).front() {
            return first.block.length;
        }
        changed.await;
    }
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), part: BlockPart, data: &BlockBuffer) -> Result<(), CloseReason> {
    let written = async {
        if part.is_first() {
            let QueuedBlock { handle, block, .. } = part.upload;
            stream.write_all(&BlockHeader { handle, block }.encode()).await?;
        }
        stream.write_all(data.bytes(part.length as usize)).await?;
        stream.flush().await
    };
    written.await.map_err(|error: std::io::Error| format!("the peer does not take its blocks: {error}"))
}

async fn report_sent(context: &SessionContext, handle: &SessionHandle, part: BlockPart) -> Result<(), CloseReason> {
    context.counters.add_blocks_out(u64::from(part.length), handle.over_tcp);
    if !part.is_last() {
        return Ok(());
    }
    let QueuedBlock { artifact, block, .. } = part.upload;
    emit(context, SwarmInput::BlockSent { peer: handle.peer.clone(), artifact, block }).await
}

async fn emit(context: &SessionContext, input: SwarmInput) -> Result<(), CloseReason> {
    context.inputs.send(input).await.map_err(|_| "the node is stopping".to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use futures::AsyncReadExt as _;
    use tokio::io::{DuplexStream, duplex};
    use tokio::sync::mpsc;
    use tokio::task::JoinSet;
    use tokio::time::timeout;
    use tokio_util::compat::TokioAsyncReadCompatExt as _;
    use updraft_protocol::digest::Digest;
    use updraft_protocol::limits::MAX_BLOCK_BYTES;
    use updraft_protocol::peer::PeerId;

    use super::*;
    use crate::swarm::buffers::{BlockDirection, BufferPool};
    use crate::swarm::session::{BlockDisk, MAX_OUT_BYTES, QueuedBytes};
    use crate::swarm::{BlockIo, BlockWriteResult, ReceivedBlock};

    /// Every byte is the number of its leaf, and what lies behind `end` cannot be read.
    struct LeafIo {
        end: u64,
    }

    impl BlockIo for LeafIo {
        fn read(&self, _: &Digest, block: BlockRange, buffer: &mut [u8]) -> Result<(), String> {
            if block.end() > self.end {
                return Err("the disk is worn out".to_owned());
            }
            for (byte, offset) in buffer.iter_mut().zip(block.offset..) {
                *byte = leaf(offset);
            }
            Ok(())
        }

        fn write(&self, _: &ReceivedBlock<'_>) -> BlockWriteResult {
            unreachable!("nothing arrives")
        }
    }

    fn leaf(offset: u64) -> u8 {
        u8::try_from(offset / 16_384 % 251).expect("below 256")
    }

    fn common(end: u64) -> (SessionContext, mpsc::Receiver<SwarmInput>) {
        let (inputs, told) = mpsc::channel(1_024);
        let common = SessionContext {
            disk: BlockDisk::new(Arc::new(LeafIo { end }), 2, inputs.clone()),
            pool: BufferPool::new(64),
            counters: Arc::default(),
            inputs,
        };
        (common, told)
    }

    /// Starts sending blocks of one MiB each to a peer. Returns the peer's end of the stream.
    fn send(sessions: &mut JoinSet<CloseReason>, common: &SessionContext, number: u8, blocks: u64) -> DuplexStream {
        let (near, far) = duplex(16 * 1024);
        let handle =
            SessionHandle::new(PeerId::from_bytes(&[0, 1, number]).expect("a peer id"), true, &QueuedBytes::default());
        let artifact = Digest::of(b"leaves");
        for at in 0..blocks {
            let block = BlockRange { offset: at * u64::from(MAX_BLOCK_BYTES), length: MAX_BLOCK_BYTES };
            handle.send_block(7, artifact, block).expect("there is room");
        }
        let common = common.clone();
        sessions.spawn(async move {
            let quota = BufferQuota::new(&common.pool, BlockDirection::Out, MAX_OUT_BYTES);
            run(&common, &handle, &quota, near.compat()).await
        });
        far
    }

    async fn receive(stream: DuplexStream, blocks: u64) {
        let mut stream = stream.compat();
        let mut bytes = vec![0; MAX_BLOCK_BYTES as usize];
        for at in 0..blocks {
            let mut header = [0; BlockHeader::BYTES];
            stream.read_exact(&mut header).await.expect("a header");
            let block = BlockHeader::decode(&header).expect("a header").block;
            assert_eq!((block.offset, block.length), (at * u64::from(MAX_BLOCK_BYTES), MAX_BLOCK_BYTES));
            stream.read_exact(&mut bytes).await.expect("a block");
            assert!(bytes.iter().zip(block.offset..).all(|(byte, offset)| *byte == leaf(offset)));
        }
    }

    #[tokio::test]
    async fn peers_that_do_not_read_starve_no_other_peer() {
        let (common, _told) = common(u64::MAX);
        let mut sessions = JoinSet::new();
        // As many peers as there are slots; each is owed more than it would be sent at once.
        let idle: Vec<DuplexStream> = (0..64).map(|number| send(&mut sessions, &common, number, 4)).collect();
        tokio::time::sleep(Duration::from_millis(200)).await;
        let stream = send(&mut sessions, &common, 64, 4);
        timeout(updraft_test_support::DEADLINE, receive(stream, 4)).await.expect("no other upload delays it");
        drop(idle);
    }

    #[tokio::test]
    async fn a_block_that_cannot_be_read_to_its_end_ends_the_session() {
        let (common, mut told) = common(u64::from(MAX_BLOCK_BYTES) * 3 / 2);
        let mut sessions = JoinSet::new();
        let stream = send(&mut sessions, &common, 1, 2);
        let reading = tokio::spawn(receive(stream, 2));
        let reason = sessions.join_next().await.expect("one runs").expect("no panic");
        assert_eq!(reason, "a block could not be read to its end: the disk is worn out");
        assert!(reading.await.is_err(), "the second block broke off");
        let mut unreadable = Vec::new();
        while let Ok(input) = told.try_recv() {
            if let SwarmInput::BlockUnreadable { block, .. } = input {
                unreadable.push(block.offset);
            }
        }
        assert_eq!(unreadable, [u64::from(MAX_BLOCK_BYTES)]);
    }
}
