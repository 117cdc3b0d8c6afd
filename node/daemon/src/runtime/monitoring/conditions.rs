//! Collects the conditions of a running node, and raises an alarm for each new one.

use std::collections::BTreeMap;
use std::time::Duration;

use updraft_api::conditions::{Condition, ConditionKind, Severity};
use updraft_config::NodeRole;
use updraft_engine::install::Subscription;
use updraft_engine::io::{EventKind, NodeEvent};

use crate::conditions;
use crate::runtime::Runtime;
use crate::runtime::api::{trust, views};
use crate::runtime::startup::open::wall_clock;

/// Interval between two checks for new conditions.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Delay of the alarm for a condition that often ends by itself.
const TRANSIENT_DELAY: Duration = Duration::from_secs(30);
/// Delay of the alarm for expiring metadata. A seed that was off for a long time first renews some by itself.
const EXPIRY_DELAY: Duration = Duration::from_secs(300);
/// Interval between two alarms for a condition that lasts.
const REMINDER_INTERVAL: Duration = Duration::from_secs(7 * 86_400);

/// The way in which operators learn that a condition has begun.
enum AlarmRule {
    /// The monitor raises this event once the condition has lasted so long.
    After(Duration, EventKind),
    /// The event that causes the condition is an alarm already.
    AtSource,
    /// The condition is an operator's choice, or normal on many machines.
    Never,
}

fn alarm_rule(kind: ConditionKind) -> AlarmRule {
    use ConditionKind as Kind;
    match kind {
        Kind::OnlineKeyMissing | Kind::KeysUnreadable | Kind::StoreDamaged | Kind::MemoryFull => {
            AlarmRule::After(Duration::ZERO, EventKind::Alarm)
        }
        Kind::WriteFailed
        | Kind::CleanupFailed
        | Kind::NotifyFailed
        | Kind::TargetRefused
        | Kind::ReleasesMissing
        | Kind::BucketUnusable => AlarmRule::After(TRANSIENT_DELAY, EventKind::Alarm),
        Kind::RoleExpiry => AlarmRule::After(EXPIRY_DELAY, EventKind::ExpiresSoon),
        Kind::FilesLeftBehind
        | Kind::NotAdmitted
        | Kind::ClockUntrusted
        | Kind::MetadataExpired
        | Kind::Equivocation
        | Kind::SecondSeed
        | Kind::SigningBlocked
        | Kind::ChannelHalted
        | Kind::TicketExpiry
        | Kind::MachinesRefused
        | Kind::SeedSilent => AlarmRule::AtSource,
        Kind::NoPeers | Kind::OfflineKeysPresent | Kind::ChannelPaused | Kind::Unknown => AlarmRule::Never,
    }
}

/// Tells new conditions from known ones. All times are uptimes.
#[derive(Debug, Default)]
pub(crate) struct ConditionMonitor {
    next_check: Duration,
    /// The conditions of a seed's keys at the last check. The event loop must not read them from the disk.
    of_keys: Vec<Condition>,
    /// The time of the next alarm, by kind, subject and severity.
    next_alarms: BTreeMap<(ConditionKind, Option<String>, Severity), Duration>,
}

impl ConditionMonitor {
    /// Returns the alarms that are due for the `current` conditions, and forgets the conditions that have ended.
    fn due_alarms(&mut self, current: &[Condition], now: Duration) -> Vec<NodeEvent> {
        let known = std::mem::take(&mut self.next_alarms);
        let mut alarms = Vec::new();
        for condition in current {
            let AlarmRule::After(delay, kind) = alarm_rule(condition.kind) else { continue };
            let id = (condition.kind, condition.subject.clone(), condition.severity);
            let due = self.next_alarms.entry(id).or_insert_with_key(|id| known.get(id).copied().unwrap_or(now + delay));
            if now >= *due {
                *due = now + REMINDER_INTERVAL;
                alarms.push(NodeEvent { kind, product: None, version: None, peer: None, text: condition.to_string() });
            }
        }
        alarms
    }
}

