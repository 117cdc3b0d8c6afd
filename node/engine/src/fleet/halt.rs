//! The automatic halt: decides whether so many installs of a release failed that its channel is paused.
//!
//! Each node has one vote. It counts only if the node was known before the channel pointed to the release, and if the
//! rollout has reached the node. So an attacker cannot add votes with machines that join later (a Sybil attack). A node
//! that starts an install and never reports its end counts as failed: the release may have broken the machine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::outcome::{InstallOutcome, InstallReport};
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPolicy, HaltThreshold, RolloutOpening, percentile_of};
use updraft_protocol::time::UtcTime;

use crate::io::NodeRecord;
use crate::metadata::catalog::CatalogView;

/// The results of installs of a release, as nodes have reported them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct InstallTally {
    /// Number of nodes that run the release.
    pub installed: u64,
    /// Number of nodes on which the install failed or was rolled back.
    pub failed: u64,
    /// Number of nodes that have begun the install and not yet reported its end.
    pub pending: u64,
    /// Number of install results that count towards an automatic halt (votes). A node that does not report in time
    /// counts as failed.
    pub votes: u64,
    /// Number of failures among the results that count towards an automatic halt.
    pub votes_failed: u64,
    /// The part of `votes_failed` that comes from nodes that did not report in time.
    #[serde(skip)]
    pub votes_silent: u64,
}

/// The artifacts whose installs count towards halting a release: its own builds, and the builds of intermediate
/// releases that older nodes must install first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CountedBuilds {
    /// Builds of the release itself.
    pub own: BTreeSet<Digest>,
    /// Maps each build of an intermediate release to the builds of the final release that it leads to. The rollout of
    /// an intermediate build has reached a node if the rollout of one of those final builds has.
    pub intermediate: BTreeMap<Digest, BTreeSet<Digest>>,
}

impl CountedBuilds {
    /// Collects the builds whose installs count towards halting `target`, the version that the channel points to.
    pub fn of(view: &CatalogView, (product, channel): &(Product, Channel), target: &Version) -> Self {
        let offered = || view.releases_of(product).iter().filter(|release| release.channels.contains(channel));
        let targets: Vec<&Arc<Release>> = offered().filter(|release| release.id.version == *target).collect();
        let own: BTreeSet<Digest> = targets.iter().map(|release| release.artifact).collect();
        let mut intermediate = BTreeMap::new();
        for step in offered().filter(|release| release.id.version < *target) {
            let leads_to = |target: &&&Arc<Release>| {
                let platforms = [&step.id.platform, &target.id.platform];
                target.min_from.is_some() && (platforms[0] == platforms[1] || platforms.contains(&&Platform::any()))
            };
            let builds: BTreeSet<Digest> = targets.iter().filter(leads_to).map(|target| target.artifact).collect();
            if !builds.is_empty() && !own.contains(&step.artifact) {
                intermediate.insert(step.artifact, builds);
            }
        }
        Self { own, intermediate }
    }

    /// Whether the rollout has reached a node that reports on `artifact`; `None` if the artifact is unrelated to the
    /// release.
    fn is_reached(&self, artifact: &Digest, is_open: impl Fn(&Digest) -> bool) -> Option<bool> {
        if self.own.contains(artifact) {
            return Some(is_open(artifact));
        }
        self.intermediate.get(artifact).map(|targets| targets.iter().any(is_open))
    }
}

/// The inputs for counting the install results of a channel's current release.
#[derive(Debug, Clone, Copy)]
pub(super) struct TallyQuery<'a> {
    pub(super) followed: &'a (Product, Channel),
    pub(super) policy: &'a ChannelPolicy,
    /// The artifacts whose installs count for the release.
    pub(super) builds: &'a CountedBuilds,
    /// Time since which the seed has been able to receive reports. `None` if it cannot receive any now; a node that
    /// does not report is then not counted as failed.
    pub(super) listening_since: Option<UtcTime>,
}

impl InstallTally {
    /// Adds the tally of one node to this tally if `is_added`, and otherwise subtracts it.
    pub(super) fn adjust(&mut self, one: &Self, is_added: bool) {
        for (sum, one) in [
            (&mut self.installed, one.installed),
            (&mut self.failed, one.failed),
            (&mut self.pending, one.pending),
            (&mut self.votes, one.votes),
            (&mut self.votes_failed, one.votes_failed),
            (&mut self.votes_silent, one.votes_silent),
        ] {
            *sum = if is_added { *sum + one } else { sum.saturating_sub(one) };
        }
    }
}

