//! Velopack: `/feeds/velopack/PRODUCT/releases.CHANNEL.json`, and the package beside it.
//!
//! Velopack's channels name the system, and may name the architecture or one of our channels: `win`, `linux-arm64`,
//! `osx-beta`.

use axum::response::{IntoResponse as _, Redirect, Response};
use serde_json::{Value, json};
use updraft_protocol::names::{Channel, Platform, parse_version};

use super::{FeedError, FeedRequest, UpdateOffer, json_response, platforms};

/// Names of architectures in Velopack's channels.
const ARCHITECTURES: [&str; 3] = ["x64", "arm64", "x86"];

pub(super) fn handle(request: &mut FeedRequest<'_>) -> Result<Response, FeedError> {
    let name = request.path.as_str();
    let Some(channel) = name.strip_prefix("releases.").and_then(|rest| rest.strip_suffix(".json")) else {
        let url = request.repository.artifact_url(&request.product, name);
        let url = url.ok_or_else(|| FeedError::not_found("there is no such package here"))?;
        return Ok(Redirect::temporary(&format!("{}{url}", request.base)).into_response());
    };
    let (channel, platforms) = parse_channel(channel)?;
    request.channel = channel.unwrap_or_else(|| request.channel.clone());
    let version = request.parameter("localVersion").map(|version| parse_version(&version)).transpose();
    let offer =
        request.find_update(version.map_err(FeedError::bad_request)?, platforms, request.parameter("stagingId"))?;
    let package = request.parameter("id").unwrap_or_else(|| request.product.to_string());
    Ok(json_response(&render(offer.as_ref(), &package)))
}

pub(super) fn parse_channel(channel: &str) -> Result<(Option<Channel>, Vec<Platform>), FeedError> {
    let mut parts = channel.splitn(2, '-');
    let system = parts.next().filter(|system| ["win", "linux", "osx"].contains(system)).ok_or_else(|| {
        FeedError::not_found("the channel must begin with win, linux or osx: vpk pack --channel linux-beta")
    })?;
    let rest = parts.next().unwrap_or("x64");
    let (arch, channel) = match rest.split_once('-') {
        Some((arch, channel)) if ARCHITECTURES.contains(&arch) => (arch, Some(channel)),
        None if ARCHITECTURES.contains(&rest) => (rest, None),
        _ => ("x64", Some(rest)),
    };
    let channel = channel.map(str::parse).transpose().map_err(FeedError::bad_request)?;
    Ok((channel, platforms(system, arch, Some("nupkg"))?))
}

pub(super) fn render(offer: Option<&UpdateOffer>, package: &str) -> Value {
    let assets = offer.map(|offer| {
        json!({
            "PackageId": package,
            "Version": offer.version,
            "Type": "Full",
            "FileName": offer.url.rsplit('/').next(),
            "SHA1": offer.attributes.get("sha1").map(|hash| hash.to_uppercase()).unwrap_or_default(),
            "SHA256": offer.sha256.to_string().to_uppercase(),
            "Size": offer.length,
            "NotesMarkdown": offer.notes.as_deref().unwrap_or_default(),
        })
    });
    json!({ "Assets": assets.into_iter().collect::<Vec<_>>() })
}
