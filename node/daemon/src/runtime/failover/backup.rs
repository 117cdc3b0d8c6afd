//! A seed's encrypted backup in its bucket: everything that another seed needs to take over.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use data_encoding::HEXLOWER;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use updraft_config::CONFIG_NAME;
use updraft_engine::failover::{BackupPosition, BackupStamp, SetVersions};
use updraft_platform::atomic;
use updraft_platform::bounded;
use updraft_platform::{access, file};
use updraft_protocol::digest::Digest;
use updraft_protocol::time::UtcTime;
use updraft_publisher::keys::KeyStore;
use updraft_store::state::StateDb;
use updraft_store::{SignedSet, Store};
use zeroize::{Zeroize as _, Zeroizing};

use super::{ARCHIVES_DIR, FailoverError};
use crate::legacy;
use crate::runtime::startup::open::{NodeStorage, OpenError, wall_clock};

/// Path of the key that encrypts backups, relative to the data directory.
const KEY_FILE: &str = "bucket.key";
const NODE_KEY: &str = "node.key";
const KEYS: &str = "keys";
/// Maximum size of a file in the backup, in bytes.
const MAX_FILE_BYTES: u64 = 1024 * 1024;
/// Associated data of the encryption, so that no other ciphertext passes for a backup.
const ASSOCIATED_DATA: &[u8] = b"updraft seed backup 1";
/// The zstd compression level of backups. Higher levels gain little.
const COMPRESSION_LEVEL: i32 = 1;

/// The leader that wrote a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderInfo {
    /// A random number that identifies this run of the seed.
    pub(super) id: u64,
    /// The name of the leader's machine.
    pub name: String,
    /// The time at which the backup was written.
    pub at: UtcTime,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SeedBackup {
    pub(super) repository: Digest,
    pub(super) holder: LeaderInfo,
    #[serde(default)]
    position: Option<BackupPosition>,
    #[serde(default)]
    is_unconfirmed: bool,
    /// The contents of the key files and the configuration file, by their paths in the data directory.
    files: BTreeMap<String, String>,
    /// All versions of the root metadata, oldest first.
    roots: Vec<String>,
    /// The most recently signed metadata set. Other nodes may not have seen it yet.
    pub(super) signed: SignedSet,
    /// The bucket path of the archive (database snapshot) that this backup builds on, if any.
    pub(super) archive: Option<String>,
    /// Hashes of the rows that are in the archive (database snapshot) but have since left the database.
    gone: HashSet<u64>,
    /// The database rows about the repository that are not in the archive (database snapshot).
    rows: Vec<String>,
}

/// A full snapshot of the repository's database rows, stored in the bucket. Each backup holds only the changes since
/// this archive, because a large fleet has many rows.
#[derive(Debug)]
pub(super) struct BackupArchive {
    pub(super) path: String,
    hashes: HashSet<u64>,
}

impl BackupArchive {
    /// Takes a snapshot of all database rows about the repository. Returns the archive and its encrypted bytes.
    pub(super) fn of(storage: &NodeStorage, key: &BackupKey) -> Result<(Self, Vec<u8>), FailoverError> {
        let rows = read_rows(storage)?;
        let bytes = key.encrypt(&rows)?;
        let path = format!("{ARCHIVES_DIR}/{}", Digest::of(&bytes));
        Ok((Self { path, hashes: rows.iter().map(|row| row_hash(row)).collect() }, bytes))
    }
}

fn read_rows(storage: &NodeStorage) -> Result<Vec<String>, FailoverError> {
    storage.state.repository_rows().map_err(|error| FailoverError::Failed(error.to_string()))
}

/// A 64-bit hash that identifies a row.
fn row_hash(row: &str) -> u64 {
    let digest = Digest::of(row.as_bytes());
    digest.as_bytes().iter().take(8).fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}

impl Drop for SeedBackup {
    fn drop(&mut self) {
        for text in self.files.values_mut() {
            text.zeroize();
        }
    }
}

fn is_key_file(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-%~".contains(&byte));
    let extension = Path::new(name).extension();
    is_plain && !name.starts_with('.') && extension.is_some_and(|extension| extension == "pem" || extension == "pub")
}

