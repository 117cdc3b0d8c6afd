//! The time at which the engine next needs a tick, for a caller that skips idle time.
//!
//! The engine has dozens of timers, and nearly all are set when something happens. So the interval grows with the time
//! since the last activity: a timer fires within a few times its length, and at most [`MAX_TICK_INTERVAL_MS`] late. A
//! new timer needs no entry here. The node's runtime ticks at a fixed rate instead, because it must react sooner.

use updraft_protocol::meta::MetaResponse;
use updraft_protocol::transfer::ControlMessage;

use super::{Engine, RECONCILE_INTERVAL_MS};
use crate::install::Subscription;
use crate::io::{Input, InstallResponse, Now, SwarmInput};

/// Interval between two ticks of an idle engine. Bounds the delay of every timer.
const MAX_TICK_INTERVAL_MS: u64 = 1_800_000;
/// Ratio of the interval to the time since the last activity.
const BACKOFF_FACTOR: u64 = 3;

#[derive(Debug)]
pub(super) struct TickSchedule {
    last_activity_ms: u64,
    /// Whether a request or a transfer was under way when the caller last asked.
    was_transferring: bool,
    /// The earliest time that [`Engine::next_tick`] has returned since the last tick.
    requested_ms: Option<u64>,
}

impl TickSchedule {
    pub(super) fn new(now: Now) -> Self {
        Self { last_activity_ms: now.mono_ms, was_transferring: false, requested_ms: None }
    }

    /// Notes an input as activity, unless it recurs for ever while nothing changes.
    pub(super) fn note(&mut self, input: &Input, now: Now) {
        let is_activity = match input {
            Input::Tick
            | Input::Install {
                response: InstallResponse::Inspected { .. } | InstallResponse::Checked { .. }, ..
            }
            | Input::Swarm(
                SwarmInput::DialFailed { .. } | SwarmInput::Discovered { .. } | SwarmInput::MetaRequested { .. },
            ) => false,
            Input::Swarm(SwarmInput::MetaResponded { result, .. }) => matches!(result, Ok(MetaResponse::File(_))),
            Input::Swarm(SwarmInput::Control { message, .. }) => matches!(message, ControlMessage::Status(_)),
            _ => true,
        };
        if is_activity {
            self.note_activity(now);
        }
    }

    pub(super) fn note_activity(&mut self, now: Now) {
        self.last_activity_ms = now.mono_ms;
    }
}

impl Engine {
    /// The monotonic time of the next tick, in milliseconds. Any input may move it forward, so ask after each one. An
    /// earlier tick does no harm, and a later one only delays.
    pub fn next_tick(&mut self, now: Now) -> u64 {
        let is_transferring = !self.requests.is_empty() || self.fetch.is_busy();
        let has_changed = std::mem::replace(&mut self.ticks.was_transferring, is_transferring) != is_transferring;
        // A probation counts only the time in which it is watched.
        if has_changed || self.subscriptions.iter().any(Subscription::is_busy) {
            self.ticks.last_activity_ms = now.mono_ms;
        }
        let backoff_ms = now.mono_ms.saturating_sub(self.ticks.last_activity_ms).saturating_mul(BACKOFF_FACTOR);
        let interval_ms = backoff_ms.clamp(RECONCILE_INTERVAL_MS, MAX_TICK_INTERVAL_MS);
        let opening_ms = if interval_ms > RECONCILE_INTERVAL_MS { self.next_opening_ms(now) } else { None };
        let due_ms = now.mono_ms + opening_ms.map_or(interval_ms, |opening_ms| opening_ms.min(interval_ms));
        *self.ticks.requested_ms.insert(self.ticks.requested_ms.map_or(due_ms, |earlier_ms| earlier_ms.min(due_ms)))
    }

    /// Milliseconds until a closed gate opens. A maintenance window may be shorter than the interval.
    fn next_opening_ms(&self, now: Now) -> Option<u64> {
        let openings = self.node_status().closed.into_iter().filter_map(|gate| gate.opens_at);
        let seconds = openings.filter_map(|opens_at| u64::try_from(opens_at.seconds_since(now.wall)).ok()).min()?;
        Some(seconds.max(1).saturating_mul(1_000))
    }

    /// Takes the time until the requested tick as passed, so that it does not look like a stalled process.
    pub(super) fn skip_requested_sleep(&mut self, now: Now) {
        let Some(requested_ms) = self.ticks.requested_ms.take() else { return };
        let slept_ms = requested_ms.min(now.mono_ms).saturating_sub(self.last_tick.mono_ms);
        self.last_tick = self.last_tick.plus_ms(slept_ms);
        self.fleet.uptime.skip(slept_ms);
    }
}
