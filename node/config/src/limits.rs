//! Configuration of limits: rate limits, time windows, the time zone and the egress budget.
//!
//! ```toml
//! upload_limit = "5MiB/s"
//! time_zone = "Europe/Berlin"
//!
//! [[limit_windows]]
//! days = "mon-fri"
//! from = "08:00"
//! to = "18:00"
//! upload = "1MiB/s"
//! ```

use std::error::Error;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use updraft_engine::io::{InvalidDays, InvalidOffset, RateCaps, TimeWindow, Weekdays, ZoneOffsets};
use updraft_protocol::text::quote;

use super::text::RateLimit;

/// The default value of the `time_zone` setting: use this machine's own time zone.
pub(crate) const LOCAL: &str = "local";
/// Unix time from which a zone's transitions are loaded: 2026-01-01.
const TRANSITIONS_FROM_S: i64 = 1_767_225_600;
/// Maximum number of transitions to load: a century of daylight saving time.
const MAX_TRANSITIONS: usize = 200;
/// Maximum length of a zone's name, which becomes a path in the system's time zone database.
const MAX_ZONE_CHARS: usize = 64;
/// The smallest egress budget: each piece may be sent once.
const MIN_BUDGET_PERCENT: u32 = 100;
/// The largest egress budget: 10,000 copies.
const MAX_BUDGET_PERCENT: u32 = 1_000_000;

/// One `[[limit_windows]]` table: a time window with lower rate limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(try_from = "LimitTable", into = "LimitTable")]
pub struct LimitWindow(pub TimeWindow);

#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct LimitTable {
    days: Option<String>,
    from: String,
    to: String,
    upload: Option<RateLimit>,
    download: Option<RateLimit>,
}

impl TryFrom<LimitTable> for LimitWindow {
    type Error = Box<dyn Error>;

    fn try_from(table: LimitTable) -> Result<Self, Self::Error> {
        let upload = table.upload.and_then(|rate| rate.0);
        let download = table.download.and_then(|rate| rate.0);
        let caps = RateCaps { upload_bytes_per_second: upload, download_bytes_per_second: download };
        Ok(Self(TimeWindow::new(days(table.days)?, table.from.parse()?, table.to.parse()?, caps)?))
    }
}

impl From<LimitWindow> for LimitTable {
    fn from(LimitWindow(window): LimitWindow) -> Self {
        let rate = |rate: Option<u64>| rate.map(|rate| RateLimit(Some(rate)));
        let from = window.from().to_string();
        let to = window.to().to_string();
        let upload = rate(window.caps.upload_bytes_per_second);
        let download = rate(window.caps.download_bytes_per_second);
        Self { days: Some(window.days().to_string()), from, to, upload, download }
    }
}

/// One `[[maintenance_windows]]` table: a time window in which installs may begin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(try_from = "HoursTable", into = "HoursTable")]
pub struct MaintenanceWindow(pub TimeWindow);

#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct HoursTable {
    days: Option<String>,
    from: String,
    to: String,
}

impl TryFrom<HoursTable> for MaintenanceWindow {
    type Error = Box<dyn Error>;

    fn try_from(table: HoursTable) -> Result<Self, Self::Error> {
        Ok(Self(TimeWindow::open_hours(days(table.days)?, table.from.parse()?, table.to.parse()?)?))
    }
}

impl From<MaintenanceWindow> for HoursTable {
    fn from(MaintenanceWindow(window): MaintenanceWindow) -> Self {
        Self { days: Some(window.days().to_string()), from: window.from().to_string(), to: window.to().to_string() }
    }
}

fn days(text: Option<String>) -> Result<Weekdays, InvalidDays> {
    text.map_or(Ok(Weekdays::DAILY), |text| text.parse())
}

/// Parses an egress budget, given as a number of copies of each artifact, into percent: `1.2` becomes 120. Returns
/// `None` for `off`.
pub(crate) fn parse_budget(text: &str) -> Result<Option<u32>, String> {
    let invalid = || {
        format!(
            "'{}' is not a valid egress budget; write the copies of each artifact that may leave, 1 to 10000, such as 1.2, or 'off'",
            quote(text)
        )
    };
    if text == "off" {
        return Ok(None);
    }
    let (whole, decimals) = text.split_once('.').unwrap_or((text, "0"));
    let digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !digits(whole) || !digits(decimals) || decimals.len() > 2 {
        return Err(invalid());
    }
    let whole: u32 = whole.parse().map_err(|_| invalid())?;
    let hundredths: u32 = format!("{decimals:0<2}").parse().map_err(|_| invalid())?;
    let percent = whole.checked_mul(100).and_then(|percent| percent.checked_add(hundredths)).ok_or_else(invalid)?;
    if (MIN_BUDGET_PERCENT..=MAX_BUDGET_PERCENT).contains(&percent) { Ok(Some(percent)) } else { Err(invalid()) }
}

