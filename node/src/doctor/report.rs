//! `updraft doctor --report`: the state of a node in one JSON document, without its secrets.

use std::env::consts::{ARCH, OS};
use std::path::Path;

use serde_json::{Value, json};

use super::{DoctorView, load_config};
use crate::common::redact::{REDACTED, redact};
use crate::config::NodeRole;
use crate::control::client::ApiClient;
use crate::control::messages::{ApiRequest, ResponseLine};

/// Entries of the history in a report.
const HISTORY_ENTRIES: u32 = 200;

/// Collects the report. A part that cannot be read, as at a stopped node, holds the error instead.
pub(crate) fn collect(data_dir: &Path, role: NodeRole, doctor: &DoctorView) -> Value {
    let call = |request| ApiClient::connect(data_dir)?.send(&request);
    let response = |request| or_error(call(request).and_then(|response| response.finish()));
    let events = call(ApiRequest::Events { follow: false, since: None }).map(|mut stream| {
        let next = || if let Ok(ResponseLine::Event(event)) = stream.receive() { Some(json!(event)) } else { None };
        std::iter::from_fn(next).collect()
    });
    let settings = load_config(data_dir, role).map(|config| {
        let set = config.values.into_iter().filter(|setting| !setting.value.is_null());
        set.map(|setting| (setting.key, setting.value)).collect()
    });
    let mut report = json!({
        "schema": 1,
        "version": crate::VERSION,
        "system": format!("{OS}-{ARCH}"),
        "findings": doctor.findings,
        "settings": or_error(settings),
        "status": response(ApiRequest::Status { explain: true }),
        "peers": response(ApiRequest::Peers {}),
        "channels": response(ApiRequest::Channels { product: None, channel: None }),
        "history": response(ApiRequest::History { product: None, limit: HISTORY_ENTRIES }),
        "events": or_error(events),
    });
    remove_secrets("", &mut report);
    report
}

fn or_error(part: Result<Value, impl ToString>) -> Value {
    part.unwrap_or_else(|error| json!({ "error": error.to_string() }))
}

/// Redacts every text in `value`, which is stored under `key`. Of a command only the program stays.
fn remove_secrets(key: &str, value: &mut Value) {
    match value {
        Value::Array(words) if matches!(key, "command" | "activate") && words.len() > 1 => {
            *value = json!([words[0], REDACTED]);
        }
        Value::Array(items) => items.iter_mut().for_each(|item| remove_secrets(key, item)),
        Value::Object(fields) => fields.iter_mut().for_each(|(key, field)| remove_secrets(key, field)),
        Value::String(text) => *text = redact(text),
        _ => {}
    }
}
