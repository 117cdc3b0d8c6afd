//! A token bucket: limits how often something happens, or how many bytes pass.
//!
//! Token buckets bound the requests of each peer and the rates of transfers. Traffic beyond the rate waits, and does
//! not count as misbehaviour.

/// Millitokens in a token. One token a second is one millitoken a millisecond.
const MILLIS_PER_TOKEN: i128 = 1_000;

fn millitokens(tokens: u64) -> i128 {
    i128::from(tokens) * MILLIS_PER_TOKEN
}

/// The capacity and refill rate of a token bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenRate {
    /// Tokens added every second.
    pub per_second: u64,
    /// The capacity: tokens that may be taken at once.
    pub burst: u64,
}

impl TokenRate {
    /// A rate in bytes a second, for use with [`TokenBucket::overdraw`]. The burst is 200 ms of traffic, so a rate of
    /// zero passes nothing.
    pub fn bytes(per_second: u64) -> Self {
        Self { per_second, burst: per_second.div_ceil(5) }
    }

    /// The capacity in millitokens.
    fn capacity(&self) -> i128 {
        millitokens(self.burst)
    }
}

/// A token bucket rate limiter, whose balance may be overdrawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenBucket {
    rate: TokenRate,
    /// The available tokens, in millitokens, so that even one millisecond at one token a second counts. Negative if the
    /// bucket is overdrawn.
    balance: i128,
    filled_ms: u64,
}

impl TokenBucket {
    pub fn full(rate: TokenRate, now_ms: u64) -> Self {
        Self { rate, balance: rate.capacity(), filled_ms: now_ms }
    }

    /// Takes `count` tokens. Returns false, and takes no token, if the bucket holds fewer than `count`.
    pub fn take(&mut self, count: u64, now_ms: u64) -> bool {
        self.refill(now_ms);
        let left = self.balance - millitokens(count);
        if left >= 0 {
            self.balance = left;
        }
        left >= 0
    }

    /// Whether the balance is positive.
    pub fn has_tokens(&mut self, now_ms: u64) -> bool {
        self.refill(now_ms);
        self.balance > 0
    }

    /// Takes `count` tokens if the balance is positive, even if that makes it negative, so that a large request waits
    /// no longer than a small request. Returns whether the tokens were taken.
    pub fn overdraw(&mut self, count: u64, now_ms: u64) -> bool {
        let has_tokens = self.has_tokens(now_ms);
        if has_tokens {
            self.charge(count, now_ms);
        }
        has_tokens
    }

    /// Puts `count` unused tokens back into the bucket, up to its capacity.
    pub fn refund(&mut self, count: u64) {
        self.balance = self.balance.saturating_add(millitokens(count)).min(self.rate.capacity());
    }

    /// Takes `count` tokens unconditionally. Later refills pay off any debt.
    pub fn charge(&mut self, count: u64, now_ms: u64) {
        self.refill(now_ms);
        self.balance = self.balance.saturating_sub(millitokens(count));
    }

    /// The earliest time at which [`Self::take`] can grant `count` tokens. `None` if it never will: `count` exceeds the
    /// burst, or the rate is zero.
    pub fn next_ms(&self, count: u64) -> Option<u64> {
        let missing = u128::try_from(millitokens(count).saturating_sub(self.balance)).unwrap_or(0);
        if missing == 0 {
            return Some(self.filled_ms);
        }
        if count > self.rate.burst || self.rate.per_second == 0 {
            return None;
        }
        let wait_ms = missing.div_ceil(u128::from(self.rate.per_second));
        Some(self.filled_ms.saturating_add(u64::try_from(wait_ms).unwrap_or(u64::MAX)))
    }

    /// Changes the rate. The balance is kept, up to the new capacity.
    pub fn set_rate(&mut self, rate: TokenRate, now_ms: u64) {
        self.refill(now_ms);
        self.rate = rate;
        self.balance = self.balance.min(rate.capacity());
    }

    fn refill(&mut self, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.filled_ms);
        let added = i128::from(elapsed_ms).saturating_mul(i128::from(self.rate.per_second));
        self.balance = self.balance.saturating_add(added).min(self.rate.capacity());
        self.filled_ms = self.filled_ms.max(now_ms);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const RATE: TokenRate = TokenRate { per_second: 100, burst: 3 };

    #[test]
    fn a_burst_passes_then_the_rate_holds() {
        let mut bucket = TokenBucket::full(RATE, 100);
        let taken: Vec<bool> = [100, 100, 100, 100, 109, 110, 111, 120].map(|now_ms| bucket.take(1, now_ms)).into();
        assert_eq!(taken, [true, true, true, false, false, true, false, true]);
    }

    #[test]
    fn frequent_polling_loses_no_tokens() {
        // 333 tokens a second are a third of one in each millisecond.
        let mut bucket = TokenBucket::full(TokenRate { per_second: 333, burst: 10 }, 0);
        assert!(bucket.take(10, 0));
        let taken = (1..=30_000).filter(|now_ms| bucket.take(1, *now_ms)).count();
        assert_eq!(taken, 9_990);
    }

