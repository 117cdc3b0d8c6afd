//! The location of a web seed.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use updraft_protocol::limits::MAX_ADDRESS_BYTES;
use url::Url;

/// The base URL of a repository on an HTTP server, or a directory with a copy, such as on a USB stick.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebSeedUrl(Url);

impl FromStr for WebSeedUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = |reason: &str| {
            let text: String = text.chars().take(80).collect();
            format!(
                "'{text}' is not a URL such as https://cdn.example.com/updraft/ or a directory such as /media/stick: {reason}"
            )
        };
        // The limit applies to the form in which a ticket stores the URL.
        let check_length = |url: Url| {
            Some(Self(url))
                .filter(|url| url.to_string().len() <= MAX_ADDRESS_BYTES)
                .ok_or_else(|| bad(&format!("it is too long: a ticket holds at most {MAX_ADDRESS_BYTES} bytes")))
        };
        if Path::new(text).is_absolute() {
            return check_length(Url::from_directory_path(text).map_err(|()| bad("it cannot be a path"))?);
        }
        let mut url = Url::parse(text).map_err(|error| bad(&error.to_string()))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(bad("it must start with http:// or https://"));
        }
        if !url.username().is_empty() || url.password().is_some() {
            // The secret would leak into every message that names the web seed.
            return Err(bad("it must not hold a user or a password"));
        }
        if url.query().is_some() || url.fragment().is_some() {
            return Err(bad("paths are added to it, so it cannot have a '?' or a '#'"));
        }
        if !url.path().ends_with('/') {
            url.set_path(&format!("{}/", url.path()));
        }
        check_length(url)
    }
}

impl WebSeedUrl {
    /// The URL, which ends in a slash.
    pub fn url(&self) -> &Url {
        &self.0
    }
}

impl fmt::Display for WebSeedUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.to_file_path() {
            Ok(directory) if self.0.scheme() == "file" => write!(f, "{}", directory.display()),
            _ => f.write_str(self.0.as_str()),
        }
    }
}

updraft_protocol::json_as_text!(WebSeedUrl);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_ends_in_a_slash_and_survives_its_text() {
        for (text, shown) in [
            ("https://cdn.example.com", "https://cdn.example.com/"),
            ("http://192.0.2.1:8888/a/b", "http://192.0.2.1:8888/a/b/"),
            ("https://cdn.example.com/a/", "https://cdn.example.com/a/"),
            ("/media/my stick", "/media/my stick/"),
        ] {
            let url = WebSeedUrl::from_str(text).expect("valid");
            assert_eq!(url.to_string(), shown);
            assert_eq!(WebSeedUrl::from_str(shown), Ok(url));
        }
    }

    #[test]
    fn an_unusable_url_is_rejected_with_the_reason() {
        for (text, reason) in [
            ("cdn.example.com", "relative URL"),
            ("file:///media/stick", "http://"),
            ("ftp://cdn.example.com/", "http://"),
            ("https://me:secret@cdn.example.com/", "password"),
            ("https://cdn.example.com/?a=b", "'?'"),
            ("https://cdn.example.com/#a", "'#'"),
            (&format!("https://example.org/{}", "a".repeat(MAX_ADDRESS_BYTES)), "too long"),
            // Each takes six bytes in a URL.
            (&format!("https://example.org/{}", "ä".repeat(50)), "too long"),
        ] {
            let error = WebSeedUrl::from_str(text).expect_err(text);
            assert!(error.contains(reason), "{error}");
        }
    }
}
