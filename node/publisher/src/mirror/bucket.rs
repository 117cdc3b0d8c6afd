//! Client for a bucket in an S3-compatible object store.
//!
//! Requests use presigned URLs, so URLs are never shown. A request that gets no response is retried with backoff.
//! Conditional writes are the exception: a repeated request would fail the precondition that its first attempt made
//! false. For those, the bucket's contents decide ([`Bucket::replace`]).

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use reqwest::header::{CACHE_CONTROL, ETAG, HeaderName, IF_MATCH, IF_NONE_MATCH, RANGE};
use reqwest::{Method, StatusCode};
use rusty_s3::actions::{
    AbortMultipartUpload, CompleteMultipartUpload, CompleteMultipartUploadResponse, CreateMultipartUpload,
    DeleteObject, GetObject, HeadObject, ListObjectsV2, PutObject, S3Action as _, UploadPart,
};
use rusty_s3::{Credentials, UrlStyle};
use tokio::sync::watch;
use updraft_config::bucket::BucketAddress;
use updraft_engine::failover::BucketFailure;
use updraft_http::http_client::{LazyClient, describe_error, is_temporary, read_body};
use url::Url;

use self::parts::PartReader;
use self::role::RoleCredentials;
use super::target::{ByteStream, MirrorTarget};

mod credentials;
mod parts;
mod role;
#[cfg(test)]
mod tests;

/// Validity of a presigned URL. The clocks of the two sides may differ by a quarter of an hour.
const SIGNATURE_TTL: Duration = Duration::from_secs(3_600);
/// Delays between attempts to send a request.
const RETRY_DELAYS: [Duration; 4] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(5), Duration::from_secs(10)];
/// Size of one part of a multipart upload, in bytes. Object stores accept no smaller parts, and even a slow link can
/// send a part of this size before the store times out.
const PART_BYTES: u64 = 5 * 1024 * 1024;
/// Maximum number of parts in a multipart upload.
const MAX_PARTS: u64 = 10_000;
/// Maximum size of a response other than a file's content, in bytes. One page of a bucket listing has a thousand names.
const MAX_RESPONSE_BYTES: u64 = 8 * 1024 * 1024;
/// Maximum size of a file that is written by compare-and-swap (`Bucket::replace`), in bytes.
const MAX_REPLACED_BYTES: u64 = 1024 * 1024 * 1024;
/// An `ETag` that no file has.
const BOGUS_ETAG: &str = "\"00000000000000000000000000000000\"";

/// `Cache-Control` of `timestamp.json`, the only file of a mirror that changes. Caches may serve it for a minute.
const CACHE_MUTABLE: &str = "public, max-age=60";
const CACHE_IMMUTABLE: &str = "public, max-age=31536000, immutable";

/// A failed request to a bucket. The message names the bucket and says what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The store refused the request and changed nothing.
    #[error("{0}")]
    Refused(String),
    /// The store did not respond. It may have applied the request, or may still apply it.
    #[error("{0}")]
    NoResponse(String),
}

impl From<BucketError> for BucketFailure {
    fn from(error: BucketError) -> Self {
        match error {
            BucketError::Refused(reason) => Self::Refused(reason),
            BucketError::NoResponse(reason) => Self::NoResponse(reason),
        }
    }
}

impl From<BucketError> for io::Error {
    fn from(error: BucketError) -> Self {
        Self::other(error)
    }
}

/// A file read from a bucket, with its `ETag`. The `ETag` changes when the file is replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketObject {
    pub etag: String,
    pub bytes: Vec<u8>,
}

#[derive(Debug)]
pub struct Bucket {
    address: BucketAddress,
    /// The S3 client's description of the bucket, used to build presigned URLs.
    s3: rusty_s3::Bucket,
    data_dir: PathBuf,
    role: RoleCredentials,
    client: LazyClient,
    /// The error of the last request, if it failed.
    last_error: watch::Sender<Option<String>>,
}

/// A request that can be sent more than once.
struct BucketRequest {
    method: Method,
    url: Url,
    headers: Vec<(HeaderName, String)>,
    body: Bytes,
    max_bytes: u64,
}

struct BucketResponse {
    status: StatusCode,
    etag: Option<String>,
    body: Vec<u8>,
}

impl BucketRequest {
    fn new(method: Method, url: Url) -> Self {
        Self { method, url, headers: Vec::new(), body: Bytes::new(), max_bytes: MAX_RESPONSE_BYTES }
    }

