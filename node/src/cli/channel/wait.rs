//! `updraft channel wait` and `publish --wait`: follow a rollout, and exit with its result.
//!
//! The command only polls `channels` and `fleet`. So the seed keeps no state for it, and may restart meanwhile.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use clap::Args;
use semver::Version;
use serde::Serialize;
use serde_json::Value;
use updraft_api::channels::{ChannelRow, ChannelsView};
use updraft_api::client::{ApiClient, decode};
use updraft_api::fleet::{
    FleetNode, FleetOrder, FleetProduct, FleetRequest, FleetView, GateName, MAX_LISTED_NODES, MachineState,
};
use updraft_api::messages::{ApiRequest, PublishRequest};
use updraft_api::views::Schema;
use updraft_engine::fleet::rollout_summary::{OfferSummary, StageState};
use updraft_protocol::names::{Channel, Product, parse_version};
use updraft_protocol::units::parse_duration;

use super::{ChannelSpec, parse_percent, parse_spec};
use crate::cli::output::printable;
use crate::cli::{CommandError, ExitCode, GlobalArgs, Output, fleet};

pub(in crate::cli) const DEFAULT_TIMEOUT: &str = "30m";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time for a first machine to report that it follows the channel, which may be new.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of machines in the report of a failure.
const MAX_REPORTED_MACHINES: usize = 5;

/// Sends one request to the seed, and returns its response.
pub(in crate::cli) type SeedApi<'a> = dyn FnMut(ApiRequest) -> Result<Value, CommandError> + 'a;

#[derive(Debug, Clone, Args)]
pub(crate) struct WaitArgs {
    /// The product and channel [default channel: stable]
    #[arg(value_name = "PRODUCT[:CHANNEL]", value_parser = parse_spec)]
    target: ChannelSpec,
    /// The release
    #[arg(value_name = "VERSION", value_parser = parse_version)]
    version: Version,
    /// Count only machines with this label, such as ring=lab
    #[arg(long, value_name = "KEY[=VALUE]")]
    label: Option<String>,
    /// Succeed once this percentage of the machines that the rollout has reached runs the release
    #[arg(long, value_name = "PERCENT", default_value_t = 100, value_parser = parse_percent)]
    percent: u8,
    /// Give up after this long
    #[arg(long = "timeout", value_name = "TIME", default_value = DEFAULT_TIMEOUT, value_parser = parse_duration)]
    timeout_s: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum WaitResult {
    Succeeded,
    Failed,
    Paused,
    /// The release was yanked, or the channel offers a newer one.
    Replaced,
    NoMachines,
    TimedOut,
}

/// The machines that the open stages have reached, and the number of those that they have not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
struct RolloutCounts {
    reached: u64,
    succeeded: u64,
    failed: u64,
    later: u64,
}

/// The output of the command.
#[derive(Debug, Serialize)]
struct WaitView {
    schema: Schema,
    product: Product,
    channel: Channel,
    version: Version,
    result: WaitResult,
    #[serde(flatten)]
    counts: RolloutCounts,
    /// The state of the rollout, as a sentence.
    text: String,
    /// Some of the machines that have failed or, after a timeout, that are not done.
    machines: Vec<FleetNode>,
}

/// The API of the seed of `--join`, or of the local node.
pub(in crate::cli) fn seed_api(global: &GlobalArgs) -> impl FnMut(ApiRequest) -> Result<Value, CommandError> {
    move |request| match &global.seed {
        Some(seed) => Ok(seed.call(&request)?),
        None => Ok(ApiClient::connect(&global.data_dir()?)?.send(&request)?.finish()?),
    }
}

impl RolloutCounts {
    fn of_stages(offer: &OfferSummary) -> Self {
        let mut all = Self::default();
        for (state, counts) in offer.stages.iter().filter_map(|stage| Some((stage.state, stage.counts?))) {
            if state == StageState::Closed {
                all.later += counts.machines;
            } else {
                all.reached += counts.machines;
                all.succeeded += counts.succeeded;
                all.failed += counts.failed;
            }
        }
        all
    }

    fn add(&mut self, machine: &FleetProduct, version: &Version) {
        if has_failed(machine, version) {
            self.failed += 1;
        } else if machine.runs.as_ref() == Some(version) && machine.now.state != MachineState::Installing {
            self.succeeded += 1;
        } else if machine.now.state == MachineState::Gone || machine.now.gate == Some(GateName::Hold) {
            return;
        } else if machine.now.gate == Some(GateName::Rollout) {
            self.later += 1;
            return;
        }
        self.reached += 1;
    }
}

/// Whether `version` has failed on a machine. Its state alone may still be about the release before.
fn has_failed(machine: &FleetProduct, version: &Version) -> bool {
    let is_unhealthy = machine.runs.as_ref() == Some(version) && machine.unhealthy.is_some();
    is_unhealthy || machine.results.iter().any(|result| result.version == *version && result.has_failed)
}

fn offer_of<'a>(row: &'a ChannelRow, version: &Version) -> Option<&'a OfferSummary> {
    row.progress.as_ref()?.offers.iter().find(|offer| offer.version == *version)
}

