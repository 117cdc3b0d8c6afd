//! The status that a node reports to seeds: name, labels, installed versions, install results, and why it does not
//! update.
//!
//! Each report is complete, and the node repeats it in every new session. If a session breaks off, the last report may
//! be lost, so the node reconnects to a seed. An install never waits for a report. A seed has few neighbours at a time,
//! so a node connects to one after a random delay if its status has changed, and otherwise once a day. A machine that
//! the seed does not see for days is off, or has a problem. Seeds ignore the reports of guests.

use std::collections::BTreeMap;

use rand::RngExt as _;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::{MAX_CLOSED_GATES, MAX_REPORTED_PRODUCTS};
use updraft_protocol::members::MemberRole;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::{ClosedGate, NodeStatus, ProductRecord};
use updraft_protocol::outcome::{FailureOutput, InstallOutcome, InstallReport, truncate_message};
use updraft_protocol::patch::RECOMPRESSING_SCHEMA;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use crate::engine::Engine;
use crate::fleet::machine_status::DOWNLOADING;
use crate::install::Subscription;
use crate::install::plan::{GateName, PlanVerdict, REMOVAL_PREFIX};
use crate::io::token_bucket::{TokenBucket, TokenRate};
use crate::io::{Effect, EventKind, NodeRecord, Now, StoreEffect, SwarmEffect, WallTimer};
use crate::transfer::wanted::DownloadStage;

/// Range of the delay before a node connects to its seed to report a failure, which may have to halt a rollout.
const FAILURE_DELAY_MS: (u64, u64) = (500, 4_000);
/// Range of the delay before a node connects to its seed to report an install.
const INSTALL_DELAY_MS: (u64, u64) = (2_000, 60_000);
/// Range of the delay before a node connects to its seed to report a status change other than an install.
const CHANGE_DELAY_MS: (u64, u64) = (60_000, 1_800_000);
/// Minimum and maximum seconds between two check-ins. In a check-in, a node connects to its seed although it has no
/// change to report.
pub(crate) const CHECK_IN_INTERVAL_S: (i64, i64) = (18 * 3_600, 24 * 3_600);
/// Length below which a session with a seed may have been cut off because the seed is overloaded. Reconnecting soon
/// would prolong the overload.
const SHORT_SESSION_MS: u64 = 10_000;
/// Rate limit on status reports to seeds, below the rate at which a seed drops reports. A change that would exceed the
/// limit goes into the next report.
const SEND_RATE: TokenRate = TokenRate { per_second: 1, burst: 32 };
/// Smallest change in the expected opening time of a gate that is worth a new status report, in seconds.
const OPENS_AT_TOLERANCE_S: i64 = 60;

/// The last status sent to seeds, and the schedule of the next report.
#[derive(Debug)]
pub(crate) struct StatusReporter {
    sent: Option<NodeStatus>,
    /// Monotonic time at which to connect to a seed to report a status change; `None` if no such connection is
    /// scheduled.
    seek_at_ms: Option<u64>,
    /// Timer for the daily check-in. While it runs, the machine connects to a seed only to report a change.
    check_in: Option<WallTimer>,
    /// Rate limiter for reports.
    rate: TokenBucket,
}

impl Default for StatusReporter {
    fn default() -> Self {
        Self { sent: None, seek_at_ms: None, check_in: None, rate: TokenBucket::full(SEND_RATE, 0) }
    }
}

/// Whether a node's status has changed enough to be reported again. The reason texts of gates are not compared, because
/// some contain an age and change all the time.
fn has_changed(old: &NodeStatus, new: &NodeStatus) -> bool {
    let is_same = |old: &ClosedGate, new: &ClosedGate| {
        let same_opening = match (old.opens_at, new.opens_at) {
            (Some(old), Some(new)) => new.seconds_since(old).abs() < OPENS_AT_TOLERANCE_S,
            (old, new) => old == new,
        };
        // The reason of this gate names the machine whose turn it is.
        let is_other_turn = new.gate == GateName::Turn.to_string() && old.reason != new.reason;
        (&old.product, &old.channel, &old.gate) == (&new.product, &new.channel, &new.gate)
            && same_opening
            && !is_other_turn
            // A seed tells a waiting removal from a waiting install by the reason alone.
            && old.reason.starts_with(REMOVAL_PREFIX) == new.reason.starts_with(REMOVAL_PREFIX)
    };
    (&old.name, &old.labels, old.revision, &old.products, old.closed.len())
        != (&new.name, &new.labels, new.revision, &new.products, new.closed.len())
        || !old.closed.iter().zip(&new.closed).all(|(old, new)| is_same(old, new))
}

