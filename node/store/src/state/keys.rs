//! Every key of the table `facts`, with the type of its value and its scope at a failover.
//!
//! Only this file can make a key. The names are on disk and in the backups of seeds, so they never change.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use semver::Version;
use updraft_engine::io::{
    DeviceKey, DeviceRecord, JournalEntry, MembershipRecord, NodeRecord, PeerBan, SecurityFloor, TicketRecord,
    TurnRecord,
};
use updraft_protocol::digest::Digest;
use updraft_protocol::members::{ArtifactKey, MachineOverrides, Signed};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use super::{DirectoryReleases, from_json, to_json};

/// The owner of a value, which decides its fate at a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The value is in the leader's backup, and replaces that of the seed that takes over.
    Repository,
    /// The value never leaves this machine.
    Machine,
}

/// Declares the keys, and lists them for the backup.
macro_rules! keys {
    ($($(#[$doc:meta])* $visibility:vis $constant:ident: $type:ty = ($name:literal, $scope:expr);)+) => {
        $($(#[$doc])* $visibility const $constant: $type = <$type>::new($name);)+
        const ALL: &[(&str, Scope)] = &[$(($name, $scope)),+];
    };
}

keys! {
    /// The repository's id, and the ticket with which this node joined.
    pub(super) REPOSITORY: Key<(Digest, Option<String>)> = ("repository", Scope::Repository);
    pub(super) MEMBERSHIP: Key<MembershipRecord> = ("membership", Scope::Repository);
    /// The latest plausible time at which metadata was signed.
    pub(super) SIGNED_AT: Key<UtcTime> = ("signed_at", Scope::Repository);
    pub(super) FLOORS: Key<BTreeMap<Product, SecurityFloor>> = ("floors", Scope::Repository);
    pub(super) KNOWN_PEERS: Key<Vec<(PeerId, Vec<String>)>> = ("known_peers", Scope::Repository);
    pub(super) BANS: Key<Vec<PeerBan>> = ("bans", Scope::Repository);

    pub(super) NODES: Table<PeerId, NodeRecord> = ("node ", Scope::Repository);
    pub(super) DEVICES: Table<DeviceKey, DeviceRecord> = ("device ", Scope::Repository);
    pub(super) TICKETS: Table<u64, TicketRecord> = ("ticket ", Scope::Repository);
    pub(super) OVERRIDES: Table<PeerId, MachineOverrides> = ("overrides ", Scope::Repository);
    pub(super) TURNS: Table<PeerId, TurnRecord> = ("turn ", Scope::Repository);

    /// The secret from which a seed derives the encryption keys of artifacts.
    pub(super) ARTIFACT_SECRET: Key<[u8; 32]> = ("artifact_secret", Scope::Repository);
    pub(super) VOUCHED_KEYS: Table<Digest, (ArtifactKey, Option<Signed>)> = ("vouched_keys/", Scope::Repository);
    /// The mark without which 0.2.0 ignores the vouched keys.
    pub(super) HAS_VOUCHED_KEYS: Key<bool> = ("has_vouched_keys", Scope::Repository);
    pub(super) ARTIFACT_KEYS: Table<Digest, Vec<(PeerId, [u8; 32])>> = ("artifact_keys/", Scope::Machine);
    pub(super) PINS: Table<Digest, UtcTime> = ("pinned/", Scope::Machine);

    pub(super) SUBSCRIPTIONS: Key<Vec<(Product, Channel, Option<String>)>> = ("subscriptions", Scope::Machine);
    pub(super) JOURNAL: Table<Path, JournalEntry> = ("journal ", Scope::Machine);
    pub(super) RELEASES: Table<Path, DirectoryReleases> = ("releases ", Scope::Machine);
    pub(super) ASSIGNED: Table<Path, Product> = ("assigned ", Scope::Machine);
    /// Holds are stored by product, so that they survive a move of the install directory.
    pub(super) HOLDS: Table<Product, Vec<(Option<Version>, String)>> = ("holds ", Scope::Machine);
    /// The mount point of each install directory.
    pub MOUNT_POINTS: Table<Path, String> = ("mounted:", Scope::Machine);
    /// The release that a directory's pre-install hook refuses, and since when.
    pub HOOK_REFUSALS: Table<Path, (String, UtcTime)> = ("not-now:", Scope::Machine);
    /// The `activate` command of a directory, if it leaves a program running.
    pub LEFT_RUNNING: Table<Path, Vec<String>> = ("left-running:", Scope::Machine);
    /// The last request for a reboot: the tree, and the boot that it was to end.
    pub REBOOTS: Table<Path, (Option<String>, String)> = ("reboot:", Scope::Machine);
    /// The traffic totals since this node was set up.
    pub TRAFFIC: UntypedKey = ("traffic", Scope::Machine);

    /// The address of the seed's bucket.
    pub BUCKET: UntypedKey = ("bucket", Scope::Repository);
    /// The bucket's files that no metadata names any more, each with the time since when.
    pub UNLISTED_FILES: Key<BTreeMap<String, UtcTime>> = ("bucket_left", Scope::Repository);
    /// The ids of this seed's last two runs.
    pub RUN_IDS: Key<Vec<u64>> = ("in_charge", Scope::Machine);
    /// The bucket and the position of this seed's last backup.
    pub BACKUP_POSITION: UntypedKey = ("backup_position", Scope::Machine);
    /// The leader from which this seed took over.
    pub PREDECESSOR: UntypedKey = ("taken_from", Scope::Machine);
}

/// The beginnings of all keys in `scope`.
pub(super) fn prefixes(scope: Scope) -> impl Iterator<Item = &'static str> {
    ALL.iter().filter(move |(_, own)| *own == scope).map(|(name, _)| *name)
}

/// The key of one value of type `V`.
#[derive(Debug)]
pub struct Key<V> {
    name: &'static str,
    /// The row within a [`Table`]; otherwise empty.
    row: String,
    value: PhantomData<fn() -> V>,
}

impl<V> Key<V> {
    const fn new(name: &'static str) -> Self {
        Self { name, row: String::new(), value: PhantomData }
    }

    pub(super) fn encode(&self) -> String {
        format!("{}{}", self.name, self.row)
    }
}

/// The key of a value whose type this crate cannot name. The crate with the type binds it once, in a constant.
#[derive(Debug, Clone, Copy)]
pub struct UntypedKey(&'static str);

impl UntypedKey {
    const fn new(name: &'static str) -> Self {
        Self(name)
    }

    pub const fn typed<V>(self) -> Key<V> {
        Key::new(self.0)
    }
}

/// A family of keys with a common prefix: one value of type `V` for each `K`.
#[derive(Debug)]
pub struct Table<K: ?Sized, V> {
    prefix: &'static str,
    types: PhantomData<fn(&K) -> V>,
}

impl<K: RowId + ?Sized, V> Table<K, V> {
    const fn new(prefix: &'static str) -> Self {
        Self { prefix, types: PhantomData }
    }

    pub fn key(&self, row: &K) -> Key<V> {
        Key { name: self.prefix, row: row.encode(), value: PhantomData }
    }

    pub(super) fn prefix(&self) -> &'static str {
        self.prefix
    }

    /// The same rows with a more tolerant type, to read what a later version has written.
    pub(super) fn read_as<T>(&self) -> Table<K, T> {
        Table::new(self.prefix)
    }
}

/// A type that names the rows of a [`Table`].
pub trait RowId: ToOwned {
    fn encode(&self) -> String;
    fn decode(text: &str) -> Option<Self::Owned>;
}

macro_rules! row_id_as_text {
    ($($type:ty),+) => { $(
        impl RowId for $type {
            fn encode(&self) -> String {
                self.to_string()
            }

            fn decode(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        }
    )+ };
}

row_id_as_text!(Digest, PeerId, Product, u64);

impl RowId for Path {
    fn encode(&self) -> String {
        self.display().to_string()
    }

    fn decode(text: &str) -> Option<PathBuf> {
        Some(text.into())
    }
}

impl RowId for DeviceKey {
    fn encode(&self) -> String {
        to_json(self)
    }

    fn decode(text: &str) -> Option<Self> {
        from_json(text).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_begins_with_another() {
        let mut overlaps = Vec::new();
        for (index, (name, scope)) in ALL.iter().enumerate() {
            for (other, other_scope) in &ALL[..index] {
                if name.starts_with(other) || other.starts_with(name) {
                    assert_eq!(scope, other_scope, "a backup selects by prefix");
                    overlaps.push((*other, *name));
                }
            }
        }
        assert_eq!(overlaps, [("bucket", "bucket_left")], "these two are no tables");
    }

    #[test]
    fn released_keys_keep_their_names_and_scopes() {
        let repository = "repository,membership,turn ,artifact_secret,vouched_keys/,has_vouched_keys,ticket ,\
                          overrides ,signed_at,floors,known_peers,bans,node ,device ,bucket,bucket_left";
        let machine = "artifact_keys/,pinned/,subscriptions,journal ,releases ,assigned ,holds ,mounted:,not-now:,\
                       left-running:,reboot:,traffic,in_charge,backup_position,taken_from";
        for (names, scope) in [(repository, Scope::Repository), (machine, Scope::Machine)] {
            for name in names.split(',') {
                assert!(ALL.contains(&(name, scope)), "{name}");
            }
        }
        assert_eq!(JOURNAL.key(Path::new("/srv/app")).encode(), "journal /srv/app");
    }
}
