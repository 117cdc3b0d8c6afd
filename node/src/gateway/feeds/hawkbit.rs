//! The device API of Eclipse hawkBit (DDI): `/PRODUCT/controller/v1/DEVICE`, for swupdate and `rauc-hawkbit-updater`.
//!
//! The name of hawkBit's tenant is the product here, or `PRODUCT:CHANNEL`. A device asks for work, downloads the
//! artifact and says how its install ended. It never says which version it has, so the node remembers what it installed.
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
use updraft_protocol::digest::Digest;
use updraft_protocol::outcome::Outcome;

use super::{Refused, base, followed, offered};
use crate::engine::io::Device;
use crate::gateway::access::Caller;
use crate::gateway::{Offer, Shared, json};

/// Bytes of a report. Clients send the end of their log with it.
const MAX_REPORT_BYTES: usize = 64 * 1024;

/// How often a device asks that is on this machine, as hours, minutes and seconds. It begins an install only when it
/// asks again.
const POLL_HERE: &str = "00:00:05";
/// How often others ask.
const POLL: &str = "00:05:00";

const DEVICE: &str = "/{followed}/controller/v1/{name}";

/// What a device says about a deployment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Feedback {
    pub device: Device,
    /// Which deployment: [`action`] of the release.
    pub action: u32,
    /// How far the install came.
    pub outcome: Outcome,
    /// The device's words.
    pub text: String,
}

/// The number of a release's deployment. Clients read 31 bits, and install no number twice.
pub(crate) fn action(version: &str, artifact: &Digest) -> u32 {
    let [a, b, c, d, ..] = *Digest::of(format!("{version} {artifact}").as_bytes()).as_bytes();
    u32::from_be_bytes([a & 0x7f, b, c, d])
}

pub(in crate::gateway) fn routes() -> Router<Shared> {
    Router::new()
        .route(DEVICE, get(answer))
        .route(&format!("{DEVICE}/configData"), put(describe))
        .route(&format!("{DEVICE}/deploymentBase/{{action}}"), get(answer))
        .route(&format!("{DEVICE}/deploymentBase/{{action}}/feedback"), post(feedback))
        .layer(DefaultBodyLimit::max(MAX_REPORT_BYTES))
}

/// The device that asks.
fn device(caller: &Caller, product: &str, name: String) -> Result<Device, Refused> {
    let (product, channel) = followed(product)?;
    let is_its_own = caller.terms.as_ref().is_some_and(|terms| terms.ticket.as_str() == name && terms.covers(&product));
    if !is_its_own {
        let reason = format!("this device needs a token with its name: make it at the seed (updraft token {name})");
        return Err(Refused(StatusCode::UNAUTHORIZED, reason));
    }
    Ok(Device { product, channel, name })
}

/// What a device asks for: its work, or a deployment.
#[derive(Deserialize)]
struct Asked {
    followed: String,
    name: String,
    action: Option<u32>,
}

async fn answer(
    State(repository): State<Shared>,
    Extension(caller): Extension<Caller>,
    Path(Asked { followed, name, action: wanted }): Path<Asked>,
    headers: HeaderMap,
) -> Result<Response, Refused> {
    let own = utf8_percent_encode(&name, NON_ALPHANUMERIC).to_string();
    let offer = offered(repository.deployment(&device(&caller, &followed, name)?).await)?;
    let base = base(&*repository, &caller, &headers)?;
    if let Some(wanted) = wanted {
        let offer = offer.filter(|offer| action(&offer.version, &offer.sha256) == wanted);
        let offer = offer.ok_or_else(|| Refused::unknown("there is no such deployment for this device"))?;
        return Ok(json(StatusCode::OK, &render(&base, &offer)));
    }
    let href = |offer: Offer| {
        format!("{base}/{followed}/controller/v1/{own}/deploymentBase/{}", action(&offer.version, &offer.sha256))
    };
    let links = offer.map_or(json!({}), |offer| json!({ "deploymentBase": { "href": href(offer) } }));
    let sleep = if caller.is_here { POLL_HERE } else { POLL };
    Ok(json(StatusCode::OK, &json!({ "config": { "polling": { "sleep": sleep } }, "_links": links })))
}

