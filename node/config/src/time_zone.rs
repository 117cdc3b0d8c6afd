//! The setting `time_zone`: from a name or an offset to the offsets that the engine uses.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use updraft_engine::io::{InvalidOffset, ZoneOffsets};

/// The default value of the `time_zone` setting: use this machine's own time zone.
pub(crate) const LOCAL: &str = "local";
/// Unix time from which a zone's transitions are loaded: 2026-01-01.
const TRANSITIONS_FROM_S: i64 = 1_767_225_600;
/// Maximum number of transitions to load: a century of daylight saving time.
const MAX_TRANSITIONS: usize = 200;
/// Maximum length of a zone's name, which becomes a path in the system's time zone database.
const MAX_ZONE_CHARS: usize = 64;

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

    proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(text in ".{0,70}") {
            let _ = resolve_zone(&text);
        }
    }
}
