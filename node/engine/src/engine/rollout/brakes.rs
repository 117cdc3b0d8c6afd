//! Brakes: pauses and halts that reach the machines while the seed cannot write to its bucket, and so signs no
//! metadata.
//!
//! Every node keeps the newest [`ChannelBrake`] of each channel, relays it, and plans with the braked policy. The seed
//! signs each brake into the metadata as soon as it can, and then lifts it. That includes the brakes of its
//! predecessor, which the machines bring.

use std::collections::BTreeMap;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::limits::MAX_BRAKES;
use updraft_protocol::members::{ChannelBrake, Signed};
use updraft_protocol::peer::PeerId;
use updraft_protocol::rollout::ChannelPause;
use updraft_protocol::transfer::ControlMessage;

use crate::engine::Engine;
use crate::fleet::counters::ChannelKey;
use crate::io::{CommandRefusal, Effect, EventKind, LeaseStatus, Now, RolloutProgress, SwarmEffect};
use crate::metadata::catalog::CatalogView;

/// Interval at which a seed renews a brake that it could not sign into the metadata yet.
const RENEW_INTERVAL_S: i64 = 3_600;

#[derive(Debug, Default)]
pub(crate) struct BrakeTable {
    brakes: BTreeMap<ChannelKey, (ChannelBrake, Signed)>,
    /// The signed catalog, and the same with the braked policies; `None` while no brake changes a policy.
    views: Option<(Arc<CatalogView>, Arc<CatalogView>)>,
}

impl BrakeTable {
    pub(crate) fn signed(&self) -> impl Iterator<Item = &Signed> {
        self.brakes.values().map(|(_, signed)| signed)
    }
}

impl Engine {
    /// The catalog with the policies that are in effect: the signed ones, with their brakes. Never sign on top of it.
    pub fn braked_catalog(&self) -> Option<&Arc<CatalogView>> {
        self.brakes.views.as_ref().map(|(_, braked)| braked).or(self.catalog.view())
    }

    /// The brake of a channel, unless it is lifted.
    pub fn brake(&self, followed: &ChannelKey) -> Option<&ChannelBrake> {
        self.brakes.brakes.get(followed).map(|(brake, _)| brake).filter(|brake| !brake.is_lifted())
    }

    /// Drops the brakes that have expired, and applies the others to the catalog.
    pub(crate) fn apply_brakes(&mut self, now: Now) {
        // A machine without a battery-backed clock keeps its brakes until the clock is set.
        let is_trusted = self.clock(now).is_trusted();
        let own = self.versions();
        self.brakes.brakes.retain(|_, (brake, _)| !(is_trusted && brake.is_expired(now.wall)));
        let before = self.brakes.views.take();
        let Some(view) = self.catalog.view() else { return };
        if self.brakes.brakes.is_empty() {
            return;
        }
        let mut channels = view.channels.clone();
        for (followed, (brake, _)) in &self.brakes.brakes {
            let Some(policy) = channels.get_mut(followed) else { continue };
            let mut braked = brake.apply(policy);
            if (own.root, own.timestamp) < brake.head {
                let reason = Some("the seed has newer metadata, which this node waits for".to_owned());
                braked.pause.get_or_insert(ChannelPause { since: brake.at, reason });
            }
            *policy = Arc::new(braked);
        }
        if channels != view.channels {
            let before = before.filter(|(signed, braked)| Arc::ptr_eq(signed, view) && braked.channels == channels);
            let build = || (view.clone(), Arc::new(CatalogView { channels, ..CatalogView::clone(view) }));
            self.brakes.views = Some(before.unwrap_or_else(build));
        }
    }

    /// Keeps a brake if a present key signed it and it is the newest of its channel. Returns whether it was kept.
    pub(crate) fn keep_brake(&mut self, signed: Signed) -> bool {
        let Some(brake) = ChannelBrake::open(&signed, &self.config.repository, self.members_keys()) else {
            return false;
        };
        let followed = (brake.product.clone(), brake.channel.clone());
        let brakes = &mut self.brakes.brakes;
        if brakes.get(&followed).is_some_and(|(known, text)| (known.number, text) >= (brake.number, &signed)) {
            return false;
        }
        brakes.insert(followed.clone(), (brake, signed));
        let oldest = brakes.iter().min_by_key(|(_, (brake, _))| (!brake.is_lifted(), brake.number));
        if let Some(oldest) = oldest.map(|(followed, _)| followed.clone())
            && brakes.len() > MAX_BRAKES
        {
            brakes.remove(&oldest);
        }
        brakes.contains_key(&followed)
    }

    /// Drops the brakes of keys that were replaced.
    pub(crate) fn verify_brakes_again(&mut self) {
        for (_, signed) in std::mem::take(&mut self.brakes.brakes).into_values() {
            self.keep_brake(signed);
        }
    }

