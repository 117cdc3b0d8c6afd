//! Two running machines with the identity or the keys of one.
//!
//! Clones of a disk image have one peer id, and would take each other's session for ever: one of them gets a new identity. Two
//! seeds with the same keys would contradict each other, and all installs would stop. They keep their keys, and tell their
//! operators. If they have the same peer id, too, they never meet: the members that they take turns with tell them. A member
//! may lie, so there is no alarm until a seed is met, or has signed something.

use updraft_protocol::outcome::truncate_message;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use super::Engine;
use crate::io::{Effect, EventKind, Now, SwarmEffect};

/// Milliseconds without a word of it after which another seed has stopped.
const DUPLICATE_TTL_MS: u64 = 600_000;

/// Another seed with the keys of this one.
#[derive(Debug)]
pub(super) struct DuplicateSeed {
    location: String,
    /// It was here. Otherwise a member says so.
    is_confirmed: bool,
    seen_ms: u64,
}

impl Engine {
    /// What to do about another seed with the keys of this one, if there is one.
    pub fn duplicate_seed(&self, now: Now) -> Option<String> {
        let is_connected = || self.peers.sessions().keys().any(|peer| self.peers.is_seed(peer));
        let DuplicateSeed { location, seen_ms, .. } = self.duplicate_seed.as_ref()?;
        let is_recent = now.mono_ms.saturating_sub(*seen_ms) < DUPLICATE_TTL_MS;
        (is_recent || is_connected()).then(|| {
            format!("another seed runs with the keys of this one: {location}; stop one of them before both sign, or all installs stop")
        })
    }

    pub(super) fn record_duplicate_seed(&mut self, location: String, is_confirmed: bool, now: Now) {
        let was_confirmed =
            self.duplicate_seed(now).is_some() && self.duplicate_seed.as_ref().is_some_and(|known| known.is_confirmed);
        if was_confirmed && !is_confirmed {
            return;
        }
        self.duplicate_seed = Some(DuplicateSeed { location, is_confirmed, seen_ms: now.mono_ms });
        if let Some(text) = self.duplicate_seed(now).filter(|_| is_confirmed && !was_confirmed) {
            let alarm = self.event(EventKind::Alarm, None, text);
            self.push(Effect::DuplicateSeed { alarm, head: None });
        }
    }

    /// A peer came back, and `other` has its peer id, too. Returns whether the session ends.
    pub(super) fn on_duplicate_identity(&mut self, peer: &PeerId, other: &str) -> bool {
        let is_clone = self.config.is_seed;
        if is_clone || self.peers.is_seed(peer) {
            let message = ControlMessage::IdentityInUse { by: truncate_message(other) };
            self.push(SwarmEffect::Control { peer: peer.clone(), message });
        }
        if is_clone {
            let text = "two running machines have this identity, as after copying a disk or a data directory; one of them was told to make itself a new one";
            self.emit(EventKind::IdentityShared, Some(peer), text.to_owned());
            self.push(SwarmEffect::Disconnect { peer: peer.clone() });
        }
        is_clone
    }
}
