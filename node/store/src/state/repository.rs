//! The rows of a seed's database that belong to the repository, which another seed takes over at a failover. The other
//! rows belong to this machine: its installs and the requests made on it.

use rusqlite::Transaction;

use super::{StateDb, StateError};

/// Tables with rows of the repository, and their columns.
const TABLES: [(&str, &[&str]); 3] =
    [("facts", &["key", "value"]), ("history", &["entry"]), ("seen_targets", &["path", "entry"])];

/// Key prefixes of the facts that belong to the repository.
const FACT_PREFIXES: [&str; 15] = [
    "repository",
    "membership",
    "turn ",
    "artifact_secret",
    "vouched_keys/",
    "has_vouched_keys",
    "ticket ",
    "overrides ",
    "signed_at",
    "floors",
    "known_peers",
    "bans",
    "node ",
    "device ",
    "bucket",
];

/// The `WHERE` clause that selects the repository's rows of a table.
fn repository_filter(table: &str) -> String {
    let begins = |prefix: &str| format!("substr(key, 1, {}) = '{prefix}'", prefix.len());
    if table == "facts" { format!("WHERE {}", FACT_PREFIXES.map(begins).join(" OR ")) } else { String::new() }
}

impl StateDb {
    /// Returns all database rows that belong to the repository. Each row is a JSON array whose first element is the
    /// table name.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn repository_rows(&self) -> Result<Vec<String>, StateError> {
        let mut rows = Vec::new();
        for (table, columns) in TABLES {
            let condition = repository_filter(table);
            let query = format!("SELECT json_array('{table}', {}) FROM {table} {condition}", columns.join(", "));
            rows.extend(self.rows(&query, [], |row| row.get::<_, String>(0))?);
        }
        Ok(rows)
    }

    /// Replaces the stored rows of the repository by `rows`.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn replace_repository(&self, rows: &[&str]) -> Result<(), StateError> {
        self.write(|transaction| {
            TABLES.iter().try_for_each(|(table, columns)| replace_rows(transaction, table, columns, rows))
        })
    }
}

fn replace_rows(transaction: &Transaction<'_>, table: &str, columns: &[&str], rows: &[&str]) -> rusqlite::Result<()> {
    transaction.execute(&format!("DELETE FROM {table} {}", repository_filter(table)), [])?;
    let values: Vec<String> = (1..=columns.len()).map(|index| format!("?1 ->> {index}")).collect();
    let insert = format!("INSERT INTO {table} ({}) VALUES ({})", columns.join(", "), values.join(", "));
    let mut insert = transaction.prepare(&insert)?;
    let prefix = format!("[\"{table}\",");
    for row in rows.iter().filter(|row| row.starts_with(&prefix)) {
        insert.execute([row])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use updraft_engine::io::{Actor, EventKind, NodeEvent, NodeRecord};
    use updraft_protocol::digest::Digest;
    use updraft_protocol::peer::PeerId;
    use updraft_protocol::time::UtcTime;

    use super::*;

    fn database(directory: &tempfile::TempDir, name: &str) -> StateDb {
        StateDb::open(&directory.path().join(name)).expect("opened")
    }

    #[test]
    fn another_seed_gets_what_is_about_the_repository_and_keeps_what_is_about_its_machine() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let old = database(&scratch, "old.db");
        let new = database(&scratch, "new.db");
        let peer = PeerId::from_bytes(&[1; 8]).expect("in bounds");
        let now = UtcTime::from_unix(7);
        let text = "it said \"no\",\n and [left]".to_owned();
        let event = NodeEvent { kind: EventKind::Alarm, product: None, version: None, peer: None, text };
        old.put_repository(&Digest::ZERO, None).expect("written");
        old.put_nodes(&[(peer, NodeRecord::new(now))], &[]).expect("written");
        old.append_history(&event, &Actor::default(), now).expect("written");
        for (database, artifact) in [(&old, Digest::of(b"old")), (&new, Digest::of(b"new"))] {
            database.put_pin(&artifact, now).expect("written");
            database.put_artifact_secret(artifact.as_bytes()).expect("written");
        }
        for _ in 0..2 {
            let rows = old.repository_rows().expect("read");
            new.replace_repository(&rows.iter().map(String::as_str).collect::<Vec<_>>()).expect("replaced");
        }
        assert_eq!(new.repository_rows().expect("read"), old.repository_rows().expect("read"));
        assert_eq!(new.nodes().expect("read"), old.nodes().expect("read"));
        assert_eq!(new.history(9, None, false).expect("read").len(), 1);
        assert_eq!(new.artifact_secret().expect("read"), Some(*Digest::of(b"old").as_bytes()));
        assert_eq!(new.pins().expect("read"), [(Digest::of(b"new"), now)]);
    }

    #[test]
    fn another_seed_gets_every_column() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let query =
            "SELECT tables.name, columns.name FROM sqlite_schema AS tables, pragma_table_info(tables.name) AS columns
                     WHERE tables.type = 'table' AND tables.name NOT LIKE 'sqlite%'";
        let found: Vec<(String, String)> =
            database(&scratch, "state.db").rows(query, [], |row| Ok((row.get(0)?, row.get(1)?))).expect("read");
        for (table, column) in found {
            let known = TABLES.iter().find(|(name, _)| *name == table);
            let is_known = known.is_some_and(|(_, columns)| column == "id" || columns.contains(&column.as_str()));
            assert!(is_known, "{table}.{column}");
        }
    }
}
