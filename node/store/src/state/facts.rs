//! The key-value table `facts`: small amounts of state, as JSON values.

use std::collections::BTreeMap;
use std::str::FromStr;

use rusqlite::{Connection, OptionalExtension as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use updraft_engine::install::{Builds, SubscriptionSpec};
use updraft_engine::io::{MembershipRecord, TurnRecord};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::peer::PeerId;

use super::{StateDb, StateError, from_json, to_json};

const MEMBERSHIP: &str = "membership";
const REPOSITORY: &str = "repository";
const SUBSCRIPTIONS: &str = "subscriptions";
/// Database key prefix of the machines' turns in a rolling update.
const TURN: &str = "turn ";

impl StateDb {
    /// Stores a fact (an entry of the database's key-value table): `value` under `key`.
    ///
    /// # Errors
    ///
    /// [`StateError::Database`] if the write fails.
    pub fn put_fact<T: Serialize + ?Sized>(&self, key: &str, value: &T) -> Result<(), StateError> {
        self.put_text(key, &to_json(value))
    }

    fn put_text(&self, key: &str, text: &str) -> Result<(), StateError> {
        self.write(|transaction| put(transaction, key, text))
    }

    /// Loads the fact (an entry of the database's key-value table) stored under `key`; `None` if there is none.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn fact<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, StateError> {
        Ok(self.text(key)?.map(|text| from_json(&text)).transpose()?)
    }

    fn text(&self, key: &str) -> Result<Option<String>, StateError> {
        self.read(|connection| get(connection, key))
    }

    /// Updates the fact (an entry of the database's key-value table) under `key`. A missing value starts as
    /// `T::default()`.
    pub(super) fn update_fact<T: Default + Serialize + DeserializeOwned>(
        &self,
        key: &str,
        modify: impl FnOnce(&mut T),
    ) -> Result<(), StateError> {
        self.write(|transaction| update(transaction, key, modify))
    }

    pub(super) fn remove_fact(&self, key: &str) -> Result<(), StateError> {
        self.write(|transaction| remove(transaction, key))
    }

    /// Returns the facts (entries of the key-value table) whose keys begin with `prefix`. The keys are returned without
    /// the prefix. Unreadable entries are skipped.
    pub(super) fn facts<K: FromStr, T: DeserializeOwned>(&self, prefix: &str) -> Result<Vec<(K, T)>, StateError> {
        let read = |(key, value): &(String, String)| Some((key.parse().ok()?, from_json(value).ok()?));
        Ok(self.texts(prefix)?.iter().filter_map(read).collect())
    }

    fn texts(&self, prefix: &str) -> Result<Vec<(String, String)>, StateError> {
        let query = "SELECT substr(key, length(?1) + 1), value FROM facts
                     WHERE key BETWEEN ?1 AND ?1 || char(0x10ffff) ORDER BY key";
        self.rows(query, [prefix], |row| Ok((row.get(0)?, row.get(1)?)))
    }

    /// Stores the id of the repository that this node follows, and the ticket with which it joined. `ticket` is `None`
    /// if this node created the repository.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_repository(&self, id: &Digest, ticket: Option<&str>) -> Result<(), StateError> {
        self.put_fact(REPOSITORY, &(id, ticket))
    }

    /// Loads the repository id and ticket stored by [`Self::put_repository`]. Returns `None` if the node follows no
    /// repository yet.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn repository(&self) -> Result<Option<(Digest, Option<String>)>, StateError> {
        self.fact(REPOSITORY)
    }

    /// Replaces this node's stored grant and revocations.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_membership(&self, membership: &MembershipRecord) -> Result<(), StateError> {
        self.put_fact(MEMBERSHIP, membership)
    }

    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn membership(&self) -> Result<MembershipRecord, StateError> {
        Ok(self.fact(MEMBERSHIP)?.unwrap_or_default())
    }

    /// Stores a machine's turn in a rolling update. A `turn` of `None` removes the stored turn.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_turn(&self, peer: &PeerId, turn: Option<&TurnRecord>) -> Result<(), StateError> {
        let key = format!("{TURN}{peer}");
        turn.map_or_else(|| self.remove_fact(&key), |turn| self.put_fact(&key, turn))
    }

    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn turns(&self) -> Result<BTreeMap<PeerId, TurnRecord>, StateError> {
        Ok(self.facts(TURN)?.into_iter().collect())
    }

    /// Replaces the stored list of products that this node installs and mirrors.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_subscriptions(&self, specs: &[SubscriptionSpec]) -> Result<(), StateError> {
        let specs: Vec<_> = specs.iter().map(|spec| (&spec.product, &spec.channel, &spec.directory)).collect();
        self.put_fact(SUBSCRIPTIONS, &specs)
    }

    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn subscriptions(&self) -> Result<Vec<SubscriptionSpec>, StateError> {
        let specs: Option<Vec<(Product, Channel, Option<String>)>> = self.fact(SUBSCRIPTIONS)?;
        let spec =
            |(product, channel, directory)| SubscriptionSpec { product, channel, directory, builds: Builds::Own };
        Ok(specs.unwrap_or_default().into_iter().map(spec).collect())
    }
}

// These functions run within the current transaction of `connection`. Values are JSON text.

fn get(connection: &Connection, key: &str) -> rusqlite::Result<Option<String>> {
    let mut query = connection.prepare_cached("SELECT value FROM facts WHERE key = ?1")?;
    query.query_row([key], |row| row.get(0)).optional()
}

/// Stores `value` under `key`. An unchanged value is not written again, so storing it succeeds even on a full disk.
pub(super) fn put(connection: &Connection, key: &str, value: &str) -> rusqlite::Result<()> {
    let statement = "INSERT INTO facts (key, value) VALUES (?1, ?2)
                     ON CONFLICT (key) DO UPDATE SET value = excluded.value WHERE value <> excluded.value";
    connection.prepare_cached(statement)?.execute([key, value]).map(drop)
}

pub(super) fn update<T: Default + Serialize + DeserializeOwned>(
    connection: &Connection,
    key: &str,
    change: impl FnOnce(&mut T),
) -> rusqlite::Result<()> {
    let mut value: T = get(connection, key)?.map(|text| from_json(&text)).transpose()?.unwrap_or_default();
    change(&mut value);
    put(connection, key, &to_json(&value))
}

pub(super) fn remove(connection: &Connection, key: &str) -> rusqlite::Result<()> {
    connection.prepare_cached("DELETE FROM facts WHERE key = ?1")?.execute([key]).map(drop)
}
