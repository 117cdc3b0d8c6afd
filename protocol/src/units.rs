//! Sizes, rates and durations as people write and read them.
//!
//! `size_text`, `rate_text` and `duration_text` are exact: what they print is parsed as the same value. `bytes`, `rate` and
//! `duration` round, for progress and tables.

use crate::text::quote;

/// The units of a size or rate, each with its size in bits. Bits are used because network links are rated in bits.
const UNITS: [(&str, u64); 13] = [
    ("B", 8),
    ("KB", 8_000),
    ("kB", 8_000),
    ("MB", 8_000_000),
    ("GB", 8_000_000_000),
    ("TB", 8_000_000_000_000),
    ("KiB", 8 << 10),
    ("MiB", 8 << 20),
    ("GiB", 8 << 30),
    ("TiB", 8 << 40),
    ("kbit", 1_000),
    ("Mbit", 1_000_000),
    ("Gbit", 1_000_000_000),
];
/// Maximum number of decimal places in a size or rate.
const MAX_DECIMALS: usize = 3;
/// The lowest rate limit, in bytes per second: one leaf of the hash tree. A slower transfer would time out.
const MIN_BYTES_PER_SECOND: u64 = 16 * 1024;
/// The highest rate limit, in bytes per second. Bounds every sum of rates.
const MAX_BYTES_PER_SECOND: u64 = 1 << 40;
/// Units of a duration in seconds, the largest first.
const DURATION_UNITS: [(char, u64); 6] =
    [('y', 31_536_000), ('w', 604_800), ('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];
/// The longest duration that is accepted, in seconds: ten years.
const MAX_DURATION_S: u64 = 10 * 366 * 86_400;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a valid size; write a number with its unit, such as 20GiB or 500MB, or 'off'")]
pub struct InvalidSize(String);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRate {
    /// The text is not a number with a unit.
    #[error(
        "'{0}' is not a valid rate; write it as 5MiB/s, 500kB/s or 40Mbit/s, 'off' for no limit, or 0 to stop transfers"
    )]
    Form(String),
    /// The text is a number without a unit.
    #[error("'{0}' has no unit; write it as {0}KiB/s, {0}MiB/s or {0}Mbit/s")]
    NoUnit(String),
    #[error("'{0}' is less than 16KiB/s, the lowest rate that works; 0 pauses")]
    TooLow(String),
    /// The rate exceeds the maximum.
    #[error("'{0}' is more than 1024GiB/s; 'off' means no limit")]
    TooHigh(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{0}' is not a valid duration; write 90s, 30m, 12h, 3d, 2w, 1y, or several together such as 1d12h, up to ten years"
)]
pub struct InvalidDuration(String);

/// Parses a size such as `1.5MiB` into bytes, rounded down. `None` unless it is a number with a known unit.
fn parse_bytes(text: &str) -> Option<u128> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let (_, bits) = UNITS.iter().find(|(name, _)| *name == unit.trim_start())?;
    let (whole, decimals) = number.split_once('.').unwrap_or((number, "0"));
    if whole.is_empty() || decimals.is_empty() || decimals.len() > MAX_DECIMALS || decimals.contains('.') {
        return None;
    }
    // Saturates above `u64::MAX`, which the caller refuses.
    let whole = whole.parse().unwrap_or(u128::MAX).min(1 << 64);
    let thousandths = format!("{decimals:0<MAX_DECIMALS$}").parse::<u128>().ok()?;
    Some((whole * 1_000 + thousandths) * u128::from(*bits) / 8_000)
}

/// Parses a size such as `20GiB` into bytes; `None` for `off`.
///
/// # Errors
///
/// Fails unless `text` is `off`, or a positive size with a known unit that fits a `u64`.
pub fn parse_size(text: &str) -> Result<Option<u64>, InvalidSize> {
    if text.trim() == "off" {
        return Ok(None);
    }
    let bytes = parse_bytes(text.trim()).and_then(|bytes| u64::try_from(bytes).ok()).filter(|bytes| *bytes > 0);
    bytes.map(Some).ok_or_else(|| InvalidSize(quote(text)))
}

