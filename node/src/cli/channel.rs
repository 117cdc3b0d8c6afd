//! `updraft channel`, `assign` and `unassign`: show and change the signed policy of channels. Changes are made at the
//! seed, whether it is running or not.

use std::fmt;

use clap::{Args, Subcommand};
use semver::Version;
use updraft_protocol::names::{Channel, Product, parse_version};
use updraft_protocol::rollout::{InvalidRollingGroup, MachineSelector, RollingGroup, RolloutSchedule};
use updraft_protocol::units::{duration_text, parse_duration};

use super::output::{Painter, Style, printable};
use super::table::{Cell, Table};
use super::{CommandError, ExitCode, GlobalArgs, Output, api};
use crate::control::channels::{ChannelChangeView, ChannelRequest, ChannelRow, ChannelsView};
use crate::control::messages::ApiRequest;
use crate::engine::fleet::controller::FAILED_EVERYWHERE;
use crate::engine::fleet::tally::InstallTally;
use crate::engine::publish::policy::{Change, Setting, Settings, halt_text, rollout_text};

/// A `PRODUCT[:CHANNEL]` argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChannelSpec {
    product: Product,
    channel: Option<Channel>,
}

fn parse_spec(text: &str) -> Result<ChannelSpec, String> {
    let (product, channel) = match text.split_once(':') {
        Some((product, channel)) => (product, Some(channel)),
        None => (text, None),
    };
    let product = product.parse().map_err(|error| format!("the product: {error}"))?;
    let channel = channel.map(str::parse).transpose().map_err(|error| format!("the channel: {error}"))?;
    Ok(ChannelSpec { product, channel })
}

