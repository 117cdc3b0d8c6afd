//! `GET /update`: the update check for apps that do not parse signed metadata themselves.
//!
//! `?product=P&version=V[&channel=C][&platform=T][&id=CALLER]`. The status is 200, with an offer, if there is something
//! newer that this caller may have; 204 if there is not; 503 if this node cannot tell or does not have it yet; 400,
//! with the reason, for bad input; 404 for an unknown product or channel. Without any parameter the response lists the
//! newest release of every product. Only releases that are complete in this node's store are offered. Unknown
//! parameters are ignored, so that an app can query an older seed; a repeated one is refused, because two readers would
//! disagree about it.

use std::collections::BTreeMap;

use axum::Extension;
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use semver::Version;
use serde::Serialize;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Platform, Product, parse_version};
use updraft_protocol::release::ArtifactFormat;
use url::form_urlencoded;

use super::access::HttpCaller;
use super::{SharedRepository, error_response, json, run_blocking};

/// Maximum size of a URL query, in bytes. Bounds the decoding work for an untrusted caller.
const MAX_QUERY_BYTES: usize = 2048;

/// Maximum size of a caller's id, in bytes. Bounds the hashing work for an untrusted caller.
pub(super) const MAX_CALLER_BYTES: usize = 128;

pub(super) const UNKNOWN_PRODUCT: &str = "there is no such product here";
pub(super) const UNKNOWN_CHANNEL: &str = "there is no such channel of this product";
pub(super) const NOT_HERE: &str = "this node has no release of the product for this platform; ask another node";

/// The parsed query of `/update`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpdateQuery {
    /// The newest release of every product.
    Newest,
    /// A release that is newer than the caller's.
    Newer {
        product: Product,
        /// The version that the caller runs. `None` for update clients that do not send it: they are offered no release
        /// that requires a minimum installed version (`min_from`).
        version: Option<Version>,
        channel: Channel,
        /// The platforms whose builds suit the caller, the best first.
        platforms: Vec<Platform>,
        /// The caller's id, which determines its rollout percentile. Without an id, a peer uses its own percentile, and
        /// a seed offers only releases that are rolled out to 100 %.
        caller: Option<String>,
    },
}

/// The repository's response to an [`UpdateQuery`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpdateResponse {
    /// A newer release that the caller may install.
    Offer(UpdateOffer),
    /// The response to [`UpdateQuery::Newest`].
    Newest(Vec<UpdateOffer>),
    /// No newer release is available to this caller.
    NoUpdate,
    /// The product has no build for this platform.
    NoBuild,
    /// No such product.
    UnknownProduct,
    /// No such channel of that product.
    UnknownChannel,
    /// A newer release exists, but this node stores no release of the product for this platform. Another node may have
    /// it.
    NotHere,
    /// A newer release may exist, but this node cannot offer it now. The string gives the reason.
    OutOfDate(String),
}

/// A release that the HTTP server offers to an app as an update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UpdateOffer {
    pub product: Product,
    pub version: String,
    pub platform: Platform,
    /// The download URL, relative to this server. The URL ends in the artifact's plain file name, because many programs
    /// name the saved file after it.
    pub url: String,
    /// SHA-256 of the artifact.
    pub sha256: Digest,
    /// Size of the artifact, in bytes.
    pub length: u64,
    /// The release notes, if the release has notes that are short enough to be included.
    pub notes: Option<String>,
    /// The target's path in the TUF repository.
    pub target: String,
    /// The format of the artifact.
    #[serde(skip)]
    pub format: ArtifactFormat,
    /// Attributes that the publisher set on the release for third-party update clients.
    #[serde(skip)]
    pub attributes: BTreeMap<String, String>,
    /// The number of times that a hawkBit device has installed the release before.
    #[serde(skip)]
    pub attempts: usize,
}

impl UpdateQuery {
    /// Reads the part of a URL after `?`.
    ///
    /// # Errors
    ///
    /// If the query is too long, or if a parameter is missing, empty, repeated or invalid. The text is for the caller.
    pub fn parse(query: &str) -> Result<Self, String> {
        let [product, version, channel, platform, caller] =
            parameters(query, ["product", "version", "channel", "platform", "id"])?;
        let (product, version) = match (product, version) {
            (None, None) if channel.is_none() && platform.is_none() && caller.is_none() => {
                return Ok(Self::Newest);
            }
            (Some(product), Some(version)) => (product, version),
            (None, _) => return Err(missing("product")),
            (Some(_), None) => return Err(missing("version")),
        };
        if caller.as_ref().is_some_and(|caller| caller.len() > MAX_CALLER_BYTES) {
            return Err(format!("id is longer than {MAX_CALLER_BYTES} bytes"));
        }
        let product = product.parse().map_err(message)?;
        let version = Some(parse_version(&version).map_err(message)?);
        let channel = channel.map_or_else(|| Ok(Channel::stable()), |text| text.parse().map_err(message))?;
        let platforms = vec![platform.map_or_else(|| Ok(Platform::any()), |text| text.parse().map_err(message))?];
        Ok(Self::Newer { product, version, channel, platforms, caller })
    }
}

fn missing(name: &str) -> String {
    format!("{name} is missing; ask for /update?product=P&version=V, or for /update alone")
}

