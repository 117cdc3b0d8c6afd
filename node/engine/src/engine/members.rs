//! Membership: the credentials that this node shows, the nodes that it admits, and the sessions that must end.
//!
//! The rules are in [`updraft_protocol::members`]. The network shell applies them to new connections, by the [`Door`]
//! that this module gives it. `grants` issues and renews grants, `revocations` gossips notices, and `access_list` has
//! the seed sign them into the metadata.
//!
//! Only signatures of a current key of the role `members` count. After a rotation, the seed gives new grants to the
//! machines in its registry, and the access list keeps the revocations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::key::PublicKey;
use updraft_protocol::members::{
    AccessList, Claim, Credential, Door, GRANT_S, Grant, Member, Pass, Refusal, Register, Revoked, Signed, Standing,
    Terms,
};
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::Product;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use self::revocations::Lists;
use super::Engine;
use crate::io::{Effect, EventKind, MembershipRecord, Now, StoreEffect, SwarmEffect};
use crate::peers::{PeerSession, peer_of};

mod access_list;
mod grants;
mod revocations;
#[cfg(test)]
mod tests;

/// Milliseconds after which sessions end that began before a key was replaced. By then, most members have new grants.
const REPLACED_MS: u64 = 60_000;
/// Milliseconds from the moment when a node is let in until its session begins, at most.
const HALF_OPEN_MS: u64 = 30_000;

/// What a node knows of who belongs to the repository.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// Who signs grants and entries: as the metadata says, or the ticket until there is metadata.
    keys: Vec<PublicKey>,
    admits_guests: bool,
    /// When a key of before was replaced.
    replaced_ms: Option<u64>,
    /// The seeds of the access list, or of the ticket until there is a list.
    seeds: BTreeSet<PeerId>,
    /// The proof that this node has a ticket.
    claim: Option<Claim>,
    /// What that ticket permits.
    ticket: Option<Terms>,
    /// The grant of this node.
    signed: Option<Signed>,
    /// The same from the seed that was heard last. The metadata that names its key may be on its way.
    offered: Option<Signed>,
    /// What the grant says, if a present key signed it.
    grant: Option<Grant>,
    /// Which machine has used each ticket for one, at this seed.
    used: Arc<BTreeMap<u64, PeerId>>,
    /// When this seed last asked for its own grant.
    asked_ms: Option<u64>,
    revoked: Arc<Revoked>,
    /// [`Revoked::digest`], once it was needed.
    digest: Option<u64>,
    /// Entries that no present key signed.
    unchecked: BTreeSet<Signed>,
    /// Neighbours that get all entries step by step, and the last one that each has got.
    telling: BTreeMap<PeerId, Signed>,
    /// The entries changed since they were saved.
    has_unsaved: bool,
    lists: Lists,
    /// The seed's work on the access list.
    access: access_list::AccessListState,
    /// Notices of a key that was replaced, which the access list lacks. The seed may never have heard of them.
    retired: Vec<Signed>,
    /// On a seed: the next serial number of each machine whose superseded grants are being revoked.
    serials: BTreeMap<PeerId, u32>,
    /// What the network shell goes by.
    door: Option<Arc<Door>>,
    /// The standing of this node, and whether it has a valid grant, as [`crate::peers`] knows it.
    shown: Option<(Standing, bool)>,
    /// Why seeds did not let this node in, the latest last.
    pub(super) refusals: Vec<Refusal>,
}

impl Engine {
    /// Everything that was shut out.
    pub fn revoked(&self) -> &Revoked {
        &self.members.revoked
    }

    /// Why no seed lets this node in, if that was so at the last attempt.
    pub fn refused(&self) -> Option<Refusal> {
        self.members.refusals.last().copied()
    }

    /// What this node is in the repository.
    pub fn standing(&self) -> Standing {
        if self.config.is_seed {
            Standing::Seed
        } else if self.members.signed.is_some() || self.members.claim.is_some() {
            Standing::Member
        } else {
            Standing::Guest
        }
    }

    /// The keys that sign grants, revocations and brakes.
    pub fn members_keys(&self) -> &[PublicKey] {
        &self.members.keys
    }

    /// Whether guests may fetch some product, or all.
    pub fn admits_guests(&self) -> bool {
        self.members.admits_guests || !self.members.revoked.list().guests.is_empty()
    }

    /// The seeds of the access list, or of the ticket until there is one.
    pub fn listed_seeds(&self) -> &BTreeSet<PeerId> {
        &self.members.seeds
    }

    /// The products that a neighbour may fetch; empty for all.
    pub(super) fn products_of_peer(&self, peer: &PeerId) -> BTreeSet<Product> {
        let admitted = self.members.door.as_ref().zip(self.peers.member(peer));
        admitted.map(|(door, member)| door.products_of(member)).unwrap_or_default()
    }

