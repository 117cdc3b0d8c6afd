//! The key-value table `facts`: small amounts of state, as JSON values.

use std::collections::BTreeMap;

use rusqlite::{Connection, OptionalExtension as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use updraft_engine::install::{Builds, SubscriptionSpec};
use updraft_engine::io::{MembershipRecord, TurnRecord};
use updraft_protocol::digest::Digest;
use updraft_protocol::peer::PeerId;

use super::keys::{Key, MEMBERSHIP, REPOSITORY, RowId, SUBSCRIPTIONS, TURNS, Table};
use super::{StateDb, StateError, from_json, to_json};

impl StateDb {
    /// Stores a fact (an entry of the database's key-value table): `value` under `key`.
    ///
    /// # Errors
    ///
    /// [`StateError::Database`] if the write fails.
    pub fn put_fact<T: Serialize>(&self, key: &Key<T>, value: &T) -> Result<(), StateError> {
        self.put_text(&key.encode(), &to_json(value))
    }

    pub(super) fn put_text(&self, key: &str, text: &str) -> Result<(), StateError> {
        self.write(|transaction| upsert(transaction, key, text))
    }

    /// Loads the fact (an entry of the database's key-value table) stored under `key`; `None` if there is none.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn fact<T: DeserializeOwned>(&self, key: &Key<T>) -> Result<Option<T>, StateError> {
        Ok(self.text(&key.encode())?.map(|text| from_json(&text)).transpose()?)
    }

    fn text(&self, key: &str) -> Result<Option<String>, StateError> {
        self.read(|connection| get(connection, key))
    }

    /// Updates the fact (an entry of the database's key-value table) under `key`. A missing value starts as
    /// `T::default()`.
    pub(super) fn update_fact<T: Default + Serialize + DeserializeOwned>(
        &self,
        key: &Key<T>,
        modify: impl FnOnce(&mut T),
    ) -> Result<(), StateError> {
        self.write(|transaction| update(transaction, key, modify))
    }

    pub(super) fn remove_fact<T>(&self, key: &Key<T>) -> Result<(), StateError> {
        self.write(|transaction| remove(transaction, key))
    }

    /// Returns the rows of `table`. Unreadable rows are skipped.
    pub(super) fn facts<K: RowId + ?Sized, T: DeserializeOwned>(
        &self,
        table: &Table<K, T>,
    ) -> Result<Vec<(K::Owned, T)>, StateError> {
        let read = |(row, value): &(String, String)| Some((K::decode(row)?, from_json(value).ok()?));
        Ok(self.texts(table.prefix())?.iter().filter_map(read).collect())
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
        self.put_fact(&REPOSITORY, &(*id, ticket.map(str::to_owned)))
    }

    /// Loads the repository id and ticket stored by [`Self::put_repository`]. Returns `None` if the node follows no
    /// repository yet.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn repository(&self) -> Result<Option<(Digest, Option<String>)>, StateError> {
        self.fact(&REPOSITORY)
    }

    /// Replaces this node's stored grant and revocations.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_membership(&self, membership: &MembershipRecord) -> Result<(), StateError> {
        self.put_fact(&MEMBERSHIP, membership)
    }

    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn membership(&self) -> Result<MembershipRecord, StateError> {
        Ok(self.fact(&MEMBERSHIP)?.unwrap_or_default())
    }

    /// Stores a machine's turn in a rolling update. A `turn` of `None` removes the stored turn.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_turn(&self, peer: &PeerId, turn: Option<&TurnRecord>) -> Result<(), StateError> {
        let key = TURNS.key(peer);
        turn.map_or_else(|| self.remove_fact(&key), |turn| self.put_fact(&key, turn))
    }

    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn turns(&self) -> Result<BTreeMap<PeerId, TurnRecord>, StateError> {
        Ok(self.facts(&TURNS)?.into_iter().collect())
    }

    /// Replaces the stored list of products that this node installs and mirrors.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_subscriptions(&self, specs: &[SubscriptionSpec]) -> Result<(), StateError> {
        let specs: Vec<_> =
            specs.iter().map(|spec| (spec.product.clone(), spec.channel.clone(), spec.directory.clone())).collect();
        self.put_fact(&SUBSCRIPTIONS, &specs)
    }

    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn subscriptions(&self) -> Result<Vec<SubscriptionSpec>, StateError> {
        let specs = self.fact(&SUBSCRIPTIONS)?;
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
fn upsert(connection: &Connection, key: &str, value: &str) -> rusqlite::Result<()> {
    let statement = "INSERT INTO facts (key, value) VALUES (?1, ?2)
                     ON CONFLICT (key) DO UPDATE SET value = excluded.value WHERE value <> excluded.value";
    connection.prepare_cached(statement)?.execute([key, value]).map(drop)
}

pub(super) fn put<T: Serialize>(connection: &Connection, key: &Key<T>, value: &T) -> rusqlite::Result<()> {
    upsert(connection, &key.encode(), &to_json(value))
}

pub(super) fn update<T: Default + Serialize + DeserializeOwned>(
    connection: &Connection,
    key: &Key<T>,
    change: impl FnOnce(&mut T),
) -> rusqlite::Result<()> {
    let mut value: T = get(connection, &key.encode())?.map(|text| from_json(&text)).transpose()?.unwrap_or_default();
    change(&mut value);
    put(connection, key, &value)
}

pub(super) fn remove<T>(connection: &Connection, key: &Key<T>) -> rusqlite::Result<()> {
    connection.prepare_cached("DELETE FROM facts WHERE key = ?1")?.execute([key.encode()]).map(drop)
}
