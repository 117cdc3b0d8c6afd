use std::sync::Arc;

use proptest::prelude::*;
use semver::Version;
use updraft_protocol::names::{Channel, Platform};
use updraft_protocol::node_status::{ClosedGate, NodeStatus, ProductRecord, parse_label};
use updraft_protocol::outcome::{FailureOutput, HealthFault, InstallOutcome, InstallReport, InstallResult};
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{AdvanceMode, ChannelPause};

use super::*;
use crate::fleet::counters::ChannelKey;
use crate::fleet::machine_status::MachinePresence;
use crate::fleet::registry::NodeRegistry;
use crate::fleet::tally::{ChannelFollower, ChannelRules, TicketKey};
use crate::io::samples;
use crate::publish::policy::{add_offer, new_channel};

mod tickets;

const PLAN: &str = "ring=lab@now,100@+1h";
const HOUR_S: i64 = 3_600;

fn app() -> ChannelKey {
    ("app".parse().expect("a name"), Channel::stable())
}

fn v(minor: u64) -> Version {
    Version::new(1, minor, 0)
}

fn peer(number: usize) -> PeerId {
    PeerId::from_bytes(&number.to_be_bytes()).expect("a valid length")
}

/// A seed's view of one channel, whose machines run 1.0.0 at first.
struct TestFleet {
    policy: ChannelPolicy,
    releases: Vec<Arc<Release>>,
    registry: NodeRegistry,
    machines: Vec<(NodeStatus, MachinePresence)>,
    now: UtcTime,
    attempts: u64,
}

impl TestFleet {
    fn new(lab: usize, shop: usize) -> Self {
        let now = UtcTime::from_unix(1_800_000_000);
        let policy = new_channel(&app().0, &app().1);
        let mut fleet = Self {
            policy,
            releases: Vec::new(),
            registry: NodeRegistry::default(),
            machines: Vec::new(),
            now,
            attempts: 0,
        };
        fleet.publish(0, "100@now");
        (0..lab + shop).for_each(|number| _ = fleet.join(if number < lab { "lab" } else { "shop" }));
        fleet.wait(1);
        fleet
    }

    fn join(&mut self, ring: &str) -> usize {
        let record = ProductRecord { runs: Some(v(0)), ..ProductRecord::default() };
        let labels = parse_label(&format!("ring={ring}")).into_iter().collect();
        let platform = Some(Platform::any());
        let products = [(app(), record)].into();
        self.machines
            .push((NodeStatus { labels, platform, products, ..NodeStatus::default() }, MachinePresence::Connected));
        self.send(self.machines.len() - 1);
        self.machines.len() - 1
    }

    fn send(&mut self, machine: usize) {
        self.registry.mark_seen(&peer(machine), self.now);
        self.registry.apply_status(&peer(machine), self.machines[machine].0.clone(), |_| Some(&self.policy), self.now);
    }

    fn publish(&mut self, minor: u64, stages: &str) {
        self.releases.push(samples::release(minor));
        add_offer(&mut self.policy, &v(minor), stages.parse().ok().as_ref(), self.now).expect("in order");
    }

    /// Reports an install as 0.1.0 does: only the last one.
    fn report(&mut self, machine: usize, minor: u64, outcome: InstallOutcome) {
        self.attempts += 1;
        let artifact = samples::release(minor).artifact;
        let record = self.machines[machine].0.products.entry(app()).or_default();
        record.last = Some(InstallReport {
            number: self.attempts,
            version: v(minor),
            artifact,
            outcome,
            at: self.now,
            text: "secret".into(),
        });
        record.runs = if outcome == InstallOutcome::Installed { Some(v(minor)) } else { record.runs.take() };
        self.send(machine);
    }

    fn edit(&mut self, machine: usize, change: impl FnOnce(&mut ProductRecord)) {
        change(self.machines[machine].0.products.entry(app()).or_default());
        self.send(machine);
    }

    fn break_service(&mut self, machine: usize) {
        let fault = HealthFault { reason: "status 500".to_owned(), output: FailureOutput::default(), since: None };
        self.edit(machine, |record| record.unhealthy = Some(fault.into()));
    }

