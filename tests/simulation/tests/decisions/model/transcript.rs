//! The record of one run, and its text for people.

use std::fmt::{self, Write as _};

use updraft_simulation::virtual_network::ObservedEvent;

use super::history::{
    ChannelCommand, DAY_MS, HOUR_MS, HistoryStep, MINUTE_MS, MachineAction, MachineId, MachinePlatform, MachineSpec,
    ReleaseBuilds, ReleaseCommand, ReleaseNumber, ReleaseSpec, SECOND_MS,
};
use super::violation::{RuleId, RuleViolation};

/// One line of a transcript. Steps that could not be taken, such as a command to a node that is off, have none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TranscriptEntry {
    /// A step that names neither a release nor a single machine.
    Step(HistoryStep),
    Publication(ReleaseNumber, ReleaseSpec),
    /// A command, and the release that it names.
    Command(ChannelCommand, ReleaseNumber),
    Action(MachineId, MachineAction),
    /// The command before was refused.
    Refusal,
    FaultsEnd,
    /// An event, and its machine unless it is the seed's.
    Event(MachineId, ObservedEvent),
    Violation(RuleViolation),
}

/// The steps and events of a run up to its first violation, each with its virtual time in milliseconds.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RunTranscript {
    machines: Vec<MachineSpec>,
    start_ms: u64,
    entries: Vec<(u64, TranscriptEntry)>,
}

impl RunTranscript {
    /// Marks the end of the setup, whose entries stay only if it has broken a rule.
    pub(super) fn begin(&mut self, machines: &[MachineSpec], start_ms: u64) {
        self.machines = machines.to_vec();
        if !self.has_violation() {
            self.start_ms = start_ms;
            self.entries = Vec::new();
        }
    }

    pub(super) fn push(&mut self, at_ms: u64, entry: TranscriptEntry) {
        if !self.has_violation() {
            self.entries.push((at_ms, entry));
        }
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &TranscriptEntry> {
        self.entries.iter().map(|(_, entry)| entry)
    }

    pub(super) fn broken_rule(&self) -> Option<RuleId> {
        match self.entries.last()? {
            (_, TranscriptEntry::Violation(violation)) => Some(violation.rule()),
            _ => None,
        }
    }

    pub(super) fn has_violation(&self) -> bool {
        self.broken_rule().is_some()
    }
}

impl fmt::Display for RunTranscript {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let machines =
            self.machines.iter().enumerate().map(|(number, spec)| format!("m{number} ({})", machine_text(*spec)));
        writeln!(f, "{} run 1.0.0", machines.collect::<Vec<_>>().join(", "))?;
        for (at_ms, entry) in &self.entries {
            writeln!(f, "{:>14}  {entry}", duration_text(at_ms - self.start_ms))?;
        }
        Ok(())
    }
}

/// Joins the words whose condition holds.
fn options_text<const N: usize>(options: [(bool, &str); N]) -> String {
    options.into_iter().filter_map(|(is_set, text)| is_set.then_some(text)).collect()
}

fn machine_text(spec: MachineSpec) -> String {
    let options = [
        (spec.platform == MachinePlatform::Arm, ", Arm"),
        (spec.has_windows, ", with windows"),
        (spec.is_short_lived, ", short-lived"),
        (spec.needs_assignment, ", only if assigned"),
        (spec.has_steps, ", with steps"),
    ];
    format!("{:?}{}", spec.ring, options_text(options))
}

