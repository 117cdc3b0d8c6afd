//! The rules of the reference model, as the ways to break them.

use std::mem::{Discriminant, discriminant};

use super::history::{MachineId, ReleaseNumber};

/// The identity of a rule, without the data of one violation.
pub(super) type RuleId = (Discriminant<RuleViolation>, Option<InstallBar>);

/// A broken rule. A machine "knows" a change of the channel once it has the head in which that was signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RuleViolation {
    /// A machine starts a release that it must not.
    ForbiddenInstall(MachineId, ReleaseNumber, InstallBar),
    /// A machine removes the product although it must not yet.
    ForbiddenRemoval(MachineId, InstallBar),
    /// A machine leaves a release on probation that has neither failed nor been withdrawn.
    NeedlessRevert { machine: MachineId, from: ReleaseNumber },
    /// A release passes where it is unhealthy, or fails where it is healthy.
    WrongVerdict { machine: MachineId, release: ReleaseNumber, passed: bool },
    /// A release passes its probation on a machine that knows it to be yanked.
    YankedCommit { machine: MachineId, release: ReleaseNumber },
    /// A machine leaves a release without draining it, starts one without its migration, or returns one to the load
    /// balancer that has not passed its probation.
    WrongStep { machine: MachineId, release: ReleaseNumber },

    // Checked at every command and signature of the seed.
    /// The seed refuses a command that has something to do.
    RefusedCommand,
    /// The seed signs a command that breaks a rule, such as a rollback to a release that is halted or never worked.
    AcceptedCommand,
    /// The signed channel has other yanks, recalls or another pause than the commands imply.
    WrongChannel,
    /// The signed list has an offer that it should not have, or has taken back a stage or a halt.
    WrongOffer { release: ReleaseNumber },
    /// A stage passes although one of its platforms has machines and no success.
    UnearnedStage { release: ReleaseNumber },
    /// A stage opens in a pause or a halt, or before the stage before has passed and soaked.
    EarlyStage { release: ReleaseNumber },
    /// A stage opens although the failure rate is at the limit.
    IgnoredCanary { release: ReleaseNumber },
    /// A first stage is widened although it has a connected machine, or further than to the next one.
    NeedlessWidening { release: ReleaseNumber },
    /// The seed halts a release whose failure rate is below the limit, or which is proven.
    NeedlessHalt { release: ReleaseNumber },
    /// An offer leaves the list although machines may need it.
    DroppedOffer { release: ReleaseNumber },

    // Checked whenever the seed or a machine has had time to act.
    /// The seed does not halt a release although enough of the machines that it reached have failed.
    MissedHalt { release: ReleaseNumber },
    /// A release that is not proven counts as good although its failure rate is at the limit.
    FailingButGood { release: ReleaseNumber },
    /// A stage does not pass although it has succeeded, or the next does not open although it has soaked.
    StalledStage { release: ReleaseNumber },
    /// A first stage without a connected machine is not widened.
    MissingCanary { release: ReleaseNumber },
    /// A machine lacks a release that has reached it, and nothing is in its way.
    MissedRelease { machine: MachineId, runs: Option<ReleaseNumber>, target: ReleaseNumber },
    /// A machine keeps a product that is no longer assigned, and nothing is in its way.
    MissedRemoval { machine: MachineId },
    /// A probation does not end.
    StuckAttempt { machine: MachineId, release: ReleaseNumber },
    /// The fleet view does not show a machine's failure of the newest release, for example during a retry.
    HiddenFailure { machine: MachineId, release: ReleaseNumber },
    /// The fleet view shows a broken service as working, or a working one as unhealthy.
    WrongHealth { machine: MachineId, is_shown_unhealthy: bool },
    /// A machine whose service works stays drained.
    OutOfService { machine: MachineId },
    /// A machine's status names another release than its disk.
    WrongStatus { machine: MachineId, disk: Option<ReleaseNumber>, status: Option<ReleaseNumber> },
    /// The seed's fleet view names another release than the machine's disk.
    WrongFleetView { machine: MachineId, disk: Option<ReleaseNumber>, fleet: Option<ReleaseNumber> },

    /// After the faults have ended, a release that works everywhere does not reach all machines.
    IncompleteRollout { release: ReleaseNumber },
    /// An engine or the simulation panics.
    Panic { message: String },
}

/// A reason for which a machine must not start a release, or remove the product.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InstallBar {
    /// The assignment of the machine's ring says otherwise.
    Assignment,
    Yanked,
    Halted,
    BelowFloor,
    /// The machine has started an irreversible release above this one.
    Irreversible,
    NoBuild,
    Held,
    /// The channel does not list the release, and it is no step towards one that it lists.
    NotOffered,
    /// The release is lower than the machine's, which is not recalled.
    Downgrade,
    /// The machine's release is lower than `--min-from`.
    SkippedStep,
    ClosedStage,
    Paused,
    OutsideWindow,
    /// As many machines as the rolling update allows are unavailable already.
    OutOfTurn,
    /// The machine can have a newer release.
    Superseded,
}

impl RuleViolation {
    pub(super) fn rule(&self) -> RuleId {
        match self {
            Self::ForbiddenInstall(.., bar) | Self::ForbiddenRemoval(_, bar) => (discriminant(self), Some(*bar)),
            _ => (discriminant(self), None),
        }
    }
}
