//! Pushes: a publisher signs a release on its own machine, and the seed publishes it.
//!
//! The publisher pushes the next version of its role. The seed verifies it, downloads the artifact, and signs the
//! new snapshot and timestamp with its online keys. A push never changes what a node trusts: that happens only
//! through a verified head, as for every other release.

use std::collections::BTreeMap;

use updraft_protocol::digest::Digest;
use updraft_protocol::meta::{MetaFile, MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::push::{PushRequest, PushResponse};

use super::Engine;
use crate::io::{EventKind, MetaResult, Now, PushInput, PushedRole, SwarmEffect};
use crate::metadata::catalog::{CatalogView, DownloadTarget};
use crate::publish::incoming_pushes::{IncomingPushes, PushAction};
use crate::publish::outgoing_push::{OutgoingPush, PushView};
use crate::publish::patch_bases::{patch_bases, recompression_support};
use crate::publish::push_rule;
use crate::transfer::fetch::PieceScheduler;

/// Delay after which a publisher may repeat its push to a seed that was not ready.
const NOT_READY_RETRY_MS: u32 = 2_000;

/// The facts that decide whether this node may begin a push.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PushReadiness {
    pub peers: usize,
    /// Number of connected peers that are seeds.
    pub seeds: usize,
    /// Whether this node has a complete set of metadata.
    pub has_all_metadata: bool,
    /// Whether a seed has announced newer metadata than this node has.
    pub is_behind: bool,
}

/// The pushes of one node: incoming on a seed, outgoing on any other node.
#[derive(Debug, Default)]
pub(super) struct PushState {
    pub(super) incoming: IncomingPushes,
    pub(super) outgoing: Option<OutgoingPush>,
    next_id: u64,
    /// Manifests that were requested from pushing peers, by the digest of their artifact.
    manifests: BTreeMap<Digest, MetaFile>,
}

impl PushState {
    /// Whether an incoming or outgoing push needs an artifact.
    pub(super) fn needs(&self, artifact: &Digest) -> bool {
        let pushed = self.outgoing.as_ref().map(|outgoing| &outgoing.pushed);
        let is_pushed = |role: &PushedRole| {
            role.release.iter().any(|release| release.artifact == *artifact)
                || role.patches.iter().any(|patch| patch.sha256 == *artifact)
        };
        pushed.is_some_and(is_pushed) || self.incoming.needs(artifact)
    }
}

/// The bit that is set in the id of every request that belongs to a push.
const PUSH_ID_BIT: u64 = 1 << 63;

fn next_id(counter: &mut u64) -> u64 {
    *counter += 1;
    *counter | PUSH_ID_BIT
}

fn verified_bytes(fetch: &PieceScheduler, artifact: &Digest) -> (u64, bool) {
    (fetch.view(artifact).map_or(0, |view| view.bytes_done), fetch.is_complete(artifact))
}

/// The received bytes of an artifact, verified or not, which show progress long before a large piece is complete. The
/// flag (complete) is always false.
fn received_bytes(fetch: &PieceScheduler, artifact: &Digest) -> (u64, bool) {
    let counts = fetch.view(artifact).map(|view| view.counts).unwrap_or_default();
    (counts.received(), false)
}

impl Engine {
    // ---- the seed's side --------------------------------------------------------------------

    pub(super) fn on_push(&mut self, channel: u64, peer: &PeerId, push: PushRequest, now: Now) {
        let response = self.evaluate_push(peer, push, now);
        self.push(SwarmEffect::RespondMeta { channel, response: MetaResponse::Push(response) });
        self.drain_push_actions(now);
    }

    /// The artifacts and patches to download for incoming pushes, which no metadata lists yet. An artifact that can be
    /// reconstructed from a patch is left out.
    pub(super) fn pushed_downloads(&mut self, view: &CatalogView, now: Now) -> Vec<DownloadTarget> {
        let incoming = &self.pushes.incoming;
        for (release, patches) in incoming.releases() {
            self.patches.choose_pushed(release, patches, view, &self.fetch, now.mono_ms);
        }
        incoming.wanted().filter(|file| self.patches.active(&file.sha256).is_none()).collect()
    }

