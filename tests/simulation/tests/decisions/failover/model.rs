//! Random histories of commands and faults on one to three seeds. `PROPTEST_CASES` sets their number.
//!
//! The rules depend on what happened to the bucket ([`BucketDamage`]). These always hold: no directory goes back to
//! older metadata, and after the faults end, exactly one seed leads, signs, and stays the leader.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use updraft_engine::io::LeaseStatus;
use updraft_simulation::seed_group::{BucketLink, SeedGroup, SeedOutput, SimulatedSeed};

use super::{TIMEOUT_MS, UP};

const MAX_SUSPEND_MS: u64 = 150_000;
/// Longest time for which a request is under way.
const MAX_DELAY_MS: u64 = 90_000;
/// Time after the last fault within which one seed must lead.
const RECOVERY_DEADLINE_MS: u64 = MAX_SUSPEND_MS + 3 * TIMEOUT_MS;

#[derive(Debug, Clone)]
enum FailoverStep {
    Wait(u64),
    /// Every seed that takes itself for the leader signs.
    Sign,
    /// Every seed that takes itself for the leader adds a row, such as a revocation.
    AddRow,
    /// The machines tell every unconfirmed leader what they know.
    Confirm,
    Link(usize, BucketLink),
    Outage,
    HealLinks,
    Crash(usize),
    Restart(usize),
    TakeOver(usize),
    Suspend {
        seed: usize,
        duration_ms: u64,
        stops_clock: bool,
    },
    DeleteBackup,
    PutOldBackupBack(Index),
}

fn steps() -> impl Strategy<Value = Vec<(FailoverStep, u64)>> {
    use FailoverStep as Step;
    let delay = || select(&[1, 5_000, 25_000, MAX_DELAY_MS][..]);
    let link = prop_oneof![
        select(&[1, 300, 4_000][..]).prop_map(|latency_ms| BucketLink::Up { latency_ms }),
        select(&[BucketLink::Down, BucketLink::Refusing][..]),
        delay().prop_map(|delay_ms| BucketLink::LosesResponses { delay_ms }),
        delay().prop_map(|delay_ms| BucketLink::LosesWriteResponses { delay_ms }),
    ];
    let step = prop_oneof![
        4 => (0..2 * TIMEOUT_MS).prop_map(Step::Wait),
        6 => Just(Step::Sign),
        3 => Just(Step::AddRow),
        3 => Just(Step::Confirm),
        4 => (0..3_usize, link).prop_map(|(seed, link)| Step::Link(seed, link)),
        1 => Just(Step::Outage),
        2 => Just(Step::HealLinks),
        1 => (0..3_usize).prop_map(Step::Crash),
        2 => (0..3_usize).prop_map(Step::Restart),
        1 => (0..3_usize).prop_map(Step::TakeOver),
        2 => (0..3_usize, 0..MAX_SUSPEND_MS, any::<bool>())
            .prop_map(|(seed, duration_ms, stops_clock)| Step::Suspend { seed, duration_ms, stops_clock }),
        1 => prop_oneof![3 => Just(Step::DeleteBackup), 1 => any::<Index>().prop_map(Step::PutOldBackupBack)],
    ];
    // Each step has the time until the next one, so that many fall between a request and its response.
    prop::collection::vec((step, select(&[0, 10, 30, 1_000, 21_000, 80_000][..])), 0..40)
}

/// The worst that has happened to the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BucketDamage {
    /// Only the holder of the backup shows anything, and nothing that was shown is lost or forked.
    None,
    /// The backup was deleted once. Nothing that was announced is lost or forked.
    Deleted,
    /// The bucket cannot fence a seed any more: it has lied, or lost the backup twice or in the middle of a change of
    /// the leader or of a commit.
    Hostile,
}

