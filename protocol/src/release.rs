//! Releases, as signed targets describe them.
//!
//! A release is a TUF target (TUF 4.5) whose `custom.updraft` describes it. The description and the target path both
//! state product, version and platform, and must agree, so that one release cannot pass for another. A node ignores
//! fields that it does not know, unless `critical_fields` lists them.

use std::collections::{BTreeMap, BTreeSet};

use semver::Version;
use serde_json::Value;

use crate::canonical::is_default;
use crate::digest::Digest;
use crate::limits::{
    MAX_ARTIFACT_BYTES, MAX_ATTRIBUTES, MAX_ATTRIBUTES_BYTES, MAX_CHANNELS, MAX_CONTENT_BYTES, MAX_CONTENT_ENTRIES,
    MAX_CRITICAL_FIELDS, MAX_INLINE_NOTES_BYTES, MAX_MANIFEST_BYTES,
};
use crate::names::{Channel, FileName, InvalidName, ReleaseId, parse_version};
use crate::tuf::{CustomJson, TargetInfo};

/// The version of `custom.updraft` that this version of Updraft writes and reads.
const SCHEMA: u64 = 1;

/// Maximum size of a separate release notes file, in bytes. Bounds the download for showing release notes.
const MAX_NOTES_FILE_BYTES: u64 = 1024 * 1024;

/// Reasons why a target is not a release that this node can use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseError {
    /// The path is not a release path.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// The description is missing or has the wrong shape.
    #[error("the release's description is malformed: {0}")]
    Malformed(String),
    /// The description has a schema that this version does not know.
    #[error(
        "the release is described by schema {0}; this version of updraft reads schema {SCHEMA}. Update updraft first"
    )]
    Schema(u64),
    /// The description contradicts the path.
    #[error("the release's {field} is '{stated}', but its path says '{path}'")]
    Contradiction {
        /// The component that differs.
        field: &'static str,
        /// The value in the description.
        stated: String,
        path: String,
    },
    /// A field that the publisher declared critical and this version does not know.
    #[error("the release needs '{0}', which this version of updraft does not know. Update updraft first")]
    Critical(String),
    /// A number or list beyond its limit.
    #[error("the release's {what} is {found}; at most {limit} is allowed")]
    TooLarge {
        /// The name of the number or list.
        what: &'static str,
        found: u64,
        /// The largest value allowed.
        limit: u64,
    },
    /// The target states no SHA-256.
    #[error("the release states no sha256")]
    NoDigest,
}

/// The packaging format of an artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub enum ArtifactFormat {
    /// A directory, as `publish` packs it: a tar archive, compressed with zstd.
    #[serde(rename = "tar.zst")]
    TarZst,
    /// One file, installed as it is.
    #[serde(rename = "file")]
    File,
}

crate::display_as_in_json!(ArtifactFormat);

/// The digest and size of an artifact's unpacked content, taken over one canonical byte stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReleaseContent {
    /// SHA-256 of the unpacked content as one canonical byte stream.
    pub sha256: Digest,
    pub length: u64,
    /// Number of files, directories and links.
    pub entries: u64,
    /// SHA-256 of the same stream with each file's SHA-256 in place of its data and padding. With it, a node verifies a
    /// tree without reading the files that a patch left unchanged. `None` for a single file, and from Updraft 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_sha256: Option<Digest>,
}

/// A reference to the manifest that lists the artifact's pieces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ManifestRef {
    /// SHA-256 of the manifest.
    pub sha256: Digest,
    pub length: u64,
}

/// The publisher's release notes.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(untagged)]
pub enum ReleaseNotes {
    /// A short text.
    Text(String),
    /// A longer text, in a file of its own.
    File { sha256: Digest, length: u64 },
    #[default]
    None,
}

impl ReleaseNotes {
    fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }
}