    fn evaluate_push(&mut self, peer: &PeerId, push: PushRequest, now: Now) -> PushResponse {
        if !self.config.is_seed {
            let reason = "this node cannot publish: it is a peer; pushes are for the seed, which holds the online keys";
            return PushResponse::refused(reason);
        }
        if self.is_guest(peer) {
            return PushResponse::refused("guests cannot publish; join with a ticket (`updraft ticket` at the seed)");
        }
        let Some(view) = self.catalog.view().filter(|view| view.trusted.is_complete()).cloned() else {
            return PushResponse::busy("the seed's own metadata is not complete yet", NOT_READY_RETRY_MS);
        };
        // A restored seed learns from its peers what was published after the backup. Until then, a refusal may be
        // wrong.
        if let Some(reason) = self.startup_sync.reason(self.versions())
            && push_rule::check(&push, &view).is_err()
        {
            return PushResponse::busy(&reason, NOT_READY_RETRY_MS);
        }
        if let Some(new) = self.pushes.incoming.queried_release(peer, &push) {
            let bases = patch_bases(new, &[], &view, self.fleet());
            let artifacts = bases.iter().map(|base| base.artifact).collect();
            return PushResponse::Bases {
                artifacts,
                recompression: recompression_support(&new.id.product, self.fleet()),
            };
        }
        let fetch = &self.fetch;
        let id = next_id(&mut self.pushes.next_id);
        self.pushes.incoming.on_push(peer, push, &view, &|artifact| verified_bytes(fetch, artifact), id, now)
    }

    pub(super) fn push_input(&mut self, input: PushInput, now: Now) {
        match input {
            PushInput::Admitted { number, result } => {
                let fetch = &self.fetch;
                self.pushes.incoming.on_admitted(number, result, &|artifact| verified_bytes(fetch, artifact), now);
            }
            PushInput::Signed { number, outcome } => self.pushes.incoming.on_signed(number, outcome, now),
        }
        self.drain_push_actions(now);
    }

    pub(super) fn pushed_artifact_complete(&mut self, artifact: &Digest, now: Now) {
        for publisher in self.pushes.incoming.pushing_peers(artifact) {
            self.fetch.pushed_by(artifact, &publisher);
        }
        let fetch = &self.fetch;
        self.pushes.incoming.on_file_complete(artifact, &|file| verified_bytes(fetch, file));
        self.drain_push_actions(now);
    }

    pub(super) fn pushed_artifact_failed(&mut self, artifact: &Digest, reason: &str, now: Now) {
        self.pushes.incoming.on_store_failed(artifact, reason, now);
        self.drain_push_actions(now);
    }

    fn drain_push_actions(&mut self, now: Now) {
        let actions = self.pushes.incoming.take_actions();
        if actions.is_empty() {
            return;
        }
        for action in actions {
            match action {
                PushAction::RequestRole { request_id, peer, file, length } => {
                    let request = MetaRequest { repository: self.config.repository, file, limit: Some(length) };
                    self.push(SwarmEffect::RequestMeta { request_id, peer, request });
                }
                PushAction::Effect(effect) => self.push(effect),
                PushAction::Fetch { download, peer } => {
                    // The store may hold a part of the file from an interrupted push.
                    self.find_owners_of(&download.sha256);
                    let file = MetaFile::Manifest { sha256: download.manifest.sha256 };
                    if !self.fetch.contains(&download.sha256) {
                        self.requests.add(file.clone(), Some(&peer));
                        self.pushes.manifests.insert(download.sha256, file);
                    }
                }
                PushAction::Retain { artifact } => self.keep_fresh(&artifact, now),
                PushAction::Fault { peer, reason } => self.record_fault(&peer, &reason, now),
                PushAction::Refused { peer, text } => self.emit(EventKind::PushRefused, Some(&peer), text),
            }
        }
        let Some(view) = self.catalog.view().cloned() else { return };
        let downloads = self.pushed_downloads(&view, now);
        let requests = &mut self.requests;
        self.pushes.manifests.retain(|artifact, file| {
            let wanted = downloads.iter().any(|download| download.sha256 == *artifact);
            if !wanted {
                requests.remove(file);
            }
            wanted
        });
        self.reconcile(now);
    }

    // ---- the publisher's side ---------------------------------------------------------------

    /// Returns the facts that decide whether a push may begin. A seed must be connected, and must have no newer
    /// metadata than this node.
    pub fn push_readiness(&self) -> PushReadiness {
        let hellos =
            || self.peers.sessions().iter().filter_map(|(peer, session)| Some((peer, session.hello.as_ref()?)));
        let seeds = hellos().filter(|(peer, _)| self.peers.is_seed(peer));
        let version = self.catalog.timestamp_version();
        let is_complete = self.catalog.view().is_some_and(|view| view.trusted.is_complete());
        let is_complete = is_complete && self.catalog.needed_files().is_empty();
        let is_behind = seeds.clone().any(|(_, hello)| hello.timestamp_version > version);
        PushReadiness {
            peers: hellos().count(),
            seeds: seeds.clone().count(),
            has_all_metadata: is_complete,
            is_behind,
        }
    }

