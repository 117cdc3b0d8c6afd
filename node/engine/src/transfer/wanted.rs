//! Artifacts that the node needs, and what each still lacks: its manifest, a place in the store, or pieces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::meta::MetaFile;

use crate::metadata::catalog::DownloadTarget;

/// Milliseconds before the store is asked again after it refused.
const RETRY_MS: u64 = 30_000;

/// How far an artifact has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DownloadStage {
    /// Its piece list is not here yet.
    NeedManifest,
    /// The store is making room.
    Opening,
    /// Pieces are on their way.
    Fetching,
    /// All here, all verified.
    Complete,
    /// The store refused; tried again at this time.
    Refused { reason: String, retry_at_ms: u64 },
}

#[derive(Debug)]
pub(crate) struct WantedArtifact {
    pub(crate) download: DownloadTarget,
    pub(crate) stage: DownloadStage,
}

/// Every artifact that is wanted or held.
#[derive(Debug, Default)]
pub(crate) struct WantedArtifacts {
    map: BTreeMap<Digest, WantedArtifact>,
    manifests: BTreeMap<Digest, Arc<Manifest>>,
    /// What the store is at work on, wanted or not.
    opening: BTreeSet<Digest>,
}

/// What must happen next for an artifact.
#[derive(Debug)]
pub(crate) enum DownloadAction {
    RequestManifest(MetaFile),
    Open(Arc<Manifest>),
    /// Its pieces.
    Fetch,
    Nothing,
}

impl WantedArtifacts {
    pub(crate) fn get(&self, artifact: &Digest) -> Option<&WantedArtifact> {
        self.map.get(artifact)
    }

    pub(crate) fn set_stage(&mut self, artifact: &Digest, stage: DownloadStage) {
        if let Some(entry) = self.map.get_mut(artifact) {
            entry.stage = stage;
        }
    }

    /// Artifacts that neighbours are to bring.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = &Digest> {
        let is_awaited =
            |entry: &WantedArtifact| matches!(entry.stage, DownloadStage::NeedManifest | DownloadStage::Fetching);
        self.map.iter().filter(move |(_, entry)| is_awaited(entry)).map(|(artifact, _)| artifact)
    }

    /// The manifest of a wanted artifact that cannot be downloaded without it.
    pub(crate) fn missing_manifest(&self, artifact: &Digest) -> Option<MetaFile> {
        let wanted = self.map.get(artifact).filter(|wanted| wanted.stage == DownloadStage::NeedManifest)?;
        let is_missing = !self.manifests.contains_key(artifact);
        is_missing.then_some(MetaFile::Manifest { sha256: wanted.download.manifest.sha256 })
    }

    /// Every artifact whose manifest is known.
    pub(crate) fn known(&self) -> impl Iterator<Item = &Digest> {
        self.manifests.keys()
    }

    /// An artifact's manifest is known (from the store, or fetched and checked).
    pub(crate) fn add_manifest(&mut self, manifest: &Arc<Manifest>) {
        self.manifests.insert(*manifest.artifact(), manifest.clone());
    }

    /// The store is to open an artifact. False where it is at work on it already.
    pub(crate) fn open(&mut self, manifest: &Arc<Manifest>) -> bool {
        self.add_manifest(manifest);
        self.set_stage(manifest.artifact(), DownloadStage::Opening);
        self.opening.insert(*manifest.artifact())
    }

    /// The store has answered.
    pub(crate) fn opened(&mut self, artifact: &Digest) {
        self.opening.remove(artifact);
    }

    /// Whether the store has not answered yet.
    pub(crate) fn is_opening(&self, artifact: &Digest) -> bool {
        self.opening.contains(artifact)
    }

    /// Says that `download` is wanted; `held` is whether the fetcher already has it whole.
    pub(crate) fn want(&mut self, download: &DownloadTarget, held: bool, known: bool, now_ms: u64) -> DownloadAction {
        let entry = self
            .map
            .entry(download.sha256)
            .or_insert_with(|| WantedArtifact { download: download.clone(), stage: DownloadStage::NeedManifest });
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

    /// Takes a manifest that was asked for. Returns it where it is the one that is signed for something wanted, and fits
    /// that.
    pub(crate) fn manifest_arrived(&mut self, sha256: &Digest, bytes: &[u8]) -> Result<Arc<Manifest>, String> {
        let entry = self
            .map
            .values()
            .find(|entry| entry.download.manifest.sha256 == *sha256)
            .ok_or("nobody wants this manifest")?;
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

    pub(crate) fn refused(&mut self, artifact: &Digest, reason: String, now_ms: u64) {
        self.set_stage(artifact, DownloadStage::Refused { reason, retry_at_ms: now_ms + RETRY_MS });
    }

    /// Removes artifacts that are no longer wanted, and returns them.
    pub(crate) fn retain(&mut self, wanted: impl Fn(&Digest) -> bool) -> Vec<DownloadTarget> {
        let gone: Vec<DownloadTarget> = self
            .map
            .iter()
            .filter(|(artifact, _)| !wanted(artifact))
            .map(|(_, entry)| entry.download.clone())
            .collect();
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
        supplies.refused(manifest.artifact(), "the disk is full".to_owned(), 1_000);
        for now_ms in [1_000, 2_000, 999 + RETRY_MS] {
            assert!(matches!(supplies.want(&release, false, true, now_ms), DownloadAction::Nothing), "{now_ms}");
        }
        assert!(matches!(supplies.want(&release, false, true, 1_000 + RETRY_MS), DownloadAction::Fetch));
    }
}
