//! A model of the node's runtime, for histories that last weeks.
//!
//! The seed signs the progress and the renewals that its engine requests, machines lose power, and installs are reported to
//! the test. A tick every 100 ms would be 864,000 inputs per node and day, so a node ticks only when its engine asks.

use std::collections::BTreeMap;
use std::sync::Arc;

use semver::Version;
use updraft_engine::io::{Effect, EventKind, Input, InstallEffect, NodeEvent, ReleaseStep, RolloutProgress};
use updraft_engine::publish::policy::ChannelChange;
use updraft_protocol::names::Channel;
use updraft_protocol::rollout::ChannelPolicy;

use super::installs::version_of;
use super::{PATHS, VirtualNetwork};
use crate::product;

/// Time by which every tick is late. A late tick must only delay, and a probation takes fewer of them.
const TICK_DELAY_MS: u64 = 3_000;
/// Observations that may wait for the test. The simulated disk takes no time, so an engine that installs and rolls back
/// in a loop would otherwise hang the test instead of failing it.
const MAX_OBSERVATIONS: usize = 256;

/// A fact about installs or rollouts that is visible from outside an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObservedEvent {
    /// The link `current` points at this version now.
    Switched(Version),
    /// The journal says that this version has passed its probation.
    Passed(Version),
    /// The journal says that this version has failed.
    Failed(Version),
    /// An alarm says that the probation of this version has ended without a verdict, and that it stays in place.
    Abandoned(Version),
    /// The journal says that a rollback has ended.
    RolledBack,
    /// A step of this version begins.
    Step(ReleaseStep, Version),
    /// The product is removed from the machine.
    Removed,
    /// The seed has signed this policy by itself, and describes its changes.
    Progressed(Arc<ChannelPolicy>, Vec<String>),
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
    Progress(Box<RolloutProgress>),
    Renewal,
}

#[derive(Debug, Default)]
pub(super) struct RuntimeModel {
    observations: Vec<Observation>,
    /// Signed after the tick that requested them, as the real runtime signs in a task of its own.
    signing_requests: Vec<SigningRequest>,
    /// The time of each node's next tick.
    ticks_ms: BTreeMap<usize, u64>,
    seed_ticks: u64,
}

impl VirtualNetwork {
    /// Adds the model of the runtime, before the first node. Nodes then tick only when they ask for it.
    #[must_use]
    pub fn with_runtime(self) -> Self {
        Self { runtime: Some(RuntimeModel::default()), ..self }
    }

    fn runtime(&mut self) -> &mut RuntimeModel {
        self.runtime.as_mut().expect("the network was made `with_runtime`")
    }

    /// Runs until the seed has ticked or there is an observation, at most for `limit_ms`.
    pub fn run_to_next_event(&mut self, limit_ms: u64) {
        let before = self.runtime().seed_ticks;
        let has_event = |runtime: &RuntimeModel| runtime.seed_ticks > before || !runtime.observations.is_empty();
        self.run_until(limit_ms, |network| network.runtime.as_ref().is_some_and(has_event));
    }

    /// Schedules the tick that an engine asks for, unless an earlier one is scheduled.
    pub(super) fn schedule_tick(&mut self, index: usize) {
        let now = self.now();
        let Some(runtime) = &mut self.runtime else { return };
        let due_ms = (self.nodes[index].engine.next_tick(now) + TICK_DELAY_MS).max(now.mono_ms + 1);
        if runtime.ticks_ms.get(&index).is_none_or(|scheduled_ms| due_ms < *scheduled_ms) {
            runtime.ticks_ms.insert(index, due_ms);
            self.simulator.schedule((due_ms - now.mono_ms) * 1_000, index, Input::Tick);
        }
    }

    /// Ticks a node, unless this tick was replaced by an earlier one.
    pub(super) fn tick_if_due(&mut self, index: usize) {
        let now_ms = self.elapsed_ms();
        let runtime = self.runtime();
        if runtime.ticks_ms.get(&index) == Some(&now_ms) {
            runtime.ticks_ms.remove(&index);
            runtime.seed_ticks += u64::from(index == 0);
            self.input(index, Input::Tick);
            self.sign_requested();
        }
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
            Effect::Install { effect: InstallEffect::RunStep { step, release_dir, .. }, .. } => {
                self.record(index, ObservedEvent::Step(*step, version_of(release_dir)));
            }
            Effect::Install { effect: InstallEffect::Remove { .. }, .. } => self.record(index, ObservedEvent::Removed),
            Effect::Event(NodeEvent { kind: EventKind::Alarm, version: Some(version), .. })
                if index > 0 && !self.is_installing(index) =>
            {
                self.record(index, ObservedEvent::Abandoned(version.clone()));
            }
            Effect::Journal(entry) => match entry.outcome.as_ref().map(|outcome| (outcome.kind, &outcome.version)) {
                Some((EventKind::Installed, version)) => self.record(index, ObservedEvent::Passed(version.clone())),
                Some((EventKind::InstallFailed, version)) => self.record(index, ObservedEvent::Failed(version.clone())),
                Some((EventKind::RolledBack, _)) => self.record(index, ObservedEvent::RolledBack),
                _ => {}
            },
            Effect::Progress { progress, .. } => {
                self.runtime().signing_requests.push(SigningRequest::Progress(progress.clone()));
            }
            Effect::Resign => self.runtime().signing_requests.push(SigningRequest::Renewal),
            _ => {}
        }
    }

    fn record(&mut self, node: usize, event: ObservedEvent) {
        let observation = Observation { node, at_ms: self.elapsed_ms(), head_version: self.head_version(node), event };
        let observations = &mut self.runtime().observations;
        assert!(observations.len() < MAX_OBSERVATIONS, "livelock: {observation:?}");
        observations.push(observation);
    }

    fn sign_requested(&mut self) {
        for request in std::mem::take(&mut self.runtime().signing_requests) {
            match request {
                SigningRequest::Renewal => self.sign_again(),
                SigningRequest::Progress(progress) => {
                    let changes = progress.changes.clone();
                    // The seed refuses if the channel has changed since the request.
                    if self.try_change_channel(&ChannelChange::Progress(progress)).is_ok() {
                        let policy = self.seed_view().channels[&(product(), Channel::stable())].clone();
                        self.record(0, ObservedEvent::Progressed(policy, changes));
                    }
                }
            }
        }
    }
}
