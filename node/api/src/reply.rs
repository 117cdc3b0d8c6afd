//! The queue for the response to one client. The runtime never waits for a slow client.
//!
//! The queue is bounded: new progress replaces older progress, events beyond `MAX_QUEUED_EVENTS` are dropped and
//! counted, and there is one result.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use updraft_engine::io::eviction;
use updraft_platform::lock::lock;

use super::MAX_QUEUED_EVENTS;
use super::messages::{ApiResponse, ErrorBody, ErrorCode, EventView, RequestProgress, ResponseLine};

#[derive(Debug, Default)]
struct ReplyQueue {
    progress: Option<RequestProgress>,
    events: VecDeque<EventView>,
    dropped: u64,
    result: Option<Result<ApiResponse, ErrorBody>>,
    finished: bool,
}

#[derive(Debug, Default)]
struct ReplyChannel {
    queue: Mutex<ReplyQueue>,
    wake: Notify,
    closed: AtomicBool,
}

impl ReplyChannel {
    fn update(&self, change: impl FnOnce(&mut ReplyQueue)) {
        let mut queue = lock(&self.queue);
        if !queue.finished {
            change(&mut queue);
            drop(queue);
            self.wake.notify_one();
        }
    }
}

/// The sending end of one client's response queue, held by the runtime.
#[derive(Debug)]
pub struct ReplySender {
    shared: Arc<ReplyChannel>,
}

/// The receiving end of one client's response queue, held by the task that serves the connection.
#[derive(Debug)]
pub struct ReplyReceiver {
    shared: Arc<ReplyChannel>,
}

/// Creates the response queue for one client, and returns its two ends.
pub fn channel() -> (ReplySender, ReplyReceiver) {
    let shared = Arc::new(ReplyChannel::default());
    (ReplySender { shared: Arc::clone(&shared) }, ReplyReceiver { shared })
}

impl ReplySender {
    /// Queues a progress report. It replaces an earlier report that has not been sent yet.
    pub fn progress(&self, progress: RequestProgress) {
        self.shared.update(|queue| queue.progress = Some(progress));
    }

    /// Queues an event for the client. A full queue drops the oldest event of the kind that it holds most of, and
    /// counts the drop.
    pub fn event(&self, event: EventView) {
        self.shared.update(|queue| {
            queue.events.push_back(event);
            if queue.events.len() > MAX_QUEUED_EVENTS {
                let entries = queue.events.iter().enumerate().map(|(at, event)| (at, [event.kind.as_str()], at));
                if let Some(at) = eviction::to_evict(entries) {
                    queue.events.remove(at);
                }
                queue.dropped = queue.dropped.saturating_add(1);
            }
        });
    }

    /// Sends the request's final result to the client. Later progress reports, events and results are ignored.
    pub fn finish(&self, result: Result<ApiResponse, ErrorBody>) {
        self.shared.update(|queue| {
            queue.result = Some(result);
            queue.finished = true;
        });
    }

    /// Whether the client has closed its connection.
    pub fn is_closed(&self) -> bool {
        self.shared.closed.load(Ordering::Relaxed)
    }
}

impl Drop for ReplySender {
    fn drop(&mut self) {
        self.finish(Err(ErrorBody::new(ErrorCode::Error, "the node dropped the request before it was done")
            .with_hint("the node may be stopping; see its log, then try again")));
    }
}

impl ReplyReceiver {
    /// Waits for the next line for the client. Returns `None` after the result.
    pub async fn next(&mut self) -> Option<ResponseLine<ApiResponse>> {
        loop {
            let woken = self.shared.wake.notified();
            {
                let mut queue = lock(&self.shared.queue);
                if queue.dropped > 0 {
                    return Some(ResponseLine::Dropped(std::mem::take(&mut queue.dropped)));
                }
                if let Some(event) = queue.events.pop_front() {
                    return Some(ResponseLine::Event(event));
                }
                if let Some(progress) = queue.progress.take() {
                    return Some(ResponseLine::Progress(progress));
                }
                if let Some(result) = queue.result.take() {
                    return Some(result.map_or_else(ResponseLine::Error, ResponseLine::Result));
                }
                if queue.finished {
                    return None;
                }
            }
            woken.await;
        }
    }
}

impl Drop for ReplyReceiver {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use updraft_protocol::time::UtcTime;

    use super::*;
    use crate::messages::ProgressPhase;

    fn event(seq: u64) -> EventView {
        EventView {
            seq,
            at: UtcTime::from_unix(0),
            kind: "test".to_owned(),
            product: None,
            version: None,
            peer: None,
            text: String::new(),
            fields: serde_json::Map::new(),
        }
    }

    #[tokio::test]
    async fn newer_progress_replaces_older() {
        let (sender, mut receiver) = channel();
        sender.progress(RequestProgress::local(ProgressPhase::Packing, 1, None));
        sender.progress(RequestProgress::local(ProgressPhase::Packing, 2, None));
        sender.finish(Ok(ApiResponse::Done {}));
        assert_eq!(
            receiver.next().await,
            Some(ResponseLine::Progress(RequestProgress::local(ProgressPhase::Packing, 2, None)))
        );
        assert_eq!(receiver.next().await, Some(ResponseLine::Result(ApiResponse::Done {})));
        assert_eq!(receiver.next().await, None);
    }

    #[tokio::test]
    async fn a_full_queue_loses_the_oldest_events_and_says_how_many() {
        let (sender, mut receiver) = channel();
        let surplus = 10;
        for seq in 0..MAX_QUEUED_EVENTS as u64 + surplus {
            sender.event(event(seq));
        }
        assert_eq!(receiver.next().await, Some(ResponseLine::Dropped(surplus)));
        assert_eq!(receiver.next().await, Some(ResponseLine::Event(event(surplus))));
    }

    #[tokio::test]
    async fn only_the_first_result_counts_and_nothing_follows_it() {
        let (sender, mut receiver) = channel();
        sender.finish(Ok(ApiResponse::Done {}));
        sender.finish(Err(ErrorBody::new(ErrorCode::Error, "late")));
        sender.event(event(1));
        drop(sender);
        assert_eq!(receiver.next().await, Some(ResponseLine::Result(ApiResponse::Done {})));
        assert_eq!(receiver.next().await, None);
    }

    #[tokio::test]
    async fn a_sender_dropped_without_a_result_sends_an_error() {
        let (sender, mut receiver) = channel();
        drop(sender);
        assert!(
            matches!(receiver.next().await, Some(ResponseLine::Error(body)) if body.message.contains("dropped the request"))
        );
    }

    #[test]
    fn a_client_that_leaves_is_noticed() {
        let (sender, receiver) = channel();
        assert!(!sender.is_closed());
        drop(receiver);
        assert!(sender.is_closed());
    }
}
