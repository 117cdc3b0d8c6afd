//! Seeds that share a bucket, in virtual time: the engine's election and lease, with crashes, suspends and bad links.
//!
//! `R` is the database that a leader backs up and its successor restores. A test of the fleet can keep a seed's stored
//! state there, and start an engine from what [`SeedGroup::fail_over`] returns.

use updraft_engine::failover::{SetVersions, TakeoverPolicy};
use updraft_engine::io::LeaseStatus;

pub use self::bucket::{BucketLink, SimulatedBucket};
pub use self::seed::SimulatedSeed;

mod bucket;
mod seed;

/// The repository as a seed or a backup has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedData<R> {
    /// The metadata set, as the ids of all signatures that led to it. Of two sets without a fork, one begins with the
    /// other.
    pub signed: Vec<u64>,
    pub rows: R,
}

/// Something that a seed has shown to the outside, and that must not be lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeedOutput<R> {
    /// The machines got this metadata set.
    Announced(Vec<u64>),
    /// An operator was told that these rows are safe.
    Acknowledged(R),
}

fn versions(signed: &[u64]) -> SetVersions {
    (1, signed.len() as u64)
}

#[derive(Debug)]
pub struct SeedGroup<R> {
    pub seeds: Vec<SimulatedSeed<R>>,
    pub bucket: SimulatedBucket<R>,
    /// The outputs so far, each with the index of its seed.
    pub outputs: Vec<(usize, SeedOutput<R>)>,
    takeover_timeout_ms: u64,
    now_ms: u64,
    signature_count: u64,
}

impl<R: Clone> SeedGroup<R> {
    /// Starts `count` seeds. The first one has the repository and is the leader, and the others stand by.
    pub fn new(count: u64, rows: &R, takeover_timeout_ms: u64) -> Self {
        let data = |number| (number == 0).then(|| SeedData { signed: Vec::new(), rows: rows.clone() });
        let seeds = (0..count).map(|number| SimulatedSeed::new(number, data(number), takeover_timeout_ms)).collect();
        let bucket = SimulatedBucket::new();
        let outputs = Vec::new();
        let mut group = Self { seeds, bucket, outputs, takeover_timeout_ms, now_ms: 0, signature_count: 0 };
        for seed in 0..group.seeds.len() {
            group.start(seed);
            group.run_for(1_000);
        }
        group
    }

    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Starts or restarts a seed.
    pub fn start(&mut self, seed: usize) {
        self.seeds[seed].start(TakeoverPolicy::Never);
    }

    /// Restarts a seed with `--take-over`.
    pub fn take_over(&mut self, seed: usize) {
        self.seeds[seed].start(TakeoverPolicy::Forced);
    }

    /// Freezes a seed. With `stops_clock`, its monotonic clock stands still meanwhile.
    pub fn suspend(&mut self, seed: usize, duration_ms: u64, stops_clock: bool) {
        self.seeds[seed].suspend(duration_ms, stops_clock, self.now_ms);
    }

    /// Has a seed sign its next metadata set. Returns false if it does not try.
    pub fn sign(&mut self, seed: usize) -> bool {
        self.signature_count += 1;
        self.seeds[seed].sign(self.signature_count, self.now_ms)
    }

    /// Changes the database of a seed, which then backs it up. Returns false unless it takes itself for the leader.
    pub fn change_rows(&mut self, seed: usize, change: impl FnOnce(&mut R)) -> bool {
        self.seeds[seed].change_rows(change, self.now_ms)
    }

    /// Has the machines tell an unconfirmed leader that `newest` is the newest metadata set that they know.
    pub fn confirm(&mut self, seed: usize, newest: &[u64]) {
        self.seeds[seed].confirm(newest, self.now_ms);
    }

    /// The seeds that take themselves for the leader.
    pub fn leaders(&self) -> Vec<usize> {
        (0..self.seeds.len()).filter(|seed| self.seeds[*seed].status().is_some()).collect()
    }

    /// Kills the leader, waits until a standby has taken over, and restarts the old leader as a standby. Returns the
    /// new leader's data; `None` if no standby took over in time.
    pub fn fail_over(&mut self) -> Option<&SeedData<R>> {
        let old = *self.leaders().first()?;
        self.seeds[old].crash();
        self.run_for(2 * self.takeover_timeout_ms);
        let new = self.seeds.iter().position(|seed| seed.status() == Some(LeaseStatus::Held))?;
        self.start(old);
        self.run_for(1_000);
        self.seeds[new].data.as_ref()
    }

    pub fn run_for(&mut self, duration_ms: u64) {
        let end_ms = self.now_ms + duration_ms;
        while self.step(end_ms) {}
    }

    /// Handles the next event. If there is none until `end_ms`, sets the clock to that time and returns false.
    pub fn step(&mut self, end_ms: u64) -> bool {
        let seeds = self.seeds.iter().enumerate().filter_map(|(index, seed)| Some((seed.next_step_ms()?, Some(index))));
        let next = seeds.chain(self.bucket.next_arrival_ms().map(|at_ms| (at_ms, None))).min();
        let Some((at_ms, actor)) = next.filter(|(at_ms, _)| *at_ms <= end_ms) else {
            self.now_ms = end_ms;
            return false;
        };
        self.now_ms = self.now_ms.max(at_ms);
        if let Some(index) = actor {
            let outputs = self.seeds[index].step(&mut self.bucket, self.now_ms);
            self.outputs.extend(outputs.into_iter().map(|output| (index, output)));
        } else if let Some(response) = self.bucket.receive() {
            let mut waiting = self.seeds.iter_mut().filter_map(|seed| seed.awaited.as_mut());
            if let Some(awaited) = waiting.find(|awaited| awaited.number == response.number) {
                *awaited = response;
            }
        }
        true
    }
}
