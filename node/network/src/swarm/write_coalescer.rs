//! Coalesces small writes to a connection into one large write.
//!
//! yamux writes a header of 12 bytes and then its data, and flushes each frame. Each of these writes would become a TLS
//! record, a system call, a packet and a wake-up at the other end. So written bytes are buffered here until yamux has
//! nothing more to write ([`WriteFlusher::flush`]) or until there are [`MAX_BYTES`]. There is no timer. A full frame is
//! not copied: it is sent together with the buffered bytes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};

use futures::{AsyncRead, AsyncWrite, ready};
use updraft_platform::lock::lock;

/// Maximum size of a connection's write buffer, in bytes. TLS accepts no more than this in one write.
pub(super) const MAX_BYTES: usize = 64 * 1024;
/// Offset at which data starts in the write buffer, chosen to avoid slow copies (see [`super::buffers`]). Frames are
/// copied into the buffer behind a 12-byte yamux header, and out of it behind a 5-byte TLS header.
const START_OFFSET: usize = 64;
/// Minimum number of buffered bytes in front of a frame that bypasses the buffer. With fewer, TLS would copy the frame
/// to an offset where copying is slow, so the frame is buffered first.
const MIN_PREFIX_BYTES: usize = 32;
/// Capacity, in bytes, that the write buffer of an idle connection keeps.
const IDLE_BYTES: usize = 4 * 1024;

#[derive(Debug)]
struct BufferedSocket<S> {
    socket: S,
    pending: Vec<u8>,
    /// Offset in `pending` of the first byte that was not yet written.
    offset: usize,
}

impl<S: AsyncWrite + Unpin> BufferedSocket<S> {
    /// Writes all pending bytes to the socket.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.offset < self.pending.len() {
            let written = ready!(Pin::new(&mut self.socket).poll_write(cx, &self.pending[self.offset..]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.offset += written;
        }
        let was_small = self.pending.len() <= IDLE_BYTES;
        self.pending.clear();
        self.offset = 0;
        if was_small {
            self.pending.shrink_to(IDLE_BYTES);
        }
        Poll::Ready(Ok(()))
    }

    /// Writes the pending bytes to the socket, and `buffer` behind them. Returns how much of `buffer` was written.
    fn poll_write_through(&mut self, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        let pending = &self.pending[self.offset..];
        let prefix = pending.len();
        let both = [IoSlice::new(pending), IoSlice::new(buffer)];
        let written = ready!(Pin::new(&mut self.socket).poll_write_vectored(cx, &both))?;
        self.offset += written.min(prefix);
        Poll::Ready(Ok(written.saturating_sub(prefix)))
    }
}

/// A socket wrapper for yamux that buffers small writes. The socket closes when yamux drops this value.
#[derive(Debug)]
pub(super) struct WriteCoalescer<S>(Arc<Mutex<BufferedSocket<S>>>);

/// A handle that flushes the buffer of a [`WriteCoalescer`] to its socket.
#[derive(Debug)]
pub(super) struct WriteFlusher<S>(Weak<Mutex<BufferedSocket<S>>>);

impl<S> WriteCoalescer<S> {
    pub(super) fn new(socket: S) -> Self {
        Self(Arc::new(Mutex::new(BufferedSocket { socket, pending: Vec::new(), offset: 0 })))
    }

    pub(super) fn flusher(&self) -> WriteFlusher<S> {
        WriteFlusher(Arc::downgrade(&self.0))
    }
}

impl<S: AsyncWrite + Unpin> WriteFlusher<S> {
    /// Writes as many buffered bytes as the socket accepts now; the task is woken when it accepts more. Does nothing if
    /// yamux has dropped the connection.
    pub(super) fn flush(&self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(shared) = self.0.upgrade() else { return Ok(()) };
        let mut buffered = lock(&shared);
        match buffered.poll_drain(cx)? {
            Poll::Ready(()) => match Pin::new(&mut buffered.socket).poll_flush(cx) {
                Poll::Ready(flushed) => flushed,
                Poll::Pending => Ok(()),
            },
            Poll::Pending => Ok(()),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteCoalescer<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut lock(&self.0).socket).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteCoalescer<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        let mut buffered = lock(&self.0);
        if buffered.pending.len() >= MAX_BYTES {
            ready!(buffered.poll_drain(cx))?;
        }
        if buffer.len() >= MAX_BYTES && buffered.pending.len() - buffered.offset >= MIN_PREFIX_BYTES {
            let taken = ready!(buffered.poll_write_through(cx, buffer))?;
            if taken > 0 {
                return Poll::Ready(Ok(taken));
            }
        }
        if buffered.offset == buffered.pending.len() {
            buffered.pending.clear();
            buffered.pending.resize(START_OFFSET, 0);
            buffered.offset = START_OFFSET;
        }
        let taken = buffer.len().min(MAX_BYTES - buffered.pending.len());
        buffered.pending.extend_from_slice(&buffer[..taken]);
        Poll::Ready(Ok(taken))
    }

