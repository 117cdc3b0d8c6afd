//! The dashboard's HTTP server. Each request passes the checks of [`DashboardAuth`] before anything else happens.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Mutex;
use updraft_api::client::ApiClient;
use updraft_api::messages::ApiRequest as NodeRequest;
use updraft_api::routes::decode;
use updraft_daemon::doctor::{self, DoctorFinding};
use updraft_engine::publish::policy::ChannelChange;
use updraft_gateway::{error_response, json};
use updraft_platform::tasks::blocking;

use super::super::CommandError;
use super::auth::{AuthFailure, DashboardAuth};
use super::page::FILES;
use super::proxy::SignOnProxy;

/// Maximum size of a request body, which holds a login code or the reason for a pause.
const MAX_BODY_BYTES: usize = 4_096;

/// Time for which all viewers get the same response to the same query. The page polls at this interval.
const CACHE_TTL: Duration = Duration::from_secs(2);

/// Content Security Policy: only the page's own files load and run, no page embeds it, and text never becomes HTML.
const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

pub(super) struct DashboardState {
    pub(super) auth: DashboardAuth,
    /// The proxy that signs users on, in place of login codes.
    pub(super) proxy: Option<SignOnProxy>,
    /// The seed of `--join`, which gets the requests in place of a local node.
    pub(super) seed: Option<Arc<crate::cli::remote::RemoteSeed>>,
    /// The node's data directory.
    pub(super) data_dir: PathBuf,
    /// Whether the dashboard may pause, resume, advance and roll back channels.
    pub(super) may_change: bool,
    /// The node's recent responses, as (request target, time, response). The mutex also makes the dashboard send one
    /// query to the node at a time.
    pub(super) cache: Mutex<Vec<(String, Instant, Value)>>,
}

pub(super) fn routes(dashboard: Arc<DashboardState>) -> Router {
    Router::new().fallback(handle).with_state(dashboard)
}

