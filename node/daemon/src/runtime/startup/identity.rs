//! The node's key, made at first run.
//!
//! A node keeps its key wherever its directory goes: many devices get another machine id with each update of their root
//! file system. The seed notices clones when two of them run, and tells the later one to make a new key.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use updraft_network::swarm::SwarmIdentity;
use updraft_platform::access;
use updraft_platform::atomic;
use updraft_platform::tasks::spawn_blocking;
use updraft_protocol::key::SigningKey;

use crate::legacy::ANY_MACHINE;
use crate::runtime::Runtime;

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The key file cannot be read or written.
    #[error("{}: {}", path.display(), access::explain(path, source))]
    Io { path: PathBuf, source: io::Error },
    #[error("the system's random source failed: {0}")]
    Random(getrandom::Error),
}

/// A node's identity, with the reason if it has just replaced an earlier identity.
#[derive(Debug)]
pub(crate) struct LoadedIdentity {
    pub identity: SwarmIdentity,
    /// The identity's key, for signing requests to web servers.
    pub signer: SigningKey,
    /// The reason why the node's earlier key was just replaced; `None` if no key was replaced.
    pub replaced: Option<&'static str>,
}

const IS_COPY: &str = "this directory was copied from another machine";
const IS_DAMAGED: &str = "node.key was damaged";
const IS_MISSING: &str = "node.key was missing";

/// Loads the identity key of the node in `data_dir`, or generates one. `is_known` is true if the node had a key in an
/// earlier run, so that a missing key is reported as replaced.
pub(crate) fn load(data_dir: &Path, is_known: bool) -> Result<LoadedIdentity, IdentityError> {
    let path = data_dir.join("node.key");
    let text = match fs::read(&path) {
        Ok(text) => String::from_utf8_lossy(&text).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return create(&path, is_known.then_some(IS_MISSING));
        }
        Err(source) => return Err(IdentityError::Io { path, source }),
    };
    match parse(&text) {
        None => create(&path, Some(IS_DAMAGED)),
        Some(seed) => Ok(LoadedIdentity::new(seed, None)),
    }
}

/// Parses the key file into the key.
fn parse(text: &str) -> Option<[u8; 32]> {
    let (seed, _) = text.trim().split_once(' ')?;
    HEXLOWER.decode(seed.as_bytes()).ok()?.try_into().ok()
}

/// Replaces the node's key, after another running machine was found to have the same key.
pub(crate) fn renew(data_dir: &Path) -> Result<LoadedIdentity, IdentityError> {
    let (text, made) = generate(Some(IS_COPY))?;
    save(&data_dir.join("node.key"), &text).map(|()| made)
}

impl LoadedIdentity {
    fn new(seed: [u8; 32], replaced: Option<&'static str>) -> Self {
        Self { identity: SwarmIdentity::from_ed25519_seed(seed), signer: SigningKey::from_seed(seed), replaced }
    }
}

/// Generates a key. Returns the text of its file, and the identity.
fn generate(replaced: Option<&'static str>) -> Result<(String, LoadedIdentity), IdentityError> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(IdentityError::Random)?;
    Ok((format!("{} {ANY_MACHINE}\n", HEXLOWER.encode(&seed)), LoadedIdentity::new(seed, replaced)))
}

fn save(path: &Path, text: &str) -> Result<(), IdentityError> {
    atomic::write(path, text.as_bytes(), 0o600).map_err(|source| IdentityError::Io { path: path.to_owned(), source })
}

/// Generates and saves the key of a starting node. A full disk does not prevent the start.
fn create(path: &Path, replaced: Option<&'static str>) -> Result<LoadedIdentity, IdentityError> {
    let (text, made) = generate(replaced)?;
    match save(path, &text) {
        Err(IdentityError::Io { source, .. }) if access::is_disk_full(&source) => {
            tracing::warn!(
                error = access::explain(path, &source),
                "the node has a new identity until its next start, which makes another one"
            );
        }
        kept => kept?,
    }
    Ok(made)
}

impl Runtime {
    /// Generates a new identity key for this node. The node must be restarted to use it.
    pub(crate) fn renew_identity(&self) {
        if self.renewed.is_cancelled() {
            return;
        }
        let data_dir = self.config.data_dir.clone();
        let old = self.peer_id.clone();
        let renewed = self.renewed.clone();
        spawn_blocking(move || match renew(&data_dir) {
            Ok(new) => {
                let new = new.identity.peer_id();
                tracing::warn!(%old, %new, "another running machine has this node's identity, as after copying a disk or a data directory: this node starts again with a new one");
                renewed.cancel();
            }
            Err(error) => {
                tracing::error!(%error, "another running machine has this node's identity, and no new one can be made");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use updraft_platform::test_util::FewInodes;
    use updraft_protocol::digest::Digest;

    use super::*;

    #[test]
    fn a_node_keeps_a_key_that_was_made_under_another_machine_id() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let first = load(scratch.path(), false).expect("made");
        let again = load(scratch.path(), true).expect("read");
        assert_eq!(first.identity.peer_id(), again.identity.peer_id());
        assert_eq!((first.replaced, again.replaced), (None, None));
        let path = scratch.path().join("node.key");
        let text = fs::read_to_string(&path).expect("readable");
        let (seed, _) = text.split_once(' ').expect("two fields");
        fs::write(&path, format!("{seed} {}\n", Digest::of(b"another machine"))).expect("writable");
        assert_eq!(load(scratch.path(), true).expect("read").identity.peer_id(), first.identity.peer_id());
    }

    #[test]
    fn a_key_that_is_damaged_or_gone_is_made_again() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let path = scratch.path().join("node.key");
        for damaged in [&b""[..], &[0; 130], b"ab -", b"\xff\xff -\n"] {
            fs::write(&path, damaged).expect("writable");
            assert_eq!(load(scratch.path(), true).expect("made anew").replaced, Some(IS_DAMAGED));
            assert_eq!(load(scratch.path(), true).expect("read").replaced, None);
        }
        fs::remove_file(&path).expect("it is there");
        assert_eq!(load(scratch.path(), true).expect("made anew").replaced, Some(IS_MISSING));
    }

    #[test]
    #[ignore = "needs root, to mount"]
    fn a_node_whose_key_is_damaged_starts_on_a_full_disk() {
        let disk = FewInodes::mount(16);
        fs::write(disk.path().join("node.key"), "").expect("writable");
        disk.use_up();
        assert_eq!(load(disk.path(), true).expect("made anew").replaced, Some(IS_DAMAGED));
        renew(disk.path()).expect_err("the next start would have the same identity");
    }
}