/// Decides whether the wait for `version` is over, whatever the time.
fn verdict(row: &ChannelRow, version: &Version, counts: RolloutCounts, percent: u8) -> Option<WaitResult> {
    let policy = &row.policy;
    let RolloutCounts { reached, succeeded, failed, .. } = counts;
    let is_enough = |machines: u64| machines.saturating_mul(100) >= reached.saturating_mul(percent.into());
    // A stage without soak time opens right after the success. The result must not depend on the moment of the poll.
    let next =
        offer_of(row, version).and_then(|offer| offer.stages.iter().find(|stage| stage.state == StageState::Closed));
    let is_widening = next.is_some_and(|stage| stage.delay_s == 0 && stage.opens_at.is_none());
    // Each release has its own rollout, which goes on as long as a newer one leaves it machines.
    let takes_all =
        |offer: &OfferSummary| reached == 0 || offer.stages.iter().all(|stage| stage.state != StageState::Closed);
    let mut newer = row.progress.iter().flat_map(|progress| &progress.offers).filter(|offer| offer.version > *version);
    let is_superseded = newer
        .any(|offer| !policy.is_halted(&offer.version) && !policy.yanked.contains(&offer.version) && takes_all(offer));
    if policy.is_halted(version) || !is_enough(reached.saturating_sub(failed)) {
        Some(WaitResult::Failed)
    } else if policy.yanked.contains(version) {
        Some(WaitResult::Replaced)
    } else if succeeded > 0 && is_enough(succeeded) && !is_widening {
        Some(WaitResult::Succeeded)
    } else if is_superseded || policy.past.contains_key(version) {
        Some(WaitResult::Replaced)
    } else {
        // The approval may come together with the end of a pause.
        (policy.pause.is_some() && !policy.awaits_approval(version)).then_some(WaitResult::Paused)
    }
}

impl WaitArgs {
    /// The wait for all machines that a publication reaches.
    pub(in crate::cli) fn after(request: &PublishRequest, timeout_s: u64) -> Self {
        let target = ChannelSpec { product: request.product.clone(), channel: Some(request.channel.clone()) };
        Self { target, version: request.version.clone(), label: None, percent: 100, timeout_s }
    }

    fn channel(&self) -> Channel {
        self.target.channel.clone().unwrap_or_else(Channel::stable)
    }

    /// Requests the machines that follow the channel and have the label.
    fn machines(&self, seed: &mut SeedApi<'_>, request: FleetRequest) -> Result<FleetView, CommandError> {
        let product = Some(self.target.product.clone());
        let channel = Some(self.channel());
        Ok(decode(seed(ApiRequest::Fleet(FleetRequest { product, channel, label: self.label.clone(), ..request }))?)?)
    }

    /// Counts the machines one by one, because the seed's counters know no labels.
    fn count_labelled(&self, seed: &mut SeedApi<'_>) -> Result<RolloutCounts, CommandError> {
        let mut counts = RolloutCounts::default();
        let mut offset = 0_u32;
        loop {
            let request =
                FleetRequest { limit: MAX_LISTED_NODES, offset, sort: FleetOrder::Name, ..FleetRequest::default() };
            let page = self.machines(seed, request)?;
            page.nodes.iter().flat_map(|node| &node.products).for_each(|machine| counts.add(machine, &self.version));
            offset = offset.saturating_add(page.nodes.len().try_into().unwrap_or(u32::MAX));
            if page.nodes.is_empty() || u64::from(offset) >= page.nodes_matching.min(u32::MAX.into()) {
                return Ok(counts);
            }
        }
    }

