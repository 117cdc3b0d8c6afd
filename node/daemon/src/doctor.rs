//! `updraft doctor`: finds present and coming problems from a node's directory, whether or not the node runs.
//!
//! Each check is a function that inspects `NodeFacts` and adds its findings; a new check is a line in `CHECKS`. No
//! check changes anything. Every condition of a running node is a finding too, and needs no check.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;
use updraft_api::client::{ApiClient, ClientError};
use updraft_api::conditions::{Condition, ConditionKind, Severity};
use updraft_api::requests::StatusRequest;
use updraft_api::views::{Schema, StatusView};
use updraft_config::{ConfigError, ConfigLayer, EffectiveConfig, NodeRole};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_platform::local;
use updraft_protocol::limits::{MAX_ROOT_BYTES, MAX_SNAPSHOT_BYTES, MAX_TARGETS_BYTES, MAX_TIMESTAMP_BYTES};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::TopRole;
use updraft_protocol::units;
use updraft_publisher::keys::{KeyEntry, KeyStore};

use crate::conditions::{self, DAY_S};
use crate::legacy;
use crate::runtime::failover::has_key;
use crate::runtime::startup::inspect;
use crate::runtime::startup::open::wall_clock;

mod machine;
pub mod report;

/// The doctor warns when metadata reaches this percentage of its size limit.
const SIZE_WARNING_PERCENT: u64 = 80;

/// The outcome of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingLevel {
    Ok,
    /// The node works, but an operator should act before a problem arises.
    Warning,
    /// A feature of the node is broken, or about to break.
    Problem,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DoctorFinding {
    pub check: &'static str,
    /// The kind, if the finding is a condition.
    pub kind: Option<ConditionKind>,
    pub level: FindingLevel,
    pub text: String,
    pub hint: Option<String>,
}

/// Output of `updraft doctor`: the findings of all checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DoctorView {
    pub schema: Schema,
    /// The results of all checks.
    pub findings: Vec<DoctorFinding>,
}

/// Whether the node runs.
#[derive(Debug)]
enum NodeLiveness {
    Running(Box<StatusView>),
    Stopped,
    Unreachable(String),
}

/// The input of all checks.
#[derive(Debug)]
struct NodeFacts<'a> {
    data_dir: &'a Path,
    now: UtcTime,
    liveness: NodeLiveness,
    keys: KeyStore,
    listed: Vec<KeyEntry>,
    view: Option<Arc<CatalogView>>,
    /// The error message, if the repository cannot be read.
    unreadable: Option<String>,
    /// Whether the data directory is a restored copy of a seed's data directory.
    is_copy: bool,
    /// The conditions that the node reports, if it runs.
    reported: Vec<Condition>,
}

/// Collects the findings of the checks.
#[derive(Debug, Default)]
struct FindingList {
    /// The name of the check that is running. New findings are attributed to it.
    check: &'static str,
    all: Vec<DoctorFinding>,
}

impl FindingList {
    fn add(&mut self, level: FindingLevel, text: impl Into<String>, hint: impl Into<String>) {
        let hint = Some(hint.into()).filter(|hint| !hint.is_empty());
        self.all.push(DoctorFinding { check: self.check, kind: None, level, text: text.into(), hint });
    }

    fn condition(&mut self, condition: Condition) {
        let Condition { kind, severity, message, hint, .. } = condition;
        let level = match severity {
            Severity::Warning => FindingLevel::Warning,
            Severity::Problem => FindingLevel::Problem,
        };
        self.all.push(DoctorFinding { check: check_name(kind), kind: Some(kind), level, text: message, hint });
    }

    /// Adds conditions that a check has found on the disk, unless the node reports them itself.
    fn unreported(&mut self, facts: &NodeFacts<'_>, conditions: impl IntoIterator<Item = Condition>) {
        for condition in conditions {
            if !facts.reported.iter().any(|known| known.kind == condition.kind && known.subject == condition.subject) {
                self.condition(condition);
            }
        }
    }

