//! `updraft doctor`: finds present and coming problems from a node's directory, whether or not the node runs.
//!
//! Each check is a function that inspects `NodeFacts` and adds its findings; a new check is a line in `CHECKS`. No
//! check changes anything.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;
use updraft_api::client::{ApiClient, ClientError};
use updraft_api::messages::ApiRequest;
use updraft_api::views::{Schema, SigningState, SigningView, StatusView};
use updraft_config::{ConfigError, ConfigLayer, EffectiveConfig, NodeRole};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::metadata::clock::expiry_advice;
use updraft_engine::metadata::evidence::alarm;
use updraft_engine::publish::draft::is_online;
use updraft_platform::local;
use updraft_protocol::limits::{MAX_ROOT_BYTES, MAX_SNAPSHOT_BYTES, MAX_TARGETS_BYTES, MAX_TIMESTAMP_BYTES};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{RoleName, TopRole, TrustedMetadata};
use updraft_protocol::units;
use updraft_publisher::keys::{KeyEntry, KeyStore};

use crate::runtime::api::{trust, views};
use crate::runtime::failover::has_key;
use crate::runtime::publishing::ceremony::missing_key_warnings;
use crate::runtime::startup::inspect;
use crate::runtime::startup::open::wall_clock;

mod machine;
pub mod report;

const DAY_S: i64 = 86_400;
/// Number of days before the expiry of a role with offline keys from which the doctor warns. The key holders are
/// people, and need time to sign.
const OFFLINE_WARNING_DAYS: i64 = 60;
const CHANNELS_WARNING_DAYS: i64 = 10;
const FRESHNESS_WARNING_DAYS: i64 = 7;
/// The doctor warns when metadata reaches this percentage of its size limit.
const SIZE_WARNING_PERCENT: u64 = 80;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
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
    pub level: Severity,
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
}

/// Collects the findings of the checks.
#[derive(Debug, Default)]
pub(crate) struct FindingList {
    /// The name of the check that is running. New findings are attributed to it.
    check: &'static str,
    pub(crate) all: Vec<DoctorFinding>,
}

impl FindingList {
    fn add(&mut self, level: Severity, text: impl Into<String>, hint: impl Into<String>) {
        let hint = Some(hint.into()).filter(|hint| !hint.is_empty());
        self.all.push(DoctorFinding { check: self.check, level, text: text.into(), hint });
    }

    fn ok(&mut self, text: impl Into<String>) {
        self.add(Severity::Ok, text, "");
    }

    fn warn(&mut self, text: impl Into<String>, hint: impl Into<String>) {
        self.add(Severity::Warning, text, hint);
    }

    fn problem(&mut self, text: impl Into<String>, hint: impl Into<String>) {
        self.add(Severity::Problem, text, hint);
    }
}

