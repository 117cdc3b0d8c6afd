//! The policies of channels: shown at every node, changed at a seed.

use std::time::Duration;

use semver::Version;
use tokio::time::timeout;
use updraft_api::channels::{ChannelChangeView, ChannelRequest, ChannelRow, ChannelsView};
use updraft_api::messages::{ApiResponse, ErrorBody};
use updraft_api::views::Schema;
use updraft_config::NodeRole;
use updraft_engine::fleet::rollout_summary::RolloutSummary;
use updraft_engine::fleet::tally::InstallTally;
use updraft_engine::io::{EventKind, LeaseStatus, NodeEvent, OperatorCommand};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::policy::{self, ChangeOutcome, ChannelChange, approval};
use updraft_platform::tasks::{blocking, spawn};
use updraft_protocol::legacy::ReleasePointer;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::Label;
use updraft_protocol::rollout::ChannelPolicy;
use updraft_protocol::time::UtcTime;
use updraft_publisher::keys::KeyStore;

use super::signing::SignedChange;
use crate::legacy::UNBRAKED_MACHINES;
use crate::runtime::Runtime;
use crate::runtime::api::calls::{CallHandler, CallResult, failure, refusal_error, unverified};
use crate::runtime::startup::open::wall_clock;

/// Time for which `channel pause` waits for the signed pause, while the brake is in effect already.
const PAUSE_SIGNING_TIMEOUT: Duration = Duration::from_secs(3);

fn row(
    (product, channel): (&Product, &Channel),
    policy: ChannelPolicy,
    floor: Option<Version>,
    outcomes: Option<InstallTally>,
    now: UtcTime,
) -> ChannelRow {
    let rollout_percent = policy.offers.last().map_or(100, |offer| policy.percent_at(offer, now));
    let pointer = ReleasePointer::for_api(&policy, now);
    let product = product.clone();
    let channel = channel.clone();
    ChannelRow { product, channel, pointer, policy, rollout_percent, floor, outcomes, progress: None }
}

/// Computes the channel's next policy, without signing it. `ticket` is that of a request from the network.
fn plan(
    request: &ChannelRequest,
    ticket: Option<&Label>,
    view: &CatalogView,
    keys: &KeyStore,
    now: UtcTime,
) -> Result<ChangeOutcome, ErrorBody> {
    let product = &request.product;
    let channel = &request.channel;
    if let Some((policy, ticket)) = view.channels.get(&(product.clone(), channel.clone())).zip(ticket) {
        approval::check_ticket(policy, &request.change, ticket).map_err(|cause| refusal_error(&cause))?;
    }
    let changed = policy::apply(view, product, channel, &request.change, now).map_err(|cause| refusal_error(&cause))?;
    match &changed.floor {
        Some(floor) if !updraft_publisher::policy::can_raise_floors(view, keys, now) => {
            let text = format!("the security floor of {product} is signed by the targets key, which is not here");
            Err(failure(text).with_hint(format!(
                "nothing was signed; make a file for its holders: `updraft targets draft --security-floor {product}={floor} --output FILE`"
            )))
        }
        _ => Ok(changed),
    }
}

fn changed_view(
    request: &ChannelRequest,
    changed: ChangeOutcome,
    view: &CatalogView,
    timestamp_version: Option<u64>,
) -> ChannelChangeView {
    let floor = changed.floor.or_else(|| view.floors.get(&request.product).cloned());
    let now = wall_clock();
    let mut channel = row((&request.product, &request.channel), changed.policy, floor, None, now);
    if matches!(request.change, ChannelChange::Resume { .. }) {
        channel.pointer.resumed_at.get_or_insert(now);
    }
    let warnings = changed.warnings;
    let dry_run = timestamp_version.is_none();
    let needs_confirmation = changed.needs_confirmation;
    ChannelChangeView {
        schema: Schema,
        channel,
        changes: changed.changes,
        warnings,
        affected: None,
        needs_confirmation,
        dry_run,
        timestamp_version,
    }
}