struct FailoverModel {
    group: SeedGroup<BTreeSet<u64>>,
    damage: BucketDamage,
    /// The newest metadata set that the machines have.
    announced: Vec<u64>,
    acknowledged: BTreeSet<u64>,
    /// The length of the metadata set in each seed's directory.
    lengths: Vec<usize>,
    /// For each seed, the run in which it last got a command, and the number of backups until then.
    commands: Vec<(u64, usize)>,
    /// The time at which a forced takeover was last under way.
    forced_ms: Option<u64>,
    /// The runs that began with `--take-over`.
    forced_runs: BTreeSet<u64>,
    row_count: u64,
}

impl FailoverModel {
    fn new(seeds: u64) -> Self {
        let group = SeedGroup::new(seeds, &BTreeSet::new(), TIMEOUT_MS);
        let lengths = vec![0; group.seeds.len()];
        let commands = vec![(0, 0); group.seeds.len()];
        let (announced, acknowledged, forced_runs) = Default::default();
        let damage = BucketDamage::None;
        Self { group, damage, announced, acknowledged, lengths, commands, forced_ms: None, forced_runs, row_count: 0 }
    }

    fn apply(&mut self, step: &FailoverStep) -> Result<(), TestCaseError> {
        let group = &mut self.group;
        let count = self.lengths.len();
        match *step {
            FailoverStep::Wait(duration_ms) => self.run_for(duration_ms)?,
            FailoverStep::Sign => {
                for seed in 0..count {
                    if group.sign(seed) {
                        self.commands[seed] = (group.seeds[seed].run(), group.bucket.history.len());
                    }
                }
            }
            FailoverStep::AddRow => {
                for seed in 0..count {
                    self.row_count += 1;
                    group.change_rows(seed, |rows| _ = rows.insert(self.row_count));
                }
            }
            FailoverStep::Confirm => (0..count).for_each(|seed| group.confirm(seed, &self.announced)),
            FailoverStep::Link(seed, link) => group.seeds[seed % count].link = link,
            FailoverStep::Outage => group.seeds.iter_mut().for_each(|seed| seed.link = BucketLink::Down),
            FailoverStep::HealLinks => group.seeds.iter_mut().for_each(|seed| seed.link = UP),
            FailoverStep::Crash(seed) => group.seeds[seed % count].crash(),
            FailoverStep::Restart(seed) => group.start(seed % count),
            FailoverStep::TakeOver(seed) => {
                group.take_over(seed % count);
                self.forced_runs.insert(group.seeds[seed % count].run());
            }
            FailoverStep::Suspend { seed, duration_ms, stops_clock } => {
                group.suspend(seed % count, duration_ms, stops_clock);
            }
            FailoverStep::DeleteBackup => {
                let is_forced = self.forced_ms.is_some_and(|at_ms| group.now_ms() < at_ms + TIMEOUT_MS);
                let is_unfenced = is_forced || group.seeds.iter().any(SimulatedSeed::is_about_to_announce);
                let is_first = self.damage == BucketDamage::None;
                self.damage = if is_first && !is_unfenced { BucketDamage::Deleted } else { BucketDamage::Hostile };
                group.bucket.backup = None;
            }
            FailoverStep::PutOldBackupBack(index) => {
                self.damage = BucketDamage::Hostile;
                group.bucket.backup = Some(index.get(&group.bucket.history).clone());
            }
        }
        Ok(())
    }

    fn run_for(&mut self, duration_ms: u64) -> Result<(), TestCaseError> {
        let end_ms = self.group.now_ms() + duration_ms;
        let mut written = self.group.bucket.history.len();
        while self.group.step(end_ms) {
            if self.group.bucket.history.len() > written {
                written += 1;
                self.check_backup()?;
            }
            self.check_outputs()?;
            for (seed, length) in self.group.seeds.iter().zip(&mut self.lengths) {
                let before = std::mem::replace(length, seed.data.as_ref().map_or(0, |data| data.signed.len()));
                prop_assert!(*length >= before, "a directory went back to older metadata");
            }
        }
        Ok(())
    }

