//! The log of recent events, and the clients that follow it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use updraft_api::messages::{self, ApiResponse};
use updraft_api::reply::ReplySender;
use updraft_engine::io::{Actor, EventKind, NodeEvent, eviction};
use updraft_protocol::text::is_printable;
use updraft_protocol::time::UtcTime;

/// Maximum number of events kept for later queries. When the log is full, the oldest event of the most frequent kind is
/// evicted: peers that keep reconnecting must not push an alarm out of `updraft events`.
const MAX_EVENTS: usize = 1_000;

/// The recent events, the clients that follow new events, and event counters for metrics.
#[derive(Debug)]
pub(crate) struct EventLog {
    recent: VecDeque<messages::EventView>,
    followers: Vec<Arc<ReplySender>>,
    next: u64,
    pub(crate) installs_committed: u64,
    pub(crate) installs_rolled_back: u64,
    pub(crate) heads_accepted: u64,
    pub(crate) releases_altered: u64,
}

impl EventLog {
    /// Creates an empty log. The first sequence number is `started` in microseconds since 1970, so that the numbers
    /// keep growing even across a quick restart.
    pub(crate) fn new(started: SystemTime) -> Self {
        let since_1970 = started.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            recent: VecDeque::new(),
            followers: Vec::new(),
            next: u64::try_from(since_1970.as_micros()).unwrap_or(0),
            installs_committed: 0,
            installs_rolled_back: 0,
            heads_accepted: 0,
            releases_altered: 0,
        }
    }

    pub(crate) fn add(&mut self, event: &NodeEvent, by: &Actor, now: UtcTime) -> messages::EventView {
        match event.kind {
            EventKind::Installed => self.installs_committed += 1,
            EventKind::RolledBack => self.installs_rolled_back += 1,
            EventKind::HeadVerified => self.heads_accepted += 1,
            EventKind::ReleaseAltered => self.releases_altered += 1,
            _ => {}
        }
        self.next += 1;
        let message = messages::EventView {
            seq: self.next,
            at: now,
            kind: event.kind.to_string(),
            product: event.product.clone(),
            version: event.version.as_ref().map(ToString::to_string),
            peer: event.peer.as_ref().map(ToString::to_string),
            // Alarms are made from this, and the text may come from another machine.
            text: event.text.replace(|c| !is_printable(c), " "),
            fields: (!by.is_empty()).then(|| ("by".to_owned(), serde_json::json!(by))).into_iter().collect(),
        };
        self.followers.retain(|follower| !follower.is_closed());
        for follower in &self.followers {
            follower.event(message.clone());
        }
        self.recent.push_back(message.clone());
        if self.recent.len() > MAX_EVENTS {
            let entries = self.recent.iter().enumerate().map(|(at, event)| (at, [event.kind.as_str()], event.seq));
            if let Some(at) = eviction::to_evict(entries) {
                self.recent.remove(at);
            }
        }
        message
    }

    /// Sends a client the events after sequence number `since`, and future events too if `follow` is set. A `since`
    /// beyond the newest number means that the clock was set back, so all events are sent.
    pub(crate) fn replay(&mut self, reply: Arc<ReplySender>, follow: bool, since: Option<u64>) {
        let since = since.filter(|since| *since <= self.next);
        for event in self.recent.iter().filter(|event| since.is_none_or(|since| event.seq > since)) {
            reply.event(event.clone());
        }
        if follow {
            self.followers.push(reply);
        } else {
            reply.finish(Ok(ApiResponse::Done {}));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;
    use updraft_api::messages::ResponseLine;
    use updraft_api::reply;

    use super::*;

    #[test]
    fn the_text_of_an_event_is_one_printable_line() {
        let text = "a\r\nBcc: b\u{202e}c".to_owned();
        let event = NodeEvent { kind: EventKind::Alarm, product: None, version: None, peer: None, text };
        assert_eq!(EventLog::new(UNIX_EPOCH).add(&event, &Actor::default(), UtcTime::EPOCH).text, "a  Bcc: b c");
    }

    #[test]
    fn peers_that_come_and_go_push_no_alarm_out() {
        let now = UtcTime::from_unix(1_800_000_000);
        let mut events = EventLog::new(SystemTime::now());
        let add = |events: &mut EventLog, kind, text: String| {
            events.add(&NodeEvent { kind, product: None, version: None, peer: None, text }, &Actor::default(), now);
        };
        add(&mut events, EventKind::Alarm, "look here".to_owned());
        for number in 0..5_000 {
            add(&mut events, EventKind::PeerConnected, number.to_string());
            add(&mut events, EventKind::PeerDisconnected, number.to_string());
        }
        assert_eq!(events.recent.len(), MAX_EVENTS);
        assert_eq!(events.recent.front().map(|event| event.text.as_str()), Some("look here"));
        assert_eq!(events.recent.back().map(|event| event.text.as_str()), Some("4999"), "the newest are kept");
        assert!(events.recent.iter().is_sorted_by_key(|event| event.seq));
    }

    #[tokio::test]
    async fn a_follower_misses_nothing_of_a_node_that_was_started_again() {
        let started = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let now = UtcTime::from_unix(1_800_000_000);
        let event = |text: &str| NodeEvent {
            kind: EventKind::Published,
            product: None,
            version: None,
            peer: None,
            text: text.to_owned(),
        };
        let mut first = EventLog::new(started);
        let last = (0..50).map(|number| first.add(&event(&number.to_string()), &Actor::default(), now).seq).last();
        let clocks = [("within the same second", started + Duration::from_millis(300)), ("set back", UNIX_EPOCH)];
        for (clock, started) in clocks {
            let mut second = EventLog::new(started);
            second.add(&event("news"), &Actor::default(), now);
            let (reply, mut received) = reply::channel();
            second.replay(Arc::new(reply), true, last);
            let line = received.next().now_or_never().flatten();
            assert!(matches!(line, Some(ResponseLine::Event(event)) if event.text == "news"), "{clock}");
        }
    }
}
