//! Formats alarms for the notifier, and raises those about expiring metadata and a second seed.

use std::time::Duration;

use serde_json::json;
use updraft_api::messages::{self, ApiResponse};
use updraft_api::results::TestAlarmView;
use updraft_api::views::Schema;
use updraft_config::NodeRole;
use updraft_engine::io::{EventKind, NodeEvent};
use updraft_http::http_client::LazyClient;
use updraft_platform::tasks::spawn;
use updraft_protocol::node_status::Label;

use crate::notifier::{AlarmMessage, send};
use crate::runtime::Runtime;
use crate::runtime::api::calls::{CallHandler, CallResult, failure};
use crate::runtime::publishing::ceremony;
use crate::runtime::startup::open::wall_clock;

/// Interval between two reminders of expiring metadata.
const REMINDER_INTERVAL: Duration = Duration::from_secs(7 * 86_400);
/// Interval between two checks for expiring metadata, while none expires soon.
const CHECK_INTERVAL: Duration = Duration::from_secs(86_400);
/// Delay before the first check for expiring metadata. A seed that was off for a long time first renews some metadata
/// by itself.
const INITIAL_DELAY: Duration = Duration::from_secs(300);

/// The uptime at which to check next for expiring metadata.
#[derive(Debug)]
pub(crate) struct NextExpiryCheck(Duration);

impl Default for NextExpiryCheck {
    fn default() -> Self {
        Self(INITIAL_DELAY)
    }
}

/// Escapes text for a chat service, where `<` begins a link or a mention of everybody. Alarms contain untrusted text,
/// because machines choose their own names.
fn escape_for_chat(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Formats an event as an alarm. The text of an event is one line, so it can be a subject or a header.
pub(crate) fn alarm(name: Option<&Label>, event: &messages::EventView) -> AlarmMessage {
    let text = name.map_or_else(|| event.text.clone(), |name| format!("{name}: {}", event.text));
    let json = json!({ "text": escape_for_chat(&text), "node": name, "event": event }).to_string();
    AlarmMessage { kind: event.kind.clone(), text, json }
}

impl CallHandler {
    /// Sends one test alarm to each configured `[[notify]]` target.
    pub(crate) async fn test_alarm(&self) -> CallResult {
        let making = self.event_loop.query(|runtime| {
            let config = &runtime.config;
            if config.notify.is_empty() {
                let body = failure("this node has no target for alarms");
                return Err(body.with_hint("add a [[notify]] to its updraft.toml, and restart it"));
            }
            let text = "this is a test: alarms of this node arrive here".to_owned();
            let event = NodeEvent { kind: EventKind::Alarm, product: None, version: None, peer: None, text };
            let alarm = alarm(config.settings.name.as_ref(), &runtime.events.add(&event, &runtime.actor, wall_clock()));
            Ok((config.notify.clone(), config.data_dir.clone(), alarm))
        });
        let (targets, directory, alarm) = making.await??;
        let mut view = TestAlarmView { schema: Schema, accepted: Vec::new(), failed: Vec::new() };
        for target in targets {
            match send(&target, &LazyClient::default(), &directory, &alarm).await {
                Ok(()) => view.accepted.push(target.to_string()),
                Err(reason) => view.failed.push(format!("{target}: {reason}")),
            }
        }
        Ok(ApiResponse::TestAlarm(view))
    }
}

impl Runtime {
    /// Warns a seed's operator of metadata that expires soon.
    pub(crate) fn warn_of_expiry(&mut self) {
        let uptime = self.started.elapsed();
        if self.config.role != NodeRole::Seed {
            return;
        }
        let Some(view) = self.engine.catalog() else { return };
        if uptime < self.expiry.0 {
            return;
        }
        let view = view.clone();
        self.expiry.0 = uptime + CHECK_INTERVAL;
        self.read_then(
            move |storage| ceremony::expiry_warnings(&storage.keys, &view.trusted),
            move |runtime, warnings| {
                Box::pin(async move {
                    if !warnings.is_empty() {
                        runtime.expiry.0 = uptime + REMINDER_INTERVAL;
                    }
                    for text in warnings {
                        let kind = EventKind::ExpiresSoon;
                        runtime.emit(NodeEvent { kind, product: None, version: None, peer: None, text }).await;
                    }
                })
            },
        );
    }
}

impl Runtime {
    /// Raises the alarm that another seed seems to have this seed's keys, unless a failover explains it. `head` is the
    /// version that the other seed signed.
    pub(crate) async fn suspect_second_seed(&mut self, alarm: NodeEvent, head: Option<u64>) {
        let Some(lease) = self.event_loop.lease.clone() else { return self.emit(alarm).await };
        // The other seed may have taken over. Or a peer has read from the bucket a metadata set that this seed is about
        // to commit.
        let event_loop = self.event_loop.clone();
        spawn(async move {
            if !lease.explains_second_seed(head).await {
                // Fails only while the node stops.
                let _ = event_loop.run(move |runtime| Box::pin(runtime.emit(alarm))).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_call_everybody_in_a_chat() {
        assert_eq!(escape_for_chat("<!channel> & co"), "&lt;!channel&gt; &amp; co");
    }
}
