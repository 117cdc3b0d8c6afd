//! One session with one peer: four loops over two streams, in one task.
//!
//! The task emits [`SwarmInput::Connected`] before anything else and [`SwarmInput::Disconnected`] after everything
//! else, and starts only when the peer's earlier session has reported its end. Control and data, reading and writing,
//! make progress independently: bulk data never holds up a message, and a peer that does not read stalls only its own
//! traffic.
//!
//! Memory of one session: 128 KiB for the frame being read, [`outbox::MAX_BYTES`] of queued control frames,
//! [`MAX_QUEUED_REQUESTS`] entries in each of three tables, and its part of the one budget for blocks (see
//! [`super::buffers`]), at most [`MAX_IN_BYTES`] and [`MAX_OUT_BYTES`]. Below this lie the multiplexer's windows (256
//! KiB a stream, growing with bandwidth x delay as the stream is *read*), which this task keeps empty unless the store
//! or the engine falls behind.

mod control;
mod disk;
mod download;
mod outbox;
mod requests;
mod upload;

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::{AsyncRead, AsyncReadExt, AsyncWrite};
use libp2p::core::ConnectedPoint;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use updraft_engine::io::SwarmInput;
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::{MAX_BLOCK_BYTES, MAX_QUEUED_REQUESTS};
use updraft_protocol::members::Member;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{BlockRange, ControlMessage};

pub(super) use self::disk::BlockDisk;
use self::outbox::ControlOutbox;
pub(super) use self::outbox::QueuedBytes;
use self::requests::BlockRequests;
use super::addresses::address_of;
use super::buffers::{BlockDirection, BufferPool, BufferQuota};
use super::counters::SwarmCounters;

/// Maximum total size of the blocks that one session receives and stores at once, in bytes.
const MAX_IN_BYTES: usize = 4 * MAX_BLOCK_BYTES as usize;
/// Maximum total size of the blocks that one session reads and sends at once, in bytes.
const MAX_OUT_BYTES: usize = 2 * upload::PART_BYTES;
/// Timeout for a control message that makes no progress. The session ends when it expires.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for one block, however slow the peer is: the block holds memory that others may wait for. Requests to a
/// slow peer are for small blocks.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(120);
/// Idle time after which an empty frame is sent on the control stream. The frame shows that the peer's program runs,
/// which TCP keep-alive ([`super::transport`]) cannot show. Each frame wakes yamux at both ends, which then measures
/// the round trip: some ten packets.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum time since this node last sent anything before it replies to a keep-alive. Bounds how many replies a peer
/// can cause, and prevents replies to replies.
const MIN_REPLY_INTERVAL: Duration = Duration::from_secs(30);
/// A keep-alive: a control frame with an empty body.
const KEEP_ALIVE_FRAME: [u8; 4] = 0u32.to_be_bytes();
/// Time of silence on both streams after which a peer counts as gone; two keep-alives have been missed by then. Blocks
/// requested from that peer are requested from others much earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(750);
/// Time allowed at the end of a session for sending queued messages, such as the reason for closing. The peer gets the
/// same time again to read them.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// The resources that all sessions of a node share.
#[derive(Clone)]
pub(super) struct SessionContext {
    pub(super) disk: Arc<BlockDisk>,
    pub(super) pool: Arc<BufferPool>,
    pub(super) counters: Arc<SwarmCounters>,
    pub(super) inputs: mpsc::Sender<SwarmInput>,
}

/// A block to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct QueuedBlock {
    handle: u32,
    artifact: Digest,
    block: BlockRange,
}

/// The error of a bounded queue that is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QueueFull;

/// The driver's handle to a session. No method blocks.
#[derive(Debug)]
pub(super) struct SessionHandle {
    peer: PeerId,
    /// Whether the session runs over TCP, in which case the TCP byte counters include its traffic.
    over_tcp: bool,
    outbox: ControlOutbox,
    requests: Mutex<BlockRequests>,
    uploads: Mutex<VecDeque<QueuedBlock>>,
    uploads_changed: Notify,
    started: Instant,
    /// Time at which data last arrived from the peer, in milliseconds after `started`.
    received_ms: AtomicU64,
    /// Time at which data was last sent to the peer, in milliseconds after `started`.
    sent_ms: AtomicU64,
    stop: CancellationToken,
    reason: OnceLock<String>,
    done: CancellationToken,
}

