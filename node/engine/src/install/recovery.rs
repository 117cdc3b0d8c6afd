//! Continues an install after a restart: the journal says what had begun, and the link says how far it came.
//!
//! Every start of the node during a trial counts as an attempt, and is written down first. So a release that
//! crashes the node or the machine is given up, too.

use std::collections::BTreeMap;

use updraft_protocol::digest::Digest;

use super::inspection::LastLook;
use super::{FAILURES_BEFORE, Goal, Holds, Subscription, SubscriptionSpec};
use crate::io::{ActivationSettings, InstallDirection, InstallState, InstalledRelease, JournalEntry, StartMethod};

impl Subscription {
    /// A subscription as a node finds it at start.
    pub(crate) fn restore(spec: SubscriptionSpec, mut found: Recovered, now_ms: u64) -> Self {
        let mut subscription = Self {
            spec,
            is_assigned: found.is_assigned,
            state: InstallState::Idle,
            installed: found.installed.clone(),
            previous: found.previous.take(),
            reason: String::new(),
            decision: None,
            quarantine: std::mem::take(&mut found.quarantine),
            failures: FAILURES_BEFORE,
            barred: None,
            holds: std::mem::take(&mut found.holds),
            trial: std::mem::take(&mut found.trial),
            wish: None,
            last: found.journal.as_ref().and_then(|line| line.last.clone()),
            results: found.journal.as_ref().map(|line| line.results.clone()).unwrap_or_default(),
            skip_rollout: None,
            takes_turns: false,
            replaces: false,
            goal: None,
            retries: Vec::new(),
            look: LastLook::default(),
            effects: Vec::new(),
        };
        subscription.state = subscription.rest();
        match found.journal.take() {
            Some(JournalEntry {
                to: Some(to),
                from,
                state,
                transaction,
                attempts,
                direction,
                remaining_ms,
                reason,
                ..
            }) if state.is_uninterruptible() => {
                let why = reason;
                let goal = Goal { attempts, direction, left_ms: remaining_ms, why, ..Goal::new(transaction, from, to) };
                subscription.resume(goal, state, &found, now_ms);
            }
            journal => match (found.installed.clone(), found.stands.clone(), journal) {
                // What ran here did not stay up, whatever it had proved before.
                (Some(installed), Some(stands), Some(journal)) if !found.is_at(&installed) => {
                    subscription.put_back(journal.transaction, installed, stands, &found);
                }
                // The node may have been killed while it unpacked, or before it removed what a commit left.
                _ => subscription.collect(),
            },
        }
        subscription
    }

    /// While the node was down, a launcher that counted failed starts put `current` back to `stands`, or a
    /// person had enough of what ran.
    fn put_back(&mut self, transaction: String, left: InstalledRelease, stands: InstalledRelease, found: &Recovered) {
        let reason = format!("`current` was rolled back while the node did not run{}", found.why_failed(&left));
        self.go_back(transaction, left, stands, InstallDirection::Back, &reason, found.runs);
    }

    /// Goes on with an attempt that stood at `was`.
    fn resume(&mut self, mut goal: Goal, was: InstallState, found: &Recovered, now_ms: u64) {
        let is_switched = found.is_at(&goal.to);
        let runs = found.runs && is_switched;
        if was == InstallState::RollingBack {
            goal.runs = runs;
            // A start of the node that is a start of the release is the one that the line counts.
            goal.attempts = goal.attempts.saturating_sub(u32::from(runs));
            self.goal = Some(goal);
            // Swapping the link once more does no harm.
            return self.arm();
        }
        if was != InstallState::Armed
            && !is_switched
            && let Some(stands) = found.stands.clone()
        {
            return self.put_back(goal.transaction, goal.to, stands, found);
        }
        let why = found.why_failed(&goal.to);
        if was != InstallState::Armed && found.current.is_none() && !why.is_empty() {
            // Before the first release there was only the program that installed it.
            self.goal = Some(goal);
            return self.roll_back(
                InstallDirection::Back,
                &format!("`current` was taken away while the node did not run{why}"),
            );
        }
        self.state = was;
        // If starting the release means starting this node, the first start after the switch was counted already.
        let is_counted = runs && was != InstallState::Probation;
        let started = goal.attempts;
        goal.attempts = started.saturating_add(u32::from(!is_counted));
        if self.trial.is_exhausted(goal.attempts) {
            let why = found.why_failed(&goal.to);
            self.goal = Some(goal);
            let reason = format!("it was started {started} times and did not prove itself{why}");
            return self.roll_back(InstallDirection::Back, &reason);
        }
        if !is_switched {
            goal.attempts = started;
            self.goal = Some(goal);
            return self.arm();
        }
        if runs {
            goal.left_ms = None;
        }
        self.goal = Some(goal);
        if is_counted {
            // The next line is another state's, so that the next start counts.
            self.state = InstallState::Switched;
        } else {
            self.enter(InstallState::Switched);
        }
        let is_unit = matches!(self.trial.activation.as_ref().map(|a| &a.starter), Some(StartMethod::Unit(_)));
        // systemd keeps a unit up by itself.
        if runs || (is_unit && was == InstallState::Probation) { self.started(now_ms) } else { self.start(now_ms) }
    }
}

/// What a node finds about a directory when it starts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The last journal line.
    pub journal: Option<JournalEntry>,
    /// What was committed last.
    pub installed: Option<InstalledRelease>,
    /// What was committed before that.
    pub previous: Option<InstalledRelease>,
    /// What `current` points at, below `releases/`.
    pub current: Option<String>,
    /// The same release, if it is there and was installed in this directory before.
    pub stands: Option<InstalledRelease>,
    /// Artifacts that failed here, and what went wrong.
    pub quarantine: BTreeMap<Digest, String>,
    /// What an operator keeps from being installed.
    pub holds: Holds,
    /// How a release is started and checked, by the current configuration.
    pub trial: ActivationSettings,
    /// This process is what the subscription starts, and it was started after the last switch. So the release has
    /// started.
    pub runs: bool,
    /// The last failure that the launcher of this node saw: the tree below `releases/`, and how it failed.
    pub launch_failure: Option<(String, String)>,
    /// The seed assigned the product to this machine.
    pub is_assigned: bool,
}

impl Recovered {
    /// How the launcher saw this release fail, as the end of a sentence.
    fn why_failed(&self, release: &InstalledRelease) -> String {
        let failure = self.launch_failure.as_ref().filter(|(failed, _)| *failed == release.release_dir);
        failure.map(|(_, reason)| format!(": {reason}")).unwrap_or_default()
    }

    fn is_at(&self, release: &InstalledRelease) -> bool {
        self.current.as_deref() == Some(&release.release_dir)
    }
}