    fn count(&self) -> (ChannelCount, Vec<Vec<(bool, u16)>>) {
        let rules = ChannelRules::new(&self.releases, &app().1, Arc::new(self.policy.clone()));
        let followed = app();
        let mut offers = vec![OfferTally::default(); self.policy.offers.len()];
        let mut percentiles = vec![Vec::new(); offers.len()];
        for ((peer, node), (_, presence)) in self.registry.nodes().iter().zip(&self.machines) {
            let listening_since = Some(UtcTime::from_unix(0));
            let machine = ChannelFollower { peer, node, followed: &followed, presence: *presence, listening_since };
            for (index, tally) in offers.iter_mut().enumerate() {
                let Some(share) = rules.share(index, machine, self.now) else { continue };
                tally.adjust(share, TicketKey::of(node), true);
                percentiles[index].extend(rules.percentile(index, machine).map(|own| (share.is_connected, own)));
            }
        }
        let reporters = self.machines.len() as u64;
        (ChannelCount { rules: Some(rules), offers, reporters, ..ChannelCount::default() }, percentiles)
    }

    /// Signs all progress, lets time pass, and does so again.
    fn wait(&mut self, seconds: i64) {
        for step_s in [0, seconds] {
            self.now = self.now.plus_seconds(step_s);
            loop {
                let (count, percentiles) = self.count();
                let lowest = |index: usize, must_be_connected: bool| {
                    percentiles[index].iter().filter(|own| own.0 || !must_be_connected).map(|own| own.1).min()
                };
                let Some(progress) = progress(&count, lowest, self.now) else { break };
                self.policy = progress.next;
            }
        }
    }

    fn offer(&self, minor: u64) -> &Offer {
        self.policy.offer(&v(minor)).expect("it is offered")
    }

    /// The condition of the newest offer, after all progress.
    fn condition(&mut self) -> OfferCondition {
        self.wait(0);
        let count = self.count().0;
        let offer = self.policy.offers.last().expect("an offer");
        OfferResults { policy: &self.policy, offer, tally: count.offers.last().expect("a tally"), now: self.now }
            .condition()
    }
}

#[test]
fn a_stage_opens_a_soak_time_after_the_first_success_and_the_offer_is_good_after_the_last() {
    let mut fleet = TestFleet::new(2, 3);
    fleet.publish(1, PLAN);
    fleet.wait(10 * HOUR_S);
    assert_eq!(fleet.condition(), OfferCondition::AwaitsSuccess);
    fleet.report(0, 1, InstallOutcome::Installed);
    fleet.wait(HOUR_S - 1);
    assert_eq!(fleet.condition(), OfferCondition::Soaking { until: fleet.now.plus_seconds(1) });
    fleet.wait(1);
    assert_eq!((fleet.condition(), fleet.offer(1).open), (OfferCondition::AwaitsSuccess, 2));
    fleet.report(4, 1, InstallOutcome::Installed);
    assert_eq!(fleet.condition(), OfferCondition::Good);
}

#[test]
fn one_failed_canary_of_one_halts_and_the_public_reason_has_only_counts() {
    for threshold in [true, false] {
        let mut fleet = TestFleet::new(1, 30);
        fleet.policy.halt.take_if(|_| !threshold);
        fleet.publish(1, PLAN);
        fleet.report(0, 1, InstallOutcome::Failed);
        assert_eq!(fleet.condition(), OfferCondition::Halted);
        assert!(fleet.offer(1).halt_reason.as_ref().is_some_and(|reason| !reason.contains("secret")));
    }
}

#[test]
fn a_failure_keeps_the_next_stage_closed_also_during_its_retry() {
    let mut fleet = TestFleet::new(3, 3);
    fleet.publish(1, PLAN);
    fleet.report(0, 1, InstallOutcome::Installed);
    fleet.report(1, 1, InstallOutcome::Failed);
    fleet.report(1, 1, InstallOutcome::Began);
    fleet.wait(10 * HOUR_S);
    assert_eq!((fleet.condition(), fleet.offer(1).open), (OfferCondition::Failing, 1));
    fleet.report(1, 1, InstallOutcome::Installed);
    fleet.wait(0);
    assert_eq!(fleet.offer(1).open, 2);
}

