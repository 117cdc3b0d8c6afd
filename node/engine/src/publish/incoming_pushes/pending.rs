//! One push that a seed is handling.

use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::node_status::Label;
use updraft_protocol::patch::Patch;
use updraft_protocol::peer::PeerId;
use updraft_protocol::push::{PushRequest, PushResponse, PushStage};
use updraft_protocol::release::Release;

use super::{IDLE_TIMEOUT_MS, ProgressFn};
use crate::io::Now;
use crate::metadata::catalog::DownloadTarget;

/// The stage that an incoming push has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IncomingStage {
    /// The seed has requested the pushed role metadata from the publisher, to verify it.
    Checking { request_id: u64 },
    /// The role is valid, and the publisher only queries the base releases for its patches.
    Querying,
    /// The role is valid, and the runtime checks for free space.
    Admitting,
    /// The artifact is downloading.
    Fetching,
    /// The metadata that includes the role is being signed.
    Signing,
}

#[derive(Debug)]
pub(super) struct PendingPush {
    pub(super) number: u64,
    pub(super) peer: PeerId,
    /// The ticket of the peer, which may have disconnected when its push is signed. Set once the role has arrived.
    pub(super) ticket: Option<Label>,
    pub(super) push: PushRequest,
    pub(super) stage: IncomingStage,
    pub(super) began_ms: u64,
    /// Time at which the push was last repeated.
    pub(super) pushed_ms: u64,
    /// Time at which the downloaded byte count `bytes` last changed.
    pub(super) progress_ms: u64,
    pub(super) bytes: u64,
    /// The pushed role metadata file, exactly as received. Set once the file is verified.
    pub(super) file: Vec<u8>,
    pub(super) release: Option<Arc<Release>>,
    pub(super) patches: Vec<Arc<Patch>>,
}

impl PendingPush {
    /// Whether the push has passed verification and is to be published. Such a push takes one of the `MAX_VERIFIED`
    /// slots.
    pub(super) fn is_verified(&self) -> bool {
        !matches!(self.stage, IncomingStage::Checking { .. } | IncomingStage::Querying)
    }

    pub(super) fn is_idle(&self, now: Now) -> bool {
        // On a slow link, repetitions may queue behind the artifact itself.
        now.mono_ms.saturating_sub(self.pushed_ms.max(self.progress_ms)) > IDLE_TIMEOUT_MS
    }

    pub(super) fn artifact(&self) -> Option<&Digest> {
        self.release.as_ref().map(|release| &release.artifact)
    }

    /// The pushed artifact and patches, which the seed must download before it signs.
    pub(super) fn files(&self) -> impl Iterator<Item = DownloadTarget> {
        let release = self.release.iter().map(|release| DownloadTarget::from(&**release));
        release.chain(self.patches.iter().map(|patch| DownloadTarget::from(&**patch)))
    }

    pub(super) fn has(&self, file: &Digest) -> bool {
        self.files().any(|download| download.sha256 == *file)
    }

    /// The bytes downloaded so far, and whether all files are complete.
    pub(super) fn progress(&self, progress: ProgressFn<'_>) -> (u64, bool) {
        self.files().map(|file| progress(&file.sha256)).fold((0, true), |all, one| (all.0 + one.0, all.1 && one.1))
    }
}

pub(super) fn accepted(pending: &PendingPush, progress: ProgressFn<'_>) -> PushResponse {
    let bytes_total = pending.files().map(|file| file.length).sum();
    let bytes_done = pending.progress(progress).0;
    let stage = match pending.stage {
        IncomingStage::Checking { .. } | IncomingStage::Querying | IncomingStage::Admitting => PushStage::Checking,
        IncomingStage::Fetching => PushStage::Fetching,
        IncomingStage::Signing => PushStage::Signing,
    };
    PushResponse::Taken { stage, bytes_done, bytes_total }
}