/// Arguments of every command that changes a channel.
#[derive(Debug, Clone, Args)]
pub(crate) struct ChannelArgs {
    /// The product and channel [default channel: stable]
    #[arg(value_name = "PRODUCT[:CHANNEL]", value_parser = parse_spec)]
    target: ChannelSpec,
    /// Show what would change, and sign nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum ChannelCommand {
    /// Show the settings of channels and the progress of their rollouts (on any node)
    Show {
        /// Only this product, or only this channel
        #[arg(value_name = "PRODUCT[:CHANNEL]", value_parser = parse_spec)]
        target: Option<ChannelSpec>,
    },
    /// Change a channel: release, staged rollout, rolling update, automatic halt, downgrades
    Set(Box<SetArgs>),
    /// Promote a release to another channel, such as from beta to stable
    Promote {
        /// The product
        product: Product,
        /// The version; it must have been published for that channel, too (`--channel` or `--also-on`)
        #[arg(value_name = "VERSION", value_parser = parse_version)]
        version: Version,
        /// The channel that offers the release from now on
        #[arg(long, value_name = "CHANNEL", default_value_t = Channel::stable())]
        to: Channel,
        /// Staged rollout, as for `publish` [default: the plan of the channel, or all machines now]
        #[arg(long, value_name = "STAGES")]
        rollout: Option<RolloutSchedule>,
        /// Show what would change, and sign nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Roll back all machines to the last known good release, now. No machine installs the abandoned release again
    #[command(name = "rollback", visible_alias = "back")]
    Back {
        #[command(flatten)]
        changing: ChannelArgs,
        /// Roll back to this release [default: the last known good one; `channel show` names it]
        #[arg(long, value_name = "VERSION", value_parser = parse_version)]
        to: Option<Version>,
    },
    /// Pause (freeze) a channel: no machine installs from it, and the clock of its rollout stops
    Pause {
        #[command(flatten)]
        changing: ChannelArgs,
        /// The reason for the pause, which every machine shows
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Resume a paused or halted channel where it stopped; resets the failure count of the automatic halt
    Resume(ChannelArgs),
    /// Yank a release: no further machine installs it, and machines that have it keep it
    Yank {
        #[command(flatten)]
        changing: ChannelArgs,
        /// The release
        #[arg(value_name = "VERSION", value_parser = parse_version)]
        version: Version,
        /// Undo the yank, so that the release can be installed again
        #[arg(long)]
        undo: bool,
    },
}

/// Arguments of `updraft channel set`.
#[derive(Debug, Clone, Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    changing: ChannelArgs,
    /// The release that the channel offers
    #[arg(long, value_name = "V", value_parser = parse_version)]
    release: Option<Version>,
    /// Staged rollout: 10@now,50@+1d,100@+3d for percentages of the fleet (or times such as 2026-12-01T08:00:00Z), or
    /// ring=lab@now for canary machines with a label
    #[arg(long, value_name = "STAGES")]
    rollout: Option<RolloutSchedule>,
    /// Default staged rollout for later releases that are published without --rollout; its times are relative
    #[arg(long, value_name = "STAGES|none", value_parser = |text: &str| parse_setting(text, "none", str::parse::<RolloutSchedule>))]
    plan: Option<Setting<RolloutSchedule>>,
    /// Allow machines to downgrade to this release; `none` forbids downgrades again
    #[arg(long, value_name = "V|none", value_parser = |text: &str| parse_setting(text, "none", parse_version))]
    allow_downgrade: Option<Setting<Version>>,
    /// Security floor: the lowest version that may be installed; needs the targets key
    #[arg(long, value_name = "V", value_parser = parse_version)]
    floor: Option<Version>,
    /// Halt the rollout automatically if this percentage of machines reports a failure [default of new channels: 20]
    #[arg(long, value_name = "PERCENT|none", value_parser = |text: &str| parse_setting(text, "none", parse_percent))]
    halt_threshold: Option<Setting<u8>>,
    /// Halt only if at least N machines have reported [default: 5]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    halt_min_reports: Option<u32>,
    /// Count a machine as failed if it began to install and sends no report for this long
    #[arg(long, value_name = "DURATION|none", value_parser = |text: &str| parse_setting(text, "none", parse_duration))]
    halt_silence: Option<Setting<u64>>,
    /// Maximum age of the metadata with which machines install; `default` is 24h during a rollout
    #[arg(long, value_name = "DURATION|default", value_parser = |text: &str| parse_setting(text, "default", parse_duration))]
    max_head_age: Option<Setting<u64>>,
    /// Rolling update: at most N machines with this label install at once (max unavailable), across all products, such
    /// as group=web:1; `none` removes the limit
    #[arg(long = "max-unavailable", visible_alias = "turns", value_name = "KEY=VALUE:N|none", value_parser = parse_groups)]
    turns: Option<UpdateGroups>,
}

#[derive(Debug, Args)]
pub(crate) struct AssignArgs {
    #[command(flatten)]
    changing: ChannelArgs,
    /// Deploy the product to the machines with this label; repeatable
    #[arg(long, value_name = "KEY=VALUE", required_unless_present = "all")]
    to: Vec<MachineSelector>,
    /// Deploy the product to all machines
    #[arg(long)]
    all: bool,
    /// Replace this product: uninstall it from these machines when the new one is ready to start; repeatable
    #[arg(long, value_name = "PRODUCT")]
    instead_of: Vec<Product>,
}

#[derive(Debug, Args)]
pub(crate) struct UnassignArgs {
    #[command(flatten)]
    changing: ChannelArgs,
    /// Stop and uninstall the product on the machines with this label; repeatable
    #[arg(long, value_name = "KEY=VALUE", required_unless_present = "all")]
    from: Vec<MachineSelector>,
    /// Undo `assign --all`
    #[arg(long)]
    all: bool,
}

/// Parses a value, or the `keyword` that unsets the setting.
fn parse_setting<T, E: fmt::Display>(
    text: &str,
    keyword: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Setting<T>, String> {
    if text == keyword { Ok(Setting::Off) } else { parse(text).map(Setting::To).map_err(|error| error.to_string()) }
}

/// Rolling update groups, separated by commas. The type alias makes clap parse the list as one value.
type UpdateGroups = Vec<RollingGroup>;

fn parse_groups(text: &str) -> Result<UpdateGroups, String> {
    if text == "none" {
        return Ok(UpdateGroups::new());
    }
    text.split(',').map(|group| group.parse().map_err(|error: InvalidRollingGroup| error.to_string())).collect()
}

fn parse_percent(text: &str) -> Result<u8, &'static str> {
    let number = text.trim_end_matches('%').parse().ok().filter(|percent| (1..=100).contains(percent));
    number.ok_or("write a percentage from 1 to 100, or none")
}

impl ChannelArgs {
    /// Submits the change to the seed and prints the result.
    fn submit(self, change: Change, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
        let Self { target: ChannelSpec { product, channel }, dry_run } = self;
        let channel = channel.unwrap_or_else(Channel::stable);
        let request = ApiRequest::ChangeChannel(Box::new(ChannelRequest { product, channel, change, dry_run }));
        let response = api::call_or_start::<ChannelChangeView>(&global.data_dir()?, request, Vec::new(), output)?;
        output.print(&response.view, render_change)?;
        output.warn_all(&response.view.warnings);
        if !response.view.dry_run {
            response.note_if_offline(output);
        }
        Ok(ExitCode::Ok)
    }
}

/// Shows or changes channels.
pub(crate) fn run(command: ChannelCommand, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let (common, change) = match command {
        ChannelCommand::Show { target } => return show(target, global, output),
        ChannelCommand::Set(args) => {
            let settings = Settings {
                release: args.release,
                rollout: args.rollout,
                plan: args.plan,
                advance: None,
                allow_downgrade: args.allow_downgrade,
                floor: args.floor,
                halt_percent: args.halt_threshold,
                halt_min_reports: args.halt_min_reports,
                halt_silence_s: args.halt_silence,
                max_head_age_s: args.max_head_age,
                turns: args.turns,
            };
            (args.changing, Change::Set(settings))
        }
        ChannelCommand::Promote { product, version, to, rollout, dry_run } => {
            let target = ChannelSpec { product, channel: Some(to) };
            let settings = Settings { release: Some(version), rollout, ..Settings::default() };
            (ChannelArgs { target, dry_run }, Change::Set(settings))
        }
        ChannelCommand::Back { changing: common, to } => (common, Change::Back { to }),
        ChannelCommand::Pause { changing: common, reason } => (common, Change::Pause { reason }),
        ChannelCommand::Resume(common) => (common, Change::Resume { version: None }),
        ChannelCommand::Yank { changing: common, version, undo } => (common, Change::Yank { version, undo }),
    };
    common.submit(change, global, output)
}

/// Assigns a product to machines, which then install it.
pub(crate) fn assign(args: AssignArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let to = args.to.into_iter().chain(args.all.then(MachineSelector::all)).collect();
    let change = Change::Assign { to, instead_of: args.instead_of.into_iter().collect() };
    args.changing.submit(change, global, output)
}

/// Unassigns a product from machines, which then uninstall it.
pub(crate) fn unassign(args: UnassignArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let from = args.from.into_iter().chain(args.all.then(MachineSelector::all)).collect();
    args.changing.submit(Change::Unassign { from }, global, output)
}

fn show(target: Option<ChannelSpec>, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let (product, channel) = target.map_or((None, None), |target| (Some(target.product), target.channel));
    let request = ApiRequest::Channels { product, channel };
    let view: ChannelsView = api::call_or_start(&global.data_dir()?, request, Vec::new(), output)?.view;
    output.print(&view, render)?;
    if view.channels.is_empty() {
        output.note("there are no channels yet; publishing a release makes one");
    }
    Ok(ExitCode::Ok)
}

fn render_change(view: &ChannelChangeView, painter: Painter) -> String {
    let row = &view.channel;
    let name = format!("{}:{}", row.product, row.channel);
    let (title, end) = match view.timestamp_version {
        Some(version) => (name, format!("done; peers are notified (metadata version {version})\n")),
        None => (format!("{}:{} would change", row.product, row.channel), "nothing was signed\n".to_owned()),
    };
    format!("{}\n{}{end}", painter.paint(Style::Bold, &title), indented(&view.changes))
}

fn render(view: &ChannelsView, painter: Painter) -> String {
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

/// Renders the settings of a policy that the table does not show.
fn render_details(row: &ChannelRow, painter: Painter) -> String {
    let ChannelRow { policy, outcomes, floor, .. } = row;
    let mut lines = Vec::new();
    let now = crate::runtime::startup::open::wall_clock();
    lines.extend(
        policy.pause.as_ref().and_then(|pause| pause.reason.as_ref()).map(|reason| format!("paused: {reason}")),
    );
    lines.extend(
        policy.offers.iter().rev().map(|offer| format!("{}: {}", offer.version, rollout_text(policy, offer, now))),
    );
    lines.extend(policy.plan.as_ref().map(|plan| format!("plan for every release: {plan}")));
    lines.extend(policy.rollback_target(now).map(|version| format!("last known good release: {version}")));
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
    if lines.is_empty() {
        return String::new();
    }
    let title = painter.paint(Style::Bold, &format!("{}:{}", row.product, row.channel));
    format!("\n{title}\n{}", indented(&lines))
}

fn comma_list(all: impl IntoIterator<Item = impl ToString>) -> String {
    all.into_iter().map(|one| one.to_string()).collect::<Vec<_>>().join(", ")
}

/// Indents the lines and makes them safe for a terminal.
fn indented(lines: &[String]) -> String {
    lines.iter().fold(String::new(), |text, line| text + "  " + &printable(line) + "\n")
}