#[test]
fn a_halt_needs_the_limit_among_enough_results() {
    let mut fleet = TestFleet::new(0, 20);
    fleet.publish(1, "100@now");
    (0..8).for_each(|machine| fleet.report(machine, 1, InstallOutcome::Installed));
    fleet.report(8, 1, InstallOutcome::RolledBack);
    assert_eq!(fleet.condition(), OfferCondition::Good, "1 of 9");
    fleet.report(9, 1, InstallOutcome::Failed);
    assert_eq!(fleet.condition(), OfferCondition::Halted, "2 of 10");
}

#[test]
fn successes_still_count_after_their_machines_have_moved_on() {
    let mut fleet = TestFleet::new(0, 10);
    fleet.publish(1, "100@now");
    (0..9).for_each(|machine| fleet.report(machine, 1, InstallOutcome::Installed));
    fleet.report(9, 1, InstallOutcome::Failed);
    fleet.publish(2, "100@now");
    (0..9).for_each(|machine| fleet.report(machine, 2, InstallOutcome::Installed));
    fleet.wait(0);
    assert_eq!(fleet.policy.rollback_target(fleet.now), Some(&v(1)));
}

#[test]
fn a_release_that_most_machines_have_run_for_an_hour_does_not_halt() {
    for (successes, expected) in [(1, OfferCondition::Halted), (5, OfferCondition::Good)] {
        let mut fleet = TestFleet::new(0, 10);
        fleet.publish(1, "100@now");
        (0..successes).for_each(|machine| fleet.report(machine, 1, InstallOutcome::Installed));
        fleet.wait(HOUR_S);
        (5..10).for_each(|machine| fleet.report(machine, 1, InstallOutcome::Failed));
        assert_eq!(fleet.condition(), expected, "{successes}");
    }
}

#[test]
fn silence_is_a_failure_in_the_end() {
    let mut fleet = TestFleet::new(1, 1);
    fleet.policy.halt = fleet.policy.halt.map(|halt| HaltThreshold { silence_s: Some(600), ..halt });
    fleet.publish(1, PLAN);
    fleet.report(0, 1, InstallOutcome::Began);
    fleet.wait(599);
    assert_eq!(fleet.condition(), OfferCondition::AwaitsSuccess);
    fleet.wait(1);
    assert_eq!(fleet.condition(), OfferCondition::Halted);
}

#[test]
fn only_failures_in_open_stages_since_the_offer_and_its_last_resume_count() {
    let mut fleet = TestFleet::new(1, 1);
    fleet.report(0, 1, InstallOutcome::Failed);
    fleet.wait(1);
    fleet.publish(1, PLAN);
    fleet.report(1, 1, InstallOutcome::Failed);
    assert_eq!(fleet.condition(), OfferCondition::AwaitsSuccess);
    fleet.report(0, 1, InstallOutcome::Failed);
    fleet.policy.offers[1].resumed_at = Some(fleet.now);
    fleet.wait(1);
    assert_eq!(fleet.condition(), OfferCondition::AwaitsSuccess);
    fleet.report(0, 1, InstallOutcome::Failed);
    assert_eq!(fleet.condition(), OfferCondition::Halted);
}

#[test]
fn a_step_that_fails_halts_the_release_that_needs_it() {
    let mut fleet = TestFleet::new(1, 1);
    fleet.publish(2, PLAN);
    fleet.releases[1] = Arc::new(Release { min_from: Some(v(1)), ..Release::clone(&samples::release(2)) });
    fleet.report(0, 1, InstallOutcome::Failed);
    assert_eq!(fleet.condition(), OfferCondition::Halted);
}

#[test]
fn each_platform_needs_a_success_and_has_its_own_failure_rate() {
    let mut fleet = TestFleet::new(10, 1);
    let arm: Platform = "linux-aarch64".parse().expect("a platform");
    fleet.machines[9].0.platform = Some(arm.clone());
    fleet.send(9);
    fleet.publish(1, PLAN);
    let mut build = Release::clone(&samples::release(1));
    build.id.platform = arm;
    fleet.releases.push(Arc::new(build));
    (0..9).for_each(|machine| fleet.report(machine, 1, InstallOutcome::Installed));
    assert_eq!(fleet.condition(), OfferCondition::AwaitsSuccess);
    fleet.report(9, 1, InstallOutcome::Failed);
    assert_eq!(fleet.condition(), OfferCondition::Halted);
}

