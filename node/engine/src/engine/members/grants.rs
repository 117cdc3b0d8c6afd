//! Grants: that of this node, and those that a seed issues.

use std::sync::Arc;

use updraft_protocol::members::{
    Entitlement, Grant, GrantSubject, Member, MemberRole, Revocation, RevocationTarget, Signed, TicketClaims,
};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use crate::engine::Engine;
use crate::io::{Effect, EventKind, Now, SwarmEffect};

/// Interval at which a seed requests its own grant again, as the key may be locked.
const OWN_GRANT_RETRY_MS: u64 = 60_000;

impl Engine {
    /// Adopts the newest grant of this node that a current key has signed. An older one, which a web server may replay,
    /// does not replace a valid one.
    pub(super) fn open_grant(&mut self, now: Now) {
        let members = &self.members;
        let repository = &self.config.repository;
        let time = self.grant_clock(now);
        let holder = GrantSubject::Machine(&self.config.me);
        let open = |signed: &Signed| Some((signed.clone(), Grant::open(signed, holder, repository, &members.keys)?));
        let is_valid = |(_, grant): &(Signed, Grant)| !grant.is_over(time) && !members.revoked.ends(&grant.claims);
        let newest_first = || members.offered.iter().chain(&members.signed).filter_map(open);
        let (signed, grant) = newest_first().find(is_valid).or_else(|| newest_first().next()).unzip();
        let entitlement = |grant: &Option<Grant>| grant.as_ref().map(|grant| grant.claims.entitlement());
        if entitlement(&self.members.grant).zip(entitlement(&grant)).is_some_and(|(old, new)| old != new) {
            // An entitlement is fixed for a session.
            let sessions = self.peers.sessions().keys().cloned();
            self.effects.extend(sessions.map(|peer| SwarmEffect::Disconnect { peer }.into()));
        }
        self.members.grant = grant;
        self.merge_labels();
        if signed.is_some() && signed != self.members.signed {
            self.members.signed = signed;
            self.save_membership();
        }
    }

    /// Handles a grant that a seed has issued or renewed.
    pub(in crate::engine) fn granted(&mut self, signed: Signed, now: Now) {
        self.members.offered = Some(signed);
        self.open_grant(now);
        self.update_admission_policy(now);
        self.peers.forget_refusals();
    }

    /// The time by which grants expire: the wall clock, unless that is known to be behind.
    pub(super) fn grant_clock(&self, now: Now) -> UtcTime {
        now.wall.max(self.memory().clock.floor())
    }

    /// Requests a seed's own grant, if it is missing or due.
    pub(super) fn renew_own_grant(&mut self, now: Now) {
        let time = self.grant_clock(now);
        let own = self.members.grant.as_ref().filter(|grant| !grant.is_over(time));
        let next = own.map_or_else(|| Some(Grant::of_seed(time)), |grant| grant.renewed(time));
        let is_asked = self.members.asked_ms.is_some_and(|asked_ms| now.mono_ms < asked_ms + OWN_GRANT_RETRY_MS);
        if let Some(grant) = next
            && !is_asked
            && !self.members.keys.is_empty()
        {
            self.members.asked_ms = Some(now.mono_ms);
            self.push(Effect::Grant { peer: self.config.me.clone(), grant });
        }
    }

    /// Enrols a machine that came with a ticket. Returns false if the ticket has become full or was closed
    /// meanwhile.
    pub(in crate::engine) fn admit(&mut self, peer: &PeerId, address: &str, member: &Member, now: Now) -> bool {
        if !member.is_new {
            return true;
        }
        let Some(Grant { claims, .. }) = member.grant.as_ref() else { return true };
        if self.fleet.registry.claims().get(peer) == Some(claims) {
            return true;
        }
        if self.register().is_full(peer, claims) || self.members.revoked.closes(claims) {
            return false;
        }
        if let Some(once) = claims.once {
            Arc::make_mut(&mut self.members.used).insert(once, peer.clone());
            self.save_membership();
        }
        let text = format!("{peer} joined with the ticket {} from {address}", claims.ticket);
        // An operator enrols for each command, and the history has what he does.
        if !claims.role.is_operator() {
            self.emit(EventKind::MemberJoined, Some(peer), text);
        }
        self.enrol(peer, claims.clone(), now);
        self.check_growth(claims, now.wall);
        true
    }

    pub(super) fn enrol(&mut self, peer: &PeerId, claims: TicketClaims, now: Now) {
        self.members.waiting.remove(peer);
        self.save_tickets(self.unknown_tickets([&claims].into_iter()));
        self.supersede_grants(&[(peer.clone(), claims.clone())], now);
        self.fleet.registry.enrol(peer, claims, now.wall);
    }

