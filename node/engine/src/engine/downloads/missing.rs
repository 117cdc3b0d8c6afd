//! Listed releases whose files a seed lacks, as after a restore. The seed fetches them while its peers still have them.
//!
//! Peers do not say which releases they hold, so the seed requests the manifests. Nobody may have the older releases
//! any more. So the seed searches for a few at a time, and rarely once its searches have found nothing for a while.

use std::sync::Arc;

use updraft_protocol::limits::MAX_SESSION_ARTIFACTS;
use updraft_protocol::release::Release;

use crate::engine::Engine;
use crate::io::Now;

/// Duration of one search.
const SEARCH_TIMEOUT_MS: u64 = 10_000;
/// Number of releases in one search. Leaves most slots for metadata requests free.
const RELEASES_PER_SEARCH: usize = 8;
/// Number of searches that follow each other at once, and the interval between later ones.
const QUICK_SEARCHES: usize = 30;
const SEARCH_INTERVAL_MS: u64 = 300_000;

/// The searches since the number of missing releases last changed.
#[derive(Debug, Default)]
pub(crate) struct ReleaseSearch {
    missing: usize,
    /// The number of the last search, and the time at which it began.
    number: usize,
    since_ms: u64,
}

impl ReleaseSearch {
    /// Begins the next search if that is due. Returns the number of the search that runs now, if any.
    fn poll(&mut self, missing: usize, now_ms: u64) -> Option<usize> {
        let interval_ms = if self.number < QUICK_SEARCHES { SEARCH_TIMEOUT_MS } else { SEARCH_INTERVAL_MS };
        if missing != self.missing {
            *self = Self { missing, number: 0, since_ms: now_ms };
        } else if now_ms >= self.since_ms + interval_ms {
            self.number += 1;
            self.since_ms = now_ms;
        }
        (now_ms < self.since_ms + SEARCH_TIMEOUT_MS).then_some(self.number)
    }
}

impl Engine {
    /// The listed releases whose files this seed lacks, the newest of each product first. Empty on a peer.
    pub fn missing_releases(&self) -> Vec<Arc<Release>> {
        let view = if self.config.is_seed { self.catalog.view() } else { None };
        let releases = view.into_iter().flat_map(|view| &view.releases);
        // A seed with more artifacts than it can serve has left some out.
        let has_slot = self.wanted.known().nth(MAX_SESSION_ARTIFACTS as usize - 1).is_none();
        releases.rev().filter(|release| has_slot && !self.fetch.is_complete(&release.artifact)).cloned().collect()
    }

    /// The missing releases to download now: those whose manifest was found, and those of the current search.
    pub(crate) fn missing_to_fetch(&mut self, now: Now) -> Vec<Arc<Release>> {
        let missing = self.missing_releases();
        let search = self.retention.search.poll(missing.len(), now.mono_ms);
        let (mut found, unknown): (Vec<_>, Vec<_>) = missing
            .into_iter()
            .partition(|release| self.fetch.contains(&release.artifact) || self.wanted.is_opening(&release.artifact));
        let batches: Vec<_> = unknown.chunks(RELEASES_PER_SEARCH).collect();
        let batch = search.and_then(|number| number.checked_rem(batches.len()));
        found.extend(batch.into_iter().flat_map(|batch| batches[batch]).cloned());
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_become_rare_and_skip_no_batch() {
        let mut search = ReleaseSearch::default();
        let numbers = (0..3_600_000).step_by(10_000).filter_map(|now_ms| search.poll(1, now_ms));
        assert!(numbers.eq(0..41));
    }
}
