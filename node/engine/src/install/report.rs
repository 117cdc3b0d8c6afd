//! The reports of installs to a seed, derived from journal entries.
//!
//! A failure is held against the release that was tried, never against the release that came back.

use updraft_protocol::outcome::{InstallOutcome, InstallReport, truncate_message};
use updraft_protocol::time::UtcTime;

use crate::io::{EventKind, InstallDirection, InstallState, JournalEntry};

/// The report that follows from a journal entry; most entries have none. An entry that does not say which release failed
/// has none either: better no vote than one against another release.
pub(super) fn of(entry: &JournalEntry) -> Option<InstallReport> {
    let (outcome, release, text) = match &entry.outcome {
        None if entry.state == InstallState::Armed && entry.attempts == 1 => {
            let to = entry.to.as_ref()?;
            (InstallOutcome::Began, to, format!("unpacked to releases/{}", to.release_dir))
        }
        // A release that was found in place begins with its probation.
        None if entry.state == InstallState::Probation && entry.attempts == 0 => {
            let to = entry.to.as_ref()?;
            (InstallOutcome::Began, to, format!("found in releases/{}", to.release_dir))
        }
        None => return None,
        Some(end) => {
            let (outcome, release) = match end.kind {
                EventKind::Installed => (InstallOutcome::Installed, &entry.to),
                EventKind::InstallFailed if entry.direction.is_rollback() => (InstallOutcome::Failed, &entry.from),
                EventKind::InstallFailed => (InstallOutcome::Failed, &entry.to),
                // Any other rollback follows a failure, which was reported, or a yank, which can be undone.
                EventKind::RolledBack if entry.direction == InstallDirection::BackByOperator => {
                    (InstallOutcome::RolledBack, &entry.from)
                }
                _ => return None,
            };
            (outcome, release.as_ref()?, end.text.clone())
        }
    };
    Some(InstallReport {
        // The id of an attempt begins with a random number.
        number: entry.transaction.get(..16).and_then(|name| u64::from_str_radix(name, 16).ok()).unwrap_or(0),
        version: release.version.clone(),
        artifact: release.artifact,
        outcome,
        at: UtcTime::from_unix(0),
        text: truncate_message(&text),
    })
}

#[cfg(test)]
mod tests {
    use semver::Version;
    use updraft_protocol::digest::Digest;

    use super::*;
    use crate::io::{AttemptOutcome, InstalledRelease};

    fn release(minor: u64) -> InstalledRelease {
        let version = Version::new(1, minor, 0);
        let artifact = Digest::of(version.to_string().as_bytes());
        InstalledRelease { release_dir: format!("{version}-x"), version, artifact }
    }

    /// A entry of an attempt from 1.0.0 to 1.1.0, or of its rollback.
    fn entry(state: InstallState, direction: InstallDirection, kind: Option<EventKind>) -> JournalEntry {
        let (from, to) = if direction.is_rollback() { (release(1), release(0)) } else { (release(0), release(1)) };
        let outcome = kind.map(|kind| AttemptOutcome {
            kind,
            version: release(0).version,
            text: "words".to_owned(),
            installed: None,
            quarantine: None,
        });
        JournalEntry {
            from: Some(from),
            to: Some(to),
            attempts: 1,
            direction,
            outcome,
            ..JournalEntry::new(
                "/opt/app".to_owned(),
                "app".parse().expect("a name"),
                state,
                "00000000000000ff-back-1".to_owned(),
            )
        }
    }

    #[test]
    fn every_outcome_is_about_the_release_that_was_tried() {
        let end = |state, direction, kind| {
            of(&entry(state, direction, Some(kind))).map(|report| (report.number, report.outcome, report.artifact))
        };
        let cases = [
            (InstallState::Committed, InstallDirection::Forward, EventKind::Installed, InstallOutcome::Installed),
            (InstallState::Committed, InstallDirection::Forward, EventKind::InstallFailed, InstallOutcome::Failed),
            (InstallState::RollingBack, InstallDirection::Back, EventKind::InstallFailed, InstallOutcome::Failed),
            (
                InstallState::Committed,
                InstallDirection::BackByOperator,
                EventKind::RolledBack,
                InstallOutcome::RolledBack,
            ),
        ];
        for (state, direction, kind, outcome) in cases {
            assert_eq!(
                end(state, direction, kind),
                Some((255, outcome, release(1).artifact)),
                "{state:?} {direction:?}"
            );
        }
        assert_eq!(
            end(InstallState::Committed, InstallDirection::Back, EventKind::RolledBack),
            None,
            "it failed before"
        );
    }

    #[test]
    fn a_beginning_is_reported_once_and_steps_are_not() {
        let began = of(&entry(InstallState::Armed, InstallDirection::Forward, None)).expect("reported");
        assert_eq!((began.outcome, began.artifact), (InstallOutcome::Began, release(1).artifact));
        for state in [InstallState::Switched, InstallState::Probation, InstallState::RollingBack] {
            assert_eq!(of(&entry(state, InstallDirection::Forward, None)), None, "{state:?}");
        }
    }

    #[test]
    fn where_nobody_knows_what_was_left_nothing_is_held_against_what_came_back() {
        let lost = entry(InstallState::RollingBack, InstallDirection::Back, Some(EventKind::InstallFailed));
        assert_eq!(of(&JournalEntry { from: None, ..lost }), None);
    }
}