async fn handle(State(dashboard): State<Arc<DashboardState>>, request: Request) -> Response {
    let mut response = match dashboard.respond(request).await {
        Ok(response) => response,
        Err(refused) => refused.into_response(),
    };
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CSP),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (header::HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (header::HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

impl AuthFailure {
    fn into_response(self) -> Response {
        match self {
            Self::WrongHost => error_response(
                StatusCode::MISDIRECTED_REQUEST,
                "this page is only at http://127.0.0.1, or at its --public-url; a proxy must pass the Host header on",
            ),
            Self::NoProxyUser => error_response(
                StatusCode::FORBIDDEN,
                "the sign-on proxy must name one user, in the header of --user-header",
            ),
            Self::CrossSite => error_response(StatusCode::FORBIDDEN, "another web page sent this request"),
            Self::Unauthenticated => error_response(
                StatusCode::UNAUTHORIZED,
                "open the address that `updraft dashboard` shows; it works once",
            ),
        }
    }
}

/// Converts a failed request to a response, with the same hint as on the command line.
fn failure(error: &CommandError) -> Response {
    let hint = error.hint().map(|hint| format!("; {hint}")).unwrap_or_default();
    error_response(StatusCode::BAD_GATEWAY, format_args!("{error}{hint}"))
}

/// The response to `GET /doctor`, which the dashboard server computes itself instead of querying the node.
#[derive(Serialize)]
struct DoctorResponse {
    findings: Vec<DoctorFinding>,
    may_change: bool,
}

#[derive(Deserialize)]
struct LoginRequest {
    code: String,
}

#[derive(Serialize)]
struct LoginResponse {
    key: String,
}

impl DashboardState {
    async fn respond(&self, request: Request) -> Result<Response, AuthFailure> {
        let (head, body) = request.into_parts();
        let path = head.uri.path();
        // The body is read before any refusal, which a proxy that is still sending would not see.
        // An oversized body is treated like an empty one.
        let body = to_bytes(body, MAX_BODY_BYTES).await.unwrap_or_default();
        DashboardAuth::check_origin(&head.method, path, &head.headers, self.proxy.as_ref())?;
        let user = self.proxy.as_ref().map(|proxy| proxy.user(&head.headers)).transpose()?;
        if let Some((_, kind, text)) = FILES.iter().find(|(name, ..)| *name == path) {
            return Ok(([(header::CONTENT_TYPE, *kind)], *text).into_response());
        }
        if user.is_none() {
            if (&head.method, path) == (&Method::POST, "/login") {
                return self.login(&body);
            }
            self.auth.check_key(&head.headers)?;
        }
        if path == "/doctor" {
            return Ok(self.diagnose().await);
        }
        let target = head.uri.path_and_query().map_or(path, PathAndQuery::as_str);
        Ok(match decode(head.method.as_str(), target, &body) {
            Ok(request) if self.permits(&request) => self.forward(target, request, user).await,
            Ok(_) => error_response(
                StatusCode::FORBIDDEN,
                "start the page with `updraft dashboard --allow rollout` to change a rollout here",
            ),
            Err(refused) => error_response(refused.status, refused.error),
        })
    }

    /// Whether the page may send this request to the node.
    fn permits(&self, request: &NodeRequest) -> bool {
        match request {
            NodeRequest::Status { .. }
            | NodeRequest::Channels { .. }
            | NodeRequest::Releases { .. }
            | NodeRequest::History { .. }
            | NodeRequest::Fleet(_) => true,
            NodeRequest::ChangeChannel(request) => {
                // Only the command line can roll back further than the last known good release.
                let is_rollout = matches!(
                    request.change,
                    ChannelChange::Pause { .. }
                        | ChannelChange::Resume { .. }
                        | ChannelChange::Advance { .. }
                        | ChannelChange::Rollback { to: None }
                );
                self.may_change && is_rollout
            }
            _ => false,
        }
    }

    /// Forwards a request to the node. Responses to queries are cached for all viewers.
    async fn forward(&self, target: &str, request: NodeRequest, user: Option<String>) -> Response {
        if matches!(request, NodeRequest::ChangeChannel(_)) {
            // Signing may take long. Viewers do not wait for it.
            let value = self.call_node(request, user).await;
            self.cache.lock().await.clear();
            return value.map_or_else(|error| failure(&error), |value| json(StatusCode::OK, &value));
        }
        let mut cache = self.cache.lock().await;
        cache.retain(|(_, at, _)| at.elapsed() < CACHE_TTL);
        if let Some((_, _, value)) = cache.iter().find(|(known, ..)| known == target) {
            return json(StatusCode::OK, value);
        }
        match self.call_node(request, None).await {
            Ok(value) => {
                let response = json(StatusCode::OK, &value);
                cache.push((target.to_owned(), Instant::now(), value));
                response
            }
            Err(error) => failure(&error),
        }
    }

    async fn call_node(&self, request: NodeRequest, proxy_user: Option<String>) -> Result<Value, CommandError> {
        let data_dir = self.data_dir.clone();
        let seed = self.seed.clone();
        blocking(move || match seed {
            Some(seed) => Ok(seed.call(&request)?),
            None => Ok(ApiClient::connect(&data_dir)?.for_proxy_user(proxy_user).send(&request)?.finish()?),
        })
        .await
    }

    async fn diagnose(&self) -> Response {
        let data_dir = self.data_dir.clone();
        // The directory of a remote seed cannot be examined. Its status has the warnings.
        let findings =
            if self.seed.is_some() { Vec::new() } else { blocking(move || doctor::examine(&data_dir)).await.findings };
        json(StatusCode::OK, &DoctorResponse { findings, may_change: self.may_change })
    }

    fn login(&self, body: &[u8]) -> Result<Response, AuthFailure> {
        let login: LoginRequest = serde_json::from_slice(body).map_err(|_| AuthFailure::Unauthenticated)?;
        Ok(json(StatusCode::OK, &LoginResponse { key: self.auth.exchange(&login.code)? }))
    }
}

#[cfg(test)]
mod tests;