type CheckFn = fn(&NodeFacts<'_>, &mut FindingList);

const CHECKS: [(&str, CheckFn); 28] = [
    ("config", configuration),
    ("limits", machine::check_limits),
    ("units", machine::check_units),
    ("units", machine::check_commands),
    ("install", machine::check_install_dirs),
    ("updates", machine::check_updates),
    ("control", control_socket),
    ("second_seed", second_seed),
    ("failover", failover),
    ("membership", membership),
    ("firewall", machine::check_firewall),
    ("map_port", machine::map_port),
    ("reachability", machine::check_reachability),
    ("repository", repository),
    ("expiry", |facts, found| facts.with_repository(|trusted| check_expiry(&facts.keys, trusted, facts.now, found))),
    ("offline_keys", |facts, found| facts.with_repository(|trusted| check_offline_keys(&facts.keys, trusted, found))),
    ("root_threshold", root_threshold),
    ("equivocation", equivocations),
    ("modes", machine::modes),
    ("owners", machine::check_owners),
    ("keys", unlisted_keys),
    ("online_keys", online_keys),
    ("signing", signing),
    ("notify", machine::check_alarms),
    ("sizes", sizes),
    ("disk", machine::disk),
    ("clock", clock),
    ("targets", refused_targets),
];

/// Runs all checks.
pub fn examine(data_dir: &Path) -> DoctorView {
    let keys = KeyStore::new(data_dir);
    let (found, unreadable) = match inspect::read(data_dir) {
        Ok(found) => (found, None),
        Err(error) => (None, Some(error.to_string())),
    };
    let is_copy = found.as_ref().is_some_and(|found| found.is_copy);
    let listed = keys.list().unwrap_or_default();
    let now = wall_clock();
    let liveness = liveness(data_dir);
    // The metadata of a former leader is outdated, and a failover replaces it.
    let is_standby = matches!(&liveness, NodeLiveness::Running(status) if status.is_standby());
    let view = if is_standby { None } else { found.map(|found| found.view) };
    let facts = NodeFacts { data_dir, now, liveness, keys, listed, view, unreadable, is_copy };
    let mut findings = FindingList::default();
    for (name, check) in CHECKS {
        findings.check = name;
        check(&facts, &mut findings);
    }
    DoctorView { schema: Schema, findings: findings.all }
}

fn liveness(data_dir: &Path) -> NodeLiveness {
    let response = ApiClient::connect(data_dir)
        .and_then(|client| client.send(&ApiRequest::Status { explain: true })?.finish::<StatusView>());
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

    fn with_repository(&self, check: impl FnOnce(&TrustedMetadata)) {
        if let Some(view) = &self.view {
            check(&view.trusted);
        }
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

fn second_seed(facts: &NodeFacts<'_>, found: &mut FindingList) {
    if let Some(text) = facts.status().and_then(|status| status.second_seed.as_ref()) {
        found.problem(text, "docs/how-to/restore-a-seed.md says which one to stop");
    }
}

/// Checks the bucket of a seed, and the other seeds that share it.
fn failover(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let Some(view) = facts.status().and_then(|status| status.failover.as_ref()) else { return };
    match &view.bucket_error {
        Some(error) => found.problem(format!("this {} cannot use its bucket: {error}", view.role), ""),
        None => found.ok(format!("this seed is the {}, and reaches {}", view.role, view.bucket)),
    }
    for seed in view.others.iter().filter(|seed| !seed.silent) {
        found.ok(format!("the {} {} was last heard at {}", view.role.other(), seed.name, seed.heard_at));
    }
    for text in view.silences() {
        found.problem(text, "docs/how-to/replace-a-seed.md says how to fail over, and how to retire a standby");
    }
}

/// Checks that a seed admits the running node.
fn membership(facts: &NodeFacts<'_>, found: &mut FindingList) {
    if let Some(refusal) = facts.status().and_then(|status| status.refused) {
        found.problem(views::refusal_text(refusal), "");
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

/// Returns the expiry time of each role's metadata.
pub(crate) fn expiries(trusted: &TrustedMetadata) -> impl Iterator<Item = (RoleName, UtcTime)> {
    trusted.signed_roles().into_iter().filter_map(move |role| {
        let expires = match TopRole::of(&role) {
            Some(TopRole::Root) => Some(trusted.root().expires),
            Some(TopRole::Timestamp) => trusted.timestamp().map(|timestamp| timestamp.expires),
            Some(TopRole::Snapshot) => trusted.snapshot().map(|snapshot| snapshot.expires),
            Some(TopRole::Targets) | None => trusted.role(&role).map(|targets| targets.expires),
        };
        Some((role, expires?))
    })
}

/// Adds findings on how long the metadata of each role remains valid.
pub(crate) fn check_expiry(keys: &KeyStore, trusted: &TrustedMetadata, now: UtcTime, found: &mut FindingList) {
    for (role, expires) in expiries(trusted) {
        let left_s = expires.seconds_since(now);
        let warning_days = match role.as_str() {
            "timestamp" | "snapshot" => FRESHNESS_WARNING_DAYS,
            "channels" | "members" => CHANNELS_WARNING_DAYS,
            _ => OFFLINE_WARNING_DAYS,
        };
        // Computed lazily: this check runs with every `status`.
        let hint = || {
            let can_sign = || trusted.signers(&role).is_some_and(|signers| keys.can_sign(&signers));
            match role.as_str() {
                _ if is_online(&role) || can_sign() => {
                    "a seed that has its keys signs it again while it runs, and with each release".to_owned()
                }
                "root" => "updraft root draft --renew --output FILE".to_owned(),
                name => format!("updraft targets draft --role {name} --renew --output FILE"),
            }
        };
        let days = left_s / DAY_S;
        if left_s <= 0 {
            found.problem(format!("{role} metadata expired at {expires}; {}", expiry_advice(now)), hint());
        } else if days < warning_days {
            found.warn(format!("{role} metadata expires in {days} days, at {expires}"), hint());
        } else {
            found.ok(format!("{role} metadata is valid for {days} days"));
        }
    }
}

/// Checks for keys that should be kept offline, but are still stored on this machine beside the online keys.
pub(crate) fn check_offline_keys(keys: &KeyStore, trusted: &TrustedMetadata, found: &mut FindingList) {
    match keys.local_offline_keys(trusted) {
        Err(error) => {
            found.problem(format!("the keys cannot be listed: {error}"), "check the directory's owner and mode");
        }
        Ok(here) if here.is_empty() => found.ok("no offline key is on this machine"),
        Ok(here) => {
            let names: Vec<String> = here.iter().map(|(role, label)| format!("{role}: {label}.pem")).collect();
            let text = format!(
                "the offline keys ({}) belong on another machine, and are here, in {}: whoever takes over this machine can publish with them",
                names.join(", "),
                keys.directory().display()
            );
            found.warn(text, "move them away: updraft key export NAME --output FILE --move");
        }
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
    let mut wrong = missing_key_warnings(&facts.keys, &view.trusted);
    wrong.extend(facts.keys.check_online(&view.trusted).err().map(|error| error.to_string()));
    if wrong.is_empty() {
        found.ok("the seed has the keys that it needs to sign by itself");
    }
    for text in wrong {
        found.problem(text, "");
    }
}

/// Checks whether a seed signs, and reports what it waits for and which releases it lacks.
fn signing(facts: &NodeFacts<'_>, found: &mut FindingList) {
    if let Some(status) = facts.status() {
        let Some(SigningView { state, reason }) = &status.signing else { return };
        let reason = reason.clone().unwrap_or_default();
        match state {
            SigningState::Ready => found.ok("the seed signs"),
            SigningState::Waiting => found.warn(format!("the seed signs nothing yet: {reason}"), ""),
            SigningState::Refused => found.problem(reason, ""),
        }
        for warning in status.warnings.iter().filter(|warning| warning.starts_with(trust::MISSING_PREFIX)) {
            found.warn(warning, "if no machine has them any more, do not roll back to these releases");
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
    let Some(timestamp) = facts.view.as_ref().and_then(|view| view.trusted.timestamp()) else { return };
    match timestamp.signed_at.filter(|signed_at| *signed_at > facts.now) {
        Some(signed_at) => found.problem(
            format!("this machine's clock ({}) is behind what was signed at {signed_at}", facts.now),
            "set the clock; until then nothing is installed here",
        ),
        None => found.ok("the clock is not behind the newest signature"),
    }
}

fn equivocations(facts: &NodeFacts<'_>, found: &mut FindingList) {
    for contradiction in facts.view.iter().flat_map(|view| &view.contradictions) {
        let hint = "replace that key: updraft key rotate ROLE --new NAME; docs/how-to/rotate-a-key.md says more";
        found.problem(alarm(contradiction), hint);
    }
}

fn refused_targets(facts: &NodeFacts<'_>, found: &mut FindingList) {
    for text in facts.view.iter().flat_map(|view| trust::refused_targets(view)) {
        found.warn(text, "publish a corrected release, or update this node");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expiry_of(days: i64) -> Vec<(Severity, String)> {
        let directory = tempfile::tempdir().expect("a directory");
        let product = "app".parse().expect("a name");
        crate::runtime::startup::open::NodeStorage::create(directory.path(), &[product]).expect("made");
        let view = inspect::read(directory.path()).expect("verifies").expect("made").view;
        let mut found = FindingList::default();
        let nobody = KeyStore::at(directory.path().join("nowhere"));
        check_expiry(&nobody, &view.trusted, wall_clock().plus_days(days), &mut found);
        found.all.into_iter().map(|finding| (finding.level, finding.text)).collect()
    }

    fn level(findings: &[(Severity, String)], role: &str) -> Severity {
        findings.iter().find(|(_, text)| text.starts_with(&format!("{role} "))).expect("every role is told").0
    }

    #[test]
    fn every_role_is_warned_of_well_before_it_expires() {
        let fresh = expiry_of(0);
        let soon = expiry_of(306);
        let late = expiry_of(400);
        for role in ["root", "targets", "snapshot", "timestamp", "channels", "members", "releases-app"] {
            assert_eq!(level(&fresh, role), Severity::Ok, "{role}");
            assert_eq!(level(&late, role), Severity::Problem, "{role}");
        }
        assert_eq!(level(&soon, "root"), Severity::Warning);
        assert_eq!(level(&expiry_of(8), "timestamp"), Severity::Warning);
        assert_eq!(level(&expiry_of(21), "channels"), Severity::Warning);
    }
}
