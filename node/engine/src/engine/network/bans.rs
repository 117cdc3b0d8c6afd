//! Bans of peers that provably sent corrupt data.

use updraft_protocol::peer::PeerId;

use crate::engine::Engine;
use crate::io::{CommandRefusal, EventKind, Now, PeerBan, StoreEffect, SwarmEffect};
use crate::peers::bans::NewBan;

impl Engine {
    /// All active bans.
    pub fn bans(&self) -> impl Iterator<Item = &PeerBan> {
        self.bans.active()
    }

    /// Bans a peer that provably sent corrupt data, and ends its session.
    pub(crate) fn ban(&mut self, peer: &PeerId, reason: &str, now: Now) {
        let Some(NewBan { ban, evicted }) = self.bans.ban(peer, reason, now.wall) else { return };
        if let Some(first) = evicted {
            self.lift_ban(&first, "too many others were banned after it");
        }
        self.emit(EventKind::PeerBlamed, Some(peer), format!("banned until {}: it {reason}", ban.ends_at));
        self.push(StoreEffect::SaveBan(ban));
        self.enforce_ban(peer);
    }

    /// Enforces the bans that have begun, and lifts those that have expired.
    pub(crate) fn update_bans(&mut self, now: Now) {
        let (begun, expired) = self.bans.reconcile(now.wall);
        for peer in begun {
            self.enforce_ban(&peer);
        }
        for peer in expired {
            self.lift_ban(&peer, "its ban is over");
        }
    }

    fn enforce_ban(&mut self, peer: &PeerId) {
        self.peers.ban(peer);
        self.push(SwarmEffect::Ban { peer: peer.clone() });
    }

    fn lift_ban(&mut self, peer: &PeerId, reason: &str) {
        self.peers.unban(peer);
        self.push(SwarmEffect::Unban { peer: peer.clone() });
        self.emit(EventKind::PeerUnbanned, Some(peer), reason.to_owned());
    }

    pub(crate) fn unban(&mut self, peer: &PeerId) -> Result<(), CommandRefusal> {
        if !self.bans.unban(peer) {
            return Err(CommandRefusal::NothingToDo(format!("{peer} is not banned")));
        }
        self.lift_ban(peer, "an operator lifted its ban");
        self.push(StoreEffect::ForgetBan { peer: peer.clone() });
        Ok(())
    }
}
