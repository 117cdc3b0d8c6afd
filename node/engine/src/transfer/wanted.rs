//! Artifacts that the node needs, and what each still lacks: its manifest, space in the store, or pieces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::meta::MetaFile;

use crate::metadata::catalog::DownloadTarget;

/// Delay before retrying after the store refused an artifact.
const RETRY_MS: u64 = 30_000;

/// Progress of a wanted artifact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DownloadStage {
    /// The manifest is missing.
    NeedManifest,
    /// The store is allocating space.
    Opening,
    /// Pieces are being fetched.
    Fetching,
    /// All pieces are verified.
    Complete,
    /// The store refused to open the artifact. Opening is retried at `retry_at_ms`.
    Refused { reason: String, retry_at_ms: u64 },
}

#[derive(Debug)]
pub(crate) struct WantedArtifact {
    pub(crate) download: DownloadTarget,
    pub(crate) stage: DownloadStage,
}

/// The download stage and manifest of every artifact that this node wants or holds.
#[derive(Debug, Default)]
pub(crate) struct WantedArtifacts {
    map: BTreeMap<Digest, WantedArtifact>,
    manifests: BTreeMap<Digest, Arc<Manifest>>,
    /// Artifacts that the store is opening, wanted or not.
    opening: BTreeSet<Digest>,
}

/// The next action for a wanted artifact.
#[derive(Debug)]
pub(crate) enum DownloadAction {
    RequestManifest(MetaFile),
    Open(Arc<Manifest>),
    /// Fetch the pieces.
    Fetch,
    Nothing,
}

impl WantedArtifacts {
    pub(crate) fn get(&self, artifact: &Digest) -> Option<&WantedArtifact> {
        self.map.get(artifact)
    }

    pub(crate) fn downloads(&self) -> impl Iterator<Item = &DownloadTarget> {
        self.map.values().map(|entry| &entry.download)
    }

    pub(crate) fn set_stage(&mut self, artifact: &Digest, stage: DownloadStage) {
        if let Some(entry) = self.map.get_mut(artifact) {
            entry.stage = stage;
        }
    }

