//! Metadata sets: reusing the roles of the previous set, loading a set, and the order in which its files are saved.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::names::Channel;
use updraft_protocol::tuf::{ExpiryCheck, RoleName, TrustedMetadata};

use crate::io::SaveItem;

/// Path prefix of channel files.
pub(super) const CHANNELS_PREFIX: &str = "channels/";

/// The file name under which a role is kept.
fn role_file(role: &RoleName, version: u64) -> String {
    format!("{version}.{}.json", role.file_stem())
}

/// Copies unchanged roles from the older metadata set `known` into `set`, if `set` lacks them. `set` can lack roles,
/// because updating a role drops all roles that it delegates to until they are verified again.
pub fn reuse_roles(set: &mut TrustedMetadata, known: &TrustedMetadata) {
    add_roles(set, |role, version| {
        let unchanged = known.role(role).filter(|role| role.version == version)?;
        Some(unchanged.bytes().into())
    });
}

/// Adds to the metadata set `set` each missing role whose bytes `find` returns. Repeats, because an added role may
/// delegate to further roles.
fn add_roles<'a>(set: &mut TrustedMetadata, find: impl Fn(&RoleName, u64) -> Option<Cow<'a, [u8]>>) {
    loop {
        let mut added = false;
        for request in set.missing_roles() {
            // The freshness gate checks expiry later.
            added |= find(&request.role, request.version)
                .is_some_and(|bytes| set.update_targets(&request.role, &bytes, ExpiryCheck::Deferred).is_ok());
        }
        if !added {
            return;
        }
    }
}

/// Queues a metadata set for saving, in an order that is safe against a crash at any point: the timestamp comes last.
pub(super) fn save_set(trusted: &TrustedMetadata, files: &BTreeMap<Digest, Arc<Vec<u8>>>, save: &mut Vec<SaveItem>) {
    for sha256 in channel_digests(trusted) {
        if let Some(bytes) = files.get(&sha256) {
            save.push(SaveItem::Target { sha256, bytes: bytes.to_vec() });
        }
    }
    for name in trusted.loaded_roles() {
        if let Some(role) = trusted.role(name) {
            save.push(SaveItem::Metadata { name: role_file(name, role.version), bytes: role.bytes().to_vec() });
        }
    }
    if let Some(snapshot) = trusted.snapshot() {
        let name = format!("{}.snapshot.json", snapshot.version);
        save.push(SaveItem::Metadata { name, bytes: snapshot.bytes().to_vec() });
    }
    if let Some(timestamp) = trusted.timestamp() {
        save.push(SaveItem::Metadata { name: "timestamp.json".to_owned(), bytes: timestamp.bytes().to_vec() });
    }
}

/// Loads the stored metadata set into `trusted`. Files that do not verify are left out.
pub(super) fn load_set(trusted: &mut TrustedMetadata, read: &dyn Fn(&str) -> Option<Vec<u8>>) {
    let timestamp =
        read("timestamp.json").filter(|bytes| trusted.update_timestamp(bytes, ExpiryCheck::Deferred).is_ok());
    if let Some(version) = timestamp.and_then(|_| trusted.timestamp()).map(|timestamp| timestamp.snapshot.version)
        && let Some(bytes) = read(&format!("{version}.snapshot.json"))
        && trusted.update_snapshot(&bytes, ExpiryCheck::Deferred).is_ok()
    {
        add_roles(trusted, |role, version| read(&role_file(role, version)).map(Into::into));
    }
}

pub(super) fn channel_digests(trusted: &TrustedMetadata) -> Vec<Digest> {
    let targets = trusted.targets_below(CHANNELS_PREFIX).into_iter();
    let channels = targets.filter(|(path, _, _)| Channel::from_path(path).is_ok());
    channels.filter_map(|(_, target, _)| target.sha256()).collect()
}