/// Formats a size in the largest unit without a fraction, such as `20GiB`; `off` for `None`.
pub fn size_text(bytes: Option<u64>) -> String {
    let Some(bytes) = bytes else { return "off".to_owned() };
    let whole = UNITS.iter().filter(|(name, bits)| !name.ends_with("bit") && bytes % (bits / 8) == 0);
    let (name, bits) = whole.max_by_key(|(_, bits)| *bits).unwrap_or(&UNITS[0]);
    format!("{}{name}", bytes / (bits / 8))
}

/// Parses a rate such as `5MiB/s` into bytes per second; `None` for `off`.
///
/// # Errors
///
/// Fails if `text` is malformed, or a rate other than 0 has no unit or is outside 16 KiB/s to 1024 GiB/s.
pub fn parse_rate(text: &str) -> Result<Option<u64>, InvalidRate> {
    let trimmed = text.trim();
    if trimmed == "off" {
        return Ok(None);
    }
    let amount = trimmed.strip_suffix("/s").or_else(|| trimmed.strip_suffix("ps")).unwrap_or(trimmed);
    if amount == "0" {
        return Ok(Some(0));
    }
    if !amount.is_empty() && amount.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return Err(InvalidRate::NoUnit(quote(text)));
    }
    match parse_bytes(amount).map(u64::try_from) {
        None => Err(InvalidRate::Form(quote(text))),
        Some(Ok(0)) => Ok(Some(0)),
        Some(Ok(rate)) if rate < MIN_BYTES_PER_SECOND => Err(InvalidRate::TooLow(quote(text))),
        Some(Ok(rate)) if rate <= MAX_BYTES_PER_SECOND => Ok(Some(rate)),
        Some(_) => Err(InvalidRate::TooHigh(quote(text))),
    }
}

/// Formats a rate exactly, such as `5MiB/s`; `off` for `None`.
pub fn rate_text(bytes_per_second: Option<u64>) -> String {
    match bytes_per_second {
        None => "off".to_owned(),
        Some(0) => "0".to_owned(),
        rate => format!("{}/s", size_text(rate)),
    }
}

/// Parses a duration such as `1d12h` into seconds.
///
/// # Errors
///
/// Fails if `text` is empty or malformed, its units are out of order, or it exceeds ten years.
pub fn parse_duration(text: &str) -> Result<u64, InvalidDuration> {
    let invalid = || InvalidDuration(quote(text));
    let mut rest = text;
    let mut total: u64 = 0;
    let mut units = DURATION_UNITS.iter();
    while !rest.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let number: u64 = rest[..digits].parse().map_err(|_| invalid())?;
        let unit = rest[digits..].chars().next().ok_or_else(invalid)?;
        // Each unit once, the largest first: anything else is a typing error.
        let (_, seconds) = units.by_ref().find(|(name, _)| *name == unit).ok_or_else(invalid)?;
        let part = number.checked_mul(*seconds).ok_or_else(invalid)?;
        total = total.checked_add(part).filter(|total| *total <= MAX_DURATION_S).ok_or_else(invalid)?;
        rest = &rest[digits + unit.len_utf8()..];
    }
    if text.is_empty() { Err(invalid()) } else { Ok(total) }
}

