//! Monotonic counters of network traffic.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures::{AsyncRead, AsyncWrite};
use updraft_platform::lock::lock;
use updraft_protocol::peer::PeerId;

/// Protocol overhead in one direction: bytes on the wire that belong to no block.
///
/// The overhead is wire bytes minus block bytes. Bytes that were read but not yet parsed inflate that difference, so
/// its minimum since the last report is the best estimate. The reported value never decreases. Bytes that were still
/// unsent when a connection broke are missing from the overhead.
#[derive(Debug)]
struct OverheadCounter {
    blocks: AtomicU64,
    min: AtomicU64,
    reported: AtomicU64,
}

impl Default for OverheadCounter {
    fn default() -> Self {
        Self { blocks: AtomicU64::new(0), min: AtomicU64::new(u64::MAX), reported: AtomicU64::new(0) }
    }
}

impl OverheadCounter {
    /// Counts `bytes` of blocks. `wire` counts all bytes on the wire so far.
    fn add_blocks(&self, bytes: u64, wire: &AtomicU64) {
        let blocks = self.blocks.fetch_add(bytes, Ordering::Relaxed) + bytes;
        self.min.fetch_min(wire.load(Ordering::Relaxed).saturating_sub(blocks), Ordering::Relaxed);
    }

    fn report(&self, wire: &AtomicU64) -> u64 {
        let now = wire.load(Ordering::Relaxed).saturating_sub(self.blocks.load(Ordering::Relaxed));
        let min = self.min.swap(u64::MAX, Ordering::Relaxed).min(now);
        self.reported.fetch_max(min, Ordering::Relaxed).max(min)
    }
}

/// Counters of the bytes sent and received since the node started. Shared by every session and connection.
#[derive(Debug, Default)]
pub struct SwarmCounters {
    tcp_in: AtomicU64,
    tcp_out: AtomicU64,
    overhead_in: OverheadCounter,
    overhead_out: OverheadCounter,
    control_in: AtomicU64,
    control_out: AtomicU64,
    unsolicited_in: AtomicU64,
    /// Bytes of control frames in each peer's current session, as `[read, written]`.
    by_session: Mutex<BTreeMap<PeerId, [u64; 2]>>,
}

impl SwarmCounters {
    /// Bytes read from TCP sockets, encryption and multiplexing included. QUIC is not counted.
    pub fn tcp_in_bytes(&self) -> u64 {
        self.tcp_in.load(Ordering::Relaxed)
    }

    /// Bytes written to TCP sockets, encryption and multiplexing included. QUIC is not counted.
    pub fn tcp_out_bytes(&self) -> u64 {
        self.tcp_out.load(Ordering::Relaxed)
    }

    /// Protocol overhead received: the bytes read from TCP sockets, minus the block data.
    pub fn overhead_in_bytes(&self) -> u64 {
        self.overhead_in.report(&self.tcp_in)
    }

    /// Protocol overhead sent: the bytes written to TCP sockets, minus the block data.
    pub fn overhead_out_bytes(&self) -> u64 {
        self.overhead_out.report(&self.tcp_out)
    }

    /// Bytes of control frames read.
    pub fn control_in_bytes(&self) -> u64 {
        self.control_in.load(Ordering::Relaxed)
    }

    /// Bytes of control frames written.
    pub fn control_out_bytes(&self) -> u64 {
        self.control_out.load(Ordering::Relaxed)
    }

    /// Bytes of blocks that were read and dropped because they were never requested.
    pub fn unsolicited_in_bytes(&self) -> u64 {
        self.unsolicited_in.load(Ordering::Relaxed)
    }

    /// Returns the bytes of control frames in the current session with `peer`, as `[read, written]`.
    pub fn control_bytes(&self, peer: &PeerId) -> [u64; 2] {
        lock(&self.by_session).get(peer).copied().unwrap_or_default()
    }

    pub(super) fn begin_session(&self, peer: &PeerId) {
        lock(&self.by_session).insert(peer.clone(), [0; 2]);
    }

    pub(super) fn end_session(&self, peer: &PeerId) {
        lock(&self.by_session).remove(peer);
    }

    /// Counts block bytes that were handed to the network.
    pub(super) fn add_blocks_out(&self, bytes: u64, over_tcp: bool) {
        if over_tcp {
            self.overhead_out.add_blocks(bytes, &self.tcp_out);
        }
    }

    /// Counts block bytes that were read, requested or not.
    pub(super) fn add_blocks_in(&self, bytes: usize, over_tcp: bool) {
        if over_tcp {
            self.overhead_in.add_blocks(u64::try_from(bytes).unwrap_or(u64::MAX), &self.tcp_in);
        }
    }

    fn add_to_session(&self, peer: &PeerId, direction: usize, bytes: u64) {
        if let Some(control) = lock(&self.by_session).get_mut(peer) {
            control[direction] += bytes;
        }
    }

    pub(super) fn add_control_in(&self, peer: &PeerId, bytes: u64) {
        self.control_in.fetch_add(bytes, Ordering::Relaxed);
        self.add_to_session(peer, 0, bytes);
    }

    pub(super) fn add_control_out(&self, peer: &PeerId, bytes: u64) {
        self.control_out.fetch_add(bytes, Ordering::Relaxed);
        self.add_to_session(peer, 1, bytes);
    }

    pub(super) fn add_unsolicited_in(&self, bytes: u64) {
        self.unsolicited_in.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// A byte stream that counts the bytes that pass through it.
#[derive(Debug)]
pub(super) struct CountedStream<S> {
    inner: S,
    counters: Arc<SwarmCounters>,
}

impl<S> CountedStream<S> {
    pub(super) fn new(inner: S, counters: Arc<SwarmCounters>) -> Self {
        Self { inner, counters }
    }
}

/// Adds the byte count of a completed read or write to `counter`. The count always fits, because `usize` has at most 64
/// bits on supported platforms.
fn add(counter: &AtomicU64, result: &Poll<io::Result<usize>>) {
    if let Poll::Ready(Ok(bytes)) = result {
        counter.fetch_add(u64::try_from(*bytes).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CountedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_read(cx, buffer);
        add(&self.counters.tcp_in, &result);
        result
    }

    fn poll_read_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &mut [io::IoSliceMut<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_read_vectored(cx, buffers);
        add(&self.counters.tcp_in, &result);
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write(cx, buffer);
        add(&self.counters.tcp_out, &result);
        result
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write_vectored(cx, buffers);
        add(&self.counters.tcp_out, &result);
        result
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overhead_never_decreases_and_excludes_unparsed_bytes() {
        let counters = SwarmCounters::default();
        let mut told = 0;
        for _ in 0..100 {
            // A burst arrives, with 10 bytes of overhead, and is read bit by bit.
            counters.tcp_in.fetch_add(1_010, Ordering::Relaxed);
            for _ in 0..10 {
                counters.add_blocks_in(100, true);
            }
            counters.tcp_in.fetch_add(500, Ordering::Relaxed);
            let now = counters.overhead_in_bytes();
            assert!(now >= told, "{now} after {told}");
            told = now;
            counters.add_blocks_in(500, true);
        }
        assert_eq!(counters.overhead_in_bytes(), 1_000);
    }

    #[test]
    fn quic_blocks_are_not_subtracted_from_tcp_bytes() {
        let counters = SwarmCounters::default();
        counters.tcp_in.fetch_add(100, Ordering::Relaxed);
        counters.add_blocks_in(1_000, false);
        assert_eq!(counters.overhead_in_bytes(), 100);
    }
}