impl Engine {
    pub(crate) fn node_status(&self) -> NodeStatus {
        let installs = || self.subscriptions.iter().filter(|subscription| subscription.spec.directory.is_some());
        let errors = self.product_errors().map(|(product, channel, reason)| ClosedGate {
            product: product.clone(),
            channel: channel.clone(),
            gate: GateName::Machine.to_string(),
            reason: truncate_message(reason),
            opens_at: None,
        });
        let closed: Vec<ClosedGate> =
            installs().filter_map(|install| self.closed_gate(install)).chain(errors).take(MAX_CLOSED_GATES).collect();
        let mut products: BTreeMap<(Product, Channel), ProductRecord> = installs()
            .map(|subscription| {
                let spec = &subscription.spec;
                let (last, results) = subscription.reported_installs();
                let runs = subscription.running().map(|running| running.version.clone());
                (
                    (spec.product.clone(), spec.channel.clone()),
                    ProductRecord {
                        runs,
                        last,
                        results,
                        is_for_devices: false,
                        is_own: !subscription.is_assigned,
                        is_held: subscription.holds.everything.is_some(),
                        unhealthy: subscription.health_fault().cloned().map(Box::new),
                        min_version: subscription.min_version.clone(),
                    },
                )
            })
            .collect();
        for (followed, record) in self.devices.products() {
            products.entry(followed).or_insert(record);
        }
        // A product that cannot be installed has only its closed gate, and an empty record.
        for ClosedGate { product, channel, .. } in &closed {
            products.entry((product.clone(), channel.clone())).or_default();
        }
        let settings = &self.config.settings;
        let agent = self.config.agent.parse().ok();
        let products = products.into_iter().take(MAX_REPORTED_PRODUCTS).collect();
        NodeStatus {
            name: settings.name.clone(),
            labels: settings.labels.clone(),
            agent,
            platform: Some(self.config.platform.clone()),
            revision: self.own_overrides().revision,
            patch_schema: Some(RECOMPRESSING_SCHEMA),
            closed,
            products,
        }
    }

    /// The closed gate that keeps a subscription from installing the offered release; `None` if that release is
    /// installed or its install has begun.
    fn closed_gate(&self, subscription: &Subscription) -> Option<ClosedGate> {
        let plan = subscription.plan.as_ref()?;
        if subscription.is_switching() {
            return None;
        }
        let to_install = if plan.verdict == PlanVerdict::Install { plan.offered.as_ref() } else { None };
        let (gate, reason, opens_at) = match to_install {
            Some(release) => match self.storage_error(&release.artifact) {
                Some(reason) => (GateName::Machine.to_string(), truncate_message(&reason), None),
                None => (DOWNLOADING.to_owned(), "it is being downloaded".to_owned(), None),
            },
            None => plan.blocked_by().map(|gate| {
                (gate.name.to_string(), truncate_message(&format!("{}{}", plan.subject(), gate.reason)), gate.opens_at)
            })?,
        };
        let product = subscription.spec.product.clone();
        let channel = subscription.spec.channel.clone();
        Some(ClosedGate { product, channel, gate, reason, opens_at })
    }

