//! `/feeds/KIND/PRODUCT/...`: the offer of `/update`, in the formats of update clients that programs already have.
//!
//! Each client has a module here, which parses its request and renders its response. The release lookup is shared. A
//! product's other channels are at `PRODUCT:CHANNEL`.

mod electron;
pub mod hawkbit;
mod sparkle;
mod squirrel;
mod tauri;
mod velopack;

use std::fmt::Display;

use axum::Extension;
use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use semver::Version;
use updraft_protocol::names::{Channel, Platform, Product, normalise_platform};
use updraft_protocol::release::ArtifactFormat;

use super::access::HttpCaller;
use super::base_url::base_url;
use super::update::{MAX_CALLER_BYTES, NOT_HERE, UNKNOWN_CHANNEL, UNKNOWN_PRODUCT, query_pairs};
use super::{ServedRepository, SharedRepository, UpdateOffer, UpdateQuery, UpdateResponse, error_response, json};

/// The request handler for one kind of update client.
type FeedHandler = fn(&mut FeedRequest<'_>) -> Result<Response, FeedError>;

const FEEDS: [(&str, FeedHandler); 5] = [
    ("electron", electron::handle),
    ("sparkle", sparkle::handle),
    ("squirrel", squirrel::handle),
    ("tauri", tauri::handle),
    ("velopack", velopack::handle),
];

/// The status and the reason of a failed feed request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FeedError(StatusCode, String);

impl FeedError {
    fn bad_request(reason: impl Display) -> Self {
        Self(StatusCode::BAD_REQUEST, reason.to_string())
    }

    fn not_found(reason: impl Display) -> Self {
        Self(StatusCode::NOT_FOUND, reason.to_string())
    }
}

impl IntoResponse for FeedError {
    fn into_response(self) -> Response {
        error_response(self.0, self.1)
    }
}

/// A request from an update client.
struct FeedRequest<'a> {
    repository: &'a dyn ServedRepository,
    /// The URL at which the client reaches this server.
    base: String,
    product: Product,
    channel: Channel,
    /// The part of the URL path after `/feeds/KIND/PRODUCT/`.
    path: String,
    parameters: Vec<(String, String)>,
    headers: HeaderMap,
}

pub(super) async fn handle(
    State(repository): State<SharedRepository>,
    Extension(caller): Extension<HttpCaller>,
    Path((kind, spec, path)): Path<(String, String, String)>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Result<Response, FeedError> {
    let Some((_, feed)) = FEEDS.iter().find(|(name, _)| *name == kind) else {
        let known = FEEDS.map(|(name, _)| name).join(", ");
        return Err(FeedError::not_found(format_args!("there is no such feed; there are {known}")));
    };
    let (product, channel) = self::product_and_channel(&spec)?;
    let base = caller_base_url(&*repository, &caller, &headers)?;
    let parameters = query_pairs(&query.unwrap_or_default()).map_err(FeedError::bad_request)?;
    let mut request = FeedRequest { base, product, channel, repository: &*repository, path, parameters, headers };
    feed(&mut request)
}

/// Parses `PRODUCT` or `PRODUCT:CHANNEL`.
fn product_and_channel(text: &str) -> Result<(Product, Channel), FeedError> {
    let (product, channel) = text.split_once(':').unwrap_or((text, "stable"));
    Ok((product.parse().map_err(FeedError::bad_request)?, channel.parse().map_err(FeedError::bad_request)?))
}

/// Returns the base URL at which the caller reaches this server. Includes `/token/TOKEN` if the caller's token came in
/// the URL.
fn caller_base_url(
    repository: &dyn ServedRepository,
    caller: &HttpCaller,
    headers: &HeaderMap,
) -> Result<String, FeedError> {
    let base = base_url(repository.public_url(), headers);
    let base = base.ok_or_else(|| FeedError::bad_request("the header Host is missing or no host"))?;
    Ok(format!("{base}{}", caller.url_prefix()))
}

fn into_offer(response: UpdateResponse) -> Result<Option<UpdateOffer>, FeedError> {
    match response {
        // Only nodes unpack this format. An app would replace itself with the archive.
        UpdateResponse::Offer(UpdateOffer { product, version, format: ArtifactFormat::TarZst, .. }) => {
            Err(FeedError::not_found(format_args!(
                "{product} {version} is a directory: use its files at /sites/{product}/, or publish the installer file (if it is an archive, with --as-file)"
            )))
        }
        UpdateResponse::Offer(offer) => Ok(Some(offer)),
        UpdateResponse::NoUpdate | UpdateResponse::Newest(_) => Ok(None),
        UpdateResponse::UnknownProduct => Err(FeedError::not_found(UNKNOWN_PRODUCT)),
        UpdateResponse::UnknownChannel => Err(FeedError::not_found(UNKNOWN_CHANNEL)),
        UpdateResponse::NoBuild | UpdateResponse::NotHere => Err(FeedError::not_found(NOT_HERE)),
        UpdateResponse::OutOfDate(reason) => Err(FeedError(StatusCode::SERVICE_UNAVAILABLE, reason)),
    }
}

impl FeedRequest<'_> {
    /// Returns the first non-empty value of the query parameter `name`.
    fn parameter(&self, name: &str) -> Option<String> {
        let (_, value) = self.parameters.iter().find(|(key, value)| key == name && !value.is_empty())?;
        Some(value.clone())
    }

    /// Finds the release to offer to the caller, with an absolute download URL. `None` if there is nothing newer.
    fn find_update(
        &self,
        version: Option<Version>,
        platforms: Vec<Platform>,
        caller: Option<String>,
    ) -> Result<Option<UpdateOffer>, FeedError> {
        if caller.as_ref().is_some_and(|caller| caller.len() > MAX_CALLER_BYTES) {
            return Err(FeedError::bad_request(format_args!(
                "the caller's id is longer than {MAX_CALLER_BYTES} bytes"
            )));
        }
        let product = self.product.clone();
        let channel = self.channel.clone();
        let query = UpdateQuery::Newer { product, version, channel, platforms, caller };
        let offer = into_offer(self.repository.update(&query))?;
        Ok(offer.map(|offer| UpdateOffer { url: format!("{}{}", self.base, offer.url), ..offer }))
    }
}

fn json_response(value: &serde_json::Value) -> Response {
    json(StatusCode::OK, value)
}

fn no_update() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

/// Returns the platforms whose builds suit a client, the best first. Accepts the different names that clients use for
/// one architecture. `format` selects among several files for one platform, as in `linux-x86_64-appimage`.
fn platforms(system: &str, arch: &str, format: Option<&str>) -> Result<Vec<Platform>, FeedError> {
    let (system, arch) = normalise_platform(system, arch);
    let plain = format!("{system}-{arch}");
    let universal = (system == "macos" && arch != "universal").then(|| "macos-universal".to_owned());
    let with_format = format.map(|format| format!("{plain}-{format}"));
    let names = with_format.into_iter().chain([plain]).chain(universal);
    names.map(|name| name.parse().map_err(FeedError::bad_request)).collect()
}

#[cfg(test)]
mod tests;
