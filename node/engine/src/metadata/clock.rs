//! Plausibility check of the wall clock.
//!
//! A clock that is behind the time of a signature, or behind the release date of this program, is wrong. Then the
//! node installs nothing, and a seed signs nothing. It still downloads and serves.
//!
//! An attacker with the timestamp key could sign a time in the future, to make every clock look wrong. So the node
//! remembers a signing time only if it is close to its own clock.

use updraft_protocol::time::UtcTime;

/// Release date of this version in Unix seconds (2026-11-22), and so certainly in the past. It is raised by hand at
/// each release, not taken from the build machine's clock, to keep builds reproducible.
pub const BUILD_DATE_UNIX: i64 = 1_795_305_600;

/// Maximum number of seconds by which the local clock may be behind the signing time of metadata and still be trusted.
/// Clocks that are synchronised over the network differ by less than a second; clocks that are set by hand or drift for
/// months differ by minutes.
pub const MAX_SKEW_S: i64 = 300;

/// Maximum number of seconds by which a signing time may be ahead of the local clock. The node does not remember a
/// later signing time, so a wrong one affects it for at most this long after the head is replaced. The limit exceeds
/// any time zone error (14 h).
pub const MAX_AHEAD_S: i64 = 86_400;

/// Signing times against which the wall clock is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClockBounds {
    /// The latest verified signing time that was close to the local clock. Survives restarts.
    pub remembered: Option<UtcTime>,
    /// Signing time of the current head.
    pub head: Option<UtcTime>,
}

/// Result of checking the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockState {
    /// The clock agrees with all known signing times.
    Trusted,
    /// The clock is before the release date of this program.
    BeforeBuild,
    /// The clock is before the signing time of verified metadata.
    BeforeSigned { signed_at: UtcTime },
    /// The current head was signed more than a day ahead of the clock: one of the two is wrong.
    Contradicted {
        /// Signing time that the head states.
        signed_at: UtcTime,
    },
}

/// The day on which this program was released.
pub fn build_date() -> UtcTime {
    UtcTime::from_unix(BUILD_DATE_UNIX)
}

impl ClockBounds {
    /// Checks the wall clock reading `now`.
    pub fn check(&self, now: UtcTime) -> ClockState {
        let latest_possible = now.plus_seconds(MAX_SKEW_S);
        if latest_possible < build_date() {
            return ClockState::BeforeBuild;
        }
        if let Some(signed_at) = self.remembered.filter(|signed_at| latest_possible < *signed_at) {
            return ClockState::BeforeSigned { signed_at };
        }
        match self.head.filter(|signed_at| latest_possible < *signed_at) {
            Some(signed_at) if signed_at <= now.plus_seconds(MAX_AHEAD_S) => ClockState::BeforeSigned { signed_at },
            Some(signed_at) => ClockState::Contradicted { signed_at },
            None => ClockState::Trusted,
        }
    }

    /// The earliest wall clock reading that is trusted: the release date of this program, or the remembered signing
    /// time if that is later.
    pub fn floor(&self) -> UtcTime {
        self.remembered.map_or(build_date(), |signed_at| signed_at.max(build_date()))
    }

    /// Records the signing time of a head that became current. Returns whether the remembered time changed.
    pub(crate) fn observe(&mut self, signed_at: Option<UtcTime>, now: UtcTime) -> bool {
        self.head = signed_at;
        let Some(signed_at) = signed_at else { return false };
        let near = signed_at <= now.plus_seconds(MAX_AHEAD_S) && now.plus_seconds(MAX_SKEW_S) >= build_date();
        let later = self.remembered.is_none_or(|remembered| signed_at > remembered);
        if near && later {
            self.remembered = Some(signed_at);
        }
        near && later
    }
}

/// Advice for an operator whose metadata has expired at `now`. The advice mentions the clock, because a clock that is
/// ahead makes all metadata look expired.
pub fn expiry_advice(now: UtcTime) -> String {
    // Leave out the time of day, which differs each time and on each machine.
    let now = now.to_string();
    let today = now.split('T').next().unwrap_or_default();
    format!(
        "the clock of this machine says {today}: if it is ahead, set it; if it is right, the metadata must be signed again at the seed, and reach this machine"
    )
}

impl ClockState {
    /// Whether the clock is trusted, so that actions that depend on the time are allowed.
    pub fn is_trusted(self) -> bool {
        self == Self::Trusted
    }

