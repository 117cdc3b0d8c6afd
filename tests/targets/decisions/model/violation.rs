//! The rules of the reference model, as the ways to break them.

use std::mem::{Discriminant, discriminant};

use super::history::{ChannelCommand, MachineId, ReleaseNumber};

/// The identity of a rule, without the data of one violation.
pub(super) type RuleId = Discriminant<RuleViolation>;

/// A broken rule. A machine "knows" a change of the channel once it has the head in which that was signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RuleViolation {
    // Checked at every switch.
    /// A machine starts a release that it knows to be yanked.
    YankedInstall { machine: MachineId, release: ReleaseNumber },
    /// A machine starts a release that it knows to be recalled by a rollback.
    RecalledInstall { machine: MachineId, release: ReleaseNumber },
    /// A machine starts a release that it knows to be halted.
    HaltedInstall { machine: MachineId, release: ReleaseNumber },
    /// A machine updates although it knows that the channel is paused.
    PausedInstall { machine: MachineId, release: ReleaseNumber },
    /// A machine starts a release although it is held.
    HeldInstall { machine: MachineId, release: ReleaseNumber },
    /// A machine goes to a lower version although its own is not recalled.
    NeedlessDowngrade { machine: MachineId, from: ReleaseNumber, to: ReleaseNumber },
    /// A machine abandons the probation of a release that has neither failed nor been withdrawn.
    NeedlessRevert { machine: MachineId, from: ReleaseNumber },
    /// A machine starts a release before the plan's time for its stage. A pause stops that clock.
    EarlyStage { machine: MachineId, release: ReleaseNumber, stage: usize },
    /// A machine starts a release although it has failed in an earlier stage.
    IgnoredCanary { machine: MachineId, release: ReleaseNumber, stage: usize },
    /// A machine starts a release although an earlier stage, without failing, has not succeeded and soaked.
    UnearnedStage { machine: MachineId, release: ReleaseNumber, stage: usize },
    /// A new or recalled machine that cannot have the newest release gets an older one that is not good.
    UnprovenFallback { machine: MachineId, release: ReleaseNumber },
    /// An `install --now` that was refused or has ended still lets a machine skip its stage.
    LeftoverInstallNow { machine: MachineId, release: ReleaseNumber },

    // Checked at the end of every probation.
    /// A release passes where it is unhealthy, or fails where it is healthy.
    WrongVerdict { machine: MachineId, release: ReleaseNumber, passed: bool },
    /// A release passes its probation on a machine that knows it to be yanked.
    YankedCommit { machine: MachineId, release: ReleaseNumber },

    // Checked at the seed.
    /// The seed refuses a command that has something to do.
    RefusedCommand { command: ChannelCommand },
    /// A rollback goes to a halted release, and so ends the halt.
    RollbackToHalted { target: ReleaseNumber },
    /// A rollback goes to a release that has only ever failed.
    RollbackToFailed { target: ReleaseNumber },
    /// A rollback goes to a release that no machine has finished trying.
    RollbackToUnproven { target: ReleaseNumber },
    /// A rollback opens stages that were closed.
    RollbackWidens { target: ReleaseNumber },
    /// A rollback without `--to` is refused, or goes too far, although a good release is listed.
    RollbackMissesGood { good: ReleaseNumber, target: Option<ReleaseNumber> },
    /// A second rollback without `--to` goes back further.
    RollbackRepeats { target: ReleaseNumber },
    /// The seed does not halt a release although enough of the machines that it reached have failed.
    MissedHalt { release: ReleaseNumber, failures: usize, results: usize },
    /// The seed halts a release that has failed nowhere.
    NeedlessHalt { release: ReleaseNumber },
    /// The fleet view stops showing a failure while the machine retries.
    HiddenFailure { machine: MachineId, release: ReleaseNumber },
    /// Frequent good releases keep a machine of a fault-free fleet from getting any of them.
    StarvedMachine { machine: MachineId, runs: Option<ReleaseNumber>, overdue: ReleaseNumber },

    // Checked after the faults have ended.
    /// A machine lacks the newest release, which works everywhere.
    MissedNewest { machine: MachineId, runs: Option<ReleaseNumber>, newest: ReleaseNumber },
    /// Like `MissedNewest`, after the halt of an older release: a fix must need no `resume`.
    FixBlockedByHalt { machine: MachineId, fix: ReleaseNumber },
    /// A machine has not followed the rollback that is the channel's last change of release.
    MissedRollback { machine: MachineId, runs: Option<ReleaseNumber>, target: ReleaseNumber },
    /// A machine keeps a recalled release although a good one is listed.
    KeptRecalled { machine: MachineId, runs: ReleaseNumber, good: ReleaseNumber },
    /// A machine that cannot have the newest release lacks a good one that is newer than its own.
    MissedGoodRelease { machine: MachineId, runs: ReleaseNumber, good: ReleaseNumber },
    /// A machine has no working release although a good one is listed.
    NothingWorks { machine: MachineId, runs: Option<ReleaseNumber>, good: ReleaseNumber },
    /// A machine's status names another release than its disk.
    WrongStatus { machine: MachineId, disk: Option<ReleaseNumber>, status: Option<ReleaseNumber> },
    /// The seed's fleet view names another release than the machine's disk.
    WrongFleetView { machine: MachineId, disk: Option<ReleaseNumber>, fleet: Option<ReleaseNumber> },
    /// A machine's first release was withdrawn on probation and keeps running, but its status names none.
    UnlistedRelease { machine: MachineId, disk: ReleaseNumber },

    /// An engine or the simulation panics.
    Panic { message: String },
}

impl RuleViolation {
    pub(super) fn rule(&self) -> RuleId {
        discriminant(self)
    }
}
