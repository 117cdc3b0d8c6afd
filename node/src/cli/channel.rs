//! `updraft channel`, `assign` and `unassign`: show and change the signed policy of channels. Changes are made at the
//! seed, whether it is running or not.

use std::fmt;

use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use semver::Version;
use updraft_api::channels::{ChannelChangeView, ChannelRequest, ChannelsView};
use updraft_api::fleet::parse_variant;
use updraft_api::messages::ApiRequest;
use updraft_daemon::legacy;
use updraft_daemon::runtime::startup::open::wall_clock;
use updraft_engine::publish::policy::{ChannelChange, ChannelSettings, SettingUpdate};
use updraft_protocol::names::{Channel, Product, parse_version};
use updraft_protocol::rollout::{AdvanceMode, InvalidRollingGroup, MachineSelector, RollingGroup, RolloutSchedule};
use updraft_protocol::units::parse_duration;

use self::render::{change_lines, render, render_change, stranded};
use super::{CommandError, ExitCode, GlobalArgs, Output, api};

mod render;
pub(super) mod wait;

/// A `PRODUCT[:CHANNEL]` argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChannelSpec {
    pub(super) product: Product,
    pub(super) channel: Option<Channel>,
}

pub(super) fn parse_spec(text: &str) -> Result<ChannelSpec, String> {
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
    /// Follow the rollout of a release, and exit with its result: 0 it runs, 7 it failed, 6 paused or replaced, 1 timeout
    Wait(wait::WaitArgs),
    /// Change a channel: release, staged rollout, rolling update, automatic halt, downgrades
    Set(Box<SetArgs>),
    /// Promote a release to another channel, such as from beta to stable, or approve one that waits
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
        /// Do not ask before a rollback to a release that is not known to work
        #[arg(long, short)]
        yes: bool,
    },
    /// Pause (freeze) a channel: no machine installs from it, and the clock of its rollout stops
    Pause {
        #[command(flatten)]
        changing: ChannelArgs,
        /// The reason for the pause, which every machine shows
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// End the pause of a channel, or the halt of a release, whose failures so far then no longer count
    Resume {
        #[command(flatten)]
        changing: ChannelArgs,
        /// End the halt of this release [default: end the pause, or else the halt of the newest release]
        #[arg(value_name = "VERSION", value_parser = parse_version)]
        version: Option<Version>,
    },
    /// Open the next stage of a rollout now, without waiting for a success or the soak time
    Advance {
        #[command(flatten)]
        changing: ChannelArgs,
        /// The release [default: the newest that the channel offers]
        #[arg(value_name = "VERSION", value_parser = parse_version)]
        version: Option<Version>,
    },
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
    /// The release to offer. With --rollout, also an older release that the channel still offers
    #[arg(long, value_name = "V", value_parser = parse_version)]
    release: Option<Version>,
    /// Staged rollout: 10@now,50@+1d,100@+3d for percentages of the fleet (or times such as 2026-12-01T08:00:00Z), or
    /// ring=lab@now for canary machines with a label, also with `and` and `except`. A stage opens once the one before has
    /// succeeded, and the time between the two has passed since
    #[arg(long, value_name = "STAGES")]
    rollout: Option<RolloutSchedule>,
    /// Default staged rollout for later releases that are published without --rollout; its times are relative
    #[arg(long, value_name = "STAGES|none", value_parser = |text: &str| parse_setting(text, "none", str::parse::<RolloutSchedule>))]
    plan: Option<SettingUpdate<RolloutSchedule>>,
    /// Open each stage after a success and the soak time of the stage before, or by the clock alone [default: results]
    #[arg(long, value_name = "results|clock", value_parser = parse_variant::<AdvanceMode>)]
    advance: Option<AdvanceMode>,
    /// Allow machines to downgrade to this release; `none` forbids downgrades again
    #[arg(long, value_name = "V|none", value_parser = |text: &str| parse_setting(text, "none", parse_version))]
    allow_downgrade: Option<SettingUpdate<Version>>,
    /// Security floor: the lowest version that may be installed; needs the targets key
    #[arg(long, value_name = "V", value_parser = parse_version)]
    floor: Option<Version>,
    /// Halt the rollout automatically if this percentage of machines reports a failure [default of new channels: 20]
    #[arg(long, value_name = "PERCENT|none", value_parser = |text: &str| parse_setting(text, "none", parse_percent))]
    halt_threshold: Option<SettingUpdate<u8>>,
    /// Halt only if N machines have reported, or all that the open stages reach [default: 5]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    halt_min_reports: Option<u32>,
    /// Count a machine as failed if it began to install and sends no report for this long
    #[arg(long, value_name = "DURATION|none", value_parser = |text: &str| parse_setting(text, "none", parse_duration))]
    halt_silence: Option<SettingUpdate<u64>>,
    /// Maximum age of the metadata with which machines install; `default` is 24h during a rollout
    #[arg(long, value_name = "DURATION|default", value_parser = |text: &str| parse_setting(text, "default", parse_duration))]
    max_head_age: Option<SettingUpdate<u64>>,
    /// Rolling update: at most N machines with this label install at once (max unavailable), across all products, such
    /// as group=web:1; `none` removes the limit
    #[arg(long = "max-unavailable", visible_alias = "turns", value_name = "KEY=VALUE:N|none", value_parser = parse_groups)]
    turns: Option<UpdateGroups>,
    /// Let each published release wait for `channel promote`. The ticket that published it cannot promote it
    #[arg(long, value_name = "on|off", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    approval: Option<bool>,
}