    /// Polls the seed once. The result is `TimedOut` while the rollout goes on.
    fn poll(&self, seed: &mut SeedApi<'_>, waited: Duration) -> Result<WaitView, CommandError> {
        let product = self.target.product.clone();
        let channel = self.channel();
        let version = self.version.clone();
        let request = ApiRequest::Channels { product: Some(product.clone()), channel: Some(channel.clone()) };
        let rows = decode::<ChannelsView>(seed(request)?)?.channels;
        let Some(row) = rows.iter().find(|row| row.outcomes.is_some() && row.progress.is_some()) else {
            return Err(CommandError::error("this node does not know the results of the rollout")
                .with_hint("ask the seed; if it was just updated, restart it"));
        };
        let offer = offer_of(row, &version);
        let is_waiting = row.policy.awaits_approval(&version);
        let counts = match offer {
            Some(offer) if self.label.is_none() => RolloutCounts::of_stages(offer),
            None if is_waiting => RolloutCounts::default(),
            _ => self.count_labelled(seed)?,
        };
        let mut result = verdict(row, &version, counts, self.percent);
        let text = match (offer, &row.policy.pause) {
            (_, Some(pause)) if result == Some(WaitResult::Paused) => {
                pause.reason.clone().unwrap_or_else(|| "no reason was given".to_owned())
            }
            (Some(offer), _) => offer.text.clone(),
            (None, _) if is_waiting => {
                format!("waits for approval: updraft channel promote {product} {version} --to {channel}")
            }
            (None, _) if result.is_some() => "not offered any more".to_owned(),
            (None, _) => {
                return Err(CommandError::error(format!("{product}:{channel} does not offer {version}"))
                    .with_hint(format!("`updraft channel show {product}` lists the offers")));
            }
        };
        let is_empty =
            result.is_none() && !is_waiting && counts == RolloutCounts::default() && waited >= FOLLOWER_TIMEOUT;
        if is_empty && self.machines(seed, FleetRequest::default())?.nodes_matching == 0 {
            result = Some(WaitResult::NoMachines);
        }
        let result = result.unwrap_or(WaitResult::TimedOut);
        Ok(WaitView { schema: Schema, product, channel, version, result, counts, text, machines: Vec::new() })
    }
}

/// Follows a rollout until it has a result, and prints a line whenever its state changes.
pub(in crate::cli) fn follow(
    args: &WaitArgs,
    seed: &mut SeedApi<'_>,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    let began = Instant::now();
    let mut shown = String::new();
    let mut view = loop {
        let is_late = began.elapsed().as_secs() >= args.timeout_s;
        let line = match args.poll(seed, began.elapsed()) {
            Ok(view) if view.result != WaitResult::TimedOut || is_late => break view,
            Ok(view) => progress_text(&view),
            // A seed that has responded before is probably restarting.
            Err(error) if error.exit_code() == ExitCode::NodeUnreachable && !shown.is_empty() && !is_late => {
                format!("{error}; trying again")
            }
            Err(error) => return Err(error),
        };
        if line != shown {
            output.note(&line);
            shown = line;
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    if matches!(view.result, WaitResult::Failed | WaitResult::TimedOut) {
        // The most urgent states come first.
        match args.machines(seed, FleetRequest { limit: MAX_LISTED_NODES, outdated: true, ..FleetRequest::default() }) {
            Ok(fleet) => view.machines = fleet.nodes,
            Err(error) => output.warn(&format!("the machines cannot be listed: {error}")),
        }
        let is_culprit = |products: &[FleetProduct]| products.iter().any(|machine| has_failed(machine, &args.version));
        if view.result == WaitResult::Failed && view.machines.iter().any(|node| is_culprit(&node.products)) {
            view.machines.retain(|node| is_culprit(&node.products));
        }
        view.machines.truncate(MAX_REPORTED_MACHINES);
    }
    output.print(&view, |view, _| render(view))?;
    Ok(match view.result {
        WaitResult::Succeeded => ExitCode::Ok,
        WaitResult::Failed => ExitCode::RolledBack,
        WaitResult::Paused | WaitResult::Replaced => ExitCode::BlockedByPolicy,
        WaitResult::NoMachines | WaitResult::TimedOut => ExitCode::Error,
    })
}

fn progress_text(view: &WaitView) -> String {
    let WaitView { product, version, text, .. } = view;
    let RolloutCounts { reached, succeeded, failed, later } = view.counts;
    format!("{product} {version}: {succeeded} of {reached} run it, {failed} failed, {later} later ({text})")
}

fn render(view: &WaitView) -> String {
    let result = match view.result {
        WaitResult::Succeeded => "the release runs",
        WaitResult::Failed => "the release has failed",
        WaitResult::Paused => "the channel is paused",
        WaitResult::Replaced => "the release was yanked or replaced",
        WaitResult::NoMachines => "no such machine follows the channel",
        WaitResult::TimedOut => "the time is over",
    };
    let mut text = format!("{}\n{result}\n", progress_text(view));
    for node in &view.machines {
        let name = node.name.as_ref().map_or_else(|| node.peer_id.short(), ToString::to_string);
        for FleetProduct { now, .. } in &node.products {
            let reason = now.reason.as_ref().map(|reason| format!(": {}", printable(reason))).unwrap_or_default();
            let _ = writeln!(text, "  {name}: {}{reason}", now.state);
        }
    }
    text + &fleet::render_outputs(&view.machines)
}

#[cfg(test)]
mod tests;
