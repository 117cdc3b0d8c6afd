//! The request to publish a release: the arguments of `updraft publish`, and the body of `POST /v1/publish`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::ArgPredicate;
use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_archive::{DEFAULT_LEVEL, MAX_LEVEL, MIN_LEVEL};
use updraft_engine::publish::retire::KEPT_VERSIONS;
use updraft_platform::access;
use updraft_platform::bounded;
use updraft_protocol::limits::MAX_INLINE_NOTES_BYTES;
use updraft_protocol::names::{
    Channel, Platform, Product, ReleaseId, optional_version_from_json, parse_version, version_from_json,
};
use updraft_protocol::release::ReleaseContent;
use updraft_protocol::rollout::RolloutSchedule;

/// A request to publish a release. The field comments are the help of `updraft publish`.
#[derive(Debug, Clone, PartialEq, Eq, Args, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct PublishRequest {
    /// A directory or an archive (.tar.gz .tar.zst .tar.xz .tar.bz2 .tar .zip ...), or any other file, which is installed as it is
    #[arg(value_name = "PATH", required = false, required_unless_present_any = ["compose", "image"])]
    #[arg(default_value_ifs = [("compose", ArgPredicate::IsPresent, "."), ("image", ArgPredicate::IsPresent, ".")])]
    pub path: PathBuf,
    /// The product
    #[arg(long, value_name = "P")]
    pub product: Product,
    /// The semantic version of the release
    #[arg(id = "release", long = "version", value_name = "V", value_parser = parse_version)]
    #[serde(deserialize_with = "version_from_json")]
    pub version: Version,
    /// The channel that offers the release
    #[arg(long, value_name = "C", default_value_t = Channel::stable())]
    pub channel: Channel,
    /// A channel to which the release may be promoted later; repeatable. This cannot be changed after publishing
    #[arg(long, value_name = "C")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub also_on: Vec<Channel>,
    /// Staged rollout: 10@now,50@+1d,100@+3d for percentages of the fleet, or ring=lab@now for canary machines with a
    /// label [default: the plan of the channel, or all machines now]
    #[arg(long, value_name = "STAGES")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutSchedule>,
    /// The target platform, such as linux-x86_64, or any
    #[arg(long, value_name = "T", default_value_t = Platform::any())]
    pub platform: Platform,
    /// The oldest version that may update directly to this one
    #[arg(long, value_name = "V", value_parser = parse_version)]
    #[serde(default, deserialize_with = "optional_version_from_json")]
    pub min_from: Option<Version>,
    /// A file with release notes, at most 1 KiB of UTF-8
    #[arg(long, value_name = "FILE", value_parser = read_notes)]
    #[serde(default)]
    pub notes: Option<String>,
    /// Mark the release as critical: it does not wait for maintenance windows
    #[arg(long)]
    #[serde(default)]
    pub critical: bool,
    /// Older releases cannot read this release's data, for example after a migration: a machine that has started it
    /// never rolls back
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub irreversible: bool,
    /// Attributes of the artifact for other update clients, such as `tauri.signature`.
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
    /// Strip the single top directory (app-1.2.0/), as `tar --strip-components=1` does
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strip_top: bool,
    /// Publish an archive as one file, which machines do not unpack. Implied for macOS and Windows, and by --attribute
    #[arg(long, conflicts_with = "strip_top")]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub as_file: bool,
    /// Check and pack, but sign and publish nothing
    #[arg(long)]
    #[serde(default)]
    pub dry_run: bool,
    /// Publish even if a check predicts that the release will not run
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub yes: bool,
    /// The zstd compression level for a directory or an archive
    #[arg(long, value_name = "N", default_value_t = DEFAULT_LEVEL, value_parser = clap::value_parser!(i32).range(i64::from(MIN_LEVEL)..=i64::from(MAX_LEVEL)))]
    pub level: i32,
    /// Upper limit for the modification times of packed files, in seconds since 1970.
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_date_epoch: Option<i64>,
    /// The digests that the client has computed while it packed the directory. The node checks the entries of that
    /// archive, and does not hash them again. No machine installs a release whose digests are wrong.
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<ReleaseContent>,
    /// Keep the newest N versions and any version that a channel needs; retire the rest
    #[arg(long, value_name = "N", default_value_t = KEPT_VERSIONS, value_parser = clap::value_parser!(u32).range(1..))]
    #[serde(default = "kept_versions")]
    pub keep: u32,
    /// Disable delta updates: make no patches from earlier versions
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_patches: bool,
    /// Make a delta update (patch) from this version; repeatable [default: the versions that most machines run]
    #[arg(long, value_name = "V", value_parser = parse_version, conflicts_with = "no_patches")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub patch_from: Vec<Version>,
    /// The publisher's key, or a directory with it [default: the keys in the data directory]
    #[arg(long, visible_alias = "keys", value_name = "FILE|DIR")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
}

fn kept_versions() -> u32 {
    KEPT_VERSIONS
}

fn read_notes(path: &str) -> Result<String, String> {
    let path = Path::new(path);
    bounded::read_text(path, MAX_INLINE_NOTES_BYTES as u64).map_err(|error| {
        let reason = access::explain(path, &error);
        format!("{reason}; notes are a file of at most {MAX_INLINE_NOTES_BYTES} bytes of UTF-8")
    })
}

impl PublishRequest {
    /// Creates a request for every platform, on the channel `stable`.
    pub fn new(path: PathBuf, product: Product, version: Version, level: i32) -> Self {
        Self {
            path,
            product,
            version,
            channel: Channel::stable(),
            also_on: Vec::new(),
            rollout: None,
            platform: Platform::any(),
            min_from: None,
            notes: None,
            critical: false,
            irreversible: false,
            attributes: BTreeMap::new(),
            strip_top: false,
            as_file: false,
            dry_run: false,
            yes: false,
            level,
            source_date_epoch: None,
            content: None,
            keep: KEPT_VERSIONS,
            no_patches: false,
            patch_from: Vec::new(),
            key: None,
        }
    }

    /// The release's product, version and platform.
    pub fn id(&self) -> ReleaseId {
        let product = self.product.clone();
        let version = self.version.clone();
        let platform = self.platform.clone();
        ReleaseId { product, version, platform }
    }
}