/// Formats a duration exactly, such as `1d12h`.
pub fn duration_text(seconds: u64) -> String {
    let mut left = seconds;
    let mut text = String::new();
    for (unit, size) in DURATION_UNITS {
        if left >= size {
            text += &(left / size).to_string();
            text.push(unit);
            left %= size;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Parses a duration such as `500ms` or `5m` into milliseconds.
///
/// # Errors
///
/// Fails unless `text` is a whole number of `ms`, or a duration that [`parse_duration`] accepts.
pub fn parse_duration_ms(text: &str) -> Result<u64, InvalidDuration> {
    match text.strip_suffix("ms") {
        Some(number) => number.parse().map_err(|_| InvalidDuration(quote(text))),
        None => Ok(parse_duration(text)? * 1_000),
    }
}

/// Formats a duration exactly, such as `500ms` or `5m`.
pub fn duration_ms_text(milliseconds: u64) -> String {
    if milliseconds.is_multiple_of(1_000) { duration_text(milliseconds / 1_000) } else { format!("{milliseconds}ms") }
}

/// Formats a rounded size in binary units, with at most three digits before the point, such as `1.5 MiB`.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if count < 1024 {
        return format!("{count} B");
    }
    let mut unit = 0;
    // Tenths, rounded down, so that 100 % is never shown before it is reached.
    let mut tenths = u128::from(count) * 10 / 1024;
    while tenths >= 10_240 && unit + 1 < UNITS.len() {
        tenths /= 1024;
        unit += 1;
    }
    format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
}

/// Formats a rounded rate, such as `3.2 MiB/s`.
pub fn rate(bytes_per_second: u64) -> String {
    format!("{}/s", bytes(bytes_per_second))
}

/// Formats a rounded duration with its two largest units, such as `3 h 12 min`.
pub fn duration(milliseconds: u64) -> String {
    let seconds = milliseconds / 1000;
    let days = seconds / 86_400;
    let hours = seconds / 3600 % 24;
    let minutes = seconds / 60 % 60;
    let two = |large: u64, large_unit, small: u64, small_unit| {
        if small == 0 { format!("{large} {large_unit}") } else { format!("{large} {large_unit} {small} {small_unit}") }
    };
    match seconds {
        0 => format!("{milliseconds} ms"),
        1..60 => format!("{seconds} s"),
        60..3600 => two(minutes, "min", seconds % 60, "s"),
        3600..86_400 => two(hours, "h", minutes, "min"),
        _ => two(days, "d", hours, "h"),
    }
}

/// Returns `part` as a percentage of `whole`, rounded down; 100 if `whole` is 0.
pub fn percent(part: u64, whole: u64) -> u64 {
    if whole == 0 {
        return 100;
    }
    u64::try_from(u128::from(part.min(whole)) * 100 / u128::from(whole)).unwrap_or(100)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn bytes_have_a_unit_and_one_digit_after_the_point() {
        for (count, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            (1536, "1.5 KiB"),
            (1024 * 1024 - 1, "1023.9 KiB"),
            (1024 * 1024, "1.0 MiB"),
            (26 * 1024 * 1024 + 100_000, "26.0 MiB"),
            (8 * 1024 * 1024 * 1024, "8.0 GiB"),
            (u64::MAX, "15.9 EiB"),
        ] {
            assert_eq!(bytes(count), text);
        }
        assert_eq!(rate(2048), "2.0 KiB/s");
    }

    #[test]
    fn durations_have_at_most_two_units() {
        for (milliseconds, text) in [
            (0, "0 ms"),
            (999, "999 ms"),
            (1000, "1 s"),
            (61_000, "1 min 1 s"),
            (120_000, "2 min"),
            (3_720_000, "1 h 2 min"),
            (86_400_000, "1 d"),
            (93_600_000, "1 d 2 h"),
        ] {
            assert_eq!(duration(milliseconds), text);
        }
    }

    #[test]
    fn a_share_is_never_rounded_up() {
        assert_eq!(percent(999, 1000), 99);
        assert_eq!(percent(5, 0), 100);
        assert_eq!(percent(7, 5), 100);
        assert_eq!(percent(u64::MAX - 1, u64::MAX), 99);
    }

    #[test]
    fn sizes_are_read_with_their_units() {
        for (text, bytes) in
            [("20GiB", 20 << 30), ("1.5KiB", 1_536), ("500MB", 500_000_000), (" 7 B ", 7), ("1kB", 1_000)]
        {
            assert_eq!(parse_size(text), Ok(Some(bytes)), "{text}");
        }
        assert_eq!(parse_size("off"), Ok(None));
        assert_eq!(size_text(Some(20 << 30)), "20GiB");
        for text in ["", "5", "0GiB", "-1GiB", "5Gib", "5GiB/s", "18446744073709551615TiB", "99999999999999999999B"] {
            let refused = parse_size(text).expect_err(text).to_string();
            assert!(refused.contains("such as 20GiB"), "{refused}");
        }
    }

    #[test]
    fn rates_are_read_in_bytes_and_in_bits() {
        for (text, rate) in [
            ("off", None),
            ("0", Some(0)),
            ("0KiB/s", Some(0)),
            ("5MiB/s", Some(5 << 20)),
            ("5 MiB/s", Some(5 << 20)),
            ("5MiB", Some(5 << 20)),
            ("1.5MiB/s", Some(3 << 19)),
            ("500kB/s", Some(500_000)),
            ("40Mbit/s", Some(5_000_000)),
            ("40Mbitps", Some(5_000_000)),
            ("1Gbit/s", Some(125_000_000)),
            ("16KiB/s", Some(16_384)),
        ] {
            assert_eq!(parse_rate(text), Ok(rate), "{text}");
        }
    }

    #[test]
    fn an_invalid_rate_is_refused_with_advice() {
        for (text, part) in [
            ("500", "write it as 500KiB/s"),
            ("fast", "not a valid rate"),
            ("", "not a valid rate"),
            ("-5MiB/s", "not a valid rate"),
            ("5 miles/s", "not a valid rate"),
            ("5mb/s", "not a valid rate"),
            ("1.MiB/s", "not a valid rate"),
            ("1.2345MiB/s", "not a valid rate"),
            ("1..5MiB/s", "not a valid rate"),
            ("0parsecs", "not a valid rate"),
            ("100B/s", "0 pauses"),
            ("99999999999999999999999GiB/s", "'off' means no limit"),
        ] {
            let error = parse_rate(text).expect_err(text).to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn durations_are_read_in_the_usual_forms() {
        for (text, seconds) in [("90s", 90), ("30m", 1_800), ("1d12h", 129_600), ("2w", 1_209_600), ("1y", 31_536_000)]
        {
            assert_eq!(parse_duration(text), Ok(seconds), "{text}");
            assert_eq!(parse_duration_ms(text), Ok(seconds * 1_000), "{text}");
        }
        assert_eq!(parse_duration_ms("500ms"), Ok(500));
        for bad in ["", "1", "h", "ms", "1h1h", "1m1h", "-1s", "1 s", "1.5h", "1é", "99999999999999999999s", "1000w"] {
            assert!(parse_duration(bad).is_err() && parse_duration_ms(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn exact_texts_are_read_as_the_same_value(bytes in 1..=u64::MAX, seconds in 0..=MAX_DURATION_S) {
            prop_assert_eq!(parse_size(&size_text(Some(bytes))), Ok(Some(bytes)));
            let rate = Some(bytes.clamp(MIN_BYTES_PER_SECOND, MAX_BYTES_PER_SECOND));
            prop_assert_eq!(parse_rate(&rate_text(rate)), Ok(rate));
            prop_assert_eq!(parse_duration(&duration_text(seconds)), Ok(seconds));
            prop_assert_eq!(parse_duration_ms(&duration_ms_text(seconds)), Ok(seconds));
        }

        #[test]
        fn every_number_is_shown(number in any::<u64>(), whole in any::<u64>()) {
            prop_assert!(!bytes(number).is_empty());
            prop_assert!(!duration(number).is_empty());
            prop_assert!(percent(number, whole) <= 100);
        }

        #[test]
        fn no_text_makes_the_parsers_panic(text in "[0-9]{0,45}[.]?[0-9]{0,6} ?(.{0,6}|MiB/s)") {
            let _ = (parse_size(&text), parse_rate(&text), parse_duration(&text), parse_duration_ms(&text));
        }
    }
}