fn message(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// Returns the percent-decoded value of each of `names` in a URL query. Fails if one of them is empty or repeated.
fn parameters<const N: usize>(query: &str, names: [&str; N]) -> Result<[Option<String>; N], String> {
    let mut values = [const { None }; N];
    for (name, value) in query_pairs(query)? {
        let Some(index) = names.iter().position(|known| *known == name) else { continue };
        if value.is_empty() {
            return Err(format!("{name} is empty"));
        }
        if values[index].replace(value).is_some() {
            return Err(format!("{name} is given twice"));
        }
    }
    Ok(values)
}

/// Splits a URL query into percent-decoded names and values. A `+` is not decoded as a space: it separates a version's
/// build metadata, and no value may hold a space.
pub(super) fn query_pairs(query: &str) -> Result<Vec<(String, String)>, String> {
    if query.len() > MAX_QUERY_BYTES {
        return Err(format!("the query is longer than {MAX_QUERY_BYTES} bytes"));
    }
    Ok(form_urlencoded::parse(query.replace('+', "%2B").as_bytes()).into_owned().collect())
}

pub(super) async fn handle(
    State(repository): State<SharedRepository>,
    Extension(caller): Extension<HttpCaller>,
    RawQuery(query): RawQuery,
) -> Response {
    let query = match UpdateQuery::parse(query.as_deref().unwrap_or_default()) {
        Ok(query) => query,
        Err(reason) => return error_response(StatusCode::BAD_REQUEST, reason),
    };
    // A list of all products takes long where there are many.
    let is_slow = query == UpdateQuery::Newest;
    let lookup = move || respond(repository.update(&query), &caller.url_prefix());
    if is_slow { run_blocking(lookup).await } else { lookup() }
}

/// Renders a response. `prefix` precedes the path in URLs for this caller.
fn respond(response: UpdateResponse, prefix: &str) -> Response {
    #[derive(Serialize)]
    struct NewestReleases {
        releases: Vec<UpdateOffer>,
    }
    let prefixed = |offer: UpdateOffer| UpdateOffer { url: format!("{prefix}{}", offer.url), ..offer };
    match response {
        UpdateResponse::Offer(offer) => json(StatusCode::OK, &prefixed(offer)),
        UpdateResponse::Newest(releases) => {
            json(StatusCode::OK, &NewestReleases { releases: releases.into_iter().map(prefixed).collect() })
        }
        UpdateResponse::NoUpdate | UpdateResponse::NoBuild => StatusCode::NO_CONTENT.into_response(),
        UpdateResponse::UnknownProduct => error_response(StatusCode::NOT_FOUND, UNKNOWN_PRODUCT),
        UpdateResponse::UnknownChannel => error_response(StatusCode::NOT_FOUND, UNKNOWN_CHANNEL),
        UpdateResponse::NotHere => error_response(StatusCode::NOT_FOUND, NOT_HERE),
        UpdateResponse::OutOfDate(reason) => error_response(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn newer(query: &str) -> (Product, Version, Channel, Platform, Option<String>) {
        match UpdateQuery::parse(query).expect("valid") {
            UpdateQuery::Newer { product, version, channel, mut platforms, caller } => {
                let platform = platforms.pop().expect("one platform");
                (product, version.expect("a version"), channel, platform, caller)
            }
            UpdateQuery::Newest => panic!("asks for one product"),
        }
    }

    #[test]
    fn channel_platform_and_id_have_defaults() {
        let (product, version, channel, platform, caller) = newer("product=editor&version=1.0.0");
        assert_eq!((product.as_str(), version), ("editor", Version::new(1, 0, 0)));
        assert_eq!((channel, platform, caller), (Channel::stable(), Platform::any(), None));
    }

    #[test]
    fn every_parameter_is_read_and_decoded_once() {
        let (_, version, channel, platform, caller) =
            newer("id=host%2525&platform=linux-x86_64&channel=beta&version=1.0.0-rc.1%2Bb7&product=editor&&nonce=1");
        assert_eq!(version.to_string(), "1.0.0-rc.1+b7");
        assert_eq!((channel.as_str(), platform.as_str(), caller.as_deref()), ("beta", "linux-x86_64", Some("host%25")));
        assert_eq!(newer("product=a&version=1.0.0+b7").1.build.as_str(), "b7");
    }

    #[test]
    fn a_node_that_may_be_out_of_date_responds_with_retry_after() {
        let response = respond(UpdateResponse::OutOfDate("it is old".to_owned()), "");
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(response.headers().contains_key("retry-after"));
    }

    #[test]
    fn an_empty_query_means_all_products() {
        assert_eq!(UpdateQuery::parse(""), Ok(UpdateQuery::Newest));
        assert_eq!(UpdateQuery::parse("cache=123"), Ok(UpdateQuery::Newest));
    }

    #[test]
    fn bad_input_is_refused_with_the_reason() {
        for (query, part) in [
            ("product=editor", "version is missing"),
            ("version=1.0.0", "product is missing"),
            ("channel=beta", "product is missing"),
            ("product=editor&version=1.0", "semantic version"),
            ("product=editor&version=v1.0.0", "semantic version"),
            ("product=../etc&version=1.0.0", "only a-z"),
            ("product=editor&version=1.0.0&channel=A", "channel 'A'"),
            ("product=editor&version=1.0.0&platform=", "platform is empty"),
            ("product=a&product=b&version=1.0.0", "product is given twice"),
            ("product=%ff&version=1.0.0", "only a-z"),
        ] {
            let reason = UpdateQuery::parse(query).expect_err(query);
            assert!(reason.contains(part), "{query}: {reason}");
        }
        let long = format!("product=a&version=1.0.0&id={}", "x".repeat(129));
        assert!(UpdateQuery::parse(&long).is_err());
        assert!(UpdateQuery::parse(&"x=1&".repeat(1000)).is_err());
    }
}
