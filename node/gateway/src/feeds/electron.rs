//! electron-updater, provider `generic`: `/feeds/electron/PRODUCT/latest-linux.yml`.
//!
//! The client does not send its version, and chooses the file by its extension and the architecture in its name. It
//! reads YAML, and so JSON. The protocol has no response for "no update".

use axum::response::Response;
use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use semver::Version;
use serde_json::{Value, json};
use updraft_protocol::names::Platform;

use super::{FeedError, FeedRequest, UpdateOffer, json_response, platforms};

/// The package formats that a feed for Linux lists. `None` stands for the platform without a format suffix.
const FORMATS: [Option<&str>; 5] = [None, Some("appimage"), Some("deb"), Some("rpm"), Some("pacman")];

/// The request header in which electron-updater sends the id of the app's installation.
const CALLER_HEADER: &str = "x-user-staging-id";

pub(super) fn handle(request: &mut FeedRequest<'_>) -> Result<Response, FeedError> {
    let (channel, platforms) = parse_file_name(&request.path)?;
    if channel != "latest" {
        request.channel = channel.parse().map_err(FeedError::bad_request)?;
    }
    let caller = request.headers.get(CALLER_HEADER).and_then(|id| id.to_str().ok()).map(str::to_owned);
    let mut offers: Vec<UpdateOffer> = Vec::new();
    for platform in &platforms {
        if let Ok(Some(offer)) = request.find_update(None, vec![platform.clone()], caller.clone())
            && !offers.iter().any(|other| other.url == offer.url)
        {
            offers.push(offer);
        }
    }
    if offers.is_empty() {
        // Fails only if this node has no file for any of these platforms.
        request.find_update(None, platforms, caller)?;
    }
    Ok(json_response(&render(&offers)))
}

/// The channel and the platforms that a file name like `latest-linux-arm64.yml` stands for.
pub(super) fn parse_file_name(file: &str) -> Result<(&str, Vec<Platform>), FeedError> {
    let name = file.strip_suffix(".yml").ok_or_else(|| FeedError::not_found("there is only latest*.yml here"))?;
    if let Some(channel) = name.strip_suffix("-mac") {
        return Ok((channel, platforms_of("macos", ["universal", "x86_64", "aarch64"])));
    }
    let Some((channel, arch)) = name.split_once("-linux") else {
        return Ok((name, platforms_of("windows", ["x86_64", "aarch64", "x86"])));
    };
    let arch = arch.strip_prefix('-').unwrap_or("x64");
    let mut found = Vec::new();
    for format in FORMATS {
        found.extend(platforms("linux", arch, format)?.into_iter().next());
    }
    Ok((channel, found))
}

fn platforms_of(system: &str, archs: [&str; 3]) -> Vec<Platform> {
    archs.iter().filter_map(|arch| format!("{system}-{arch}").parse().ok()).collect()
}

pub(super) fn render(offers: &[UpdateOffer]) -> Value {
    let version = |offer: &UpdateOffer| Version::parse(&offer.version).ok();
    let Some(newest) = offers.iter().max_by_key(|offer| version(offer)) else {
        // A stage of 0 % reaches nobody. Without it, apps that allow downgrades would take this for an older version.
        return json!({ "version": "0.0.0", "files": [], "stagingPercentage": 0 });
    };
    let files = offers.iter().filter(|offer| offer.version == newest.version).map(|offer| {
        let sha512 = offer.attributes.get("sha512").and_then(|hash| HEXLOWER_PERMISSIVE.decode(hash.as_bytes()).ok());
        match sha512 {
            Some(hash) => json!({ "url": offer.url, "size": offer.length, "sha512": BASE64.encode(&hash) }),
            None => json!({ "url": offer.url, "size": offer.length, "sha2": offer.sha256 }),
        }
    });
    let mut body = json!({ "version": newest.version, "files": files.collect::<Vec<_>>() });
    if let Some(notes) = &newest.notes {
        body["releaseNotes"] = notes.as_str().into();
    }
    body
}
