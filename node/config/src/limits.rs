//! Configuration of limits: rate limits, time windows and the egress budget.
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

use serde::{Deserialize, Serialize, Serializer};
use updraft_engine::io::{InvalidDays, RateCaps, TimeWindow, Weekdays};
use updraft_protocol::text::quote;

use super::text::RateLimit;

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
fn parse_budget(text: &str) -> Result<Option<u32>, String> {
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

/// Limit on how much of each artifact a node uploads, in percent of the artifact's size. Written as a number of copies,
/// such as `1.2` for 120 %, or as `off` for no limit (`None`).
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(try_from = "NumberOrText")]
pub struct EgressBudget(pub Option<u32>);

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(untagged, expecting = "expected a number of copies, such as 1.2, or \"off\"")]
enum NumberOrText {
    Number(f64),
    Text(String),
}

impl std::str::FromStr for EgressBudget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_budget(text).map(Self)
    }
}

impl TryFrom<NumberOrText> for EgressBudget {
    type Error = String;

    fn try_from(value: NumberOrText) -> Result<Self, String> {
        match value {
            NumberOrText::Number(number) => number.to_string().parse(),
            NumberOrText::Text(text) => text.parse(),
        }
    }
}

impl Serialize for EgressBudget {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Some(percent) => serializer.serialize_f64(f64::from(percent) / 100.0),
            None => serializer.serialize_str("off"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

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
        fn no_text_makes_the_parser_panic(text in ".{0,70}") {
            let _ = parse_budget(&text);
        }

        #[test]
        fn every_budget_is_read_as_it_is_shown(percent in MIN_BUDGET_PERCENT..=MAX_BUDGET_PERCENT) {
            let budget = EgressBudget(Some(percent));
            let shown = serde_json::to_value(&budget).expect("a number");
            prop_assert_eq!(serde_json::from_value::<EgressBudget>(shown).expect("valid"), budget);
        }
    }
}
