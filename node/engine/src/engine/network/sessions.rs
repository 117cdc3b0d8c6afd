//! Inputs from the network: sessions, control messages and blocks.

use std::collections::BTreeSet;

use updraft_protocol::digest::Digest;
use updraft_protocol::members::{Member, MemberRole, Refusal};
use updraft_protocol::meta::MetaFile;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{BlockRange, ControlMessage, Hello, site_hash};

use crate::engine::{Engine, MAX_FAULTS};
use crate::io::{BlockOutcome, DiscoverySource, Effect, EventKind, Now, StoreEffect, SwarmEffect, SwarmInput};
use crate::metadata::catalog::SenderFault;
use crate::metadata::startup_sync::HeadVersions;
use crate::peers::{PeerSession, SessionUse};
use crate::transfer::fetch::{FetchEvent, FetchOutcome};

/// Maximum number of addresses that the message about a failed dial lists.
const MAX_SHOWN_ADDRESSES: usize = 3;
/// Time without download progress after which the node connects to a seed.
const STALL_TIMEOUT_MS: u64 = 4_000;
/// Longest backoff between two attempts to connect to a seed while downloads are stalled.
const MAX_SEEK_BACKOFF_MS: u64 = 60_000;

impl Engine {
    pub(crate) fn handle_swarm(&mut self, input: SwarmInput, now: Now) {
        match input {
            SwarmInput::ListenerClosed { address, .. } => {
                self.limits.remove_listener(&address);
                self.peers.set_own_ips(self.limits.own_ips());
            }
            // The network shell limits the number of such blocks.
            SwarmInput::BlockUnwanted { peer, cancelled, block } => {
                self.fetch.block_dropped(&peer, cancelled, block, now.mono_ms);
            }
            SwarmInput::Listening { address } => {
                self.limits.add_listener(&address);
                self.peers.set_own_ips(self.limits.own_ips());
            }
            SwarmInput::Connected { peer, address, outbound, member } => {
                self.connected(&peer, address, outbound, member, now);
            }
            SwarmInput::Disconnected { peer, reason } => self.disconnected(&peer, reason, now),
            SwarmInput::DialFailed { peer, addresses, reason, refusal } => {
                self.dial_failed(&peer, &addresses, &reason, refusal, now);
            }
            SwarmInput::Refused { peer, machine } => self.on_refused(&peer, *machine),
            SwarmInput::ObservedAt { peer, address } => {
                self.peers.on_observed_address(&peer, &address, &mut self.effects);
            }
            SwarmInput::WrongPeer { expected, found, address } => {
                self.peers.on_wrong_peer(&expected, &found, &address, now.mono_ms, &mut self.effects);
            }
            SwarmInput::Discovered { peer, addresses, source } => match source {
                DiscoverySource::Identify { remote } => {
                    self.peers.on_identify(&peer, &addresses, &remote);
                    if self.peers.is_ready(&peer) {
                        self.share_peer(&peer, now);
                    }
                }
                DiscoverySource::Mdns => self.peers.add_local_peer(&peer, &addresses),
            },
            SwarmInput::Control { peer, message } => self.on_control(&peer, message, now),
            SwarmInput::BlockArrived { peer, artifact, block, outcome } => {
                self.block_arrived(&peer, artifact, block, outcome, now);
            }
            SwarmInput::CorruptPiece { peer, piece } => {
                if !self.ban_web_seed(&peer, piece, now) {
                    self.ban(&peer, &format!("sent piece {piece}, or a part of it, which is not what was signed"), now);
                }
            }
            SwarmInput::BlockSent { peer, artifact, block } => {
                self.peers.on_block(&peer, now.mono_ms);
                let outcome = self.fetch.block_sent(&peer, artifact, block, now.mono_ms);
                self.apply_outcome(outcome, now);
            }
            SwarmInput::BlockUnreadable { peer, artifact, block, reason } => {
                self.block_unreadable(&peer, artifact, block, &reason, now);
            }
            SwarmInput::MetaRequested { channel, peer, request } => self.on_meta_request(channel, &peer, request, now),
            SwarmInput::MetaResponded { request_id, peer, result } => {
                self.on_meta_response(request_id, &peer, result, now);
            }
        }
    }

