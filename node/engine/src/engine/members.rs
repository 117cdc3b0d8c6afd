//! Membership: the credentials that this node shows, the nodes that it admits, and the sessions that must end.
//!
//! The rules are in [`updraft_protocol::members`]. The network shell applies them to new connections, by the [`AdmissionPolicy`]
//! that this module gives it. `grants` issues and renews grants, `revocations` gossips notices, and `access_list` has
//! the seed sign them into the metadata. `tickets`, `waiting` and `overrides` are the seed's register.
//!
//! Only signatures of a current key of the role `members` count. After a rotation, the seed gives new grants to the
//! machines in its registry, and the access list keeps the revocations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::key::PublicKey;
use updraft_protocol::members::{
    AccessList, AdmissionPolicy, Credential, EnrolmentRegister, Entitlement, GRANT_LIFETIME_S, Grant, Member,
    MemberRole, Refusal, Revoked, Signed, TicketClaims, TicketProof, TicketSecret,
};
use updraft_protocol::meta::MetaFile;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use self::revocations::NoticeSync;
pub use self::tickets::{check_terms, terms_text};
use super::Engine;
use crate::io::{Effect, EventKind, MembershipRecord, Now, StoreEffect, SwarmEffect, WaitingMachine};
use crate::peers::{PeerSession, peer_of};

mod access_list;
mod grants;
mod overrides;
mod revocations;
#[cfg(test)]
mod tests;
mod tickets;
mod waiting;

/// Time after a key rotation at which older sessions end. Until then they carry the new metadata, and no release.
const ROTATION_GRACE_MS: u64 = 60_000;

/// The membership state of a node.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// The keys that sign grants and notices: from the metadata, or from the ticket until there is metadata.
    keys: Vec<PublicKey>,
    admits_guests: bool,
    /// The time of the last key rotation.
    rotated_ms: u64,
    /// On a seed: the last keys that were replaced, the number of all rotations, and its grants by those keys.
    former_keys: Vec<PublicKey>,
    key_generation: u32,
    former_grants: Vec<Signed>,
    /// [`MembershipRecord::recovered_generation`].
    recovered_generation: Option<u32>,
    tickets: tickets::TicketRegister,
    waiting: BTreeMap<PeerId, WaitingMachine>,
    overrides: overrides::OverrideState,
    /// The seeds of the access list, or of the ticket until there is a list.
    seeds: BTreeSet<PeerId>,
    /// The proof that this node has a ticket.
    claim: Option<TicketProof>,
    /// The claims of that ticket.
    ticket: Option<TicketClaims>,
    /// The grant of this node.
    signed: Option<Signed>,
    /// The grant that a seed has sent last. The metadata that names its key may be on its way.
    offered: Option<Signed>,
    /// The content of the grant, if a current key has signed it.
    grant: Option<Grant>,
    /// On a seed: the machine that has used each single-use ticket.
    used: Arc<BTreeMap<u64, PeerId>>,
    /// When this seed last asked for its own grant.
    asked_ms: Option<u64>,
    revoked: Arc<Revoked>,
    /// [`Revoked::digest`], once it was needed.
    digest: Option<u64>,
    /// Notices that no current key has signed.
    unchecked: BTreeSet<Signed>,
    /// The last notice sent to each neighbour that is getting all of them.
    notice_cursors: BTreeMap<PeerId, Signed>,
    /// Whether the record has changed since it was saved.
    has_unsaved: bool,
    lists: NoticeSync,
    /// The seed's work on the access list.
    access: access_list::AccessListState,
    /// Notices of a key that was replaced, which the access list lacks. The seed may never have heard of them.
    retired: Vec<Signed>,
    /// On a seed: the next serial number of each machine whose superseded grants are being revoked.
    serials: BTreeMap<PeerId, u32>,
    /// The policy that the network shell has.
    policy: Option<Arc<AdmissionPolicy>>,
    /// The role of this node, and whether it has a valid grant, as [`crate::peers`] knows them.
    shown: Option<(MemberRole, bool)>,
    /// The refusals of seeds, the latest last.
    pub(super) refusals: Vec<Refusal>,
}

