//! Traffic totals since this node was set up. The counters of the engine and the network reset at each start, and
//! forget removed artifacts. So their increments are added up here every few seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use updraft_api::traffic::{LifetimeView, ReleaseTraffic, TrafficTotals, TrafficView};
use updraft_gateway::ServedRepository as _;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Product;
use updraft_store::state::StateDb;

use crate::runtime::Runtime;
use crate::runtime::startup::open::wall_clock;
use crate::runtime::storage::worker::DiskJob;

/// Database key of the lifetime traffic totals.
const KEY: &str = "traffic";
/// Interval between two samples of the traffic counters.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between two saves of the traffic totals. If the node is killed, the traffic since the last save is not
/// counted.
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum number of releases with their own traffic totals. The totals of older releases are merged into one sum.
const MAX_RELEASES: usize = 32;

/// Product, version and size of a release.
type ReleaseInfo = (Product, String, u64);

/// A sample of the traffic counters, which count from the start of this process.
#[derive(Debug, Clone, Default)]
struct TrafficSample {
    all: TrafficView,
    /// Bytes sent and installs begun, by artifact or patch.
    artifacts: BTreeMap<Digest, (u64, u64)>,
}

#[derive(Debug)]
pub(crate) struct LifetimeTraffic {
    pub(crate) view: LifetimeView,
    /// The last sample, which `view` already includes.
    seen: TrafficSample,
    /// The uptimes at which the next sample and the next save are due.
    next_sample: Duration,
    next_save: Duration,
}

impl LifetimeTraffic {
    /// Loads the traffic totals that earlier runs of the node saved.
    pub(crate) fn restore(state: &StateDb) -> Self {
        let before = state.fact(KEY).unwrap_or_else(|error| {
            tracing::warn!(%error, "the traffic totals of earlier runs cannot be read");
            None
        });
        Self::new(before.unwrap_or_else(|| LifetimeView::new(wall_clock())))
    }

    fn new(view: LifetimeView) -> Self {
        Self { view, seen: TrafficSample::default(), next_sample: Duration::ZERO, next_save: SAVE_INTERVAL }
    }

    /// Adds the increase of the counters since the last sample to the totals. `release` finds the release that an
    /// artifact belongs to, or that a patch produces.
    fn add(&mut self, now: TrafficSample, release: impl Fn(&Digest) -> Option<ReleaseInfo>) {
        let before = std::mem::replace(&mut self.seen, now);
        let view = &mut self.view;
        let now = &self.seen;
        let delta = |count: fn(&TrafficView) -> u64| count(&now.all).saturating_sub(count(&before.all));
        view.bytes_from_peers += delta(|all| all.bytes_from_peers);
        view.bytes_from_seed += delta(|all| all.bytes_from_seed);
        view.bytes_from_web_seeds += delta(|all| all.bytes_from_web_seeds);
        view.bytes_reused += delta(|all| all.bytes_reused);
        view.bytes_out_overhead += delta(|all| all.bytes_overhead_out);
        let mut rest = delta(|all| all.bytes_out + all.bytes_out_http);
        for (artifact, (sent, begun)) in &now.artifacts {
            let (sent_before, begun_before) = before.artifacts.get(artifact).copied().unwrap_or_default();
            let sent = sent.saturating_sub(sent_before);
            let begun = begun.saturating_sub(begun_before);
            if sent + begun > 0
                && let Some((product, version, length)) = release(artifact)
            {
                let moved = row(view, product, version);
                moved.installs += begun;
                moved.bytes_needed += begun.saturating_mul(length);
                moved.bytes_sent += sent;
                rest = rest.saturating_sub(sent);
            }
        }
        view.others.bytes_sent += rest;
    }
}

/// Returns the traffic totals of a release, and creates them if they are missing.
fn row(view: &mut LifetimeView, product: Product, version: String) -> &mut TrafficTotals {
    let is_match = |row: &ReleaseTraffic| row.product == product && row.version == version;
    let at = view.releases.iter().position(is_match).unwrap_or_else(|| {
        if view.releases.len() >= MAX_RELEASES {
            let TrafficTotals { installs, bytes_needed, bytes_sent } = view.releases.remove(0).moved;
            view.others.installs += installs;
            view.others.bytes_needed += bytes_needed;
            view.others.bytes_sent += bytes_sent;
        }
        view.releases.push(ReleaseTraffic { product, version, moved: TrafficTotals::default() });
        view.releases.len() - 1
    });
    &mut view.releases[at].moved
}

