//! Histories: a fleet, and the commands and faults that it meets. Every sequence of steps is valid, so any step can be
//! deleted when a history shrinks.

use std::fmt;

use proptest::prelude::*;
use proptest::sample::select;

pub(super) const SECOND_MS: u64 = 1_000;
pub(super) const MINUTE_MS: u64 = 60 * SECOND_MS;
pub(super) const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;

/// Machines in a fleet, including those that join later. One bit of a [`MachineSet`] each.
pub(super) const MAX_MACHINES: usize = 8;
const MAX_INITIAL_MACHINES: usize = 6;
const MAX_STEPS: usize = 30;

/// Waits that end within a download, a probation, a retry, a stage and a whole plan. The last two cost the most.
const WAITS_MS: &[u64] =
    &[100, 2 * SECOND_MS, 10 * SECOND_MS, 30 * SECOND_MS, 2 * MINUTE_MS, 4 * HOUR_MS, 8 * HOUR_MS, DAY_MS, 4 * DAY_MS];

/// A machine, by the order of joining.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MachineId(pub(super) usize);

impl fmt::Debug for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.0)
    }
}

/// A release, by the order of publication. Number `n` has the version `1.n.0`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReleaseNumber(pub(super) usize);

impl fmt::Debug for ReleaseNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}.0", self.0)
    }
}

/// A set of machines as a bit mask. It may name machines that have not joined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct MachineSet(pub(super) u8);

impl MachineSet {
    pub(super) fn contains(self, machine: MachineId) -> bool {
        self.0 & (1 << machine.0) != 0
    }
}

impl fmt::Debug for MachineSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries((0..MAX_MACHINES).map(MachineId).filter(|machine| self.contains(*machine))).finish()
    }
}

/// The value of a machine's label `ring`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeploymentRing {
    Shop,
    Lab,
}

/// The machines on which a release fails its health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReleaseHealth {
    Good,
    Bad,
    BadOn(MachineSet),
}

impl ReleaseHealth {
    pub(super) fn works_on(self, machine: MachineId) -> bool {
        match self {
            Self::Good => true,
            Self::Bad => false,
            Self::BadOn(machines) => !machines.contains(machine),
        }
    }
}

/// The machines that a stage reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StageSelector {
    Lab,
    Percent(u16),
}

/// The stages of a rollout, each with its start in hours after the first. The last one reaches all machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RolloutPlan(pub(super) &'static [(StageSelector, u64)]);

impl RolloutPlan {
    pub(super) const ALL_AT_ONCE: Self = Self(&[(StageSelector::Percent(100), 0)]);
    pub(super) const LAB_FIRST: Self = Self(&[(StageSelector::Lab, 0), (StageSelector::Percent(100), 6)]);
    const SHARE_FIRST: Self = Self(&[(StageSelector::Percent(30), 0), (StageSelector::Percent(100), 24)]);
    /// The plan of `docs/how-to/roll-out-in-stages.md`.
    const THREE_DAYS: Self =
        Self(&[(StageSelector::Lab, 0), (StageSelector::Percent(10), 24), (StageSelector::Percent(100), 72)]);

    /// Time from the start of the rollout to the start of a stage, if nothing delays it.
    pub(super) fn start_ms(self, stage: usize) -> u64 {
        self.0[stage].1 * HOUR_MS
    }

    /// Soak time of a stage: the gap to the next one. `None` for the last stage.
    pub(super) fn soak_ms(self, stage: usize) -> Option<u64> {
        (stage < self.last_stage()).then(|| self.start_ms(stage + 1) - self.start_ms(stage))
    }

    pub(super) fn last_stage(self) -> usize {
        self.0.len() - 1
    }
}

/// The syntax of `--plan` and `--rollout`.
impl fmt::Display for RolloutPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stages = self.0.iter().map(|(selector, hours)| {
            let start = if *hours == 0 { "now".to_owned() } else { format!("+{hours}h") };
            match selector {
                StageSelector::Lab => format!("ring=lab@{start}"),
                StageSelector::Percent(percent) => format!("{percent}@{start}"),
            }
        });
        f.write_str(&stages.collect::<Vec<_>>().join(","))
    }
}

/// The way in which a node stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopKind {
    Shutdown,
    PowerLoss,
}

/// An operator's command at the seed. `age` counts releases back from the newest, and stops at the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChannelCommand {
    Publish { health: ReleaseHealth, rollout: Option<RolloutPlan> },
    SetPlan(RolloutPlan),
    Pause,
    Resume,
    Yank { age: usize },
    Rollback,
    RollbackTo { age: usize },
}

/// A command or a fault on one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MachineAction {
    Hold,
    Unhold,
    InstallNow,
    Stop(StopKind),
    Start,
    Restart(StopKind),
}

/// One step of a history. Only waits and series of builds take time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HistoryStep {
    Wait {
        ms: u64,
    },
    Channel(ChannelCommand),
    /// A good release is published with the channel's plan, and the interval passes; so many times.
    BuildSeries {
        builds: u8,
        interval_ms: u64,
    },
    /// The machine's number is taken modulo the size of the fleet.
    Machine(usize, MachineAction),
    Join(DeploymentRing),
    StopSeed(StopKind),
    StartSeed,
    /// These machines reach only each other.
    Partition(MachineSet),
    Heal,
}

/// The whole input of one run. The fleet runs 1.0.0 before the first step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FleetHistory {
    /// Seed of the engines' random choices.
    pub(super) network_seed: u64,
    pub(super) machines: Vec<DeploymentRing>,
    pub(super) steps: Vec<HistoryStep>,
}

