//! Tauri 2: `/feeds/tauri/PRODUCT/{{target}}/{{arch}}/{{current_version}}?bundle={{bundle_type}}`.
//!
//! The app compares versions itself and checks its own minisign signature. After any status but 200 and 204 it tries
//! its next endpoint.

use axum::response::Response;
use serde_json::{Value, json};
use updraft_protocol::names::parse_version;

use super::{FeedError, FeedRequest, UpdateOffer, json_response, no_update, platforms};

pub(super) fn handle(request: &mut FeedRequest<'_>) -> Result<Response, FeedError> {
    let mut parts = request.path.split('/');
    let (Some(system), Some(arch), Some(version), None) = (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(FeedError::not_found(
            "the endpoint must end in /{{target}}/{{arch}}/{{current_version}}?bundle={{bundle_type}}",
        ));
    };
    let version = parse_version(version).map_err(FeedError::bad_request)?;
    let bundle = request.parameter("bundle").filter(|bundle| bundle != "unknown");
    let platforms = platforms(system, arch, bundle.as_deref())?;
    match request.find_update(Some(version), platforms, request.parameter("id"))? {
        Some(offer) => Ok(json_response(&render(&offer)?)),
        None => Ok(no_update()),
    }
}

pub(super) fn render(offer: &UpdateOffer) -> Result<Value, FeedError> {
    let signature = offer.attributes.get("tauri.signature").ok_or_else(|| {
        let file = offer.url.rsplit('/').next().unwrap_or_default();
        FeedError::not_found(format_args!("{} has no signature for Tauri: publish it beside {file}.sig", offer.version))
    })?;
    let mut body = json!({ "version": offer.version, "url": offer.url, "signature": signature });
    if let Some(notes) = &offer.notes {
        body["notes"] = notes.as_str().into();
    }
    Ok(body)
}