    /// Whether an artifact or a patch belongs to one of the `allowed` products; empty allows all.
    fn covers(&self, allowed: &BTreeSet<Product>, artifact: &Digest) -> bool {
        let mut products = self.catalog.view().into_iter().flat_map(|view| view.products_of(artifact));
        allowed.is_empty() || products.any(|product| allowed.contains(product))
    }

    /// Whether a neighbour gets a file that it asks for. Everybody sees the metadata; a piece list belongs to its artifact.
    pub(super) fn may_have_file(&self, peer: &PeerId, file: &MetaFile) -> bool {
        let MetaFile::Manifest { sha256 } = file else { return true };
        let Some(allowed) = Some(self.products_of_peer(peer)).filter(|allowed| !allowed.is_empty()) else {
            return true;
        };
        let mut downloads = self.catalog.view().into_iter().flat_map(|view| view.downloads());
        let download = downloads.find(|download| download.manifest.sha256 == *sha256);
        download.is_some_and(|download| self.covers(&allowed, &download.sha256))
    }

    /// Notes of which products an artifact is: the metadata says so, or who pushes it.
    pub(super) fn find_products_of(&mut self, artifact: &Digest) {
        let named = self.catalog.view().into_iter().flat_map(|view| view.products_of(artifact));
        for product in named.chain(self.pushes.incoming.product_of(artifact)) {
            self.fetch.add_product(artifact, product);
        }
    }

    /// The same for all artifacts, after new metadata.
    pub(super) fn find_products(&mut self) {
        let Some(view) = self.catalog.view() else { return };
        let releases = view.releases.iter().map(|release| (&release.artifact, &release.id.product));
        let patches = view.patches.iter().map(|patch| (&patch.sha256, &patch.product));
        for (file, product) in releases.chain(patches) {
            if self.fetch.add_product(file, product) {
                // Some neighbours may have it only from now on, and have asked before.
                self.effects.extend(self.fetch.announce(file).effects.into_iter().map(Effect::Swarm));
            }
        }
    }

    /// Whether the ticket of this node is for an artifact.
    pub(super) fn is_covered(&self, artifact: &Digest) -> bool {
        self.members.grant.as_ref().is_none_or(|grant| self.covers(&grant.terms.machine_products(), artifact))
    }

    /// Whether a neighbour came without a ticket. It fetches, and has no say.
    pub(super) fn is_guest(&self, peer: &PeerId) -> bool {
        self.peers.member(peer).is_some_and(|member| member.standing == Standing::Guest)
    }

    /// Goes on with what an earlier run knew. The first effect is the door.
    pub(super) fn restore_members(&mut self, before: MembershipRecord, now: Now) {
        let ticket = self.config.ticket.as_ref();
        let pass = ticket.and_then(|ticket| ticket.pass.as_ref());
        self.members.claim = pass.map(|pass| pass.claim(&self.config.me));
        self.members.ticket = pass.and_then(Pass::terms);
        self.members.signed = before.grant;
        self.members.used = Arc::new(before.used);
        self.members.access =
            access_list::AccessListState::restore(before.unconfirmed, before.revoked_machines, before.retired_keys);
        let list;
        (self.members.keys, self.members.admits_guests, list) = self.members_role();
        self.members.revoked = Arc::new(Revoked::new(self.config.repository, list));
        self.find_seeds();
        self.open_grant(now);
        self.take_entries(before.revoked, false);
        for brake in before.brakes {
            self.keep_brake(brake);
        }
        self.await_lists(now);
        self.update_door(now);
        if self.config.is_seed {
            self.renew_own_grant(now);
        }
    }

