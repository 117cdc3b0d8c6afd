//! The HTTP route of each [`ApiRequest`]: `GET /v1/status?explain=true`, or `POST /v1/hold` with a JSON body.
//!
//! The path is the name of the request. Its fields are the query or the body. `docs/schemas/openapi.json` has all.

use axum::http::StatusCode;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::Deserialize as _;
use serde::de::value::{MapAccessDeserializer, MapDeserializer};
use serde::de::{Deserializer, IntoDeserializer};
use url::form_urlencoded;

use super::error::ApiRejection;
use super::messages::ApiRequest;

/// All routes of the local API, as pairs of an HTTP method and the name of an [`ApiRequest`]. Read-only requests use
/// `GET`.
pub const ROUTES: [(&str, &str); 32] = [
    ("GET", "status"),
    ("GET", "peers"),
    ("GET", "releases"),
    ("GET", "history"),
    ("GET", "events"),
    ("GET", "channels"),
    ("GET", "fleet"),
    ("GET", "tickets"),
    ("POST", "fetch"),
    ("POST", "install"),
    ("POST", "rollback"),
    ("POST", "hold"),
    ("POST", "unhold"),
    ("POST", "verify"),
    ("POST", "gc"),
    ("POST", "unban"),
    ("POST", "ticket"),
    ("POST", "token"),
    ("POST", "revoke"),
    ("POST", "guests"),
    ("POST", "trust_clock"),
    ("POST", "trust_metadata"),
    ("POST", "test_alarm"),
    ("POST", "publish"),
    ("POST", "change_channel"),
    ("POST", "retire"),
    ("POST", "apply"),
    ("POST", "forget_node"),
    ("POST", "end_turn"),
    ("POST", "change_ticket"),
    ("POST", "admit"),
    ("POST", "change_machine"),
];

/// The path prefix before the name of a request.
const PREFIX: &str = "/v1/";

/// Whether a URL path names a file of the repository. The node's HTTP server uses the same paths.
pub(super) fn is_repository_path(path: &str) -> bool {
    ["/metadata/", "/targets/", "/sealed/"].iter().any(|prefix| path.starts_with(prefix))
}

/// Characters that are percent-encoded in a URL path, because they are invalid there or would end the path.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'?').add(b'#').add(b'"').add(b'<').add(b'>');

/// The media type of a response that is streamed line by line.
pub(super) const NDJSON: &str = "application/x-ndjson";

/// The header in which root names the user who ran `sudo`. Percent-encoded.
pub(super) const USER_HEADER: &str = "updraft-user";

/// The header in which the dashboard names the user of its sign-on proxy. Percent-encoded.
pub(super) const PROXY_USER_HEADER: &str = "updraft-proxy-user";

/// Decodes a request. `target` is a path with its query.
///
/// # Errors
///
/// Status 404 for an unknown path, 405 for the wrong method, and 400 for invalid fields.
pub fn decode(method: &str, target: &str, body: &[u8]) -> Result<ApiRequest, ApiRejection> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let Some((expected, name)) = ROUTES.iter().find(|route| path.strip_prefix(PREFIX) == Some(route.1)) else {
        let names = ROUTES.map(|(_, name)| name).join(", ");
        let message = format!("the node has no {path}; after {PREFIX} it knows: {names}");
        return Err(ApiRejection::usage(StatusCode::NOT_FOUND, message));
    };
    if method != *expected {
        let message = format!("{path} is for {expected} requests, not for {method}");
        return Err(ApiRejection::usage(StatusCode::METHOD_NOT_ALLOWED, message));
    }
    let decoded = if method == "GET" {
        let fields = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
        decode_fields(name, fields).map_err(|error| error.to_string())
    } else if !query.is_empty() {
        // If it were ignored, `?dry_run=true` would delete.
        Err("the fields of a POST request belong in its body, as JSON, and not after a '?'".to_owned())
    } else {
        let mut fields = serde_json::Deserializer::from_slice(if body.is_empty() { b"{}" } else { body });
        let request = decode_fields(name, &mut fields);
        request.and_then(|request| fields.end().map(|()| request)).map_err(|error| error.to_string())
    };
    decoded.map_err(|reason| {
        ApiRejection::usage(StatusCode::BAD_REQUEST, format!("the node cannot read this {name}: {reason}"))
    })
}

