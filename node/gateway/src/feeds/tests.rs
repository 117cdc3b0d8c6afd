//! The full response that each client gets, and the meaning of its request.

use std::collections::BTreeMap;

use serde_json::json;
use updraft_protocol::digest::Digest;

use super::*;

fn offer(platform: &str, name: &str, attributes: &[(&str, &str)]) -> UpdateOffer {
    UpdateOffer {
        attempts: 0,
        product: "editor".parse().expect("a name"),
        version: "1.10.0".to_owned(),
        platform: platform.parse().expect("a name"),
        url: format!("https://u.example/releases/editor/1.10.0/{platform}/{name}"),
        sha256: Digest::ZERO,
        length: 10,
        notes: Some("Faster & <better>".to_owned()),
        target: format!("releases/editor/1.10.0/{platform}/{name}"),
        format: ArtifactFormat::File,
        attributes: attributes.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
    }
}

fn names(platforms: &[Platform]) -> Vec<&str> {
    platforms.iter().map(Platform::as_str).collect()
}

#[test]
fn clients_have_other_names_for_platforms() {
    for (system, machine, format, expected) in [
        ("linux", "x86_64", Some("appimage"), &["linux-x86_64-appimage", "linux-x86_64"][..]),
        ("darwin", "arm64", None, &["macos-aarch64", "macos-universal"]),
        ("darwin", "universal", None, &["macos-universal"]),
        ("win32", "x64", None, &["windows-x86_64"]),
        ("linux", "armv7", None, &["linux-arm"]),
    ] {
        assert_eq!(names(&platforms(system, machine, format).expect("valid")), expected);
    }
    assert!(platforms("linux", "../x", None).is_err());
}

#[test]
fn a_directory_is_not_offered_to_apps() {
    let file = offer("linux-x86_64", "editor.AppImage", &[]);
    assert_eq!(into_offer(UpdateResponse::Offer(file.clone())), Ok(Some(file.clone())));
    let packed = UpdateOffer { format: ArtifactFormat::TarZst, ..file };
    let FeedError(status, reason) = into_offer(UpdateResponse::Offer(packed)).expect_err("a directory");
    assert_eq!(status, StatusCode::NOT_FOUND);
    assert!(reason.contains("editor 1.10.0 is a directory: use its files at /sites/editor/"), "{reason}");
}

#[test]
fn a_node_that_may_be_out_of_date_never_responds_with_no_update() {
    let FeedError(status, _) = into_offer(UpdateResponse::OutOfDate("it is old".to_owned())).expect_err("nobody knows");
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
}

#[test]
fn tauri_gets_the_signature_of_the_app_or_a_reason() {
    let signed = offer("linux-x86_64", "editor.AppImage", &[("tauri.signature", "dW50")]);
    let expected = json!({
        "version": "1.10.0",
        "url": "https://u.example/releases/editor/1.10.0/linux-x86_64/editor.AppImage",
        "signature": "dW50",
        "notes": "Faster & <better>",
    });
    assert_eq!(tauri::render(&signed), Ok(expected));
    let FeedError(status, reason) =
        tauri::render(&UpdateOffer { attributes: BTreeMap::new(), ..signed }).expect_err("unsigned");
    assert_eq!(status, StatusCode::NOT_FOUND);
    assert_eq!(reason, "1.10.0 has no signature for Tauri: publish it beside editor.AppImage.sig");
}

#[test]
fn electron_gets_every_format_of_the_newest_version() {
    let sha512 = Digest::ZERO.to_string().repeat(2);
    let older = UpdateOffer { version: "1.9.0".to_owned(), ..offer("linux-x86_64-rpm", "editor.rpm", &[]) };
    let offers = [
        older,
        offer("linux-x86_64", "editor.AppImage", &[("sha512", &sha512)]),
        offer("linux-x86_64-deb", "editor.deb", &[]),
    ];
    let expected = json!({
        "version": "1.10.0",
        "files": [
            {
                "url": "https://u.example/releases/editor/1.10.0/linux-x86_64/editor.AppImage",
                "size": 10,
                "sha512": format!("{}==", "A".repeat(86)),
            },
            {
                "url": "https://u.example/releases/editor/1.10.0/linux-x86_64-deb/editor.deb",
                "size": 10,
                "sha2": "0".repeat(64),
            },
        ],
        "releaseNotes": "Faster & <better>",
    });
    assert_eq!(electron::render(&offers), expected);
    assert_eq!(electron::render(&[]), json!({ "version": "0.0.0", "files": [], "stagingPercentage": 0 }));
}

