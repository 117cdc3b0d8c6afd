//! Requests, receives, verifies and applies heads and metadata files.

use std::collections::BTreeSet;

use rand::seq::SliceRandom as _;
use updraft_protocol::digest::Digest;
use updraft_protocol::meta::{MetaFile, MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use crate::engine::Engine;
use crate::io::{Effect, EventKind, MetaResult, Now, StoreEffect, SwarmEffect};
use crate::metadata::catalog::SenderFault;
use crate::metadata::requests::FileRequest;
use crate::metadata::startup_sync::HeadVersions;
use crate::metadata::{catalog, evidence};
use crate::peers::PeerSession;
use crate::peers::bans::is_wrong_file;

/// Maximum number of neighbours to which a new head is sent unsolicited. Other neighbours request the head. Sending it
/// to thousands at once would exhaust a seed's memory, and end sessions.
const MAX_HEADS_SENT: usize = 64;

impl Engine {
    pub(crate) fn on_meta_request(&mut self, channel: u64, peer: &PeerId, request: MetaRequest, now: Now) {
        let foreign = request.repository != self.config.repository;
        if foreign || !self.peers.sessions().contains_key(peer) {
            let reason = "this node does not serve that repository to you".to_owned();
            self.push(SwarmEffect::RespondMeta { channel, response: MetaResponse::Refused { reason } });
            return;
        }
        let granted = self.peers.session_mut(peer).is_some_and(|session| session.request_limit.take(1, now.mono_ms));
        if !granted {
            self.limited.requests += 1;
            let reason = "too many requests; ask others, or again in a moment".to_owned();
            self.push(SwarmEffect::RespondMeta { channel, response: MetaResponse::Refused { reason } });
            return;
        }
        if let Some(file) = self.pushed_role(peer, &request.file) {
            self.push(SwarmEffect::RespondMeta { channel, response: MetaResponse::File(file) });
            return;
        }
        let known = match request.file {
            MetaFile::Head => self.catalog.head(),
            MetaFile::Evidence { sha256 } => self.catalog.evidence().bytes(&sha256),
            MetaFile::Push(push) => return self.on_push(channel, peer, push, now),
            file if !self.may_have_file(peer, &file) => None,
            file => {
                if let MetaFile::Manifest { sha256 } = file {
                    self.note_demand(|release| release.manifest.sha256 == sha256, now);
                }
                return self.push(Effect::RespondFromStore { channel, file });
            }
        };
        let response = known.cloned().map_or(MetaResponse::NotFound, MetaResponse::File);
        self.push(SwarmEffect::RespondMeta { channel, response });
    }

    pub(crate) fn on_meta_response(&mut self, request_id: u64, peer: &PeerId, result: MetaResult, now: Now) {
        if self.on_push_response(request_id, peer, &result, now) {
            return;
        }
        let Some(file) = self.requests.on_response(request_id, peer) else { return };
        self.on_web_seed_response(peer, &file, &result, now);
        let bytes = match result {
            Ok(MetaResponse::File(bytes)) => bytes,
            // Only a peer that claimed to have a newer root or head must have it.
            Ok(response) => {
                if matches!(file, MetaFile::Root { .. } | MetaFile::Head | MetaFile::Evidence { .. }) {
                    self.give_up(&file, peer);
                }
                if let MetaFile::Root { version } = file
                    && response == MetaResponse::NotFound
                    && self.peers.claims_root(peer, version)
                {
                    self.record_fault(peer, &format!("claims to check with root {version} and does not have it"), now);
                }
                return;
            }
            // A failed request proves nothing about the file, which is requested again.
            Err(_) => return,
        };
        let is_wrong = is_wrong_file(&file, &bytes);
        if let Err(error) = self.accept_file(&file, &bytes, Some(peer), now) {
            let reason = format!("answered with a wrong file: {}", error.reason);
            self.penalise(peer, &SenderFault { reason, is_malicious: error.is_malicious || is_wrong }, now);
        }
    }

    pub(crate) fn accept_file(
        &mut self,
        file: &MetaFile,
        bytes: &[u8],
        peer: Option<&PeerId>,
        now: Now,
    ) -> Result<(), SenderFault> {
        if let MetaFile::Manifest { sha256 } = file {
            let manifest = self.wanted.manifest_arrived(sha256, bytes)?;
            self.requests.remove(file);
            self.open(&manifest);
            return Ok(());
        }
        let change = self.catalog.on_file(file, bytes, now.wall)?;
        if let Some(peer) = peer
            && *file == MetaFile::Head
            && change.head_verified.is_none()
        {
            // Other peers may have the newer head that they claim.
            self.give_up(file, peer);
            // Without a backoff, the missing file would be requested from a web seed in a tight loop.
            if change.claimed_root.is_none() && self.catalog.needed_files().contains(file) {
                let reason = "its metadata has expired, or is older than the ticket of this machine";
                self.back_off_web_seed(peer, reason, now);
            }
        } else {
            self.requests.remove(file);
        }
        self.catalog_changed(change, peer, now);
        Ok(())
    }

    /// Stops requesting an optional metadata file from a peer that lacks it. A file that this node needs is still
    /// requested, also from other peers.
    fn give_up(&mut self, file: &MetaFile, peer: &PeerId) {
        if self.catalog.view().is_some() && !self.catalog.needed_files().contains(file) {
            self.requests.give_up(file, peer);
        }
    }

    pub(crate) fn catalog_changed(&mut self, change: catalog::CatalogUpdate, peer: Option<&PeerId>, now: Now) {
        if !change.save.is_empty() {
            self.push(StoreEffect::Save(change.save));
        }
        for file in change.wants {
            self.requests.add(file, peer);
        }
        for contradiction in &change.contradictions {
            self.emit(EventKind::Equivocation, peer, evidence::alarm(contradiction));
        }
        for role in &change.cleared {
            let text = format!("the {role} key was replaced: what was signed twice with the old one no longer matters");
            self.emit(EventKind::EquivocationCleared, peer, text);
        }
        if !change.contradictions.is_empty() {
            self.gossip_evidence(None);
            self.reconcile(now);
        }
        if let (Some(peer), Some(version)) = (peer, change.claimed_root) {
            self.on_head(peer, HeadVersions { root: version, timestamp: 0 }, None, now);
        }
        for (kind, text) in change.notices {
            self.emit(kind, None, text);
        }
        if let Some(version) = change.head_verified {
            self.emit(EventKind::HeadVerified, peer, format!("head {version} verified"));
            if peer.is_some() && self.config.is_seed && self.startup_sync.is_done() {
                let text = format!(
                    "head {version} is validly signed and was not signed here: another seed runs with these keys, or somebody stole them; replace the online keys (updraft key rotate) unless this seed was just restored from a backup"
                );
                let alarm = self.event(EventKind::Alarm, peer, text);
                self.push(Effect::DuplicateSeed { alarm, head: Some(version) });
            }
            self.resign_requested_ms = None;
            self.drop_outdated_requests();
            if let Some(peer) = peer {
                self.end_web_seed_backoff(peer, now);
            }
        }
        if change.replaced {
            self.catalog_replaced(peer, now);
        }
    }

    /// Stops requesting the files that only an older head names.
    fn drop_outdated_requests(&mut self) {
        let needs: BTreeSet<MetaFile> = self.catalog.needed_files().into_iter().collect();
        self.requests.retain(|file| match file {
            MetaFile::Role { .. } | MetaFile::Target { .. } => needs.contains(file),
            MetaFile::Head
            | MetaFile::Root { .. }
            | MetaFile::Manifest { .. }
            | MetaFile::Evidence { .. }
            | MetaFile::Api(_)
            | MetaFile::Push(_) => true,
        });
    }

    fn catalog_replaced(&mut self, peer: Option<&PeerId>, now: Now) {
        self.drop_outdated_requests();
        let version = self.catalog.timestamp_version();
        if version > 0 {
            self.emit(EventKind::CatalogUpdated, peer, format!("catalog of head {version} in effect"));
        }
        self.gossip_head(peer);
        // Sessions are judged by the new metadata before they are offered anything of it.
        self.follow_members_role(now);
        self.find_owners();
        self.lift_signed_brakes(now);
        self.reconcile(now);
    }

    pub(crate) fn published(&mut self, head: &[u8], files: &[(MetaFile, Vec<u8>)], now: Now) {
        for (file, bytes) in files.iter().filter(|(file, _)| matches!(file, MetaFile::Root { .. })) {
            self.accept_signed(file, bytes, now);
        }
        self.accept_signed(&MetaFile::Head, head, now);
        // Files inlined in the head are already present. Further needs appear as delegating roles arrive, so `files`
        // may be in any order.
        let mut accepted = BTreeSet::new();
        loop {
            let needs = self.catalog.needed_files();
            let next = files.iter().find(|(file, _)| needs.contains(file) && !accepted.contains(file));
            let Some((file, bytes)) = next else { break };
            accepted.insert(file.clone());
            self.accept_signed(file, bytes, now);
        }
    }

    fn accept_signed(&mut self, file: &MetaFile, bytes: &[u8], now: Now) {
        if let Err(error) = self.accept_file(file, bytes, None, now) {
            let text = format!("a file that was just signed does not verify: {}", error.reason);
            self.emit(EventKind::Alarm, None, text);
        }
    }

    /// Sends a new head to neighbours that may lack it, and announces its version to all neighbours. Neighbours whose
    /// hello is still pending get the announcement too, because this node's hello named an older head.
    fn gossip_head(&mut self, from: Option<&PeerId>) {
        let mut stale = self.stale_peers();
        stale.retain(|peer| Some(peer) != from);
        let (chosen, _) = stale.partial_shuffle(&mut self.rng, MAX_HEADS_SENT);
        let hint = self.head_hint();
        let head = self.catalog.head().cloned();
        let neighbours: Vec<PeerId> = self.peers.sessions().keys().cloned().collect();
        for peer in neighbours {
            if let Some(head) = head.as_ref()
                && chosen.contains(&peer)
            {
                self.push(SwarmEffect::Control { peer: peer.clone(), message: ControlMessage::NewHead(head.clone()) });
            }
            self.push(SwarmEffect::Control { peer, message: hint.clone() });
        }
    }

    /// Neighbours that have announced older metadata than this node has.
    pub(crate) fn stale_peers(&self) -> Vec<PeerId> {
        // A new root may reset the timestamp version, so the root version is compared first.
        let own = (self.catalog.root_version(), self.catalog.timestamp_version());
        let is_stale = |session: &PeerSession| {
            session.hello.as_ref().is_some_and(|hello| (hello.root_version, hello.timestamp_version) < own)
        };
        let sessions = self.peers.sessions().iter().filter(|(_, session)| is_stale(session));
        sessions.map(|(peer, _)| peer.clone()).collect()
    }

    /// The message that announces this node's root and head versions.
    pub(crate) fn head_hint(&self) -> ControlMessage {
        let root_version = self.catalog.root_version();
        let timestamp_version = self.catalog.timestamp_version();
        ControlMessage::Head { root_version, timestamp_version, timestamp_sha256: self.catalog.timestamp_sha256() }
    }

    /// Announces this node's evidence of equivocation to the neighbour `to`, or to all neighbours if `to` is `None`.
    /// Each receiver fetches the evidence that it lacks, verifies it, and announces it in turn.
    pub(crate) fn gossip_evidence(&mut self, to: Option<&PeerId>) {
        let sha256 = self.catalog.evidence().ids();
        if sha256.is_empty() {
            return;
        }
        let to = to.map_or_else(|| self.peers.ready(), |peer| vec![peer.clone()]);
        for peer in to {
            let message = ControlMessage::Evidence { sha256: sha256.clone() };
            self.push(SwarmEffect::Control { peer, message });
        }
    }

    /// Requests the evidence of equivocation that `peer` announced, unless this node already has it.
    pub(crate) fn on_evidence(&mut self, peer: &PeerId, ids: Vec<Digest>) {
        for sha256 in ids {
            if self.catalog.wants_evidence(&sha256) {
                self.requests.add(MetaFile::Evidence { sha256 }, Some(peer));
            }
        }
    }

    /// Sends the metadata requests that are due, to neighbours or web seeds.
    pub(crate) fn send_requests(&mut self, now: Now) {
        if self.requests.is_empty() {
            return;
        }
        // Web seeds come last, because their traffic costs money.
        let mut ready = self.peers.ready_by_trust();
        ready.extend(self.available_web_seeds(now).cloned());
        for due in self.requests.due_requests(&ready, now.mono_ms) {
            self.send_request(due);
        }
    }

    pub(crate) fn send_request(&mut self, FileRequest { request_id, peer, file }: FileRequest) {
        let request = MetaRequest { repository: self.config.repository, file, limit: None };
        self.push(SwarmEffect::RequestMeta { request_id, peer, request });
    }
}