    /// Takes the seeds from the access list. The addresses of a ticket are not signed, and count only without one.
    fn find_seeds(&mut self) {
        self.members.seeds.clone_from(&self.members.revoked.list().seeds);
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

    /// Other metadata is in force.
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
                self.members.replaced_ms = Some(now.mono_ms);
                self.retire_keys(&retired);
            }
            self.open_grant(now);
            self.void_grants();
            self.check_entries_again(now);
            self.verify_brakes_again();
        }
        self.tend_members(now);
    }

    pub(super) fn keep_membership(&mut self) {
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
        };
        self.push(StoreEffect::SaveMembership(membership));
    }

    /// Tells the network shell whom to let in, and what to show, if any of it has changed.
    pub(super) fn update_door(&mut self, now: Now) {
        let (standing, members, time) = (self.standing(), &self.members, self.time_of_grants(now));
        // A grant that is over is shown all the same: the clock of this node may be wrong.
        let grant = members.grant.as_ref().filter(|grant| !grant.is_over(time));
        let needs_ticket = |grant: &Grant| {
            let ends_soon = grant.expires.is_some_and(|expires| expires.seconds_since(time) < GRANT_S / 10);
            // It joined again, with another one.
            ends_soon || members.ticket.as_ref() != Some(&grant.terms)
        };
        let claim = members.claim.as_ref().filter(|_| grant.is_none_or(needs_ticket)).cloned();
        let register = || Register {
            members: self.fleet.registry.terms(),
            used: members.used.clone(),
            is_up_to_date: members.lists.are_known(),
        };
        let door = Door {
            repository: self.config.repository,
            keys: members.keys.clone(),
            not_before: self.memory().clock.floor(),
            admits_guests: members.admits_guests,
            standing,
            credential: Credential { grant: members.signed.clone(), claim },
            seeds: members.seeds.clone(),
            revoked: members.revoked.clone(),
            register: self.config.is_seed.then(register),
        };
        // Others know a seed by their tickets, too.
        let has_grant = grant.is_some() || self.config.is_seed;
        if self.members.shown.replace((standing, has_grant)) != Some((standing, has_grant)) {
            self.peers.set_own_role(standing, has_grant);
        }
        if self.members.door.as_deref() != Some(&door) {
            let door = Arc::new(door);
            self.members.door = Some(door.clone());
            self.push(SwarmEffect::SetAdmission(door));
        }
    }

    /// Does what depends on the time. Called with every review.
    pub(super) fn tend_members(&mut self, now: Now) {
        self.await_lists(now);
        self.expire_retired_keys(now);
        self.go_on_telling();
        self.save_entries();
        if self.config.is_seed {
            self.renew_own_grant(now);
            self.renew_grants(now);
        }
        self.update_door(now);
        self.end_sessions(now);
        self.end_old_session(now);
    }

    /// Whether a peer was shut out, itself or with its ticket.
    pub(super) fn is_shut_out(&self, peer: &PeerId, member: &Member) -> bool {
        self.is_revoked(peer) || member.grant.as_ref().is_some_and(|grant| self.members.revoked.ends(&grant.terms))
    }

    /// Whether a machine was shut out. As at the door, nobody can do that to a seed.
    fn is_revoked(&self, peer: &PeerId) -> bool {
        self.members.revoked.has_machine(peer) && !self.members.seeds.contains(peer)
    }

    /// Ends the sessions that would not begin any more.
    fn end_sessions(&mut self, now: Now) {
        let (time, mut ending) = (self.time_of_grants(now), Vec::new());
        let (revoked, door) = (&self.members.revoked, self.members.door.as_ref());
        for (peer, PeerSession { member, .. }) in self.peers.sessions() {
            let is_shut_out = self.is_shut_out(peer, member);
            let is_outdated = match &member.grant {
                Some(grant) => {
                    grant.is_over(time)
                        || !member.is_new && revoked.supersedes(peer, grant.serial)
                        || grant.standing == Standing::Seed
                            && door.is_some_and(|door| door.standing_of(peer, grant) != member.standing)
                }
                None if member.standing == Standing::Seed => {
                    !revoked.list().seeds.is_empty() && !self.members.seeds.contains(peer)
                }
                None => member.standing == Standing::Guest && !self.admits_guests(),
            };
            if is_shut_out || is_outdated {
                ending.push((peer.clone(), is_shut_out));
            }
        }
        for (peer, is_shut_out) in ending {
            if is_shut_out {
                self.part_from(&peer, Refusal::Revoked.to_string());
            } else {
                // It can come back at once if it has a newer grant.
                self.push(SwarmEffect::Disconnect { peer });
            }
        }
    }

    /// Ends a session that began before a key was replaced, because a thief of that key may have let the peer in. The others
    /// follow one by one, so that not the whole fleet connects again at once.
    fn end_old_session(&mut self, now: Now) {
        let Some(replaced_ms) = self.members.replaced_ms else { return };
        if now.mono_ms < replaced_ms + REPLACED_MS {
            return;
        }
        let is_old = |(peer, session): &(&PeerId, &PeerSession)| {
            let may_stay = match session.member.standing {
                Standing::Seed => self.members.seeds.contains(*peer),
                // It has a new grant.
                Standing::Member => self.fleet.registry.terms().contains_key(*peer),
                Standing::Guest => true,
            };
            !may_stay && session.since_ms < replaced_ms + HALF_OPEN_MS
        };
        let old = self.peers.sessions().iter().find(is_old).map(|(peer, _)| peer.clone());
        match old {
            Some(peer) => self.push(SwarmEffect::Disconnect { peer }),
            None => self.members.replaced_ms = None,
        }
    }

    /// Ends a session. What the peer still says does not count.
    pub(super) fn part_from(&mut self, peer: &PeerId, reason: String) {
        self.machine_disconnected(peer);
        self.push(SwarmEffect::Control { peer: peer.clone(), message: ControlMessage::Goodbye { reason } });
        self.push(SwarmEffect::Disconnect { peer: peer.clone() });
    }

    /// A peer was reached, and one of the two did not let the other one in.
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
