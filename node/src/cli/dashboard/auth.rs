//! Authentication for the dashboard: only browsers of the user who started it get access.
//!
//! The terminal shows a one-time code. The page exchanges it for a session key, which every request must carry.
//! Browsers keep that key to one port. A cookie would go to all ports of this machine, including another user's server.

use std::collections::VecDeque;
use std::sync::Mutex;

use axum::http::{HeaderMap, Method, header};
use data_encoding::HEXLOWER;
use tokio::sync::watch;
use updraft_gateway::has_local_host;
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;

use super::proxy::SignOnProxy;

/// Maximum number of logged-in browsers. A new login evicts the oldest.
const MAX_SESSIONS: usize = 16;

/// The header that carries a browser's session key.
const KEY_HEADER: &str = "x-updraft-key";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AuthFailure {
    /// The `Host` header does not name this machine or its proxy, as in a DNS rebinding attack.
    WrongHost,
    /// Another web page sent the request (cross-site request forgery).
    CrossSite,
    /// The browser has no valid code or session key.
    Unauthenticated,
    /// The sign-on proxy has not named exactly one user.
    NoProxyUser,
}

pub(super) struct DashboardAuth {
    /// The current one-time login code.
    code: watch::Sender<String>,
    /// Hashes of the session keys, so that the timing of a comparison reveals nothing.
    keys: Mutex<VecDeque<Digest>>,
}

fn random_secret() -> Result<String, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(HEXLOWER.encode(&bytes))
}

impl DashboardAuth {
    pub(super) fn new() -> Result<Self, getrandom::Error> {
        Ok(Self { code: watch::Sender::new(random_secret()?), keys: Mutex::default() })
    }

    /// Subscribes to the current login code.
    pub(super) fn codes(&self) -> watch::Receiver<String> {
        self.code.subscribe()
    }