    /// Checks the backup that has just been written, which any later leader continues from.
    fn check_backup(&mut self) -> Result<(), TestCaseError> {
        let backup = self.group.bucket.backup.as_ref().expect("just written");
        if self.forced_runs.contains(&backup.stamp.run) {
            self.forced_ms = Some(self.group.now_ms());
        }
        if self.damage == BucketDamage::None {
            prop_assert!(!backup.stamp.is_unconfirmed, "a seed doubts an intact bucket");
            prop_assert!(backup.contents.signed.starts_with(&self.announced), "an announced set is lost");
            prop_assert!(backup.contents.rows.is_superset(&self.acknowledged), "an acknowledged row is lost");
        }
        // A single seed never finds a backup that is newer than its directory.
        if let [seed] = &self.group.seeds[..] {
            let has_all = seed.data.as_ref().is_some_and(|data| data.rows.is_superset(&self.acknowledged));
            prop_assert!(has_all, "an old backup replaced the directory");
        }
        Ok(())
    }

    fn check_outputs(&mut self) -> Result<(), TestCaseError> {
        for (seed, output) in std::mem::take(&mut self.group.outputs) {
            match output {
                SeedOutput::Acknowledged(rows) => self.acknowledged.extend(rows),
                SeedOutput::Announced(signed) => {
                    let (run, written) = self.commands[seed];
                    let holder = self.group.bucket.history[written - 1].stamp.run;
                    prop_assert!(self.damage > BucketDamage::None || holder == run, "a deposed leader has signed");
                    let is_linear = signed.starts_with(&self.announced) || self.announced.starts_with(&signed);
                    prop_assert!(
                        self.damage == BucketDamage::Hostile || is_linear,
                        "{signed:?} forks {:?}",
                        self.announced
                    );
                    if signed.len() > self.announced.len() {
                        self.announced = signed;
                    }
                }
            }
        }
        Ok(())
    }

    /// Ends the faults, and checks that one seed leads. Seeds that have crashed stay dead.
    fn check_recovery(&mut self) -> Result<(), TestCaseError> {
        self.apply(&FailoverStep::HealLinks)?;
        for _ in 0..RECOVERY_DEADLINE_MS / 10_000 {
            self.run_for(10_000)?;
            self.apply(&FailoverStep::Confirm)?;
        }
        if !self.group.seeds.iter().any(|seed| seed.is_running() && seed.knows_repository()) {
            return Ok(());
        }
        let leaders = self.group.leaders();
        prop_assert_eq!(leaders.len(), 1, "exactly one seed must lead");
        let leader = &self.group.seeds[leaders[0]];
        prop_assert_eq!(leader.status(), Some(LeaseStatus::Held));
        let run = leader.run();
        let before = leader.data.as_ref().map(|data| data.signed.len() + 1);
        self.apply(&FailoverStep::Sign)?;
        self.run_for(2 * TIMEOUT_MS)?;
        let leader = &self.group.seeds[leaders[0]];
        prop_assert_eq!((self.group.leaders(), leader.run()), (leaders, run), "the leader changed without a fault");
        prop_assert_eq!(leader.data.as_ref().map(|data| data.signed.len()), before, "the leader must sign");
        let is_newest = leader.data.as_ref().is_some_and(|data| data.signed == self.announced);
        prop_assert!(self.damage == BucketDamage::Hostile || is_newest, "an announced set is lost");
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: if std::env::var_os("PROPTEST_CASES").is_some() { ProptestConfig::default().cases } else { 4_000 },
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn one_seed_leads_and_nothing_is_lost_or_forked(seeds in select(&[2, 2, 3, 3, 1][..]), steps in steps()) {
        let mut model = FailoverModel::new(seeds);
        for (step, pause_ms) in &steps {
            model.apply(step)?;
            model.run_for(*pause_ms)?;
        }
        model.check_recovery()?;
    }
}