// Each strategy lists its simplest choice first, because proptest shrinks towards it.

fn rings() -> impl Strategy<Value = DeploymentRing> {
    select(&[DeploymentRing::Shop, DeploymentRing::Shop, DeploymentRing::Lab][..])
}

fn plans() -> impl Strategy<Value = RolloutPlan> {
    select(&[RolloutPlan::ALL_AT_ONCE, RolloutPlan::LAB_FIRST, RolloutPlan::SHARE_FIRST, RolloutPlan::THREE_DAYS][..])
}

fn machine_sets() -> impl Strategy<Value = MachineSet> {
    (1..=u8::MAX).prop_map(MachineSet)
}

fn stop_kinds() -> impl Strategy<Value = StopKind> {
    select(&[StopKind::Shutdown, StopKind::PowerLoss][..])
}

fn waits() -> impl Strategy<Value = HistoryStep> {
    let (short, long) = WAITS_MS.split_at(WAITS_MS.len() - 2);
    prop_oneof![12 => select(short), 1 => select(long)].prop_map(|ms| HistoryStep::Wait { ms })
}

fn publications() -> impl Strategy<Value = HistoryStep> {
    let health = prop_oneof![
        4 => Just(ReleaseHealth::Good),
        3 => Just(ReleaseHealth::Bad),
        1 => machine_sets().prop_map(ReleaseHealth::BadOn),
    ];
    let commands = prop_oneof![
        4 => (health, proptest::option::weighted(0.4, plans()))
            .prop_map(|(health, rollout)| ChannelCommand::Publish { health, rollout }),
        1 => plans().prop_map(ChannelCommand::SetPlan),
    ];
    commands.prop_map(HistoryStep::Channel)
}

/// Builds that come more often than a plan ends: within hours, and within days.
fn build_series() -> impl Strategy<Value = HistoryStep> {
    prop_oneof![
        2 => plans().prop_map(|plan| HistoryStep::Channel(ChannelCommand::SetPlan(plan))),
        2 => Just(HistoryStep::BuildSeries { builds: 6, interval_ms: 4 * HOUR_MS }),
        1 => Just(HistoryStep::BuildSeries { builds: 7, interval_ms: DAY_MS }),
    ]
}

fn pauses() -> impl Strategy<Value = HistoryStep> {
    prop_oneof![2 => Just(ChannelCommand::Pause), 3 => Just(ChannelCommand::Resume)].prop_map(HistoryStep::Channel)
}

fn withdrawals() -> impl Strategy<Value = HistoryStep> {
    let ages = || select(&[0, 0, 1, 1, 2, 3][..]);
    let commands = prop_oneof![
        Just(ChannelCommand::Rollback),
        ages().prop_map(|age| ChannelCommand::Yank { age }),
        ages().prop_map(|age| ChannelCommand::RollbackTo { age }),
    ];
    commands.prop_map(HistoryStep::Channel)
}

/// Half of all actions hit the first machine, so that they meet.
fn on_a_machine(actions: impl Strategy<Value = MachineAction>) -> impl Strategy<Value = HistoryStep> {
    (prop_oneof![Just(0), 0..MAX_MACHINES], actions).prop_map(|(number, action)| HistoryStep::Machine(number, action))
}

fn machine_commands() -> impl Strategy<Value = HistoryStep> {
    on_a_machine(
        prop_oneof![3 => Just(MachineAction::InstallNow), 1 => Just(MachineAction::Hold), 1 => Just(MachineAction::Unhold)],
    )
}

fn power_faults() -> impl Strategy<Value = HistoryStep> {
    on_a_machine(prop_oneof![
        Just(MachineAction::Start),
        stop_kinds().prop_map(MachineAction::Stop),
        stop_kinds().prop_map(MachineAction::Restart),
    ])
}

fn network_faults() -> impl Strategy<Value = HistoryStep> {
    prop_oneof![
        2 => Just(HistoryStep::Heal),
        3 => Just(HistoryStep::StartSeed),
        2 => machine_sets().prop_map(HistoryStep::Partition),
        1 => stop_kinds().prop_map(HistoryStep::StopSeed),
    ]
}

/// Steps whose optional kinds are each frequent or nearly absent. This is swarm testing (Groce et al., 2012): a fault
/// that needs three steps of one kind and no interruption hardly ever occurs in an even mix.
fn steps(frequent_kinds: u8) -> impl Strategy<Value = HistoryStep> {
    let weight = |kind: u8, frequent: u32| if frequent_kinds & (1 << kind) == 0 { 1 } else { frequent };
    prop_oneof![
        300 => waits(),
        200 => publications(),
        weight(0, 120) => pauses(),
        weight(1, 160) => withdrawals(),
        weight(2, 240) => machine_commands(),
        weight(3, 160) => power_faults(),
        weight(4, 120) => network_faults(),
        weight(5, 80) => rings().prop_map(HistoryStep::Join),
        weight(6, 30) => build_series(),
    ]
}

/// Histories in which the kinds of steps whose bits are set are frequent.
pub(super) fn histories(frequent_kinds: u8) -> impl Strategy<Value = FleetHistory> {
    let steps = proptest::collection::vec(steps(frequent_kinds), 0..=MAX_STEPS);
    let machines = proptest::collection::vec(rings(), 1..=MAX_INITIAL_MACHINES);
    (steps, machines, any::<u64>().no_shrink()).prop_map(|(steps, machines, network_seed)| FleetHistory {
        network_seed,
        machines,
        steps,
    })
}
