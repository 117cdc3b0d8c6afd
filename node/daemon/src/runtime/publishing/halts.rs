//! The progress of rollouts that a seed signs by itself, and warnings about channels that are paused or halted.

use updraft_api::channels::ChannelRequest;
use updraft_api::fleet::PausedRow;
use updraft_api::messages::{ErrorBody, ErrorCode};
use updraft_engine::Engine;
use updraft_engine::io::{Actor, RolloutProgress};
use updraft_engine::publish::policy::ChannelChange;
use updraft_platform::tasks::spawn;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::rollout::ChannelPolicy;

use super::channel;
use crate::runtime::Runtime;
use crate::runtime::event_loop::EventLoop;

impl EventLoop {
    /// Signs the progress of a channel's rollouts, unless the channel has changed since.
    pub(super) async fn sign_progress(
        &self,
        product: Product,
        channel: Channel,
        progress: Box<RolloutProgress>,
    ) -> Result<(), ErrorBody> {
        let request = ChannelRequest { product, channel, change: ChannelChange::Progress(progress), dry_run: false };
        // The results decide, also if an operator's request made the seed look at them.
        match self
            .acting_for(Actor::default())
            .sign(None, move |view, keys, now| channel::sign(&request, None, view, keys, now))
            .await
        {
            Err(body) if body.code != ErrorCode::NothingToDo => Err(body),
            _ => Ok(()),
        }
    }
}

impl Runtime {
    /// Signs the progress of a channel's rollouts in the background. A failure raises an alarm.
    pub(crate) fn sign_progress(&self, product: Product, channel: Channel, progress: Box<RolloutProgress>) {
        let event_loop = self.event_loop.clone();
        spawn(async move {
            let change = format!("{product}:{channel} should change ({})", progress.changes.join("; "));
            if let Err(body) = event_loop.sign_progress(product.clone(), channel, progress).await {
                event_loop.alarm(Some(product), format!("{change} and cannot: {}", body.message)).await;
            }
        });
    }

    /// A warning for each channel that is paused, or whose newest offer is halted.
    pub(crate) fn pause_warnings(&self) -> Vec<String> {
        let channels = self.engine.braked_catalog().into_iter().flat_map(|view| &view.channels);
        let warnings = channels.filter_map(|((product, channel), policy)| {
            let name = format!("{product}:{channel}");
            let Some(pause) = &policy.pause else {
                let reason = newest_halt(policy)?;
                return Some(format!(
                    "{name} is halted: {reason}; publish a fix, or run `updraft channel resume {name}`"
                ));
            };
            let reason = pause.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
            Some(format!("{name} is paused{reason}; no machine updates from it before `updraft channel resume`"))
        });
        warnings.collect()
    }
}

/// The reason for which a channel's newest offer is halted, unless an operator has yanked it since.
fn newest_halt(policy: &ChannelPolicy) -> Option<&String> {
    policy.offers.last().filter(|offer| !policy.yanked.contains(&offer.version))?.halt_reason.as_ref()
}

/// Whether a channel is paused, or its newest offer is halted. Monitoring sees both as a pause.
pub(crate) fn is_stopped(policy: &ChannelPolicy) -> bool {
    policy.pause.is_some() || newest_halt(policy).is_some()
}

/// The channels that are paused, or whose newest offer is halted.
pub(crate) fn paused(engine: &Engine) -> Vec<PausedRow> {
    let channels = engine.braked_catalog().into_iter().flat_map(|view| &view.channels);
    let row = |((product, channel), policy): (&(Product, Channel), &ChannelPolicy)| PausedRow {
        product: product.clone(),
        channel: channel.clone(),
        halted: if policy.pause.is_none() { policy.offers.last().map(|offer| offer.version.clone()) } else { None },
        reason: policy.pause.as_ref().and_then(|pause| pause.reason.as_ref()).or(newest_halt(policy)).cloned(),
    };
    channels.filter(|(_, policy)| is_stopped(policy)).map(|(key, policy)| row((key, policy))).collect()
}
