//! Reads a node's directory without taking its lock, for read-only commands. The node may be running.
//!
//! Metadata files are replaced atomically and the timestamp last, so that a reader finds one complete metadata set,
//! either the old or the new. This module changes no metadata file.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use updraft_config::{NodeConfig, NodeRole};
use updraft_engine::metadata::catalog::{CatalogView, load_view};
use updraft_engine::metadata::memory::MetadataMemory;
use updraft_engine::publish::push_rule;
use updraft_platform::access;
use updraft_platform::bounded;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::KeyId;
use updraft_protocol::limits::{MAX_CHANNEL_FILE_BYTES, MAX_ROOT_BYTES, MAX_TARGETS_BYTES};
use updraft_protocol::tuf::RoleName;
use updraft_publisher::keys::{KeyEntry, KeyStore};
use updraft_store::state::StateDb;
use updraft_store::{StoreError, is_copy};

use super::open::{OpenError, wall_clock};
use super::restore;

/// A repository as read from a node's data directory.
#[derive(Debug, Clone)]
pub struct StoredRepository {
    /// The exact files of the root chain, oldest first.
    pub roots: Vec<Vec<u8>>,
    /// The catalog of the current signed metadata.
    pub view: Arc<CatalogView>,
    /// Whether the data directory was copied or restored after a seed last signed in it.
    pub is_copy: bool,
}

/// Reads the repository in a node's data directory. Returns `None` if the directory has no repository.
///
/// # Errors
///
/// If the directory's files are unreadable or damaged.
pub fn read(data_dir: &Path) -> Result<Option<StoredRepository>, OpenError> {
    let metadata = data_dir.join("metadata");
    let entries = match fs::read_dir(&metadata) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(|source| StoreError::Io { action: "list", path: metadata.clone(), source })?,
    };
    let names = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<Digest>().ok());
    let Some(repository) = names.min() else { return Ok(None) };
    let directory = metadata.join(repository.to_string());
    let read = |name: &str| {
        let max_bytes = if name.ends_with(".root.json") { MAX_ROOT_BYTES } else { MAX_TARGETS_BYTES };
        bounded::read(&directory.join(name), max_bytes).ok()
    };
    let targets = data_dir.join("targets");
    let target = |sha256: &Digest| bounded::read(&targets.join(sha256.to_string()), MAX_CHANNEL_FILE_BYTES).ok();
    let view = load_view(repository, None, &read, &target, MetadataMemory::default(), wall_clock())?;
    let Some(view) = view else { return Ok(None) };
    let roots = (1..=view.trusted.root().version).map_while(|version| read(&format!("{version}.root.json"))).collect();
    Ok(Some(StoredRepository { roots, view, is_copy: is_copy(&directory) }))
}

/// Determines whether `data_dir` belongs to a seed or to a peer.
pub fn role(data_dir: &Path) -> NodeRole {
    let view = read(data_dir).ok().flatten().map(|found| found.view);
    role_of(view.as_deref(), &KeyStore::new(data_dir))
}

/// Determines a node's role from its catalog and keys. The node is a seed if it has a key of the repository itself; a
/// machine that only pushes releases has just a product's key.
pub(crate) fn role_of(view: Option<&CatalogView>, keys: &KeyStore) -> NodeRole {
    let Some(view) = view else { return NodeRole::Peer };
    let here: Vec<KeyId> = keys.list().unwrap_or_default().iter().filter_map(KeyEntry::id).collect();
    // An operator who revokes machines while the seed is down has a copy of the members' key.
    let is_of_seed = |role: &RoleName| push_rule::product_of(role).is_none() && *role != RoleName::members();
    let roles = view.trusted.signed_roles().into_iter().filter(is_of_seed);
    let mut signers = roles.filter_map(|role| view.trusted.signers(&role));
    if signers.any(|signers| here.iter().any(|id| signers.lists(id))) { NodeRole::Seed } else { NodeRole::Peer }
}

/// Returns an error message for each subscription in `config` that a node could not follow.
pub fn faulty_subscriptions(config: &NodeConfig) -> Vec<String> {
    let path = config.data_dir.join("state.db");
    if !path.exists() {
        return Vec::new();
    }
    let found = access::as_owner(&config.data_dir, || restore::faults(config, &StateDb::open(&path)?));
    found.unwrap_or_else(|error| vec![error.to_string()])
}

/// Reads the repository in a data directory like [`read`], but fails if there is none.
///
/// # Errors
///
/// If there is no repository, or its files are unreadable or damaged.
pub fn repository(data_dir: &Path) -> Result<StoredRepository, OpenError> {
    read(data_dir)?.ok_or_else(|| OpenError::NoRepository(data_dir.to_owned()))
}
