//! Access control: one middleware in front of all routes.
//!
//! Programs of this machine get `/update`, which says no more than the public metadata, and with `trust_loopback`
//! everything. Guests, if they are admitted, get all but metrics. Other callers send a token: in a header, as a
//! password, or at the start of the path, because only the URL can be changed in an app that is already installed.

use std::net::IpAddr;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, Version, header};
use axum::middleware::Next;
use axum::response::Response;
use data_encoding::BASE64;
use percent_encoding::percent_decode_str;
use updraft_protocol::members::{Signed, TicketClaims};
use updraft_protocol::names::Product;

use super::base_url::has_local_host;
use super::{ClientAddr, ServedRepository, SharedRepository, UpdateQuery, error_response, files, registry};

/// Headers that proxies add.
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// The `WWW-Authenticate` challenge. apt, Docker and curl send a password only after they have received a challenge.
const BASIC_CHALLENGE: &str = "Basic realm=\"updraft\"";

const NEEDS_TOKEN: &str = "this needs a valid token: make one at the seed (updraft token NAME), and send it as the password or in the URL (/token/TOKEN/...)";

/// The sender of an HTTP request, with its credentials. The default value is an anonymous caller.
#[derive(Debug, Clone, Default)]
pub(super) struct HttpCaller {
    /// Whether the caller seems to be a program on this machine. It may be any user, or anybody behind a TCP proxy.
    pub(super) is_local: bool,
    /// Whether the caller counts as a guest. Every caller does if the repository admits guests.
    is_guest: bool,
    /// The claims of the caller's token.
    pub(super) claims: Option<TicketClaims>,
    /// The token, if it came in the URL.
    path_token: Option<Signed>,
}

impl HttpCaller {
    fn identify(repository: &dyn ServedRepository, ip: IpAddr, request: &Request, path_token: Option<Signed>) -> Self {
        let token = path_token.clone().or_else(|| header_token(request.headers()));
        let claims = token.and_then(|token| repository.token_claims(&token));
        Self {
            is_local: ip.is_loopback() && !is_proxied(request),
            is_guest: repository.admits_guests()
                || product_of(request.uri()).is_some_and(|product| repository.is_guest_product(&product)),
            path_token: if claims.is_some() { path_token } else { None },
            claims,
        }
    }

    /// Returns the prefix for URLs in responses to this caller: `/token/TOKEN` if the request had its token in the URL,
    /// otherwise an empty string. The prefix lets callers that cannot send the token in a header follow those URLs.
    pub(super) fn url_prefix(&self) -> String {
        self.path_token.as_ref().map(|token| format!("/token/{token}")).unwrap_or_default()
    }

    /// Returns the HTTP status and the reason if this caller may not access `uri`. `None` if access is allowed.
    fn denial(&self, uri: &Uri, trusts_loopback: bool) -> Option<(StatusCode, String)> {
        // Fleet metrics are not for guests.
        let is_for_guests = uri.path() != "/metrics";
        let is_for_loopback = trusts_loopback || uri.path() == "/update";
        if (self.is_local && is_for_loopback) || (self.is_guest && is_for_guests) || is_public_path(uri.path()) {
            return None;
        }
        let Some(claims) = &self.claims else { return Some((StatusCode::UNAUTHORIZED, NEEDS_TOKEN.to_owned())) };
        let is_covered = || product_of(uri).is_some_and(|product| claims.covers(&product));
        if claims.products.is_empty() || uri.path() == "/v2/" || is_covered() {
            return None;
        }
        let products: Vec<&str> = claims.products.iter().map(Product::as_str).collect();
        Some((StatusCode::FORBIDDEN, format!("this token is only for {}", products.join(", "))))
    }
}

/// Whether everybody may read a URL path. Mirrors serve the same content, which reveals names, versions, sizes and
/// release notes.
fn is_public_path(path: &str) -> bool {
    let prefixes = ["/metadata/", "/targets/channels/", "/sealed/", "/members/"];
    path == "/healthz" || prefixes.iter().any(|prefix| path.starts_with(prefix))
}

