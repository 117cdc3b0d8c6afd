//! The device API of Eclipse hawkBit (DDI): `/PRODUCT/controller/v1/DEVICE`, for swupdate and `rauc-hawkbit-updater`.
//!
//! The name of hawkBit's tenant is the product here, or `PRODUCT:CHANNEL`. A device polls for a deployment,
//! downloads the artifact and reports how its install ended. It never sends its version, so the node remembers what it
//! installed.
//!
//! Reports count against a release, and the node remembers each device. So a device needs a token with its own name, also
//! on the same machine, where other users are.

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::routing::{get, post, put};
use axum::{Extension, Router};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};
use updraft_engine::io::DeviceKey;
use updraft_protocol::digest::Digest;
use updraft_protocol::outcome::InstallOutcome;

use super::{FeedError, caller_base_url, into_offer, product_and_channel};
use crate::access::HttpCaller;
use crate::{SharedRepository, UpdateOffer, json};

/// Maximum size of a device's report, in bytes. Clients include the end of their log in a report.
const MAX_REPORT_BYTES: usize = 64 * 1024;

/// Polling interval for a device on this machine, as hours, minutes and seconds. A device begins an install only at its
/// next poll.
const LOCAL_POLL_INTERVAL: &str = "00:00:05";
/// Polling interval for a device on another machine, as hours, minutes and seconds.
const POLL_INTERVAL: &str = "00:05:00";

const DEVICE_ROUTE: &str = "/{followed}/controller/v1/{name}";

/// A device's report on a deployment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceFeedback {
    pub device: DeviceKey,
    /// The deployment that the report is about: the [`action_id`] of its release.
    pub action: u32,
    /// The progress or the result of the install.
    pub outcome: InstallOutcome,
    /// The details that the device sent.
    pub text: String,
}

/// Computes hawkBit's action id for the deployment of a release. The id has 31 bits, because clients read no more. A
/// client never installs the same id twice, so the id depends on the device's earlier `attempts` with the release.
pub fn action_id(version: &str, artifact: &Digest, attempts: usize) -> u32 {
    let again = if attempts == 0 { String::new() } else { format!(" {attempts}") };
    let [a, b, c, d, ..] = *Digest::of(format!("{version} {artifact}{again}").as_bytes()).as_bytes();
    u32::from_be_bytes([a & 0x7f, b, c, d])
}

fn action_of(offer: &UpdateOffer) -> u32 {
    action_id(&offer.version, &offer.sha256, offer.attempts)
}

pub(crate) fn routes() -> Router<SharedRepository> {
    Router::new()
        .route(DEVICE_ROUTE, get(handle))
        .route(&format!("{DEVICE_ROUTE}/configData"), put(config_data))
        .route(&format!("{DEVICE_ROUTE}/deploymentBase/{{action}}"), get(handle))
        .route(&format!("{DEVICE_ROUTE}/deploymentBase/{{action}}/feedback"), post(feedback))
        .layer(DefaultBodyLimit::max(MAX_REPORT_BYTES))
}

/// Identifies the device that sent a request. Fails unless the caller's token has the device's name and covers the
/// product.
fn authenticate(caller: &HttpCaller, product: &str, name: String) -> Result<DeviceKey, FeedError> {
    let (product, channel) = product_and_channel(product)?;
    let is_authorised =
        caller.claims.as_ref().is_some_and(|claims| claims.ticket.as_str() == name && claims.covers(&product));
    if !is_authorised {
        let reason = format!("this device needs a token with its name: make it at the seed (updraft token {name})");
        return Err(FeedError(StatusCode::UNAUTHORIZED, reason));
    }
    Ok(DeviceKey { product, channel, name })
}

/// The path parameters of a poll, or of a request for one deployment.
#[derive(Deserialize)]
struct DevicePath {
    followed: String,
    name: String,
    action: Option<u32>,
}

async fn handle(
    State(repository): State<SharedRepository>,
    Extension(caller): Extension<HttpCaller>,
    Path(DevicePath { followed, name, action: requested }): Path<DevicePath>,
    headers: HeaderMap,
) -> Result<Response, FeedError> {
    let own = utf8_percent_encode(&name, NON_ALPHANUMERIC).to_string();
    let offer = into_offer(repository.deployment(&authenticate(&caller, &followed, name)?).await)?;
    let base = caller_base_url(&*repository, &caller, &headers)?;
    if let Some(requested) = requested {
        let offer = offer.filter(|offer| action_of(offer) == requested);
        let offer = offer.ok_or_else(|| FeedError::not_found("there is no such deployment for this device"))?;
        return Ok(json(StatusCode::OK, &render(&base, &offer)));
    }
    let href =
        |offer: UpdateOffer| format!("{base}/{followed}/controller/v1/{own}/deploymentBase/{}", action_of(&offer));
    let links = offer.map_or(json!({}), |offer| json!({ "deploymentBase": { "href": href(offer) } }));
    // Everybody behind a proxy may seem to be on this machine.
    let sleep = if caller.is_local && repository.public_url().is_none() { LOCAL_POLL_INTERVAL } else { POLL_INTERVAL };
    Ok(json(StatusCode::OK, &json!({ "config": { "polling": { "sleep": sleep } }, "_links": links })))
}