    fn ok(&mut self, text: impl Into<String>) {
        self.add(FindingLevel::Ok, text, "");
    }

    fn warn(&mut self, text: impl Into<String>, hint: impl Into<String>) {
        self.add(FindingLevel::Warning, text, hint);
    }

    fn problem(&mut self, text: impl Into<String>, hint: impl Into<String>) {
        self.add(FindingLevel::Problem, text, hint);
    }
}

/// The check under which scripts find a condition.
fn check_name(kind: ConditionKind) -> &'static str {
    match kind {
        ConditionKind::SecondSeed => "second_seed",
        ConditionKind::BucketUnusable | ConditionKind::SeedSilent => "failover",
        ConditionKind::NotAdmitted => "membership",
        ConditionKind::RoleExpiry => "expiry",
        ConditionKind::OfflineKeysPresent | ConditionKind::KeysUnreadable => "offline_keys",
        ConditionKind::OnlineKeyMissing => "online_keys",
        ConditionKind::Equivocation => "equivocation",
        ConditionKind::SigningBlocked | ConditionKind::ReleasesMissing => "signing",
        ConditionKind::NotifyFailed => "notify",
        ConditionKind::ClockUntrusted => "clock",
        ConditionKind::TargetRefused => "targets",
        _ => "status",
    }
}

type CheckFn = fn(&NodeFacts<'_>, &mut FindingList);

const CHECKS: &[(&str, CheckFn)] = &[
    ("config", configuration),
    ("limits", machine::check_limits),
    ("units", machine::check_units),
    ("units", machine::check_commands),
    ("install", machine::check_install_dirs),
    ("updates", machine::check_updates),
    ("control", control_socket),
    ("failover", failover),
    ("firewall", machine::check_firewall),
    ("map_port", machine::map_port),
    ("reachability", machine::check_reachability),
    ("repository", repository),
    ("expiry", expiry),
    ("offline_keys", offline_keys),
    ("root_threshold", root_threshold),
    ("modes", machine::modes),
    ("owners", machine::check_owners),
    ("keys", unlisted_keys),
    ("online_keys", online_keys),
    ("signing", signing),
    ("sizes", sizes),
    ("disk", machine::disk),
    ("clock", clock),
    ("targets", catalog),
    ("status", reported_conditions),
];

/// Runs all checks.
pub fn examine(data_dir: &Path) -> DoctorView {
    run_checks(data_dir, liveness(data_dir))
}

fn run_checks(data_dir: &Path, liveness: NodeLiveness) -> DoctorView {
    let keys = KeyStore::new(data_dir);
    let (found, unreadable) = match inspect::read(data_dir) {
        Ok(found) => (found, None),
        Err(error) => (None, Some(error.to_string())),
    };
    let is_copy = found.as_ref().is_some_and(|found| found.is_copy);
    let listed = keys.list().unwrap_or_default();
    let now = wall_clock();
    let reported = match &liveness {
        NodeLiveness::Running(status) if status.conditions.is_empty() => legacy::conditions(status),
        NodeLiveness::Running(status) => status.conditions.clone(),
        NodeLiveness::Stopped | NodeLiveness::Unreachable(_) => Vec::new(),
    };
    // The metadata of a former leader is outdated, and a failover replaces it.
    let is_standby = matches!(&liveness, NodeLiveness::Running(status) if status.is_standby());
    let view = if is_standby { None } else { found.map(|found| found.view) };
    let facts = NodeFacts { data_dir, now, liveness, keys, listed, view, unreadable, is_copy, reported };
    let mut findings = FindingList::default();
    for (name, check) in CHECKS {
        findings.check = name;
        check(&facts, &mut findings);
    }
    DoctorView { schema: Schema, findings: findings.all }
}

fn liveness(data_dir: &Path) -> NodeLiveness {
    let response = ApiClient::connect(data_dir).and_then(|client| client.call(StatusRequest { explain: true }));
    match response {
        Ok(status) => NodeLiveness::Running(Box::new(status)),
        Err(ClientError::Unreachable { .. }) if !local::is_locked(data_dir) => NodeLiveness::Stopped,
        Err(error) => NodeLiveness::Unreachable(error.to_string()),
    }
}

fn load_config(data_dir: &Path, role: NodeRole) -> Result<EffectiveConfig, ConfigError> {
    updraft_config::load(ConfigLayer {
        data_dir: Some(data_dir.into()),
        default_role: Some(role),
        ..ConfigLayer::default()
    })
}

impl NodeFacts<'_> {
    fn configuration(&self) -> Result<EffectiveConfig, ConfigError> {
        load_config(self.data_dir, if self.is_seed() { NodeRole::Seed } else { NodeRole::Peer })
    }

    /// The node's status, if it runs.
    fn status(&self) -> Option<&StatusView> {
        if let NodeLiveness::Running(status) = &self.liveness { Some(status) } else { None }
    }

    fn is_seed(&self) -> bool {
        let role = self.status().map(|status| status.role).or_else(|| has_key(self.data_dir).then_some(NodeRole::Seed));
        role.unwrap_or_else(|| inspect::role_of(self.view.as_deref(), &self.keys)) == NodeRole::Seed
    }

    fn reports(&self, kind: ConditionKind) -> bool {
        self.reported.iter().any(|condition| condition.kind == kind)
    }
}

