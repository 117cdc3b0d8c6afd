//! The actions of publishers and operators at the seed, signed as a real seed signs them.

use std::sync::Arc;

use updraft_engine::io::{CommandRefusal, Input};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::draft::MetadataDraft;
use updraft_engine::publish::policy::{ChannelChange, apply};
use updraft_engine::publish::push_rule::irreversible_since;
use updraft_engine::publish::pushed::{self, NewRelease};
use updraft_engine::publish::signed::SignedMetadata;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::Channel;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::RolloutSchedule;

use super::{StoreModel, VirtualNetwork};
use crate::piece_store::PieceStore;
use crate::product;
use crate::repository::release;

impl VirtualNetwork {
    /// The metadata that the seed builds on.
    pub(super) fn seed_view(&self) -> Arc<CatalogView> {
        let engine = &self.nodes[0].engine;
        engine.view_to_sign(engine.catalog().expect("a seed has a set"))
    }

    /// The seed holds an artifact that was packed there.
    pub(super) fn pack(&mut self, manifest: Arc<Manifest>) {
        let (have, pieces) = (Bitmap::full(manifest.piece_count()), PieceStore::default());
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
        let (view, now, channel) = (self.seed_view(), self.wall(), Channel::stable());
        let release = &Release { irreversible_since: irreversible_since(&view, release), ..release.clone() };
        let new = NewRelease { release, patches: &[], channel: &channel, rollout };
        let role = pushed::sign(&product(), Some(new), &[], &view, &self.keys, now).expect("signed in memory");
        let (signed, _) =
            pushed::accept(&role.push, &role.file, None, &view, &self.keys, now).expect("it may be published");
        self.apply_signed(signed);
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
        let (view, now, channel) = (self.seed_view(), self.wall(), Channel::stable());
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
