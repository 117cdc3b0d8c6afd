//! The record of one run, and its text for people.

use std::fmt::{self, Write as _};

use updraft_simulation::virtual_network::ObservedEvent;

use super::history::{
    ChannelCommand, DAY_MS, DeploymentRing, HOUR_MS, HistoryStep, MINUTE_MS, MachineAction, MachineId, ReleaseNumber,
    SECOND_MS,
};
use super::violation::{RuleId, RuleViolation};

/// One line of a transcript. Steps that could not be taken, such as a command to a node that is off, have none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TranscriptEntry {
    /// A step that names neither a release nor a single machine.
    Step(HistoryStep),
    /// A command, and the release that it names or publishes.
    Command(ChannelCommand, ReleaseNumber),
    Action(MachineId, MachineAction),
    /// The command before was refused.
    Refusal,
    FaultsEnd,
    /// An event on a machine, or on the seed.
    Event(Option<MachineId>, ObservedEvent),
    Violation(RuleViolation),
}

/// The steps, events and violations of a run, each with its virtual time in milliseconds.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RunTranscript {
    machines: Vec<DeploymentRing>,
    start_ms: u64,
    entries: Vec<(u64, TranscriptEntry)>,
}

impl RunTranscript {
    /// Marks the end of the setup, of which only violations stay.
    pub(super) fn begin(&mut self, machines: &[DeploymentRing], start_ms: u64) {
        (self.machines, self.start_ms) = (machines.to_vec(), start_ms);
        self.entries.retain(|(_, entry)| matches!(entry, TranscriptEntry::Violation(_)));
    }

    /// Appends an entry. Of each rule, only the first violation is kept.
    pub(super) fn push(&mut self, at_ms: u64, entry: TranscriptEntry) {
        if !matches!(&entry, TranscriptEntry::Violation(violation) if self.breaks(violation.rule())) {
            self.entries.push((at_ms, entry));
        }
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &TranscriptEntry> {
        self.entries.iter().map(|(_, entry)| entry)
    }

    pub(super) fn violations(&self) -> impl Iterator<Item = &RuleViolation> {
        self.entries().filter_map(|entry| match entry {
            TranscriptEntry::Violation(violation) => Some(violation),
            _ => None,
        })
    }

    pub(super) fn breaks(&self, rule: RuleId) -> bool {
        self.violations().any(|violation| violation.rule() == rule)
    }

    /// The text of the run, up to the violation of `rule`.
    pub(super) fn text_until(&self, rule: RuleId) -> String {
        let machines = self.machines.iter().enumerate().map(|(number, ring)| format!("m{number} ({ring:?})"));
        let mut text = format!("{} run 1.0.0\n", machines.collect::<Vec<_>>().join(", "));
        for (at_ms, entry) in &self.entries {
            let time = duration_text(at_ms.saturating_sub(self.start_ms));
            writeln!(text, "{time:>18}  {entry}").expect("a string takes any text");
            if matches!(entry, TranscriptEntry::Violation(violation) if violation.rule() == rule) {
                break;
            }
        }
        text
    }
}

fn duration_text(ms: u64) -> String {
    let (mut text, mut rest_ms) = (String::new(), ms);
    for (unit_ms, unit) in [(DAY_MS, "d"), (HOUR_MS, "h"), (MINUTE_MS, "m"), (SECOND_MS, "s")] {
        if rest_ms >= unit_ms {
            write!(text, "{}{unit}", rest_ms / unit_ms).expect("a string takes any text");
        }
        rest_ms %= unit_ms;
    }
    if text.is_empty() { format!("{ms}ms") } else { text }
}

/// Steps begin at the margin, and their consequences are indented.
impl fmt::Display for TranscriptEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Step(HistoryStep::Wait { ms }) => write!(f, "wait {}", duration_text(*ms)),
            Self::Step(HistoryStep::BuildSeries { builds, interval_ms }) => {
                write!(f, "publish {builds} good releases, one every {}", duration_text(*interval_ms))
            }
            Self::Step(HistoryStep::Join(ring)) => write!(f, "a new machine joins ({ring:?})"),
            Self::Step(HistoryStep::StopSeed(kind)) => write!(f, "the seed stops ({kind:?})"),
            Self::Step(HistoryStep::StartSeed) => f.write_str("the seed starts"),
            Self::Step(HistoryStep::Partition(machines)) => write!(f, "a partition cuts off {machines:?}"),
            Self::Step(HistoryStep::Heal) => f.write_str("the partition heals"),
            Self::Step(step) => write!(f, "{step:?}"),
            Self::Command(command, release) => match command {
                ChannelCommand::Publish { health, rollout: None } => write!(f, "publish {release:?} ({health:?})"),
                ChannelCommand::Publish { health, rollout: Some(plan) } => {
                    write!(f, "publish {release:?} ({health:?}) --rollout {plan}")
                }
                ChannelCommand::SetPlan(plan) => write!(f, "channel set --plan {plan}"),
                ChannelCommand::Pause => f.write_str("channel pause"),
                ChannelCommand::Resume => f.write_str("channel resume"),
                ChannelCommand::Yank { .. } => write!(f, "channel yank {release:?}"),
                ChannelCommand::Rollback => f.write_str("channel rollback"),
                ChannelCommand::RollbackTo { .. } => write!(f, "channel rollback --to {release:?}"),
            },
            Self::Action(machine, action) => match action {
                MachineAction::Hold => write!(f, "{machine:?}: hold"),
                MachineAction::Unhold => write!(f, "{machine:?}: unhold"),
                MachineAction::InstallNow => write!(f, "{machine:?}: install --now"),
                MachineAction::Stop(kind) => write!(f, "{machine:?} stops ({kind:?})"),
                MachineAction::Start => write!(f, "{machine:?} starts"),
                MachineAction::Restart(kind) => write!(f, "{machine:?} restarts ({kind:?})"),
            },
            Self::Refusal => f.write_str("    refused"),
            Self::FaultsEnd => f.write_str("all faults end, and the fleet converges"),
            Self::Event(machine, event) => {
                let node = machine.map_or_else(|| "the seed".to_owned(), |machine| format!("{machine:?}"));
                match event {
                    ObservedEvent::Switched(version) => write!(f, "    {node} switches to {version}"),
                    ObservedEvent::Passed(version) => write!(f, "    {version} passes on {node}"),
                    ObservedEvent::Failed(version) => write!(f, "    {version} fails on {node}"),
                    ObservedEvent::Halted(version) => write!(f, "    {node} halts {version}"),
                }
            }
            Self::Violation(violation) => write!(f, "    VIOLATION {violation:?}"),
        }
    }
}
