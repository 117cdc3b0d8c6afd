//! `updraft doctor --report`: the state of a node in one JSON document, without its secrets.

use std::env::consts::{ARCH, OS};
use std::path::Path;

use serde_json::{Value, json};
use updraft_api::client::ApiClient;
use updraft_api::messages::{ApiRequest, ResponseLine};
use updraft_config::{ConfigError, NodeRole};
use updraft_http::redact::{REDACTED, redact};

use super::{DoctorView, load_config};

/// Maximum number of history entries in a report.
const HISTORY_ENTRIES: u32 = 200;

/// Collects the report as JSON. A section that cannot be read, for example because the node is stopped, holds the error
/// instead.
pub fn collect(data_dir: &Path, role: NodeRole, doctor: &DoctorView, version: &str) -> Value {
    let call = |request| ApiClient::connect(data_dir)?.send(&request);
    let response = |request| or_error(call(request).and_then(updraft_api::client::ResponseStream::finish));
    let events = call(ApiRequest::Events { follow: false, since: None }).map(|mut stream| {
        let next = || if let Ok(ResponseLine::Event(event)) = stream.receive() { Some(json!(event)) } else { None };
        std::iter::from_fn(next).collect()
    });
    let settings = load_config(data_dir, role).map_err(without_value).map(|config| {
        let set = config.values.into_iter().filter(|setting| !setting.value.is_null());
        set.map(|setting| (setting.key, setting.value)).collect()
    });
    // The finding about the settings repeats their error, with the value.
    let findings: Vec<_> = doctor.findings.iter().filter(|found| settings.is_ok() || found.check != "config").collect();
    let mut report = json!({
        "schema": 1,
        "version": version,
        "system": format!("{OS}-{ARCH}"),
        "findings": findings,
        "settings": or_error(settings),
        "status": response(ApiRequest::Status { explain: true }),
        "peers": response(ApiRequest::Peers {}),
        "channels": response(ApiRequest::Channels { product: None, channel: None }),
        "history": response(ApiRequest::History { product: None, limit: HISTORY_ENTRIES, audit: false }),
        "events": or_error(events),
    });
    remove_secrets("", &mut report);
    report
}

/// The error of a wrong setting quotes its value, which may be a secret in any shape.
fn without_value(error: ConfigError) -> String {
    match error {
        ConfigError::Invalid { problem, .. } => format!("line {} is not valid", problem.line),
        other => other.to_string(),
    }
}

fn or_error(part: Result<Value, impl ToString>) -> Value {
    part.unwrap_or_else(|error| json!({ "error": error.to_string() }))
}

/// Redacts secrets from every string in `value`, the JSON value of the field `key`. In a command line, all arguments
/// are redacted and only the program stays.
fn remove_secrets(key: &str, value: &mut Value) {
    match value {
        Value::Array(words) if matches!(key, "command" | "activate") => {
            let program = words.first().and_then(Value::as_str).and_then(|word| word.split(' ').next());
            *value = json!([program, REDACTED]);
        }
        Value::Array(items) => items.iter_mut().for_each(|item| remove_secrets(key, item)),
        Value::Object(fields) => fields.iter_mut().for_each(|(key, field)| remove_secrets(key, field)),
        Value::String(text) => *text = redact(text),
        _ => {}
    }
}