    /// Builds the record that a seed would keep of this node, and adds the products that this node mirrors.
    pub fn own_record(&self, now: Now) -> NodeRecord {
        let mut status = self.node_status();
        for ProductRecord { last, results, .. } in status.products.values_mut() {
            for result in results {
                let report = last.as_ref().filter(|last| last.number == result.number && last.outcome.is_failure());
                result.at = Some(now.wall);
                result.reason = report.map(|last| last.text.as_str().into());
            }
            // Only a seed records the time of an install.
            let not_installed = last.take().filter(|last| last.outcome != InstallOutcome::Installed);
            *last = not_installed.map(|last| InstallReport { at: now.wall, ..last });
        }
        for mirror in self.subscriptions.iter().filter(|subscription| subscription.spec.directory.is_none()) {
            let offered = mirror.plan.as_ref().and_then(|plan| plan.offered.as_ref());
            let complete = offered.filter(|release| self.has_artifact(&release.artifact));
            let followed = (mirror.spec.product.clone(), mirror.spec.channel.clone());
            status.products.entry(followed).or_default().runs = complete.map(|release| release.id.version.clone());
            status.closed.extend(self.closed_gate(mirror));
        }
        let products = std::mem::take(&mut status.products).into_iter().collect();
        NodeRecord { status, products, ..NodeRecord::new(now.wall) }
    }

    /// The reason why the store cannot take an artifact, or the patch that produces it; `None` if there is no such
    /// problem.
    fn storage_error(&self, artifact: &Digest) -> Option<String> {
        let fetched = self.patches.active(artifact).map_or(artifact, |step| &step.patch.sha256);
        match &self.wanted.get(fetched)?.stage {
            DownloadStage::Refused { reason, .. } => Some(reason.clone()),
            DownloadStage::Fetching => self.fetch.view(fetched)?.stopped,
            _ => None,
        }
    }

    /// The connected seeds to which this machine sends status reports. Empty on a guest.
    pub(crate) fn seeds(&self) -> Vec<PeerId> {
        let mut seeds = self.peers.ready();
        seeds.retain(|peer| self.peers.is_seed(peer) && self.role() != MemberRole::Guest);
        seeds
    }

    /// Sends this node's full status to a seed whose session has just begun. The seed may have lost the previous
    /// report.
    pub(crate) fn resend_status(&mut self, now: Now) {
        self.status.sent = None;
        // The seed's rate limiter also starts full.
        self.status.rate = TokenBucket::full(SEND_RATE, now.mono_ms);
        self.send_status(now);
    }

    /// Schedules a new status report if a seed disconnected without a goodbye message. The seed may not have received
    /// or stored the last report.
    pub(crate) fn status_disconnected(&mut self, peer: &PeerId, now: Now) {
        if self.config.is_seed || !self.peers.is_seed(peer) {
            return;
        }
        self.schedule_check_in(now);
        let since_ms = self.peers.sessions().get(peer).map_or(now.mono_ms, |session| session.since_ms);
        let was_short = now.mono_ms.saturating_sub(since_ms) < SHORT_SESSION_MS;
        if !self.peers.is_pruned(peer) {
            let (min_ms, max_ms) = if was_short { CHANGE_DELAY_MS } else { INSTALL_DELAY_MS };
            self.status.sent = None;
            self.status.seek_at_ms = Some(now.mono_ms + self.rng.random_range(min_ms..=max_ms));
        }
    }

    /// Sends this node's status to the seeds if an install has progressed, that is, if a journal entry or a device
    /// record is queued for saving.
    pub(crate) fn report_installs(&mut self, now: Now) {
        if self.has_install_effects() {
            self.send_status(now);
        }
    }

    fn has_install_effects(&self) -> bool {
        let is_install =
            |effect: &Effect| matches!(effect, Effect::Journal(_) | Effect::Store(StoreEffect::SaveDevice(..)));
        self.effects.iter().any(is_install)
    }

