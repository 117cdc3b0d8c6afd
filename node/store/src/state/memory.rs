//! Permanent facts from signed metadata. Later metadata can add to them or raise them, but never revert them.
//!
//! `seen_targets.entry` is the SHA-256 of the whole signed entry, not of the artifact alone: a manifest or a channel that
//! changes is a change too.

use std::collections::BTreeMap;

use rusqlite::params;
use updraft_engine::io::{LearnedFacts, SecurityFloor};
use updraft_engine::metadata::clock::ClockBounds;
use updraft_engine::metadata::memory::MetadataMemory;
use updraft_protocol::names::Product;

use super::{StateDb, StateError, facts, from_json, to_json};

/// Database key of the latest plausible time at which metadata was signed.
const SIGNED_AT: &str = "signed_at";
const FLOORS: &str = "floors";

impl StateDb {
    /// Loads the permanent facts learned from signed metadata: known targets, security floors and the latest signing
    /// time.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn metadata_memory(&self) -> Result<MetadataMemory, StateError> {
        let query = "SELECT path, entry FROM seen_targets";
        let targets =
            self.rows(query, [], |row| Ok((row.get("path")?, from_json(&row.get::<_, String>("entry")?)?)))?;
        let clock = ClockBounds { remembered: self.fact(SIGNED_AT)?, head: None };
        let floors = self.fact(FLOORS)?.unwrap_or_default();
        Ok(MetadataMemory { targets: targets.into_iter().collect(), floors, clock })
    }

    /// Stores the facts learned from a verified metadata set, in one transaction. The entry of a target that is already
    /// known is not changed.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_learned(&self, learned: &LearnedFacts) -> Result<(), StateError> {
        self.write(|transaction| {
            let mut statement = transaction.prepare_cached(
                "INSERT INTO seen_targets (path, entry) VALUES (?1, ?2) ON CONFLICT (path) DO NOTHING",
            )?;
            for (path, entry) in &learned.targets {
                statement.execute(params![path, to_json(entry)])?;
            }
            facts::update(transaction, FLOORS, |floors: &mut BTreeMap<Product, SecurityFloor>| {
                floors.extend(learned.floors.iter().cloned());
            })?;
            learned.signed_at.map_or(Ok(()), |signed_at| facts::put(transaction, SIGNED_AT, &to_json(&signed_at)))
        })
    }

    /// Forgets the latest known signing time, after an operator has confirmed that the clock is right.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn forget_signed_at(&self) -> Result<(), StateError> {
        self.remove_fact(SIGNED_AT)
    }
}