#[test]
fn a_first_percentage_is_widened_to_a_connected_machine_and_a_first_label_is_not() {
    let mut fleet = TestFleet::new(0, 3);
    fleet.publish(1, "1@now,100@+1h");
    let mut order: Vec<(u16, usize)> = fleet.count().1[1].iter().map(|own| own.1).zip(0..).collect();
    order.sort_unstable();
    for (percentile, machine) in order {
        fleet.wait(0);
        assert_eq!(fleet.offer(1).stages[0].to.percent().map(u16::from), Some(percentile / 100 + 1));
        fleet.machines[machine].1 = MachinePresence::Away;
    }
    fleet.publish(2, PLAN);
    fleet.wait(10 * HOUR_S);
    assert_eq!(fleet.condition(), OfferCondition::NoCanary);
}

#[test]
fn a_later_stage_passes_without_machines_and_held_or_gone_ones_are_none() {
    let mut fleet = TestFleet::new(1, 1);
    let [held, gone] = ["office", "office"].map(|ring| fleet.join(ring));
    let (product, channel) = app();
    let gate = "hold".to_owned();
    fleet.machines[held].0.closed.push(ClosedGate { product, channel, gate, reason: String::new(), opens_at: None });
    fleet.send(held);
    fleet.publish(1, "ring=lab@now,ring=office@now,100@now");
    fleet.report(0, 1, InstallOutcome::Installed);
    fleet.wait(0);
    assert_eq!(fleet.offer(1).open, 2);
    fleet.machines[gone].1 = MachinePresence::Gone;
    fleet.wait(0);
    assert_eq!(fleet.offer(1).open, 3);
}

#[test]
fn no_stage_opens_in_a_pause() {
    let mut fleet = TestFleet::new(1, 1);
    fleet.publish(1, PLAN);
    fleet.policy.pause = Some(ChannelPause { since: fleet.now, reason: None });
    fleet.report(0, 1, InstallOutcome::Installed);
    fleet.wait(10 * HOUR_S);
    assert_eq!((fleet.condition(), fleet.offer(1).open), (OfferCondition::Paused, 1));
}

#[test]
fn by_the_clock_a_stage_needs_no_success_but_a_good_release_does() {
    let mut fleet = TestFleet::new(1, 1);
    fleet.policy.advance = AdvanceMode::Clock;
    fleet.publish(1, PLAN);
    fleet.wait(HOUR_S);
    assert!(fleet.policy.is_complete(fleet.offer(1), fleet.now));
    assert_eq!(fleet.condition(), OfferCondition::AwaitsSuccess);
    fleet.report(1, 1, InstallOutcome::Installed);
    assert_eq!(fleet.condition(), OfferCondition::Good);
}

#[test]
fn a_release_on_probation_survives_any_number_of_newer_ones() {
    let mut fleet = TestFleet::new(1, 1);
    for minor in 1..40 {
        fleet.publish(minor, PLAN);
        match minor {
            3 => fleet.report(0, 3, InstallOutcome::Began),
            20 => fleet.report(0, 3, InstallOutcome::Installed),
            _ => {}
        }
        fleet.wait(200);
        assert!(fleet.policy.offers.len() <= OFFERS_SOFT_LIMIT);
    }
    assert!(fleet.policy.is_complete(fleet.offer(3), fleet.now));
}

#[test]
fn a_machine_that_joins_during_a_rollout_counts() {
    for (outcome, expected) in [(InstallOutcome::Installed, 2), (InstallOutcome::Failed, 1)] {
        let mut fleet = TestFleet::new(0, 2);
        fleet.publish(1, PLAN);
        fleet.wait(1);
        let newcomer = fleet.join("lab");
        fleet.report(newcomer, 1, outcome);
        fleet.wait(HOUR_S);
        assert_eq!((fleet.offer(1).open, fleet.policy.is_halted(&v(1))), (expected, expected == 1));
    }
}

#[test]
fn a_second_release_does_not_halt_the_first_for_a_machine_that_was_set_up_wrongly() {
    let mut fleet = TestFleet::new(0, 0);
    let [works, fails] = ["shop", "shop"].map(|ring| fleet.join(ring));
    fleet.report(works, 0, InstallOutcome::Installed);
    fleet.report(fails, 0, InstallOutcome::Failed);
    fleet.publish(1, PLAN);
    fleet.wait(1);
    assert_eq!(fleet.policy.rollback_target(fleet.now), Some(&v(0)));
}

