//! Exponential backoff between dials to a peer. Jitter keeps a fleet from reconnecting to its seed within one second.

use rand::RngExt as _;
use rand::rngs::SmallRng;
use updraft_protocol::members::Refusal;

/// Backoff after the first failed dial, doubled with every further one.
pub(super) const BASE_BACKOFF_MS: u64 = 1_000;
/// Longest backoff for urgent dials: to a bootstrap peer, or to any peer while this node has no neighbour.
pub(super) const URGENT_BACKOFF_MS: u64 = 8_000;
/// Longest backoff between two dials to a peer. The backoff of urgent dials, such as to a bootstrap peer, grows this
/// long only after minutes of failures.
pub(super) const MAX_BACKOFF_MS: u64 = 60_000;
/// Number of failed urgent dials (some three minutes) after which their backoff grows beyond `URGENT_BACKOFF_MS`.
/// Frequent dials do not help if a seed is down for a night, and its fleet is large.
const URGENT_ATTEMPTS: u32 = 32;
/// Range of the backoff for a peer that is probably lost for good: another peer responded at its address and is a
/// neighbour now, or admission failed on either side.
pub(super) const LOST_BACKOFF_MS: (u64, u64) = (600_000, 1_200_000);
/// Range of the backoff for a bootstrap peer that refuses to admit this node.
const REFUSED_BACKOFF_MS: (u64, u64) = (60_000, 120_000);
/// Range of the backoff for a seed that refuses because it has just started.
const NOT_YET_BACKOFF_MS: (u64, u64) = (4_000, 6_000);
/// Maximum number of times that the dial backoff doubles. By then it exceeds `MAX_BACKOFF_MS`.
const MAX_DOUBLINGS: u32 = 10;

/// The backoff after `failures` consecutive failed dials: a random time between 50 % and 100 % of a limit that doubles
/// with each failure.
pub(super) fn backoff_ms(failures: u32, is_urgent: bool, rng: &mut SmallRng) -> u64 {
    let max_ms = if is_urgent && failures <= URGENT_ATTEMPTS {
        URGENT_BACKOFF_MS
    } else if is_urgent {
        URGENT_BACKOFF_MS.saturating_mul(1 << (failures - URGENT_ATTEMPTS).min(MAX_DOUBLINGS)).min(MAX_BACKOFF_MS)
    } else {
        MAX_BACKOFF_MS
    };
    let bound_ms = BASE_BACKOFF_MS.saturating_mul(1 << failures.saturating_sub(1).min(MAX_DOUBLINGS)).min(max_ms);
    rng.random_range(bound_ms / 2..=bound_ms)
}

/// A random backoff before dialling a peer again, after either side refused to admit the other.
pub(super) fn refusal_backoff_ms(refusal: Refusal, is_bootstrap: bool, rng: &mut SmallRng) -> u64 {
    let (min_ms, max_ms) = match refusal {
        Refusal::NotYet => NOT_YET_BACKOFF_MS,
        _ if is_bootstrap => REFUSED_BACKOFF_MS,
        _ => LOST_BACKOFF_MS,
    };
    rng.random_range(min_ms..=max_ms)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_bound_and_has_jitter() {
        let mut rng = SmallRng::seed_from_u64(1);
        for (failures, max_ms) in [(1, 1_000), (2, 2_000), (3, 4_000), (4, 8_000), (5, 16_000), (7, 60_000)] {
            for _ in 0..100 {
                let bound_ms = backoff_ms(failures, false, &mut rng);
                assert!((max_ms / 2..=max_ms).contains(&bound_ms), "{bound_ms} after {failures}");
            }
        }
        assert!(backoff_ms(u32::MAX, false, &mut rng) <= MAX_BACKOFF_MS);
        let pauses: std::collections::BTreeSet<u64> = (0..100).map(|_| backoff_ms(9, true, &mut rng)).collect();
        assert!(pauses.len() > 90, "{pauses:?}");
    }

    #[test]
    fn urgent_dials_are_repeated_every_few_seconds_for_minutes_and_then_less() {
        let mut rng = SmallRng::seed_from_u64(2);
        let waited_ms: u64 = (1..=URGENT_ATTEMPTS).map(|failures| backoff_ms(failures, true, &mut rng)).sum();
        assert!((120_000..=300_000).contains(&waited_ms), "{waited_ms}");
        assert!((1..=URGENT_ATTEMPTS).all(|failures| backoff_ms(failures, true, &mut rng) <= URGENT_BACKOFF_MS));
        assert!(backoff_ms(URGENT_ATTEMPTS + 4, true, &mut rng) >= MAX_BACKOFF_MS / 2);
        assert!(backoff_ms(u32::MAX, true, &mut rng) <= MAX_BACKOFF_MS);
    }
}
