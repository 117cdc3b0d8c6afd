//! A bucket with one backup and conditional writes, and the links that lead to it.

use std::collections::BTreeMap;

use updraft_engine::failover::{BackupStamp, BucketFailure, StoredBackup};

use super::SeedData;

/// Time after which a seed gives up on a request.
const REQUEST_TIMEOUT_MS: u64 = 20_000;

/// The condition of the way between one seed and the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketLink {
    Up {
        latency_ms: u64,
    },
    /// Requests do not arrive.
    Down,
    /// The bucket refuses every request, as with expired credentials.
    Refusing,
    /// Requests arrive after a delay, which may exceed the timeout, and their responses are lost.
    LosesResponses {
        delay_ms: u64,
    },
    /// Reads work. Writes arrive after a delay, and their responses are lost.
    LosesWriteResponses {
        delay_ms: u64,
    },
}

#[derive(Debug, Clone)]
pub(super) enum BucketRequest<R> {
    Read,
    Write { stamp: BackupStamp, data: SeedData<R>, expected: Option<String> },
}

#[derive(Debug, Clone)]
pub(super) enum BucketResponse<R> {
    Read(Result<Option<StoredBackup<SeedData<R>>>, BucketFailure>),
    Written(Result<Option<String>, BucketFailure>),
}

#[derive(Debug)]
pub struct SimulatedBucket<R> {
    pub backup: Option<StoredBackup<SeedData<R>>>,
    /// Every backup that was written, oldest first.
    pub history: Vec<StoredBackup<SeedData<R>>>,
    /// Requests under way, by the time of their arrival and their number. Each has the latency of its response, or
    /// `None` if that gets lost.
    requests: BTreeMap<(u64, u64), (BucketRequest<R>, Option<u64>)>,
    request_count: u64,
}

/// The response that a seed is going to get.
#[derive(Debug)]
pub(super) struct AwaitedResponse<R> {
    pub(super) number: u64,
    pub(super) at_ms: u64,
    pub(super) response: BucketResponse<R>,
}

impl<R: Clone> SimulatedBucket<R> {
    pub(super) fn new() -> Self {
        Self { backup: None, history: Vec::new(), requests: BTreeMap::new(), request_count: 0 }
    }

    /// Sends a request. Returns the failure that the seed gets unless a response replaces it.
    pub(super) fn send(&mut self, request: BucketRequest<R>, link: BucketLink, now_ms: u64) -> AwaitedResponse<R> {
        self.request_count += 1;
        let number = self.request_count;
        let is_read = matches!(request, BucketRequest::Read);
        let way = match link {
            BucketLink::Up { latency_ms } => Some((latency_ms, Some(latency_ms))),
            BucketLink::LosesWriteResponses { .. } if is_read => Some((1, Some(1))),
            BucketLink::LosesResponses { delay_ms } | BucketLink::LosesWriteResponses { delay_ms } => {
                Some((delay_ms, None))
            }
            BucketLink::Down | BucketLink::Refusing => None,
        };
        if let Some((delay_ms, latency_ms)) = way {
            self.requests.insert((now_ms + delay_ms, number), (request, latency_ms));
        }
        let (wait_ms, failure) = match link {
            BucketLink::Refusing => (100, BucketFailure::Refused("refused".to_owned())),
            _ => (REQUEST_TIMEOUT_MS, BucketFailure::NoResponse("no response".to_owned())),
        };
        let response = if is_read { BucketResponse::Read(Err(failure)) } else { BucketResponse::Written(Err(failure)) };
        AwaitedResponse { number, at_ms: now_ms + wait_ms, response }
    }

    pub(super) fn next_arrival_ms(&self) -> Option<u64> {
        self.requests.keys().next().map(|(at_ms, _)| *at_ms)
    }

    /// Applies the next request. Returns its response, unless that gets lost.
    pub(super) fn receive(&mut self) -> Option<AwaitedResponse<R>> {
        let ((now_ms, number), (request, latency_ms)) = self.requests.pop_first()?;
        let response = match request {
            BucketRequest::Read => BucketResponse::Read(Ok(self.backup.clone())),
            BucketRequest::Write { expected, .. }
                if expected.as_ref() != self.backup.as_ref().map(|backup| &backup.etag) =>
            {
                BucketResponse::Written(Ok(None))
            }
            BucketRequest::Write { stamp, data, .. } => {
                let backup = StoredBackup { etag: number.to_string(), stamp, contents: data };
                self.history.push(backup.clone());
                BucketResponse::Written(Ok(Some(self.backup.insert(backup).etag.clone())))
            }
        };
        Some(AwaitedResponse { number, at_ms: now_ms + latency_ms?, response })
    }
}
