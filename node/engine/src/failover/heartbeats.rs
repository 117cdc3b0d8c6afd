//! Failure detection between seeds: the leader watches its standbys, and a standby watches the leader.
//!
//! The result only informs the operator. It never decides who signs.

use serde::{Deserialize, Serialize};
use updraft_protocol::time::UtcTime;

use crate::io::Now;

/// Time without a new heartbeat after which a seed counts as silent. Long enough for a reboot.
pub const SILENCE_TIMEOUT_MS: u64 = 180_000;
/// Largest difference between the clocks of two seeds that a bucket serves, in seconds. Object stores refuse a clock
/// that is off by a quarter of an hour.
const MAX_CLOCK_SKEW_S: i64 = 3_600;
/// Age at which the heartbeat of a silent seed is deleted, in seconds. Ends the warnings about a retired standby.
const RETENTION_S: i64 = 7 * 86_400;

/// The last sign of life that a seed has left in the bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedHeartbeat {
    /// The name of the seed's machine.
    pub name: String,
    /// The time of the heartbeat, by the clock of that machine.
    pub at: UtcTime,
}

/// Another seed of the bucket, as this seed sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WatchedSeed {
    pub name: String,
    /// The time of its last heartbeat.
    pub heard_at: UtcTime,
    /// Whether its heartbeats have stopped.
    pub silent: bool,
    /// The monotonic time since which all polls have found the same heartbeat.
    #[serde(skip)]
    unchanged_since_ms: Option<u64>,
}

/// A reaction to a heartbeat that has stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SilenceAction {
    /// Alert the operator. Comes once for each silence.
    Alarm(SeedHeartbeat),
    /// Remove the heartbeat from the bucket.
    Delete(SeedHeartbeat),
}

/// Detects seeds whose heartbeat no longer changes.
#[derive(Debug, Default)]
pub struct HeartbeatMonitor(Vec<WatchedSeed>);

impl HeartbeatMonitor {
    /// The seeds that the last successful poll has found.
    pub fn seeds(&self) -> &[WatchedSeed] {
        &self.0
    }

    /// Handles a poll that failed. The other seeds may not reach the bucket either, so their timeouts start again.
    pub fn on_failure(&mut self) {
        self.0.iter_mut().for_each(|seed| seed.unchanged_since_ms = None);
    }

    /// Handles a poll that found these heartbeats.
    pub fn on_poll(&mut self, found: Vec<SeedHeartbeat>, now: Now) -> Vec<SilenceAction> {
        let before = std::mem::take(&mut self.0);
        let mut actions = Vec::new();
        for heartbeat in found {
            let same = before.iter().find(|seed| seed.name == heartbeat.name && seed.heard_at == heartbeat.at);
            let since_ms = same.and_then(|seed| seed.unchanged_since_ms).unwrap_or(now.mono_ms);
            let was_silent = same.is_some_and(|seed| seed.silent);
            let age_s = now.wall.seconds_since(heartbeat.at);
            let has_timed_out = now.mono_ms.saturating_sub(since_ms) >= SILENCE_TIMEOUT_MS;
            // The age shows a seed that died before this one started.
            let silent = was_silent || has_timed_out || (same.is_none() && age_s > MAX_CLOCK_SKEW_S);
            let name = heartbeat.name.clone();
            let unchanged_since_ms = Some(since_ms);
            self.0.push(WatchedSeed { name, heard_at: heartbeat.at, silent, unchanged_since_ms });
            if silent && !was_silent {
                actions.push(SilenceAction::Alarm(heartbeat));
            } else if silent && age_s > RETENTION_S {
                actions.push(SilenceAction::Delete(heartbeat));
            }
        }
        actions
    }
}
