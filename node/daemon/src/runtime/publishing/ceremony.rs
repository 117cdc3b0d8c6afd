//! Key ceremonies at a seed: changes of who may sign, each signed by the holders of keys.

use std::path::Path;

use updraft_api::messages::{ErrorBody, ErrorCode};
use updraft_api::results::{AppliedRole, ApplyView};
use updraft_api::views::Schema;
use updraft_engine::io::{EventKind, NodeEvent};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::draft::DraftError;
use updraft_engine::publish::draft::is_online;
use updraft_platform::access;
use updraft_platform::bounded;
use updraft_protocol::limits::MAX_CEREMONY_BYTES;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{Ceremony, CeremonyChange, CeremonyError, RoleName, TrustedMetadata};
use updraft_publisher::ceremony::{self, ChangeError};
use updraft_publisher::keys::KeyStore;

use super::signing::SignedChange;
use crate::doctor::{self, FindingList, Severity};
use crate::runtime::startup::open::wall_clock;

/// Warnings about a seed's keys and metadata, for `status`.
pub(crate) fn key_warnings(keys: &KeyStore, trusted: &TrustedMetadata) -> Vec<String> {
    let mut findings = FindingList::default();
    doctor::check_offline_keys(keys, trusted, &mut findings);
    doctor::check_expiry(keys, trusted, wall_clock(), &mut findings);
    [missing_key_warnings(keys, trusted), warning_texts(findings)].concat()
}

/// A message with advice for each online key that the seed needs and does not have.
pub(crate) fn missing_key_warnings(keys: &KeyStore, trusted: &TrustedMetadata) -> Vec<String> {
    let online = trusted.signed_roles().into_iter().filter(is_online);
    let missing = |role: RoleName| keys.require(&role, &trusted.signers(&role)?).err();
    online.filter_map(missing).map(|error| error.to_string()).collect()
}

/// Warnings about metadata that expires soon.
pub(crate) fn expiry_warnings(keys: &KeyStore, trusted: &TrustedMetadata) -> Vec<String> {
    let mut findings = FindingList::default();
    doctor::check_expiry(keys, trusted, wall_clock(), &mut findings);
    warning_texts(findings)
}

fn warning_texts(findings: FindingList) -> Vec<String> {
    let warnings = findings.all.into_iter().filter(|finding| finding.level != Severity::Ok);
    warnings.map(|finding| format!("{}; {}", finding.text, finding.hint.unwrap_or_default())).collect()
}

/// Returns the command to suggest for a ceremony file: `updraft root` if the file changes the root, else `updraft
/// targets`. Both commands accept any ceremony file.
pub fn command_for(ceremony: &Ceremony) -> &'static str {
    let changes_root = ceremony.roles().iter().any(|(role, _)| *role == RoleName::root());
    if changes_root { "updraft root" } else { "updraft targets" }
}

/// Reads and validates a ceremony file, up to a size limit.
///
/// # Errors
///
/// If the file cannot be read, or is malformed.
pub fn read(path: &Path) -> Result<Ceremony, ErrorBody> {
    let failed = |error: std::io::Error| {
        let reason = access::explain(path, &error);
        ErrorBody::new(ErrorCode::Error, format!("{} cannot be read: {reason}", path.display()))
    };
    let file = access::open_named(path).map_err(failed)?;
    let bytes = bounded::read_open(file, MAX_CEREMONY_BYTES).map_err(failed)?;
    Ceremony::parse(&bytes).map_err(|error| {
        let body = ErrorBody::new(ErrorCode::VerificationFailed, format!("{}: {error}", path.display()));
        body.with_hint("get a new copy from the person who drafted it; nothing was signed or changed")
    })
}

fn refused(error: &ChangeError, ceremony: &Ceremony) -> ErrorBody {
    let sign = || format!("pass the file to the holders of those keys: `{} sign FILE`", command_for(ceremony));
    let (code, hint) = match error {
        ChangeError::AlreadyApplied => (ErrorCode::NothingToDo, None),
        ChangeError::Ceremony(CeremonyError::Incomplete(_)) => (ErrorCode::Error, Some(sign())),
        ChangeError::Ceremony(_) | ChangeError::OtherRepository | ChangeError::Draft(DraftError::WrongKeys(_)) => {
            (ErrorCode::VerificationFailed, None)
        }
        _ => (ErrorCode::Error, None),
    };
    let body = ErrorBody::new(code, error.to_string());
    match hint {
        Some(hint) => body.with_hint(hint),
        None => body,
    }
}

/// Signs the next metadata set, with the ceremony file at `path` applied.
pub(crate) fn sign(
    path: &Path,
    view: &CatalogView,
    keys: &KeyStore,
    now: UtcTime,
) -> Result<SignedChange<ApplyView>, ErrorBody> {
    let ceremony = read(path)?;
    let signed = ceremony::apply(&ceremony, view, keys, now).map_err(|cause| refused(&cause, &ceremony))?;
    let role = |(role, version)| AppliedRole { role, version };
    let roles = ceremony.roles().into_iter().map(role).collect();
    let timestamp_version = signed.version().unwrap_or(0);
    let response = ApplyView { schema: Schema, roles, root_version: signed.trusted.root().version, timestamp_version };
    let roles: Vec<String> = response.roles.iter().map(|role| format!("{} {}", role.role, role.version)).collect();
    let changes = ceremony.changes().into_iter().filter(|change| {
        // Releases have entries of their own, and could crowd out the keys.
        use CeremonyChange::{Renewed, TargetAdded, TargetRemoved};
        !matches!(change, Renewed { .. } | TargetAdded { .. } | TargetRemoved { .. })
    });
    let text = format!("in effect from now on: {}", roles.join(", "));
    let text = changes.fold(text, |text, change| format!("{text}; {change}"));
    let event = NodeEvent { kind: EventKind::KeysChanged, product: None, version: None, peer: None, text };
    Ok(SignedChange { signed, event: Some(event), response })
}

#[cfg(test)]
mod tests {
    use updraft_publisher::ceremony::TrustChange;
    use updraft_simulation::repository::TestRepository;

    use super::*;

    #[test]
    fn a_ceremony_names_the_command_for_what_it_changes() {
        let repository = TestRepository::new(wall_clock());
        for (role, command) in [(RoleName::root(), "updraft root"), (RoleName::targets(), "updraft targets")] {
            let change = TrustChange { renew: [role].into(), ..TrustChange::default() };
            let trusted = &repository.signed.trusted;
            let roots = vec![repository.root.clone()];
            let ceremony = ceremony::draft(trusted, roots, &change, wall_clock()).expect("drafted");
            assert_eq!(command_for(&ceremony), command);
        }
    }
}
