//! The schema of the state database, as steps that only ever add.
//!
//! A self-update that rolls back leaves the previous version of the node with a file that the next
//! one has migrated, and it must read and write that file. So a further step may create a table or an
//! index, or add a column that is nullable or has a default. It never drops, renames, retypes or
//! tightens. Statements elsewhere name their columns and update rows in place (`ON CONFLICT DO
//! UPDATE`, never `REPLACE`), so that columns of a later version keep their values. Values in JSON are
//! written anew, without fields that this version does not know: what must not be lost gets a key of its own.

use rusqlite::{Connection, Transaction, TransactionBehavior};

/// If a later version ever has to break this rule, it sets `user_version` to this number or a higher one. Then this version
/// refuses the file, and does not damage it.
pub(super) const INCOMPATIBLE_VERSION: i64 = 1_000;

/// Step `n` takes a database from `user_version` `n` to `n + 1`.
pub(super) const MIGRATIONS: &[&str] = &["
CREATE TABLE facts (
    key TEXT NOT NULL PRIMARY KEY,
    value TEXT NOT NULL
);

CREATE TABLE history (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    entry TEXT NOT NULL
);

CREATE TABLE seen_targets (
    path TEXT NOT NULL PRIMARY KEY,
    entry TEXT NOT NULL
);
"];

pub(super) fn version(connection: &Connection) -> rusqlite::Result<i64> {
    connection.pragma_query_value(None, "user_version", |row| row.get(0))
}

/// Takes the database through the steps that it has not had, each in a transaction of its own. A
/// database of a later version is left as it is.
pub(super) fn migrate(connection: &mut Connection, migrations: &[&str]) -> rusqlite::Result<()> {
    for (number, migration) in migrations.iter().enumerate() {
        let version = i64::try_from(number).unwrap_or(i64::MAX);
        let transaction = Transaction::new(connection, TransactionBehavior::Immediate)?;
        // Read inside the transaction: another process may have been faster.
        if self::version(&transaction)? <= version {
            transaction.execute_batch(migration)?;
            transaction.pragma_update(None, "user_version", version + 1)?;
            transaction.commit()?;
        }
    }
    Ok(())
}