impl SessionHandle {
    pub(super) fn new(peer: PeerId, over_tcp: bool, queued: &QueuedBytes) -> Arc<Self> {
        Arc::new(Self {
            peer,
            over_tcp,
            outbox: ControlOutbox::new(queued),
            requests: Mutex::default(),
            uploads: Mutex::default(),
            uploads_changed: Notify::new(),
            started: Instant::now(),
            received_ms: AtomicU64::new(0),
            sent_ms: AtomicU64::new(0),
            stop: CancellationToken::new(),
            reason: OnceLock::new(),
            done: CancellationToken::new(),
        })
    }

    /// Ends the session. If called several times, the first `reason` is kept. Queued messages are still sent.
    pub(super) fn stop(&self, reason: impl Into<String>) {
        let _ = self.reason.set(reason.into());
        self.stop.cancel();
    }

    /// The total size of the control messages that wait to be sent, in bytes.
    pub(super) fn queued_bytes(&self) -> usize {
        self.outbox.bytes()
    }

    /// Ends the session at once and discards its queued messages, because the peer does not read them.
    pub(super) fn abort(&self) {
        self.outbox.discard();
        self.stop("the peer does not read its control messages");
    }

    /// Queues a control message for the peer. Ends the session if the queue is full, which means that the peer does not
    /// read.
    pub(super) fn send_control(&self, message: &ControlMessage) {
        if self.outbox.push(message.to_frame()).is_err() {
            self.stop("the peer does not read its control messages");
        }
    }

    /// Requests a block from the peer, and records the request so that the block is accepted on arrival.
    pub(super) fn request(&self, handle: u32, artifact: Digest, block: BlockRange) -> Result<(), QueueFull> {
        lock(&self.requests).insert(handle, block, artifact)?;
        self.send_control(&ControlMessage::Request { handle, block });
        Ok(())
    }

    /// Cancels a request. If the block is already in flight, it is dropped on arrival.
    pub(super) fn cancel(&self, handle: u32, block: BlockRange) {
        lock(&self.requests).cancel(handle, block);
        self.send_control(&ControlMessage::Cancel { handle, block });
    }

    /// Queues a block to be read and sent.
    pub(super) fn send_block(&self, handle: u32, artifact: Digest, block: BlockRange) -> Result<(), QueueFull> {
        let mut uploads = lock(&self.uploads);
        if uploads.len() >= MAX_QUEUED_REQUESTS {
            return Err(QueueFull);
        }
        uploads.push_back(QueuedBlock { handle, artifact, block });
        self.uploads_changed.notify_one();
        Ok(())
    }

    /// Removes a block from the upload queue, if it is still queued.
    pub(super) fn drop_block(&self, handle: u32, block: BlockRange) {
        lock(&self.uploads).retain(|upload| upload.handle != handle || upload.block != block);
    }

