//! Sparkle and `WinSparkle`: an appcast at `/feeds/sparkle/PRODUCT/PLATFORM.xml`.
//!
//! The client does not send its version. It compares `sparkle:version` with its build number, which is often no
//! semantic version, so the publisher can state it.

use std::fmt::Write as _;

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};

use super::{FeedError, FeedRequest, UpdateOffer, platforms};

pub(super) fn handle(request: &mut FeedRequest<'_>) -> Result<Response, FeedError> {
    let platform = request.path.strip_suffix(".xml").and_then(|platform| platform.split_once('-'));
    let (system, arch) = platform.ok_or_else(|| {
        FeedError::not_found("the feed's URL must end in /PLATFORM.xml, such as /macos-universal.xml")
    })?;
    let offer = request.find_update(None, platforms(system, arch, None)?, request.parameter("id"))?;
    let kind = [(CONTENT_TYPE, "application/rss+xml; charset=utf-8")];
    Ok((kind, render(request.product.as_str(), offer.as_ref())).into_response())
}

pub(super) fn render(product: &str, offer: Option<&UpdateOffer>) -> String {
    let mut text = format!(
        r#"<?xml version="1.0" encoding="utf-8"?>
<rss version="2.0" xmlns:sparkle="http://www.andymatuschak.org/xml-namespaces/sparkle">
<channel>
<title>{product}</title>
"#
    );
    if let Some(offer) = offer {
        let version = escape_xml(offer.attributes.get("sparkle.version").unwrap_or(&offer.version));
        let signature = offer.attributes.get("sparkle.signature").map(|signature| escape_xml(signature));
        let signature = signature.map(|text| format!(" sparkle:edSignature=\"{text}\"")).unwrap_or_default();
        let notes = offer.notes.as_deref().map(escape_xml).unwrap_or_default();
        let UpdateOffer { version: shown, url, length, .. } = offer;
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            r#"<item>
<title>{shown}</title>
<sparkle:version>{version}</sparkle:version>
<sparkle:shortVersionString>{shown}</sparkle:shortVersionString>
<description sparkle:format="plain-text">{notes}</description>
<enclosure url="{url}" length="{length}" type="application/octet-stream"{signature}/>
</item>
"#
        );
    }
    text.push_str("</channel>\n</rss>\n");
    text
}

/// Escapes text for XML, and drops characters that XML cannot hold.
fn escape_xml(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\u{fffe}' | '\u{ffff}' => {}
            c if c.is_control() && !matches!(c, '\n' | '\t') => {}
            c => escaped.push(c),
        }
    }
    escaped
}