/// Resolves a time zone name to its UTC offset and transitions.
pub(super) fn resolve_zone(name: &str) -> Result<ZoneOffsets, String> {
    let unknown = || {
        let name: String = name.chars().take(MAX_ZONE_CHARS).collect();
        format!(
            "'{name}' is not a time zone that this machine knows; write 'local', 'UTC', an offset such as '+01:00', or a name such as 'Europe/Berlin' (its tzdata must be installed)"
        )
    };
    let damaged = |error: InvalidOffset| format!("the time zone database of this machine is damaged: {error}");
    if name.is_empty() || name.len() > MAX_ZONE_CHARS {
        return Err(unknown());
    }
    if let Some(offset_s) = parse_offset(name) {
        return ZoneOffsets::new(name, offset_s, []).map_err(damaged);
    }
    let zone = match name {
        "UTC" => TimeZone::UTC,
        // The UTC fallback matters only for windows, which call `require_local`.
        LOCAL => TimeZone::try_system().unwrap_or(TimeZone::UTC),
        name => TimeZone::get(name).map_err(|_| unknown())?,
    };
    let from = Timestamp::from_second(TRANSITIONS_FROM_S).map_err(|_| unknown())?;
    let transitions = zone.following(from).take(MAX_TRANSITIONS);
    let transitions: Vec<(i64, i32)> =
        transitions.map(|transition| (transition.timestamp().as_second(), transition.offset().seconds())).collect();
    ZoneOffsets::new(name, zone.to_offset(from).seconds(), transitions).map_err(damaged)
}

/// Checks that the machine knows its own time zone. Needed only if configured time windows use local time.
pub(super) fn require_local_zone() -> Result<(), String> {
    let explain = |reason: jiff::Error| {
        format!(
            "this machine does not know its own time zone, on which windows depend: {reason}; set time_zone, to 'UTC' or 'Europe/Berlin' for instance, or correct the time zone of the machine"
        )
    };
    TimeZone::try_system().map(drop).map_err(explain)
}

/// Parses an offset such as `+01:00` or `-03:30` into seconds.
fn parse_offset(text: &str) -> Option<i32> {
    let (sign, rest) = match text.split_at_checked(1)? {
        ("+", rest) => (1, rest),
        ("-", rest) => (-1, rest),
        _ => return None,
    };
    let (hours, minutes) = rest.split_once(':')?;
    let number = |text: &str, max: i32| {
        let digits = text.len() == 2 && text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<i32>().ok().filter(|number| digits && *number <= max)
    };
    Some(sign * (number(hours, 15)? * 3_600 + number(minutes, 59)? * 60))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::text::EgressBudget;

    #[test]
    fn offsets_and_names_are_zones() {
        assert_eq!(resolve_zone("UTC"), Ok(ZoneOffsets::default()));
        for (name, offset_s) in [("+01:00", 3_600), ("-03:30", -12_600), ("+00:00", 0)] {
            let zone = resolve_zone(name).expect(name);
            assert_eq!((zone.name(), zone.offset_s(TRANSITIONS_FROM_S)), (name, offset_s));
        }
        assert_eq!(resolve_zone(LOCAL).expect("always known").name(), LOCAL);
    }

    #[test]
    fn an_unknown_zone_is_rejected_with_examples() {
        for bad in ["", "Mars/Olympus", "+1", "+25:00", "+01:60", "../../etc/passwd", "/etc/passwd", "+ 1:00"] {
            let error = resolve_zone(bad).expect_err(bad);
            assert!(error.contains("Europe/Berlin"), "{bad}: {error}");
        }
    }

    #[test]
    #[ignore = "needs a time zone database"]
    fn a_named_zone_has_daylight_saving_time() {
        let zone = resolve_zone("Europe/Berlin").expect("a time zone database");
        let offset_h =
            |time: &str| zone.offset_s(time.parse::<updraft_protocol::time::UtcTime>().expect("a time").unix()) / 3_600;
        assert_eq!(["2026-01-15T00:00:00Z", "2026-07-15T00:00:00Z", "2040-07-15T00:00:00Z"].map(offset_h), [1, 2, 2]);
    }

    #[test]
    fn budgets_are_copies_and_at_least_one() {
        for (text, percent) in
            [("off", None), ("1", Some(100)), ("1.2", Some(120)), ("1.05", Some(105)), ("10000", Some(1_000_000))]
        {
            assert_eq!(parse_budget(text), Ok(percent), "{text}");
        }
        for bad in ["", "0", "0.99", "-1", "1.234", "1.", ".5", "10000.01", "99999999999", "two", "1e3", "NaN"] {
            assert!(parse_budget(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn no_text_makes_the_parsers_panic(text in ".{0,70}") {
            let _ = parse_budget(&text);
            let _ = resolve_zone(&text);
        }

        #[test]
        fn every_budget_is_read_as_it_is_shown(percent in MIN_BUDGET_PERCENT..=MAX_BUDGET_PERCENT) {
            let budget = EgressBudget(Some(percent));
            let shown = serde_json::to_value(&budget).expect("a number");
            prop_assert_eq!(serde_json::from_value::<EgressBudget>(shown).expect("valid"), budget);
        }
    }
}