fn render(base: &str, offer: &UpdateOffer) -> Value {
    let link = json!({ "href": format!("{base}{}", offer.url) });
    let artifact = json!({
        "filename": offer.url.rsplit('/').next(),
        "size": offer.length,
        "hashes": { "sha1": offer.attributes.get("sha1"), "sha256": offer.sha256 },
        // Clients that are built without TLS know only the second one.
        "_links": { "download": link, "download-http": link },
    });
    json!({
        "id": action_of(offer).to_string(),
        "deployment": {
            "download": "forced",
            "update": "forced",
            // Zephyr accepts only this part. Other clients accept any.
            "chunks": [{ "part": "bApp", "version": offer.version, "name": offer.product, "artifacts": [artifact] }],
        },
    })
}

/// Parses the install outcome from the `status` of a device's report. `None` if the report says neither that the
/// install began nor that it ended.
fn parse_outcome(status: &Value) -> Result<Option<InstallOutcome>, FeedError> {
    let execution = status["execution"].as_str();
    let finished = status["result"]["finished"].as_str();
    Ok(
        match execution.zip(finished).ok_or_else(|| FeedError::bad_request("the report has no execution or result"))? {
            ("closed", "failure") => Some(InstallOutcome::Failed),
            ("closed", _) => Some(InstallOutcome::Installed),
            ("proceeding", _) => Some(InstallOutcome::Began),
            _ => None,
        },
    )
}

/// Accepts and ignores a device's attributes: swupdate requests no update until they are accepted.
async fn config_data(
    Extension(caller): Extension<HttpCaller>,
    Path((product, name)): Path<(String, String)>,
    _: Bytes,
) -> Result<StatusCode, FeedError> {
    authenticate(&caller, &product, name).map(|_| StatusCode::OK)
}

async fn feedback(
    State(repository): State<SharedRepository>,
    Extension(caller): Extension<HttpCaller>,
    Path((product, name, action)): Path<(String, String, u32)>,
    body: Bytes,
) -> Result<StatusCode, FeedError> {
    let device = authenticate(&caller, &product, name)?;
    let report: Value = serde_json::from_slice(&body).map_err(FeedError::bad_request)?;
    let Some(outcome) = parse_outcome(&report["status"])? else { return Ok(StatusCode::OK) };
    let details = report["status"]["details"].as_array().into_iter().flatten();
    let text = details.filter_map(Value::as_str).collect::<Vec<_>>().join("; ");
    if repository.report(DeviceFeedback { device, action, outcome, text }).await {
        return Ok(StatusCode::OK);
    }
    Err(FeedError(StatusCode::SERVICE_UNAVAILABLE, "the report cannot be kept now; send it again".to_owned()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use updraft_protocol::release::ArtifactFormat;

    use super::*;

    #[test]
    fn a_deployment_names_one_file_with_its_hashes() {
        let offer = UpdateOffer {
            product: "firmware".parse().expect("a name"),
            version: "2.0.0".to_owned(),
            platform: "any".parse().expect("a name"),
            url: "/releases/firmware/2.0.0/any/update.swu".to_owned(),
            sha256: Digest::ZERO,
            length: 10,
            notes: None,
            target: "releases/firmware/2.0.0/any/update.swu".to_owned(),
            format: ArtifactFormat::File,
            attributes: BTreeMap::from([("sha1".to_owned(), "ab".to_owned())]),
            attempts: 0,
        };
        let link = json!({ "href": "http://127.0.0.1:8888/releases/firmware/2.0.0/any/update.swu" });
        let expected = json!({
            "id": "261689917",
            "deployment": {
                "download": "forced",
                "update": "forced",
                "chunks": [{ "part": "bApp", "version": "2.0.0", "name": "firmware", "artifacts": [{
                    "filename": "update.swu",
                    "size": 10,
                    "hashes": { "sha1": "ab", "sha256": "0".repeat(64) },
                    "_links": { "download": link, "download-http": link },
                }] }],
            },
        });
        assert_eq!(render("http://127.0.0.1:8888", &offer), expected);
    }

    #[test]
    fn reports_are_read_as_clients_send_them() {
        let outcome = |execution: &str, finished: &str| {
            parse_outcome(&json!({ "execution": execution, "result": { "finished": finished } })).expect("a report")
        };
        assert_eq!(outcome("proceeding", "none"), Some(InstallOutcome::Began));
        assert_eq!(outcome("closed", "success"), Some(InstallOutcome::Installed));
        assert_eq!(outcome("closed", "failure"), Some(InstallOutcome::Failed));
        assert_eq!(outcome("scheduled", "none"), None);
    }
}
