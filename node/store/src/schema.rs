//! The schema of the state database, as additive migrations.
//!
//! After a self-update is rolled back, the previous version of the node must read and write a file that the next one
//! has migrated. So a migration may create a table or an index, or add a column that is nullable or has a default. It
//! never drops, renames, retypes or tightens. Statements elsewhere name their columns and update rows in place (`ON
//! CONFLICT DO UPDATE`, never `REPLACE`), so that columns of a later version keep their values. JSON values are
//! rewritten without the fields that this version does not know, so data that must not be lost needs a key of its own.

use rusqlite::{Connection, Transaction, TransactionBehavior};

/// The lowest schema version (SQLite's `user_version`) that this build refuses to open. A future migration that is not
/// purely additive must set at least this number, so that older builds do not damage the database.
pub(super) const INCOMPATIBLE_VERSION: i64 = 1_000;

/// The schema migrations, as SQL. Migration `n` takes a database from `user_version` `n` to `n + 1`.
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

/// Applies the pending migrations, each in a transaction of its own. A database of a later version is left as it is.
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
