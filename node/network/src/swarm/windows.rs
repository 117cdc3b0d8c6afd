//! One budget for the yamux receive windows of all connections.
//!
//! A connection's streams start with small windows that grow on a fast, long link, up to a share of one budget. Without
//! the budget every connection could make us buffer tens of megabytes as soon as the disk falls behind, and remotes
//! control the number of connections. Early connections get more than late ones, and none gets more than a long fat
//! link needs.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Total size, in bytes, by which the yamux receive windows of all connections may grow beyond their initial size.
const BUDGET_BYTES: usize = 128 * 1024 * 1024;
/// Divisor of the remaining window budget that gives a new connection's share. The first connection gets 16 MiB, enough
/// for 1 Gbit/s at 130 ms.
const SHARE_DIVISOR: usize = 8;

/// The remaining memory, in bytes, from which new connections get a share to grow their yamux receive windows. Clones
/// use the same counter.
#[derive(Debug, Clone)]
pub(super) struct WindowBudget(Arc<AtomicUsize>);

/// One connection's share of the `WindowBudget`. Returned to the budget when dropped.
#[derive(Debug)]
pub(super) struct WindowShare {
    left: Arc<AtomicUsize>,
    bytes: usize,
}

impl Default for WindowBudget {
    fn default() -> Self {
        Self(Arc::new(AtomicUsize::new(BUDGET_BYTES)))
    }
}

impl WindowBudget {
    pub(super) fn share(&self) -> WindowShare {
        let take = |left: usize| Some(left - left / SHARE_DIVISOR);
        let left = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).unwrap_or_default();
        WindowShare { left: Arc::clone(&self.0), bytes: left / SHARE_DIVISOR }
    }
}

impl WindowShare {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for WindowShare {
    fn drop(&mut self) {
        self.left.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_stay_within_the_budget_and_come_back() {
        let windows = WindowBudget::default();
        let shares: Vec<WindowShare> = (0..1_000).map(|_| windows.share()).collect();
        assert!(shares.iter().map(WindowShare::bytes).sum::<usize>() <= BUDGET_BYTES);
        assert_eq!(shares[0].bytes(), 16 << 20);
        assert!(shares[11].bytes() > 3 << 20, "a usual number of neighbours has room to grow");
        drop(shares);
        assert_eq!(windows.share().bytes(), 16 << 20);
    }
}