fn configuration(facts: &NodeFacts<'_>, found: &mut FindingList) {
    match facts.configuration() {
        Ok(effective) => {
            for warning in &effective.warnings {
                found.warn(warning, "updraft config show prints every value");
            }
            found.ok("the configuration is valid");
        }
        Err(error) => found.problem(error.to_string(), "correct the file: updraft config check"),
    }
}

fn control_socket(facts: &NodeFacts<'_>, found: &mut FindingList) {
    match &facts.liveness {
        NodeLiveness::Running(_) => found.ok("the node runs and answers"),
        NodeLiveness::Stopped => found.ok("the node does not run"),
        NodeLiveness::Unreachable(reason) => found.problem(
            format!("the node runs and does not respond: {reason}"),
            "run this as the node's user; where it hangs, restart it",
        ),
    }
}

/// Checks the bucket of a seed, and the other seeds that share it.
fn failover(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let Some(view) = facts.status().and_then(|status| status.failover.as_ref()) else { return };
    if view.bucket_error.is_none() {
        found.ok(format!("this seed is the {}, and reaches {}", view.role, view.bucket));
    }
    for seed in view.others.iter().filter(|seed| !seed.silent) {
        found.ok(format!("the {} {} was last heard at {}", view.role.other(), seed.name, seed.heard_at));
    }
}

fn repository(facts: &NodeFacts<'_>, found: &mut FindingList) {
    match (&facts.view, &facts.unreadable) {
        (Some(view), _) if view.trusted.timestamp().is_none() => found.problem(
            "the newest root is here, and no signed set that goes with it",
            "let the node run until it has reached a peer",
        ),
        (Some(_), _) => found.ok("the signed metadata on disk verifies"),
        (None, Some(reason)) => found.problem(reason, "restore the directory from a backup, or join again"),
        (None, None) if facts.status().is_some_and(StatusView::is_standby) => {}
        (None, None) if has_key(facts.data_dir) => {
            found.problem("this standby does not run, so it cannot take over", "start the seed");
        }
        (None, None) if has_joined(facts.data_dir) => found.problem(
            "this node has joined a repository, and has not reached a peer of it yet",
            "`updraft status` at the running node shows which addresses were tried",
        ),
        (None, None) => {
            let make = || "updraft init makes one, updraft peer --join TICKET joins one".to_owned();
            let hint = updraft_platform::machine::sudo_hint(facts.data_dir).unwrap_or_else(make);
            found.problem(format!("{} holds no repository", facts.data_dir.display()), hint);
        }
    }
}

