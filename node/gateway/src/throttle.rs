//! Applies the node's upload limit to releases that are sent over HTTP.
//!
//! Clients queue, and then wait for as long as their chunk takes at the current limit. The engine subtracts these bytes
//! from the limit for peers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use prometheus_client::metrics::counter::Counter;
use updraft_engine::io::addresses::is_local;
use updraft_engine::io::token_bucket::{TokenBucket, TokenRate};
use updraft_engine::transfer::limits::HttpLimit;
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;

/// Minimum size of a chunk that is sent to a client, in bytes. At a limit of 16 KiB/s, a single client receives one
/// chunk every second.
const MIN_CHUNK_BYTES: usize = 16 * 1024;
/// The burst size is the upload limit, in bytes per second, divided by this number. `CHUNK_DIVISOR` gives the size of
/// one client's chunk in the same way.
const BURST_DIVISOR: u64 = 20;
const CHUNK_DIVISOR: u64 = 64;
/// Maximum number of targets whose sent bytes are counted separately. Bounds the memory for repositories with very many
/// targets.
const MAX_TARGETS: usize = 1_024;
/// Interval at which a waiting client checks whether the limit has changed.
const LIMIT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The placeholder client address of an `updraft` command on this machine. Bytes sent to such a command never leave the
/// machine.
pub(super) const LOCAL_COMMAND_IP: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The upload limit that HTTP clients share.
#[derive(Debug)]
pub struct UploadThrottle {
    started: Instant,
    /// Lock held by the one client that is waiting for the rate limiter. Other clients queue behind it in order of
    /// arrival.
    queue: tokio::sync::Mutex<()>,
    limiter: Mutex<HttpRateLimiter>,
    /// Total bytes of targets sent over HTTP.
    sent: Counter,
    /// Bytes sent, by target.
    by_target: Mutex<BTreeMap<Digest, u64>>,
    /// Bytes that count against the limit and were not reported to the engine yet.
    unreported: AtomicU64,
}

#[derive(Debug, Default)]
struct HttpRateLimiter {
    limit: HttpLimit,
    bucket: Option<TokenBucket>,
}

impl Default for UploadThrottle {
    fn default() -> Self {
        let sent = Counter::default();
        let unreported = AtomicU64::new(0);
        let queue = tokio::sync::Mutex::default();
        let started = Instant::now();
        Self { started, queue, limiter: Mutex::default(), sent, by_target: Mutex::default(), unreported }
    }
}

impl UploadThrottle {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Applies a new limit.
    pub fn set_limit(&self, limit: HttpLimit) {
        let now_ms = self.now_ms();
        let limiter = &mut *lock(&self.limiter);
        let rate = |per_second| match per_second {
            0 => TokenRate::bytes(0),
            _ => TokenRate { per_second, burst: (per_second / BURST_DIVISOR).max(MIN_CHUNK_BYTES as u64) },
        };
        match (&mut limiter.bucket, limit.bytes_per_second) {
            (Some(bucket), Some(cap)) => bucket.set_rate(rate(cap), now_ms),
            (bucket, cap) => *bucket = cap.map(|cap| TokenBucket::full(rate(cap), now_ms)),
        }
        limiter.limit = limit;
    }

    /// Returns the upload limit for a client, in bytes per second. `None` if the client is not limited.
    fn cap(&self, client: IpAddr) -> Option<u64> {
        lock(&self.limiter).cap(client)
    }

    /// Whether uploads to a client are paused.
    pub(super) fn is_paused(&self, client: IpAddr) -> bool {
        self.cap(client) == Some(0)
    }

    /// Waits until the upload limit allows sending a chunk to `client`. Returns the chunk's size in bytes, at most
    /// `max_bytes`. Fails while uploads are paused.
    pub(super) async fn acquire(&self, client: IpAddr, max_bytes: usize) -> io::Result<usize> {
        if self.cap(client).is_none() {
            return Ok(max_bytes);
        }
        let _guard = self.queue.lock().await;
        loop {
            let now_ms = self.now_ms();
            let next_ms = match lock(&self.limiter).take(client, max_bytes, now_ms) {
                Ok(bytes) => return Ok(bytes),
                Err(next_ms) => next_ms.ok_or_else(|| io::Error::other("uploads are paused"))?,
            };
            tokio::time::sleep(Duration::from_millis(next_ms.saturating_sub(now_ms)).min(LIMIT_POLL_INTERVAL)).await;
        }
    }

    /// Counts `bytes` of a target that are sent to a client.
    pub(super) fn record_sent(&self, client: IpAddr, target: &Digest, bytes: u64) {
        if client == LOCAL_COMMAND_IP {
            return;
        }
        let mut by_target = lock(&self.by_target);
        if by_target.len() >= MAX_TARGETS && !by_target.contains_key(target) {
            // Evicts the smallest count: channel files and notes go before any artifact.
            let least = by_target.iter().min_by_key(|(_, bytes)| **bytes).map(|(target, _)| *target);
            least.and_then(|least| by_target.remove(&least));
        }
        *by_target.entry(*target).or_default() += bytes;
        drop(by_target);
        if self.cap(client).is_some() {
            self.unreported.fetch_add(bytes, Ordering::Relaxed);
        }
        self.sent.inc_by(bytes);
    }