    fn with(mut self, name: HeaderName, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }
}

/// Extracts the S3 error code from a response, such as `NoSuchBucket`.
fn error_code(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    xml_text(&text, "Code").unwrap_or_default().chars().filter(char::is_ascii_alphanumeric).take(80).collect()
}

/// Returns the text of the first XML element with this name.
fn xml_text<'x>(xml: &'x str, name: &str) -> Option<&'x str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

/// Returns an XML response body as text, with Google's namespace for listings replaced by that of AWS.
fn normalise_xml(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    text.replacen("http://doc.s3.amazonaws.com/2006-03-01", "http://s3.amazonaws.com/doc/2006-03-01/", 1)
}

/// Advice for the operator about a refused request.
fn advice(status: StatusCode, code: &str, body: &[u8]) -> &'static str {
    // Every request is freshly signed, so this is a clock problem, even if the code is `AccessDenied`.
    let text = String::from_utf8_lossy(body);
    let reasons = ["Request has expired", "Request is not"];
    if code == "RequestTimeTooSkewed" || reasons.iter().any(|reason| text.contains(reason)) {
        return "set the clock of this machine";
    }
    match code {
        "NoSuchBucket" => "create the bucket, or correct its name",
        "ExpiredToken" => "the credentials have expired; put new ones there",
        "AuthorizationQueryParametersError" | "PermanentRedirect" | "IllegalLocationConstraintException" => {
            "name the region of the bucket: s3://NAME?region=REGION"
        }
        _ if status == StatusCode::FORBIDDEN || status == StatusCode::UNAUTHORIZED => {
            "see whether the credentials are right, and may read, write, list and delete there"
        }
        _ if status == StatusCode::NOT_IMPLEMENTED => {
            "it lacks something that Updraft needs; use another store, such as that of AWS, Cloudflare R2, MinIO or SeaweedFS"
        }
        _ => "see what the store's own log says",
    }
}

fn cache_control(path: &str) -> &'static str {
    if path.ends_with("timestamp.json") { CACHE_MUTABLE } else { CACHE_IMMUTABLE }
}

impl Bucket {
    /// Prepares a client without sending a request. Credentials come from the environment, from a file below the
    /// data directory, or else from this machine's role.
    ///
    /// # Errors
    ///
    /// If the bucket's settings or credentials are unusable.
    pub fn open(address: &BucketAddress, data_dir: &Path) -> Result<Self, BucketError> {
        let set = |name: &str| std::env::var(name).ok().filter(|value: &String| !value.is_empty());
        let region = address.region.clone().or_else(|| set("AWS_REGION")).or_else(|| set("AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        let refused = |reason: String| BucketError::Refused(format!("{address} cannot be used: {reason}"));
        let endpoint = if let Some(endpoint) = &address.endpoint {
            endpoint.clone()
        } else {
            let named = set("AWS_ENDPOINT_URL_S3").or_else(|| set("AWS_ENDPOINT_URL"));
            let server = named.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
            server.parse::<Url>().map_err(|error| refused(format!("its server '{server}' is no URL: {error}")))?
        };
        let role = RoleCredentials::new(&set, &region);
        let bucket = rusty_s3::Bucket::new(endpoint, UrlStyle::Path, address.name.clone(), region);
        let s3 = bucket.map_err(|error| refused(error.to_string()))?;
        let address = address.clone();
        let data_dir = data_dir.to_owned();
        Ok(Self { address, s3, data_dir, role, client: LazyClient::default(), last_error: watch::Sender::new(None) })
    }

    /// Returns a watch on the error of the most recent request. The value is `None` if that request succeeded.
    pub fn last_error(&self) -> watch::Receiver<Option<String>> {
        self.last_error.subscribe()
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.address.prefix)
    }

    async fn credentials(&self) -> Result<Credentials, BucketError> {
        let refused = |reason| BucketError::Refused(format!("{} cannot be used: {reason}", self.address));
        if let Some(stored) = credentials::find(&self.data_dir).map_err(refused)? {
            return Ok(stored);
        }
        // Boxed, so that each kind of request does not grow by this future.
        Box::pin(self.role.get(jiff::Timestamp::now().as_second())).await.map_err(|reason| {
            refused(format!(
                "there are no credentials for it ({reason}): give this machine a role, or {}",
                credentials::HINT
            ))
        })
    }

    async fn send(&self, request: &BucketRequest) -> Result<BucketResponse, BucketError> {
        let no_response =
            |reason: String| BucketError::NoResponse(format!("{} does not answer: {reason}", self.address));
        let client = self.client.get(self.s3.base_url()).map_err(no_response)?;
        let mut builder = client.request(request.method.clone(), request.url.clone()).body(request.body.clone());
        for (name, value) in &request.headers {
            builder = builder.header(name, value);
        }
        let response = builder.send().await.map_err(|error| no_response(describe_error(&error)))?;
        let status = response.status();
        let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok()).map(str::to_owned);
        let max_bytes = if status.is_success() { request.max_bytes } else { MAX_RESPONSE_BYTES };
        if request.method != Method::HEAD && response.content_length().is_some_and(|length| length > max_bytes) {
            return Err(BucketError::Refused(format!(
                "a file in {} has more than {max_bytes} bytes; something else wrote it",
                self.address
            )));
        }
        let body = read_body(response, "answer", max_bytes).await.map_err(no_response)?;
        let code = if status.is_success() { String::new() } else { error_code(&body) };
        if status.is_success()
            || status == StatusCode::PRECONDITION_FAILED
            || (status == StatusCode::NOT_FOUND && code != "NoSuchBucket")
        {
            return Ok(BucketResponse { status, etag, body });
        }
        if is_temporary(status) || status == StatusCode::CONFLICT {
            return Err(no_response(format!("{status} {code}")));
        }
        let advice = advice(status, &code, &body);
        Err(BucketError::Refused(format!("{} refuses a request ({status} {code}): {advice}", self.address)))
    }

