//! A model of the node's runtime, for histories that last weeks.
//!
//! The seed signs the halts and renewals that its engine requests, machines lose power, and installs are reported to
//! the test. A tick every 100 ms would be 864,000 inputs per node and day, so ticks back off while the network is idle.
//! To an engine, a long gap looks like a process that was stalled: its timers fire late, and never early.

use semver::Version;
use updraft_engine::io::{Effect, EventKind, Input, InstallEffect, SwarmEffect};
use updraft_engine::publish::policy::Change;

use super::installs::version_of;
use super::{PATHS, VirtualNetwork};

/// Interval between two ticks after any activity. Engines reconcile no more often.
const MIN_TICK_INTERVAL_MS: u64 = 1_000;
/// Interval between two ticks of an idle network. Bounds the delay of every timer.
const MAX_TICK_INTERVAL_MS: u64 = 3_600_000;
/// Time after a tick in which the messages that it caused show whether the network is idle.
const ACTIVITY_WINDOW_MS: u64 = 100;
/// Observations that may wait for the test. The simulated disk takes no time, so an engine that installs and rolls back
/// in a loop would otherwise hang the test instead of failing it.
const MAX_OBSERVATIONS: usize = 256;

/// A fact about installs or halts that is visible from outside an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObservedEvent {
    /// The link `current` points at this version now.
    Switched(Version),
    /// The journal says that this version has passed its probation.
    Passed(Version),
    /// The journal says that this version has failed.
    Failed(Version),
    /// The seed has signed the halt of this version.
    Halted(Version),
}

/// An event, with its node and time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    pub node: usize,
    pub at_ms: u64,
    /// The version of the node's head, which identifies the signed changes that it knew.
    pub head_version: u64,
    pub event: ObservedEvent,
}

/// A signature that the seed's engine has requested.
#[derive(Debug)]
enum SigningRequest {
    Halt { version: Version, reason: String },
    Renewal,
}

#[derive(Debug, Default)]
pub(super) struct RuntimeModel {
    observations: Vec<Observation>,
    /// Signed after the tick that requested them, as the real runtime signs in a task of its own.
    signing_requests: Vec<SigningRequest>,
    last_activity_ms: u64,
}

impl VirtualNetwork {
    /// Adds the model of the runtime, before the first node. Nodes then tick only in [`VirtualNetwork::tick`].
    #[must_use]
    pub fn with_runtime(self) -> Self {
        Self { runtime: Some(RuntimeModel::default()), ..self }
    }

    fn runtime(&mut self) -> &mut RuntimeModel {
        self.runtime.as_mut().expect("the network was made `with_runtime`")
    }

    /// Ticks every node, and runs until the next tick is due, at most for `limit_ms`.
    pub fn tick(&mut self, limit_ms: u64) {
        let start_ms = self.elapsed_ms();
        for index in 0..self.nodes.len() {
            self.input(index, Input::Tick);
        }
        self.sign_requested();
        let window_ms = ACTIVITY_WINDOW_MS.min(limit_ms);
        self.run_until(window_ms, |_| false);
        let idle_ms = start_ms.saturating_sub(self.runtime().last_activity_ms);
        let interval_ms = idle_ms.clamp(MIN_TICK_INTERVAL_MS, MAX_TICK_INTERVAL_MS).min(limit_ms);
        self.run_until(interval_ms - window_ms, |_| false);
    }

    /// Makes ticks frequent again. Call it after every change from outside.
    pub fn mark_active(&mut self) {
        self.runtime().last_activity_ms = self.elapsed_ms();
    }

    /// Returns the observations since the last call, oldest first.
    pub fn take_observations(&mut self) -> Vec<Observation> {
        std::mem::take(&mut self.runtime().observations)
    }

    /// Stops a node cleanly, and leaves it off until [`VirtualNetwork::power_on`].
    pub fn shut_down(&mut self, index: usize) {
        self.input(index, Input::Stopping);
        self.power_off(index);
    }

    /// Cuts the power of a node. Only its disk survives.
    pub fn power_off(&mut self, index: usize) {
        self.nodes[index].is_off = true;
        self.disconnect(index);
        // Messages that are in flight must not reach the node's next run.
        self.run_until(2 * PATHS.latency_us / 1_000, |_| false);
    }

    /// Starts a node that is off from its disk.
    pub fn power_on(&mut self, index: usize) {
        if self.nodes[index].is_off {
            self.kill(index);
        }
    }

    /// Whether a node was shut down or has lost power.
    pub fn is_off(&self, index: usize) -> bool {
        self.nodes[index].is_off
    }

    /// Notes an effect before it is applied.
    pub(super) fn observe(&mut self, index: usize, effect: &Effect) {
        if self.runtime.is_none() {
            return;
        }
        match effect {
            Effect::Install { effect: InstallEffect::Switch { release_dir, .. }, .. } => {
                self.record(index, ObservedEvent::Switched(version_of(release_dir)));
            }
            Effect::Journal(entry) => match entry.outcome.as_ref().map(|outcome| (outcome.kind, &outcome.version)) {
                Some((EventKind::Installed, version)) => self.record(index, ObservedEvent::Passed(version.clone())),
                Some((EventKind::InstallFailed, version)) => self.record(index, ObservedEvent::Failed(version.clone())),
                _ => self.mark_active(),
            },
            Effect::Halt { version, reason, .. } => {
                let request = SigningRequest::Halt { version: version.clone(), reason: reason.clone() };
                self.runtime().signing_requests.push(request);
            }
            Effect::Resign => self.runtime().signing_requests.push(SigningRequest::Renewal),
            Effect::Swarm(SwarmEffect::RequestMeta { .. } | SwarmEffect::Request { .. }) => self.mark_active(),
            _ => {}
        }
    }

    fn record(&mut self, node: usize, event: ObservedEvent) {
        let observation = Observation { node, at_ms: self.elapsed_ms(), head_version: self.head_version(node), event };
        let observations = &mut self.runtime().observations;
        assert!(observations.len() < MAX_OBSERVATIONS, "livelock: {observation:?}");
        observations.push(observation);
        self.mark_active();
    }

    fn sign_requested(&mut self) {
        for request in std::mem::take(&mut self.runtime().signing_requests) {
            match request {
                SigningRequest::Renewal => self.sign_again(),
                SigningRequest::Halt { version, reason } => {
                    // The seed refuses if the channel has changed since the request.
                    if self.try_change_channel(&Change::Halt { version: version.clone(), reason }).is_ok() {
                        self.record(0, ObservedEvent::Halted(version));
                    }
                }
            }
        }
    }
}
