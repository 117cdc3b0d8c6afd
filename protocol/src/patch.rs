//! Patches (delta updates), as signed targets describe them.
//!
//! A patch rebuilds the artifact of one release from that of another, byte for byte. The target path names both by
//! their SHA-256: `patches/PRODUCT/FROM/TO`. The output is accepted only if it is the signed artifact, so a wrong patch
//! costs only time. Nodes that cannot use a patch ignore it, and fetch the artifact.

use crate::digest::Digest;
use crate::limits::{MAX_ARTIFACT_BYTES, MAX_MANIFEST_BYTES};
use crate::names::Product;
use crate::release::{ArtifactFormat, ManifestRef, Release};
use crate::tuf::{CustomJson, TargetInfo};

/// The schema version of a patch's `custom.updraft` field. Also identifies the bytes that packing a directory produces:
/// both schemas need new numbers if another packer, or another version of zstd, produces different bytes.
const PLAIN_SCHEMA: u64 = 1;
/// The schema of a patch that sees through compressed files. Updraft 0.1.0 ignores such a patch.
pub const RECOMPRESSING_SCHEMA: u64 = 2;

/// The highest zstd level at which nodes repack a patched directory into its artifact.
const MAX_ZSTD_LEVEL: u8 = 19;

/// The start of every patch's target path.
const PREFIX: &str = "patches/";

/// The signed description of a patch (delta update), which turns one artifact into another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Patch {
    pub product: Product,
    /// SHA-256 of the base artifact.
    pub from: Digest,
    /// SHA-256 of the resulting artifact.
    pub to: Digest,
    /// SHA-256 of the patch itself.
    pub sha256: Digest,
    /// Size of the patch file, in bytes.
    pub length: u64,
    /// The manifest that lists the patch's pieces.
    pub manifest: ManifestRef,
    /// The zstd level at which the resulting artifact was packed. `None` if the artifact is a single file that is not
    /// packed.
    pub level: Option<u8>,
    /// For a patch that sees through compressed files: the disk space for their uncompressed data, in bytes. Applying
    /// it stops there.
    pub temporary_bytes: Option<u64>,
}

/// The nodes that can apply a patch that sees through compressed files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecompressionSupport {
    /// The seed, and all machines that install the product.
    Fleet,
    /// The seed, but not all of these machines.
    Seed,
    /// Not even the seed, which would refuse a push with such a patch.
    #[default]
    #[serde(other)]
    Absent,
}

impl RecompressionSupport {
    pub fn is_absent(&self) -> bool {
        *self == Self::Absent
    }
}

/// The JSON form of a patch's description: the field `custom.updraft` of its TUF target.
#[derive(serde::Serialize, serde::Deserialize)]
struct PatchDescription {
    schema: u64,
    manifest: ManifestRef,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    level: Option<u8>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    temporary_bytes: Option<u64>,
}

fn schema_for(temporary_bytes: Option<u64>) -> u64 {
    if temporary_bytes.is_some() { RECOMPRESSING_SCHEMA } else { PLAIN_SCHEMA }
}

impl Patch {
    /// The patch's TUF target path: `patches/PRODUCT/FROM/TO`.
    pub fn path(&self) -> String {
        format!("{PREFIX}{}/{}/{}", self.product, self.from, self.to)
    }

    /// Whether the patch can be applied to the installed directory tree of the release `from`, without that release's
    /// artifact. True if both the old and the new release unpack to directories.
    pub fn applies_to_tree_of(&self, from: &Release) -> bool {
        self.level.is_some() && from.format == ArtifactFormat::TarZst
    }

    /// Parses the product and the two artifacts from the path of a patch. `None` for any other path.
    pub fn parse_path(path: &str) -> Option<(Product, Digest, Digest)> {
        let mut parts = path.strip_prefix(PREFIX)?.split('/');
        let product = parts.next()?;
        let from = parts.next()?;
        let to = parts.next()?;
        let names = (product.parse().ok()?, from.parse().ok()?, to.parse().ok()?);
        parts.next().is_none().then_some(names)
    }