/// Whether a node was ever started with a ticket in `data_dir`. Such a node creates its metadata directory first.
fn has_joined(data_dir: &Path) -> bool {
    fs::read_dir(data_dir.join("metadata")).is_ok_and(|mut entries| entries.next().is_some())
}

fn expiry(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let Some(view) = &facts.view else { return };
    let expiring = conditions::expiring_roles(&facts.keys, &view.trusted, facts.now);
    for (role, expires) in conditions::expiries(&view.trusted) {
        if !expiring.iter().any(|condition| condition.subject.as_deref() == Some(role.as_str())) {
            found.ok(format!("{role} metadata is valid for {} days", expires.seconds_since(facts.now) / DAY_S));
        }
    }
    found.unreported(facts, expiring);
}

fn offline_keys(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let Some(view) = &facts.view else { return };
    match conditions::offline_keys(&facts.keys, &view.trusted) {
        Some(condition) => found.unreported(facts, [condition]),
        None => found.ok("no offline key is on this machine"),
    }
}

fn root_threshold(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let Some(view) = facts.view.as_ref() else { return };
    if !facts.is_seed() {
        return;
    }
    let signers = view.trusted.root().signers(TopRole::Root);
    if signers.threshold > 1 {
        return found.ok(format!("{} of {} keys must sign a new root", signers.threshold, signers.keys.len()));
    }
    found.warn(
        "one root key alone controls the repository: whoever steals it can publish everything",
        "share the root among several people: updraft root draft --add-key root=NAME.pub --threshold root=2 --output FILE",
    );
}

fn unlisted_keys(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let Some(view) = &facts.view else { return };
    let signers: Vec<_> = view.trusted.signed_roles().iter().filter_map(|role| view.trusted.signers(role)).collect();
    for entry in &facts.listed {
        match (&entry.problem, entry.id()) {
            (Some(problem), _) => {
                found.warn(format!("a key cannot be used: {problem}"), "remove or replace the file");
            }
            (None, Some(keyid)) if !signers.iter().any(|signers| signers.lists(&keyid)) => found.warn(
                format!("no role lists the key {}", entry.label),
                "give it a role (updraft key rotate ROLE --new LABEL), or remove the file if it was revoked",
            ),
            _ => {}
        }
    }
}

fn online_keys(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let Some(view) = facts.view.as_ref() else { return };
    if !facts.is_seed() {
        return;
    }
    let missing = conditions::missing_keys(&facts.keys, &view.trusted);
    if let Err(error) = facts.keys.check_online(&view.trusted) {
        found.problem(error.to_string(), "");
    } else if missing.is_empty() {
        found.ok("the seed has the keys that it needs to sign by itself");
    }
    found.unreported(facts, missing);
}

fn signing(facts: &NodeFacts<'_>, found: &mut FindingList) {
    if let Some(status) = facts.status() {
        if status.signing.is_some() && !facts.reports(ConditionKind::SigningBlocked) {
            found.ok("the seed signs");
        }
    } else if facts.is_copy {
        found.warn(
            "this seed's directory is a restored copy: newer metadata may have been signed since it was made",
            "start the seed, so that it asks its peers; if nothing newer exists: updraft metadata trust",
        );
    }
}

