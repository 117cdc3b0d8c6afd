//! Reads and writes the frames of a session's control stream.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use libp2p::core::ConnectedPoint;
use tokio::time::{timeout, timeout_at};
use updraft_engine::io::SwarmInput;
use updraft_protocol::transfer::ControlMessage;

use super::{CloseReason, KEEP_ALIVE_FRAME, KEEP_ALIVE_INTERVAL, SessionContext, SessionHandle, unless_stalled};
use crate::swarm::translate;

/// Size of the length prefix before each frame's body, in bytes.
const HEADER_BYTES: usize = 4;
/// Normal size of the read buffer, in bytes. The buffer grows temporarily to fit a longer frame.
const READ_BYTES: usize = 4 * 1024;

/// Reads a session's control messages and passes them to the engine, until the stream or the peer fails.
pub(super) async fn receive(
    context: &SessionContext,
    handle: &Arc<SessionHandle>,
    endpoint: &ConnectedPoint,
    mut stream: impl AsyncRead + Unpin,
) -> CloseReason {
    let mut frames = FrameBuffer::default();
    loop {
        loop {
            let body = match frames.next() {
                Ok(Some(body)) => body,
                Ok(None) => break,
                Err(reason) => return reason,
            };
            context.counters.add_control_in(&handle.peer, u64::try_from(HEADER_BYTES + body.len()).unwrap_or(u64::MAX));
            if body.is_empty() {
                handle.reply_to_keep_alive();
                continue;
            }
            let message = match ControlMessage::decode(body) {
                Ok(message) => message,
                Err(error) => return error.to_string(),
            };
            // This node has ended the session. A seed still takes the machine's status, as the machine may not come
            // back for a day.
            if handle.is_over() && !matches!(message, ControlMessage::Status(_)) {
                continue;
            }
            let peer = handle.peer.clone();
            let inputs = match message {
                ControlMessage::Addresses { own, seen_at } => translate::address_inputs(peer, &own, &seen_at, endpoint),
                message => [Some(SwarmInput::Control { peer, message }), None],
            };
            for input in inputs.into_iter().flatten() {
                if context.inputs.send(input).await.is_err() {
                    return "the node is stopping".to_owned();
                }
            }
        }
        let (buffer, in_frame) = frames.spare();
        let read = if in_frame {
            unless_stalled(stream.read(buffer)).await
        } else {
            read_first(handle, &mut stream, buffer).await
        };
        let error = match read {
            Ok(0) => io::ErrorKind::UnexpectedEof.into(),
            Ok(read) => {
                handle.note_received();
                frames.end += read;
                continue;
            }
            Err(error) => error,
        };
        return match error.kind() {
            io::ErrorKind::TimedOut if !in_frame => "the peer fell silent".to_owned(),
            _ if in_frame => format!("the control stream broke inside a frame: {error}"),
            _ => format!("the connection is gone: {error}"),
        };
    }
}

/// A read buffer that splits the bytes of the control stream into frames.
#[derive(Debug, Default)]
struct FrameBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl FrameBuffer {
    /// Returns the body of the next frame; `None` if no complete frame is buffered.
    fn next(&mut self) -> Result<Option<&[u8]>, CloseReason> {
        let buffered = &self.bytes[self.start..self.end];
        let Some(header) = buffered.first_chunk() else { return Ok(None) };
        let length = ControlMessage::frame_length(*header).map_err(|error| error.to_string())?;
        let Some(body) = buffered.get(HEADER_BYTES..HEADER_BYTES + length) else { return Ok(None) };
        self.start += HEADER_BYTES + length;
        Ok(Some(body))
    }

    /// Returns the free part of the buffer to read into, and whether the buffer holds a partial frame. The length of a
    /// partial frame has been checked already.
    fn spare(&mut self) -> (&mut [u8], bool) {
        self.bytes.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        let begun = self.bytes[..self.end].first_chunk().and_then(|header| ControlMessage::frame_length(*header).ok());
        let size = READ_BYTES.max(HEADER_BYTES + begun.unwrap_or(0));
        if self.bytes.len() != size {
            self.bytes.resize(size, 0);
            self.bytes.shrink_to(size);
        }
        (&mut self.bytes[self.end..], self.end > 0)
    }
}

/// Reads the first bytes of the next frame into `buffer`. Keeps waiting as long as the peer is active on the control
/// stream or the data stream.
async fn read_first(
    handle: &Arc<SessionHandle>,
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut [u8],
) -> io::Result<usize> {
    let mut read = pin!(stream.read(buffer));
    handle.note_received();
    loop {
        let deadline = handle.idle_deadline();
        match timeout_at(deadline, &mut read).await {
            Ok(read) => return read,
            Err(_) if handle.idle_deadline() <= deadline => return Err(io::ErrorKind::TimedOut.into()),
            Err(_) => {}
        }
    }
}

/// Writes queued frames, or a keep-alive when idle. Ends when the outbox is closed and empty, or the peer does not
/// read.
pub(super) async fn send(
    context: &SessionContext,
    handle: &Arc<SessionHandle>,
    mut stream: impl AsyncWrite + Unpin,
) -> CloseReason {
    let mut batch = Vec::new();
    loop {
        match timeout(KEEP_ALIVE_INTERVAL, handle.outbox.next_batch(&mut batch)).await {
            Ok(true) => {}
            Ok(false) => {
                let _ = unless_stalled(stream.close()).await;
                return "the session was closed".to_owned();
            }
            Err(_) => batch.extend_from_slice(&KEEP_ALIVE_FRAME),
        }
        handle.note_sent();
        let written = async {
            stream.write_all(&batch).await?;
            stream.flush().await
        };
        if let Err(error) = unless_stalled(written).await {
            return format!("the peer does not take its control messages: {error}");
        }
        context.counters.add_control_out(&handle.peer, u64::try_from(batch.len()).unwrap_or(u64::MAX));
        if batch.capacity() > 2 * 64 * 1024 {
            batch = Vec::new();
        }
    }
}