    /// Sends a request once, without retries. The future is boxed, so that its code is not duplicated for each kind of
    /// request.
    fn send_once<'a>(&'a self, request: &'a BucketRequest) -> BoxFuture<'a, Result<BucketResponse, BucketError>> {
        Box::pin(async move {
            let response = self.send(request).await;
            if matches!(response, Err(BucketError::NoResponse(_))) {
                self.client.reset();
            }
            let error = response.as_ref().err().map(ToString::to_string);
            self.last_error.send_if_modified(|shown| {
                let has_changed = *shown != error;
                *shown = error;
                has_changed
            });
            response
        })
    }

    /// Sends a request, and retries a few times while the store does not respond.
    async fn send_retrying(&self, request: &BucketRequest) -> Result<BucketResponse, BucketError> {
        for delay in RETRY_DELAYS {
            match self.send_once(request).await {
                Err(BucketError::NoResponse(_)) => tokio::time::sleep(delay).await,
                response => return response,
            }
        }
        self.send_once(request).await
    }

    /// Reads a whole file; `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// If the store refuses the request, or does not respond.
    pub async fn read(&self, path: &str, max_bytes: u64) -> Result<Option<BucketObject>, BucketError> {
        let url = GetObject::new(&self.s3, Some(&self.credentials().await?), &self.key(path)).sign(SIGNATURE_TTL);
        let response = self.send_retrying(&BucketRequest { max_bytes, ..BucketRequest::new(Method::GET, url) }).await?;
        let exists = response.status.is_success();
        Ok(exists.then(|| BucketObject { etag: response.etag.unwrap_or_default(), bytes: response.body }))
    }