    /// Total bytes sent over HTTP since the node started.
    pub fn sent(&self) -> u64 {
        self.sent.get()
    }

    /// The live counter of sent bytes, for metrics.
    pub fn sent_counter(&self) -> Counter {
        self.sent.clone()
    }

    /// Bytes of one target sent over HTTP since the node started.
    pub fn sent_for_target(&self, target: &Digest) -> u64 {
        let by_target = lock(&self.by_target);
        by_target.get(target).copied().unwrap_or_default()
    }

    /// Returns the bytes that were counted against the upload limit since the previous call, and resets that count.
    pub fn take_limited_bytes(&self) -> u64 {
        self.unreported.swap(0, Ordering::Relaxed)
    }
}

impl HttpRateLimiter {
    fn cap(&self, client: IpAddr) -> Option<u64> {
        let cap = self.limit.bytes_per_second?;
        let is_exempt = |own: &BTreeSet<IpAddr>| is_local(client, own);
        (client != LOCAL_COMMAND_IP && !self.limit.exempt_lans.as_ref().is_some_and(is_exempt)).then_some(cap)
    }

    /// Takes tokens for a chunk of at most `max_bytes`, and returns the chunk's size. If there are too few tokens, the
    /// error holds the time at which to retry, in milliseconds, or `None` while uploads are paused.
    fn take(&mut self, client: IpAddr, max_bytes: usize, now_ms: u64) -> Result<usize, Option<u64>> {
        let Some((cap, bucket)) = self.cap(client).zip(self.bucket.as_mut()) else { return Ok(max_bytes) };
        let chunk = usize::try_from(cap / CHUNK_DIVISOR).unwrap_or(max_bytes).max(MIN_CHUNK_BYTES).min(max_bytes);
        if bucket.take(chunk as u64, now_ms) { Ok(chunk) } else { Err(bucket.next_ms(chunk as u64)) }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const NEAR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 168, 0, 7));
    const FAR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(198, 51, 100, 7));

    fn throttle(bytes_per_second: Option<u64>, lan_exempt: bool) -> UploadThrottle {
        let throttle = UploadThrottle::default();
        throttle.set_limit(HttpLimit { bytes_per_second, exempt_lans: lan_exempt.then(BTreeSet::new) });
        throttle
    }

    #[tokio::test]
    async fn clients_share_the_limit_and_each_waits_for_those_before_it() {
        let throttle = throttle(Some(1 << 20), false);
        let began = Instant::now();
        let turns = Cell::new(0);
        let download = async || {
            for _ in 0..12 {
                let bytes = throttle.acquire(FAR, 1 << 30).await.expect("it is not paused");
                assert_eq!(bytes, 16 * 1024);
                throttle.record_sent(FAR, &Digest::ZERO, bytes as u64);
                turns.set(turns.get() + 1);
            }
            turns.get()
        };
        let ended = futures::future::join_all((0..4).map(|_| download())).await;
        // 48 parts, of which a twentieth of a MiB passes at once.
        assert!(began.elapsed() >= Duration::from_millis(699), "{:?}", began.elapsed());
        assert!(ended.iter().all(|queue| *queue > 24), "one had to wait for another to end: {ended:?}");
        assert_eq!(
            (throttle.sent(), throttle.take_limited_bytes(), throttle.take_limited_bytes()),
            (48 << 14, 48 << 14, 0)
        );
    }

    #[tokio::test]
    async fn clients_that_give_up_cost_the_others_nothing() {
        let throttle = throttle(Some(1 << 20), false);
        for _ in 0..1_000 {
            let _ = tokio::time::timeout(Duration::ZERO, throttle.acquire(FAR, 1 << 30)).await;
        }
        let next = tokio::time::timeout(Duration::from_secs(1), throttle.acquire(FAR, 1 << 30)).await;
        assert!(next.is_ok_and(|bytes| bytes.is_ok()));
    }

    #[tokio::test]
    async fn only_exempt_clients_are_served_while_uploads_are_paused() {
        let throttle = throttle(Some(0), true);
        assert!(throttle.is_paused(FAR) && !throttle.is_paused(NEAR));
        assert_eq!(throttle.acquire(FAR, 1).await.expect_err("it is paused").to_string(), "uploads are paused");
        assert_eq!(throttle.acquire(NEAR, 1 << 30).await.expect("it is near"), 1 << 30);
        throttle.record_sent(NEAR, &Digest::ZERO, 1 << 30);
        assert_eq!((throttle.sent(), throttle.take_limited_bytes()), (1 << 30, 0));
        assert_eq!(
            (throttle.sent_for_target(&Digest::ZERO), throttle.sent_for_target(&Digest::of(b"another"))),
            (1 << 30, 0)
        );
        throttle.record_sent(LOCAL_COMMAND_IP, &Digest::ZERO, 1 << 30);
        assert!(!throttle.is_paused(LOCAL_COMMAND_IP) && throttle.sent() == 1 << 30, "this machine keeps it");
        throttle.set_limit(HttpLimit::default());
        assert_eq!(throttle.acquire(FAR, 1 << 30).await.expect("there is no limit any more"), 1 << 30);
    }
}