    fn dial_failed(&mut self, peer: &PeerId, addresses: &[String], reason: &str, refusal: Option<Refusal>, now: Now) {
        let address = |text: &String| text.split("/p2p/").next().unwrap_or_default().to_owned();
        // The same address may be listed with and without the peer id.
        let tried: BTreeSet<String> = addresses.iter().map(address).collect();
        let tried: Vec<String> = tried.into_iter().take(MAX_SHOWN_ADDRESSES).collect();
        let tried = tried.join(" and ");
        if let Some(refusal) = refusal {
            self.dial_error = Some(format!("a node answered at {tried}, but {refusal}"));
            self.peers.on_refused(peer, refusal, now.mono_ms);
            self.dial_refused(peer, refusal);
        } else {
            self.dial_error = Some(format!("{tried} did not answer ({reason})"));
            self.peers.dial_failed(peer, now.mono_ms);
        }
    }

    fn block_arrived(&mut self, peer: &PeerId, artifact: Digest, block: BlockRange, result: BlockOutcome, now: Now) {
        self.web_seed_delivered(peer, block);
        self.peers.on_block(peer, now.mono_ms);
        let outcome = self.fetch.block_arrived(peer, artifact, block, result, now.mono_ms);
        self.apply_outcome(outcome, now);
    }

    fn block_unreadable(&mut self, peer: &PeerId, artifact: Digest, block: BlockRange, reason: &str, now: Now) {
        let outcome = self.fetch.block_unreadable(peer, artifact, block, now.mono_ms);
        self.apply_outcome(outcome, now);
        // An artifact that was removed while its block was queued is no sign of a bad disk.
        if self.fetch.contains(&artifact) {
            self.check_artifact(artifact, reason, now);
        }
    }

    /// Whether this node is transient: it follows no product and never will, and connects only to publish a release or
    /// to query.
    pub(crate) fn is_transient(&self) -> bool {
        let follows = !self.subscriptions.is_empty() || self.assigned.has_failed_product();
        !self.config.is_seed && !self.config.installs_assigned && !follows
    }

    fn hello(&mut self) -> ControlMessage {
        ControlMessage::Hello(Hello {
            agent: self.config.agent.clone(),
            visitor: self.is_transient(),
            root_version: self.catalog.root_version(),
            timestamp_version: self.catalog.timestamp_version(),
            timestamp_sha256: self.catalog.timestamp_sha256(),
            instance: self.instance,
            site: self.config.settings.site.as_ref().map(|site| site_hash(site, &self.config.me)),
            revoked: self.revoked_digest(),
            name: if self.config.is_seed { self.config.settings.name.clone() } else { None },
        })
    }

    fn connected(&mut self, peer: &PeerId, address: String, outbound: bool, member: Member, now: Now) {
        // The peer may have been banned or revoked since its admission.
        if self.peers.is_banned(peer)
            || self.is_member_revoked(peer, &member)
            || !self.admit(peer, &address, &member, now)
        {
            self.push(SwarmEffect::Disconnect { peer: peer.clone() });
            return;
        }
        self.emit(EventKind::PeerConnected, Some(peer), format!("connected at {address}"));
        if member.role == MemberRole::Seed {
            self.members.refusals.clear();
        }
        // This session may replace an earlier one.
        self.turn_disconnected(peer);
        self.peers.connected(peer, address, outbound, member, now.mono_ms);
        if self.config.is_seed {
            // Send the grant before the hello: a new member presents it to the peers that it learns of next.
            self.renew_grants(now);
        }
        let message = self.hello();
        self.push(SwarmEffect::Control { peer: peer.clone(), message });
    }

