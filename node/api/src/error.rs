//! Errors of the local API: an error code, a message, and an HTTP status.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};

use super::messages::ResponseLine;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[error("{message}")]
pub struct ErrorBody {
    /// The kind of failure, which determines the command's exit code.
    pub code: ErrorCode,
    pub message: String,
    pub hint: Option<String>,
}

impl ErrorBody {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None }
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

/// The kind of a failure. Each maps to an exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// The request is invalid.
    Usage,
    NothingToDo,
    VerificationFailed,
    /// A gate (a condition for the install) is closed.
    BlockedByPolicy,
    /// The new release failed and was rolled back.
    RolledBack,
    NodeUnreachable,
    #[serde(other)]
    Error,
}

/// An error with the HTTP status of its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiRejection {
    pub status: StatusCode,
    pub error: ErrorBody,
}

impl ApiRejection {
    pub(super) fn usage(status: StatusCode, message: impl Into<String>) -> Self {
        let hint = "see docs/api.md; a command must have the version of its node";
        Self { status, error: ErrorBody::new(ErrorCode::Usage, message).with_hint(hint) }
    }
}

impl From<ErrorBody> for ApiRejection {
    fn from(error: ErrorBody) -> Self {
        let status = match error.code {
            ErrorCode::Usage => StatusCode::BAD_REQUEST,
            ErrorCode::Error => StatusCode::INTERNAL_SERVER_ERROR,
            ErrorCode::NodeUnreachable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::NothingToDo
            | ErrorCode::VerificationFailed
            | ErrorCode::BlockedByPolicy
            | ErrorCode::RolledBack => StatusCode::CONFLICT,
        };
        Self { status, error }
    }
}

impl IntoResponse for ApiRejection {
    fn into_response(self) -> Response {
        let body = ResponseLine::<()>::Error(self.error).encode();
        (self.status, [(header::CONTENT_TYPE, "application/json")], body).into_response()
    }
}
