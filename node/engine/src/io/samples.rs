//! Data for unit tests.

use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, ReleaseId};
use updraft_protocol::release::{ArtifactFormat, ManifestRef, Release, ReleaseContent, ReleaseNotes};

/// Release 1.`minor`.0 of the product `app`.
pub(crate) fn release(minor: u64) -> Arc<Release> {
    let path = format!("releases/app/1.{minor}.0/any/app.tar.zst");
    let (id, file_name) = ReleaseId::from_path(&path).expect("a release path");
    let digest = |what: &str| Digest::of(format!("{what} {minor}").as_bytes());
    Arc::new(Release {
        id,
        file_name,
        path,
        artifact: digest("artifact"),
        length: 8,
        format: ArtifactFormat::TarZst,
        content: ReleaseContent { sha256: digest("content"), length: 100, entries: 3, files_sha256: None },
        manifest: ManifestRef { sha256: digest("manifest"), length: 64 },
        channels: [Channel::stable()].into(),
        min_from: None,
        notes: ReleaseNotes::None,
        critical: false,
        irreversible_since: None,
        has_steps: false,
        attributes: BTreeMap::new(),
    })
}
