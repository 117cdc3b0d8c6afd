//! Conditional requests (RFC 9110, section 13) over strong entity tags: every body's SHA-256.
//!
//! apt knows only dates. A date matches only if it is equal: several nodes may be behind one address, and an earlier
//! date of another node may belong to a newer file.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use updraft_protocol::time::UtcTime;

/// Formats an HTTP date (RFC 9110 §5.6.7): `Sun, 22 Nov 2026 14:31:00 GMT`.
pub(crate) fn http_date(time: UtcTime) -> Option<String> {
    let time = jiff::Timestamp::from_second(time.unix()).ok()?;
    Some(time.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string())
}

/// Whether the request's `If-Match` or `If-Unmodified-Since` does not match the body's `etag` or `date`, so that the
/// response is 412.
pub(crate) fn precondition_fails(headers: &HeaderMap, etag: &str, date: Option<&str>) -> bool {
    let since = header::IF_UNMODIFIED_SINCE;
    let has_other_date = || date.is_some() && headers.contains_key(&since) && !date_matches(headers, &since, date);
    lists_etag(headers, &header::IF_MATCH, |listed| listed == etag).map_or_else(has_other_date, |is_match| !is_match)
}

/// Whether the request's `If-None-Match` or `If-Modified-Since` shows that the client already has the body, so that the
/// response is 304.
pub(crate) fn is_not_modified(headers: &HeaderMap, etag: &str, date: Option<&str>) -> bool {
    // Weak comparison (13.1.2): a proxy may have weakened the tag on its way.
    let is_tag = |listed: &str| listed.strip_prefix("W/").unwrap_or(listed) == etag;
    lists_etag(headers, &header::IF_NONE_MATCH, is_tag)
        .unwrap_or_else(|| date_matches(headers, &header::IF_MODIFIED_SINCE, date))
}

/// Whether a header lists a matching entity tag or `*`; `None` if the header is absent.
fn lists_etag(headers: &HeaderMap, name: &HeaderName, is_tag: impl Fn(&str) -> bool) -> Option<bool> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    let mut tags = values.flat_map(|value| value.split(',')).map(str::trim);
    headers.contains_key(name).then(|| tags.any(|listed| listed == "*" || is_tag(listed)))
}

/// Whether `If-Range` lets a `Range` apply: it is absent, or has exactly this entity tag or date (RFC 9110 §13.1.5).
pub(crate) fn range_applies(headers: &HeaderMap, etag: &str, date: Option<&str>) -> bool {
    let is_tag = |value: &HeaderValue| value.as_bytes().trim_ascii() == etag.as_bytes();
    headers.get(header::IF_RANGE).is_none_or(is_tag) || date_matches(headers, &header::IF_RANGE, date)
}

fn date_matches(headers: &HeaderMap, name: &HeaderName, date: Option<&str>) -> bool {
    let value = headers.get(name).map(|value| value.as_bytes().trim_ascii());
    value.is_some() && value == date.map(str::as_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: &header::HeaderName, values: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(name, HeaderValue::from_str(value).expect("valid"));
        }
        headers
    }

    #[test]
    fn a_known_tag_is_found_in_lists_repeats_and_weakened() {
        for values in [&["\"a\""][..], &["\"b\", \"a\""], &["\"b\"", "\"a\""], &["W/\"a\""], &["*"]] {
            assert!(is_not_modified(&headers(&header::IF_NONE_MATCH, values), "\"a\"", None), "{values:?}");
        }
        for values in [&[][..], &["\"b\""], &["a"], &["\"A\""]] {
            assert!(!is_not_modified(&headers(&header::IF_NONE_MATCH, values), "\"a\"", None), "{values:?}");
        }
    }

    #[test]
    fn a_precondition_fails_for_other_tags_or_another_date() {
        for (value, is_gone) in
            [("\"a\"", false), ("\"b\", \"a\"", false), ("*", false), ("\"b\"", true), ("W/\"a\"", true)]
        {
            assert_eq!(precondition_fails(&headers(&header::IF_MATCH, &[value]), "\"a\"", None), is_gone, "{value}");
        }
        let dated = headers(&header::IF_UNMODIFIED_SINCE, &["Sun, 22 Nov 2026 14:31:00 GMT"]);
        for (date, is_gone) in [
            (Some("Sun, 22 Nov 2026 14:31:00 GMT"), false),
            (Some("Sun, 22 Nov 2026 14:31:01 GMT"), true),
            (None, false),
        ] {
            assert_eq!(precondition_fails(&dated, "\"a\"", date), is_gone, "{date:?}");
        }
        assert!(!precondition_fails(&HeaderMap::new(), "\"a\"", None));
    }

    #[test]
    fn a_range_applies_only_to_the_same_body() {
        assert!(range_applies(&HeaderMap::new(), "\"a\"", None));
        assert!(range_applies(&headers(&header::IF_RANGE, &["\"a\""]), "\"a\"", None));
        for other in ["\"b\"", "W/\"a\"", "Sun, 22 Nov 2026 14:31:00 GMT"] {
            assert!(!range_applies(&headers(&header::IF_RANGE, &[other]), "\"a\"", None), "{other}");
        }
    }

    #[test]
    fn a_date_matches_only_if_it_is_equal() {
        let installed = http_date("2026-11-22T14:31:00Z".parse().expect("a time"));
        let installed = installed.as_deref();
        assert_eq!(installed, Some("Sun, 22 Nov 2026 14:31:00 GMT"));
        for (given, is_same) in [("Sun, 22 Nov 2026 14:31:00 GMT", true), ("Sun, 22 Nov 2026 14:31:01 GMT", false)] {
            assert_eq!(is_not_modified(&headers(&header::IF_MODIFIED_SINCE, &[given]), "\"a\"", installed), is_same);
            assert_eq!(range_applies(&headers(&header::IF_RANGE, &[given]), "\"a\"", installed), is_same);
        }
        assert!(!is_not_modified(&HeaderMap::new(), "\"a\"", None));
        let mut both = headers(&header::IF_MODIFIED_SINCE, &["Sun, 22 Nov 2026 14:31:00 GMT"]);
        both.insert(header::IF_NONE_MATCH, HeaderValue::from_static("\"b\""));
        assert!(!is_not_modified(&both, "\"a\"", installed), "the tag says more");
    }
}
