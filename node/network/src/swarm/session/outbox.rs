//! Control frames that wait to be written: a queue bounded in frames and in bytes.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;
use updraft_platform::lock::lock;

use super::QueueFull;

/// Maximum size of one session's queue of control frames, in bytes. Bounds the memory used for a peer that does not
/// read. The queue can hold a typical piece bitmap for every artifact that a session may announce.
pub(crate) const MAX_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of queued frames.
const MAX_FRAMES: usize = 8192;
/// Size, in bytes, at which a batch of frames for one write is full.
const BATCH_BYTES: usize = 64 * 1024;

#[derive(Debug, Default)]
struct FrameQueue {
    frames: VecDeque<Vec<u8>>,
    bytes: usize,
    closed: bool,
}

/// Shared counter of the bytes that wait in the control queues of all sessions.
pub(crate) type QueuedBytes = Arc<AtomicUsize>;

/// The control frames that wait to be written in one session.
#[derive(Debug, Default)]
pub(super) struct ControlOutbox {
    queue: Mutex<FrameQueue>,
    changed: Notify,
    total: QueuedBytes,
}

impl Drop for ControlOutbox {
    fn drop(&mut self) {
        let queue = self.queue.get_mut().unwrap_or_else(PoisonError::into_inner);
        self.total.fetch_sub(queue.bytes, Ordering::Relaxed);
    }
}

impl ControlOutbox {
    pub(super) fn new(total: &QueuedBytes) -> Self {
        Self { queue: Mutex::default(), changed: Notify::new(), total: Arc::clone(total) }
    }

    /// Number of queued bytes.
    pub(super) fn bytes(&self) -> usize {
        lock(&self.queue).bytes
    }

    /// Drops all queued frames and closes the queue.
    pub(super) fn discard(&self) {
        let mut queue = lock(&self.queue);
        self.total.fetch_sub(queue.bytes, Ordering::Relaxed);
        *queue = FrameQueue { closed: true, ..FrameQueue::default() };
        self.changed.notify_one();
    }

    pub(super) fn push(&self, frame: Vec<u8>) -> Result<(), QueueFull> {
        let mut queue = lock(&self.queue);
        if queue.closed {
            return Ok(()); // The session is over; the frame is not needed.
        }
        if queue.frames.len() >= MAX_FRAMES || queue.bytes + frame.len() > MAX_BYTES {
            return Err(QueueFull);
        }
        queue.bytes += frame.len();
        self.total.fetch_add(frame.len(), Ordering::Relaxed);
        queue.frames.push_back(frame);
        self.changed.notify_one();
        Ok(())
    }

    /// Closes the queue. [`Self::next_batch`] still returns the frames that are already queued.
    pub(super) fn close(&self) {
        lock(&self.queue).closed = true;
        self.changed.notify_one();
    }

    /// Clears `batch`, waits for frames, and moves some into `batch`. Returns `false` if the queue is closed and empty.
    pub(super) async fn next_batch(&self, batch: &mut Vec<u8>) -> bool {
        batch.clear();
        loop {
            let changed = self.changed.notified();
            {
                let mut queue = lock(&self.queue);
                while batch.len() < BATCH_BYTES {
                    let Some(frame) = queue.frames.pop_front() else {
                        break;
                    };
                    queue.bytes -= frame.len();
                    self.total.fetch_sub(frame.len(), Ordering::Relaxed);
                    batch.extend_from_slice(&frame);
                }
                if !batch.is_empty() || queue.closed {
                    return !batch.is_empty();
                }
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_leave_in_order_and_the_queue_is_bounded() {
        let outbox = ControlOutbox::default();
        let mut pushed = 0;
        while outbox.push(vec![u8::try_from(pushed % 251).expect("below 256"); 1024]).is_ok() {
            pushed += 1;
        }
        assert_eq!(pushed, MAX_BYTES / 1024);
        outbox.close();
        let mut all = Vec::new();
        let mut batch = Vec::new();
        while outbox.next_batch(&mut batch).await {
            assert!(batch.len() <= BATCH_BYTES + 1024);
            all.extend_from_slice(&batch);
        }
        assert_eq!(all.len(), pushed * 1024);
        assert!(all.chunks(1024).enumerate().all(|(at, frame)| usize::from(frame[0]) == at % 251));
    }
    #[test]
    fn queued_bytes_are_counted_across_sessions() {
        let total = QueuedBytes::default();
        let outboxes: Vec<ControlOutbox> = (0..3).map(|_| ControlOutbox::new(&total)).collect();
        for outbox in &outboxes {
            outbox.push(vec![0; 100]).expect("there is room");
        }
        assert_eq!(total.load(Ordering::Relaxed), 300);
        outboxes[0].discard();
        outboxes[0].push(vec![0; 100]).expect("nobody misses it");
        assert_eq!((outboxes[0].bytes(), total.load(Ordering::Relaxed)), (0, 200));
        drop(outboxes);
        assert_eq!(total.load(Ordering::Relaxed), 0);
    }
}