    #[test]
    fn a_rate_of_zero_lets_only_the_burst_through() {
        let mut bucket = TokenBucket::full(TokenRate { per_second: 0, burst: 1 }, 0);
        assert!(bucket.take(1, 0));
        assert!(!bucket.take(1, u64::MAX));
        assert_eq!(bucket.next_ms(1), None);
    }

    #[test]
    fn debt_is_paid_before_anything_else_passes() {
        let mut bucket = TokenBucket::full(TokenRate { per_second: 100, burst: 10 }, 0);
        bucket.charge(20, 0);
        assert_eq!((bucket.next_ms(0), bucket.next_ms(1)), (Some(100), Some(110)));
        assert!(!bucket.take(1, 109) && bucket.take(1, 110));
    }

    #[test]
    fn a_new_rate_keeps_the_balance_up_to_its_capacity() {
        let mut bucket = TokenBucket::full(TokenRate { per_second: 1, burst: 1_000 }, 0);
        bucket.set_rate(TokenRate { per_second: 10, burst: 20 }, 0);
        assert!(!bucket.take(21, 0));
        assert!(bucket.take(20, 0));
        assert_eq!(bucket.next_ms(1), Some(100));
    }

    #[test]
    fn a_cap_in_bytes_lets_every_block_through_in_time() {
        for per_second in [1, 16 * 1024, 1 << 20, 1 << 40] {
            let mut bucket = TokenBucket::full(TokenRate::bytes(per_second), 0);
            assert!(bucket.overdraw(1 << 20, 0), "{per_second}");
            let paid_ms = (1 << 30) / per_second + 1;
            assert!(bucket.overdraw(1 << 20, paid_ms), "{per_second}");
        }
        assert!(!TokenBucket::full(TokenRate::bytes(0), 0).overdraw(1, 0), "paused is paused");
    }

    #[test]
    fn unused_tokens_are_refunded_up_to_the_capacity() {
        let mut bucket = TokenBucket::full(RATE, 0);
        assert!(bucket.overdraw(10, 0) && !bucket.has_tokens(70));
        bucket.refund(10);
        assert!(bucket.take(3, 70) && !bucket.has_tokens(70));
    }

    proptest! {
            #[test]
            fn no_schedule_gets_more_than_the_burst_and_the_rate(
                per_second in 0..5_000_000_u64,
                burst in 1..2_000_000_u64,
                mut requests in prop::collection::vec((0..100_000_u64, 0..1_500_000_u64), 0..400),
            ) {
                requests.sort_unstable();
                let mut bucket = TokenBucket::full(TokenRate { per_second, burst }, 0);
                let mut passed = 0;
                for (now_ms, count) in requests {
                    if bucket.take(count, now_ms) {
                        passed += count;
                    }
                    prop_assert!(passed <= burst + per_second * now_ms / 1_000);
                }
            }

            #[test]
            fn an_overdraft_exceeds_the_burst_and_the_rate_by_less_than_one_request(
                per_second in 1..5_000_000_u64,
                mut requests in prop::collection::vec((0..100_000_u64, 1..1_500_000_u64), 0..400),
            ) {
                requests.sort_unstable();
                let mut bucket = TokenBucket::full(TokenRate::bytes(per_second), 0);
    let mut passed = 0;
    let burst = per_second.div_ceil(5);
                for (now_ms, count) in requests {
                    if bucket.overdraw(count, now_ms) {
                        prop_assert!(passed * 1_000 < burst * 1_000 + per_second * now_ms);
                        passed += count;
                    }
                }
            }

            #[test]
            fn the_next_time_is_right_and_the_earliest(
                per_second in 1..5_000_000_u64,
                burst in 1..2_000_000_u64,
                before in 0..2_000_000_u64,
                count in 1..2_500_000_u64,
            ) {
                let mut bucket = TokenBucket::full(TokenRate { per_second, burst }, 7);
                bucket.take(before, 7);
                match bucket.next_ms(count) {
                    None => prop_assert!(count > burst),
                    Some(next_ms) => {
                        let mut same = bucket;
                        let early = same.take(count, next_ms.saturating_sub(1).max(7));
                        prop_assert_eq!(early, next_ms == 7);
                        prop_assert!(bucket.take(count, next_ms));
                    }
                }
            }

            #[test]
            fn no_number_makes_it_overflow(per_second: u64, burst: u64, requests in prop::collection::vec((any::<u64>(), any::<u64>()), 0..20)) {
                let mut bucket = TokenBucket::full(TokenRate { per_second, burst }, 0);
                for (now_ms, count) in requests {
                    let _ = bucket.take(count, now_ms);
                    let _ = bucket.next_ms(count);
                    bucket.charge(count, now_ms);
                    let _ = bucket.overdraw(count, now_ms);
                    bucket.refund(count);
                    bucket.set_rate(TokenRate { per_second: count, burst: now_ms }, now_ms);
                }
            }
        }
}
