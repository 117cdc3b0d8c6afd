//! Who was let in: the grant of this node, and those that a seed gives.

use std::sync::Arc;

use updraft_protocol::members::{Grant, Holder, Member, Revocation, ShutOut, Signed, Standing, Terms};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use crate::engine::Engine;
use crate::io::{Effect, EventKind, Now};

/// Milliseconds until a seed asks again for its own grant: the key may be locked.
const ASK_AGAIN_MS: u64 = 60_000;

impl Engine {
    /// Takes the newest grant of this node that a present key signed. A web server may send an older one again: it does not
    /// replace a valid one.
    pub(super) fn open_grant(&mut self, now: Now) {
        let (members, repository, time) = (&self.members, &self.config.repository, self.time_of_grants(now));
        let holder = Holder::Machine(&self.config.me);
        let open = |signed: &Signed| Some((signed.clone(), Grant::open(signed, holder, repository, &members.keys)?));
        let is_valid = |(_, grant): &(Signed, Grant)| !grant.is_over(time) && !members.revoked.ends(&grant.terms);
        let newest_first = || members.offered.iter().chain(&members.signed).filter_map(open);
        let (signed, grant) = newest_first().find(is_valid).or_else(|| newest_first().next()).unzip();
        self.members.grant = grant;
        if signed.is_some() && signed != self.members.signed {
            self.members.signed = signed;
            self.keep_membership();
        }
    }

    /// A seed lets this node in, for the first time or for longer.
    pub(in crate::engine) fn granted(&mut self, signed: Signed, now: Now) {
        self.members.offered = Some(signed);
        self.open_grant(now);
        self.update_door(now);
        self.peers.forget_refusals();
    }

    /// The time by which grants begin and end. A clock that is behind says less.
    pub(super) fn time_of_grants(&self, now: Now) -> UtcTime {
        now.wall.max(self.memory().clock.floor())
    }

    /// A seed shows a grant, too.
    pub(super) fn renew_own_grant(&mut self, now: Now) {
        let time = self.time_of_grants(now);
        // There may be a ticket of that name. With this number, the grant does not end with it.
        let new = || Grant::new(Standing::Seed, Terms::new("seed".parse().expect("a valid name"), u32::MAX), time);
        let own = self.members.grant.as_ref().filter(|grant| !grant.is_over(time));
        let next = own.map_or_else(|| Some(new()), |grant| grant.renewed(time));
        let is_asked = self.members.asked_ms.is_some_and(|asked_ms| now.mono_ms < asked_ms + ASK_AGAIN_MS);
        if let Some(grant) = next.filter(|_| !is_asked && !self.members.keys.is_empty()) {
            self.members.asked_ms = Some(now.mono_ms);
            self.push(Effect::Grant { peer: self.config.me.clone(), grant });
        }
    }

    /// A seed notes a machine that came with a ticket. False if it must go after all: another one came with a ticket for one
    /// at the same moment, or the ticket was closed.
    pub(in crate::engine) fn admit(&mut self, peer: &PeerId, address: &str, member: &Member, now: Now) -> bool {
        let Some(Grant { terms, .. }) = member.grant.as_ref().filter(|_| member.is_new) else { return true };
        if self.fleet.registry.terms().get(peer) == Some(terms) {
            return true;
        }
        let user = terms.once.and_then(|once| self.members.used.get(&once));
        if user.is_some_and(|user| user != peer) || self.members.revoked.closes(terms) {
            return false;
        }
        if let Some(once) = terms.once {
            Arc::make_mut(&mut self.members.used).insert(once, peer.clone());
            self.keep_membership();
        }
        self.supersede_grants(peer, terms, now);
        let text = format!("{peer} joined with the ticket {} from {address}", terms.ticket);
        self.emit(EventKind::MemberJoined, Some(peer), text);
        self.fleet.registry.enrol(peer, terms.clone(), now.wall);
        true
    }

    /// Revokes the earlier grants of a machine that has changed its ticket or lost a product. They would otherwise be
    /// valid for a year, whatever happens to the new ticket.
    fn supersede_grants(&mut self, peer: &PeerId, new: &Terms, now: Now) {
        let Some(old) = self.fleet().get(peer).and_then(|node| node.terms.as_ref()) else { return };
        let keeps_products =
            new.products.is_empty() || !old.products.is_empty() && old.products.is_subset(&new.products);
        if old.ticket != new.ticket || !keeps_products {
            let serial = self.valid_serial(peer);
            self.members.serials.insert(peer.clone(), serial.saturating_add(1));
            self.sign_revocations(vec![Revocation {
                shut_out: ShutOut::Grant { peer: peer.clone(), serial },
                at: now.wall,
            }]);
        }
    }

    /// The serial number of a machine's next grant.
    fn valid_serial(&self, peer: &PeerId) -> u32 {
        self.members.serials.get(peer).copied().unwrap_or(0).max(self.members.revoked.valid_serial(peer))
    }

    /// This seed let a machine in that can only make HTTP requests.
    pub(in crate::engine) fn joined_over_http(&mut self, peer: PeerId, address: &str, member: &Member, now: Now) {
        // The engine may have learned something since the door let the peer in.
        if !self.is_shut_out(&peer, member)
            && self.admit(&peer, address, member, now)
            && let Some(grant) = self.next_grant(&peer, member, now)
        {
            self.push(Effect::Grant { peer, grant });
        }
    }

    /// The grant that a machine gets now: it has none yet, or its own is in its second half.
    fn next_grant(&self, peer: &PeerId, member: &Member, now: Now) -> Option<Grant> {
        let (grant, time) = (member.grant.as_ref()?, self.time_of_grants(now));
        let new = || Grant { serial: self.valid_serial(peer), ..Grant::new(grant.standing, grant.terms.clone(), time) };
        if member.is_new { Some(new()) } else { grant.renewed(time) }
    }

    /// Gives the members that are connected their next grants.
    pub(in crate::engine) fn renew_grants(&mut self, now: Now) {
        let members = self.peers.sessions().iter().filter(|(_, session)| session.member.standing == Standing::Member);
        let due =
            members.filter_map(|(peer, session)| Some((peer.clone(), self.next_grant(peer, &session.member, now)?)));
        for (peer, grant) in due.collect::<Vec<_>>() {
            if let Some(session) = self.peers.session_mut(&peer) {
                (session.member.grant, session.member.is_new) = (Some(grant.clone()), false);
            }
            self.push(Effect::Grant { peer, grant });
        }
    }

    /// The key was replaced. The machines that this seed let in have no valid grant any more, and get a new one. Others may
    /// come from a thief of that key.
    pub(super) fn void_grants(&mut self) {
        self.members.asked_ms = None;
        for peer in self.fleet.registry.terms().keys() {
            if let Some(session) = self.peers.session_mut(peer) {
                session.member.is_new = true;
            }
        }
    }
}