#[test]
fn the_failure_of_a_machine_with_0_1_0_counts_after_a_newer_release() {
    let mut fleet = TestFleet::new(3, 1);
    fleet.machines.iter_mut().for_each(|(status, _)| status.platform = None);
    fleet.publish(1, PLAN);
    fleet.report(0, 1, InstallOutcome::Installed);
    fleet.report(1, 1, InstallOutcome::Failed);
    fleet.wait(0);
    fleet.publish(2, PLAN);
    fleet.wait(2 * HOUR_S);
    assert_eq!(fleet.offer(1).open, 1);
}

#[test]
fn no_stage_opens_because_the_last_machine_has_gone() {
    let mut fleet = TestFleet::new(1, 0);
    fleet.publish(1, PLAN);
    fleet.wait(2 * HOUR_S);
    fleet.machines.clear();
    assert_eq!(fleet.condition(), OfferCondition::NoCanary);
}

#[test]
fn an_old_failure_does_not_count_when_its_release_is_offered_again() {
    let mut fleet = TestFleet::new(0, 1);
    fleet.report(0, 1, InstallOutcome::Failed);
    let record = fleet.machines[0].0.products.entry(app()).or_default();
    record.results.extend(record.last.as_ref().and_then(InstallResult::of));
    fleet.report(0, 2, InstallOutcome::Installed);
    fleet.wait(1);
    fleet.publish(1, "100@now");
    fleet.send(0);
    assert_ne!(fleet.condition(), OfferCondition::Halted);
}

#[test]
fn a_release_that_fails_on_most_machines_is_not_good() {
    let mut fleet = TestFleet::new(0, 4);
    fleet.publish(1, "100@now");
    fleet.report(0, 1, InstallOutcome::Installed);
    assert_eq!(fleet.condition(), OfferCondition::Good);
    fleet.report(1, 1, InstallOutcome::Failed);
    assert_eq!(fleet.condition(), OfferCondition::Failing);
}

proptest! {
    #[test]
    fn newcomers_vote_and_prevent_no_halt(
        honest in prop::collection::vec(any::<bool>(), 16),
        newcomers in prop::collection::vec(any::<bool>(), 0..100),
    ) {
        let outcome = |works| if works { InstallOutcome::Installed } else { InstallOutcome::Failed };
        let mut fleet = TestFleet::new(0, 16);
        fleet.publish(1, "100@now");
        fleet.wait(1);
        honest.iter().zip(0..).for_each(|(works, machine)| fleet.report(machine, 1, outcome(*works)));
        let all_failures = honest.iter().chain(&newcomers).filter(|works| !**works).count();
        let is_over_the_limit = 5 * all_failures >= honest.len() + newcomers.len();
        for works in newcomers {
            let machine = fleet.join("shop");
            fleet.report(machine, 1, outcome(works));
        }
        let failures = honest.iter().filter(|works| !**works).count();
        prop_assert_eq!(fleet.condition() == OfferCondition::Halted, failures >= 4 || is_over_the_limit);
    }
}

#[test]
fn an_unhealthy_machine_counts_against_a_rollout_only_while_that_is_under_way() {
    for (stages, installed, expected) in [
        (PLAN, 1, OfferCondition::Halted),
        ("100@now", 1, OfferCondition::Halted),
        ("100@now", 2, OfferCondition::Good),
    ] {
        let mut fleet = TestFleet::new(1, 1);
        fleet.policy.halt.iter_mut().for_each(|halt| halt.min_reports = 1);
        fleet.publish(1, stages);
        (0..installed).for_each(|machine| fleet.report(machine, 1, InstallOutcome::Installed));
        fleet.wait(60);
        fleet.break_service(0);
        assert_eq!(fleet.condition(), expected, "{stages} {installed}");
    }
}

#[test]
fn one_machine_that_cannot_roll_back_halts_an_irreversible_release() {
    let mut fleet = TestFleet::new(0, 30);
    fleet.publish(1, "100@now");
    (1..20).for_each(|machine| fleet.report(machine, 1, InstallOutcome::Installed));
    fleet.report(0, 1, InstallOutcome::Failed);
    assert_eq!(fleet.condition(), OfferCondition::Good);
    fleet.edit(0, |record| (record.runs, record.min_version) = (Some(v(1)), Some(v(1))));
    assert_eq!(fleet.condition(), OfferCondition::Halted);
}