    fn disconnected(&mut self, peer: &PeerId, reason: String, now: Now) {
        self.machine_disconnected(peer);
        self.turn_disconnected(peer);
        self.status_disconnected(peer, now);
        self.peers.disconnected(peer, now.mono_ms);
        self.requests.disconnected(peer);
        self.pushes.incoming.disconnected(peer);
        self.end_notice_sync(peer);
        let outcome = self.fetch.disconnected(peer, now.mono_ms);
        self.apply_outcome(outcome, now);
        self.emit(EventKind::PeerDisconnected, Some(peer), reason);
    }

    /// Handles the hello, the first message of a session.
    fn on_hello(&mut self, peer: &PeerId, hello: Hello, now: Now) {
        let instance = hello.instance;
        let revoked = hello.revoked;
        let sha256 = hello.timestamp_sha256;
        let head = HeadVersions { root: hello.root_version, timestamp: hello.timestamp_version };
        if let Err(reason) = self.peers.on_hello(peer, hello) {
            self.end_session_with(peer, reason);
            return;
        }
        if let Some(other) = self.peers.detect_duplicate(peer, instance)
            && self.on_duplicate_identity(peer, &other)
        {
            return;
        }
        if self.config.is_seed && self.peers.is_seed(peer) {
            let location = self.peers.sessions().get(peer).map(PeerSession::describe).unwrap_or_default();
            self.record_duplicate_seed(location, true, now);
        }
        self.compare_revoked(peer, revoked);
        self.share_peer(peer, now);
        if !self.is_guest(peer) {
            self.startup_sync.on_hello(peer, head, now.mono_ms);
        }
        self.on_head(peer, head, sha256, now);
        self.gossip_evidence(Some(peer));
        self.send_brakes(peer);
        self.fetch.set_entitlement(peer, self.entitlement_of(peer));
        let outcome = self.fetch.connected(peer, self.peers.is_seed(peer));
        self.classify_peer(peer);
        self.apply_outcome(outcome, now);
        self.machine_connected(peer, now);
        if self.peers.is_seed(peer) {
            self.resend_status(now);
        }
    }