    /// Starts to push signed role metadata to every connected seed. Replaces any previous push.
    pub(super) fn begin_push(&mut self, pushed: PushedRole, now: Now) {
        self.pushes.outgoing = Some(OutgoingPush::new(pushed, now.mono_ms));
        self.pushes_tick(now);
    }

    /// The status of this node's outgoing push; `None` if no push is in progress.
    pub fn push_status(&self, now: Now) -> Option<PushView> {
        let outgoing = self.pushes.outgoing.as_ref()?;
        Some(outgoing.view(self.catalog.view().map(AsRef::as_ref), now.mono_ms))
    }

    /// The bytes of the role metadata that this node is pushing, for a `peer` that requests `file`. `None` unless
    /// `file` is that metadata and `peer` is a seed that received the push.
    pub(super) fn pushed_role(&self, peer: &PeerId, file: &MetaFile) -> Option<Vec<u8>> {
        let MetaFile::Role { name, version } = file else { return None };
        let outgoing = self.pushes.outgoing.as_ref()?;
        outgoing.role_file_for(peer, name, *version).map(<[u8]>::to_vec)
    }

    fn poll_outgoing_push(&mut self, now: Now) {
        let PushState { outgoing: Some(outgoing), next_id: counter, .. } = &mut self.pushes else { return };
        // The files of a published push stay in the store until the push ends: patches may still be made.
        let push = &outgoing.pushed.push;
        if self.catalog.view().is_some_and(|view| push_rule::current_version(view, &push.role) >= push.version) {
            return;
        }
        let seeds: Vec<PeerId> = self.peers.ready().into_iter().filter(|peer| self.peers.is_seed(peer)).collect();
        let PushedRole { release, patches, .. } = &outgoing.pushed;
        let patches = patches.iter().map(|patch| &patch.sha256);
        let files = release.iter().map(|release| &release.artifact).chain(patches);
        let sent = files.filter_map(|file| self.fetch.view(file)).map(|view| view.counts.sent).sum();
        outgoing.set_sent(sent, now.mono_ms);
        let due = outgoing.due_requests(&seeds, &mut || next_id(counter), now.mono_ms);
        let push = outgoing.pushed.push.clone();
        for (request_id, peer) in due {
            let request =
                MetaRequest { repository: self.config.repository, file: MetaFile::Push(push.clone()), limit: None };
            self.push(SwarmEffect::RequestMeta { request_id, peer, request });
        }
    }

    // ---- both -------------------------------------------------------------------------------

    /// Handles the response to a request made for a push. Returns false for any other request.
    pub(super) fn on_push_response(&mut self, request_id: u64, peer: &PeerId, result: &MetaResult, now: Now) -> bool {
        if request_id & PUSH_ID_BIT == 0 {
            return false;
        }
        if let Some(outgoing) = &mut self.pushes.outgoing {
            if outgoing.on_response(request_id, peer, result.clone(), now.mono_ms) {
                self.requests.add(MetaFile::Head, Some(peer));
            }
            return true;
        }
        let file = match result {
            Ok(MetaResponse::File(bytes)) => Ok(bytes.clone()),
            Ok(_) => Err("it does not have what it pushed".to_owned()),
            Err(reason) => Err(reason.clone()),
        };
        if let Some(view) = self.catalog.view().cloned() {
            let claims = self.peers.member(peer).and_then(|member| Some(&member.grant.as_ref()?.claims));
            self.pushes.incoming.role_arrived(request_id, peer, file, claims, &view, now);
            self.drain_push_actions(now);
        }
        true
    }

    pub(super) fn pushes_tick(&mut self, now: Now) {
        let fetch = &self.fetch;
        let patches = &self.patches;
        let is_being_made =
            |file: &Digest| patches.active(file).is_some_and(|step| fetch.is_complete(&step.patch.sha256));
        self.pushes.incoming.tick(&|file| received_bytes(fetch, file), &is_being_made, now);
        self.drain_push_actions(now);
        self.poll_outgoing_push(now);
    }
}