    /// Reads a range of a file; `None` if the file does not exist or is too short.
    ///
    /// # Errors
    ///
    /// If the store refuses the request, or does not respond.
    pub async fn read_range(&self, path: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, BucketError> {
        let url = GetObject::new(&self.s3, Some(&self.credentials().await?), &self.key(path)).sign(SIGNATURE_TTL);
        let length = range.end.saturating_sub(range.start);
        let request = BucketRequest { max_bytes: length, ..BucketRequest::new(Method::GET, url) };
        let request = request.with(RANGE, format!("bytes={}-{}", range.start, range.end.saturating_sub(1)));
        let response = self.send_retrying(&request).await?;
        Ok((response.status.is_success() && response.body.len() as u64 == length).then_some(response.body))
    }

    /// The `ETag` of a file, which changes when the file is replaced; `None` if it does not exist.
    pub(crate) async fn etag(&self, path: &str) -> Result<Option<String>, BucketError> {
        let url = HeadObject::new(&self.s3, Some(&self.credentials().await?), &self.key(path)).sign(SIGNATURE_TTL);
        let response = self.send_retrying(&BucketRequest::new(Method::HEAD, url)).await?;
        Ok(if response.status.is_success() { response.etag } else { None })
    }

    async fn put_request(&self, path: &str, bytes: &Bytes) -> Result<BucketRequest, BucketError> {
        let url = PutObject::new(&self.s3, Some(&self.credentials().await?), &self.key(path)).sign(SIGNATURE_TTL);
        let request = BucketRequest { body: bytes.clone(), ..BucketRequest::new(Method::PUT, url) };
        Ok(request.with(CACHE_CONTROL, cache_control(path)))
    }

    /// Writes a file by compare-and-swap (RFC 9110 §13.1). Replaces the file only if its `ETag` is still `expected`; if
    /// `expected` is `None`, creates the file only if it does not exist. Returns the new `ETag`, or `None` if another
    /// writer came first.
    ///
    /// If the write gets no response, the file is read back to see whether it was written. So the call waits for as
    /// long as the store is unreachable. An earlier request that arrives late changes nothing: its precondition no
    /// longer holds.
    ///
    /// # Errors
    ///
    /// If the store refuses the request, or does not respond.
    pub async fn replace(
        &self,
        path: &str,
        bytes: &Bytes,
        expected: Option<&str>,
    ) -> Result<Option<String>, BucketError> {
        let mut delays = RETRY_DELAYS.iter().cycle();
        let mut is_in_doubt = false;
        loop {
            match self.replace_once(path, bytes, expected).await {
                Ok(Some(etag)) => return Ok(Some(etag)),
                // A refusal is final only if no earlier attempt can have been applied.
                Err(BucketError::Refused(reason)) if !is_in_doubt => return Err(BucketError::Refused(reason)),
                Ok(None) => {}
                Err(_) => is_in_doubt = true,
            }
            match self.read(path, MAX_REPLACED_BYTES).await {
                Ok(Some(found)) if found.bytes == bytes[..] => return Ok(Some(found.etag)),
                Ok(found) if found.as_ref().map(|found| found.etag.as_str()) != expected => return Ok(None),
                // The file is unchanged, or could not be read.
                _ => tokio::time::sleep(*delays.next().expect("it has no end")).await,
            }
        }
    }

    /// Sends the conditional write of [`Self::replace`] once. Returns the new `ETag`. After `None`, only the file's
    /// contents say who wrote it.
    ///
    /// # Errors
    ///
    /// If the store refuses the request, or does not respond.
    pub async fn replace_once(
        &self,
        path: &str,
        bytes: &Bytes,
        expected: Option<&str>,
    ) -> Result<Option<String>, BucketError> {
        let (condition, etag) = expected.map_or((IF_NONE_MATCH, "*"), |etag| (IF_MATCH, etag));
        let response = self.send_once(&self.put_request(path, bytes).await?.with(condition, etag)).await?;
        Ok(if response.status.is_success() { response.etag } else { None })
    }

    /// Tests conditional writes on the file `path`. Fails if the store ignores their preconditions, because two seeds
    /// could then both sign, and produce conflicting metadata.
    ///
    /// # Errors
    ///
    /// If the store ignores a precondition, refuses a request, or does not respond.
    pub async fn check_conditional_writes(&self, path: &str) -> Result<(), BucketError> {
        let bytes = Bytes::from_static(b"Updraft tests here whether the store respects conditions.\n");
        self.send_retrying(&self.put_request(path, &bytes).await?).await?;
        for (condition, etag) in [(IF_NONE_MATCH, "*"), (IF_MATCH, BOGUS_ETAG)] {
            let response =
                self.send_retrying(&self.put_request(path, &bytes).await?.with(condition.clone(), etag)).await?;
            if response.status.is_success() {
                return Err(BucketError::Refused(format!(
                    "the store of {} ignores the condition {condition}, so that two seeds could sign against each other; use another store, such as that of AWS, Cloudflare R2, MinIO or SeaweedFS",
                    self.address
                )));
            }
        }
        Ok(())
    }

    /// Writes a file as a multipart upload.
    async fn put_multipart(&self, path: &str, length: u64, content: &mut PartReader) -> io::Result<()> {
        let credentials = self.credentials().await?;
        let key = self.key(path);
        let url = CreateMultipartUpload::new(&self.s3, Some(&credentials), &key).sign(SIGNATURE_TTL);
        let response =
            self.send_retrying(&BucketRequest::new(Method::POST, url).with(CACHE_CONTROL, cache_control(path))).await?;
        let upload = CreateMultipartUpload::parse_response(&normalise_xml(&response.body));
        let upload = upload.map_err(|error| self.bad_response(&error))?;
        let written = self.upload_parts(path, upload.upload_id(), length, content).await;
        if written.is_err() {
            // If the abort fails, the bucket's lifecycle rules remove the parts.
            let url =
                AbortMultipartUpload::new(&self.s3, Some(&credentials), &key, upload.upload_id()).sign(SIGNATURE_TTL);
            let _ = self.send_once(&BucketRequest::new(Method::DELETE, url)).await;
        }
        written
    }

    async fn upload_parts(&self, path: &str, upload: &str, length: u64, content: &mut PartReader) -> io::Result<()> {
        let key = self.key(path);
        let part_bytes = PART_BYTES.max(length.div_ceil(MAX_PARTS));
        let mut etags = Vec::new();
        let mut left = length;
        while left > 0 {
            let part = content.take(left.min(part_bytes)).await?;
            left -= part.len() as u64;
            let number = u16::try_from(etags.len() + 1).map_err(io::Error::other)?;
            let url =
                UploadPart::new(&self.s3, Some(&self.credentials().await?), &key, number, upload).sign(SIGNATURE_TTL);
            let response =
                self.send_retrying(&BucketRequest { body: part, ..BucketRequest::new(Method::PUT, url) }).await?;
            etags.push(response.etag.ok_or_else(|| self.bad_response(&"a part has no tag"))?);
        }
        content.expect_end().await?;
        let request = {
            let credentials = self.credentials().await?;
            let etags = etags.iter().map(String::as_str);
            let end = CompleteMultipartUpload::new(&self.s3, Some(&credentials), &key, upload, etags);
            let request = BucketRequest::new(Method::POST, end.sign(SIGNATURE_TTL));
            BucketRequest { body: end.body().into(), ..request }
        };
        let response = self.send_retrying(&request).await?;
        // A retry of a completion that succeeded no longer finds the upload.
        if response.status == StatusCode::NOT_FOUND && self.etag(path).await?.is_some() {
            return Ok(());
        }
        // A failure can come with the status 200.
        let done = CompleteMultipartUploadResponse::parse(&normalise_xml(&response.body));
        done.map(drop).map_err(|error| self.bad_response(&error).into())
    }

    fn bad_response(&self, error: &dyn std::fmt::Display) -> BucketError {
        BucketError::NoResponse(format!("{} does not respond like an S3 store: {error}", self.address))
    }
}

impl MirrorTarget for Bucket {
    fn put<'a>(&'a self, path: &'a str, length: u64, content: ByteStream) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let mut content = PartReader { content, left_over: Bytes::new() };
            if length > PART_BYTES {
                return self.put_multipart(path, length, &mut content).await;
            }
            let bytes = content.take(length).await?;
            content.expect_end().await?;
            self.send_retrying(&self.put_request(path, &bytes).await?).await?;
            Ok(())
        })
    }

    fn get<'a>(&'a self, path: &'a str, max_bytes: u64) -> BoxFuture<'a, io::Result<Option<Vec<u8>>>> {
        Box::pin(async move { Ok(self.read(path, max_bytes).await?.map(|found| found.bytes)) })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, io::Result<Vec<(String, u64)>>> {
        Box::pin(async move {
            let mut found = Vec::new();
            let mut token = None::<String>;
            loop {
                let url = {
                    let credentials = self.credentials().await?;
                    let mut list = ListObjectsV2::new(&self.s3, Some(&credentials));
                    list.with_prefix(self.key(&format!("{prefix}/")));
                    if let Some(token) = &token {
                        list.with_continuation_token(token.as_str());
                    }
                    list.sign(SIGNATURE_TTL)
                };
                let response = self.send_retrying(&BucketRequest::new(Method::GET, url)).await?;
                let page = ListObjectsV2::parse_response(&normalise_xml(&response.body));
                let page = page.map_err(|error| self.bad_response(&error))?;
                found.extend(page.contents.into_iter().filter_map(|file| {
                    Some((file.key.strip_prefix(&self.address.prefix)?.to_owned(), file.size.unwrap_or(0)))
                }));
                token = page.next_continuation_token;
                if token.is_none() {
                    return Ok(found);
                }
            }
        })
    }

    fn remove<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let url =
                DeleteObject::new(&self.s3, Some(&self.credentials().await?), &self.key(path)).sign(SIGNATURE_TTL);
            self.send_retrying(&BucketRequest::new(Method::DELETE, url)).await?;
            Ok(())
        })
    }
}
