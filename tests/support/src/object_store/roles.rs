//! The services of AWS that issue temporary credentials, on loopback. Each refuses what the real one refuses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::extract::Query;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use updraft_protocol::time::UtcTime;

/// The behaviour of the services, which a test changes.
#[derive(Debug, Default)]
pub struct RoleState {
    /// The number of credentials that were issued. The access key of the last one is `key-NUMBER`.
    pub issued: u32,
    /// The Unix time at which new credentials expire.
    pub expires: i64,
    /// The token that a container or a web identity must show.
    pub token: String,
    /// A response to every request, in place of the real one.
    pub fault: Option<(StatusCode, String)>,
}

/// The instance metadata service (version 2 only), a container's agent at `/container`, and STS at `/`.
#[derive(Debug, Clone)]
pub struct FakeRoleService {
    address: SocketAddr,
    state: Arc<Mutex<RoleState>>,
}

impl RoleState {
    fn handle(&mut self, method: &Method, path: &str, headers: &HeaderMap, body: &str) -> (StatusCode, String) {
        if let Some(fault) = &self.fault {
            return fault.clone();
        }
        let has = |name: &str, value: &str| headers.get(name).is_some_and(|found| found == value);
        let has_session = has("x-aws-ec2-metadata-token", "session");
        let key = format!("key-{}", self.issued + 1);
        let expires = UtcTime::from_unix(self.expires);
        let json = format!(
            r#"{{"Code": "Success", "AccessKeyId": "{key}", "SecretAccessKey": "a\/b", "Token": "c+d=", "Expiration": "{expires}"}}"#
        );
        let credentials = match (method.as_str(), path) {
            ("PUT", "/latest/api/token") if headers.contains_key("x-aws-ec2-metadata-token-ttl-seconds") => {
                return (StatusCode::OK, "session".to_owned());
            }
            ("GET", "/latest/meta-data/iam/security-credentials/") if has_session => {
                return (StatusCode::OK, "seed-role\n".to_owned());
            }
            ("GET", "/latest/meta-data/iam/security-credentials/seed-role") if has_session => json,
            ("GET", "/container") if has("authorization", &self.token) => json,
            ("POST", "/") if has("content-type", "application/x-www-form-urlencoded") && self.accepts(body) => format!(
                "<AssumeRoleWithWebIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\">\
                 <AssumeRoleWithWebIdentityResult><SubjectFromWebIdentityToken>seed</SubjectFromWebIdentityToken>\
                 <Credentials><SessionToken>c+d=</SessionToken><SecretAccessKey>a/b</SecretAccessKey>\
                 <Expiration>{expires}</Expiration><AccessKeyId>{key}</AccessKeyId></Credentials>\
                 </AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
            ),
            _ => return (StatusCode::FORBIDDEN, "<Error><Code>AccessDenied</Code></Error>".to_owned()),
        };
        self.issued += 1;
        (StatusCode::OK, credentials)
    }

    /// Whether a form is a valid call of `AssumeRoleWithWebIdentity`.
    fn accepts(&self, form: &str) -> bool {
        let uri = format!("/?{form}").parse::<Uri>().unwrap_or_default();
        let Query(form) = Query::<BTreeMap<String, String>>::try_from_uri(&uri).unwrap_or_default();
        let call = [("Action", "AssumeRoleWithWebIdentity"), ("Version", "2011-06-15")];
        let identity = [("RoleArn", FakeRoleService::ROLE), ("WebIdentityToken", &self.token)];
        let has = |(name, value): &(&str, &str)| form.get(*name).is_some_and(|found| found == value);
        call.iter().chain(&identity).all(has) && form.contains_key("RoleSessionName")
    }
}

impl FakeRoleService {
    /// The role that a web identity may assume.
    pub const ROLE: &str = "arn:aws:iam::123456789012:role/seed";

    /// Starts the services. Must be called inside a runtime, and ends with it.
    pub async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let service = Self { address: listener.local_addr().expect("bound"), state: Arc::default() };
        let shared = service.clone();
        let route = move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
            std::future::ready(shared.state().handle(&method, uri.path(), &headers, &body))
        };
        tokio::spawn(async move { axum::serve(listener, Router::new().fallback(route)).await });
        service
    }

    pub fn url(&self) -> String {
        format!("http://{}/", self.address)
    }

    pub fn state(&self) -> MutexGuard<'_, RoleState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
