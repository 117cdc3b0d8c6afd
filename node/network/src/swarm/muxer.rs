//! Many streams over one TCP connection (`/yamux/1.0.0`), in large frames.
//!
//! libp2p's wrapper sends frames of 16 KiB, flushes each, and grants a remote windows of up to 1 GiB. Here frames are
//! so large that their cost does not matter, and the windows are limited, over all connections. On the wire it is the
//! same protocol.

use std::convert::Infallible;
use std::future::{Ready, poll_fn, ready};
use std::iter;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{Fuse, FusedFuture};
use futures::{AsyncRead, AsyncWrite, FutureExt, ready};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Sleep;
use tokio_util::task::AbortOnDropHandle;
use yamux::{Connection, ConnectionError, Mode, Stream};

use super::stream_limit::{LimitedStream, StreamLimiter};
use super::windows::{WindowBudget, WindowShare};
use super::write_coalescer::{self, WriteCoalescer, WriteFlusher};

/// Maximum size of a yamux frame, in bytes. Other streams wait while a frame is sent, and yamux queues ten frames for
/// each stream. 256 KiB would not save CPU, and the [`WriteCoalescer`] does not copy frames of the maximum size.
const MAX_FRAME_BYTES: usize = write_coalescer::MAX_BYTES;
/// Time to send queued data when a connection is closed. Without it, a remote that reads almost nothing would keep the
/// connection and its slot for hours.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial receive window of every yamux stream.
const INITIAL_WINDOW_BYTES: usize = 256 * 1024;

/// The libp2p upgrade that multiplexes an encrypted connection with yamux.
#[derive(Debug, Clone)]
pub(super) struct YamuxUpgrade {
    max_streams: usize,
    windows: WindowBudget,
    limiter: StreamLimiter,
}

impl YamuxUpgrade {
    /// Creates the upgrade, with at most `max_streams` open streams on each connection.
    pub(super) fn new(max_streams: usize) -> Self {
        Self { max_streams, windows: WindowBudget::default(), limiter: StreamLimiter::default() }
    }

    fn upgrade<C: AsyncRead + AsyncWrite + Send + Unpin + 'static>(self, socket: C, mode: Mode) -> YamuxMuxer {
        let socket = WriteCoalescer::new(socket);
        let share = self.windows.share();
        let mut config = yamux::Config::default();
        // yamux checks the window against the number of streams, so that number is set first.
        config
            .set_max_num_streams(self.max_streams)
            .set_max_connection_receive_window(Some(self.max_streams * INITIAL_WINDOW_BYTES + share.bytes()))
            .set_split_send_size(MAX_FRAME_BYTES);
        let flusher = socket.flusher();
        let connection = Connection::new(socket, config, mode);
        let limiter = self.limiter.for_connection();
        // The dialled node may open streams as soon as it has admitted this one.
        if mode == Mode::Client {
            limiter.admit();
        }
        YamuxMuxer::new(connection, flusher, self.max_streams, (share, limiter))
    }
}

impl UpgradeInfo for YamuxUpgrade {
    type Info = &'static str;
    type InfoIter = iter::Once<Self::Info>;

