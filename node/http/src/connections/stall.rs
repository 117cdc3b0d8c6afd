//! A write timeout against clients that stop reading (slow read attack).
//!
//! The HTTP server has a deadline for headers, but none for bodies. Without this timeout, a client that opens a
//! download and stops reading keeps its slot, its file and its buffers for ever.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::ConnectionSlot;

/// A stream wrapper that fails a write with `TimedOut` once it has been pending for `timeout`. Any progress marks the
/// connection as active in its `ConnectionSlot`.
#[derive(Debug)]
pub struct StallGuard<S> {
    stream: S,
    timeout: Duration,
    timer: Pin<Box<Sleep>>,
    waiting: bool,
    slot: Arc<ConnectionSlot>,
}

impl<S> StallGuard<S> {
    /// Guards `stream`. Must be called within a tokio runtime.
    pub fn new(stream: S, timeout: Duration, slot: Arc<ConnectionSlot>) -> Self {
        Self { stream, timeout, timer: Box::pin(tokio::time::sleep(timeout)), waiting: false, slot }
    }

    /// Turns a pending write into an error once the timeout has passed.
    fn check_stall<T>(&mut self, context: &mut Context<'_>, outcome: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if outcome.is_ready() {
            self.waiting = false;
            self.slot.touch();
            return outcome;
        }
        if !self.waiting {
            self.waiting = true;
            self.timer.as_mut().reset(Instant::now() + self.timeout);
        }
        self.timer.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for StallGuard<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let outcome = Pin::new(&mut this.stream).poll_read(context, buffer);
        if outcome.is_ready() {
            this.slot.touch();
        }
        outcome
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for StallGuard<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let outcome = Pin::new(&mut this.stream).poll_write(context, bytes);
        this.check_stall(context, outcome)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let outcome = Pin::new(&mut this.stream).poll_write_vectored(context, slices);
        this.check_stall(context, outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let outcome = Pin::new(&mut this.stream).poll_flush(context);
        this.check_stall(context, outcome)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let outcome = Pin::new(&mut this.stream).poll_shutdown(context);
        this.check_stall(context, outcome)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::connections::ConnectionTable;

    fn guarded<S>(stream: S, timeout: Duration) -> StallGuard<S> {
        StallGuard::new(stream, timeout, Arc::new(ConnectionTable::new(1).add(None)))
    }

    #[tokio::test]
    async fn a_reader_that_stops_reading_times_out() {
        let (near, _far) = tokio::io::duplex(16);
        let mut guarded = guarded(near, Duration::from_millis(100));
        let error = guarded.write_all(&[0; 64]).await.expect_err("nobody reads");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_slow_but_steady_reader_does_not_time_out() {
        let (near, mut far) = tokio::io::duplex(16);
        // The whole transfer takes longer than the timeout, but no single write does, even on a busy machine.
        let timeout = Duration::from_secs(2);
        let mut guarded = guarded(near, timeout);
        let reader = tokio::spawn(async move {
            let mut bytes = [0; 16];
            for _ in 0..25 {
                tokio::time::sleep(timeout / 20).await;
                far.read_exact(&mut bytes).await.expect("reads");
            }
        });
        guarded.write_all(&[0; 25 * 16]).await.expect("in time, each time");
        reader.await.expect("no panic");
    }
}
