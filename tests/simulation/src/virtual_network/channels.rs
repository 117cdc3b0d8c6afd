//! The actions of publishers and operators at the seed, signed as a real seed signs them.

use std::sync::Arc;

use updraft_engine::io::{CommandRefusal, Input};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::draft::MetadataDraft;
use updraft_engine::publish::policy::{ChannelChange, apply};
use updraft_engine::publish::push_rule::irreversible_since;
use updraft_engine::publish::pushed::{self, NewRelease, PreparedPatch};
use updraft_engine::publish::signed::SignedMetadata;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::Channel;
use updraft_protocol::release::{ArtifactFormat, Release};
use updraft_protocol::rollout::RolloutSchedule;

use super::{StoreModel, VirtualNetwork};
use crate::piece_store::PieceStore;
use crate::product;
use crate::repository::manifest_of;
use crate::repository::{patch_of, release};

impl VirtualNetwork {
    /// The metadata that the seed builds on.
    pub(super) fn seed_view(&self) -> Arc<CatalogView> {
        let engine = &self.nodes[0].engine;
        engine.view_to_sign(engine.catalog().expect("a seed has a set"))
    }

    /// The seed holds an artifact that was packed there.
    pub(super) fn pack(&mut self, manifest: Arc<Manifest>) {
        let have = Bitmap::full(manifest.piece_count());
        let pieces = PieceStore::default();
        let store = StoreModel { manifest: manifest.clone(), have, pieces };
        self.nodes[0].artifacts.insert(*manifest.artifact(), store);
        self.input(0, Input::ArtifactAdded(manifest));
    }

    pub(super) fn apply_signed(&mut self, signed: SignedMetadata) {
        self.nodes[0].files.extend(signed.files.iter().cloned());
        self.input(0, Input::Published { head: signed.head, files: signed.files });
    }

    /// Pushes `bytes` as `version`, without rollout settings. Returns the artifact.
    ///
    /// # Panics
    /// If the seed refuses it.
    pub fn push(&mut self, version: &str, bytes: &[u8]) -> Digest {
        let (release, manifest) = release("app", version, bytes);
        self.push_release(&release, manifest, None);
        release.artifact
    }

    /// Like [`VirtualNetwork::push`], for any build. The release may have stages of its own.
    pub fn push_release(&mut self, release: &Release, manifest: Arc<Manifest>, rollout: Option<&RolloutSchedule>) {
        self.nodes[0].files.insert(MetaFile::Manifest { sha256: release.manifest.sha256 }, manifest.encode());
        self.pack(manifest);
        let view = self.seed_view();
        let now = self.wall();
        let channel = Channel::stable();
        let release = &Release { irreversible_since: irreversible_since(&view, release), ..release.clone() };
        let patch = self.make_patch(release, &view);
        let new = NewRelease { release, patches: patch.as_slice(), channel: &channel, rollout };
        let role = pushed::sign(&product(), Some(new), &[], &view, &self.keys, now).expect("signed in memory");
        let (signed, _) =
            pushed::accept(&role.push, &role.file, None, &view, &self.keys, now).expect("it may be published");
        self.apply_signed(signed);
    }

    /// Makes a patch to a tree from the newest other one of its platform, if that saves bytes.
    fn make_patch(&mut self, new: &Release, view: &CatalogView) -> Option<PreparedPatch> {
        let mut older = view.releases_of(&new.id.product).iter().rev();
        let base = older.find(|base| base.id.platform == new.id.platform && base.artifact != new.artifact)?;
        let manifest = manifest_of(format!("{} {}", base.artifact, new.artifact).as_bytes());
        if new.format != ArtifactFormat::TarZst || manifest.length() >= new.length {
            return None;
        }
        let patch = patch_of(base.artifact, new.artifact, &manifest, Some(3));
        self.nodes[0].files.insert(MetaFile::Manifest { sha256: patch.manifest.sha256 }, manifest.encode());
        self.pack(manifest.clone());
        Some(PreparedPatch { patch, manifest, from: base.id.version.clone() })
    }

    /// A node's store makes the artifact of `release` from patches.
    pub(super) fn rebuild(&mut self, index: usize, release: &Release) {
        let file = MetaFile::Manifest { sha256: release.manifest.sha256 };
        let encoded = self.nodes[0].files[&file].clone();
        let manifest = Arc::new(Manifest::decode(&encoded, &release.manifest.sha256).expect("the seed made it"));
        let have = Bitmap::full(manifest.piece_count());
        let store = StoreModel { manifest: manifest.clone(), have, pieces: PieceStore::default() };
        self.nodes[index].files.insert(file, encoded);
        self.nodes[index].artifacts.insert(release.artifact, store);
        self.soon(index, Input::Patched { artifact: release.artifact, result: Ok(manifest) });
    }

    /// An operator changes the channel.
    ///
    /// # Panics
    /// If the seed refuses it.
    pub fn change_channel(&mut self, change: &ChannelChange) {
        self.try_change_channel(change).expect("it makes sense");
    }

    /// Like [`VirtualNetwork::change_channel`], but the seed may refuse.
    ///
    /// # Errors
    /// The refusal of the seed.
    ///
    /// # Panics
    /// If signing in memory fails, which would be a bug.
    pub fn try_change_channel(&mut self, change: &ChannelChange) -> Result<(), CommandRefusal> {
        let view = self.seed_view();
        let now = self.wall();
        let channel = Channel::stable();
        let changed = apply(&view, &product(), &channel, change, now)?;
        let mut draft = MetadataDraft::of(&view, now);
        draft.set_channel(&product(), &channel, &changed.policy);
        if let Some(floor) = &changed.floor {
            draft.raise_floor(&product(), floor);
        }
        self.apply_signed(draft.sign(&self.keys).expect("signed in memory"));
        Ok(())
    }

    /// Whether the command line would ask its operator before it has a change signed.
    pub fn needs_confirmation(&self, change: &ChannelChange) -> bool {
        let changed = apply(&self.seed_view(), &product(), &Channel::stable(), change, self.wall());
        changed.is_ok_and(|changed| changed.needs_confirmation)
    }

    /// Has the seed sign its current metadata again, as it does every few hours.
    ///
    /// # Panics
    /// If signing in memory fails, which would be a bug.
    pub fn sign_again(&mut self) {
        let signed = MetadataDraft::of(&self.seed_view(), self.wall()).sign(&self.keys).expect("signed in memory");
        self.apply_signed(signed);
    }
}