    /// Whether the session is ending or has ended. Becomes `true` before the engine is notified of the end.
    pub(super) fn is_over(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// A token that is cancelled once the session has reported its end.
    pub(super) fn done(&self) -> CancellationToken {
        self.done.clone()
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn note_received(&self) {
        self.received_ms.store(self.elapsed_ms(), Ordering::Relaxed);
    }

    fn note_sent(&self) {
        self.sent_ms.store(self.elapsed_ms(), Ordering::Relaxed);
    }

    /// Replies to a keep-alive, unless this node sent something a moment ago. Replying aligns the next keep-alives of
    /// both ends, and keeps a peer with a shorter timeout from closing the session.
    fn reply_to_keep_alive(&self) {
        let silent_ms = self.elapsed_ms().saturating_sub(self.sent_ms.load(Ordering::Relaxed));
        if Duration::from_millis(silent_ms) < MIN_REPLY_INTERVAL {
            return;
        }
        // Note it now, not when it is written: a peer that sends many keep-alives at once gets one reply.
        self.note_sent();
        if self.outbox.push(KEEP_ALIVE_FRAME.to_vec()).is_err() {
            self.stop("the peer does not read its control messages");
        }
    }

    /// The time at which the peer exceeds [`IDLE_TIMEOUT`].
    fn idle_deadline(&self) -> Instant {
        self.started + Duration::from_millis(self.received_ms.load(Ordering::Relaxed)) + IDLE_TIMEOUT
    }
}

/// The initial state of a session: its connection, the peer's membership, and the peer's previous session to wait for.
#[derive(Debug)]
pub(super) struct SessionOrigin {
    pub(super) endpoint: ConnectedPoint,
    pub(super) member: Member,
    /// A token that is cancelled once the engine has been notified of the end of the peer's previous session. `None` if
    /// there is no such session to wait for.
    pub(super) previous: Option<CancellationToken>,
}

/// The reason why a session ended, as a message for people.
type CloseReason = String;

/// Runs a session to its end. Returns early only when the runtime is gone.
pub(super) async fn run<S>(
    context: SessionContext,
    handle: Arc<SessionHandle>,
    origin: SessionOrigin,
    control: S,
    data: S,
) where
    S: AsyncRead + AsyncWrite + Send + Unpin,
{
    let done = handle.done.clone().drop_guard();
    if let Some(previous) = origin.previous {
        previous.cancelled().await;
    }
    let peer = handle.peer.clone();
    let SessionOrigin { endpoint, member, .. } = origin;
    let address = address_of(&endpoint);
    let outbound = endpoint.is_dialer();
    if context.inputs.send(SwarmInput::Connected { peer: peer.clone(), address, outbound, member }).await.is_ok() {
        context.counters.begin_session(&peer);
        let reason = run_loops(&context, &handle, &endpoint, control, data).await;
        context.counters.end_session(&peer);
        handle.stop("");
        let _ = context.inputs.send(SwarmInput::Disconnected { peer, reason }).await;
    }
    drop(done);
}

async fn run_loops<S>(
    context: &SessionContext,
    handle: &Arc<SessionHandle>,
    endpoint: &ConnectedPoint,
    control: S,
    data: S,
) -> CloseReason
where
    S: AsyncRead + AsyncWrite + Send + Unpin,
{
    let (control_in, control_out) = control.split();
    let (data_in, data_out) = data.split();
    let down = BufferQuota::new(&context.pool, BlockDirection::In, MAX_IN_BYTES);
    let up = BufferQuota::new(&context.pool, BlockDirection::Out, MAX_OUT_BYTES);
    let unreported = TaskTracker::new();
    let reason = {
        let mut receive = Box::pin(control::receive(context, handle, endpoint, control_in));
        let mut send = pin!(control::send(context, handle, control_out));
        let downloads = Box::pin(download::run(context, handle, &down, &unreported, data_in));
        let uploads = Box::pin(upload::run(context, handle, &up, data_out));
        let reason = tokio::select! {
            reason = &mut receive => reason,
            reason = first_to_end(&mut send, downloads, uploads) => {
                // The other stream may have failed because the peer left: read its reason.
                let _ = timeout(CLOSE_GRACE, receive).await;
                reason
            }
            () = handle.stop.cancelled() => {
                handle.outbox.close();
                let _ = timeout(CLOSE_GRACE, send).await;
                // The peer reads the reason and closes. If this node closed first, it would reset the connection, and
                // messages that the peer has just sent would be lost.
                let _ = timeout(CLOSE_GRACE, receive).await;
                String::new()
            }
        };
        // Our own reason takes precedence over an error that it caused.
        handle.reason.get().cloned().unwrap_or(reason)
    };
    // Blocks that have arrived are stored and reported before the end of the session is.
    unreported.close();
    unreported.wait().await;
    reason
}

/// Runs a session's three loops until one of them ends, and returns that loop's reason.
async fn first_to_end(
    send: impl Future<Output = CloseReason>,
    downloads: impl Future<Output = CloseReason>,
    uploads: impl Future<Output = CloseReason>,
) -> CloseReason {
    tokio::select! {
        reason = send => reason,
        reason = downloads => reason,
        reason = uploads => reason,
    }
}

/// Waits for an I/O step, but not for longer than [`STALL_TIMEOUT`].
async fn unless_stalled<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(STALL_TIMEOUT, step)
        .await
        .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no progress for 60 s")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The session's reply to a keep-alive.
    async fn reply(handle: &SessionHandle) -> Vec<u8> {
        handle.reply_to_keep_alive();
        let mut said = Vec::new();
        let _ = timeout(Duration::from_millis(10), handle.outbox.next_batch(&mut said)).await;
        said
    }

    #[tokio::test]
    async fn a_keep_alive_gets_a_reply_but_a_reply_does_not() {
        let peer = PeerId::from_bytes(&[1; 8]).expect("in bounds");
        let mut handle =
            Arc::into_inner(SessionHandle::new(peer, true, &QueuedBytes::default())).expect("nobody else has it");
        handle.started = Instant::now().checked_sub(MIN_REPLY_INTERVAL).expect("the system has run for longer");
        assert_eq!(reply(&handle).await, KEEP_ALIVE_FRAME);
        assert!(reply(&handle).await.is_empty());
    }
}
