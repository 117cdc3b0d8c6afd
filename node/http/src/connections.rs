//! A bounded table of the connections that any client can open.
//!
//! A new connection always gets a slot. If all slots are taken, the longest idle connection of the network with the
//! most connections is evicted ([`eviction`]). So a few clients cannot lock all others out.

mod stall;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

pub use stall::StallGuard;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use updraft_engine::io::eviction::{self, NetworkPrefixes};
use updraft_platform::lock::lock;

#[derive(Debug)]
struct OpenConnection {
    networks: NetworkPrefixes,
    /// Time of the last activity, in microseconds since the table was created.
    used_us: Arc<AtomicU64>,
    evicted: CancellationToken,
}

#[derive(Debug, Default)]
struct OpenConnections {
    open: BTreeMap<u64, OpenConnection>,
    next_id: u64,
}

/// A bounded table of open client connections, which evicts one when it is full. Clones share the same table.
#[derive(Debug, Clone)]
pub struct ConnectionTable {
    capacity: usize,
    started: Instant,
    entries: Arc<Mutex<OpenConnections>>,
}

/// A connection's slot in the table. Dropping the slot frees it.
#[derive(Debug)]
pub struct ConnectionSlot {
    id: u64,
    used_us: Arc<AtomicU64>,
    evicted: CancellationToken,
    table: ConnectionTable,
}

impl ConnectionTable {
    pub fn new(capacity: usize) -> Self {
        Self { capacity, started: Instant::now(), entries: Arc::default() }
    }

    /// Gives a connection from `remote` a slot, and evicts another connection if the table is full.
    pub fn add(&self, remote: Option<IpAddr>) -> ConnectionSlot {
        let used_us = Arc::new(AtomicU64::new(self.now_us()));
        let evicted = CancellationToken::new();
        let networks = eviction::networks(remote);
        let entry = OpenConnection { networks, used_us: Arc::clone(&used_us), evicted: evicted.clone() };
        let mut entries = lock(&self.entries);
        if entries.open.len() >= self.capacity {
            let open = entries.open.iter();
            let open = open.map(|(id, entry)| (*id, entry.networks, entry.used_us.load(Ordering::Relaxed)));
            if let Some(entry) = eviction::to_evict(open).and_then(|id| entries.open.remove(&id)) {
                entry.evicted.cancel();
            }
        }
        let id = entries.next_id;
        entries.next_id += 1;
        entries.open.insert(id, entry);
        drop(entries);
        ConnectionSlot { id, used_us, evicted, table: self.clone() }
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

impl ConnectionSlot {
    /// Records activity on the connection, so that it does not count as idle.
    pub(crate) fn touch(&self) {
        self.used_us.store(self.table.now_us(), Ordering::Relaxed);
    }

    /// Waits until the connection is evicted in favour of a newer one.
    pub async fn evicted(&self) {
        self.evicted.cancelled().await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        lock(&self.table.entries).open.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(table: &ConnectionTable, ip: &str) -> ConnectionSlot {
        table.add(Some(ip.parse().expect("an address")))
    }

    fn is_evicted(slot: &ConnectionSlot) -> bool {
        slot.evicted.is_cancelled()
    }

    #[tokio::test]
    async fn silent_connections_of_two_addresses_keep_nobody_out() {
        let table = ConnectionTable::new(8);
        let mut silent = Vec::new();
        for id in 0..40 {
            silent.push(from(&table, if id % 4 == 0 { "198.51.100.1" } else { "203.0.113.1" }));
        }
        let honest = from(&table, "192.0.2.1");
        silent.extend((0..40).map(|_| from(&table, "203.0.113.1")));
        assert!(!is_evicted(&honest));
        assert_eq!(lock(&table.entries).open.len(), 8);
        silent.retain(|slot| !is_evicted(slot));
        assert_eq!(silent.len(), 7);
        drop((silent, honest));
        assert!(lock(&table.entries).open.is_empty());
    }

    #[tokio::test]
    async fn the_idlest_connection_of_a_network_is_evicted() {
        let table = ConnectionTable::new(2);
        let busy = table.add(None);
        let idle = table.add(None);
        idle.used_us.store(1, Ordering::Relaxed);
        busy.used_us.store(2, Ordering::Relaxed);
        let _new = table.add(None);
        assert!(is_evicted(&idle) && !is_evicted(&busy));
    }
}