/// Whether a request came through a reverse proxy. nginx adds no header unless it is configured to. Before 1.29.7 it is
/// recognised by its use of HTTP/1.0. Later versions look like a program on this machine, so the operator has to
/// configure one of `PROXY_HEADERS`.
fn is_proxied(request: &Request) -> bool {
    let headers = request.headers();
    request.version() < Version::HTTP_11
        || !has_local_host(headers)
        || PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

/// Returns the product that a request is for. If that is `None`, a token that is limited to some products is denied.
fn product_of(uri: &Uri) -> Option<Product> {
    if uri.path() == "/update" {
        return match UpdateQuery::parse(uri.query()?).ok()? {
            UpdateQuery::Newer { product, .. } => Some(product),
            UpdateQuery::Newest => None,
        };
    }
    let path = percent_decode_str(uri.path()).decode_utf8().ok()?;
    let mut parts = path.split('/').skip(1);
    let route = parts.next()?;
    let next = parts.next()?;
    let product_spec = match route {
        "releases" | "sites" | "v2" => next,
        "targets" | "feeds" => parts.next()?,
        product if next == "controller" => product,
        _ => return None,
    };
    product_spec.split(':').next()?.parse().ok()
}

/// The token in the header `Authorization`.
fn header_token(headers: &HeaderMap) -> Option<Signed> {
    let (kind, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    match kind.to_ascii_lowercase().as_str() {
        "bearer" | "gatewaytoken" | "targettoken" => value.parse().ok(),
        "basic" => {
            let user = String::from_utf8(BASE64.decode(value.trim().as_bytes()).ok()?).ok()?;
            user.split_once(':')?.1.parse().ok()
        }
        _ => None,
    }
}

/// A copy of `uri` with another path.
fn with_path(uri: &Uri, path: &str) -> Option<Uri> {
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    format!("{path}{query}").parse().ok()
}

/// Removes empty and `.` segments from a path. apt writes `./`, and two slashes appear where a client or a proxy
/// appended a path to a URL with a trailing slash.
fn normalise_path(uri: &mut Uri) {
    let is_redundant = |part: &str| matches!(part, "" | ".");
    let parts: Vec<&str> = uri.path().split('/').filter(|part| !is_redundant(part)).collect();
    let is_directory = !parts.is_empty() && uri.path().rsplit('/').next().is_some_and(is_redundant);
    let path = format!("/{}{}", parts.join("/"), if is_directory { "/" } else { "" });
    if let Some(cleaned) = with_path(uri, &path) {
        *uri = cleaned;
    }
}

/// Removes the prefix `/token/TOKEN` from the path of `uri`, and returns the token if it can be parsed.
fn take_token(uri: &mut Uri) -> Option<Signed> {
    let (token, path) = uri.path().strip_prefix("/token/")?.split_once('/')?;
    let token = token.parse().ok();
    let rest = with_path(uri, &format!("/{path}"))?;
    *uri = rest;
    token
}

/// The middleware that passes a request to its route, or denies it.
pub(super) async fn authorise(
    State(repository): State<SharedRepository>,
    Extension(ClientAddr(client)): Extension<ClientAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    normalise_path(request.uri_mut());
    let path_token = take_token(request.uri_mut());
    let caller = HttpCaller::identify(&*repository, client, &request, path_token);
    let is_public = caller.is_guest || is_public_path(request.uri().path());
    let denial = caller.denial(request.uri(), repository.trusts_loopback());
    let mut response = match denial {
        Some((status, reason)) if request.uri().path().starts_with("/v2/") => registry::denied(status, &reason),
        Some((status, reason)) => error_response(status, reason),
        None => {
            request.extensions_mut().insert(caller);
            next.run(request).await
        }
    };
    let status = response.status();
    let headers = response.headers_mut();
    if status == StatusCode::UNAUTHORIZED {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(BASIC_CHALLENGE));
    }
    // A shared cache would serve the response to others without a token.
    if !is_public && headers.get(header::CACHE_CONTROL).is_some_and(|value| value == files::IMMUTABLE) {
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(files::IMMUTABLE_PRIVATE));
    }
    // A page of a site may link to others, which must not learn the token in its URL.
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    // Without this header, caches and clients keep even "no update" and redirects for as long as they like.
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uri(path: &str) -> Uri {
        path.parse().expect("a URI")
    }

    #[test]
    fn a_token_leaves_the_path_and_nothing_else_changes() {
        let split = |path: &str| {
            let mut uri = uri(path);
            let token = take_token(&mut uri);
            (token.map(|token| token.to_string()), uri.to_string())
        };
        let token = Some("e30.AA".to_owned());
        assert_eq!(split("/token/e30.AA/sites/a/b%20c/?d=e"), (token.clone(), "/sites/a/b%20c/?d=e".to_owned()));
        assert_eq!(split("/token/e30.AA/"), (token, "/".to_owned()));
        assert_eq!(split("/token/nonsense/update"), (None, "/update".to_owned()));
        assert_eq!(split("/sites/token/e30.AA/"), (None, "/sites/token/e30.AA/".to_owned()));
    }

    #[test]
    fn redundant_path_segments_are_removed() {
        for (path, expected) in [
            ("//device/controller/v1/one", "/device/controller/v1/one"),
            ("/sites/flat/.//Packages?a=//b", "/sites/flat/Packages?a=//b"),
            ("/sites/flat//", "/sites/flat/"),
            ("/sites/flat/.", "/sites/flat/"),
            ("/sites/a/../b%2F%2Fc", "/sites/a/../b%2F%2Fc"),
            ("//", "/"),
            ("http://node:8888/update", "/update"),
        ] {
            let mut uri = uri(path);
            normalise_path(&mut uri);
            assert_eq!(uri.to_string(), expected, "{path}");
        }
    }

    #[test]
    fn a_token_is_found_in_the_header_of_each_kind_of_client() {
        let password = format!("Basic {}", BASE64.encode(b"anybody:e30.AA"));
        for value in ["Bearer e30.AA", "bearer e30.AA", "GatewayToken e30.AA", "TargetToken e30.AA", &password] {
            let headers = [(header::AUTHORIZATION, HeaderValue::from_str(value).expect("valid"))];
            let token = header_token(&headers.into_iter().collect());
            assert_eq!(token.map(|token| token.to_string()).as_deref(), Some("e30.AA"), "{value}");
        }
    }

    #[test]
    fn the_product_is_found_in_every_route() {
        for path in [
            "/update?product=editor&version=1.0.0",
            "/targets/releases/editor/1.0.0/any/hash.name",
            "/releases/%65ditor/1.0.0/any/name",
            "/feeds/tauri/editor:beta/linux/x86_64/1.0.0",
            "/editor/controller/v1/device",
            "/sites/editor/other",
            "/v2/editor/other/tags/list",
        ] {
            assert_eq!(product_of(&uri(path)).as_ref().map(Product::as_str), Some("editor"), "{path}");
        }
        for path in
            ["/update", "/", "/v2/", "/editor", "/targets/editor", "/targets/releases%2Fother%2F1.0.0/editor/name"]
        {
            assert_ne!(product_of(&uri(path)).as_ref().map(Product::as_str), Some("editor"), "{path}");
        }
    }

    #[test]
    fn only_mirrored_paths_are_public() {
        for path in ["/metadata/1.root.json", "/sealed/releases/a/b", "/targets/channels/a/b.json", "/healthz"] {
            assert!(is_public_path(path), "{path}");
        }
        for path in ["/targets/releases/a/b", "/releases/a", "/metrics", "/healthz/", "/update"] {
            assert!(!is_public_path(path), "{path}");
        }
    }
}