/// Signs the next metadata set, with the requested change to a channel's policy.
pub(crate) fn sign(
    request: &ChannelRequest,
    ticket: Option<&Label>,
    view: &CatalogView,
    keys: &KeyStore,
    now: UtcTime,
) -> Result<SignedChange<ChannelChangeView>, ErrorBody> {
    let product = &request.product;
    let channel = &request.channel;
    let changed = plan(request, ticket, view, keys, now)?;
    let signed = updraft_publisher::policy::sign(&changed, product, channel, view, keys, now).map_err(failure)?;
    let halted = match &request.change {
        ChannelChange::Progress(progress) => progress.halted().last(),
        _ => None,
    };
    let kind = if halted.is_some() { EventKind::ChannelHalted } else { EventKind::ChannelChanged };
    let version = halted.or(changed.policy.newest_version()).cloned();
    let text = format!("{product}:{channel}: {}", changed.changes.join("; "));
    let event = NodeEvent { kind, product: Some(product.clone()), version, peer: None, text };
    let response = changed_view(request, changed, view, signed.version());
    Ok(SignedChange { signed, event: Some(event), response })
}

impl CallHandler {
    /// Changes the policy of a channel, or only reports the effect in a dry run.
    pub(crate) async fn change_channel(&self, request: ChannelRequest) -> CallResult {
        let mut unsigned = None;
        if matches!(request.change, ChannelChange::Rollback { .. }) {
            // The target depends on results that may have arrived since the seed last signed any.
            let followed = (request.product.clone(), request.channel.clone());
            let querying = self.event_loop.query(move |runtime| {
                runtime.engine.count_machines(runtime.now());
                runtime.engine.rollout_progress(&followed, runtime.now())
            });
            unsigned = querying.await?;
            if let Some(progress) = unsigned.take_if(|_| !request.dry_run) {
                let product = request.product.clone();
                let channel = request.channel.clone();
                // If the seed cannot sign, the rollback itself says why.
                let _ = self.event_loop.sign_progress(product, channel, Box::new(progress)).await;
            }
        }
        let followed = (request.product.clone(), request.channel.clone());
        let change = request.change.clone();
        let querying = self.event_loop.query(move |runtime| {
            let (affected, mut warnings) = runtime.engine.preview_change(&followed, &change, runtime.now());
            warnings.extend(runtime.offline_warning());
            Ok::<_, ErrorBody>((runtime.own_catalog()?.clone(), affected, warnings))
        });
        let (view, affected, mut warnings) = querying.await??;
        if matches!(request.change, ChannelChange::Assign { .. }) {
            let followed = (request.product.clone(), request.channel.clone());
            let view = view.clone();
            let store = self.event_loop.storage.store.clone();
            let inspecting = blocking(move || {
                let version = view.channels.get(&followed)?.newest_version()?;
                Some(updraft_publisher::assignment_warnings(&followed.0, version, &view, &store))
            });
            warnings.extend(inspecting.await.unwrap_or_default());
        }
        let ticket = self.event_loop.actor.ticket.clone();
        let mut changed = if request.dry_run {
            let keys = self.event_loop.storage.keys.clone();
            let mut view = CatalogView::clone(&view);
            view.channels.extend(
                unsigned.map(|progress| ((request.product.clone(), request.channel.clone()), progress.next.into())),
            );
            let planning = blocking(move || {
                plan(&request, ticket.as_ref(), &view, &keys, wall_clock())
                    .map(|changed| changed_view(&request, changed, &view, None))
            });
            planning.await?
        } else if let Some(changed) = self.change_brake(&request).await? {
            changed
        } else {
            self.event_loop
                .sign(Some(&self.reply), move |view, keys, now| sign(&request, ticket.as_ref(), view, keys, now))
                .await?
        };
        changed.affected = affected;
        changed.warnings.extend(warnings);
        Ok(ApiResponse::ChannelChange(Box::new(changed)))
    }

    /// Pauses or resumes by a brake, so that neither waits for a bucket. Returns `None` if the request must be signed
    /// like any other.
    async fn change_brake(&self, request: &ChannelRequest) -> Result<Option<ChannelChangeView>, ErrorBody> {
        let is_pause = matches!(request.change, ChannelChange::Pause { .. });
        let request = request.clone();
        let copy = request.clone();
        let braking = self.event_loop.run(move |runtime| Box::pin(runtime.change_brake(copy)));
        let Some(mut braked) = braking.await?? else { return Ok(None) };
        if !is_pause {
            if self.event_loop.signing.try_lock().is_err() {
                let warning =
                    "a signature waits for the bucket; if that is the pause, resume again when the bucket is back";
                braked.warnings.push(warning.to_owned());
            }
            return Ok(Some(braked));
        }
        if self.event_loop.lease.as_ref().is_some_and(|lease| lease.status() == LeaseStatus::Held) {
            // A task of its own, because a signature that the bucket may have must not be abandoned.
            let event_loop = self.event_loop.clone();
            let signing = spawn(async move {
                event_loop.sign(None, move |view, keys, now| sign(&request, None, view, keys, now)).await
            });
            if let Ok(Ok(Ok(signed))) = timeout(PAUSE_SIGNING_TIMEOUT, signing).await {
                return Ok(Some(signed));
            }
        }
        braked.warnings.push(format!("the pause is not signed yet; the seed does that when it can write to its bucket. Until then, {UNBRAKED_MACHINES} and those that read only a web seed go on"));
        Ok(Some(braked))
    }
}