    /// Artifacts whose manifest or pieces are expected from neighbours.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = &Digest> {
        let is_awaited =
            |entry: &WantedArtifact| matches!(entry.stage, DownloadStage::NeedManifest | DownloadStage::Fetching);
        self.map.iter().filter(move |(_, entry)| is_awaited(entry)).map(|(artifact, _)| artifact)
    }

    /// Returns the manifest file to request for a wanted artifact. `None` unless the download is waiting for its
    /// manifest.
    pub(crate) fn missing_manifest(&self, artifact: &Digest) -> Option<MetaFile> {
        let wanted = self.map.get(artifact).filter(|wanted| wanted.stage == DownloadStage::NeedManifest)?;
        let is_missing = !self.manifests.contains_key(artifact);
        is_missing.then_some(MetaFile::Manifest { sha256: wanted.download.manifest.sha256 })
    }

    /// Every artifact whose manifest is known.
    pub(crate) fn known(&self) -> impl Iterator<Item = &Digest> {
        self.manifests.keys()
    }

    /// Adds a manifest that was loaded from the store, or fetched and verified.
    pub(crate) fn add_manifest(&mut self, manifest: &Arc<Manifest>) {
        self.manifests.insert(*manifest.artifact(), manifest.clone());
    }

    /// Records a request to the store to open the artifact of `manifest`. Returns false if such a request is already
    /// pending.
    pub(crate) fn open(&mut self, manifest: &Arc<Manifest>) -> bool {
        self.add_manifest(manifest);
        self.set_stage(manifest.artifact(), DownloadStage::Opening);
        self.opening.insert(*manifest.artifact())
    }

    /// Records that the store has responded to the request to open `artifact`.
    pub(crate) fn on_opened(&mut self, artifact: &Digest) {
        self.opening.remove(artifact);
    }

    /// Whether the store has yet to respond to a request to open `artifact`.
    pub(crate) fn is_opening(&self, artifact: &Digest) -> bool {
        self.opening.contains(artifact)
    }

    /// Marks `download` as wanted, and returns the next action. `held` is true if this node has all pieces of the
    /// download. `known` is true if the piece scheduler has a transfer for the download.
    pub(crate) fn want(&mut self, download: &DownloadTarget, held: bool, known: bool, now_ms: u64) -> DownloadAction {
        let entry = self
            .map
            .entry(download.sha256)
            .or_insert_with(|| WantedArtifact { download: download.clone(), stage: DownloadStage::NeedManifest });
        // The file may now be wanted for another release, and web seeds may have lost the path of the first.
        entry.download.path.clone_from(&download.path);
        if held {
            entry.stage = DownloadStage::Complete;
            return DownloadAction::Nothing;
        }
        match &entry.stage {
            DownloadStage::Refused { retry_at_ms, .. } if now_ms < *retry_at_ms => DownloadAction::Nothing,
            DownloadStage::NeedManifest | DownloadStage::Refused { .. } => match self.manifests.get(&download.sha256) {
                Some(_) if known => {
                    entry.stage = DownloadStage::Fetching;
                    DownloadAction::Fetch
                }
                Some(manifest) => DownloadAction::Open(manifest.clone()),
                None => DownloadAction::RequestManifest(MetaFile::Manifest { sha256: download.manifest.sha256 }),
            },
            DownloadStage::Fetching | DownloadStage::Complete if known => DownloadAction::Fetch,
            DownloadStage::Opening | DownloadStage::Fetching | DownloadStage::Complete => DownloadAction::Nothing,
        }
    }

    /// Verifies and adds a requested manifest.
    ///
    /// # Errors
    ///
    /// If no wanted artifact has this manifest, or the bytes do not decode to it, or it describes another artifact.
    pub(crate) fn manifest_arrived(&mut self, sha256: &Digest, bytes: &[u8]) -> Result<Arc<Manifest>, String> {
        let entry = self.map.values().find(|entry| entry.download.manifest.sha256 == *sha256);
        let entry = entry.ok_or("this manifest was not requested")?;
        let manifest = Manifest::decode(bytes, sha256).map_err(|error| error.to_string())?;
        if *manifest.artifact() != entry.download.sha256 || manifest.length() != entry.download.length {
            return Err("the manifest is of another artifact than was signed".to_owned());
        }
        let manifest = Arc::new(manifest);
        self.add_manifest(&manifest);
        Ok(manifest)
    }

    /// Forgets everything about an artifact.
    pub(crate) fn forget(&mut self, artifact: &Digest) {
        self.map.remove(artifact);
        self.manifests.remove(artifact);
    }

    pub(crate) fn on_refused(&mut self, artifact: &Digest, reason: String, now_ms: u64) {
        self.set_stage(artifact, DownloadStage::Refused { reason, retry_at_ms: now_ms + RETRY_MS });
    }

    /// Keeps only the artifacts for which `wanted` is true. Returns the removed ones.
    pub(crate) fn retain(&mut self, wanted: impl Fn(&Digest) -> bool) -> Vec<DownloadTarget> {
        let unwanted = self.map.iter().filter(|(artifact, _)| !wanted(artifact));
        let gone: Vec<DownloadTarget> = unwanted.map(|(_, entry)| entry.download.clone()).collect();
        for download in &gone {
            self.map.remove(&download.sha256);
        }
        gone
    }
}

#[cfg(test)]
mod tests {
    use updraft_protocol::manifest::ManifestBuilder;

    use super::*;
    use crate::io::samples::release;

    #[test]
    fn nothing_is_fetched_for_a_while_after_the_store_refused() {
        let mut builder = ManifestBuilder::new();
        builder.update(b"an artifact");
        let manifest = Arc::new(builder.finish().expect("not empty"));
        let release = DownloadTarget { sha256: *manifest.artifact(), ..DownloadTarget::from(&*release(0)) };
        let mut supplies = WantedArtifacts::default();
        assert!(matches!(supplies.want(&release, false, false, 0), DownloadAction::RequestManifest(_)));
        supplies.add_manifest(&manifest);
        assert!(matches!(supplies.want(&release, false, false, 0), DownloadAction::Open(_)));
        assert!(supplies.open(&manifest));
        assert!(matches!(supplies.want(&release, false, false, 0), DownloadAction::Nothing));
        supplies.set_stage(manifest.artifact(), DownloadStage::Fetching);
        assert!(matches!(supplies.want(&release, false, true, 0), DownloadAction::Fetch));
        supplies.on_refused(manifest.artifact(), "the disk is full".to_owned(), 1_000);
        for now_ms in [1_000, 2_000, 999 + RETRY_MS] {
            assert!(matches!(supplies.want(&release, false, true, now_ms), DownloadAction::Nothing), "{now_ms}");
        }
        assert!(matches!(supplies.want(&release, false, true, 1_000 + RETRY_MS), DownloadAction::Fetch));
    }
}
