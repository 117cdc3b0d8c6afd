//! The base URL of this server, for clients that need absolute URLs.

use axum::http::{HeaderMap, header};
use url::Url;

/// The loopback host names, as they appear in a `Host` header.
const LOCAL_HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// Whether the `Host` header is a loopback name. Defends against DNS rebinding, in which a web page makes its own
/// domain resolve to this machine.
pub fn has_local_host(headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    let name = host.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(host, |(name, _)| name);
    LOCAL_HOSTS.iter().any(|local| local.eq_ignore_ascii_case(name))
}

/// Returns the URL of this server without a trailing slash: `configured` if it is set, else the URL from the request's
/// `Host` or `X-Forwarded-*` headers. `None` if the headers have no valid host. Forged headers harm only their sender,
/// because responses that contain the URL are never cached.
pub(super) fn base_url(configured: Option<&str>, headers: &HeaderMap) -> Option<String> {
    if let Some(url) = configured {
        return Some(url.to_owned());
    }
    let first = |name: &str| Some(headers.get(name)?.to_str().ok()?.split(',').next()?.trim());
    let host = first("x-forwarded-host").or_else(|| first(header::HOST.as_str()))?;
    let is_host = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '[' | ']');
    let is_secure = first("x-forwarded-proto").is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"));
    let url = format!("{}://{host}", if is_secure { "https" } else { "http" });
    (host.chars().all(is_host) && Url::parse(&url).is_ok()).then_some(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(headers: &[(&'static str, &'static str)]) -> Option<String> {
        let headers = headers
            .iter()
            .map(|(name, value)| (header::HeaderName::from_static(name), header::HeaderValue::from_static(value)));
        base_url(None, &headers.collect())
    }

    #[test]
    fn forwarded_headers_give_the_base_url() {
        let direct = ("host", "127.0.0.1:8888");
        assert_eq!(of(&[direct]).as_deref(), Some("http://127.0.0.1:8888"));
        assert_eq!(of(&[("host", "[::1]:8888")]).as_deref(), Some("http://[::1]:8888"));
        let forwarded = [direct, ("x-forwarded-proto", "https"), ("x-forwarded-host", "updates.example.org, inner")];
        assert_eq!(of(&forwarded).as_deref(), Some("https://updates.example.org"));
        assert_eq!(of(&forwarded[..2]).as_deref(), Some("https://127.0.0.1:8888"));
        assert_eq!(base_url(Some("https://a.example/b"), &HeaderMap::new()).as_deref(), Some("https://a.example/b"));
    }

    #[test]
    fn an_invalid_host_gives_no_url() {
        for host in ["", "a b", "a/b", "a\"b", "me@host", "<x>", "[::1", "::1", "host:port"] {
            assert_eq!(of(&[("host", host)]), None, "{host}");
        }
        assert_eq!(of(&[]), None);
    }
}
