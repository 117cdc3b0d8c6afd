//! Histories: a fleet, and the commands and faults that it meets. Every sequence of steps is valid, so any step can be
//! deleted when a history shrinks.

use std::fmt;

pub(super) const SECOND_MS: u64 = 1_000;
pub(super) const MINUTE_MS: u64 = 60 * SECOND_MS;
pub(super) const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;

/// Machines in a fleet, including those that join later. One bit of a [`MachineSet`] each.
pub(super) const MAX_MACHINES: usize = 8;
/// Interval between two maintenance windows, on a machine that has them. Each lasts an hour, and the first begins at
/// time zero.
pub(super) const WINDOW_INTERVAL_MS: u64 = 3 * HOUR_MS;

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

/// The value of a machine's label `ring`. Turns apply to the machines in the shop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DeploymentRing {
    Shop,
    Lab,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MachinePlatform {
    Amd,
    Arm,
}

/// The configuration with which a machine joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub(super) struct MachineSpec {
    pub(super) ring: DeploymentRing,
    pub(super) platform: MachinePlatform,
    pub(super) has_windows: bool,
    /// The machine's ticket is for an autoscaling group (`--members-for`).
    pub(super) is_short_lived: bool,
    /// The machine names no product, and has it only while its ring is assigned.
    pub(super) needs_assignment: bool,
    /// The machine runs release steps: it drains, migrates, and returns to its load balancer.
    pub(super) has_steps: bool,
}

impl DeploymentRing {
    pub(super) fn label(self) -> &'static str {
        if self == Self::Lab { "lab" } else { "shop" }
    }
}

impl MachineSpec {
    pub(super) const PLAIN: Self = Self {
        ring: DeploymentRing::Shop,
        platform: MachinePlatform::Amd,
        has_windows: false,
        is_short_lived: false,
        needs_assignment: false,
        has_steps: false,
    };
}

/// The builds of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReleaseBuilds {
    /// One build for all platforms.
    Portable,
    PerPlatform,
    AmdOnly,
}

impl ReleaseBuilds {
    /// The platforms on which each build runs.
    pub(super) fn platforms(self) -> &'static [&'static [MachinePlatform]] {
        match self {
            Self::Portable => &[&[MachinePlatform::Amd, MachinePlatform::Arm]],
            Self::PerPlatform => &[&[MachinePlatform::Amd], &[MachinePlatform::Arm]],
            Self::AmdOnly => &[&[MachinePlatform::Amd]],
        }
    }

    /// The index of the build that runs on a platform.
    pub(super) fn build_for(self, platform: MachinePlatform) -> Option<usize> {
        self.platforms().iter().position(|platforms| platforms.contains(&platform))
    }
}

/// A release, and the options of its publication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReleaseSpec {
    pub(super) health: ReleaseHealth,
    pub(super) rollout: Option<RolloutPlan>,
    pub(super) builds: ReleaseBuilds,
    pub(super) is_critical: bool,
    /// `--min-from` names the release before.
    pub(super) needs_previous: bool,
    pub(super) is_irreversible: bool,
    /// Releases with the same number here have the same artifact on all platforms, and come with patches.
    pub(super) shared_files: Option<u8>,
}

impl ReleaseSpec {
    pub(super) const PLAIN: Self = Self {
        health: ReleaseHealth::Good,
        rollout: None,
        builds: ReleaseBuilds::Portable,
        is_critical: false,
        needs_previous: false,
        is_irreversible: false,
        shared_files: None,
    };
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
    pub(super) const LAB_FIRST: Self = Self(&[(StageSelector::Lab, 0), (StageSelector::Percent(100), 2)]);
    pub(super) const SHARE_FIRST: Self = Self(&[(StageSelector::Percent(30), 0), (StageSelector::Percent(100), 1)]);
    pub(super) const THREE_STAGES: Self =
        Self(&[(StageSelector::Lab, 0), (StageSelector::Percent(30), 1), (StageSelector::Percent(100), 3)]);
    /// The plan of `docs/how-to/roll-out-in-stages.md`.
    pub(super) const THREE_DAYS: Self =
        Self(&[(StageSelector::Lab, 0), (StageSelector::Percent(10), 24), (StageSelector::Percent(100), 72)]);

    /// Soak time of a stage: the gap to the next one. `None` for the last stage.
    pub(super) fn soak_ms(self, stage: usize) -> Option<u64> {
        (stage < self.last_stage()).then(|| (self.0[stage + 1].1 - self.0[stage].1) * HOUR_MS)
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

/// An operator's command at the seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChannelCommand {
    SetPlan(RolloutPlan),
    /// So many machines of the shop install at once; `None` for no limit.
    SetTurns(Option<usize>),
    Assign(DeploymentRing),
    Unassign(DeploymentRing),
    Pause,
    Resume,
    Rollback,
    /// A command for the release that is so many publications old, or else for the first.
    OnRelease(usize, ReleaseCommand),
}

/// An operator's command that names a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReleaseCommand {
    Yank,
    UndoYank,
    Advance,
    Resume,
    SetRollout(RolloutPlan),
    SetFloor,
    /// `is_confirmed` is the operator's response if the seed asks.
    RollbackTo {
        is_confirmed: bool,
    },
}

/// A change of a machine's disk behind its node. A backup is made before each publication, and `age` counts them back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskFault {
    /// A person points `current` at the previous release while the node runs.
    MoveCurrent,
    LoseDatabase,
    RestoreDatabase {
        age: usize,
    },
    RestoreDirectory {
        age: usize,
    },
}

/// A command or a fault on one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MachineAction {
    Hold,
    Unhold,
    InstallNow,
    Rollback,
    /// The machine moves to the other ring.
    Relabel,
    Stop(StopKind),
    Start,
    Restart(StopKind),
    /// The machine loses power, and never returns.
    Terminate,
    SetDiskFull(bool),
    /// The release that has passed its probation fails its health check, until this ends or another release starts.
    SetBroken(bool),
    Tamper(DiskFault),
}

/// One step of a history. Only waits and series of builds take time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HistoryStep {
    Wait {
        ms: u64,
    },
    Publish(ReleaseSpec),
    Channel(ChannelCommand),
    /// A good release is published with the channel's plan, and the interval passes; so many times.
    BuildSeries {
        builds: u8,
        interval_ms: u64,
    },
    /// The machine's number is taken modulo the size of the fleet.
    Machine(usize, MachineAction),
    Join(MachineSpec),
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
    pub(super) machines: Vec<MachineSpec>,
    pub(super) steps: Vec<HistoryStep>,
}