/// Deserialises the request called `name` from its `fields`. Wraps them as `{name: fields}`, the form in which serde
/// reads an enum.
fn decode_fields<'de, D: Deserializer<'de>>(name: &str, fields: D) -> Result<ApiRequest, D::Error> {
    struct Fields<D>(D);
    impl<'de, D: Deserializer<'de>> IntoDeserializer<'de, D::Error> for Fields<D> {
        type Deserializer = D;

        fn into_deserializer(self) -> D {
            self.0
        }
    }
    let named = MapDeserializer::new(std::iter::once((name, Fields(fields))));
    ApiRequest::deserialize(MapAccessDeserializer::new(named))
}

/// Encodes a request as HTTP/1.0, headers included. HTTP/1.0 is used because its responses are never chunked and end
/// when the connection closes, so the client can simply read lines.
///
/// # Errors
///
/// Fails if a path in the request is not UTF-8.
pub fn encode(request: &ApiRequest) -> Result<String, serde_json::Error> {
    let named = serde_json::to_value(request)?;
    let named = named.as_object().and_then(|named| named.iter().next());
    let (name, fields) = named.expect("an enum is written as an object with one key");
    let headers = format!("HTTP/1.0\r\nHost: updraft\r\nAccept: {NDJSON}\r\n");
    if !ROUTES.contains(&("GET", name.as_str())) {
        let body = fields.to_string();
        return Ok(format!("POST {PREFIX}{name} {headers}Content-Length: {}\r\n\r\n{body}", body.len()));
    }
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (key, value) in fields.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
        query.append_pair(key, &value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    }
    Ok(format!("GET {PREFIX}{name}?{} {headers}\r\n", query.finish()))
}

/// Encodes a request for a file of the repository.
pub(super) fn encode_file(path: &str) -> String {
    format!("GET /{} HTTP/1.0\r\nHost: updraft\r\n\r\n", utf8_percent_encode(path, ESCAPED))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::PublishRequest;
    use crate::{MAX_NOTES_BYTES, MAX_REQUEST_BYTES};

    fn refusal(method: &str, target: &str, body: &str) -> (u16, String) {
        let refusal = decode(method, target, body.as_bytes()).expect_err("refused");
        (refusal.status.as_u16(), refusal.error.message)
    }

    #[test]
    fn an_invalid_request_is_rejected_with_the_reason() {
        for (method, target, body, status, part) in [
            ("GET", "/v1/satus", "", 404, "status, peers"),
            ("GET", "/v2/status", "", 404, "/v2/status"),
            ("POST", "/v1/status", "", 405, "GET"),
            ("GET", "/v1/gc", "", 405, "POST"),
            ("GET", "/v1/status?explain=yes", "", 400, "true"),
            ("GET", "/v1/status?deep=true", "", 400, "unknown field `deep`, expected `explain`"),
            ("GET", "/v1/releases?product=../etc", "", 400, "../etc"),
            ("GET", "/v1/history?limit=-1", "", 400, "invalid digit"),
            ("POST", "/v1/gc", r#"{"dry_run":true,"force":true}"#, 400, "unknown field `force`"),
            ("POST", "/v1/gc?dry_run=true", "", 400, "belong in its body"),
            ("POST", "/v1/gc", "{} {}", 400, "trailing"),
            ("POST", "/v1/rollback", r#"{"product":"editor","to":"1.0"}"#, 400, "1.0"),
            ("POST", "/v1/verify", "", 400, "missing field `product`"),
        ] {
            let (code, message) = refusal(method, target, body);
            assert_eq!(code, status, "{method} {target}: {message}");
            assert!(message.contains(part), "{method} {target}: {message}");
        }
    }

    #[test]
    fn fields_may_be_left_out() {
        assert_eq!(decode("GET", "/v1/status", b""), Ok(ApiRequest::Status { explain: false }));
        assert_eq!(decode("POST", "/v1/gc", b""), Ok(ApiRequest::Gc { dry_run: false }));
    }

    #[test]
    fn the_longest_notes_in_their_longest_encoding_fit_a_request() {
        let request = ApiRequest::Publish(Box::new(PublishRequest {
            notes: Some("\u{1}".repeat(MAX_NOTES_BYTES)),
            ..PublishRequest::new(
                "/x".repeat(2000).into(),
                "p".parse().expect("a name"),
                semver::Version::new(1, 0, 0),
                9,
            )
        }));
        let text = encode(&request).expect("serializable");
        let (_, body) = text.split_once("\r\n\r\n").expect("a body");
        assert!(body.len() <= MAX_REQUEST_BYTES);
        assert_eq!(decode("POST", "/v1/publish", body.as_bytes()), Ok(request));
    }
}