fn sizes(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let Some(view) = &facts.view else { return };
    let trusted = &view.trusted;
    let mut files: Vec<(String, usize, u64)> = vec![("root".to_owned(), trusted.root().bytes().len(), MAX_ROOT_BYTES)];
    files.extend(trusted.timestamp().map(|file| ("timestamp".to_owned(), file.bytes().len(), MAX_TIMESTAMP_BYTES)));
    files.extend(trusted.snapshot().map(|file| ("snapshot".to_owned(), file.bytes().len(), MAX_SNAPSHOT_BYTES)));
    let roles = trusted.loaded_roles().filter_map(|name| Some((name.to_string(), trusted.role(name)?.bytes().len())));
    files.extend(roles.map(|(name, bytes)| (name, bytes, MAX_TARGETS_BYTES)));
    files.retain(|(_, bytes, limit)| (*bytes as u64).saturating_mul(100) >= limit.saturating_mul(SIZE_WARNING_PERCENT));
    if files.is_empty() {
        found.ok("the metadata is far below its size limits");
    }
    for (name, bytes, limit) in files {
        let limit = units::bytes(limit);
        let bytes = units::bytes(bytes as u64);
        found.warn(
            format!("{name} metadata has {bytes}; nodes refuse it above {limit}"),
            "start a new product for what is still maintained, and remove the old one",
        );
    }
}

fn clock(facts: &NodeFacts<'_>, found: &mut FindingList) {
    if facts.reports(ConditionKind::ClockUntrusted) {
        return;
    }
    let Some(timestamp) = facts.view.as_ref().and_then(|view| view.trusted.timestamp()) else { return };
    match timestamp.signed_at.filter(|signed_at| *signed_at > facts.now) {
        Some(signed_at) => found.problem(
            format!("this machine's clock ({}) is behind what was signed at {signed_at}", facts.now),
            "set the clock; until then nothing is installed here",
        ),
        None => found.ok("the clock is not behind the newest signature"),
    }
}

fn catalog(facts: &NodeFacts<'_>, found: &mut FindingList) {
    if let Some(view) = &facts.view {
        found.unreported(facts, conditions::of_catalog(view));
    }
}

fn reported_conditions(facts: &NodeFacts<'_>, found: &mut FindingList) {
    for condition in &facts.reported {
        found.condition(condition.clone());
    }
}

#[cfg(test)]
mod tests {
    use updraft_api::test_util::sample_status;

    use super::*;
    use crate::runtime::startup::open::NodeStorage;

    /// The conditions among the findings of a new seed, which has its offline keys on the disk.
    fn conditions_found(liveness: NodeLiveness) -> Vec<(ConditionKind, FindingLevel)> {
        let directory = tempfile::tempdir().expect("a directory");
        NodeStorage::create(directory.path(), &["app".parse().expect("a name")]).expect("made");
        let findings = run_checks(directory.path(), liveness).findings;
        findings.into_iter().filter_map(|finding| Some((finding.kind?, finding.level))).collect()
    }

    #[test]
    fn every_condition_of_the_node_is_one_finding() {
        let conditions = vec![
            ConditionKind::TicketExpiry.warning(""),
            ConditionKind::OfflineKeysPresent.warning(""),
            ConditionKind::Unknown.problem(""),
        ];
        let status = StatusView { conditions, ..sample_status() };
        let expected = [
            (ConditionKind::TicketExpiry, FindingLevel::Warning),
            (ConditionKind::OfflineKeysPresent, FindingLevel::Warning),
            (ConditionKind::Unknown, FindingLevel::Problem),
        ];
        assert_eq!(conditions_found(NodeLiveness::Running(Box::new(status))), expected);
    }

    #[test]
    fn a_stopped_node_has_the_conditions_of_its_disk() {
        assert_eq!(
            conditions_found(NodeLiveness::Stopped),
            [(ConditionKind::OfflineKeysPresent, FindingLevel::Warning)]
        );
    }

    #[test]
    fn a_node_that_reports_only_sentences_is_understood() {
        let status = StatusView { conditions: Vec::new(), second_seed: Some("another".to_owned()), ..sample_status() };
        let found = conditions_found(NodeLiveness::Running(Box::new(status)));
        assert!(found.contains(&(ConditionKind::SecondSeed, FindingLevel::Problem)));
        assert!(found.contains(&(ConditionKind::Unknown, FindingLevel::Warning)));
    }
}
