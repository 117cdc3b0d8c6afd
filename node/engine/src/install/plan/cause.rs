//! The causes of a change on a machine, and the table of the gates that apply to each.

use super::GateName::{
    self, Clock, Consent, Equivocation, Floor, Freshness, Hold, Machine, Pause, Quarantine, Turn, Window, Yank,
};
use crate::io::InstallDirection;

/// The reason for which a machine changes what it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstallCause {
    FirstInstall,
    Update,
    /// An intermediate release that the offered one requires (`--min-from`).
    Step,
    /// A channel rollback has recalled the installed release.
    Recall,
    /// The offer allows machines with a higher version to install it.
    Downgrade,
    /// The product is now assigned from another channel.
    ChannelSwitch,
    /// The product takes the place of another one, or makes way for one.
    Replace,
    /// The product is no longer assigned.
    Remove,
    /// Files of the installed release are damaged.
    Repair,
    /// The program of the installed release does not run.
    Restart,
    /// `current` points at a release that has not passed a probation here.
    Adoption,
    OperatorRollback,
    /// The new release did not start, or failed its probation.
    FailureRollback,
    /// The new release was yanked during its probation.
    YankRollback,
    /// The start method could not be invoked, so the new release never ran.
    UntriedRollback,
}

/// The relation of a gate to a cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GateRule {
    Applies,
    Skipped,
    /// The gate applies, except to an offer that is good.
    SkippedIfGood,
}

impl InstallCause {
    /// The table of causes and gates.
    pub(super) fn rule(self, gate: GateName) -> GateRule {
        let applies = match (self, gate) {
            (Self::FirstInstall | Self::Recall, Pause) => return GateRule::SkippedIfGood,
            (Self::FirstInstall, _) => !matches!(gate, Window | Consent | Turn),
            (Self::Recall, _) => !matches!(gate, Window | Consent),
            (Self::Update | Self::Step | Self::Downgrade | Self::ChannelSwitch | Self::Replace, _) => true,
            (Self::Remove, _) => matches!(gate, Hold | Pause | Clock | Window | Freshness | Equivocation | Turn),
            (Self::Repair, _) => matches!(gate, Quarantine | Machine | Window | Consent | Turn),
            (Self::OperatorRollback, _) => matches!(gate, Floor | Yank),
            (
                Self::Restart | Self::Adoption | Self::FailureRollback | Self::YankRollback | Self::UntriedRollback,
                _,
            ) => false,
        };
        if applies { GateRule::Applies } else { GateRule::Skipped }
    }

    /// The word for this cause in the journal.
    pub(crate) fn direction(self) -> InstallDirection {
        match self {
            Self::FailureRollback | Self::YankRollback => InstallDirection::Back,
            Self::OperatorRollback => InstallDirection::BackByOperator,
            Self::UntriedRollback => InstallDirection::BackUntried,
            _ => InstallDirection::Forward,
        }
    }

    pub(crate) fn is_rollback(self) -> bool {
        self.direction().is_rollback()
    }
}