    pub(crate) fn on_control(&mut self, peer: &PeerId, message: ControlMessage, now: Now) {
        match message {
            ControlMessage::Hello(hello) => self.on_hello(peer, hello, now),
            // A new member receives its grant before the hello.
            ControlMessage::Grant(signed) if self.peers.is_seed(peer) => self.granted(signed, now),
            // A recovered seed is none for this node until its metadata is here.
            ControlMessage::Grant(_)
                if self
                    .peers
                    .member(peer)
                    .and_then(|member| member.grant.as_ref())
                    .is_some_and(|grant| grant.role == MemberRole::Seed) => {}
            _ if !self.peers.is_ready(peer) => self.record_fault(peer, "spoke before its hello", now),
            ControlMessage::Head { root_version, timestamp_version, timestamp_sha256 } => {
                let head = HeadVersions { root: root_version, timestamp: timestamp_version };
                self.on_head(peer, head, timestamp_sha256, now);
            }
            ControlMessage::NewHead(head) if self.allow_head(peer, now) => {
                if let Err(SenderFault { reason, is_malicious }) =
                    self.accept_file(&MetaFile::Head, &head, Some(peer), now)
                {
                    let reason = format!("sent a wrong head: {reason}");
                    self.penalise(peer, &SenderFault { reason, is_malicious }, now);
                }
            }
            ControlMessage::Evidence { sha256 } => self.on_evidence(peer, sha256),
            ControlMessage::Status(status) => self.on_status(peer, *status, now),
            ControlMessage::Peers(records) => {
                let alone = records.len() == 1;
                for record in records {
                    self.peers.on_exchanged_peer(peer, &record.peer, &record.addresses, alone, now.mono_ms);
                }
                self.peers.dial_due(now.mono_ms, &mut self.effects);
            }
            ControlMessage::Overrides(overrides) if self.peers.is_seed(peer) => self.on_overrides(&overrides, now),
            ControlMessage::Brake(signed) => self.on_brake(Some(peer), &signed, now),
            ControlMessage::Revoked(entries) => self.on_revoked(Some(peer), entries, now),
            message @ (ControlMessage::AskTurn { .. } | ControlMessage::Turn { .. }) => {
                self.on_turn(peer, message, now);
            }
            // A seed that has lost the lease to another one steps down soon.
            ControlMessage::IdentityInUse { .. } if self.config.has_bucket => {}
            ControlMessage::IdentityInUse { by } if self.config.is_seed && !self.is_guest(peer) => {
                self.record_duplicate_seed(format!("{by}, as {} says", self.machine_name(peer)), false, now);
            }
            // Only a seed is trusted with this: any other peer could make this node change its identity again and
            // again.
            ControlMessage::IdentityInUse { .. } if self.peers.is_seed(peer) => self.push(Effect::RenewIdentity),
            ControlMessage::Goodbye { .. } => {
                self.peers.on_pruned(peer, now.mono_ms);
                self.push(SwarmEffect::Disconnect { peer: peer.clone() });
            }
            ControlMessage::Introduce { peer: other } => {
                self.peers.introduce(peer, &other, now.mono_ms, &mut self.effects);
            }
            ControlMessage::Meet { peer: other, addresses, leads } => {
                self.peers.on_introduction(peer, &other, &addresses, leads, now.mono_ms, &mut self.effects);
            }
            message => {
                if let ControlMessage::Announce { artifact, .. } = &message
                    && let Some(manifest) = self.wanted.missing_manifest(artifact)
                {
                    // This peer has the manifest, which neighbours may have lacked when it was requested.
                    self.requests.add(manifest, Some(peer));
                }
                if let ControlMessage::Announce { artifact, wants: true, .. } = message {
                    self.note_demand(|release| release.artifact == artifact, now);
                }
                let outcome = self.fetch.on_control(peer, message, now.mono_ms);
                self.apply_outcome(outcome, now);
            }
        }
    }

    /// Advertises a peer's addresses to neighbours, and saves the addresses for the next start. Called after the peer's
    /// hello and after its addresses arrive, because either may come first.
    pub(crate) fn share_peer(&mut self, peer: &PeerId, now: Now) {
        self.peers.advertise(peer, now.mono_ms, &mut self.effects);
        if let Some(addresses) = self.peers.addresses_to_save(peer, now.mono_ms) {
            let connected = self.peers.ready();
            self.push(StoreEffect::SavePeer { peer: peer.clone(), addresses, connected });
        }
    }

    /// Closes surplus sessions, periodically replaces one neighbour, and connects to a seed if necessary.
    pub(crate) fn maintain_neighbours(&mut self, now: Now) {
        let fetch = &self.fetch;
        let pushes = &self.pushes;
        let turns = &self.turns;
        let tie = |peer: &PeerId| match () {
            () if pushes.incoming.has_peer(peer) || turns.is_granted(peer) => SessionUse::Essential,
            () if fetch.has_in_flight(peer) => SessionUse::Busy,
            () => SessionUse::Idle,
        };
        self.peers.prune(now.mono_ms, tie, &mut self.effects);
        self.peers.rotate(now.mono_ms, &mut self.effects);
        let is_stalled = self.check_stalled(now);
        // Seeds ignore the reports of guests.
        let has_report = self.role() != MemberRole::Guest && (self.status_needs_seed(now) || self.turn_needs_seed(now));
        let needs_seed = is_stalled || self.pushes.outgoing.is_some() || has_report;
        if needs_seed && self.peers.dial_seeds(now.mono_ms, &mut self.effects) && is_stalled {
            // Back off, so that a fleet does not overload a seed that lacks the release.
            let waited_ms = now.mono_ms.saturating_sub(self.progress_ms);
            self.seek_at_ms = now.mono_ms + (waited_ms / 2).min(MAX_SEEK_BACKOFF_MS);
        }
    }