impl Engine {
    /// All revocations that this node knows.
    pub fn revoked(&self) -> &Revoked {
        &self.members.revoked
    }

    /// The refusal at the last attempt to reach a seed, if any.
    pub fn refused(&self) -> Option<Refusal> {
        self.members.refusals.last().copied()
    }

    /// The role of this node.
    pub fn role(&self) -> MemberRole {
        if self.config.is_seed {
            MemberRole::Seed
        } else if self.members.signed.is_some() || self.members.claim.is_some() {
            MemberRole::Member
        } else {
            MemberRole::Guest
        }
    }

    /// The keys that sign grants, revocations and brakes.
    pub fn members_keys(&self) -> &[PublicKey] {
        &self.members.keys
    }

    /// On a seed: the last keys of the role `members` that were replaced.
    pub fn former_keys(&self) -> &[PublicKey] {
        &self.members.former_keys
    }

    /// The claims of this machine's grant, or of its ticket until it has one.
    pub(super) fn own_claims(&self) -> Option<&TicketClaims> {
        self.members.grant.as_ref().map(|grant| &grant.claims).or(self.members.ticket.as_ref())
    }

    /// The releases that this machine may fetch.
    pub(super) fn own_entitlement(&self) -> Entitlement {
        self.own_claims().map(TicketClaims::entitlement).unwrap_or_default()
    }

    /// Whether guests may fetch some product, or all.
    pub fn admits_guests(&self) -> bool {
        self.members.admits_guests || !self.members.revoked.list().guests.is_empty()
    }

    /// The seeds of the access list, or of the ticket until there is one.
    pub fn listed_seeds(&self) -> &BTreeSet<PeerId> {
        &self.members.seeds
    }

    /// The releases that a neighbour may fetch.
    pub(super) fn entitlement_of(&self, peer: &PeerId) -> Entitlement {
        let admitted = self.members.policy.as_ref().zip(self.peers.member(peer));
        admitted.map(|(policy, member)| policy.entitlement_of(peer, member)).unwrap_or_default()
    }

    pub(super) fn permits(&self, entitlement: &Entitlement, file: &Digest) -> bool {
        entitlement.permits_file(self.catalog.view().into_iter().flat_map(|view| view.owners_of(file)))
    }

    /// Whether a neighbour gets a file that it asks for. Everybody sees the metadata; a piece list belongs to its artifact.
    pub(super) fn may_have_file(&self, peer: &PeerId, file: &MetaFile) -> bool {
        let MetaFile::Manifest { sha256 } = file else { return true };
        let entitlement = self.entitlement_of(peer);
        let mut downloads = self.catalog.view().into_iter().flat_map(|view| view.downloads());
        entitlement == Entitlement::All
            || downloads
                .any(|download| download.manifest.sha256 == *sha256 && self.permits(&entitlement, &download.sha256))
    }

    /// Notes the releases that an artifact belongs to, by the metadata or by its push. Returns whether one is new.
    pub(super) fn find_owners_of(&mut self, artifact: &Digest) -> bool {
        let listed = self.catalog.view().into_iter().flat_map(|view| view.owners_of(artifact));
        let pushed = self.pushes.incoming.product_of(artifact).map(|product| (product, None));
        listed.chain(pushed).filter(|(product, channel)| self.fetch.add_owner(artifact, product, *channel)).count() > 0
    }

    /// Notes the releases of all artifacts, after new metadata.
    pub(super) fn find_owners(&mut self) {
        let Some(view) = self.catalog.view().cloned() else { return };
        for file in view.downloads().map(|download| download.sha256) {
            if self.fetch.contains(&file) && self.find_owners_of(&file) {
                // Some neighbours may have it only from now on, and have asked before.
                self.effects.extend(self.fetch.announce(&file).effects.into_iter().map(Effect::Swarm));
            }
        }
    }