#[derive(Debug, Args)]
pub(crate) struct AssignArgs {
    #[command(flatten)]
    changing: ChannelArgs,
    /// Deploy the product to the machines with this label, such as site=berlin, 'site=berlin and type=kiosk' or
    /// 'all except site=paris'; repeatable
    #[arg(long, value_name = "SELECTOR", required_unless_present = "all")]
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
    /// Stop and uninstall the product on the machines of this selector, as given to `assign --to`; repeatable
    #[arg(long, value_name = "SELECTOR", required_unless_present = "all")]
    from: Vec<MachineSelector>,
    /// Undo `assign --all`
    #[arg(long)]
    all: bool,
    /// Do not ask first
    #[arg(long, short)]
    yes: bool,
}

/// Parses a value, or the `keyword` that unsets the setting.
fn parse_setting<T, E: fmt::Display>(
    text: &str,
    keyword: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<SettingUpdate<T>, String> {
    if text == keyword {
        Ok(SettingUpdate::Off)
    } else {
        parse(text).map(SettingUpdate::To).map_err(|error| error.to_string())
    }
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
    fn request(&self, change: ChannelChange, dry_run: bool) -> ApiRequest {
        let product = self.target.product.clone();
        let channel = self.target.channel.clone();
        let channel = channel.unwrap_or_else(Channel::stable);
        ApiRequest::ChangeChannel(Box::new(ChannelRequest { product, channel, change, dry_run }))
    }

    /// Submits the change to the seed and prints the result.
    fn submit(
        &self,
        change: ChannelChange,
        global: &GlobalArgs,
        output: &mut Output,
    ) -> Result<ExitCode, CommandError> {
        let request = self.request(change, self.dry_run);
        let response = api::call_seed_or_start::<ChannelChangeView>(global, request, output)?;
        output.print(&response.view, render_change)?;
        output.warn_all(&stranded(&response.view));
        output.warn_all(&response.view.warnings);
        if !response.view.dry_run {
            response.note_if_offline(output);
        }
        Ok(ExitCode::Ok)
    }

    /// On a terminal, first shows a change that needs confirmation, and asks. Scripts are not asked.
    fn confirm_and_submit(
        &self,
        change: ChannelChange,
        yes: bool,
        global: &GlobalArgs,
        output: &mut Output,
    ) -> Result<ExitCode, CommandError> {
        if output.can_prompt() && !yes && !self.dry_run {
            let request = self.request(change.clone(), true);
            let preview: ChannelChangeView = api::call_seed_or_start(global, request, output)?.view;
            if preview.needs_confirmation {
                output.note_lines(change_lines(&preview).trim_end());
                output.warn_all(&stranded(&preview));
                output.warn_all(&preview.warnings);
                if !output
                    .confirm(false, &format!("Change {}:{}?", preview.channel.product, preview.channel.channel))?
                {
                    output.note("nothing was changed");
                    return Ok(ExitCode::NothingToDo);
                }
            }
        }
        self.submit(change, global, output)
    }
}

/// Shows or changes channels.
pub(crate) fn run(command: ChannelCommand, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let (common, change) = match command {
        ChannelCommand::Show { target } => return show(target, global, output),
        ChannelCommand::Wait(args) => {
            return wait::follow(&args, &mut wait::seed_api(global), output);
        }
        ChannelCommand::Set(args) => {
            let settings = ChannelSettings {
                release: args.release,
                rollout: args.rollout,
                plan: args.plan,
                advance: args.advance,
                allow_downgrade: args.allow_downgrade,
                floor: args.floor,
                halt_percent: args.halt_threshold,
                halt_min_reports: args.halt_min_reports,
                halt_silence_s: args.halt_silence,
                max_head_age_s: args.max_head_age,
                turns: args.turns,
                approval: args.approval,
            };
            (args.changing, ChannelChange::Set(settings))
        }
        ChannelCommand::Promote { product, version, to, rollout, dry_run } => {
            let target = ChannelSpec { product, channel: Some(to) };
            let settings = ChannelSettings { release: Some(version), rollout, ..ChannelSettings::default() };
            (ChannelArgs { target, dry_run }, ChannelChange::Set(settings))
        }
        ChannelCommand::Back { changing, to, yes } => {
            return changing.confirm_and_submit(ChannelChange::Rollback { to }, yes, global, output);
        }
        ChannelCommand::Pause { changing: common, reason } => (common, ChannelChange::Pause { reason }),
        ChannelCommand::Resume { changing: common, version } => (common, ChannelChange::Resume { version }),
        ChannelCommand::Advance { changing: common, version } => (common, ChannelChange::Advance { version }),
        ChannelCommand::Yank { changing: common, version, undo } => (common, ChannelChange::Yank { version, undo }),
    };
    common.submit(change, global, output)
}

/// Assigns a product to machines, which then install it.
pub(crate) fn assign(args: AssignArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let to = args.to.into_iter().chain(args.all.then(MachineSelector::all)).collect();
    let change = ChannelChange::Assign { to, instead_of: args.instead_of.into_iter().collect() };
    args.changing.submit(change, global, output)
}

/// Unassigns a product from machines, which then uninstall it.
pub(crate) fn unassign(args: UnassignArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let from = args.from.into_iter().chain(args.all.then(MachineSelector::all)).collect();
    args.changing.confirm_and_submit(ChannelChange::Unassign { from }, args.yes, global, output)
}

fn show(target: Option<ChannelSpec>, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let (product, channel) = target.map_or((None, None), |target| (Some(target.product), target.channel));
    let request = ApiRequest::Channels { product, channel };
    let mut view: ChannelsView = api::call_seed_or_start(global, request, output)?.view;
    legacy::complete_channels(&mut view, wall_clock());
    output.print(&view, render)?;
    if view.channels.is_empty() {
        output.note("there are no channels yet; publishing a release makes one");
    }
    Ok(ExitCode::Ok)
}