#[test]
fn the_file_that_electron_requests_names_channel_and_platform() {
    let read =
        |file| electron::parse_file_name(file).map(|(channel, platforms)| (channel, names(&platforms).join(" ")));
    let linux = |machine: &str| {
        let formats = ["", "-appimage", "-deb", "-rpm", "-pacman"];
        formats.map(|format| format!("linux-{machine}{format}")).join(" ")
    };
    assert_eq!(read("latest-linux.yml"), Ok(("latest", linux("x86_64"))));
    assert_eq!(read("beta-linux-arm64.yml"), Ok(("beta", linux("aarch64"))));
    assert_eq!(read("latest-mac.yml"), Ok(("latest", "macos-universal macos-x86_64 macos-aarch64".to_owned())));
    assert_eq!(read("latest.yml"), Ok(("latest", "windows-x86_64 windows-aarch64 windows-x86".to_owned())));
    assert!(read("editor.AppImage.blockmap").is_err());
}

#[test]
fn velopack_gets_the_package_by_its_name() {
    let package = offer("linux-x86_64", "Editor-1.10.0-linux-full.nupkg", &[("sha1", "ab")]);
    let expected = json!({ "Assets": [{
        "PackageId": "Editor",
        "Version": "1.10.0",
        "Type": "Full",
        "FileName": "Editor-1.10.0-linux-full.nupkg",
        "SHA1": "AB",
        "SHA256": "0".repeat(64),
        "Size": 10,
        "NotesMarkdown": "Faster & <better>",
    }] });
    assert_eq!(velopack::render(Some(&package), "Editor"), expected);
    assert_eq!(velopack::render(None, "Editor"), json!({ "Assets": [] }));
}

#[test]
fn a_channel_of_velopack_names_the_platform() {
    let read = |channel| {
        let (channel, platforms) = velopack::parse_channel(channel).ok()?;
        Some((channel.map(|channel| channel.to_string()), platforms[1].to_string()))
    };
    for (channel, ours, platform) in [
        ("linux", None, "linux-x86_64"),
        ("linux-arm64", None, "linux-aarch64"),
        ("win-beta", Some("beta"), "windows-x86_64"),
        ("osx-arm64-pre-release", Some("pre-release"), "macos-aarch64"),
    ] {
        assert_eq!(read(channel), Some((ours.map(str::to_owned), platform.to_owned())), "{channel}");
    }
    assert_eq!(read("beta"), None);
}

#[test]
fn squirrel_gets_a_url_and_a_name() {
    let expected = json!({
        "url": "https://u.example/releases/editor/1.10.0/macos-universal/editor.zip",
        "name": "1.10.0",
        "notes": "Faster & <better>",
    });
    assert_eq!(squirrel::render(&offer("macos-universal", "editor.zip", &[])), expected);
}

#[test]
fn sparkle_gets_an_appcast() {
    let attributes = [("sparkle.version", "1234"), ("sparkle.signature", "ab+/=")];
    let text = sparkle::render("editor", Some(&offer("macos-universal", "editor.zip", &attributes)));
    let expected = r#"<?xml version="1.0" encoding="utf-8"?>
<rss version="2.0" xmlns:sparkle="http://www.andymatuschak.org/xml-namespaces/sparkle">
<channel>
<title>editor</title>
<item>
<title>1.10.0</title>
<sparkle:version>1234</sparkle:version>
<sparkle:shortVersionString>1.10.0</sparkle:shortVersionString>
<description sparkle:format="plain-text">Faster &amp; &lt;better&gt;</description>
<enclosure url="https://u.example/releases/editor/1.10.0/macos-universal/editor.zip" length="10" type="application/octet-stream" sparkle:edSignature="ab+/="/>
</item>
</channel>
</rss>
"#;
    assert_eq!(text, expected);
    assert!(!sparkle::render("editor", None).contains("<item>"));
}