    /// Whether downloads have been stalled for so long that the node should connect to a seed. Hostile peers may have
    /// taken all connection slots (an eclipse attack).
    fn check_stalled(&mut self, now: Now) -> bool {
        let received = |artifact| self.fetch.view(artifact).map_or(0, |transfer| transfer.counts.received());
        let bytes = self.wanted.awaited().map(received).reduce(u64::saturating_add);
        if bytes.is_none() || bytes != self.awaited_bytes || self.pause_reason().is_some() {
            self.awaited_bytes = bytes;
            self.progress_ms = now.mono_ms;
            self.seek_at_ms = now.mono_ms + STALL_TIMEOUT_MS;
            return false;
        }
        now.mono_ms >= self.seek_at_ms
    }

    /// Handles the root and head versions that a peer claims to have.
    pub(crate) fn on_head(&mut self, peer: &PeerId, head: HeadVersions, sha256: Option<Digest>, now: Now) {
        self.peers.on_head(peer, head.root, head.timestamp);
        let next = self.catalog.root_version().saturating_add(1);
        // A web seed needs no rate limit: it claims a root only through a head that it served, and is rarely polled.
        let is_web_seed = self.web_seeds.contains_key(peer);
        if head.root >= next && (is_web_seed || self.peers.try_request_root(peer, next, now.mono_ms)) {
            self.requests.add(MetaFile::Root { version: next }, Some(peer));
        }
        let newer = head.timestamp > self.catalog.timestamp_version();
        let other = head.root == self.catalog.root_version()
            && sha256.is_some_and(|sha256| self.catalog.is_new_fork(head.timestamp, &sha256));
        if (newer || other) && self.catalog.view().is_some() && self.allow_head(peer, now) {
            self.requests.add(MetaFile::Head, Some(peer));
        }
    }

    /// Returns whether a neighbour's rate limit allows one more head, and counts the head. Heads are limited because
    /// each costs a signature verification.
    fn allow_head(&mut self, peer: &PeerId, now: Now) -> bool {
        let is_allowed = self.peers.session_mut(peer).is_none_or(|session| session.head_limit.take(1, now.mono_ms));
        self.limited.heads += u64::from(!is_allowed);
        is_allowed
    }

    pub(crate) fn penalise(&mut self, peer: &PeerId, error: &SenderFault, now: Now) {
        if self.back_off_web_seed(peer, &error.reason, now) {
            // An HTTP cache may have mixed old and new files.
        } else if error.is_malicious {
            self.ban(peer, &error.reason, now);
        } else {
            self.record_fault(peer, &error.reason, now);
        }
    }

    /// Counts a peer's fault that may be an honest mistake. Too many faults close the session, but the peer may
    /// reconnect.
    pub(crate) fn record_fault(&mut self, peer: &PeerId, reason: &str, now: Now) {
        if self.peers.count_fault(peer, MAX_FAULTS) {
            self.peers.penalise(peer, now.mono_ms);
            self.push(SwarmEffect::Disconnect { peer: peer.clone() });
            let text = format!("disconnected after {MAX_FAULTS} faults; the last one: it {reason}");
            self.emit(EventKind::PeerBlamed, Some(peer), text);
        }
    }

    pub(crate) fn apply_outcome(&mut self, outcome: FetchOutcome, now: Now) {
        self.effects.extend(outcome.effects.into_iter().map(Effect::Swarm));
        for event in outcome.events {
            match event {
                FetchEvent::Complete(artifact) => self.artifact_complete(&artifact, now),
                FetchEvent::Misbehaved { peer, what: reason } => self.record_fault(&peer, reason, now),
                FetchEvent::Stopped { artifact, reason } => self.on_store_refusal(&artifact, &reason, now),
            }
        }
    }
}
