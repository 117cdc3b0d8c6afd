//! The signed threshold of the automatic halt. The seed counts the failures; the operator sets the threshold, which is
//! therefore part of the policy.

use super::PolicyError;

/// Minimum of `HaltThreshold::silence_s`, in seconds, because an install and its probation take time.
const MIN_SILENCE_S: u64 = 60;
/// Maximum of `HaltThreshold::silence_s`, in seconds. A later halt would be of no use.
const MAX_SILENCE_S: u64 = 30 * 86_400;

/// The failure rate at which a rollout is halted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HaltThreshold {
    /// Percentage of failed nodes at which the rollout halts, 1 to 100. Counted among the nodes that finished the
    /// install or stopped reporting.
    pub failures_percent: u8,
    /// Minimum number of nodes that must have finished the install before the rollout can be halted; at least 1.
    pub min_reports: u32,
    /// Seconds after which a node that began an install and reported no outcome counts as failed. With `None`, such a
    /// node never counts as failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silence_s: Option<u64>,
}

impl HaltThreshold {
    pub(super) fn validate(&self) -> Result<(), PolicyError> {
        if !(1..=100).contains(&self.failures_percent) {
            return Err(PolicyError::Halt("failures_percent must be 1 to 100"));
        }
        if self.min_reports == 0 {
            return Err(PolicyError::Halt("min_reports must be at least 1"));
        }
        if self.silence_s.is_some_and(|silence_s| !(MIN_SILENCE_S..=MAX_SILENCE_S).contains(&silence_s)) {
            return Err(PolicyError::Halt("silence_s must be 60 (a minute) to 2592000 (30 days)"));
        }
        Ok(())
    }

    /// Whether `failed` out of `finished` nodes reach the threshold.
    pub fn is_reached(&self, failed: u64, finished: u64) -> bool {
        finished >= u64::from(self.min_reports)
            && failed > 0
            && failed.saturating_mul(100) >= finished.saturating_mul(u64::from(self.failures_percent))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HALT: HaltThreshold = HaltThreshold { failures_percent: 20, min_reports: 5, silence_s: None };

    #[test]
    fn a_threshold_needs_its_sample() {
        assert!(!HALT.is_reached(4, 4), "four are too few to tell");
        assert!(HALT.is_reached(1, 5) && !HALT.is_reached(1, 6));
        assert!(!HaltThreshold { min_reports: 1, ..HALT }.is_reached(0, 0));
    }

    #[test]
    fn an_invalid_threshold_is_refused() {
        for bad in [
            HaltThreshold { failures_percent: 0, ..HALT },
            HaltThreshold { failures_percent: 101, ..HALT },
            HaltThreshold { min_reports: 0, ..HALT },
            HaltThreshold { silence_s: Some(1), ..HALT },
            HaltThreshold { silence_s: Some(u64::MAX), ..HALT },
        ] {
            assert!(matches!(bad.validate(), Err(PolicyError::Halt(_))), "{bad:?}");
        }
        assert_eq!(HaltThreshold { silence_s: Some(3_600), ..HALT }.validate(), Ok(()));
    }

    proptest! {
        #[test]
        fn more_failures_never_lift_a_halt(percent in 1..=100_u8, finished in 0..1_000_u64, failed in 0..1_000_u64) {
            let halt = HaltThreshold { failures_percent: percent, ..HALT };
            let failed = failed.min(finished);
            prop_assert!(!halt.is_reached(failed, finished) || halt.is_reached((failed + 1).min(finished), finished));
        }
    }
}