    /// Whether a neighbour came without a ticket. It fetches, and has no say.
    pub(super) fn is_guest(&self, peer: &PeerId) -> bool {
        self.peers.member(peer).is_some_and(|member| member.role == MemberRole::Guest)
    }

    /// Restores the state of an earlier run. The first effect is the admission policy.
    pub(super) fn restore_members(&mut self, before: MembershipRecord, now: Now) {
        let ticket = self.config.ticket.as_ref();
        let pass = ticket.and_then(|ticket| ticket.pass.as_ref());
        self.members.claim = pass.map(|pass| pass.claim(&self.config.me));
        self.members.ticket = pass.and_then(TicketSecret::claims);
        self.members.signed = before.grant;
        self.members.used = Arc::new(before.used);
        self.members.access =
            access_list::AccessListState::restore(before.unconfirmed, before.revoked_machines, before.retired_keys);
        self.members.former_keys = before.former_keys;
        self.members.key_generation = before.key_generation;
        self.members.former_grants = before.former_grants;
        self.members.overrides.own = before.overrides;
        self.members.overrides.own_labels = self.config.settings.labels.clone();
        self.members.recovered_generation = before.recovered_generation;
        let list;
        (self.members.keys, self.members.admits_guests, list) = self.members_role();
        self.members.revoked = Arc::new(Revoked::new(self.config.repository, list));
        self.find_seeds();
        self.open_grant(now);
        self.add_notices(before.revoked, false);
        self.answer_call(now);
        for brake in before.brakes {
            self.keep_brake(brake);
        }
        self.update_notice_sync(now);
        self.update_admission_policy(now);
        if self.config.is_seed {
            self.renew_own_grant(now);
        }
    }

    /// Takes the seeds from the access list. The addresses of a ticket are not signed, and count only without one.
    fn find_seeds(&mut self) {
        self.members.seeds.clone_from(&self.members.revoked.list().seeds);
        self.peers.add_seeds(&self.members.seeds);
        if self.members.seeds.is_empty() {
            let addresses = self.config.ticket.iter().flat_map(|ticket| &ticket.addresses);
            self.members.seeds.extend(addresses.filter_map(|address| peer_of(address)));
        }
    }

    /// The keys of the role `members`, whether guests get all products, and the access list.
    fn members_role(&self) -> (Vec<PublicKey>, bool, Arc<AccessList>) {
        self.catalog.members().unwrap_or_else(|| match &self.config.ticket {
            Some(ticket) => (vec![PublicKey::ed25519(ticket.members_key)], ticket.pass.is_none(), Arc::default()),
            None => (Vec::new(), false, Arc::default()),
        })
    }

    /// Applies the role `members` of new metadata.
    pub(super) fn follow_members_role(&mut self, now: Now) {
        let (keys, admits_guests, list) = self.members_role();
        let had_all = std::mem::replace(&mut self.members.admits_guests, admits_guests);
        // A guest's products are fixed for its session.
        if had_all != admits_guests || list.guests != self.members.revoked.list().guests {
            let guests = self.peers.sessions().keys().filter(|peer| self.is_guest(peer)).cloned().collect::<Vec<_>>();
            self.effects.extend(guests.into_iter().map(|peer| SwarmEffect::Disconnect { peer }.into()));
        }
        if list != *self.members.revoked.list() {
            self.follow_access_list(&list, now);
        }
        let before = std::mem::replace(&mut self.members.keys, keys);
        if before != self.members.keys {
            let is_gone = |old: &&PublicKey| !self.members.keys.iter().any(|key| key.is_same_key(old));
            let retired: Vec<&PublicKey> = before.iter().filter(is_gone).collect();
            if !retired.is_empty() {
                self.members.rotated_ms = now.mono_ms;
                self.retire_keys(&retired);
            }
            self.open_grant(now);
            self.reissue_grants();
            self.verify_notices_again(now);
            self.verify_brakes_again();
            self.update_admission_policy(now);
            for peer in self.peers.ready() {
                self.fetch.set_entitlement(&peer, self.entitlement_of(&peer));
            }
        }
        self.review_members(now);
    }