/// One build of one version of one product, as its publisher signed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// Product, version and platform.
    pub id: ReleaseId,
    /// The artifact's file name.
    pub file_name: FileName,
    /// The target path.
    pub path: String,
    /// SHA-256 of the artifact.
    pub artifact: Digest,
    /// Size of the artifact, in bytes.
    pub length: u64,
    /// The packaging format of the artifact.
    pub format: ArtifactFormat,
    /// The digest and size of the artifact's unpacked content.
    pub content: ReleaseContent,
    /// The manifest that lists the artifact's pieces.
    pub manifest: ManifestRef,
    /// The only channels that may point to this release.
    pub channels: BTreeSet<Channel>,
    /// The lowest installed version that can update directly to this one.
    pub min_from: Option<Version>,
    pub notes: ReleaseNotes,
    /// Whether the release is more urgent than an ordinary update.
    pub critical: bool,
    /// The newest irreversible release up to this one. No version below it can read this release's data.
    pub irreversible_since: Option<Version>,
    /// Whether the artifact has steps, such as a migration, that a machine must run.
    pub has_steps: bool,
    /// Attributes of the artifact for update clients other than Updraft, such as `tauri.signature`.
    pub attributes: BTreeMap<String, String>,
}

/// The JSON form of a release's description: the field `custom.updraft` of its TUF target.
#[derive(serde::Serialize, serde::Deserialize)]
struct ReleaseDescription {
    schema: u64,
    product: String,
    version: String,
    platform: String,
    format: ArtifactFormat,
    content: ReleaseContent,
    manifest: ManifestRef,
    channels: BTreeSet<Channel>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    min_from: Option<String>,
    #[serde(default, skip_serializing_if = "ReleaseNotes::is_none")]
    notes: ReleaseNotes,
    #[serde(default, skip_serializing_if = "is_default")]
    critical: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    irreversible_since: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    steps: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    critical_fields: Vec<String>,
}

/// The description fields that this version knows. A release whose `critical_fields` names any other field is refused.
const KNOWN_FIELDS: [&str; 15] = [
    "schema",
    "product",
    "version",
    "platform",
    "format",
    "content",
    "manifest",
    "channels",
    "min_from",
    "notes",
    "critical",
    "irreversible_since",
    "steps",
    "attributes",
    "critical_fields",
];

/// The fields that decide whether this version can read the rest of a description. Parsed first.
#[derive(serde::Deserialize)]
struct ReleasePreamble {
    schema: u64,
    #[serde(default)]
    critical_fields: Vec<String>,
}

fn check_limit(what: &'static str, found: u64, limit: u64) -> Result<(), ReleaseError> {
    if found > limit { Err(ReleaseError::TooLarge { what, found, limit }) } else { Ok(()) }
}

fn count(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}

fn check_match(field: &'static str, stated: &str, path: &str) -> Result<(), ReleaseError> {
    if stated == path {
        return Ok(());
    }
    let stated = stated.chars().take(80).flat_map(char::escape_debug).collect();
    Err(ReleaseError::Contradiction { field, stated, path: path.to_owned() })
}

impl Release {
    /// Reads the release that `target`, from verified metadata, describes at `path`.
    ///
    /// # Errors
    ///
    /// Fails if the path is invalid, the SHA-256 is missing, or the description is malformed, too new, over a limit or
    /// contradicts the path.
    pub fn from_target(path: &str, target: &TargetInfo) -> Result<Self, ReleaseError> {
        let (id, file_name) = ReleaseId::from_path(path)?;
        let custom = target.custom.as_ref().map(CustomJson::value);
        let value = custom.as_ref().and_then(|custom| custom.get("updraft")).filter(|value| value.is_object());
        let value = value.ok_or_else(|| ReleaseError::Malformed("the object custom.updraft is missing".to_owned()))?;
        let description = read_description(value)?;

        check_match("product", &description.product, id.product.as_str())?;
        check_match("version", &description.version, &id.version.to_string())?;
        check_match("platform", &description.platform, id.platform.as_str())?;
        let irreversible_since = description.irreversible_since.as_deref().map(parse_version).transpose()?;
        let release = Self {
            artifact: target.sha256().ok_or(ReleaseError::NoDigest)?,
            length: target.length,
            format: description.format,
            content: description.content,
            manifest: description.manifest,
            channels: description.channels,
            min_from: description.min_from.as_deref().map(parse_version).transpose()?,
            notes: description.notes,
            critical: description.critical,
            // A later version would keep machines from this very release.
            irreversible_since: irreversible_since.map(|since| since.min(id.version.clone())),
            has_steps: description.steps,
            attributes: description.attributes,
            path: path.to_owned(),
            id,
            file_name,
        };
        release.check_limits()?;
        Ok(release)
    }

