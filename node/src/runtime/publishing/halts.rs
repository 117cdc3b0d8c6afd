//! The automatic halt that a seed signs after nodes have reported failures, and warnings about paused channels.

use semver::Version;
use updraft_protocol::names::{Channel, Product};

use super::channel;
use crate::common::tasks::spawn;
use crate::control::channels::ChannelRequest;
use crate::control::fleet::PausedRow;
use crate::control::messages::ErrorCode;
use crate::engine::Engine;
use crate::engine::publish::policy::Change;
use crate::runtime::Runtime;

impl Runtime {
    /// Halts the rollout of `version` on a channel, unless the channel is already paused or now points to another
    /// version.
    pub(crate) fn halt(&self, product: Product, channel: Channel, version: Version, reason: String) {
        let event_loop = self.event_loop.clone();
        spawn(async move {
            let change = Change::Halt { version, reason: reason.clone() };
            let request = ChannelRequest { product: product.clone(), channel: channel.clone(), change, dry_run: false };
            let signing = event_loop.sign(None, move |view, keys, now| channel::sign(&request, view, keys, now));
            if let Err(body) = signing.await
                && body.code != ErrorCode::NothingToDo
            {
                let text = format!("{product}:{channel} should be paused ({reason}) and cannot be: {}", body.message);
                event_loop.alarm(Some(product), text).await;
            }
        });
    }

    /// A warning for each paused channel.
    pub(crate) fn pause_warnings(&self) -> Vec<String> {
        let text = |row: PausedRow| {
            let why = row.reason.map(|reason| format!(": {reason}")).unwrap_or_default();
            format!(
                "{}:{} is paused{why}; no machine installs from it before `updraft channel resume`",
                row.product, row.channel
            )
        };
        paused(&self.engine).into_iter().map(text).collect()
    }
}

pub(crate) fn paused(engine: &Engine) -> Vec<PausedRow> {
    let Some(view) = engine.catalog() else { return Vec::new() };
    let paused = view.channels.iter().filter(|(_, policy)| policy.paused);
    paused
        .map(|((product, channel), policy)| PausedRow {
            product: product.clone(),
            channel: channel.clone(),
            reason: policy.pause_reason.clone(),
        })
        .collect()
}
