//! Checks the invariants on the state that a run left.

use std::fs;
use std::path::PathBuf;

use semver::Version;
use updraft_api::views::{InstallState, StatusView};
use updraft_engine::io::{InstallDirection, InstalledRelease, JournalEntry};
use updraft_protocol::digest::Digest;
use updraft_store::state::{StateDb, StateError};

use super::super::saves::unsigned;
use super::super::scenario::{CrashScenario, LOOPING, MAX_ATTEMPTS, UNHEALTHY};
use super::super::state_files;
use super::{CrashFindings, CrashRig};
use crate::cluster::tree;

impl CrashRig {
    /// Checks that the version that a running node reports as installed is installed at that moment.
    pub(super) fn check_report(&self, status: &StatusView) {
        let Some(subscription) = status.subscriptions.first() else { return };
        if let Some(version) = installed(status)
            && subscription.state == InstallState::Committed
        {
            // Resolved once: the link may be switched while the tree is read.
            let current = fs::canonicalize(self.install_dir().join("current")).expect("`current` leads somewhere");
            let wrong = unsigned(self.expected(version), &tree(&current));
            // A node that moved on to another version meanwhile reports that, or has been killed since. In that case
            // its state is inspected afterwards.
            let still = || self.status().is_some_and(|again| again.subscriptions == status.subscriptions);
            assert!(wrong.is_empty() || !still(), "the node reports {version}, and {wrong:#?}");
        }
    }

    /// Inspects the state that a crash left.
    pub fn inspect(&self, scenario: CrashScenario) -> CrashFindings {
        let mut violations = Vec::new();
        let root = self.install_dir();
        let current = match fs::read_link(root.join("current")) {
            Ok(target) => Some(target),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => {
                violations.push(format!("`current` is no link: {error}"));
                None
            }
        };
        let version_of = |name: &str| name.rsplit_once('-').map(|(version, _)| version.to_owned());
        for entry in fs::read_dir(root.join("releases")).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            match version_of(&name).and_then(|version| self.trees.get(&version)) {
                Some(expected) => {
                    let wrong = unsigned(expected, &tree(&entry.path()));
                    if !wrong.is_empty() {
                        violations.push(format!("releases/{name} is not what was signed: {wrong:?}"));
                    }
                }
                None => violations.push(format!("releases/{name} is no release")),
            }
        }
        violations.extend(self.saves.lost());
        let name = current.as_ref().and_then(|target| target.strip_prefix("releases").ok()).map(PathBuf::from);
        let name = name.map(|name| name.to_string_lossy().into_owned());
        if current.is_some() && !root.join("current").is_dir() {
            violations.push(format!("`current` leads nowhere: {current:?}"));
        }
        if current.is_none() && !scenario.begins_empty() {
            violations.push("`current` is missing".to_owned());
        }
        let current = name.as_deref().and_then(version_of);
        let mut found = CrashFindings {
            journal: "unreadable".to_owned(),
            attempts: (String::new(), 0),
            current,
            quarantined: None,
            held: Vec::new(),
            violations,
        };
        match self.read_state() {
            Ok(state) => self.check_state(scenario, &state, name.as_deref(), &mut found),
            Err(error) => found.violations.push(format!("the state database cannot be read: {error}")),
        }
        found
    }

    /// Reads the state database from a copy, so that the node finds it as the crash left it.
    fn read_state(&self) -> Result<PersistedState, StateError> {
        let copy = tempfile::tempdir().expect("a temporary directory");
        for file in state_files(&self.state()) {
            if let (Some(name), true) = (file.file_name(), file.exists()) {
                fs::copy(&file, copy.path().join(name)).expect("readable");
            }
        }
        let state = StateDb::open(&copy.path().join("state.db"))?;
        let directory = self.install_dir();
        let product = "app".parse().expect("a product");
        let releases = state.releases(&directory)?;
        Ok(PersistedState {
            line: state.last_entry(&directory)?,
            installed: releases.installed,
            quarantined: releases.quarantine.into_keys().collect(),
            held: state.holds(&product)?.into_iter().filter_map(|(version, _)| version).collect(),
        })
    }

    /// Checks the database against the link, the recorded starts and itself.
    fn check_state(
        &self,
        scenario: CrashScenario,
        state: &PersistedState,
        current: Option<&str>,
        found: &mut CrashFindings,
    ) {
        let violations = &mut found.violations;
        found.held = state.held.iter().map(ToString::to_string).collect();
        let line = state.line.as_ref();
        found.journal = line.map_or_else(|| "none".to_owned(), |line| line.state.to_string());
        let steps_aside = ["armed", "switched", "probation", "rolling_back"].contains(&found.journal.as_str());
        let installed = state.installed.as_ref().map(|row| row.release_dir.as_str());
        if installed.is_some() && installed != current && !steps_aside {
            violations.push(format!("the journal ({}) says {installed:?}, `current` says {current:?}", found.journal));
        }
        if let Some(row) =
            state.installed.as_ref().filter(|row| [UNHEALTHY, LOOPING].contains(&&*row.version.to_string()))
        {
            violations.push(format!("{} never proved itself and is called installed", row.version));
        }
        let Some(line) = line else { return };
        found.attempts = (format!("{:?} {}", line.direction, line.transaction), line.attempts);
        let left = line.from.as_ref();
        if line.direction == InstallDirection::Back
            && let Some(left) = left
        {
            if state.quarantined.contains(&left.artifact) {
                found.quarantined = Some(left.version.to_string());
            } else {
                violations.push(format!("{} failed ({}) and is not quarantined", left.version, found.journal));
            }
        }
        if line.direction == InstallDirection::BackByOperator
            && scenario.holds().is_some()
            && let Some(left) = left.filter(|left| !state.held.contains(&left.version))
        {
            violations.push(format!("{} was left by hand ({}) and is not held", left.version, found.journal));
        }
        for bad in [UNHEALTHY, LOOPING] {
            let begun = self.start_count(bad);
            let is_its_line = line.to.as_ref().is_some_and(|to| to.version.to_string() == bad);
            let counted = if is_its_line { line.attempts } else { MAX_ATTEMPTS };
            if begun > usize::try_from(counted).unwrap_or(usize::MAX) {
                violations.push(format!("{bad} was started {begun} times, {counted} are written down"));
            }
        }
    }
}

/// The parts of the state database that are inspected after a crash.
#[derive(Debug)]
struct PersistedState {
    line: Option<JournalEntry>,
    installed: Option<InstalledRelease>,
    quarantined: Vec<Digest>,
    held: Vec<Version>,
}

pub(super) fn installed(status: &StatusView) -> Option<&str> {
    status.subscriptions.first()?.installed.as_deref()
}