    /// Checks every number and list against its limit. A publisher does so before signing, and a node before accepting.
    ///
    /// # Errors
    ///
    /// [`ReleaseError::TooLarge`] for the first value over its limit.
    pub fn check_limits(&self) -> Result<(), ReleaseError> {
        check_limit("artifact length", self.length, MAX_ARTIFACT_BYTES)?;
        check_limit("content length", self.content.length, MAX_CONTENT_BYTES)?;
        check_limit("number of entries", self.content.entries, MAX_CONTENT_ENTRIES)?;
        check_limit("manifest length", self.manifest.length, MAX_MANIFEST_BYTES)?;
        check_limit("number of channels", count(self.channels.len()), count(MAX_CHANNELS))?;
        check_limit("number of attributes", count(self.attributes.len()), count(MAX_ATTRIBUTES))?;
        let attributes = self.attributes.iter().map(|(key, value)| key.len() + value.len()).sum();
        check_limit("length of all attributes", count(attributes), count(MAX_ATTRIBUTES_BYTES))?;
        match &self.notes {
            ReleaseNotes::None => Ok(()),
            ReleaseNotes::Text(text) => check_limit("notes", count(text.len()), count(MAX_INLINE_NOTES_BYTES)),
            ReleaseNotes::File { length, .. } => check_limit("notes file", *length, MAX_NOTES_FILE_BYTES),
        }
    }

    /// The target that describes this release, to be signed.
    pub fn to_target(&self) -> TargetInfo {
        // A node that ignored these fields would skip a migration, or roll back across one.
        let critical_fields = [("irreversible_since", self.irreversible_since.is_some()), ("steps", self.has_steps)];
        let description = ReleaseDescription {
            schema: SCHEMA,
            product: self.id.product.to_string(),
            version: self.id.version.to_string(),
            platform: self.id.platform.to_string(),
            format: self.format,
            content: self.content,
            manifest: self.manifest,
            channels: self.channels.clone(),
            min_from: self.min_from.as_ref().map(Version::to_string),
            notes: self.notes.clone(),
            critical: self.critical,
            attributes: self.attributes.clone(),
            irreversible_since: self.irreversible_since.as_ref().map(Version::to_string),
            steps: self.has_steps,
            critical_fields: critical_fields
                .iter()
                .filter(|(_, is_set)| *is_set)
                .map(|(name, _)| (*name).to_owned())
                .collect(),
        };
        let mut target = TargetInfo::new(self.length, self.artifact);
        target.custom = Some(CustomJson::new(&serde_json::json!({ "updraft": description })));
        target
    }
}

fn read_description(value: &Value) -> Result<ReleaseDescription, ReleaseError> {
    let malformed = |error: serde_json::Error| ReleaseError::Malformed(error.to_string());
    let preamble: ReleasePreamble = serde::Deserialize::deserialize(value).map_err(malformed)?;
    if preamble.schema != SCHEMA {
        return Err(ReleaseError::Schema(preamble.schema));
    }
    check_limit("number of critical fields", count(preamble.critical_fields.len()), count(MAX_CRITICAL_FIELDS))?;
    let unknown = |field: &&String| !KNOWN_FIELDS.contains(&field.as_str());
    if let Some(field) = preamble.critical_fields.iter().find(unknown) {
        return Err(ReleaseError::Critical(field.chars().take(80).flat_map(char::escape_debug).collect()));
    }
    serde::Deserialize::deserialize(value).map_err(malformed)
}

/// The revision of a version: its build metadata, if that is a number. 0 without build metadata.
fn revision(version: &Version) -> Option<u64> {
    if version.build.is_empty() { Some(0) } else { version.build.parse().ok() }
}

