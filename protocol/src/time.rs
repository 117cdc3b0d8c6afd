//! Wall-clock time as signed metadata states it. The caller supplies `now`.

use std::fmt;
use std::str::FromStr;
use std::time::{SystemTime, UNIX_EPOCH};

/// A point in time, whole seconds, UTC. Shown and parsed as RFC 3339 with a `Z` and no fraction (TUF 4.2, date-time):
/// `2026-11-22T14:31:00Z`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UtcTime(i64);

/// Error for a text that is not a UTC time in TUF's form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a UTC time of the form 2026-11-22T14:31:00Z")]
pub struct InvalidTime;

/// The latest supported time, in seconds since 1970. Near the end of the year 9999, the last time that `jiff` can
/// format.
const MAX_SECONDS: i64 = 253_402_207_200;

impl UtcTime {
    /// The start of the year 1970.
    pub const EPOCH: Self = Self(0);

    /// Creates a time from seconds since 1970, clamped to the years 1970-9999 that the text form can state.
    pub fn from_unix(seconds: i64) -> Self {
        Self(seconds.clamp(0, MAX_SECONDS))
    }

    /// Seconds since 1970.
    pub fn unix(self) -> i64 {
        self.0
    }

    /// Adds `seconds`, which may be negative, and clamps like [`UtcTime::from_unix`].
    #[must_use]
    pub fn plus_seconds(self, seconds: i64) -> Self {
        Self::from_unix(self.0.saturating_add(seconds))
    }

    /// Adds `days` of 86,400 seconds each.
    #[must_use]
    pub fn plus_days(self, days: i64) -> Self {
        self.plus_seconds(days.saturating_mul(86_400))
    }

    /// Seconds from `earlier` to this time; negative when `earlier` is later.
    pub fn seconds_since(self, earlier: Self) -> i64 {
        self.0 - earlier.0
    }
}

impl From<SystemTime> for UtcTime {
    fn from(time: SystemTime) -> Self {
        let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self::from_unix(i64::try_from(since_1970.as_secs()).unwrap_or(MAX_SECONDS))
    }
}

impl FromStr for UtcTime {
    type Err = InvalidTime;

    fn from_str(text: &str) -> Result<Self, InvalidTime> {
        let shape = b"dddd-dd-ddTdd:dd:ddZ";
        let fits = text.len() == shape.len()
            && text.bytes().zip(shape).all(|(byte, kind)| match kind {
                b'd' => byte.is_ascii_digit(),
                _ => byte == *kind,
            });
        if !fits || &text[17..19] == "60" {
            return Err(InvalidTime);
        }
        let stamp: jiff::Timestamp = text.parse().map_err(|_| InvalidTime)?;
        let seconds = stamp.as_second();
        if (0..=MAX_SECONDS).contains(&seconds) { Ok(Self(seconds)) } else { Err(InvalidTime) }
    }
}

impl fmt::Display for UtcTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stamp = jiff::Timestamp::from_second(self.0).map_err(|_| fmt::Error)?;
        write!(f, "{}", stamp.strftime("%Y-%m-%dT%H:%M:%SZ"))
    }
}

impl fmt::Debug for UtcTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

crate::json_as_text!(UtcTime);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_tufs_form_parses() {
        assert_eq!("1970-01-01T00:00:00Z".parse(), Ok(UtcTime(0)));
        assert_eq!("2030-02-28T23:59:59Z".parse::<UtcTime>().map(UtcTime::unix), Ok(1_898_553_599));
        for bad in [
            "",
            "2030-02-28",
            "2030-02-28T23:59:59",
            "2030-02-28T23:59:59.5Z",
            "2030-02-28T23:59:59+00:00",
            "2030-02-28 23:59:59Z",
            "2030-02-29T00:00:00Z",
            "2030-02-28T23:59:60Z",
            "1969-12-31T23:59:59Z",
            "２030-02-28T23:59:59Z",
        ] {
            assert_eq!(bad.parse::<UtcTime>(), Err(InvalidTime), "{bad}");
        }
    }

    #[test]
    fn the_last_time_has_a_text() {
        assert_eq!(UtcTime::from_unix(i64::MAX).to_string(), "9999-12-30T22:00:00Z");
    }

    proptest! {
        #[test]
        fn every_time_round_trips_through_text(seconds in 0..=MAX_SECONDS) {
            let time = UtcTime::from_unix(seconds);
            prop_assert_eq!(time.to_string().parse(), Ok(time));
        }
    }
}