    pub(super) fn save_membership(&mut self) {
        let members = &self.members;
        let revoked = members.revoked.signed().cloned().collect();
        let brakes = self.brakes.signed().cloned().collect();
        let membership = MembershipRecord {
            grant: members.signed.clone(),
            revoked,
            used: BTreeMap::clone(&members.used),
            brakes,
            unconfirmed: members.access.unconfirmed.clone(),
            revoked_machines: members.access.revoked_machines.clone(),
            retired_keys: members.access.retired_keys.clone(),
            former_keys: members.former_keys.clone(),
            key_generation: members.key_generation,
            former_grants: members.former_grants.clone(),
            recovered_generation: members.recovered_generation,
            overrides: members.overrides.own.clone(),
        };
        self.push(StoreEffect::SaveMembership(membership));
    }

    fn register(&self) -> EnrolmentRegister {
        EnrolmentRegister {
            members: self.fleet.registry.claims().clone(),
            used: self.members.used.clone(),
            counts: self.fleet.registry.counts().clone(),
            rules: self.members.tickets.rules.clone(),
            former_keys: self.members.former_keys.clone(),
            is_up_to_date: self.members.lists.are_known(),
        }
    }

    /// Sends the admission policy to the network shell, if it has changed.
    pub(super) fn update_admission_policy(&mut self, now: Now) {
        let role = self.role();
        let members = &self.members;
        let time = self.grant_clock(now);
        // An expired grant is presented all the same, because this node's clock may be wrong.
        let grant = members.grant.as_ref().filter(|grant| !grant.is_over(time));
        let needs_ticket = |grant: &Grant| {
            let ends_soon = grant.expires.is_some_and(|expires| expires.seconds_since(time) < GRANT_LIFETIME_S / 10);
            // The machine may have another ticket now.
            let is_other = members
                .ticket
                .as_ref()
                .is_none_or(|ticket| *ticket != grant.claims && ticket.id() != grant.claims.id());
            ends_soon
                || is_other
                || grant.claims.role.is_operator()
                || members.revoked.supersedes(&self.config.me, grant.serial)
        };
        let claim = if grant.is_none_or(needs_ticket) { members.claim.clone() } else { None };
        let name = if grant.is_none() && claim.is_some() { self.config.settings.name.clone() } else { None };
        let policy = AdmissionPolicy {
            repository: self.config.repository,
            keys: members.keys.clone(),
            not_before: self.memory().clock.floor(),
            admits_guests: members.admits_guests,
            role,
            credential: Credential {
                grant: members.signed.clone(),
                claim,
                name,
                former_grants: members.former_grants.clone(),
            },
            seeds: members.seeds.clone(),
            revoked: members.revoked.clone(),
            register: self.config.is_seed.then(|| self.register()),
        };
        // Others know a seed by their tickets, too.
        let has_grant = grant.is_some() || self.config.is_seed;
        if self.members.shown.replace((role, has_grant)) != Some((role, has_grant)) {
            self.peers.set_own_role(role, has_grant);
        }
        if self.members.policy.as_deref() != Some(&policy) {
            let policy = Arc::new(policy);
            self.members.policy = Some(policy.clone());
            self.push(SwarmEffect::SetAdmission(policy));
        }
    }

    /// Does the periodic work of membership.
    pub(super) fn review_members(&mut self, now: Now) {
        self.update_notice_sync(now);
        self.expire_retired_keys(now);
        self.continue_sending_notices();
        self.save_notices();
        if self.config.is_seed {
            self.renew_own_grant(now);
            self.renew_grants(now);
            self.announce_expiry(now);
        }
        self.update_admission_policy(now);
        self.end_sessions(now);
        self.end_stale_session(now);
    }

