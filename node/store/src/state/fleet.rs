//! The records of the devices that update from this node and, at a seed, of the nodes in its fleet.

use updraft_engine::io::{DeviceKey, DeviceRecord, NodeRecord, TicketRecord};
use updraft_protocol::members::MachineOverrides;
use updraft_protocol::peer::PeerId;

use super::{StateDb, StateError, facts, to_json};

/// Database key prefixes of node records and of device records.
const NODE: &str = "node ";
const DEVICE: &str = "device ";
/// Database key prefixes of the register. 0.1.0 rewrites a node record without the fields that it does not know.
const TICKET: &str = "ticket ";
const OVERRIDES: &str = "overrides ";

fn device_key(device: &DeviceKey) -> String {
    format!("{DEVICE}{}", to_json(device))
}

impl StateDb {
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_device(&self, device: &DeviceKey, record: &DeviceRecord) -> Result<(), StateError> {
        self.put_fact(&device_key(device), record)
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn remove_device(&self, device: &DeviceKey) -> Result<(), StateError> {
        self.remove_fact(&device_key(device))
    }

    /// Loads the records of all devices that update from this node. Records that this version of Updraft cannot read
    /// are skipped.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn devices(&self) -> Result<Vec<(DeviceKey, DeviceRecord)>, StateError> {
        let rows = self.facts::<String, DeviceRecord>(DEVICE)?.into_iter();
        Ok(rows.filter_map(|(device, record)| Some((serde_json::from_str(&device).ok()?, record))).collect())
    }

    /// Stores the `updated` node records and deletes the `removed` ones.
    ///
    /// # Errors
    ///
    /// [`StateError::Database`] if the write fails.
    pub fn put_nodes(&self, updated: &[(PeerId, NodeRecord)], removed: &[PeerId]) -> Result<(), StateError> {
        self.write(|transaction| {
            for (peer, node) in updated {
                facts::put(transaction, &format!("{NODE}{peer}"), &to_json(node))?;
            }
            let mut keys = removed.iter().flat_map(|peer| [format!("{NODE}{peer}"), format!("{OVERRIDES}{peer}")]);
            keys.try_for_each(|key| facts::remove(transaction, &key))
        })
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_tickets(&self, records: &[TicketRecord]) -> Result<(), StateError> {
        self.write(|transaction| {
            records
                .iter()
                .try_for_each(|record| facts::put(transaction, &format!("{TICKET}{}", record.key()), &to_json(record)))
        })
    }

    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn tickets(&self) -> Result<Vec<TicketRecord>, StateError> {
        Ok(self.facts::<u64, _>(TICKET)?.into_iter().map(|(_, record)| record).collect())
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_overrides(&self, all: &[(PeerId, MachineOverrides)]) -> Result<(), StateError> {
        self.write(|transaction| {
            all.iter().try_for_each(|(peer, overrides)| {
                facts::put(transaction, &format!("{OVERRIDES}{peer}"), &to_json(overrides))
            })
        })
    }

    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn overrides(&self) -> Result<Vec<(PeerId, MachineOverrides)>, StateError> {
        self.facts(OVERRIDES)
    }

    /// Loads the seed's records of all nodes in its fleet. Records that this version of Updraft cannot read are
    /// skipped.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn nodes(&self) -> Result<Vec<(PeerId, NodeRecord)>, StateError> {
        self.facts(NODE)
    }
}

#[cfg(test)]
mod tests {
    use semver::Version;
    use updraft_protocol::digest::Digest;
    use updraft_protocol::node_status::ProductRecord;
    use updraft_protocol::outcome::{InstallOutcome, InstallReport};
    use updraft_protocol::time::UtcTime;

    use super::*;

    fn node(first_seen: i64) -> NodeRecord {
        let at = UtcTime::from_unix(first_seen);
        let last = InstallReport {
            number: 1,
            version: Version::new(1, 0, 0),
            artifact: Digest::of(b"artifact"),
            outcome: InstallOutcome::RolledBack,
            at,
            text: "why".to_owned(),
        };
        let followed = ("app".parse().expect("a name"), "stable".parse().expect("a name"));
        let record = ProductRecord { runs: Some(Version::new(0, 9, 0)), last: Some(last), ..ProductRecord::default() };
        let products = [(followed, record)].into_iter().collect();
        NodeRecord { products, ..NodeRecord::new(at) }
    }

    #[test]
    fn a_device_is_remembered_as_it_was_last_until_it_is_forgotten() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = StateDb::open(&directory.path().join("state.db")).expect("opens");
        let product = "app".parse().expect("a name");
        let channel = "stable".parse().expect("a name");
        let device = DeviceKey { product, channel, name: "a \"name\"".to_owned() };
        let ended = vec![Version::new(1, 0, 0)];
        let seen = Some(UtcTime::from_unix(1_800_000_000));
        let record = DeviceRecord { runs: Some(Version::new(1, 0, 0)), ended, failed: Vec::new(), last: None, seen };
        for record in [&DeviceRecord::default(), &record] {
            state.put_device(&device, record).expect("written");
        }
        assert_eq!(state.devices().expect("read"), [(device.clone(), record)]);
        state.remove_device(&device).expect("written");
        assert_eq!(state.devices().expect("read"), []);
    }

    #[test]
    fn nodes_last_until_they_are_forgotten() {
        let directory = tempfile::tempdir().expect("a directory");
        let peer = |number: u8| PeerId::from_bytes(&[number; 4]).expect("a valid length");
        {
            let state = StateDb::open(&directory.path().join("state.db")).expect("opens");
            let nodes = [(peer(1), node(30)), (peer(2), node(10)), (peer(3), node(20))];
            state.put_nodes(&nodes, &[]).expect("written");
            state.put_nodes(&[(peer(1), node(5))], &[peer(3)]).expect("written");
        }
        let state = StateDb::open(&directory.path().join("state.db")).expect("opens");
        assert_eq!(state.nodes().expect("read"), [(peer(1), node(5)), (peer(2), node(10))]);
    }
}