/// Whether two versions are one release, because neither is newer. Build metadata has no order (Semantic Versioning,
/// item 10), except that a number is a revision: `1.5.0+2` replaces `1.5.0`.
pub fn is_same_release(a: &Version, b: &Version) -> bool {
    a.cmp_precedence(b).is_eq() && revision(a).zip(revision(b)).is_none_or(|(a, b)| a == b)
}

/// Whether an operator who writes `named` may mean `version`. A version without build metadata means all its builds.
pub fn may_name(named: &Version, version: &Version) -> bool {
    is_same_release(named, version) || named.build.is_empty() && named.cmp_precedence(version).is_eq()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_and_irreversibility_are_critical_fields() {
        let release = Release { irreversible_since: Some(Version::new(1, 0, 0)), has_steps: true, ..release() };
        let target = release.to_target();
        let custom = target.custom.as_ref().expect("a description").value();
        assert_eq!(custom["updraft"]["critical_fields"], serde_json::json!(["irreversible_since", "steps"]));
        assert_eq!(Release::from_target(PATH, &target), Ok(release));
    }

    const PATH: &str = "releases/editor/1.2.3-rc.1+b7/linux-x86_64/editor.tar.zst";

    fn release() -> Release {
        let (id, file_name) = ReleaseId::from_path(PATH).expect("a release path");
        Release {
            id,
            file_name,
            path: PATH.to_owned(),
            artifact: Digest::of(b"artifact"),
            length: 8,
            format: ArtifactFormat::TarZst,
            content: ReleaseContent { sha256: Digest::of(b"content"), length: 100, entries: 3, files_sha256: None },
            manifest: ManifestRef { sha256: Digest::of(b"manifest"), length: 64 },
            channels: ["stable", "beta"].iter().map(|name| name.parse().expect("a channel")).collect(),
            min_from: Some(Version::new(1, 0, 0)),
            notes: ReleaseNotes::Text("Faster.".to_owned()),
            critical: true,
            irreversible_since: None,
            has_steps: false,
            attributes: BTreeMap::from([("tauri.signature".to_owned(), "dW50cnVzdGVk".to_owned())]),
        }
    }

    /// The target of `release()` with `custom.updraft` changed.
    fn edited(edit: impl FnOnce(&mut serde_json::Map<String, Value>)) -> TargetInfo {
        let mut target = release().to_target();
        let mut custom = target.custom.as_ref().map(CustomJson::value).expect("a description");
        edit(custom["updraft"].as_object_mut().expect("an object"));
        target.custom = Some(CustomJson::new(&custom));
        target
    }

    fn with(field: &str, value: impl Into<Value>) -> Result<Release, ReleaseError> {
        Release::from_target(PATH, &edited(|fields| _ = fields.insert(field.to_owned(), value.into())))
    }

    #[test]
    fn a_release_round_trips_through_its_target() {
        assert_eq!(Release::from_target(PATH, &release().to_target()), Ok(release()));
        let attributes = BTreeMap::new();
        let plain = Release { min_from: None, notes: ReleaseNotes::None, critical: false, attributes, ..release() };
        assert_eq!(Release::from_target(PATH, &plain.to_target()), Ok(plain));
        let notes = ReleaseNotes::File { sha256: Digest::of(b"notes"), length: 5000 };
        let long = Release { notes, ..release() };
        assert_eq!(Release::from_target(PATH, &long.to_target()), Ok(long));
    }

    #[test]
    fn a_description_that_contradicts_the_path_is_refused() {
        for (field, value) in
            [("product", "viewer"), ("version", "1.2.3-rc.1"), ("version", "1.2.3-rc.1+B7"), ("platform", "any")]
        {
            let found = with(field, value);
            assert!(
                matches!(found, Err(ReleaseError::Contradiction { field: named, .. }) if named == field),
                "{found:?}"
            );
        }
        let elsewhere = PATH.replace("linux-x86_64", "linux-aarch64");
        assert!(Release::from_target(&elsewhere, &release().to_target()).is_err());
    }

    #[test]
    fn an_unknown_field_is_ignored_unless_it_is_critical() {
        assert_eq!(with("sandbox", "strict"), Ok(release()));
        let critical = edited(|fields| {
            _ = fields.insert("critical_fields".to_owned(), vec!["channels", "sandbox"].into());
        });
        assert_eq!(Release::from_target(PATH, &critical), Err(ReleaseError::Critical("sandbox".to_owned())));
        assert_eq!(with("critical_fields", vec!["min_from"]), Ok(release()));
    }

    #[test]
    fn another_schema_is_refused_before_its_fields_are_read() {
        let other = edited(|fields| {
            fields.insert("schema".to_owned(), 2.into());
            fields.insert("content".to_owned(), "moved".into());
        });
        assert_eq!(Release::from_target(PATH, &other), Err(ReleaseError::Schema(2)));
    }

    #[test]
    fn every_number_and_list_has_a_limit() {
        let too_large = |found: Result<Release, ReleaseError>| matches!(found, Err(ReleaseError::TooLarge { .. }));
        let channels: Vec<String> = (0..=MAX_CHANNELS).map(|index| format!("c{index}")).collect();
        let fields: Vec<&str> = vec!["notes"; MAX_CRITICAL_FIELDS + 1];
        let sized = |length: u64, entries: u64| serde_json::json!({"sha256": Digest::ZERO, "length": length, "entries": entries});
        assert!(too_large(with("channels", channels)));
        assert!(too_large(with("critical_fields", fields)));
        assert!(too_large(with("notes", "n".repeat(MAX_INLINE_NOTES_BYTES + 1))));
        assert!(too_large(with("notes", serde_json::json!({"sha256": Digest::ZERO, "length": u64::MAX}))));
        assert!(too_large(with("content", sized(u64::MAX, 1))));
        assert!(too_large(with("content", sized(1, u64::MAX))));
        assert!(too_large(with("manifest", serde_json::json!({"sha256": Digest::ZERO, "length": u64::MAX}))));
        assert!(too_large(Release::from_target(PATH, &TargetInfo { length: u64::MAX, ..release().to_target() })));
        assert!(too_large(with("attributes", serde_json::json!({"key": "v".repeat(MAX_ATTRIBUTES_BYTES)}))));
        let many: BTreeMap<String, &str> = (0..=MAX_ATTRIBUTES).map(|number| (number.to_string(), "")).collect();
        assert!(too_large(with("attributes", serde_json::json!(many))));
        assert!(with("min_from", format!("1.0.0-{}", "a".repeat(200))).is_err());
    }

    #[test]
    fn a_target_without_description_or_digest_is_no_release() {
        assert!(Release::from_target(PATH, &TargetInfo::of(b"x")).is_err());
        let mut target = release().to_target();
        target.hashes = crate::tuf::Hashes::default();
        assert_eq!(Release::from_target(PATH, &target), Err(ReleaseError::NoDigest));
        assert!(Release::from_target("channels/editor/stable.json", &release().to_target()).is_err());
    }

    #[test]
    fn a_format_has_one_name() {
        for format in [ArtifactFormat::TarZst, ArtifactFormat::File] {
            assert_eq!(serde_json::to_value(format).expect("JSON"), format.to_string());
        }
    }

    #[test]
    fn build_metadata_does_not_make_a_version_newer() {
        let version = |text| Version::parse(text).expect("a version");
        for (a, b) in [("1.0.0+a", "1.0.0+b"), ("1.0.0", "1.0.0"), ("1.0.0+2", "1.0.0+a"), ("1.0.0+2", "1.0.0+02")] {
            assert!(is_same_release(&version(a), &version(b)), "{a} {b}");
        }
        for (older, newer) in
            [("1.0.0-rc.1", "1.0.0"), ("1.0.0", "1.0.0+2"), ("1.0.0+2", "1.0.0+10"), ("1.0.0+9", "1.0.1")]
        {
            assert!(!is_same_release(&version(older), &version(newer)) && version(older) < version(newer), "{newer}");
        }
    }
}
