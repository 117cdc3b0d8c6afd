//! Benchmark scenarios for swarms of any size, and how close they come to the lower bound on time.
//!
//! The bound is the fluid one: the seed has to send every byte once, the slowest has to receive it all,
//! and all uplinks together have to send it to everybody: T* = max(F/us, F/dmin, N F/(us + sum u)).

use std::fmt;

use crate::swarm_model::{HostProfile, SwarmModel, SwarmParams, WastedBytes};

/// Bytes per second of 100 Mbit/s.
pub const FAST: u64 = 12_500_000;
/// Virtual time after which a run has failed, as a multiple of the bound.
const TIMEOUT_FACTOR: u64 = 40;

/// The distinguishing feature of a swarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SwarmScenario {
    /// All peers join at once.
    FlashCrowd,
    /// Peers join evenly over the time of the bound.
    Staggered,
    /// One in five sends and receives at a fifth of the rate.
    SlowFifth,
    /// Half of the peers are behind a link that carries what one of them could send.
    TwoSites,
}

impl SwarmScenario {
    pub const ALL: [Self; 4] = [Self::FlashCrowd, Self::Staggered, Self::SlowFifth, Self::TwoSites];
}

impl fmt::Display for SwarmScenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FlashCrowd => "flash crowd",
            Self::Staggered => "staggered arrivals",
            Self::SlowFifth => "20 % slow links",
            Self::TwoSites => "two sites, thin link",
        })
    }
}

/// Result of a run.
#[derive(Debug, Clone, Copy)]
pub struct SwarmReport {
    /// Everybody has everything.
    pub complete: bool,
    /// Microseconds from the first arrival to the last peer's end.
    pub took_us: u64,
    /// The bound, in microseconds.
    pub bound_us: u64,
    /// Copies that left the seed.
    pub seed_copies: f64,
    /// Copies that went from one site to another, both ways together.
    pub crossed: f64,
    /// Bytes that were of no use, as a part of those that were.
    pub waste: f64,
    /// Control bytes, as a part of those that were of use.
    pub control: f64,
}

impl SwarmReport {
    /// The time taken, as a multiple of the bound.
    #[expect(clippy::cast_precision_loss, reason = "a ratio for people")]
    pub fn ratio(&self) -> f64 {
        self.took_us as f64 / self.bound_us as f64
    }
}

/// Default parameters of a simulation.
pub fn plain(length: u64, random_seed: u64) -> SwarmParams {
    SwarmParams {
        length,
        latency_us: 1_000,
        loss_ppm: 0,
        between_sites: None,
        release_us: 0,
        neighbours: 12,
        seed_sessions: 64,
        budget_percent: None,
        random_seed,
    }
}

/// The bound for peers that send `uploads` bytes per second.
pub fn bound_us(length: u64, seed: u64, uploads: &[u64], slowest_download: Option<u64>) -> u64 {
    let micros =
        |bytes: u128, rate: u64| u64::try_from(bytes * 1_000_000 / u128::from(rate.max(1))).unwrap_or(u64::MAX);
    let all: u64 = uploads.iter().sum();
    let seed_us = micros(u128::from(length), seed);
    let sum_us = micros(u128::from(length) * uploads.len() as u128, seed + all);
    let slow_us = slowest_download.map_or(0, |rate| micros(u128::from(length), rate));
    seed_us.max(sum_us).max(slow_us)
}

/// Runs `scenario` with so many peers, each as fast as the seed.
pub fn run(scenario: SwarmScenario, peers: usize, length: u64, random_seed: u64) -> SwarmReport {
    let mut world = plain(length, random_seed);
    let mut hosts = vec![HostProfile::new(FAST); peers];
    let mut bound = bound_us(length, FAST, &vec![FAST; peers], None);
    let mut spread_us = 100_000;
    match scenario {
        SwarmScenario::FlashCrowd => {}
        SwarmScenario::Staggered => {
            spread_us = bound;
            // A peer sends nothing before it joins, on average half of that time: this much is missing from all
            // uplinks.
            let peers = peers as u64;
            let missed_us = spread_us * (peers - 1) / 2;
            bound = bound.max((peers * spread_us + missed_us) / (peers + 1));
        }
        SwarmScenario::SlowFifth => {
            for host in hosts.iter_mut().step_by(5) {
                *host = HostProfile { download: Some(FAST / 5), ..HostProfile::new(FAST / 5) };
            }
            let uploads: Vec<u64> = hosts.iter().map(|host| host.upload).collect();
            bound = bound_us(length, FAST, &uploads, Some(FAST / 5));
        }
        SwarmScenario::TwoSites => {
            world.between_sites = Some(FAST);
            for host in hosts.iter_mut().skip(peers / 2) {
                host.site = 1;
            }
        }
    }
    let mut model = SwarmModel::new(world, HostProfile::new(FAST));
    for (number, host) in hosts.into_iter().enumerate() {
        model.join(host, spread_us * number as u64 / peers as u64);
    }
    finish(&mut model, peers, bound)
}

/// Runs a swarm of peers 1 to `peers` to its end.
#[expect(clippy::cast_precision_loss, reason = "ratios for people")]
pub fn finish(model: &mut SwarmModel, peers: usize, bound_us: u64) -> SwarmReport {
    let complete = model.run_until(TIMEOUT_FACTOR * bound_us, SwarmModel::all_done);
    let useful = (1..=peers).map(|peer| model.progress(peer)).sum::<f64>() * model.length() as f64;
    let WastedBytes { duplicate, rejected } = model.waste;
    let late = model.late();
    assert!(duplicate as f64 <= useful * 0.01, "{duplicate} bytes were received twice");
    SwarmReport {
        complete,
        took_us: (1..=peers).filter_map(|peer| model.done_us(peer)).max().unwrap_or(0),
        bound_us,
        seed_copies: model.copies(0),
        crossed: model.crossed() as f64 / model.length() as f64,
        waste: (duplicate + late + rejected) as f64 / useful,
        control: model.message_bytes as f64 / useful,
    }
}
