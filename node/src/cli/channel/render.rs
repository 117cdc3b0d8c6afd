//! Channels and their changes as text.

use updraft_api::channels::{ChannelChangeView, ChannelRow, ChannelsView};
use updraft_daemon::legacy;
use updraft_engine::fleet::controller::{FAILED_EVERYWHERE, OfferCondition};
use updraft_engine::fleet::impact::{AffectedMachines, MachineEffect};
use updraft_engine::fleet::rollout_summary::{ChannelHealth, OfferSummary, StageState};
use updraft_engine::fleet::tally::InstallTally;
use updraft_engine::publish::policy::{halt_text, target_text};
use updraft_protocol::units::duration_text;

use crate::cli::output::{Painter, Style, printable};
use crate::cli::table::{Cell, Table};

pub(super) fn render_change(view: &ChannelChangeView, painter: Painter) -> String {
    let name = format!("{}:{}", view.channel.product, view.channel.channel);
    let (title, end) = match view.timestamp_version {
        Some(version) => (name, format!("done; peers are notified (metadata version {version})\n")),
        None if !view.dry_run => (name, "done; peers are notified\n".to_owned()),
        None => (format!("{name} would change"), "nothing was signed\n".to_owned()),
    };
    format!("{}\n{}{end}", painter.paint(Style::Bold, &title), change_lines(view))
}

/// The differences of a change, and the machines that follow it.
pub(super) fn change_lines(view: &ChannelChangeView) -> String {
    let mut lines = view.changes.clone();
    if let Some(affected) = &view.affected {
        let all: u64 = affected.values().map(|group| group.machines).sum();
        lines.push(format!("affects {} that this seed knows", machines(all)));
        let following = affected.iter().filter(|(effect, _)| **effect < MachineEffect::Away);
        lines.extend(following.map(|(effect, group)| format!("  {}", effect_text(*effect, group))));
    }
    indented(&lines)
}

/// A warning for each group of machines that cannot follow a change, or not at once.
pub(super) fn stranded(view: &ChannelChangeView) -> Vec<String> {
    let groups = view.affected.iter().flatten().filter(|(effect, _)| **effect >= MachineEffect::Away);
    groups.map(|(effect, group)| effect_text(*effect, group)).collect()
}

fn machines(count: u64) -> String {
    format!("{count} {}", if count == 1 { "machine" } else { "machines" })
}

fn effect_text(effect: MachineEffect, group: &AffectedMachines) -> String {
    let text = match effect {
        MachineEffect::Installs => "will install the product",
        MachineEffect::Uninstalls => "will stop and uninstall the product",
        MachineEffect::RollsBack => "will roll back",
        MachineEffect::KeepsYanked => "will keep the yanked release",
        MachineEffect::SkipsYanked => "will not get the yanked release",
        MachineEffect::Away => "without a connection to the seed will roll back only when the change arrives",
        MachineEffect::Gone => "cannot roll back: gone for a long time",
        MachineEffect::Held => "cannot roll back before `updraft unhold` there",
        MachineEffect::NoBuild => "cannot roll back: no remaining release has a build for the platform",
        MachineEffect::Irreversible => "cannot roll back: an irreversible release has been started there",
        MachineEffect::TooOld => legacy::SELECTOR_EFFECT,
    };
    let more = if group.machines > group.names.len() as u64 { ", ..." } else { "" };
    format!("{} ({}{more}) {text}", machines(group.machines), group.names.join(", "))
}

pub(super) fn render(view: &ChannelsView, painter: Painter) -> String {
    let mut table = Table::new(&["CHANNEL", "RELEASE", "ROLLOUT", "STATE", "INSTALLED", "FAILED", "INSTALLING"]);
    for row in &view.channels {
        let (state, style) = match row.policy.offers.last() {
            Some(offer) if offer.halt_reason.is_some() => ("halted", Style::Warn),
            _ if row.policy.pause.is_some() => ("paused", Style::Warn),
            _ => ("open", Style::Good),
        };
        let count = |count: fn(&InstallTally) -> u64| {
            Cell::number(row.outcomes.as_ref().map_or_else(String::new, |outcomes| count(outcomes).to_string()))
        };
        table.row(vec![
            Cell::new(format!("{}:{}", row.product, row.channel)),
            Cell::new(row.policy.newest_version().map(ToString::to_string).unwrap_or_default()),
            Cell::number(format!("{} %", row.rollout_percent)),
            Cell::new(state).styled(style),
            count(|outcomes| outcomes.installed),
            count(|outcomes| outcomes.failed),
            count(|outcomes| outcomes.pending),
        ]);
    }
    let details: String = view.channels.iter().map(|row| render_details(row, painter)).collect();
    format!("{}{details}", table.render(painter))
}

