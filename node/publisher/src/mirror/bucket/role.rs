//! Temporary credentials of an IAM role: by web identity, from a container's agent, or from the instance metadata
//! service (`IMDSv2`). The environment variables and their order are those of the AWS SDKs.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use reqwest::header::{AUTHORIZATION, CONTENT_TYPE};
use reqwest::{Method, RequestBuilder};
use rusty_s3::Credentials;
use tokio::sync::Mutex;
use updraft_http::http_client::{DIRECT_CLIENT, LazyClient, describe_error, read_body};
use updraft_platform::bounded;
use url::Url;

use super::{error_code, xml_text};

/// Timeout of a request to the metadata service or a container's agent. Short, because other machines wait for it
/// before they learn that they have no credentials.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a request to the security token service (STS).
const STS_TIMEOUT: Duration = Duration::from_secs(20);
/// Bounds of the time until a refresh, in seconds. The upper one is the delay after which a changed role applies.
const MIN_REFRESH_S: i64 = 5;
const MAX_REFRESH_S: i64 = 300;
/// Maximum size of a token file or a response, in bytes.
const MAX_BYTES: u64 = 64 * 1024;

/// A service that issues temporary credentials. Token files are read for each request, because they are rotated.
#[derive(Debug)]
enum CredentialSource {
    WebIdentity { url: String, role: String, session: String, token_file: String },
    Container { url: String, token: Option<String>, token_file: Option<String> },
    Instance { url: String },
    Disabled,
}

#[derive(Debug)]
struct CachedCredentials {
    credentials: Credentials,
    /// Unix time of the expiry.
    expires: i64,
    /// The Unix times at which no refresh is due.
    fresh: Range<i64>,
}

/// The credentials of this machine's role, refreshed before they expire.
#[derive(Debug)]
pub(super) struct RoleCredentials {
    source: CredentialSource,
    cached: Mutex<Option<CachedCredentials>>,
}