    /// Whether a peer is revoked, itself or with its ticket.
    pub(super) fn is_member_revoked(&self, peer: &PeerId, member: &Member) -> bool {
        self.is_revoked(peer) || member.grant.as_ref().is_some_and(|grant| self.members.revoked.ends(&grant.claims))
    }

    /// Whether a machine is revoked. A seed never is.
    fn is_revoked(&self, peer: &PeerId) -> bool {
        self.members.revoked.has_machine(peer) && !self.members.seeds.contains(peer)
    }

    /// Ends the sessions that the admission policy would refuse now.
    fn end_sessions(&mut self, now: Now) {
        let time = self.grant_clock(now);
        let mut ending = Vec::new();
        let revoked = &self.members.revoked;
        let policy = self.members.policy.as_ref();
        for (peer, PeerSession { member, .. }) in self.peers.sessions() {
            let is_member_revoked = self.is_member_revoked(peer, member);
            let is_outdated = match &member.grant {
                Some(grant) => {
                    grant.is_over(time)
                        || !member.is_new && revoked.supersedes(peer, grant.serial)
                        || grant.role == MemberRole::Seed
                            && policy.is_some_and(|policy| policy.role_of(peer, grant) != member.role)
                }
                None if member.role == MemberRole::Seed => {
                    !revoked.list().seeds.is_empty() && !self.members.seeds.contains(peer)
                }
                None => member.role == MemberRole::Guest && !self.admits_guests(),
            };
            if is_member_revoked || is_outdated {
                ending.push((peer.clone(), is_member_revoked));
            }
        }
        for (peer, is_member_revoked) in ending {
            if is_member_revoked {
                self.end_session_with(&peer, Refusal::Revoked.to_string());
            } else {
                // The peer can reconnect at once if it has a newer grant.
                self.push(SwarmEffect::Disconnect { peer });
            }
        }
    }

    /// Ends one session whose grant a replaced key has signed, so that the peer proves its new one. One at a time, so
    /// that the fleet does not reconnect all at once.
    fn end_stale_session(&mut self, now: Now) {
        let is_due = now.mono_ms >= self.members.rotated_ms + ROTATION_GRACE_MS;
        if !is_due {
            return;
        }
        let Some(policy) = self.members.policy.as_ref() else { return };
        if let Some((peer, _)) =
            self.peers.sessions().iter().find(|(peer, session)| policy.is_stale(peer, &session.member))
        {
            self.push(SwarmEffect::Disconnect { peer: peer.clone() });
        }
    }

    /// Ends a session with a reason. Later messages of the peer are ignored.
    pub(super) fn end_session_with(&mut self, peer: &PeerId, reason: String) {
        self.machine_disconnected(peer);
        self.push(SwarmEffect::Control { peer: peer.clone(), message: ControlMessage::Goodbye { reason } });
        self.push(SwarmEffect::Disconnect { peer: peer.clone() });
    }

    /// Handles a dial whose admission handshake one of the two ends has refused.
    pub(super) fn dial_refused(&mut self, peer: &PeerId, refusal: Refusal) {
        let has_seed = || self.peers.sessions().keys().any(|peer| self.peers.is_seed(peer));
        let is_by_this_node = self.is_revoked(peer);
        if !self.peers.is_bootstrap(peer) || is_by_this_node || has_seed() {
            return;
        }
        let is_news = !self.members.refusals.contains(&refusal);
        self.members.refusals.retain(|other| *other != refusal);
        self.members.refusals.push(refusal);
        // A seed that has just started is ready within seconds.
        if is_news && refusal != Refusal::NotYet {
            self.emit(EventKind::Refused, Some(peer), format!("the seed does not admit this node: {refusal}"));
        }
    }
}
