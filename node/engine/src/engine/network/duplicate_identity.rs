//! Duplicate identities: two running machines with the same peer id or the same signing keys.
//!
//! Clones of a disk image share a peer id, and would replace each other's sessions for ever, so the one that the seed saw
//! later gets a new identity. Two seeds with the same keys would contradict each other, and all installs would stop. They keep their
//! keys, and alert their operators. If they also share a peer id, they never connect to each other, and only members
//! that see both can notify them. A member's claim may be false, so there is no alarm until the other seed connects or
//! signs something.

use updraft_protocol::outcome::truncate_message;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use crate::engine::Engine;
use crate::io::{Effect, EventKind, Now, SwarmEffect};

/// Time after which a duplicate seed (another seed with the same keys) counts as stopped, unless it is seen again.
const DUPLICATE_TTL_MS: u64 = 600_000;

/// Another running seed that has the same signing keys as this seed.
#[derive(Debug)]
pub(crate) struct DuplicateSeed {
    location: String,
    /// Whether the duplicate seed has connected to this seed. If false, only a member has reported it.
    is_confirmed: bool,
    seen_ms: u64,
}

impl Engine {
    /// A warning for the operator if another seed runs with the same keys as this seed; otherwise `None`.
    pub fn duplicate_seed(&self, now: Now) -> Option<String> {
        let is_connected = || self.peers.sessions().keys().any(|peer| self.peers.is_seed(peer));
        let DuplicateSeed { location, seen_ms, .. } = self.duplicate_seed.as_ref()?;
        let is_recent = now.mono_ms.saturating_sub(*seen_ms) < DUPLICATE_TTL_MS;
        (is_recent || is_connected()).then(|| {
            format!("another seed runs with the keys of this one: {location}; stop one of them before both sign, or all installs stop")
        })
    }

    pub(crate) fn record_duplicate_seed(&mut self, location: String, is_confirmed: bool, now: Now) {
        let was_confirmed =
            self.duplicate_seed(now).is_some() && self.duplicate_seed.as_ref().is_some_and(|known| known.is_confirmed);
        if was_confirmed && !is_confirmed {
            return;
        }
        self.duplicate_seed = Some(DuplicateSeed { location, is_confirmed, seen_ms: now.mono_ms });
        if is_confirmed
            && !was_confirmed
            && let Some(text) = self.duplicate_seed(now)
        {
            let alarm = self.event(EventKind::Alarm, None, text);
            self.push(Effect::DuplicateSeed { alarm, head: None });
        }
    }

    /// Handles the discovery that two machines use the peer id `peer`. `other` describes the second machine. Returns
    /// true if this node closes its session with `peer`.
    pub(crate) fn on_duplicate_identity(&mut self, peer: &PeerId, other: &str) -> bool {
        let is_clone = self.config.is_seed;
        if is_clone || self.peers.is_seed(peer) {
            let message = ControlMessage::IdentityInUse { by: truncate_message(other) };
            self.push(SwarmEffect::Control { peer: peer.clone(), message });
        }
        if is_clone {
            let text = format!(
                "two running machines have the identity of {}, as after copying a disk or a data directory; the later one was told to make itself a new one",
                self.machine_name(peer)
            );
            self.emit(EventKind::IdentityShared, Some(peer), text);
            self.push(SwarmEffect::Disconnect { peer: peer.clone() });
        }
        is_clone
    }
}