/// Renders an offer, with a table of its stages unless it is good or yanked.
fn render_offer(offer: &OfferSummary, painter: Painter) -> String {
    let title = format!("  {} {}\n", painter.paint(Style::Bold, &offer.version.to_string()), printable(&offer.text));
    let has_failed = offer.stages.iter().filter_map(|stage| stage.counts).any(|counts| counts.failed > 0);
    let is_over = matches!(offer.condition, OfferCondition::Good | OfferCondition::Yanked);
    if offer.stages.is_empty() || is_over && !has_failed {
        return title;
    }
    let columns = ["STAGE", "FOR", "STATE", "MACHINES", "SUCCEEDED", "FAILED", "INSTALLING"];
    let has_counts = offer.stages.iter().any(|stage| stage.counts.is_some());
    let mut table = Table::new(if has_counts { &columns } else { &columns[..3] });
    for (index, stage) in offer.stages.iter().enumerate() {
        let state = match (stage.state, stage.opens_at) {
            (StageState::Closed, Some(at)) => Cell::new(format!("opens {at}")),
            (StageState::Closed, None)
                if stage.delay_s > 0 && index > 0 && offer.condition != OfferCondition::Halted =>
            {
                Cell::new(format!("opens {} after stage {index}", duration_text(stage.delay_s)))
            }
            (StageState::Passed, _) => Cell::new("passed").styled(Style::Good),
            (state, _) => Cell::new(state.to_string()),
        };
        let counts = stage.counts.iter().flat_map(|all| [all.machines, all.succeeded, all.failed, all.installing]);
        let cells = [Cell::new((index + 1).to_string()), Cell::new(target_text(&stage.to)), state];
        table.row(cells.into_iter().chain(counts.map(|count| Cell::number(count.to_string()))).collect());
    }
    table.render(painter).lines().fold(title, |text, line| text + "    " + line + "\n")
}

/// Renders the offers of a channel, and the settings that the first table does not show.
fn render_details(row: &ChannelRow, painter: Painter) -> String {
    let ChannelRow { policy, outcomes, floor, progress, .. } = row;
    let Some(progress) = progress else { return String::new() };
    let style = match progress.health {
        ChannelHealth::Healthy => Style::Good,
        ChannelHealth::Halted | ChannelHealth::Failing => Style::Bad,
        ChannelHealth::Paused | ChannelHealth::Stalled | ChannelHealth::Degraded => Style::Warn,
        ChannelHealth::RollingBack | ChannelHealth::Progressing | ChannelHealth::Unknown => Style::Plain,
    };
    let health = format!(", health: {}", painter.paint(style, &progress.health.to_string().replace('_', " ")));
    let offers: String = progress.offers.iter().map(|offer| render_offer(offer, painter)).collect();
    let mut lines = Vec::new();
    lines.extend(policy.pause.iter().filter_map(|pause| Some(format!("paused: {}", pause.reason.as_ref()?))));
    lines.extend(policy.needs_approval.then(|| "each release needs approval".to_owned()));
    lines.extend(policy.awaiting_approval().map(|version| {
        format!("{version} waits for approval: updraft channel promote {} {version} --to {}", row.product, row.channel)
    }));
    lines.extend(progress.last_known_good.as_ref().map(|version| format!("last known good release: {version}")));
    let target = policy.rollback_target(super::wall_clock()).filter(|to| progress.last_known_good.as_ref() != Some(to));
    lines.extend(target.map(|version| format!("a rollback goes to {version}")));
    lines.extend(policy.plan.as_ref().map(|plan| format!("plan for every release: {plan}")));
    lines.extend(progress.clock_reason.as_ref().map(|reason| format!("stages open by the clock, because {reason}")));
    if !policy.offers.is_empty() {
        let limits = policy.halt.iter().chain([&FAILED_EVERYWHERE]).map(halt_text).collect::<Vec<_>>();
        lines.push(format!("halts automatically {}", limits.join(", or ")));
    }
    let counts = outcomes.as_ref().filter(|counts| counts.votes_failed != counts.failed);
    lines.extend(counts.map(|InstallTally { votes, votes_failed, .. }| {
        format!(
            "{votes_failed} of {votes} machines count as failed for the automatic halt. A machine that stopped reporting counts as failed; newcomers, and what was reported before the last `resume`, do not count"
        )
    }));
    if !policy.yanked.is_empty() {
        lines.push(format!("yanked: {}", comma_list(&policy.yanked)));
    }
    lines.extend(floor.as_ref().map(|floor| format!("security floor: {floor}")));
    lines.extend(policy.turns.iter().map(|group| {
        format!("rolling update of {}={}: {} may install at once", group.key, group.value, group.at_once)
    }));
    if !policy.assigned_to.is_empty() {
        lines.push(format!("assigned to {}", comma_list(&policy.assigned_to)));
        lines.extend(policy.instead_of.iter().map(|old| format!("replaces {old} there")));
    }
    lines.extend(policy.max_head_age_s.map(|age_s| format!("oldest head to install by: {}", duration_text(age_s))));
    let title = painter.paint(Style::Bold, &format!("{}:{}", row.product, row.channel));
    format!("\n{title}{health}\n{offers}{}", indented(&lines))
}

fn comma_list(all: impl IntoIterator<Item = impl ToString>) -> String {
    all.into_iter().map(|one| one.to_string()).collect::<Vec<_>>().join(", ")
}

/// Indents the lines and makes them safe for a terminal.
fn indented(lines: &[String]) -> String {
    lines.iter().fold(String::new(), |text, line| text + "  " + &printable(line) + "\n")
}