impl Runtime {
    /// The current conditions, except those of [`conditions::of_keys`].
    pub(crate) fn conditions_in_memory(&self) -> Vec<Condition> {
        let engine = &self.engine;
        let now = self.now();
        let mut found = Vec::new();
        found.extend(self.storage.store.warnings().iter().map(|text| ConditionKind::StoreDamaged.warning(text)));
        found.extend(engine.refused().map(|refusal| ConditionKind::NotAdmitted.problem(views::refusal_text(refusal))));
        found.extend(engine.duplicate_seed(now).map(conditions::second_seed));
        found.extend(trust::conditions(engine, now));
        found.extend(self.signing_view().and_then(conditions::of_signing));
        if let Some(view) = engine.catalog() {
            found.extend(conditions::of_catalog(view));
        }
        let write_error = self.write_error.get().or_else(|| self.installs.write_error());
        found.extend(write_error.map(|text| ConditionKind::WriteFailed.problem(text)));
        found.extend(self.installs.gc_errors().map(|text| ConditionKind::CleanupFailed.warning(text)));
        found.extend(self.notifier.conditions());
        if let Some(lease) = &self.event_loop.lease {
            found.extend(lease.view().conditions());
        }
        let left_behind = engine.subscriptions().iter().filter_map(Subscription::left_behind);
        found.extend(left_behind.map(|text| ConditionKind::FilesLeftBehind.warning(text)));
        if self.config.role == NodeRole::Seed {
            found.extend(self.channel_conditions());
            found.extend(engine.expiry_warning(now.wall).map(|text| ConditionKind::TicketExpiry.warning(text)));
            found.extend(engine.waiting_warning().map(|text| ConditionKind::MachinesRefused.warning(text)));
        }
        found
    }

    /// All conditions. Those of the keys may be [`CHECK_INTERVAL`] old.
    pub(super) fn conditions(&self) -> Vec<Condition> {
        let mut found = self.conditions_in_memory();
        found.extend_from_slice(&self.monitor.of_keys);
        found
    }

    /// Checks for new conditions, if that is due.
    pub(crate) async fn monitor_conditions(&mut self) {
        if self.started.elapsed() < self.monitor.next_check {
            return;
        }
        let Ok(view) = self.own_catalog().cloned() else { return self.finish_check(Vec::new()).await };
        self.monitor.next_check = Duration::MAX;
        self.read_then(
            move |storage| conditions::of_keys(&storage.keys, &view.trusted, wall_clock()),
            |runtime, of_keys| Box::pin(runtime.finish_check(of_keys)),
        );
    }

    async fn finish_check(&mut self, of_keys: Vec<Condition>) {
        let uptime = self.started.elapsed();
        self.monitor.next_check = uptime + CHECK_INTERVAL;
        self.monitor.of_keys = of_keys;
        let current = self.conditions();
        for alarm in self.monitor.due_alarms(&current, uptime) {
            self.emit(alarm).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_condition_raises_one_alarm_a_week_whatever_its_wording() {
        let mut monitor = ConditionMonitor::default();
        let times = [Duration::ZERO, TRANSIENT_DELAY, REMINDER_INTERVAL, REMINDER_INTERVAL + TRANSIENT_DELAY];
        let check = |now| monitor.due_alarms(&[ConditionKind::BucketUnusable.problem(format!("{now:?}"))], now).len();
        assert_eq!(times.map(check), [0, 1, 0, 1]);
    }

    #[test]
    fn a_condition_is_new_if_it_returns_or_has_another_subject() {
        let mut monitor = ConditionMonitor::default();
        let mut check = |roles: &[&str]| {
            let missing = roles.iter().map(|role| ConditionKind::OnlineKeyMissing.problem("").with_subject(*role));
            monitor.due_alarms(&missing.collect::<Vec<_>>(), Duration::ZERO).len()
        };
        assert_eq!(check(&["snapshot"]), 1);
        assert_eq!(check(&["snapshot", "members"]), 1);
        assert_eq!(check(&["members"]), 0);
        assert_eq!(check(&["snapshot", "members"]), 1);
    }
}
