//! `/healthz`, and `/metrics` as `OpenMetrics` text.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use prometheus_client::encoding::text::encode;
use serde_json::json;

use super::SharedRepository;

pub(super) async fn health(State(repository): State<SharedRepository>) -> Response {
    let problems = repository.health().problems;
    let (status, word) =
        if problems.is_empty() { (StatusCode::OK, "ok") } else { (StatusCode::SERVICE_UNAVAILABLE, "unwell") };
    super::json(status, &json!({ "status": word, "problems": problems }))
}

pub(super) async fn metrics(State(repository): State<SharedRepository>) -> Response {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = encode(&mut text, &repository.metrics());
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], text).into_response()
}
