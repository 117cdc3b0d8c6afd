//! Grants: that of this node, and those that a seed issues.

use std::sync::Arc;

use updraft_protocol::members::{
    Grant, GrantSubject, Member, MemberRole, Revocation, RevocationTarget, Signed, TicketClaims,
};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use crate::engine::Engine;
use crate::io::{Effect, EventKind, Now};

/// Interval at which a seed requests its own grant again, as the key may be locked.
const OWN_GRANT_RETRY_MS: u64 = 60_000;

impl Engine {
    /// Adopts the newest grant of this node that a current key has signed. An older one, which a web server may replay,
    /// does not replace a valid one.
    pub(super) fn open_grant(&mut self, now: Now) {
        let (members, repository, time) = (&self.members, &self.config.repository, self.grant_clock(now));
        let holder = GrantSubject::Machine(&self.config.me);
        let open = |signed: &Signed| Some((signed.clone(), Grant::open(signed, holder, repository, &members.keys)?));
        let is_valid = |(_, grant): &(Signed, Grant)| !grant.is_over(time) && !members.revoked.ends(&grant.claims);
        let newest_first = || members.offered.iter().chain(&members.signed).filter_map(open);
        let (signed, grant) = newest_first().find(is_valid).or_else(|| newest_first().next()).unzip();
        self.members.grant = grant;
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
        // There may be a ticket of that name. With this number, the grant does not end with it.
        let new =
            || Grant::new(MemberRole::Seed, TicketClaims::new("seed".parse().expect("a valid name"), u32::MAX), time);
        let own = self.members.grant.as_ref().filter(|grant| !grant.is_over(time));
        let next = own.map_or_else(|| Some(new()), |grant| grant.renewed(time));
        let is_asked = self.members.asked_ms.is_some_and(|asked_ms| now.mono_ms < asked_ms + OWN_GRANT_RETRY_MS);
        if let Some(grant) = next.filter(|_| !is_asked && !self.members.keys.is_empty()) {
            self.members.asked_ms = Some(now.mono_ms);
            self.push(Effect::Grant { peer: self.config.me.clone(), grant });
        }
    }

    /// Enrols a machine that came with a ticket. Returns false if another one has just used the single-use ticket, or
    /// the ticket was closed.
    pub(in crate::engine) fn admit(&mut self, peer: &PeerId, address: &str, member: &Member, now: Now) -> bool {
        let Some(Grant { claims, .. }) = member.grant.as_ref().filter(|_| member.is_new) else { return true };
        if self.fleet.registry.claims().get(peer) == Some(claims) {
            return true;
        }
        let user = claims.once.and_then(|once| self.members.used.get(&once));
        if user.is_some_and(|user| user != peer) || self.members.revoked.closes(claims) {
            return false;
        }
        if let Some(once) = claims.once {
            Arc::make_mut(&mut self.members.used).insert(once, peer.clone());
            self.save_membership();
        }
        self.supersede_grants(peer, claims, now);
        let text = format!("{peer} joined with the ticket {} from {address}", claims.ticket);
        self.emit(EventKind::MemberJoined, Some(peer), text);
        self.fleet.registry.enrol(peer, claims.clone(), now.wall);
        true
    }

    /// Revokes the earlier grants of a machine that has changed its ticket or lost a product. They would otherwise be
    /// valid for a year, whatever happens to the new ticket.
    fn supersede_grants(&mut self, peer: &PeerId, new: &TicketClaims, now: Now) {
        let Some(old) = self.fleet().get(peer).and_then(|node| node.claims.as_ref()) else { return };
        let keeps_products =
            new.products.is_empty() || !old.products.is_empty() && old.products.is_subset(&new.products);
        if old.ticket != new.ticket || !keeps_products {
            let serial = self.valid_serial(peer);
            self.members.serials.insert(peer.clone(), serial.saturating_add(1));
            self.sign_revocations(vec![Revocation {
                target: RevocationTarget::Grant { peer: peer.clone(), serial },
                at: now.wall,
            }]);
        }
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
        let (grant, time) = (member.grant.as_ref()?, self.grant_clock(now));
        let new = || Grant { serial: self.valid_serial(peer), ..Grant::new(grant.role, grant.claims.clone(), time) };
        if member.is_new { Some(new()) } else { grant.renewed(time) }
    }

    /// Gives the members that are connected their next grants.
    pub(in crate::engine) fn renew_grants(&mut self, now: Now) {
        let members = self.peers.sessions().iter().filter(|(_, session)| session.member.role == MemberRole::Member);
        let due =
            members.filter_map(|(peer, session)| Some((peer.clone(), self.next_grant(peer, &session.member, now)?)));
        for (peer, grant) in due.collect::<Vec<_>>() {
            if let Some(session) = self.peers.session_mut(&peer) {
                (session.member.grant, session.member.is_new) = (Some(grant.clone()), false);
            }
            self.push(Effect::Grant { peer, grant });
        }
    }

    /// Marks the enrolled machines for new grants after a key rotation. Other machines may come from a thief of the old
    /// key.
    pub(super) fn reissue_grants(&mut self) {
        self.members.asked_ms = None;
        for peer in self.fleet.registry.claims().keys() {
            if let Some(session) = self.peers.session_mut(peer) {
                session.member.is_new = true;
            }
        }
    }
}
