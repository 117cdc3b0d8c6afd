//! The address of an S3 bucket: `s3://NAME/PREFIX?region=REGION&endpoint=URL`.

use std::fmt;
use std::str::FromStr;

use percent_encoding::percent_decode_str;
use url::Url;

use super::text::{text_or_off, text_values};

/// Maximum length of a bucket address. Bounds the length of messages that show the address.
const MAX_ADDRESS_BYTES: usize = 1_024;

const EXAMPLE: &str = "s3://updates?region=eu-central-1";

/// A bucket, and the key prefix of one repository in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketAddress {
    text: String,
    pub name: String,
    /// Prefix of all object keys: empty, or a path with a trailing slash.
    pub prefix: String,
    /// The S3 region. If `None`, it is taken from the environment.
    pub region: Option<String>,
    /// The URL of the S3 server. If `None`, it is taken from the environment, or else AWS is used.
    pub endpoint: Option<Url>,
}

impl FromStr for BucketAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = |reason: &str| format!("this is not the address of a bucket, such as {EXAMPLE}: {reason}");
        if text.len() > MAX_ADDRESS_BYTES {
            return Err(bad("it is too long"));
        }
        let url = Url::parse(text).map_err(|error| bad(&error.to_string()))?;
        if url.scheme() != "s3" {
            return Err(bad("it must start with s3://"));
        }
        if !url.username().is_empty() || url.password().is_some() {
            // The secret would leak into every message that names the bucket.
            return Err(bad("it must not hold an access key; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"));
        }
        let name = url.host_str().unwrap_or_default().to_owned();
        if name.is_empty() || url.port().is_some() || url.fragment().is_some() {
            return Err(bad("after s3:// comes the name of the bucket"));
        }
        let prefix =
            percent_decode_str(url.path().trim_matches('/')).decode_utf8().map_err(|_| bad("it is no text"))?;
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        let mut region = None;
        let mut endpoint = None;
        for (key, value) in url.query_pairs() {
            match &*key {
                "region" => region = Some(value.into_owned()),
                "endpoint" => {
                    let server = Url::parse(&value).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
                    endpoint = Some(server.ok_or_else(|| bad("`endpoint` must be a URL with http:// or https://"))?);
                }
                _ => return Err(bad("after the '?' there can be `region` and `endpoint`")),
            }
        }
        Ok(Self { text: text.to_owned(), name, prefix, region, endpoint })
    }
}

impl fmt::Display for BucketAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

updraft_protocol::json_as_text!(BucketAddress);

text_values! {
    /// The address of a bucket, or `off`.
    pub BucketOrOff(Option<BucketAddress>): parse_or_off, text_or_off;
}

fn parse_or_off(text: &str) -> Result<Option<BucketAddress>, String> {
    if text == "off" { Ok(None) } else { text.parse().map(Some) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_the_bucket_the_prefix_and_the_server() {
        let text = "s3://updates/acme/stable/?endpoint=http://127.0.0.1:8333&region=eu-central-1";
        let found: BucketAddress = text.parse().expect("valid");
        assert_eq!((found.name.as_str(), found.prefix.as_str()), ("updates", "acme/stable/"));
        assert_eq!(found.region.as_deref(), Some("eu-central-1"));
        assert_eq!(found.endpoint.as_ref().map(Url::as_str), Some("http://127.0.0.1:8333/"));
        assert_eq!(found.to_string(), text);
        let short: BucketAddress = "s3://updates".parse().expect("valid");
        assert_eq!((short.name.as_str(), short.prefix.as_str(), short.region), ("updates", "", None));
        assert_eq!("off".parse(), Ok(BucketOrOff(None)));
    }

    #[test]
    fn an_invalid_address_is_rejected_with_the_reason_and_without_secrets() {
        for (text, reason) in [
            ("updates", "relative URL"),
            ("https://updates.example.com/", "s3://"),
            ("s3:///place", "name of the bucket"),
            ("s3://key:secret@updates", "AWS_ACCESS_KEY_ID"),
            ("s3://updates?colour=red", "`region`"),
            ("s3://updates?endpoint=ftp://a", "http://"),
        ] {
            let error = text.parse::<BucketAddress>().expect_err(text);
            assert!(error.contains(reason) && !error.contains("secret@"), "{error}");
        }
    }
}