    /// Whether the clock is reliable enough for a seed to sign. True even if the current head is dated far in the
    /// future, so that a seed whose clock once ran ahead can sign with the correct time again.
    pub fn may_sign(self) -> bool {
        matches!(self, Self::Trusted | Self::Contradicted { .. })
    }

    /// Explains this state to an operator, given the clock reading `now`.
    pub fn reason(self, now: UtcTime) -> String {
        match self {
            Self::Trusted => "the clock agrees with the signed metadata".to_owned(),
            Self::BeforeBuild => {
                format!("the clock says {now}, but this program was released on {}; set the clock", build_date())
            }
            Self::BeforeSigned { signed_at } => {
                format!("the clock says {now}, but metadata signed at {signed_at} was verified; set the clock")
            }
            Self::Contradicted { signed_at } => format!(
                "the clock says {now}, but the current head was signed at {signed_at}: either this clock is behind, or the seed's was ahead"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(seconds: i64) -> UtcTime {
        build_date().plus_seconds(1_000_000 + seconds)
    }

    fn after(signed_at: UtcTime, now: UtcTime) -> ClockBounds {
        let mut clock = ClockBounds::default();
        let _remembered = clock.observe(Some(signed_at), now);
        clock
    }

    #[test]
    fn expiry_may_be_caused_by_a_clock_that_is_ahead() {
        let text = expiry_advice(UtcTime::from_unix(1_900_000_000));
        assert!(text.contains("says 2030-03-17: if it is ahead, set it"), "{text}");
    }

    #[test]
    fn a_clock_before_the_build_date_is_not_trusted() {
        let clock = ClockBounds::default();
        assert_eq!(clock.check(UtcTime::from_unix(0)), ClockState::BeforeBuild);
        assert_eq!(clock.check(build_date().plus_seconds(-MAX_SKEW_S - 1)), ClockState::BeforeBuild);
        assert!(clock.check(build_date()).is_trusted());
    }

    #[test]
    fn a_clock_before_the_last_signature_is_not_trusted_until_it_is_corrected() {
        let clock = after(at(0), at(10));
        assert!(clock.check(at(-MAX_SKEW_S)).is_trusted(), "a little skew is no lie");
        assert_eq!(clock.check(at(-MAX_SKEW_S - 1)), ClockState::BeforeSigned { signed_at: at(0) });
        assert!(clock.check(at(1)).is_trusted());
    }

    #[test]
    fn a_signature_from_the_far_future_leaves_no_trace_once_another_head_is_current() {
        let mut clock = after(at(0), at(0));
        let future = at(0).plus_days(3_650);
        assert!(!clock.observe(Some(future), at(10)));
        assert_eq!(clock.check(at(10)), ClockState::Contradicted { signed_at: future });
        assert!(clock.check(at(10)).may_sign(), "the seed that stated it can put it right");
        assert!(clock.observe(Some(at(20)), at(20)));
        assert!(clock.check(at(20)).is_trusted());
    }

    #[test]
    fn a_clock_that_is_hours_behind_is_caught_and_remembered() {
        let clock = after(at(0), at(-14 * 3_600));
        assert_eq!(clock.check(at(-14 * 3_600)), ClockState::BeforeSigned { signed_at: at(0) });
        assert!(!clock.check(at(-14 * 3_600)).may_sign());
    }

    #[test]
    fn a_clock_that_was_reset_remembers_nothing_of_what_it_sees() {
        let clock = after(at(0), UtcTime::from_unix(0));
        assert_eq!(clock.remembered, None);
        assert_eq!(clock.check(UtcTime::from_unix(0)), ClockState::BeforeBuild);
    }

    proptest! {
        #[test]
        fn a_remembered_time_blocks_a_correct_clock_for_a_day_at_most(
            signatures in prop::collection::vec(-400_000_000..400_000_000_i64, 0..8),
        ) {
            // Any time that was remembered while the clock was correct has passed a day later.
            let mut clock = ClockBounds::default();
            for signed_at in signatures {
                let _remembered = clock.observe(Some(at(signed_at)), at(0));
            }
            let _remembered = clock.observe(Some(at(MAX_AHEAD_S)), at(MAX_AHEAD_S));
            prop_assert!(clock.check(at(MAX_AHEAD_S)).is_trusted());
        }

        #[test]
        fn a_clock_above_every_signature_is_trusted(signatures in prop::collection::vec(0..1_000_000_i64, 0..8)) {
            let mut clock = ClockBounds::default();
            for signed_at in signatures {
                let _remembered = clock.observe(Some(at(signed_at)), at(signed_at));
            }
            prop_assert!(clock.check(at(1_000_000)).is_trusted());
        }
    }
}