    /// Does nothing, because yamux flushes after every frame. [`WriteFlusher::flush`] sends the buffered frames
    /// together.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = lock(&self.0);
        ready!(buffered.poll_drain(cx))?;
        Pin::new(&mut buffered.socket).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use super::*;

    /// Counts writes; takes a limited number of bytes until it is emptied.
    #[derive(Debug, Default)]
    struct FakeSocket {
        writes: usize,
        bytes: Vec<u8>,
        room: usize,
    }

    impl AsyncWrite for FakeSocket {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
            if self.room == 0 {
                return Poll::Pending;
            }
            let taken = buffer.len().min(self.room);
            self.room -= taken;
            self.writes += 1;
            self.bytes.extend_from_slice(&buffer[..taken]);
            Poll::Ready(Ok(taken))
        }

        fn poll_write_vectored(
            self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buffers: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let all: Vec<u8> = buffers.iter().flat_map(|buffer| buffer.to_vec()).collect();
            self.poll_write(cx, &all)
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    async fn flush<S: AsyncWrite + Unpin>(writer: &WriteCoalescer<S>) {
        poll_fn(|cx| Poll::Ready(writer.flusher().flush(cx))).await.expect("the socket works");
    }

    #[tokio::test]
    async fn frames_written_in_one_go_leave_in_one_write() {
        let mut writer = WriteCoalescer::new(FakeSocket { room: 1 << 20, ..FakeSocket::default() });
        for _ in 0..10 {
            writer.write_all(b"a header").await.expect("there is room");
            writer.write_all(&[7; 100]).await.expect("there is room");
            writer.flush().await.expect("nothing happens");
        }
        assert_eq!(lock(&writer.0).socket.writes, 0);
        flush(&writer).await;
        let socket = &lock(&writer.0).socket;
        assert_eq!((socket.writes, socket.bytes.len()), (1, 1080));
    }

    #[tokio::test]
    async fn a_full_frame_is_sent_at_once_with_the_pending_bytes() {
        let mut writer = WriteCoalescer::new(FakeSocket { room: usize::MAX, ..FakeSocket::default() });
        let prefix = vec![1; MIN_PREFIX_BYTES];
        let frame = vec![2; MAX_BYTES];
        writer.write_all(&prefix).await.expect("there is room");
        writer.write_all(&frame).await.expect("there is room");
        let buffered = lock(&writer.0);
        assert_eq!(buffered.socket.writes, 1);
        assert_eq!(buffered.socket.bytes, [prefix, frame].concat());
    }

    #[tokio::test]
    async fn the_buffer_is_bounded_and_nothing_is_lost_or_reordered() {
        let mut writer = WriteCoalescer::new(FakeSocket::default());
        let sent: Vec<u8> = (0..6 * MAX_BYTES).map(|at| u8::try_from(at % 251).expect("below 256")).collect();
        let mut at = 0;
        let mut turns = 0;
        while at < sent.len() {
            // Some of the data is copied, and some is written directly behind that.
            let end = if turns % 3 == 0 { sent.len().min(at + 100) } else { sent.len() };
            let taken = poll_fn(|cx| Poll::Ready(Pin::new(&mut writer).poll_write(cx, &sent[at..end]))).await;
            match taken {
                Poll::Ready(taken) => at += taken.expect("the socket works"),
                Poll::Pending => lock(&writer.0).socket.room = 40_000,
            }
            assert!(lock(&writer.0).pending.len() <= MAX_BYTES);
            turns += 1;
            assert!(turns < 1_000);
        }
        lock(&writer.0).socket.room = usize::MAX;
        writer.close().await.expect("the socket works");
        assert_eq!(lock(&writer.0).socket.bytes, sent);
    }

    #[tokio::test]
    async fn an_idle_connection_gives_its_memory_back() {
        let mut writer = WriteCoalescer::new(FakeSocket { room: usize::MAX, ..FakeSocket::default() });
        writer.write_all(&vec![0; MAX_BYTES]).await.expect("there is room");
        flush(&writer).await;
        writer.write_all(b"a sign of life").await.expect("there is room");
        flush(&writer).await;
        assert!(lock(&writer.0).pending.capacity() <= IDLE_BYTES);
    }

    #[tokio::test]
    async fn the_socket_closes_when_yamux_drops_it() {
        let (near, mut far) = tokio::io::duplex(16);
        let writer = WriteCoalescer::new(near.compat());
        let flusher = writer.flusher();
        drop(writer);
        poll_fn(|cx| Poll::Ready(flusher.flush(cx))).await.expect("nothing is left to do");
        let read = tokio::io::AsyncReadExt::read(&mut far, &mut [0; 16]).await.expect("an end");
        assert_eq!(read, 0);
    }

    #[tokio::test]
    async fn reading_passes_through() {
        let mut writer = WriteCoalescer::new(futures::io::Cursor::new(b"bytes".to_vec()));
        let mut read = Vec::new();
        writer.read_to_end(&mut read).await.expect("there is an end");
        assert_eq!(read, b"bytes");
    }
}
