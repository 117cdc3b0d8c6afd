//! The install journal, the releases of each install directory, and holds and quarantines.
//!
//! The installer writes a journal entry before each of its steps. After a crash, the node continues from the last
//! entry. So a step and its changes are one transaction.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use semver::Version;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use updraft_engine::io::{Actor, AttemptOutcome, EventKind, InstalledRelease, JournalEntry, NodeEvent};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Product;
use updraft_protocol::time::UtcTime;

use super::{StateDb, StateError, facts, history, to_json};

/// Database key prefixes. The full key is the prefix followed by the path of an install directory.
const JOURNAL: &str = "journal ";
const RELEASES: &str = "releases ";
const ASSIGNED: &str = "assigned ";
/// Database key prefix of holds. Holds are stored by product, so that they survive a move of the product's install
/// directory.
const HOLDS: &str = "holds ";

/// Maximum number of kept releases, and of quarantined artifacts, for one install directory. Bounds the size of the
/// database row.
const MAX_KEPT: usize = 1_000;

/// The holds on a product: each a version (`None` for every version) and a reason.
type HoldList = Vec<(Option<Version>, String)>;

/// Builds the database key for an install directory. Fails unless the path is absolute and valid UTF-8.
fn key(prefix: &str, directory: &Path) -> Result<String, StateError> {
    let text = if directory.is_absolute() { directory.to_str() } else { None };
    text.map(|text| format!("{prefix}{text}")).ok_or_else(|| StateError::InvalidPath { path: directory.to_owned() })
}

fn holds_key(product: &Product) -> String {
    format!("{HOLDS}{product}")
}

/// The releases of an install directory.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DirectoryReleases {
    pub installed: Option<InstalledRelease>,
    /// The release before the installed one.
    pub previous: Option<InstalledRelease>,
    /// Releases that were installed and proved healthy, latest first: the candidates for a rollback by an operator.
    /// Their trees may no longer be on disk.
    pub kept: Vec<InstalledRelease>,
    /// The artifacts whose install failed in this directory, each with the reason.
    pub quarantine: BTreeMap<Digest, String>,
}

impl DirectoryReleases {
    fn apply(&mut self, outcome: &AttemptOutcome) {
        if let Some((installed, previous)) = &outcome.installed {
            self.kept.retain(|other| other.release_dir != installed.release_dir);
            self.kept.insert(0, installed.clone());
            self.kept.truncate(MAX_KEPT);
            self.installed = Some(installed.clone());
            self.previous.clone_from(previous);
            // A rollback to a release does not prove that its artifact is good.
            if outcome.kind == EventKind::Installed {
                self.quarantine.remove(&installed.artifact);
            }
        }
        if let Some((artifact, reason)) = &outcome.quarantine {
            if self.quarantine.len() >= MAX_KEPT {
                // Evict any one: if it is offered again, it fails again.
                self.quarantine.pop_first();
            }
            self.quarantine.insert(*artifact, reason.clone());
        }
    }
}

impl StateDb {
    /// Writes a journal entry. If the entry ends an install attempt, also applies its outcome, atomically.
    ///
    /// # Errors
    ///
    /// [`StateError::InvalidPath`] if the directory is not absolute, or [`StateError::Database`] if the write fails.
    pub fn journal(&self, entry: &JournalEntry, now: UtcTime) -> Result<(), StateError> {
        let directory = Path::new(&entry.directory);
        let journal = key(JOURNAL, directory)?;
        let releases = key(RELEASES, directory)?;
        self.write(|transaction| {
            facts::put(transaction, &journal, &to_json(entry))?;
            let Some(outcome) = &entry.outcome else { return Ok(()) };
            facts::update(transaction, &releases, |releases: &mut DirectoryReleases| releases.apply(outcome))?;
            let kind = outcome.kind;
            let text = outcome.text.clone();
            let product = Some(entry.product.clone());
            let version = Some(outcome.version.clone());
            history::append(
                transaction,
                &NodeEvent { kind, product, version, peer: None, text },
                &Actor::default(),
                now,
            )
        })
    }

    /// Returns the last journal entry for `directory`. Returns `None` if there is none, or if the entry has a state
    /// that only later versions of Updraft know.
    ///
    /// # Errors
    ///
    /// Fails if `directory` is not an absolute UTF-8 path, or if the read fails.
    pub fn last_entry(&self, directory: &Path) -> Result<Option<JournalEntry>, StateError> {
        let entry: Option<Value> = self.fact(&key(JOURNAL, directory)?)?;
        Ok(entry.and_then(|entry| serde_json::from_value(entry).ok()))
    }

    /// Every directory that has a journal entry, with its product.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn install_directories(&self) -> Result<Vec<(PathBuf, Product)>, StateError> {
        /// The part of a journal entry that every version can read.
        #[derive(Deserialize)]
        struct EntryProduct {
            product: Product,
        }
        let found = self.facts::<PathBuf, EntryProduct>(JOURNAL)?.into_iter();
        Ok(found.map(|(directory, entry)| (directory, entry.product)).collect())
    }

    /// Returns the releases of the install directory `directory`. The result is empty if nothing was ever installed in
    /// it.
    ///
    /// # Errors
    ///
    /// Fails if `directory` is not an absolute UTF-8 path, or if the stored value cannot be read.
    pub fn releases(&self, directory: &Path) -> Result<DirectoryReleases, StateError> {
        Ok(self.fact(&key(RELEASES, directory)?)?.unwrap_or_default())
    }

    /// Forgets the journal and the releases of `directory`.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn forget_install(&self, directory: &Path) -> Result<(), StateError> {
        let journal = key(JOURNAL, directory)?;
        let releases = key(RELEASES, directory)?;
        self.write(|transaction| {
            facts::remove(transaction, &journal)?;
            facts::remove(transaction, &releases)
        })
    }

    /// Records that a product is installed in `directory` because it is assigned to this machine.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_assigned(&self, directory: &Path, product: &Product) -> Result<(), StateError> {
        self.put_fact(&key(ASSIGNED, directory)?, product)
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn forget_assigned(&self, directory: &Path) -> Result<(), StateError> {
        self.remove_fact(&key(ASSIGNED, directory)?)
    }

    /// The install directories of assigned products, each with its product.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn assigned(&self) -> Result<Vec<(PathBuf, Product)>, StateError> {
        self.facts(ASSIGNED)
    }

    /// Stores a hold on `version` of `product`, or on every version if `version` is `None`. A repeated hold replaces
    /// the earlier reason.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_hold(&self, product: &Product, version: Option<&Version>, text: &str) -> Result<(), StateError> {
        self.update_fact(&holds_key(product), |holds: &mut HoldList| {
            holds.retain(|(held, _)| held.as_ref() != version);
            holds.push((version.cloned(), text.to_owned()));
            holds.sort();
        })
    }

    /// Lifts the hold on `version` of `product`, or all holds on the product if `version` is `None`.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn lift_hold(&self, product: &Product, version: Option<&Version>) -> Result<(), StateError> {
        self.update_fact(&holds_key(product), |holds: &mut HoldList| {
            holds.retain(|(held, _)| version.is_some() && held.as_ref() != version);
        })
    }

    /// The holds on `product`: each a version (`None` for every version) and a reason.
    ///
    /// # Errors
    ///
    /// [`StateError::Database`] if the stored value cannot be read.
    pub fn holds(&self, product: &Product) -> Result<Vec<(Option<Version>, String)>, StateError> {
        Ok(self.fact(&holds_key(product))?.unwrap_or_default())
    }
}