impl Runtime {
    /// Samples or saves the traffic totals, if either is due.
    pub(crate) async fn track_traffic(&mut self) {
        let uptime = self.started.elapsed();
        if uptime >= self.lifetime.next_save {
            self.save_traffic().await;
        } else if uptime >= self.lifetime.next_sample {
            self.sample_traffic();
        }
    }

    /// Saves the traffic totals for the next start.
    pub(crate) async fn save_traffic(&mut self) {
        self.sample_traffic();
        self.lifetime.next_save = self.started.elapsed() + SAVE_INTERVAL;
        let view = serde_json::to_value(&self.lifetime.view).expect("plain data");
        self.disk_job(DiskJob::Fact(KEY, view)).await;
    }

    /// Adds the traffic since the last sample.
    fn sample_traffic(&mut self) {
        self.lifetime.next_sample = self.started.elapsed() + SAMPLE_INTERVAL;
        let http = self.http_backend.throttle();
        let mut counters =
            TrafficSample { all: super::totals(&self.engine, &self.counters, http), artifacts: BTreeMap::new() };
        for transfer in self.engine.fetch().views() {
            counters.artifacts.entry(transfer.artifact).or_default().0 =
                transfer.counts.sent + http.sent_for_target(&transfer.artifact);
        }
        for (artifact, begun) in self.engine.installs_begun() {
            counters.artifacts.entry(*artifact).or_default().1 = *begun;
        }
        let view = self.engine.catalog().cloned();
        self.lifetime.add(counters, |artifact| {
            let view = view.as_ref()?;
            let patch = view.patches.iter().find(|patch| patch.sha256 == *artifact);
            let release = self.engine.release_for(patch.map_or(artifact, |patch| &patch.to))?;
            Some((release.id.product.clone(), release.id.version.to_string(), release.length))
        });
    }
}

#[cfg(test)]
mod tests {
    use updraft_protocol::time::UtcTime;

    use super::*;

    /// A release of 100 bytes, whose number is its version.
    fn release(number: u64) -> Digest {
        Digest::of(&number.to_be_bytes())
    }

    fn sample(lifetime: &mut LifetimeTraffic, bytes_out: u64, artifacts: &[(u64, u64, u64)]) {
        let all = TrafficView { bytes_out, bytes_overhead_out: bytes_out / 10, ..TrafficView::default() };
        let artifacts = artifacts.iter().map(|(number, sent, begun)| (release(*number), (*sent, *begun))).collect();
        lifetime.add(TrafficSample { all, artifacts }, |artifact| {
            let number = (0..100).find(|number| release(*number) == *artifact)?;
            Some(("app".parse().expect("a name"), number.to_string(), 100))
        });
    }

    fn sent(view: &LifetimeView) -> u64 {
        view.releases.iter().map(|row| row.moved.bytes_sent).sum::<u64>() + view.others.bytes_sent
    }

    #[test]
    fn what_was_sent_adds_up_after_restarts_and_over_releases_that_are_gone() {
        let mut first = LifetimeTraffic::new(LifetimeView::new(UtcTime::from_unix(0)));
        sample(&mut first, 150, &[(1, 100, 2), (777, 30, 0)]);
        sample(&mut first, 400, &[(2, 200, 3)]);
        assert_eq!(
            (sent(&first.view), first.view.others.bytes_sent),
            (400, 100),
            "nobody knows of what the others were"
        );
        let kept = serde_json::to_value(&first.view).expect("plain data");
        let mut second = LifetimeTraffic::new(serde_json::from_value(kept).expect("readable"));
        sample(&mut second, 50, &[(2, 50, 1)]);
        let expected = TrafficTotals { installs: 4, bytes_needed: 400, bytes_sent: 250 };
        assert_eq!(
            second.view.releases[1],
            ReleaseTraffic { version: "2".to_owned(), moved: expected, ..second.view.releases[1].clone() }
        );
        assert_eq!((sent(&second.view), second.view.bytes_out_overhead), (450, 45));
        for number in 3..90 {
            sample(&mut second, 50 + number, &[(2, 50, 1), (number, 1, 1)]);
        }
        assert_eq!((second.view.releases.len(), sent(&second.view)), (MAX_RELEASES, 450 + 89));
        let installs: u64 = second.view.releases.iter().map(|row| row.moved.installs).sum();
        assert_eq!(installs + second.view.others.installs, 2 + 4 + 87);
    }
}