    /// Reads the patch that `target`, from verified metadata, describes at `path`. `None` unless it is a patch that
    /// this version can use.
    pub fn from_target(path: &str, target: &TargetInfo) -> Option<Self> {
        let (product, from, to) = Self::parse_path(path)?;
        let custom = target.custom.as_ref()?.value();
        let PatchDescription { schema, manifest, level, temporary_bytes } =
            serde::Deserialize::deserialize(custom.get("updraft")?).ok()?;
        let is_usable = schema == schema_for(temporary_bytes)
            && (1..=MAX_ARTIFACT_BYTES).contains(&target.length)
            && manifest.length <= MAX_MANIFEST_BYTES
            && level.is_none_or(|level| (1..=MAX_ZSTD_LEVEL).contains(&level));
        let sha256 = target.sha256()?;
        is_usable.then_some(Self { product, from, to, sha256, length: target.length, manifest, level, temporary_bytes })
    }

    /// The target that describes this patch, to be signed.
    pub fn to_target(&self) -> TargetInfo {
        let Self { manifest, level, temporary_bytes, .. } = *self;
        let description = PatchDescription { schema: schema_for(temporary_bytes), manifest, level, temporary_bytes };
        let mut target = TargetInfo::new(self.length, self.sha256);
        target.custom = Some(CustomJson::new(&serde_json::json!({ "updraft": description })));
        target
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patch() -> Patch {
        Patch {
            product: "editor".parse().expect("a name"),
            from: Digest::of(b"old"),
            to: Digest::of(b"new"),
            sha256: Digest::of(b"patch"),
            length: 5,
            manifest: ManifestRef { sha256: Digest::of(b"manifest"), length: 64 },
            level: Some(9),
            temporary_bytes: None,
        }
    }

    /// The test patch with one field of `custom.updraft` changed.
    fn with(field: &str, value: impl Into<serde_json::Value>) -> Option<Patch> {
        let mut target = patch().to_target();
        let mut custom = target.custom.as_ref().expect("a description").value();
        custom["updraft"][field] = value.into();
        target.custom = Some(CustomJson::new(&custom));
        Patch::from_target(&patch().path(), &target)
    }

    #[test]
    fn a_patch_round_trips_through_its_target() {
        for patch in [patch(), Patch { level: None, ..patch() }, Patch { temporary_bytes: Some(7), ..patch() }] {
            assert_eq!(Patch::from_target(&patch.path(), &patch.to_target()), Some(patch));
        }
    }

    #[test]
    fn a_patch_that_this_version_cannot_use_is_ignored() {
        assert_eq!(with("note", "unknown fields do not matter"), Some(patch()));
        for (field, value) in
            [("schema", 0), ("schema", 2), ("level", 0), ("level", 20), ("level", 300), ("manifest", 1)]
        {
            assert_eq!(with(field, value), None, "{field} {value}");
        }
        let manifest = serde_json::json!({ "sha256": Digest::ZERO, "length": MAX_MANIFEST_BYTES + 1 });
        assert_eq!(with("manifest", manifest), None);
        for length in [0, MAX_ARTIFACT_BYTES + 1] {
            let target = TargetInfo { length, ..patch().to_target() };
            assert_eq!(Patch::from_target(&patch().path(), &target), None);
        }
        assert_eq!(Patch::from_target(&patch().path(), &TargetInfo::of(b"x")), None);
    }

    #[test]
    fn only_a_patch_through_compressed_files_has_a_schema_that_the_first_version_ignores() {
        for (temporary_bytes, schema) in [(None, 1), (Some(7), 2)] {
            let target = Patch { temporary_bytes, ..patch() }.to_target();
            assert_eq!(target.custom.expect("a description").value()["updraft"]["schema"], schema);
        }
    }

    #[test]
    fn a_path_has_exactly_one_form() {
        let path = patch().path();
        assert!(Patch::parse_path(&path).is_some());
        for bad in [
            format!("{path}/x"),
            format!("/{path}"),
            path.replace("patches/", "releases/"),
            path.replace("editor", "Editor"),
            path.to_uppercase(),
            "patches/editor".to_owned(),
        ] {
            assert_eq!(Patch::parse_path(&bad), None, "{bad}");
        }
    }
}