    fn protocol_info(&self) -> Self::InfoIter {
        iter::once("/yamux/1.0.0")
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<C> for YamuxUpgrade {
    type Output = YamuxMuxer;
    type Error = Infallible;
    type Future = Ready<Result<YamuxMuxer, Infallible>>;

    fn upgrade_inbound(self, socket: C, _: Self::Info) -> Self::Future {
        ready(Ok(self.upgrade(socket, Mode::Server)))
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<C> for YamuxUpgrade {
    type Output = YamuxMuxer;
    type Error = Infallible;
    type Future = Ready<Result<YamuxMuxer, Infallible>>;

    fn upgrade_outbound(self, socket: C, _: Self::Info) -> Self::Future {
        ready(Ok(self.upgrade(socket, Mode::Client)))
    }
}

/// libp2p's handle to a yamux connection. A separate task drives the connection, because otherwise libp2p would poll
/// all its protocols for every packet, which is too slow.
#[derive(Debug)]
pub(super) struct YamuxMuxer {
    /// The task that drives the connection. The task ends with the connection, or when this handle is dropped. Declared
    /// first so that it is dropped first: dropping the other fields would make the task close the connection.
    driver: Fuse<AbortOnDropHandle<ConnectionError>>,
    /// Streams that the remote opened.
    inbound: mpsc::Receiver<LimitedStream<Stream>>,
    /// Carries requests to open a stream to the driver task, one at a time. Dropping this sender makes the driver close
    /// the connection.
    requests: Option<mpsc::Sender<oneshot::Sender<Stream>>>,
    opening: Option<oneshot::Receiver<Stream>>,
    /// The timer for [`CLOSE_TIMEOUT`].
    closing: Option<Pin<Box<Sleep>>>,
    /// Limits the streams that the remote opens.
    pub(super) limiter: StreamLimiter,
}

/// Drives the I/O of one yamux connection.
struct YamuxDriver<C> {
    connection: Connection<WriteCoalescer<C>>,
    /// Flushes the data that `connection` has written to the socket.
    flusher: WriteFlusher<C>,
    inbound: mpsc::Sender<LimitedStream<Stream>>,
    requests: mpsc::Receiver<oneshot::Sender<Stream>>,
    /// An open-stream request for which yamux has no capacity yet.
    request: Option<oneshot::Sender<Stream>>,
    /// This connection's share of the node's budget for receive windows.
    _share: WindowShare,
    limiter: StreamLimiter,
}

impl<C: AsyncRead + AsyncWrite + Unpin> YamuxDriver<C> {
    /// Sends and receives as much as is possible without waiting. Returns `Ready` with the reason once the connection
    /// has ended.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ConnectionError> {
        loop {
            if self.request.is_none() {
                match self.requests.poll_recv(cx) {
                    Poll::Ready(Some(request)) => self.request = Some(request),
                    Poll::Ready(None) => {
                        let closed = ready!(self.connection.poll_close(cx));
                        return Poll::Ready(closed.err().unwrap_or(ConnectionError::Closed));
                    }
                    Poll::Pending => break,
                }
            }
            match self.connection.poll_new_outbound(cx) {
                Poll::Ready(Ok(stream)) => {
                    // The send fails if libp2p has dropped the connection.
                    let _ = self.request.take().map(|request| request.send(stream));
                }
                Poll::Ready(Err(error)) => return Poll::Ready(error),
                Poll::Pending => break,
            }
        }
        // yamux moves bytes only while it is polled for inbound streams, whether we want one or not.
        let arrival = self.connection.poll_next_inbound(cx);
        // yamux has now written all that its streams had queued.
        let flushed = self.flusher.flush(cx);
        match arrival {
            Poll::Ready(Some(Ok(stream))) => {
                if let Some(stream) = self.limiter.try_accept(stream) {
                    // The channel has capacity: yamux counts a stream until it is dropped, even one that the remote has
                    // reset, and ends a connection with too many.
                    let _ = self.inbound.try_send(stream);
                } else {
                    tracing::debug!("a stream was refused: remotes have too many open");
                }
                // There may be more streams, but other tasks run first.
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Poll::Ready(Some(Err(error))) => Poll::Ready(error),
            Poll::Ready(None) => Poll::Ready(ConnectionError::Closed),
            Poll::Pending => match flushed {
                Ok(()) => Poll::Pending,
                Err(error) => Poll::Ready(ConnectionError::Io(error)),
            },
        }
    }
}

impl YamuxMuxer {
    fn new<C: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
        connection: Connection<WriteCoalescer<C>>,
        flusher: WriteFlusher<C>,
        max_streams: usize,
        (share, limiter): (WindowShare, StreamLimiter),
    ) -> Self {
        let (inbound_sender, inbound) = mpsc::channel(max_streams);
        let (requests, received) = mpsc::channel(1);
        let mut driver = YamuxDriver {
            connection,
            flusher,
            inbound: inbound_sender,
            requests: received,
            request: None,
            _share: share,
            limiter: limiter.clone(),
        };
        let driver = AbortOnDropHandle::new(tokio::spawn(poll_fn(move |cx| driver.poll(cx))));
        Self { driver: driver.fuse(), inbound, requests: Some(requests), opening: None, closing: None, limiter }
    }

    /// Polls for the reason why the connection ended. Returns `Ready` only once.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<ConnectionError> {
        self.driver.poll_unpin(cx).map(|end| end.unwrap_or(ConnectionError::Closed))
    }
}

/// Only [`YamuxMuxer::poll`] reports the end of the connection: that method knows the reason, and libp2p always calls
/// it.
impl StreamMuxer for YamuxMuxer {
    type Substream = LimitedStream<Stream>;
    type Error = ConnectionError;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<Self::Substream, Self::Error>> {
        match self.inbound.poll_recv(cx) {
            Poll::Ready(Some(stream)) => Poll::Ready(Ok(stream)),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }

    fn poll_outbound(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<Self::Substream, Self::Error>> {
        let Self { requests, opening, .. } = self.get_mut();
        let request = || {
            let (request, opening) = oneshot::channel();
            // The send fails if the driver has ended.
            let _ = requests.as_ref().map(|requests| requests.try_send(request));
            opening
        };
        let stream = ready!(opening.get_or_insert_with(request).poll_unpin(cx));
        *opening = None;
        stream.map_or(Poll::Pending, |stream| Poll::Ready(Ok(LimitedStream::outbound(stream))))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        if self.driver.is_terminated() {
            return Poll::Ready(Ok(()));
        }
        self.requests = None;
        match self.poll_end(cx) {
            Poll::Ready(ConnectionError::Closed) => Poll::Ready(Ok(())),
            Poll::Ready(error) => Poll::Ready(Err(error)),
            Poll::Pending => {
                let closing = self.closing.get_or_insert_with(|| Box::pin(tokio::time::sleep(CLOSE_TIMEOUT)));
                ready!(closing.poll_unpin(cx));
                self.driver = Fuse::terminated();
                Poll::Ready(Ok(()))
            }
        }
    }

    /// Reports the end of the connection. The driver task does everything else.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<StreamMuxerEvent, ConnectionError>> {
        self.poll_end(cx).map(Err)
    }
}

#[cfg(test)]
mod tests {
    use futures::AsyncWriteExt as _;
    use tokio::io::duplex;
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use super::*;

    /// Lets connections do what they can now.
    async fn settle() {
        for _ in 0..32 {
            tokio::task::yield_now().await;
        }
    }

    async fn is_alive(muxer: &mut YamuxMuxer) -> bool {
        poll_fn(|cx| Poll::Ready(Pin::new(&mut *muxer).poll(cx).is_pending())).await
    }

    #[tokio::test]
    async fn a_remote_that_resets_streams_before_they_are_taken_cannot_pile_them_up() {
        let (near, far) = duplex(64 * 1024);
        let mut own = YamuxUpgrade::new(4).upgrade(near.compat(), Mode::Server);
        own.limiter.admit();
        let mut remote = YamuxUpgrade::new(4).upgrade(far.compat(), Mode::Client);
        for opened in 1..=5 {
            let stream = poll_fn(|cx| Pin::new(&mut remote).poll_outbound(cx)).await;
            let mut stream = stream.expect("the remote has no stream open");
            stream.write_all(b"!").await.expect("the first window is free");
            drop(stream);
            settle().await;
            let waiting = own.inbound.len();
            assert_eq!((waiting, is_alive(&mut own).await), (opened.min(4), opened <= 4));
        }
    }

    #[tokio::test]
    async fn a_waiting_task_is_woken_for_a_stream_and_for_the_end() {
        let (near, far) = duplex(64 * 1024);
        let mut own = YamuxUpgrade::new(4).upgrade(near.compat(), Mode::Server);
        let mut remote = YamuxUpgrade::new(4).upgrade(far.compat(), Mode::Client);
        let open = async {
            settle().await;
            let stream = poll_fn(|cx| Pin::new(&mut remote).poll_outbound(cx)).await;
            stream.expect("there is room").write_all(b"!").await.expect("the first window is free");
            poll_fn(|cx| Pin::new(&mut remote).poll_close(cx)).await.expect("nothing is in the way");
        };
        let hear = async {
            poll_fn(|cx| Pin::new(&mut own).poll_inbound(cx)).await.expect("a stream");
            poll_fn(|cx| Pin::new(&mut own).poll(cx)).await.expect_err("the remote has left");
        };
        futures::join!(open, hear);
    }

    #[tokio::test]
    async fn a_remote_that_does_not_read_cannot_keep_a_connection_open() {
        let (near, far) = duplex(1024);
        let mut own = YamuxUpgrade::new(4).upgrade(near.compat(), Mode::Client);
        let mut stream = poll_fn(|cx| Pin::new(&mut own).poll_outbound(cx)).await.expect("there is room");
        stream.write_all(&vec![0; 64 * 1024]).await.expect("the first window is free");
        settle().await;
        let began = tokio::time::Instant::now();
        poll_fn(|cx| Pin::new(&mut own).poll_close(cx)).await.expect("it is closed");
        assert!(began.elapsed() >= CLOSE_TIMEOUT && own.driver.is_terminated());
        drop(far);
    }

    #[tokio::test]
    async fn a_stream_beside_another_is_reported_at_once() {
        let (near, far) = duplex(64 * 1024);
        let own = YamuxUpgrade::new(4).upgrade(near.compat(), Mode::Server);
        own.limiter.admit();
        let mut remote = YamuxUpgrade::new(4).upgrade(far.compat(), Mode::Client);
        let mut open = Vec::new();
        for opened in 1..=3 {
            settle().await;
            let stream = poll_fn(|cx| Pin::new(&mut remote).poll_outbound(cx)).await;
            open.push(stream.expect("there is room"));
            open[opened - 1].write_all(b"!").await.expect("the first window is free");
            settle().await;
            assert_eq!(own.inbound.len(), opened);
        }
    }
}