impl Runtime {
    /// Applies a request to the brake of its channel. Returns the effect, or `None` if the brake is not enough.
    async fn change_brake(&mut self, request: ChannelRequest) -> Result<Option<ChannelChangeView>, ErrorBody> {
        let followed = (request.product.clone(), request.channel.clone());
        let view = self.own_catalog()?.clone();
        if !self.is_online {
            return Ok(None);
        }
        let Some(signed) = view.channels.get(&followed) else { return Ok(None) };
        let brake = self.engine.brake(&followed);
        let changed = match &request.change {
            _ if signed.pause.is_some() => return Ok(None),
            ChannelChange::Pause { .. } if self.event_loop.lease.is_some() && self.members_key().is_ok() => {
                let changed = policy::apply(&view, &followed.0, &followed.1, &request.change, wall_clock());
                changed.map_err(|cause| refusal_error(&cause))?
            }
            ChannelChange::Resume { version: None } if brake.is_some_and(|brake| brake.pause.is_some()) => {
                let policy = ChannelPolicy::clone(signed);
                let changes = vec!["resumed".to_owned()];
                ChangeOutcome { policy, floor: None, changes, warnings: Vec::new(), needs_confirmation: false }
            }
            ChannelChange::Resume { version }
                if brake
                    .is_some_and(|brake| version.as_ref().is_none_or(|version| brake.halted.contains_key(version))) =>
            {
                let body = failure("the halt is not signed yet, and only a signature can forgive its failures");
                return Err(body.with_hint("run the same command again when the seed reaches its bucket"));
            }
            _ => return Ok(None),
        };
        let (product, channel) = followed;
        let pause = changed.policy.pause.clone();
        self.handle_command(OperatorCommand::BrakePause { product, channel, pause }).await?;
        if self.event_loop.lease.as_ref().is_some_and(|lease| lease.status() != LeaseStatus::Held) {
            let text =
                format!("{}:{}: {}, without the bucket", request.product, request.channel, changed.changes.join("; "));
            let kind = EventKind::ChannelChanged;
            let product = Some(request.product.clone());
            self.emit(NodeEvent { kind, product, version: None, peer: None, text }).await;
        }
        Ok(Some(ChannelChangeView { dry_run: false, ..changed_view(&request, changed, &view, None) }))
    }

    /// Lists the channels, filtered by `product` and `channel` where given.
    pub(crate) fn channels(&mut self, product: Option<&Product>, channel: Option<&Channel>) -> CallResult {
        let now = self.now();
        self.engine.count_machines(now);
        let view = self.engine.braked_catalog().ok_or_else(unverified)?;
        let is_wanted = |(of, name): &(Product, Channel)| {
            product.is_none_or(|product| of == product) && channel.is_none_or(|channel| name == channel)
        };
        // Only a seed receives reports.
        let newest = |key: &_| self.engine.fleet_counters().results(key, now.wall).last();
        let totals = |key: &_| newest(key).map(|results| results.tally.totals(results.open())).unwrap_or_default();
        let is_seed = self.config.role == NodeRole::Seed;
        let outcomes = |key: &_| is_seed.then(|| totals(key));
        let wanted = view.channels.iter().filter(|(key, _)| is_wanted(key));
        let channels = wanted.map(|(key, policy)| {
            let floor = view.floors.get(&key.0).cloned();
            let progress =
                RolloutSummary::new(policy, self.engine.fleet_counters().channels.get(key), is_seed, now.wall);
            let row = row((&key.0, &key.1), ChannelPolicy::clone(policy), floor, outcomes(key), now.wall);
            ChannelRow { progress: Some(progress), ..row }
        });
        let channels: Vec<ChannelRow> = channels.collect();
        if let Some(product) = product
            && channels.is_empty()
        {
            let name = channel.map(|channel| format!(":{channel}")).unwrap_or_default();
            let body = failure(format!("no channel {product}{name} is known here"));
            return Err(body.with_hint("`updraft channel show` lists every channel"));
        }
        Ok(ApiResponse::Channels(ChannelsView { schema: Schema, channels }))
    }
}