fn render(base: &str, offer: &Offer) -> Value {
    let link = json!({ "href": format!("{base}{}", offer.url) });
    let artifact = json!({
        "filename": offer.url.rsplit('/').next(),
        "size": offer.length,
        "hashes": { "sha1": offer.attributes.get("sha1"), "sha256": offer.sha256 },
        // Clients that are built without TLS know only the second one.
        "_links": { "download": link, "download-http": link },
    });
    json!({
        "id": action(&offer.version, &offer.sha256).to_string(),
        "deployment": {
            "download": "forced",
            "update": "forced",
            // Zephyr accepts only this part. Other clients accept any.
            "chunks": [{ "part": "bApp", "version": offer.version, "name": offer.product, "artifacts": [artifact] }],
        },
    })
}

/// What a report means for a release; nothing if the install neither began nor ended.
fn outcome(status: &Value) -> Result<Option<Outcome>, Refused> {
    let (execution, finished) = (status["execution"].as_str(), status["result"]["finished"].as_str());
    Ok(match execution.zip(finished).ok_or_else(|| Refused::bad("the report has no execution or result"))? {
        ("closed", "failure") => Some(Outcome::Failed),
        ("closed", _) => Some(Outcome::Installed),
        ("proceeding", _) => Some(Outcome::Began),
        _ => None,
    })
}

/// What a device says of itself. Nothing here needs it, but swupdate asks for no update until it is taken.
async fn describe(
    Extension(caller): Extension<Caller>,
    Path((product, name)): Path<(String, String)>,
    _: Bytes,
) -> Result<StatusCode, Refused> {
    device(&caller, &product, name).map(|_| StatusCode::OK)
}

async fn feedback(
    State(repository): State<Shared>,
    Extension(caller): Extension<Caller>,
    Path((product, name, action)): Path<(String, String, u32)>,
    body: Bytes,
) -> Result<StatusCode, Refused> {
    let device = device(&caller, &product, name)?;
    let report: Value = serde_json::from_slice(&body).map_err(Refused::bad)?;
    let Some(outcome) = outcome(&report["status"])? else { return Ok(StatusCode::OK) };
    let details = report["status"]["details"].as_array().into_iter().flatten();
    let text = details.filter_map(Value::as_str).collect::<Vec<_>>().join("; ");
    if repository.report(Feedback { device, action, outcome, text }).await {
        return Ok(StatusCode::OK);
    }
    Err(Refused(StatusCode::SERVICE_UNAVAILABLE, "the report cannot be kept now; send it again".to_owned()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use updraft_protocol::release::Format;

    use super::*;

    #[test]
    fn a_deployment_names_one_file_with_its_hashes() {
        let offer = Offer {
            product: "firmware".parse().expect("a name"),
            version: "2.0.0".to_owned(),
            platform: "any".parse().expect("a name"),
            url: "/releases/firmware/2.0.0/any/update.swu".to_owned(),
            sha256: Digest::ZERO,
            length: 10,
            notes: None,
            target: "releases/firmware/2.0.0/any/update.swu".to_owned(),
            format: Format::File,
            attributes: BTreeMap::from([("sha1".to_owned(), "ab".to_owned())]),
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
            outcome(&json!({ "execution": execution, "result": { "finished": finished } })).expect("a report")
        };
        assert_eq!(outcome("proceeding", "none"), Some(Outcome::Began));
        assert_eq!(outcome("closed", "success"), Some(Outcome::Installed));
        assert_eq!(outcome("closed", "failure"), Some(Outcome::Failed));
        assert_eq!(outcome("scheduled", "none"), None);
    }
}
