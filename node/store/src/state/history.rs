//! The history for operators: a bounded log of installs, rollbacks, refusals and publications.

use rusqlite::{Connection, params};
use updraft_engine::io::{Actor, HistoryRow, NodeEvent};
use updraft_protocol::names::Product;
use updraft_protocol::time::UtcTime;

use super::{StateDb, StateError, from_json, to_json};

/// Number of newest entries that the history keeps, and of older ones that it keeps because they name an actor. Bounds
/// the disk space used, even after years of updates or if a peer causes an event every second.
pub(crate) const MAX_HISTORY_ROWS: u32 = 10_000;

impl StateDb {
    /// Appends an event to the history, and drops the oldest entries beyond `MAX_HISTORY_ROWS`.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn append_history(&self, event: &NodeEvent, by: &Actor, at: UtcTime) -> Result<(), StateError> {
        self.write(|transaction| append(transaction, event, by, at))
    }

    /// Returns the last `limit` history entries, latest first. If `product` is given, only its entries count. With
    /// `audit`, only those that name an actor count.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn history(&self, limit: u32, product: Option<&Product>, audit: bool) -> Result<Vec<HistoryRow>, StateError> {
        let query = "SELECT entry FROM history WHERE (?1 IS NULL OR entry ->> 'product' = ?1) \
                     AND (NOT ?3 OR entry -> 'by' IS NOT NULL) ORDER BY id DESC LIMIT ?2";
        self.rows(query, params![product.map(Product::as_str), limit, audit], |row| {
            from_json(&row.get::<_, String>(0)?)
        })
    }
}

/// Appends an event to the history, within the open transaction of `connection`.
pub(super) fn append(connection: &Connection, event: &NodeEvent, by: &Actor, at: UtcTime) -> rusqlite::Result<()> {
    let NodeEvent { kind, product, version, text, .. } = event.clone();
    let entry = HistoryRow { at, kind: kind.to_string(), product, version, text, by: by.clone() };
    connection.prepare_cached("INSERT INTO history (entry) VALUES (?1)")?.execute([to_json(&entry)])?;
    // Ids have no gaps, so each new entry makes exactly one old.
    let old = connection.last_insert_rowid() - i64::from(MAX_HISTORY_ROWS);
    if connection.prepare_cached("DELETE FROM history WHERE id = ?1 AND entry -> 'by' IS NULL")?.execute([old])? == 0 {
        let excess = "DELETE FROM history WHERE id <= \
                      (SELECT id FROM history WHERE id <= ?1 ORDER BY id DESC LIMIT 1 OFFSET ?2)";
        connection.prepare_cached(excess)?.execute(params![old, MAX_HISTORY_ROWS])?;
    }
    Ok(())
}