    /// Handles a brake from a neighbour, or one that this seed has just signed.
    pub(crate) fn on_brake(&mut self, from: Option<&PeerId>, signed: &Signed, now: Now) {
        if self.brakes.signed().any(|known| known == signed) {
            return;
        }
        let session = from.and_then(|peer| self.peers.session_mut(peer));
        if session.is_some_and(|session| !session.brake_limit.take(1, now.mono_ms)) || !self.keep_brake(signed.clone())
        {
            return;
        }
        self.reconcile(now);
        // An expired brake is gone again, and must not circulate.
        if self.brakes.signed().any(|known| known == signed) && self.clock(now).is_trusted() {
            self.save_membership();
            for peer in self.peers.ready().into_iter().filter(|peer| Some(peer) != from) {
                self.push(SwarmEffect::Control { peer, message: ControlMessage::Brake(signed.clone()) });
            }
        }
    }

    /// Sends all brakes to a new neighbour.
    pub(crate) fn send_brakes(&mut self, peer: &PeerId) {
        let messages = self.brakes.signed().cloned().map(ControlMessage::Brake);
        self.effects.extend(messages.map(|message| SwarmEffect::Control { peer: peer.clone(), message }.into()));
    }

    // ---- on a seed --------------------------------------------------------------------------

    /// Has the next brake of a channel signed, if `change` changes it or it is due for renewal. Returns whether it is.
    fn change_brake(&mut self, followed: &ChannelKey, now: Now, change: impl FnOnce(&mut ChannelBrake)) -> bool {
        let (product, channel) = followed.clone();
        let own = self.versions();
        let head = (own.root, own.timestamp);
        let at = now.wall;
        let before = self.brakes.brakes.get(followed).map(|(brake, _)| brake.clone());
        let before = before.unwrap_or(ChannelBrake {
            product,
            channel,
            number: 0,
            at,
            head,
            pause: None,
            halted: BTreeMap::new(),
        });
        let mut next = before.clone();
        change(&mut next);
        let is_due = next != before || (!next.is_lifted() && at.seconds_since(before.at) >= RENEW_INTERVAL_S);
        if is_due {
            // The time lifts the number above those of brakes that this seed has not seen.
            let number = before.number.saturating_add(1).max(u64::try_from(at.unix()).unwrap_or(0));
            self.push(Effect::SignBrake(Box::new(ChannelBrake { number, at, head: head.max(before.head), ..next })));
        }
        is_due
    }

    /// Sets or lifts the pause in the brake of a channel.
    pub(crate) fn brake_pause(
        &mut self,
        followed: &ChannelKey,
        pause: Option<ChannelPause>,
        now: Now,
    ) -> Result<(), CommandRefusal> {
        let is_changed = self.config.is_seed && self.change_brake(followed, now, |brake| brake.pause = pause);
        let (product, channel) = followed;
        is_changed
            .then_some(())
            .ok_or_else(|| CommandRefusal::NothingToDo(format!("{product}:{channel} is like that already")))
    }

    /// Adds the halts of `progress` to the brake of a channel, takes out what is signed by now, and renews the rest.
    pub(crate) fn update_brake(&mut self, followed: &ChannelKey, progress: Option<&RolloutProgress>, now: Now) {
        let Some(policy) = self.catalog.view().and_then(|view| view.channels.get(followed)).cloned() else { return };
        let is_new = |version: &&Version| self.brake(followed).is_none_or(|brake| !brake.halted.contains_key(*version));
        let with_reason =
            |version: &Version| Some((version.clone(), progress?.next.offer(version)?.halt_reason.clone()?));
        let halts: Vec<_> =
            progress.into_iter().flat_map(RolloutProgress::halted).filter(is_new).filter_map(with_reason).collect();
        if self.lease != LeaseStatus::Held {
            for (_, reason) in &halts {
                let text = format!("{}:{} is halted without the bucket: {reason}", followed.0, followed.1);
                self.emit(EventKind::Alarm, None, text);
            }
        }
        self.change_brake(followed, now, |brake| {
            brake.halted.extend(halts);
            brake.halted.retain(|version, _| policy.offer(version).is_some_and(|offer| offer.halt_reason.is_none()));
            brake.pause.take_if(|_| policy.pause.is_some());
        });
    }

    /// Lifts the brakes that new metadata has made unnecessary, before an operator can resume their channels.
    pub(crate) fn lift_signed_brakes(&mut self, now: Now) {
        let braked: Vec<ChannelKey> =
            if self.config.is_seed { self.brakes.brakes.keys().cloned().collect() } else { Vec::new() };
        for followed in braked {
            self.update_brake(&followed, None, now);
        }
    }

    /// The change that signs a channel's brake into its policy; `None` if the policy has all of it.
    pub(crate) fn brake_progress(&self, followed: &ChannelKey) -> Option<RolloutProgress> {
        let brake = self.brake(followed)?;
        let basis = self.catalog.view()?.channels.get(followed)?.clone();
        let mut before = (*basis).clone();
        // A halted offer keeps the stages that the clock opened before the halt.
        before.catch_up(brake.pause.as_ref().map_or(brake.at, |pause| pause.since));
        let next = brake.apply(&before);
        let is_paused = brake.pause.is_some() && basis.pause.is_none();
        let paused = is_paused.then(|| "paused".to_owned()).into_iter();
        let changes = paused.chain(brake.halted.values().map(|reason| format!("halted: {reason}"))).collect();
        (next != before).then_some(RolloutProgress { basis, next, changes })
    }
}
