//! Squirrel.Mac, which is Electron's own updater on macOS: `/feeds/squirrel/PRODUCT/darwin-arm64/VERSION`.
//!
//! `update-electron-app` requests such URLs by itself. The app installs whatever it is offered.

use axum::response::Response;
use serde_json::{Value, json};
use updraft_protocol::names::parse_version;

use super::{FeedError, FeedRequest, UpdateOffer, json_response, no_update, platforms};

pub(super) fn handle(request: &mut FeedRequest<'_>) -> Result<Response, FeedError> {
    let parts = request.path.split_once('/').filter(|(_, version)| !version.contains('/'));
    let Some(((system, arch), version)) = parts.and_then(|(on, version)| Some((on.split_once('-')?, version))) else {
        return Err(FeedError::not_found(
            "the feed's URL must end in /PLATFORM-ARCH/VERSION, such as /darwin-arm64/1.0.0",
        ));
    };
    let version = parse_version(version).map_err(FeedError::bad_request)?;
    match request.find_update(Some(version), platforms(system, arch, None)?, request.parameter("id"))? {
        Some(offer) => Ok(json_response(&render(&offer))),
        None => Ok(no_update()),
    }
}

pub(super) fn render(offer: &UpdateOffer) -> Value {
    json!({ "url": offer.url, "name": offer.version, "notes": offer.notes.as_deref().unwrap_or_default() })
}
