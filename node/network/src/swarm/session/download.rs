//! The receiving half of the data stream: blocks from the network into the store.
//!
//! While one block is being stored the next is read. A block's buffer is free again only after the engine has been
//! notified. So a slow store or a busy engine stops the reading, and with it the sender, and nothing accumulates.

use std::sync::Arc;

use futures::{AsyncRead, AsyncReadExt};
use tokio::task::yield_now;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use updraft_engine::io::SwarmInput;
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;
use updraft_protocol::transfer::{BlockHeader, BlockRange};

use super::disk::BufferedBlock;
use super::requests::BlockArrival;
use super::{BLOCK_TIMEOUT, CloseReason, SessionContext, SessionHandle};
use crate::swarm::buffers::BufferQuota;

/// Number of unsolicited bytes after which the session ends. Bounds what a peer can make this node read.
const MAX_UNSOLICITED_BYTES: u64 = 64 * 1024 * 1024;
/// Size, in bytes, of each read while an unwanted block is discarded.
const DROP_CHUNK_BYTES: usize = 64 * 1024;

/// Receives blocks until the stream or the peer fails.
pub(super) async fn run(
    context: &SessionContext,
    handle: &Arc<SessionHandle>,
    quota: &BufferQuota,
    unreported: &TaskTracker,
    mut stream: impl AsyncRead + Unpin,
) -> CloseReason {
    let mut unsolicited = 0;
    loop {
        let mut header = [0; BlockHeader::BYTES];
        if let Err(error) = stream.read_exact(&mut header).await {
            return format!("the connection is gone: {error}");
        }
        let header = match BlockHeader::decode(&header) {
            Ok(header) => header,
            Err(error) => return error.to_string(),
        };
        let arrival = lock(&handle.requests).on_arrival(header.handle, header.block);
        let received = match arrival {
            BlockArrival::Expected(artifact) => {
                let mut buffer = quota.acquire(header.block.length as usize).await;
                let received =
                    receive(context, handle, &mut stream, buffer.bytes_mut(header.block.length as usize)).await;
                if received.is_ok() {
                    let from = Arc::clone(handle);
                    let unreported = unreported.token();
                    context.disk.store(BufferedBlock {
                        from,
                        artifact,
                        block: header.block,
                        buffer,
                        session_guard: unreported,
                    });
                    // Let other tasks run between two blocks.
                    yield_now().await;
                }
                received
            }
            BlockArrival::Late(artifact) => skip(context, handle, &mut stream, Some(artifact), header.block).await,
            BlockArrival::Unsolicited => {
                unsolicited += u64::from(header.block.length);
                if unsolicited > MAX_UNSOLICITED_BYTES {
                    return "the peer sends blocks that were not requested".to_owned();
                }
                context.counters.add_unsolicited_in(u64::from(header.block.length));
                skip(context, handle, &mut stream, None, header.block).await
            }
        };
        if let Err(reason) = received {
            return reason;
        }
    }
}

/// Fills `buffer` with the next bytes of a block from `stream`.
async fn receive(
    context: &SessionContext,
    handle: &SessionHandle,
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut [u8],
) -> Result<(), CloseReason> {
    let mut rest = buffer;
    let fill = async {
        while !rest.is_empty() {
            let read = stream.read(rest).await.map_err(stream_error)?;
            if read == 0 {
                return Err(stream_error(std::io::ErrorKind::UnexpectedEof.into()));
            }
            handle.note_received();
            context.counters.add_blocks_in(read, handle.over_tcp);
            rest = &mut std::mem::take(&mut rest)[read..];
        }
        Ok(())
    };
    timeout(BLOCK_TIMEOUT, fill).await.unwrap_or_else(|_| Err("the peer takes too long for a block".to_owned()))
}

/// Reads a block's bytes and drops them.
async fn skip(
    context: &SessionContext,
    handle: &SessionHandle,
    stream: &mut (impl AsyncRead + Unpin),
    cancelled: Option<Digest>,
    block: BlockRange,
) -> Result<(), CloseReason> {
    let length = block.length as usize;
    let mut sink = vec![0; length.min(DROP_CHUNK_BYTES)];
    for start in (0..length).step_by(DROP_CHUNK_BYTES) {
        let chunk = (length - start).min(DROP_CHUNK_BYTES);
        receive(context, handle, stream, &mut sink[..chunk]).await?;
    }
    let input = SwarmInput::BlockUnwanted { peer: handle.peer.clone(), cancelled, block };
    context.inputs.send(input).await.map_err(|_| "the node is stopping".to_owned())
}

#[expect(clippy::needless_pass_by_value, reason = "it is used as a mapping of errors")]
fn stream_error(error: std::io::Error) -> CloseReason {
    format!("the data stream broke inside a block: {error}")
}