    /// Gives machines new grants after a change of their claims: at once if they are connected, and otherwise when the
    /// access list has called them.
    pub(in crate::engine) fn claims_changed(&mut self, peers: Vec<PeerId>, now: Now) {
        for peer in &peers {
            self.reissue_grant(peer);
        }
        self.save_fleet();
        self.update_admission_policy(now);
        self.renew_grants(now);
        let with_overrides = |peer: PeerId| (peer.clone(), self.overrides_of(&peer).cloned().unwrap_or_default());
        self.set_overrides(peers.into_iter().map(with_overrides).collect(), now);
    }

    /// Revokes the earlier grants of those machines that change their ticket or lose a right with these claims. The grants
    /// would otherwise be valid for a year, whatever happens to the new ticket.
    pub(super) fn supersede_grants(&mut self, machines: &[(PeerId, TicketClaims)], now: Now) {
        let mut notices = Vec::new();
        for (peer, new) in machines {
            let Some(old) = self.fleet().get(peer).and_then(|node| node.claims.as_ref()) else { continue };
            let ends_earlier = new.until.is_some_and(|new| old.until.is_none_or(|old| new < old));
            if old.ticket != new.ticket || ends_earlier || !new.entitlement().includes(&old.entitlement()) {
                let serial = self.valid_serial(peer);
                self.members.serials.insert(peer.clone(), serial.saturating_add(1));
                notices
                    .push(Revocation { target: RevocationTarget::Grant { peer: peer.clone(), serial }, at: now.wall });
            }
        }
        self.sign_revocations(notices);
    }

    /// The serial number of a machine's next grant.
    fn valid_serial(&self, peer: &PeerId) -> u32 {
        self.members.serials.get(peer).copied().unwrap_or(0).max(self.members.revoked.valid_serial(peer))
    }

    /// Enrols a machine that can only make HTTP requests.
    pub(in crate::engine) fn joined_over_http(&mut self, peer: PeerId, address: &str, member: &Member, now: Now) {
        // A revocation may have arrived since the admission.
        if !self.is_member_revoked(&peer, member)
            && self.admit(&peer, address, member, now)
            && let Some(grant) = self.next_grant(&peer, member, now)
        {
            self.push(Effect::Grant { peer, grant });
        }
    }

    /// The first grant of a machine, or a renewal that is due.
    fn next_grant(&self, peer: &PeerId, member: &Member, now: Now) -> Option<Grant> {
        let grant = member.grant.as_ref()?;
        let time = self.grant_clock(now);
        let claims = || self.fleet.registry.claims().get(peer).unwrap_or(&grant.claims).clone();
        let new = || Grant { serial: self.valid_serial(peer), ..Grant::new(grant.role, claims(), time) };
        if member.is_new { Some(new()) } else { grant.renewed(time) }
    }

    /// Gives the members that are connected their next grants.
    pub(in crate::engine) fn renew_grants(&mut self, now: Now) {
        // The grant of a replaced key is not renewed, because a thief may have signed it.
        let is_current = |member: &Member| member.signer.as_ref().is_none_or(|key| self.members.keys.contains(key));
        let sessions = self.peers.sessions().iter();
        let members =
            sessions.filter(|(_, session)| session.member.role == MemberRole::Member && is_current(&session.member));
        let due =
            members.filter_map(|(peer, session)| Some((peer.clone(), self.next_grant(peer, &session.member, now)?)));
        for (peer, grant) in due.collect::<Vec<_>>() {
            let before = self.entitlement_of(&peer);
            if let Some(session) = self.peers.session_mut(&peer) {
                session.member = Member::new(MemberRole::Member, Some(grant.clone()), false);
            }
            self.push(Effect::Grant { peer: peer.clone(), grant });
            // An entitlement is fixed for a session.
            if before != self.entitlement_of(&peer) {
                self.fetch.set_entitlement(&peer, Entitlement::NONE);
                self.push(SwarmEffect::Disconnect { peer });
            }
        }
    }

    /// Marks the enrolled machines for new grants after a key rotation. Other machines may come from a thief of the old
    /// key.
    pub(super) fn reissue_grants(&mut self) {
        self.members.asked_ms = None;
        for peer in self.peers.sessions().keys().cloned().collect::<Vec<_>>() {
            self.reissue_grant(&peer);
        }
    }

    fn reissue_grant(&mut self, peer: &PeerId) {
        if self.fleet.registry.claims().contains_key(peer)
            && let Some(session) = self.peers.session_mut(peer)
        {
            session.member.is_new = true;
            session.member.signer = None;
        }
    }
}