/// The tally of one node: whether it runs the channel's current release, and how its install of that release ended.
/// Reports on other channels, or from before the channel pointed to the release, do not count.
pub(super) fn count(query: TallyQuery<'_>, peer: &PeerId, node: &NodeRecord, now: UtcTime) -> InstallTally {
    let TallyQuery { followed, policy, builds, listening_since } = query;
    let Some(record) = node.product(followed) else { return InstallTally::default() };
    let runs_it = record.runs.is_some() && record.runs == policy.version;
    let mut tally = InstallTally { installed: u64::from(runs_it), ..InstallTally::default() };
    let Some(last) = &record.last else { return tally };
    let clock = policy.rollout_time(now);
    let is_open = |artifact: &Digest| {
        // A full rollout needs no percentile, which saves a hash.
        policy.rollout.is_full_at(clock) || {
            let percentile = percentile_of(artifact, peer.as_bytes());
            policy.rollout.opens_at(percentile, &node.status.labels, clock) == RolloutOpening::Now
        }
    };
    let is_earlier = policy.since.is_some_and(|since| last.at < since);
    let Some(is_reached) = builds.is_reached(&last.artifact, is_open).filter(|_| !is_earlier) else { return tally };
    match last.outcome {
        InstallOutcome::Installed => {}
        InstallOutcome::Failed | InstallOutcome::RolledBack => tally.failed = 1,
        InstallOutcome::Began => tally.pending = 1,
    }
    let verdict = has_failed(policy, last, listening_since, now);
    if let Some(failed) = verdict.filter(|_| is_reached && has_vote(node, policy, last)) {
        (tally.votes, tally.votes_failed) = (1, u64::from(failed));
        tally.votes_silent = u64::from(failed && last.outcome == InstallOutcome::Began);
    }
    tally
}

/// Whether the install in the report `last` counts as failed; `None` while that is undecided. An install that began and
/// was never reported as ended fails after the policy's `silence_s`, counted from its start or from `listening_since`,
/// whichever is later.
fn has_failed(
    policy: &ChannelPolicy,
    last: &InstallReport,
    listens_since: Option<UtcTime>,
    now: UtcTime,
) -> Option<bool> {
    match last.outcome {
        InstallOutcome::Installed => Some(false),
        InstallOutcome::Failed | InstallOutcome::RolledBack => Some(true),
        InstallOutcome::Began => {
            let silence_s = i64::try_from(policy.halt?.silence_s?).unwrap_or(i64::MAX);
            let since = listens_since?.max(last.at);
            (now.seconds_since(since) >= silence_s).then_some(true)
        }
    }
}

fn has_vote(node: &NodeRecord, policy: &ChannelPolicy, last: &InstallReport) -> bool {
    let Some(since) = policy.since else { return false };
    let was_known = node.may_vote_since.is_some_and(|granted| granted <= since);
    was_known && !is_forgiven(policy, last)
}

/// Whether an unsuccessful install no longer counts, because the channel was resumed after it. Successful installs from
/// before the resume still count.
pub(crate) fn is_forgiven(policy: &ChannelPolicy, last: &InstallReport) -> bool {
    last.outcome != InstallOutcome::Installed && policy.resumed_at.is_some_and(|resumed_at| last.at <= resumed_at)
}

/// The built-in halt threshold: a release that has failed on every machine so far must not reach more machines. Applies
/// to every channel, in addition to the configured threshold.
pub const FAILED_EVERYWHERE: HaltThreshold = HaltThreshold { failures_percent: 100, min_reports: 3, silence_s: None };

/// Decides whether a channel must halt. Returns the reason, or `None` if the rollout continues. The reason is public,
/// so it contains only counts and no text from the nodes' reports, which only the seed may see.
pub fn evaluate(policy: &ChannelPolicy, tally: &InstallTally) -> Option<String> {
    let version = policy.version.as_ref().filter(|_| !policy.paused)?;
    let limits = [policy.halt, Some(FAILED_EVERYWHERE)];
    let halt = limits.into_iter().flatten().find(|halt| halt.is_reached(tally.votes_failed, tally.votes))?;
    let silent = match tally.votes_silent {
        0 => String::new(),
        silent => format!("; {silent} of these began to install it and never reported the end"),
    };
    let why = if halt == FAILED_EVERYWHERE {
        "that always halts a rollout".to_owned()
    } else {
        format!("the limit is {} %", halt.failures_percent)
    };
    Some(format!("{version} failed on {} of {} nodes, and {why}{silent}", tally.votes_failed, tally.votes))
}