    /// Checks the host and origin of a request. Every request must pass. Behind a `proxy`, only this stops
    /// other sites: browsers send the proxy's cookie by themselves.
    pub(super) fn check_origin(
        method: &Method,
        path: &str,
        headers: &HeaderMap,
        proxy: Option<&SignOnProxy>,
    ) -> Result<(), AuthFailure> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let host = text(header::HOST.as_str()).unwrap_or_default();
        let own_origin = match proxy.map(SignOnProxy::host_and_origin) {
            Some((public, origin)) if host.eq_ignore_ascii_case(public) => origin.to_owned(),
            None if has_local_host(headers) => format!("http://{host}"),
            _ => return Err(AuthFailure::WrongHost),
        };
        // Any site, such as a chat, may link to the page itself: its files hold no data.
        let is_link = method == Method::GET && path == "/" && text("sec-fetch-dest") == Some("document");
        let is_same_site = text("sec-fetch-site").is_none_or(|site| matches!(site, "same-origin" | "none"));
        let origin = text(header::ORIGIN.as_str());
        let is_same_origin = origin.map_or(method == Method::GET, |origin| origin == own_origin);
        if (is_same_site && is_same_origin) || is_link { Ok(()) } else { Err(AuthFailure::CrossSite) }
    }

    /// Checks that the request carries a valid session key.
    pub(super) fn check_key(&self, headers: &HeaderMap) -> Result<(), AuthFailure> {
        let key = headers.get(KEY_HEADER).map(|key| Digest::of(key.as_bytes()));
        if key.is_some_and(|key| lock(&self.keys).contains(&key)) { Ok(()) } else { Err(AuthFailure::Unauthenticated) }
    }

    /// Exchanges the login code for a session key, and generates the next code.
    pub(super) fn exchange(&self, code: &str) -> Result<String, AuthFailure> {
        let [next, key] =
            [random_secret(), random_secret()].map(|secret| secret.map_err(|_| AuthFailure::Unauthenticated));
        let next = next?;
        let key = key?;
        let is_valid = self.code.send_if_modified(|current| {
            let is_valid = Digest::of(code.as_bytes()) == Digest::of(current.as_bytes());
            if is_valid {
                *current = next;
            }
            is_valid
        });
        if !is_valid {
            return Err(AuthFailure::Unauthenticated);
        }
        let mut keys = lock(&self.keys);
        keys.truncate(MAX_SESSIONS - 1);
        keys.push_front(Digest::of(key.as_bytes()));
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pair = |(name, value): &(&'static str, &str)| (name.parse().expect("a name"), value.parse().expect("text"));
        pairs.iter().map(pair).collect::<HeaderMap>()
    }

    #[test]
    fn other_hosts_and_origins_are_rejected() {
        let ok = Ok(());
        let cross = Err(AuthFailure::CrossSite);
        let site = |site| [("host", "127.0.0.1:1"), ("sec-fetch-site", site)];
        for (method, path, pairs, expected) in [
            ("GET", "/v1/fleet", &[("host", "127.0.0.1:4890")][..], ok),
            ("GET", "/v1/fleet", &[("host", "localhost")], ok),
            ("GET", "/v1/fleet", &[("host", "[::1]:4890")], ok),
            ("GET", "/v1/fleet", &[("host", "[::1]")], ok),
            ("GET", "/", &[("host", "evil.example:4890")], Err(AuthFailure::WrongHost)),
            ("GET", "/", &[("host", "127.0.0.1.evil.example")], Err(AuthFailure::WrongHost)),
            ("GET", "/", &[("host", "127.0.0.1:4890.evil.example")], Err(AuthFailure::WrongHost)),
            ("GET", "/", &[], Err(AuthFailure::WrongHost)),
            ("GET", "/v1/fleet", &site("same-origin"), ok),
            ("GET", "/v1/fleet", &site("none"), ok),
            ("GET", "/v1/fleet", &site("cross-site"), cross),
            // Another port of this machine, perhaps of another user.
            ("GET", "/v1/fleet", &site("same-site"), cross),
            (
                "GET",
                "/",
                &[("host", "localhost"), ("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "document")],
                ok,
            ),
            (
                "GET",
                "/",
                &[("host", "localhost"), ("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "iframe")],
                cross,
            ),
            ("POST", "/v1/change_channel", &[("host", "localhost:1"), ("origin", "http://localhost:1")], ok),
            ("POST", "/v1/change_channel", &[("host", "localhost:1"), ("origin", "http://localhost:2")], cross),
            ("POST", "/v1/change_channel", &[("host", "localhost:1")], cross),
        ] {
            let method: Method = method.parse().expect("a method");
            assert_eq!(
                DashboardAuth::check_origin(&method, path, &headers(pairs), None),
                expected,
                "{method} {path} {pairs:?}"
            );
        }
    }

    #[test]
    fn a_code_works_once_and_gives_a_key() {
        let access = DashboardAuth::new().expect("random numbers");
        let code = access.codes().borrow().clone();
        assert_eq!(access.exchange(""), Err(AuthFailure::Unauthenticated));
        let key = access.exchange(&code).expect("the code is right");
        assert_eq!(access.exchange(&code), Err(AuthFailure::Unauthenticated), "the code was used");
        assert_ne!(*access.codes().borrow(), code);
        assert_eq!(access.check_key(&headers(&[(KEY_HEADER, &key)])), Ok(()));
        for pairs in [&[(KEY_HEADER, "x")][..], &[(KEY_HEADER, code.as_str())], &[]] {
            assert_eq!(access.check_key(&headers(pairs)), Err(AuthFailure::Unauthenticated), "{pairs:?}");
        }
    }

    #[test]
    fn old_sessions_are_evicted() {
        let access = DashboardAuth::new().expect("random numbers");
        let login = || {
            let code = access.codes().borrow().clone();
            access.exchange(&code).expect("the code is right")
        };
        let known = |key: &String| access.check_key(&headers(&[(KEY_HEADER, key)])).is_ok();
        let first = login();
        let last: Vec<String> = (0..MAX_SESSIONS).map(|_| login()).collect();
        assert!(!known(&first) && last.iter().all(known));
    }
}