fn read_files(data_dir: &Path) -> Result<BTreeMap<String, String>, FailoverError> {
    let mut names = vec![NODE_KEY.to_owned(), CONFIG_NAME.to_owned()];
    let directory = data_dir.join(KEYS);
    match fs::read_dir(&directory) {
        Ok(entries) => {
            let found = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
            names.extend(found.filter(|name| is_key_file(name)).map(|name| format!("{KEYS}/{name}")));
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(failed(&directory, &error)),
    }
    let mut files = BTreeMap::new();
    for name in names {
        let path = data_dir.join(&name);
        match bounded::read_text(&path, MAX_FILE_BYTES) {
            Ok(text) => drop(files.insert(name, text)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(failed(&path, &error)),
        }
    }
    Ok(files)
}

fn failed(path: &Path, error: &io::Error) -> FailoverError {
    FailoverError::Failed(format!("{}: {}", path.display(), access::explain(path, error)))
}

/// Returns the root version and the timestamp version of a metadata set.
pub(super) fn versions(signed: &SignedSet) -> SetVersions {
    let roots = signed.keys().filter_map(|name| name.strip_suffix(".root.json")?.parse().ok());
    let timestamp = signed.get("timestamp.json").and_then(|text| serde_json::from_str::<Value>(text).ok());
    let version = timestamp.and_then(|timestamp| timestamp.get("signed")?.get("version")?.as_u64());
    (roots.max().unwrap_or(0), version.unwrap_or(0))
}

impl SeedBackup {
    pub(super) fn stamp(&self) -> BackupStamp {
        let position = Some(self.position.unwrap_or_else(|| legacy::backup_position(self.holder.at)));
        let is_unconfirmed = self.is_unconfirmed;
        BackupStamp { run: self.holder.id, versions: versions(&self.signed), position, is_unconfirmed }
    }

    /// Collects the contents of a backup. Does blocking disk I/O.
    pub(super) fn of(
        storage: &NodeStorage,
        data_dir: &Path,
        name: &str,
        stamp: BackupStamp,
        signed: &SignedSet,
        archive: Option<&BackupArchive>,
    ) -> Result<Self, FailoverError> {
        let mut rows = read_rows(storage)?;
        let mut gone = HashSet::new();
        if let Some(archive) = archive {
            gone.clone_from(&archive.hashes);
            rows.retain(|row| {
                let hash = row_hash(row);
                gone.remove(&hash);
                !archive.hashes.contains(&hash)
            });
        }
        let root = |version: u64| storage.read_metadata(&format!("{version}.root.json"));
        let roots = (1..).map_while(root).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let files = read_files(data_dir)?;
        let roots = roots.collect();
        let signed = signed.clone();
        let archive = archive.map(|archive| archive.path.clone());
        let BackupStamp { run, position, is_unconfirmed, .. } = stamp;
        let repository = storage.repository;
        let holder = LeaderInfo { id: run, name: name.to_owned(), at: wall_clock() };
        Ok(Self { repository, holder, position, is_unconfirmed, files, roots, signed, archive, gone, rows })
    }

    /// Restores the backup into a data directory. State that belongs to the machine, such as installed software and an
    /// existing configuration, is left alone. `archived` holds the rows of the archive that the backup builds on.
    pub(super) fn restore(&self, data_dir: &Path, archived: &[String]) -> Result<(), FailoverError> {
        let store = Store::open(data_dir).map_err(OpenError::from)?;
        let state = StateDb::open(&store.state_path()).map_err(OpenError::from)?;
        let before = state.repository().map_err(OpenError::from)?;
        if let Some((other, _)) = before.filter(|(other, _)| *other != self.repository) {
            return Err(OpenError::HasRepository { path: data_dir.to_owned(), repository: other.to_string() }.into());
        }
        for (name, text) in &self.files {
            let is_key = name.strip_prefix("keys/").is_some_and(is_key_file);
            let path = data_dir.join(name);
            if !is_key && name != NODE_KEY && (name != CONFIG_NAME || path.exists()) {
                continue;
            }
            if let Some(label) = name.strip_prefix("keys/").and_then(|file| file.strip_suffix(".pem")) {
                let kept = KeyStore::new(data_dir).free_label(label, text);
                kept.map_err(|error| FailoverError::Failed(error.to_string()))?;
            }
            let written = file::create_private_dirs(path.parent().unwrap_or(data_dir))
                .and_then(|()| atomic::write(&path, text.as_bytes(), 0o600));
            written.map_err(|error| failed(&path, &error))?;
        }
        let metadata = store.metadata(&self.repository).map_err(OpenError::from)?;
        for (number, root) in self.roots.iter().enumerate() {
            metadata.put(&format!("{}.root.json", number + 1), root.as_bytes()).map_err(OpenError::from)?;
        }
        store.save_signed(&metadata, &self.signed).map_err(OpenError::from)?;
        // The rows come last: without them, the directory belongs to no repository.
        let archived = archived.iter().filter(|row| !self.gone.contains(&row_hash(row)));
        let rows: Vec<&str> = archived.chain(&self.rows).map(String::as_str).collect();
        state.replace_repository(&rows).map_err(OpenError::from)?;
        Ok(())
    }
}

/// The key that encrypts backups. The operator keeps a copy of it.
#[derive(Debug, Clone)]
pub(super) struct BackupKey(LessSafeKey);

impl BackupKey {
    /// Reads the backup key from `data_dir`. `is_first` means that the bucket has no backup yet; only then is a missing
    /// key generated.
    pub(super) fn open(data_dir: &Path, is_first: bool) -> Result<Self, FailoverError> {
        let path = data_dir.join(KEY_FILE);
        let text = match bounded::read_text(&path, MAX_FILE_BYTES) {
            Ok(text) => Zeroizing::new(text),
            Err(error) if error.kind() == ErrorKind::NotFound && is_first => Self::generate(&path)?,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(FailoverError::Refused(format!(
                    "the bucket has the backup of a seed, and its key is not here; bring the file {KEY_FILE} of that seed: --bucket-key FILE"
                )));
            }
            Err(error) => return Err(failed(&path, &error)),
        };
        Self::parse(&text)
            .ok_or_else(|| FailoverError::Refused(format!("{} is not the key of a backup", path.display())))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let bytes = HEXLOWER.decode(text.trim().as_bytes()).map(Zeroizing::new).ok()?;
        Some(Self(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &bytes).ok()?)))
    }

    fn generate(path: &Path) -> Result<Zeroizing<String>, FailoverError> {
        let mut key = Zeroizing::new([0_u8; 32]);
        getrandom::fill(&mut key[..]).map_err(no_randomness)?;
        let text = Zeroizing::new(format!("{}\n", HEXLOWER.encode(&key[..])));
        atomic::write(path, text.as_bytes(), 0o600).map_err(|error| failed(path, &error))?;
        tracing::warn!(
            "keep a copy of {} somewhere else: without it, no other seed can take over from the bucket",
            path.display()
        );
        Ok(text)
    }

    pub(super) fn encrypt(&self, backup: &impl Serialize) -> Result<Vec<u8>, FailoverError> {
        let impossible =
            |error: &dyn std::fmt::Display| FailoverError::Failed(format!("no backup can be made: {error}"));
        let json = Zeroizing::new(serde_json::to_vec(backup).map_err(|error| impossible(&error))?);
        let mut bytes = zstd::encode_all(json.as_slice(), COMPRESSION_LEVEL).map_err(|error| impossible(&error))?;
        let mut nonce = [0; NONCE_LEN];
        getrandom::fill(&mut nonce).map_err(no_randomness)?;
        let aad = Aad::from(ASSOCIATED_DATA);
        let encrypted = self.0.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), aad, &mut bytes);
        encrypted.map_err(|error| impossible(&error))?;
        Ok([&nonce[..], &bytes].concat())
    }

    pub(super) fn decrypt<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, FailoverError> {
        let open = || {
            let (nonce, encrypted) = bytes.split_first_chunk::<NONCE_LEN>()?;
            let mut encrypted = Zeroizing::new(encrypted.to_vec());
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let compressed = self.0.open_in_place(nonce, Aad::from(ASSOCIATED_DATA), &mut encrypted).ok()?;
            let json = Zeroizing::new(zstd::decode_all(&*compressed).ok()?);
            serde_json::from_slice(&json).ok()
        };
        open().ok_or_else(|| {
            FailoverError::Refused(format!(
                "the backup in the bucket was encrypted with another key, or by a later version of Updraft; use that version, or bring the file {KEY_FILE} of the seed that wrote it: --bucket-key FILE"
            ))
        })
    }
}

