//! The `Range` header (RFC 9110, section 14): some ranges of bytes, or the whole.
//!
//! Requests for several ranges have a history of amplification attacks. So ranges apply only in ascending order and
//! without overlaps, as clients that update a file from an older one request them: together they never exceed the file.

use std::ops::Range;

/// Maximum number of ranges in one request. Bounds the memory and the part headers that a request costs.
const MAX_RANGES: usize = 1_000;

/// The part of a body that a `Range` header selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RangeSelection {
    /// The whole body. The header is ignored (RFC 9110 §14.2) for an empty body, another unit, unordered or too many
    /// ranges, or invalid syntax.
    Whole,
    /// One or more byte ranges, in ascending order. No range is empty, overlaps another or goes beyond the end of the
    /// body.
    Parts(Vec<Range<u64>>),
    /// The requested ranges lie beyond the end of the body. The response is 416.
    Unsatisfiable,
}

/// Reads a `Range` header for a body of `length` bytes.
pub fn parse(header: &str, length: u64) -> RangeSelection {
    // Some clients and caches request every file in parts. They would take 416 for a failure.
    if length == 0 {
        return RangeSelection::Whole;
    }
    let Some((unit, specs)) = header.split_once('=') else { return RangeSelection::Whole };
    if !unit.trim().eq_ignore_ascii_case("bytes") {
        return RangeSelection::Whole;
    }
    let mut parts: Vec<Range<u64>> = Vec::new();
    for (index, spec) in specs.split(',').enumerate() {
        if index >= MAX_RANGES {
            return RangeSelection::Whole;
        }
        let Some(range) = parse_spec(spec, length) else { return RangeSelection::Whole };
        if range.is_empty() {
            continue;
        }
        if parts.last().is_some_and(|last| range.start < last.end) {
            return RangeSelection::Whole;
        }
        parts.push(range);
    }
    if parts.is_empty() { RangeSelection::Unsatisfiable } else { RangeSelection::Parts(parts) }
}

/// Parses one range, `FIRST-LAST`, `FIRST-` or `-SUFFIX`, for a body of `length` bytes. Returns an empty range if it
/// lies beyond the end, and `None` if it is invalid.
fn parse_spec(spec: &str, length: u64) -> Option<Range<u64>> {
    let (first, last) = spec.trim_matches([' ', '\t']).split_once('-')?;
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if !digits(first) || !digits(last) {
        return None;
    }
    let range = match (number(first), number(last)) {
        (Some(first), Some(last)) if first > last => return None,
        (Some(first), Some(last)) => first..last.saturating_add(1).min(length),
        (Some(first), None) => first..length,
        (None, Some(suffix)) => length.saturating_sub(suffix)..length,
        (None, None) => return None,
    };
    Some(range)
}

/// Parses decimal digits; `None` for an empty string. A number that overflows becomes `u64::MAX`, which is beyond the
/// end of any body.
fn number(digits: &str) -> Option<u64> {
    (!digits.is_empty()).then(|| digits.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn part(range: Range<u64>) -> RangeSelection {
        RangeSelection::Parts(vec![range])
    }

    #[test]
    fn the_three_forms_of_a_range_are_read() {
        assert_eq!(parse("bytes=0-0", 10), part(0..1));
        assert_eq!(parse("bytes=2-5", 10), part(2..6));
        assert_eq!(parse("bytes=7-", 10), part(7..10));
        assert_eq!(parse("bytes=-3", 10), part(7..10));
        assert_eq!(parse("Bytes= 2-5 ", 10), part(2..6));
    }

    #[test]
    fn a_range_is_cut_at_the_end() {
        assert_eq!(parse("bytes=5-99999999999999999999999", 10), part(5..10));
        assert_eq!(parse("bytes=-99", 10), part(0..10));
    }

    #[test]
    fn bytes_that_are_not_there_are_unsatisfiable() {
        for header in ["bytes=10-", "bytes=10-12", "bytes=-0", "bytes=99999999999999999999-"] {
            assert_eq!(parse(header, 10), RangeSelection::Unsatisfiable, "{header}");
        }
    }

    #[test]
    fn a_range_of_an_empty_body_selects_the_whole() {
        for header in ["bytes=0-", "bytes=0-1048575", "bytes=-1"] {
            assert_eq!(parse(header, 0), RangeSelection::Whole, "{header}");
        }
    }

    #[test]
    fn several_ranges_apply_in_ascending_order() {
        assert_eq!(parse("bytes=0-1, 2-2,5-", 10), RangeSelection::Parts(vec![0..2, 2..3, 5..10]));
        assert_eq!(parse("bytes=0-1,20-30", 10), part(0..2), "what is not there is left out");
        assert_eq!(parse("bytes=20-30,40-", 10), RangeSelection::Unsatisfiable);
        for header in ["bytes=3-4,0-1", "bytes=0-4,4-5", "bytes=0-,-1", "bytes=0-1,", "bytes=0-1,x"] {
            assert_eq!(parse(header, 10), RangeSelection::Whole, "{header}");
        }
        let many = |count: u64| (0..count).map(|at| format!("{at}-{at}")).collect::<Vec<_>>().join(",");
        assert!(
            matches!(parse(&format!("bytes={}", many(1_000)), 5_000), RangeSelection::Parts(parts) if parts.len() == 1_000)
        );
        assert_eq!(parse(&format!("bytes={}", many(1_001)), 5_000), RangeSelection::Whole);
    }

    #[test]
    fn an_invalid_range_selects_the_whole() {
        for header in
            ["", "bytes", "bytes=", "bytes=-", "bytes=5-2", "lines=1-2", "bytes=a-b", "bytes=+1-2", "bytes=1 - 2"]
        {
            assert_eq!(parse(header, 10), RangeSelection::Whole, "{header}");
        }
    }

    proptest! {
        #[test]
        fn parts_ascend_and_are_together_no_more_than_the_body(header in "bytes=[0-9,-]{0,24}", length in 0..200_u64) {
            if let RangeSelection::Parts(parts) = parse(&header, length) {
                prop_assert!(parts.iter().all(|part| !part.is_empty() && part.end <= length));
                prop_assert!(parts.is_sorted_by(|one, next| one.end <= next.start));
            }
        }
    }
}
