//! Derives conditions from metadata, keys and views. Nothing here needs a running node, so the runtime and the doctor
//! share it.

use updraft_api::conditions::{Condition, ConditionKind};
use updraft_api::views::{SigningState, SigningView};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::metadata::clock::expiry_advice;
use updraft_engine::metadata::evidence::alarm;
use updraft_engine::publish::draft::is_online;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{RoleName, TopRole, TrustedMetadata};
use updraft_publisher::keys::KeyStore;

pub(crate) const DAY_S: i64 = 86_400;
/// Number of days before the expiry of a role with offline keys from which the node warns. The key holders are people,
/// and need time to sign.
const OFFLINE_WARNING_DAYS: i64 = 60;
const CHANNELS_WARNING_DAYS: i64 = 10;
const FRESHNESS_WARNING_DAYS: i64 = 7;
/// Maximum number of refused TUF targets that get a condition of their own.
const MAX_REFUSED_TARGETS: usize = 20;

/// The conditions of a seed that depend on its keys. Reads the disk.
pub(crate) fn of_keys(keys: &KeyStore, trusted: &TrustedMetadata, now: UtcTime) -> Vec<Condition> {
    let mut found = missing_keys(keys, trusted);
    found.extend(offline_keys(keys, trusted));
    found.extend(expiring_roles(keys, trusted, now));
    found
}

pub(crate) fn missing_keys(keys: &KeyStore, trusted: &TrustedMetadata) -> Vec<Condition> {
    let missing = |role: RoleName| {
        let error = keys.require(&role, &trusted.signers(&role)?).err()?;
        Some(ConditionKind::OnlineKeyMissing.problem(error.to_string()).with_subject(role.as_str()))
    };
    trusted.signed_roles().into_iter().filter(is_online).filter_map(missing).collect()
}

pub(crate) fn offline_keys(keys: &KeyStore, trusted: &TrustedMetadata) -> Option<Condition> {
    match keys.local_offline_keys(trusted) {
        Err(error) => {
            let message = format!("the keys cannot be listed: {error}");
            Some(ConditionKind::KeysUnreadable.problem(message).with_hint("check the directory's owner and mode"))
        }
        Ok(here) if here.is_empty() => None,
        Ok(here) => {
            let names: Vec<String> = here.iter().map(|(role, label)| format!("{role}: {label}.pem")).collect();
            let message = format!(
                "the offline keys ({}) belong on another machine, and are here, in {}: whoever takes over this machine can publish with them",
                names.join(", "),
                keys.directory().display()
            );
            let hint = "move them away: updraft key export NAME --output FILE --move";
            Some(ConditionKind::OfflineKeysPresent.warning(message).with_hint(hint))
        }
    }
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

pub(crate) fn expiring_roles(keys: &KeyStore, trusted: &TrustedMetadata, now: UtcTime) -> Vec<Condition> {
    let mut found = Vec::new();
    for (role, expires) in expiries(trusted) {
        let left_s = expires.seconds_since(now);
        let days = left_s / DAY_S;
        let warning_days = match role.as_str() {
            "timestamp" | "snapshot" => FRESHNESS_WARNING_DAYS,
            "channels" | "members" => CHANNELS_WARNING_DAYS,
            _ => OFFLINE_WARNING_DAYS,
        };
        let condition = if left_s <= 0 {
            ConditionKind::RoleExpiry.problem(format!("{role} metadata expired at {expires}; {}", expiry_advice(now)))
        } else if days < warning_days {
            ConditionKind::RoleExpiry.warning(format!("{role} metadata expires in {days} days, at {expires}"))
        } else {
            continue;
        };
        found.push(condition.with_subject(role.as_str()).with_hint(renewal_hint(keys, trusted, &role)));
    }
    found
}

fn renewal_hint(keys: &KeyStore, trusted: &TrustedMetadata, role: &RoleName) -> String {
    if is_online(role) || trusted.signers(role).is_some_and(|signers| keys.can_sign(&signers)) {
        return "a seed that has its keys signs it again while it runs, and with each release".to_owned();
    }
    match role.as_str() {
        "root" => "updraft root draft --renew --output FILE".to_owned(),
        name => format!("updraft targets draft --role {name} --renew --output FILE"),
    }
}

/// The contradictions in signed metadata, and its targets that this node refuses.
pub(crate) fn of_catalog(view: &CatalogView) -> Vec<Condition> {
    let mut found = Vec::new();
    for contradiction in &view.contradictions {
        let hint = "replace that key: updraft key rotate ROLE --new NAME; docs/how-to/rotate-a-key.md says more";
        let condition = ConditionKind::Equivocation.problem(alarm(contradiction));
        found.push(condition.with_subject(contradiction.role.to_string()).with_hint(hint));
    }
    let refused = |message: String| {
        ConditionKind::TargetRefused.warning(message).with_hint("publish a corrected release, or update this node")
    };
    for (path, reason) in view.refused.iter().take(MAX_REFUSED_TARGETS) {
        found.push(refused(format!("a signed target is refused: {path}: {reason}")));
    }
    if view.refused.len() > MAX_REFUSED_TARGETS {
        found.push(refused(format!("{} more signed targets are refused", view.refused.len() - MAX_REFUSED_TARGETS)));
    }
    found
}

pub(crate) fn second_seed(message: String) -> Condition {
    ConditionKind::SecondSeed.problem(message).with_hint("docs/how-to/restore-a-seed.md says which one to stop")
}

pub(crate) fn of_signing(view: SigningView) -> Option<Condition> {
    let reason = view.reason?;
    Some(if view.state == SigningState::Refused {
        ConditionKind::SigningBlocked.problem(reason)
    } else {
        ConditionKind::SigningBlocked.warning(format!("this seed signs nothing yet: {reason}"))
    })
}

#[cfg(test)]
mod tests {
    use updraft_api::conditions::Severity;

    use super::*;
    use crate::runtime::startup::inspect;
    use crate::runtime::startup::open::{NodeStorage, wall_clock};

    #[test]
    fn every_role_is_warned_of_well_before_it_expires() {
        let directory = tempfile::tempdir().expect("a directory");
        NodeStorage::create(directory.path(), &["app".parse().expect("a name")]).expect("made");
        let view = inspect::read(directory.path()).expect("verifies").expect("made").view;
        let nobody = KeyStore::at(directory.path().join("nowhere"));
        let severity = |role: &str, days| {
            let found = expiring_roles(&nobody, &view.trusted, wall_clock().plus_days(days));
            found.iter().find(|one| one.subject.as_deref() == Some(role)).map(|one| one.severity)
        };
        for role in ["root", "targets", "snapshot", "timestamp", "channels", "members", "releases-app"] {
            assert_eq!(severity(role, 0), None, "{role}");
            assert_eq!(severity(role, 400), Some(Severity::Problem), "{role}");
        }
        for (role, days) in [("root", 306), ("timestamp", 8), ("channels", 21)] {
            assert_eq!(severity(role, days), Some(Severity::Warning), "{role}");
        }
    }
}