pub(super) fn no_randomness(error: getrandom::Error) -> FailoverError {
    FailoverError::Failed(format!("the system's random source failed: {error}"))
}

/// Whether `data_dir` has a backup key, which shows that its seed has shared a bucket.
pub(crate) fn has_key(data_dir: &Path) -> bool {
    data_dir.join(KEY_FILE).exists()
}

/// Deletes the backup key, so that the next bucket gets a new one. Returns whether there was one.
pub(in crate::runtime) fn remove_key(data_dir: &Path) -> Result<bool, FailoverError> {
    let path = data_dir.join(KEY_FILE);
    atomic::remove(&path).map_err(|error| failed(&path, &error))
}

/// Whether `data_dir` has the backup key with this text.
pub fn is_saved_key(data_dir: &Path, text: &str) -> bool {
    let saved = bounded::read_text(&data_dir.join(KEY_FILE), MAX_FILE_BYTES).map(Zeroizing::new);
    saved.is_ok_and(|saved| saved.trim() == text.trim())
}

/// Saves the backup key that came from another seed.
pub(super) fn save_key(data_dir: &Path, text: &str) -> Result<(), FailoverError> {
    let path = data_dir.join(KEY_FILE);
    let written = file::create_private_dirs(data_dir).and_then(|()| atomic::write(&path, text.as_bytes(), 0o600));
    written.map_err(|error| failed(&path, &error))
}