impl RoleCredentials {
    /// Chooses the source by the environment, which `variable` reads. Sends no request.
    pub(super) fn new(variable: &dyn Fn(&str) -> Option<String>, region: &str) -> Self {
        let relative =
            variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").map(|path| format!("http://169.254.170.2{path}"));
        let source =
            if let Some((token_file, role)) = variable("AWS_WEB_IDENTITY_TOKEN_FILE").zip(variable("AWS_ROLE_ARN")) {
                let url = variable("AWS_ENDPOINT_URL_STS").or_else(|| variable("AWS_ENDPOINT_URL"));
                let url = url.unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com"));
                let session = variable("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "updraft".to_owned());
                CredentialSource::WebIdentity { url, role, session, token_file }
            } else if let Some(url) = relative.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
                let token_file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
                CredentialSource::Container { url, token: variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"), token_file }
            } else if variable("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
                CredentialSource::Disabled
            } else {
                let url = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT")
                    .unwrap_or_else(|| "http://169.254.169.254".to_owned());
                CredentialSource::Instance { url: url.trim_end_matches('/').to_owned() }
            };
        Self { source, cached: Mutex::default() }
    }

    /// Returns credentials for the Unix time `now`. Refreshes them after half of their remaining lifetime at the latest.
    /// If that fails, the old ones serve until they expire.
    pub(super) async fn get(&self, now: i64) -> Result<Credentials, String> {
        let mut cached = self.cached.lock().await;
        if let Some(cached) = cached.as_ref().filter(|cached| cached.fresh.contains(&now)) {
            return Ok(cached.credentials.clone());
        }
        let (credentials, expires) = match (self.source.fetch().await, cached.as_ref()) {
            (Ok(new), _) => new,
            (Err(reason), Some(old)) if now < old.expires => {
                tracing::warn!("the credentials of the bucket cannot be refreshed: {reason}");
                (old.credentials.clone(), old.expires)
            }
            (Err(reason), _) => return Err(reason),
        };
        let fresh = now..now + ((expires - now) / 2).clamp(MIN_REFRESH_S, MAX_REFRESH_S);
        Ok(cached.insert(CachedCredentials { credentials, expires, fresh }).credentials.clone())
    }
}

impl CredentialSource {
    /// Requests credentials. Returns them with the Unix time of their expiry.
    async fn fetch(&self) -> Result<(Credentials, i64), String> {
        let body = match self {
            Self::WebIdentity { url, role, session, token_file } => {
                let action = [("Action", "AssumeRoleWithWebIdentity"), ("Version", "2011-06-15")];
                let token = read_token(token_file)?;
                let fields = [("RoleArn", role), ("RoleSessionName", session), ("WebIdentityToken", &token)];
                let form = url::form_urlencoded::Serializer::new(String::new())
                    .extend_pairs(action)
                    .extend_pairs(fields)
                    .finish();
                let request = request(Method::POST, url)?.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
                send("the token service (STS)", request.body(form).timeout(STS_TIMEOUT)).await?
            }
            Self::Container { url, token, token_file } => {
                let token = token_file.as_deref().map(read_token).transpose()?.or_else(|| token.clone());
                let request =
                    token.into_iter().fold(request(Method::GET, url)?, |get, token| get.header(AUTHORIZATION, token));
                send("the container's credentials agent", request).await?
            }
            Self::Instance { url } => {
                let service = "the instance metadata service";
                let session = request(Method::PUT, &format!("{url}/latest/api/token"))?.body("");
                let token = send(service, session.header("x-aws-ec2-metadata-token-ttl-seconds", "60")).await?;
                let get = async |role: &str| {
                    let request =
                        request(Method::GET, &format!("{url}/latest/meta-data/iam/security-credentials/{role}"))?;
                    send(service, request.header("x-aws-ec2-metadata-token", token.trim())).await
                };
                let roles = get("").await?;
                get(roles.lines().next().unwrap_or_default()).await?
            }
            Self::Disabled => return Err("AWS_EC2_METADATA_DISABLED is set".to_owned()),
        };
        parse(&body).ok_or_else(|| "the response about this machine's role has no credentials".to_owned())
    }
}

fn read_token(path: &str) -> Result<String, String> {
    let text = bounded::read_text(Path::new(path), MAX_BYTES).map_err(|error| format!("{path}: {error}"))?;
    Ok(text.trim().to_owned())
}

/// Begins a request. Plain HTTP is for services on this machine, so no proxy may see it.
fn request(method: Method, url: &str) -> Result<RequestBuilder, String> {
    let url: Url = url.parse().map_err(|error| format!("'{url}' is no URL: {error}"))?;
    let client = if url.scheme() == "http" { DIRECT_CLIENT.clone() } else { LazyClient::default().get(&url)? };
    Ok(client.request(method, url).timeout(LOCAL_TIMEOUT))
}

/// Returns the body of a successful response. An error has nothing of the body but its code, because it may be secret.
async fn send(service: &str, request: RequestBuilder) -> Result<String, String> {
    let no_response = |reason: String| format!("{service} does not answer: {reason}");
    let response = request.send().await.map_err(|error| no_response(describe_error(&error)))?;
    let status = response.status();
    let body = read_body(response, "answer", MAX_BYTES).await.map_err(no_response)?;
    if !status.is_success() {
        return Err(format!("{service} refuses: {status} {}", error_code(&body)).trim_end().to_owned());
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Parses credentials and their expiry. STS sends XML, and the other services send JSON with the same fields.
fn parse(body: &str) -> Option<(Credentials, i64)> {
    let json = serde_json::from_str::<serde_json::Value>(body).unwrap_or_default();
    let field = |name: &str| json[name].as_str().or_else(|| xml_text(body, name)).map(str::trim);
    let token = field("Token").or_else(|| field("SessionToken"))?;
    let expires = field("Expiration")?.parse::<jiff::Timestamp>().ok()?.as_second();
    Some((Credentials::new_with_token(field("AccessKeyId")?, field("SecretAccessKey")?, token), expires))
}

#[cfg(test)]
mod tests;