fn duration_text(ms: u64) -> String {
    let mut text = String::new();
    let mut rest_ms = ms;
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
            Self::Step(HistoryStep::Join(spec)) => write!(f, "a new machine joins ({})", machine_text(*spec)),
            Self::Step(HistoryStep::StopSeed(kind)) => write!(f, "the seed stops ({kind:?})"),
            Self::Step(HistoryStep::StartSeed) => f.write_str("the seed starts"),
            Self::Step(HistoryStep::Partition(machines)) => write!(f, "a partition cuts off {machines:?}"),
            Self::Step(HistoryStep::Heal) => f.write_str("the partition heals"),
            Self::Step(step) => write!(f, "{step:?}"),
            Self::Publication(release, spec) => {
                let rollout = spec.rollout.map(|plan| format!(" --rollout {plan}")).unwrap_or_default();
                let options = options_text([
                    (spec.is_critical, " --critical"),
                    (spec.is_irreversible, " --irreversible"),
                    (spec.needs_previous, " --min-from the release before"),
                    (spec.builds == ReleaseBuilds::PerPlatform, ", one build for each platform"),
                    (spec.builds == ReleaseBuilds::AmdOnly, ", without a build for Arm"),
                ]);
                write!(f, "publish {release:?} ({:?}){rollout}{options}", spec.health)
            }
            Self::Command(command, release) => write!(f, "seed: {}", command_text(*command, *release)),
            Self::Action(machine, action) => match action {
                MachineAction::Hold => write!(f, "{machine:?}: hold"),
                MachineAction::Unhold => write!(f, "{machine:?}: unhold"),
                MachineAction::InstallNow => write!(f, "{machine:?}: install --now"),
                MachineAction::Rollback => write!(f, "{machine:?}: rollback"),
                MachineAction::Relabel => write!(f, "{machine:?} moves to the other ring"),
                MachineAction::Stop(kind) => write!(f, "{machine:?} stops ({kind:?})"),
                MachineAction::Start => write!(f, "{machine:?} starts"),
                MachineAction::Restart(kind) => write!(f, "{machine:?} restarts ({kind:?})"),
                MachineAction::Terminate => write!(f, "{machine:?} is terminated"),
                MachineAction::SetDiskFull(true) => write!(f, "the disk of {machine:?} is full"),
                MachineAction::SetDiskFull(false) => write!(f, "the disk of {machine:?} has room"),
                MachineAction::SetBroken(true) => write!(f, "the service of {machine:?} breaks"),
                MachineAction::SetBroken(false) => write!(f, "the service of {machine:?} is repaired"),
                MachineAction::Tamper(fault) => write!(f, "the disk of {machine:?} changes ({fault:?})"),
            },
            Self::Refusal => f.write_str("    refused"),
            Self::FaultsEnd => f.write_str("all faults end, and the fleet converges"),
            Self::Event(machine, event) => match event {
                ObservedEvent::Switched(version) => write!(f, "    {machine:?} switches to {version}"),
                ObservedEvent::Passed(version) => write!(f, "    {version} passes on {machine:?}"),
                ObservedEvent::Failed(version) => write!(f, "    {version} fails on {machine:?}"),
                ObservedEvent::Abandoned(version) => write!(f, "    {version} stays on {machine:?} without a verdict"),
                ObservedEvent::Step(step, version) => write!(f, "    {machine:?} runs {step} of {version}"),
                ObservedEvent::Removed => write!(f, "    {machine:?} removes the product"),
                ObservedEvent::RolledBack => write!(f, "    {machine:?} has rolled back"),
                ObservedEvent::Progressed(_, changes) => write!(f, "    the seed signs: {}", changes.join("; ")),
            },
            Self::Violation(violation) => write!(f, "    VIOLATION {violation:?}"),
        }
    }
}

fn command_text(command: ChannelCommand, release: ReleaseNumber) -> String {
    match command {
        ChannelCommand::SetPlan(plan) => format!("set --plan {plan}"),
        ChannelCommand::SetTurns(Some(at_once)) => format!("set --turns ring=shop:{at_once}"),
        ChannelCommand::SetTurns(None) => "set --turns off".to_owned(),
        ChannelCommand::Assign(ring) => format!("assign --to ring={}", ring.label()),
        ChannelCommand::Unassign(ring) => format!("unassign --from ring={}", ring.label()),
        ChannelCommand::Pause => "pause".to_owned(),
        ChannelCommand::Resume => "resume".to_owned(),
        ChannelCommand::Rollback => "rollback".to_owned(),
        ChannelCommand::OnRelease(_, command) => match command {
            ReleaseCommand::Yank => format!("yank {release:?}"),
            ReleaseCommand::UndoYank => format!("yank {release:?} --undo"),
            ReleaseCommand::Advance => format!("advance {release:?}"),
            ReleaseCommand::Resume => format!("resume {release:?}"),
            ReleaseCommand::SetRollout(plan) => format!("set --release {release:?} --rollout {plan}"),
            ReleaseCommand::SetFloor => format!("set --floor {release:?}"),
            ReleaseCommand::RollbackTo { is_confirmed } => {
                format!("rollback --to {release:?}{}", options_text([(is_confirmed, " --yes")]))
            }
        },
    }
}