#[cfg(test)]
mod tests {
    use super::super::registry::NodeRegistry;
    use super::*;
    use proptest::prelude::*;
    use updraft_protocol::node_status::{Label, NodeStatus, ProductRecord};
    use updraft_protocol::rollout::{PercentStage, Rollout, RolloutSchedule};

    fn at(seconds: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000 + seconds)
    }

    fn app() -> (Product, Channel) {
        ("app".parse().expect("a name"), Channel::stable())
    }

    fn artifact() -> Digest {
        Digest::of(b"artifact")
    }

    fn peer(number: u32) -> PeerId {
        PeerId::from_bytes(&number.to_be_bytes()).expect("a valid length")
    }

    fn policy() -> ChannelPolicy {
        ChannelPolicy {
            since: Some(at(0)),
            halt: Some(HaltThreshold { failures_percent: 20, min_reports: 5, silence_s: Some(600) }),
            version: Some(Version::new(1, 1, 0)),
            ..ChannelPolicy::default()
        }
    }

    fn node(known: i64, outcome: InstallOutcome, reported: i64) -> NodeRecord {
        let attempt = InstallReport {
            number: 1,
            version: Version::new(1, 1, 0),
            artifact: artifact(),
            outcome,
            at: at(reported),
            text: "it broke".to_owned(),
        };
        let record = ProductRecord { runs: None, last: Some(attempt) };
        NodeRecord {
            last_seen: at(reported),
            may_vote_since: Some(at(known)),
            products: [(app(), record)].into_iter().collect(),
            ..NodeRecord::new(at(known))
        }
    }

    /// One build, and an intermediate release that leads to it.
    fn builds() -> CountedBuilds {
        let intermediate = BTreeMap::from([(release_between(), BTreeSet::from([artifact()]))]);
        CountedBuilds { own: BTreeSet::from([artifact()]), intermediate }
    }

    fn release_between() -> Digest {
        Digest::of(b"a release_between")
    }

    /// The tally of all nodes at a seed that has listened since `since`.
    fn tally_since(since: Option<i64>, policy: &ChannelPolicy, nodes: &[NodeRecord], now: i64) -> InstallTally {
        let (followed, builds) = (app(), builds());
        let query = TallyQuery { followed: &followed, policy, builds: &builds, listening_since: since.map(at) };
        let mut all = InstallTally::default();
        for (number, node) in (0..).zip(nodes) {
            all.adjust(&count(query, &peer(number), node, at(now)), true);
        }
        all
    }

    fn tally(policy: &ChannelPolicy, nodes: &[NodeRecord], now: i64) -> InstallTally {
        tally_since(Some(0), policy, nodes, now)
    }

    fn halts(policy: &ChannelPolicy, nodes: &[NodeRecord], now: i64) -> bool {
        evaluate(policy, &tally(policy, nodes, now)).is_some()
    }

    #[test]
    fn failures_beyond_the_threshold_halt_and_the_public_reason_has_only_counts() {
        let mut nodes = vec![node(-10, InstallOutcome::Installed, 5); 8];
        nodes.push(node(-10, InstallOutcome::RolledBack, 5));
        assert!(!halts(&policy(), &nodes, 10), "1 of 9");
        nodes.push(node(-10, InstallOutcome::Failed, 5));
        let tally = tally(&policy(), &nodes, 10);
        let reason = evaluate(&policy(), &tally).expect("2 of 10");
        assert!(reason.contains("2 of 10 nodes") && !reason.contains("it broke"), "{reason}");
        assert!(!halts(&ChannelPolicy { halt: None, ..policy() }, &nodes, 10));
        assert!(!halts(&ChannelPolicy { paused: true, ..policy() }, &nodes, 10), "there is nothing left to halt");
        assert!(!halts(&ChannelPolicy { since: Some(at(-20)), ..policy() }, &nodes, 10), "nobody was known before");
    }

    #[test]
    fn a_release_that_failed_everywhere_always_halts() {
        for policy in [ChannelPolicy { halt: None, ..policy() }, policy()] {
            let mut nodes = vec![node(-10, InstallOutcome::Failed, 5); 2];
            assert!(!halts(&policy, &nodes, 10), "two machines may share a fault of their own");
            nodes.push(node(-10, InstallOutcome::RolledBack, 5));
            assert!(halts(&policy, &nodes, 10));
            nodes.push(node(-10, InstallOutcome::Installed, 5));
            assert!(!halts(&policy, &nodes, 10), "it works somewhere");
        }
    }

    #[test]
    fn a_halt_needs_a_minimum_of_ended_installs() {
        let mut nodes = vec![node(-10, InstallOutcome::Failed, 5); 3];
        nodes.push(node(-10, InstallOutcome::Installed, 5));
        assert!(!halts(&policy(), &nodes, 10), "three of four");
        nodes.push(node(-10, InstallOutcome::Installed, 5));
        assert!(halts(&policy(), &nodes, 10), "three of five");
    }

    #[test]
    fn silence_is_a_failure_in_the_end() {
        let silent = vec![node(-10, InstallOutcome::Began, 5); 5];
        assert!(!halts(&policy(), &silent, 604));
        assert!(halts(&policy(), &silent, 605));
        let halt = HaltThreshold { silence_s: None, ..policy().halt.expect("set") };
        assert!(!halts(&ChannelPolicy { halt: Some(halt), ..policy() }, &silent, 100_000));
    }

    #[test]
    fn silence_does_not_count_while_the_seed_is_not_listening() {
        let began = vec![node(-10, InstallOutcome::Began, 5); 5];
        let votes = |since, now| tally_since(since, &policy(), &began, now).votes;
        assert_eq!(votes(None, 100_000), 0, "there is no session at all");
        assert_eq!(votes(Some(3_600), 4_199), 0, "the seed was away for an hour, and came back just now");
        assert_eq!(votes(Some(3_600), 4_200), 5);
    }

    #[test]
    fn failures_before_a_resume_are_forgiven() {
        let failed = vec![node(-10, InstallOutcome::Failed, 5); 5];
        let resumed = ChannelPolicy { resumed_at: Some(at(20)), ..policy() };
        assert!(!halts(&resumed, &failed, 30));
        let again = vec![node(-10, InstallOutcome::Failed, 21); 5];
        assert!(halts(&resumed, &again, 30));
        let works = vec![node(-10, InstallOutcome::Installed, 5); 21];
        assert!(!halts(&resumed, &[again, works].concat(), 30), "5 of 26");
    }

    #[test]
    fn a_result_from_before_the_channel_offered_the_release_is_no_vote() {
        let tried_on_beta = vec![node(-10, InstallOutcome::Failed, -1); 5];
        assert_eq!(tally(&policy(), &tried_on_beta, 10), InstallTally::default());
        assert!(halts(&policy(), &vec![node(-10, InstallOutcome::Failed, 0); 5], 10), "from that second on it is");
    }

    #[test]
    fn a_node_that_never_left_the_release_runs_it_and_has_no_vote_on_it() {
        let mut node = node(-10, InstallOutcome::Installed, -5);
        node.products[0].1.runs = Some(Version::new(1, 1, 0));
        assert_eq!(tally(&policy(), &[node], 10), InstallTally { installed: 1, ..InstallTally::default() });
    }

    #[test]
    fn a_node_on_another_channel_has_no_vote_and_dilutes_none() {
        let mut nodes = vec![node(-10, InstallOutcome::Installed, 5); 50];
        for node in &mut nodes {
            node.products[0].0.1 = "beta".parse().expect("a name");
        }
        nodes.extend(vec![node(-10, InstallOutcome::Failed, 5); 10]);
        let tally = tally(&policy(), &nodes, 10);
        assert_eq!((tally.installed, tally.votes, tally.votes_failed), (0, 10, 10));
    }

    /// A node that reports this outcome for another release.
    fn of_another(artifact: Digest, outcome: InstallOutcome) -> NodeRecord {
        let mut node = node(-10, outcome, 5);
        node.products[0].1.last.as_mut().expect("an install").artifact = artifact;
        node
    }

    fn on_intermediate(outcome: InstallOutcome) -> NodeRecord {
        of_another(release_between(), outcome)
    }

    #[test]
    fn a_stepping_stone_that_breaks_machines_halts_the_rollout_of_its_target() {
        let failed = vec![on_intermediate(InstallOutcome::Failed); 5];
        assert!(halts(&policy(), &failed, 10));
        let stepped = tally(&policy(), &vec![on_intermediate(InstallOutcome::Installed); 5], 10);
        assert_eq!((stepped.installed, stepped.votes, stepped.votes_failed), (0, 5, 0), "they do not run the release");
        let nobody_yet = vec![PercentStage { percent: 0, at: at(0) }];
        let staged =
            ChannelPolicy { rollout: Rollout { start: at(0), stages: nobody_yet, ..Rollout::full() }, ..policy() };
        assert_eq!(tally(&staged, &failed, 10).votes, 0, "whose turn for the target has not come has no vote");
    }

    #[test]
    fn only_the_builds_of_the_release_count() {
        let others = vec![of_another(Digest::of(b"another"), InstallOutcome::Failed); 5];
        assert_eq!(tally(&policy(), &others, 10), InstallTally::default());
    }

    #[test]
    fn nodes_that_the_rollout_has_not_reached_have_no_vote() {
        let stages = vec![PercentStage { percent: 10, at: at(0) }];
        let in_stages = ChannelPolicy { rollout: Rollout { start: at(0), stages, ..Rollout::full() }, ..policy() };
        let nodes = vec![node(-10, InstallOutcome::Failed, 5); 1_000];
        let counted = tally(&in_stages, &nodes, 10);
        assert_eq!(counted.failed, 1_000, "all of them are shown");
        assert!((50..150).contains(&counted.votes), "{counted:?}");
    }

    #[test]
    fn nodes_whose_label_comes_first_have_a_vote() {
        let label = |text: &str| text.parse::<Label>().expect("a label");
        let first: RolloutSchedule = "ring=lab@now,100@+1d".parse().expect("a schedule");
        let lab_first = ChannelPolicy { rollout: first.resolve(at(0)).expect("in order"), ..policy() };
        let mut nodes = vec![node(-10, InstallOutcome::Failed, 5); 20];
        for node in nodes.iter_mut().take(5) {
            node.status.labels.insert(label("ring"), label("lab"));
        }
        assert_eq!(tally(&lab_first, &nodes, 10).votes, 5);
        assert!(halts(&lab_first, &nodes, 10));
    }

    proptest! {
        /// The reports of nodes that joined after the release never affect the channel.
        #[test]
        fn nodes_that_came_later_change_nothing(
            honest in prop::collection::vec(any::<bool>(), 0..30),
            later in prop::collection::vec((1..1_000_i64, 0..3_u8), 0..300),
        ) {
            let outcome = |kind| [InstallOutcome::Failed, InstallOutcome::Began, InstallOutcome::RolledBack][usize::from(kind)];
            let mut nodes: Vec<NodeRecord> = honest
                .iter()
                .map(|works| node(-10, if *works { InstallOutcome::Installed } else { InstallOutcome::Failed }, 5))
                .collect();
            let without = halts(&policy(), &nodes, 5_000);
            nodes.extend(later.into_iter().map(|(known, kind)| node(known, outcome(kind), known + 1)));
            prop_assert_eq!(halts(&policy(), &nodes, 5_000), without);
        }

        /// However often one node reports, it has one vote.
        #[test]
        fn a_node_that_reports_a_thousand_times_counts_once(others in 0..20_u32, failing in 1..1_000_u64) {
            let mut ledger = NodeRegistry::default();
            let status = |outcome, number| {
                let mut record = node(0, outcome, 0).products[0].1.clone();
                record.last.as_mut().expect("an install").number = number;
                NodeStatus { products: [(app(), record)].into(), ..NodeStatus::default() }
            };
            for number in 0..=others {
                ledger.mark_seen(&peer(number), at(-10));
                ledger.apply_status(&peer(number), status(InstallOutcome::Installed, 0), at(-10));
                ledger.apply_status(&peer(number), status(InstallOutcome::Installed, 1), at(1));
            }
            for number in 2..2 + failing {
                ledger.apply_status(&peer(0), status(InstallOutcome::Failed, number), at(2));
            }
            let nodes: Vec<NodeRecord> = ledger.nodes().values().cloned().collect();
            let tally = tally(&policy(), &nodes, 3);
            prop_assert_eq!((tally.votes_failed, tally.failed), (1, 1));
            // Sixteen newcomers a day have a vote.
            prop_assert_eq!(tally.votes, u64::from(others + 1).min(16));
        }
    }
}