    /// Sends this node's status to the seeds if the status has changed since the last report.
    pub(crate) fn send_status(&mut self, now: Now) {
        let mut status = self.node_status();
        if !self.config.settings.reports_output && !self.config.is_seed {
            status.products.values_mut().flat_map(ProductRecord::outputs).for_each(FailureOutput::clear);
        }
        if self.status.sent.as_ref().is_some_and(|sent| !has_changed(sent, &status)) {
            return;
        }
        let seeds = self.seeds();
        if self.config.is_seed {
            let me = self.config.me.clone();
            if !status.products.is_empty() {
                self.fleet.registry.mark_seen(&me, now.wall);
            }
            self.record_status(&me, status.clone(), now);
        } else if seeds.is_empty() {
            let is_failure = |effect: &Effect| matches!(effect, Effect::Event(event) if matches!(event.kind, EventKind::InstallFailed | EventKind::Unhealthy));
            let delay_ms = if self.has_install_effects() { INSTALL_DELAY_MS } else { CHANGE_DELAY_MS };
            return self.seek_seed(if self.effects.iter().any(is_failure) { FAILURE_DELAY_MS } else { delay_ms }, now);
        } else if !self.status.rate.take(1, now.mono_ms) {
            return;
        }
        for peer in seeds {
            self.push(SwarmEffect::Control {
                peer,
                message: ControlMessage::Status(Box::new(status.clone().within_frame())),
            });
        }
        self.status.sent = Some(status);
        self.status.seek_at_ms = None;
        self.schedule_check_in(now);
    }

    /// Schedules a connection to a seed after a random delay in this range, unless one is due by then.
    fn seek_seed(&mut self, (min_ms, max_ms): (u64, u64), now: Now) {
        if self.status.seek_at_ms.is_none_or(|at_ms| at_ms > now.mono_ms + max_ms) {
            self.status.seek_at_ms = Some(now.mono_ms + self.rng.random_range(min_ms..=max_ms));
        }
    }

    /// Shows the seed soon that this machine is up, unless they are connected.
    pub(crate) fn check_in_soon(&mut self, now: Now) {
        if !self.config.is_seed && self.seeds().is_empty() {
            self.status.sent = None;
            self.seek_seed(INSTALL_DELAY_MS, now);
        }
    }

    /// Restarts the check-in timer. For about a day, the machine connects to a seed only to report a change.
    pub(crate) fn schedule_check_in(&mut self, now: Now) {
        self.status.check_in =
            Some(WallTimer::new(now.wall, self.rng.random_range(CHECK_IN_INTERVAL_S.0..=CHECK_IN_INTERVAL_S.1)));
    }

    /// Whether a status report requires a connection to a seed now. A node that follows no product has nothing to
    /// report.
    pub(crate) fn status_needs_seed(&self, now: Now) -> bool {
        let has_change = self.status.seek_at_ms.is_some_and(|at_ms| now.mono_ms >= at_ms);
        let is_overdue = self.status.check_in.is_some_and(|timer| timer.until(now.wall).is_none());
        !self.is_transient() && (has_change || is_overdue)
    }
}

#[cfg(test)]
mod tests {
    use updraft_protocol::time::UtcTime;

    use super::*;

    #[test]
    fn only_changes_that_an_operator_would_notice_are_reported() {
        let status = |gate: &str, reason: &str, opens_at: i64| NodeStatus {
            closed: vec![ClosedGate {
                product: "app".parse().expect("a name"),
                channel: "stable".parse().expect("a name"),
                gate: gate.to_owned(),
                reason: reason.to_owned(),
                opens_at: Some(UtcTime::from_unix(opens_at)),
            }],
            ..NodeStatus::default()
        };
        let old = status("freshness", "the head is 90000 s old", 1_000);
        assert!(!has_changed(&old, &status("freshness", "the head is 90002 s old", 1_030)));
        assert!(has_changed(&old, &status("freshness", "the head is 90002 s old", 1_060)), "it opens later");
        assert!(has_changed(&old, &status("hold", "inventory week", 1_000)));
        assert!(has_changed(&old, &status("freshness", &format!("{REMOVAL_PREFIX}the head is old"), 1_000)));
        assert!(has_changed(&old, &NodeStatus::default()), "nothing is closed any more");
        let renamed = NodeStatus { name: Some("kiosk-4".parse().expect("a name")), ..old.clone() };
        assert!(has_changed(&old, &renamed));
    }
}
