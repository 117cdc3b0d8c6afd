//! What a seed hears of an install: it follows from the lines of the journal.
//!
//! A failure is held against the release that was tried, never against the release that came back.

use updraft_protocol::outcome::{InstallOutcome, InstallReport, truncate_message};
use updraft_protocol::time::UtcTime;

use crate::io::{EventKind, InstallDirection, InstallState, JournalEntry};

/// What a line tells; most tell nothing. One that does not say which release failed tells nothing either: better no vote than
/// one against another release.
pub(super) fn told(line: &JournalEntry) -> Option<InstallReport> {
    let (outcome, release, text) = match &line.outcome {
        None if line.state == InstallState::Armed && line.attempts == 1 => {
            let to = line.to.as_ref()?;
            (InstallOutcome::Began, to, format!("unpacked to releases/{}", to.release_dir))
        }
        None => return None,
        Some(end) => {
            let (outcome, release) = match end.kind {
                EventKind::Installed => (InstallOutcome::Installed, &line.to),
                EventKind::InstallFailed if line.direction.is_rollback() => (InstallOutcome::Failed, &line.from),
                EventKind::InstallFailed => (InstallOutcome::Failed, &line.to),
                // Otherwise it failed, and that was told.
                EventKind::RolledBack if line.direction == InstallDirection::BackByOperator => {
                    (InstallOutcome::RolledBack, &line.from)
                }
                _ => return None,
            };
            (outcome, release.as_ref()?, end.text.clone())
        }
    };
    Some(InstallReport {
        // The name of an attempt begins with a random number.
        number: line.transaction.get(..16).and_then(|name| u64::from_str_radix(name, 16).ok()).unwrap_or(0),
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

    /// A line of an attempt from 1.0.0 to 1.1.0, or of the way back.
    fn line(state: InstallState, direction: InstallDirection, kind: Option<EventKind>) -> JournalEntry {
        let (from, to) = if direction.is_rollback() { (release(1), release(0)) } else { (release(0), release(1)) };
        let outcome = kind.map(|kind| AttemptOutcome {
            kind,
            version: release(0).version,
            text: "words".to_owned(),
            installed: None,
            quarantine: None,
        });
        JournalEntry {
            directory: "/opt/app".to_owned(),
            product: "app".parse().expect("a name"),
            state,
            transaction: "00000000000000ff-back-1".to_owned(),
            from: Some(from),
            to: Some(to),
            attempts: 1,
            direction,
            remaining_ms: None,
            reason: None,
            last: None,
            results: Vec::new(),
            outcome,
        }
    }

    #[test]
    fn every_outcome_is_about_the_release_that_was_tried() {
        let end = |state, direction, kind| {
            told(&line(state, direction, Some(kind))).map(|told| (told.number, told.outcome, told.artifact))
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
    fn a_beginning_is_told_once_and_steps_are_not() {
        let began = told(&line(InstallState::Armed, InstallDirection::Forward, None)).expect("told");
        assert_eq!((began.outcome, began.artifact), (InstallOutcome::Began, release(1).artifact));
        for state in [InstallState::Switched, InstallState::Probation, InstallState::RollingBack] {
            assert_eq!(told(&line(state, InstallDirection::Forward, None)), None, "{state:?}");
        }
    }

    #[test]
    fn where_nobody_knows_what_was_left_nothing_is_held_against_what_came_back() {
        let lost = line(InstallState::RollingBack, InstallDirection::Back, Some(EventKind::InstallFailed));
        assert_eq!(told(&JournalEntry { from: None, ..lost }), None);
    }
}
