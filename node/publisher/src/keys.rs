//! The private keys of a repository on disk, found by key id: every `*.pem` of one directory, mode
//! 0600, each with its public half beside it.
//!
//! File names are only labels for people. The signed metadata alone decides which key may sign what, and a role is
//! signed with those of its keys that are in the directory. Any other key is offline: by design, this machine cannot
//! change the metadata that an offline key signs.

use std::fmt;
use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use updraft_engine::publish::draft::{KeySource, KeySourceError, is_online};
use updraft_platform::atomic;
use updraft_platform::{access, file};
use updraft_protocol::key::{KeyId, PublicKey, SharedSigner, SigningKey};
use updraft_protocol::key_file::{self, KeyFileError, KeyFileKind, MAX_KEY_FILE_BYTES, Passphrase};
use updraft_protocol::tuf::{RoleName, RoleSigners, TrustedMetadata};
use zeroize::Zeroizing;

mod transfer;

/// Maximum number of key files read from one directory. Bounds the work if the wrong directory is named. The limit is
/// high because a seed's replaced keys are never removed: weekly rotation of each role leaves a thousand in five years.
const MAX_KEY_FILES: usize = 10_000;
/// Maximum length of a key's label, in bytes.
const MAX_LABEL_BYTES: usize = 128;

/// A failure to use or create a key.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// Too few of a role's keys are on this machine.
    #[error(
        "{role} cannot be signed here: it needs {threshold} of {} keys; here: {}; elsewhere: {}. {}",
        here.len() + missing.len(),
        if here.is_empty() { "none".to_owned() } else { here.join(", ") },
        missing.iter().map(short_id).collect::<Vec<_>>().join(", "),
        missing_key_advice(role)
    )]
    Missing {
        role: RoleName,
        threshold: u64,
        /// The role's keys that are on this machine, each as its label and key id.
        here: Vec<String>,
        /// The ids of the role's keys that are not on this machine.
        missing: Vec<KeyId>,
    },
    /// The key needs a passphrase, and there is no terminal to ask on.
    #[error(
        "the key {label} ({}) is encrypted, and a seed cannot ask for its passphrase: sign where somebody can type it; a key that the seed itself signs with must have none: `updraft key passphrase {label} --remove`",
        short_id(keyid)
    )]
    Locked {
        /// The key's label: its file name without `.pem`.
        label: String,
        keyid: KeyId,
    },
    #[error("the key {label} is encrypted: {reason}")]
    Passphrase {
        /// The key's label: its file name without `.pem`.
        label: String,
        reason: String,
    },
    /// The file is not a key.
    #[error("{}: {source}", path.display())]
    Malformed { path: PathBuf, source: KeyFileError },
    /// The private key does not match the `.pub` file beside it.
    #[error("{} holds another key than the .pub file beside it says; remove the .pub file if the key is the right one", .0.display())]
    Mismatch(PathBuf),
    #[error("{} exists, and keys are never overwritten; choose another name", .0.display())]
    Exists(PathBuf),
    #[error("there is no key '{label}' in {}; `updraft key list` shows what is there", directory.display())]
    Unknown { label: String, directory: PathBuf },
    #[error("'{}' cannot name a key: letters, digits and . _ - are allowed, 1 to {MAX_LABEL_BYTES} of them, not . first", .0.escape_debug())]
    Label(String),
    #[error("{} holds more than {MAX_KEY_FILES} keys; name a directory of keys alone", .0.display())]
    TooMany(PathBuf),
    /// A file system operation on `path` failed.
    #[error("{}: {}", path.display(), access::explain(path, source))]
    Io { path: PathBuf, source: io::Error },
    #[error("the system's random source failed: {0}")]
    Random(getrandom::Error),
}

/// Shortens a key id to its first 16 characters, for people to compare.
pub fn short_id(keyid: &KeyId) -> String {
    keyid.as_str().chars().take(16).flat_map(char::escape_debug).collect()
}

/// Advice for when the keys of `role` are not on this machine.
fn missing_key_advice(role: &RoleName) -> String {
    match role.as_str() {
        name @ ("root" | "targets") => {
            format!("Make a file for the key holders: `updraft {name} draft --help` shows what it may change")
        }
        name if is_online(role) => format!(
            "Bring the key back (`updraft key import FILE`), or put a new one in its place (`updraft key rotate {name} --new LABEL`)"
        ),
        _ => "The publisher must sign".to_owned(),
    }
}

/// A source of passphrases: a file, the environment, a person at a terminal.
pub trait PassphraseProvider: fmt::Debug + Send + Sync {
    /// Returns the passphrase of the key `label`. The error explains why no passphrase is available.
    ///
    /// # Errors
    ///
    /// If no passphrase is available.
    fn passphrase(&self, label: &str) -> Result<Passphrase, String>;
}

/// A key file in a [`KeyStore`].
#[derive(Debug)]
pub struct KeyEntry {
    /// The file name without `.pem`.
    pub label: String,
    pub path: PathBuf,
    /// The public key. For an encrypted key it comes from the `.pub` file beside it, if there is one.
    pub public: Option<PublicKey>,
    /// Whether the key needs a passphrase.
    pub encrypted: bool,
    /// Whether users other than the owner may read the key file.
    pub exposed: bool,
    /// The reason why the key cannot be used; `None` if it is usable.
    pub problem: Option<String>,
}

impl KeyEntry {
    /// The key id, if the public key is known.
    pub fn id(&self) -> Option<KeyId> {
        self.public.as_ref().map(PublicKey::id)
    }

    fn display_name(&self) -> String {
        self.id().map_or_else(|| self.label.clone(), |keyid| format!("{} ({})", self.label, short_id(&keyid)))
    }
}

/// A directory of private keys.
#[derive(Debug, Clone)]
pub struct KeyStore {
    directory: PathBuf,
    passphrases: Option<Arc<dyn PassphraseProvider>>,
}

fn is_label(label: &str) -> bool {
    (1..=MAX_LABEL_BYTES).contains(&label.len())
        && !label.starts_with('.')
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-%~".contains(&byte))
}

/// Reads a private key file into a string that is zeroed when dropped.
fn read_private(path: &Path) -> Result<Zeroizing<String>, KeysError> {
    let failed = |source| KeysError::Io { path: path.to_owned(), source };
    read_private_from(access::open_named(path).map_err(failed)?, path)
}

/// Reads an open private key file into a string that is zeroed when dropped. `path` is used only in error messages.
pub(super) fn read_private_from(file: fs::File, path: &Path) -> Result<Zeroizing<String>, KeysError> {
    let failed = |source| KeysError::Io { path: path.to_owned(), source };
    // Allocates everything at once: a buffer that grew would leave copies behind.
    let capacity = usize::try_from(MAX_KEY_FILE_BYTES).unwrap_or(usize::MAX).saturating_add(2);
    let mut text = Zeroizing::new(String::with_capacity(capacity));
    file.take(MAX_KEY_FILE_BYTES + 1).read_to_string(&mut text).map_err(failed)?;
    if text.len() as u64 > MAX_KEY_FILE_BYTES {
        return Err(failed(io::Error::other("it is far too large for a key")));
    }
    Ok(text)
}

/// Parses the text of a private key file; asks for its passphrase if it has one.
pub(super) fn decode_private(
    pem: &str,
    path: &Path,
    (label, keyid): (&str, Option<KeyId>),
    passphrases: Option<&Arc<dyn PassphraseProvider>>,
) -> Result<SigningKey, KeysError> {
    let malformed = |source| KeysError::Malformed { path: path.to_owned(), source };
    if key_file::detect_kind(pem).map_err(malformed)? == KeyFileKind::Plain {
        return key_file::read(pem).map_err(malformed);
    }
    let label = label.to_owned();
    let Some(passphrases) = passphrases else {
        return Err(match keyid {
            Some(keyid) => KeysError::Locked { label, keyid },
            None => KeysError::Passphrase { label, reason: "nobody can be asked".to_owned() },
        });
    };
    let passphrase = passphrases.passphrase(&label).map_err(|reason| KeysError::Passphrase { label, reason })?;
    key_file::decrypt(pem, &passphrase).map_err(malformed)
}

/// Reads a public key file.
///
/// # Errors
///
/// If the file cannot be read, or is malformed.
pub fn read_public(path: &Path) -> Result<PublicKey, KeysError> {
    let failed = |source| KeysError::Io { path: path.to_owned(), source };
    let mut bytes = Vec::new();
    let file = access::open_named(path).map_err(failed)?;
    file.take(MAX_KEY_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(failed)?;
    key_file::parse_public(&bytes).map_err(|source| KeysError::Malformed { path: path.to_owned(), source })
}

/// Returns `N` random bytes from the operating system. They are zeroed when dropped.
fn random<const N: usize>() -> Result<Zeroizing<[u8; N]>, KeysError> {
    let mut bytes = Zeroizing::new([0; N]);
    getrandom::fill(bytes.as_mut()).map_err(KeysError::Random)?;
    Ok(bytes)
}

impl KeyStore {
    /// Returns the key store of the data directory `data_dir`, which is its subdirectory `keys`.
    pub fn new(data_dir: &Path) -> Self {
        Self::at(data_dir.join("keys"))
    }

    /// Returns the key store whose key files are directly in `directory`.
    pub fn at(directory: PathBuf) -> Self {
        Self { directory, passphrases: None }
    }

    /// Sets the source of passphrases.
    #[must_use]
    pub fn with_passphrases(self, passphrases: Arc<dyn PassphraseProvider>) -> Self {
        Self { passphrases: Some(passphrases), ..self }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The path of the private key file for `label`.
    pub fn path(&self, label: &str) -> PathBuf {
        self.directory.join(format!("{label}.pem"))
    }

    fn public_path(&self, label: &str) -> PathBuf {
        self.directory.join(format!("{label}.pub"))
    }

    /// Lists all keys in the key store, sorted by label. The list is empty if the directory does not exist.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    pub fn list(&self) -> Result<Vec<KeyEntry>, KeysError> {
        let failed = |source| KeysError::Io { path: self.directory.clone(), source };
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other.map_err(failed)?,
        };
        let mut labels = Vec::new();
        for entry in entries {
            let name = entry.map_err(failed)?.file_name();
            let label = name.to_str().and_then(|name| name.strip_suffix(".pem")).filter(|label| is_label(label));
            labels.extend(label.map(str::to_owned));
            if labels.len() > MAX_KEY_FILES {
                return Err(KeysError::TooMany(self.directory.clone()));
            }
        }
        labels.sort_unstable();
        Ok(labels.into_iter().map(|label| self.read_entry(label)).collect())
    }

    fn read_entry(&self, label: String) -> KeyEntry {
        let path = self.path(&label);
        let exposed = file::is_exposed(&path);
        let mut entry = KeyEntry { label, path, public: None, encrypted: false, exposed, problem: None };
        let found = read_private(&entry.path).and_then(|pem| {
            let malformed = |source| KeysError::Malformed { path: entry.path.clone(), source };
            match key_file::detect_kind(&pem).map_err(malformed)? {
                KeyFileKind::Plain => Ok((false, key_file::read(&pem).map_err(malformed)?.public())),
                KeyFileKind::Encrypted => {
                    entry.encrypted = true;
                    Ok((true, read_public(&self.public_path(&entry.label))?))
                }
            }
        });
        match found {
            Ok((encrypted, public)) => (entry.encrypted, entry.public) = (encrypted, Some(public)),
            Err(error) => entry.problem = Some(error.to_string()),
        }
        entry
    }

    /// # Errors
    ///
    /// If no key has that label, or the keys cannot be read.
    pub fn get(&self, label: &str) -> Result<KeyEntry, KeysError> {
        if !is_label(label) {
            return Err(KeysError::Label(label.to_owned()));
        }
        if !self.path(label).exists() {
            return Err(KeysError::Unknown { label: label.to_owned(), directory: self.directory.clone() });
        }
        Ok(self.read_entry(label.to_owned()))
    }

    /// Reads the private key of `entry`, and asks for its passphrase if it is encrypted.
    ///
    /// # Errors
    ///
    /// If a key file is unreadable, or its passphrase is missing or wrong.
    pub fn open(&self, entry: &KeyEntry) -> Result<SigningKey, KeysError> {
        let pem = read_private(&entry.path)?;
        let key = decode_private(&pem, &entry.path, (&entry.label, entry.id()), self.passphrases.as_ref())?;
        match &entry.public {
            Some(public) if !public.is_same_key(&key.public()) => Err(KeysError::Mismatch(entry.path.clone())),
            _ => Ok(key),
        }
    }

    /// Generates a key and stores it under `label`. Fails if a key with that label exists.
    ///
    /// # Errors
    ///
    /// If the label is taken, or the key cannot be written.
    pub fn generate(&self, label: &str, passphrase: Option<&Passphrase>) -> Result<SigningKey, KeysError> {
        let key = SigningKey::from_seed(*random::<32>()?);
        self.put(label, &key, passphrase)?;
        Ok(key)
    }

    /// Returns the key `label`, and generates it if it is missing. The key may exist already if an earlier run was
    /// killed before using it.
    pub(crate) fn get_or_generate(&self, label: &str) -> Result<SigningKey, KeysError> {
        match self.get(label) {
            Ok(entry) => self.open(&entry),
            Err(KeysError::Unknown { .. }) => self.generate(label, None),
            Err(error) => Err(error),
        }
    }

    /// Stores a key under `label`. Fails if a key with that label exists.
    ///
    /// # Errors
    ///
    /// If the label is taken, or the key cannot be written.
    pub fn put(&self, label: &str, key: &SigningKey, passphrase: Option<&Passphrase>) -> Result<(), KeysError> {
        self.put_file(label, &encode(key, passphrase, &self.path(label))?, &key.public())
    }

    /// Rewrites the file of the key `label`, encrypted with `passphrase`, or unencrypted if that is `None`.
    ///
    /// # Errors
    ///
    /// If the key's files cannot be read or written.
    pub fn replace(&self, label: &str, key: &SigningKey, passphrase: Option<&Passphrase>) -> Result<(), KeysError> {
        self.write(label, &encode(key, passphrase, &self.path(label))?, &key.public())
    }

    /// Stores the text of a private key file unchanged under `label`. Fails if a key with that label exists.
    fn put_file(&self, label: &str, pem: &str, public: &PublicKey) -> Result<(), KeysError> {
        if !is_label(label) {
            return Err(KeysError::Label(label.to_owned()));
        }
        if self.path(label).exists() {
            return Err(KeysError::Exists(self.path(label)));
        }
        self.write(label, pem, public)
    }

    fn write(&self, label: &str, pem: &str, public: &PublicKey) -> Result<(), KeysError> {
        let path = self.path(label);
        let io = |source| KeysError::Io { path: path.clone(), source };
        file::create_private_dirs(&self.directory).map_err(io)?;
        // The public half first: an encrypted key without it could not be told from another.
        atomic::write(&self.public_path(label), &key_file::encode_public(public), 0o644).map_err(io)?;
        atomic::write(&path, pem.as_bytes(), 0o600).map_err(io)
    }

    /// Removes a private key file and its `.pub` file.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn remove(&self, entry: &KeyEntry) -> Result<(), KeysError> {
        for path in [entry.path.clone(), self.public_path(&entry.label)] {
            atomic::remove(&path).map_err(|source| KeysError::Io { path, source })?;
        }
        Ok(())
    }

    /// Returns the stored keys that `signers` lists, unencrypted keys first.
    fn matching(&self, signers: &RoleSigners) -> Result<Vec<(KeyId, KeyEntry)>, KeysError> {
        let mut found: Vec<(KeyId, KeyEntry)> = Vec::new();
        for entry in self.list()?.into_iter().filter(|entry| entry.problem.is_none()) {
            let Some(keyid) = entry.id().filter(|keyid| signers.lists(keyid)) else { continue };
            match found.iter_mut().find(|(known, _)| *known == keyid) {
                // Of two copies of a key, the one without a passphrase is preferred.
                Some((_, known)) if known.encrypted && !entry.encrypted => *known = entry,
                Some(_) => {}
                None => found.push((keyid, entry)),
            }
        }
        found.sort_by_key(|(_, entry)| entry.encrypted);
        Ok(found)
    }

    /// Whether the key store has enough usable keys to reach the threshold of `signers`.
    pub fn can_sign(&self, signers: &RoleSigners) -> bool {
        let usable = |(_, entry): &(KeyId, KeyEntry)| !entry.encrypted || self.passphrases.is_some();
        let count = self.matching(signers).map_or(0, |found| found.iter().filter(|found| usable(found)).count());
        u64::try_from(count).is_ok_and(|count| count >= signers.threshold)
    }

    /// Reads all stored private keys that `signers` lists, and asks for passphrases where needed.
    ///
    /// # Errors
    ///
    /// If a key file is unreadable, or its passphrase is missing or wrong.
    pub fn open_all(&self, signers: &RoleSigners) -> Result<Vec<SigningKey>, KeysError> {
        self.matching(signers)?.iter().map(|(_, entry)| self.open(entry)).collect()
    }

    /// Reads the stored private keys that `signers` lists and that need no passphrase.
    pub(crate) fn open_unencrypted(&self, signers: &RoleSigners) -> Result<Vec<SigningKey>, KeysError> {
        let matching = self.matching(signers)?;
        matching.iter().filter(|(_, entry)| !entry.encrypted).map(|(_, entry)| self.open(entry)).collect()
    }

    /// Lists the keys of offline roles that are still on this machine, each as its role and label.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    pub fn local_offline_keys(&self, trusted: &TrustedMetadata) -> Result<Vec<(RoleName, String)>, KeysError> {
        let here = self.list()?;
        let mut found = Vec::new();
        for role in trusted.signed_roles().into_iter().filter(|role| !is_online(role)) {
            let Some(signers) = trusted.signers(&role) else { continue };
            let of_role = here.iter().filter(|entry| entry.id().is_some_and(|keyid| signers.lists(&keyid)));
            found.extend(of_role.map(|entry| (role.clone(), entry.label.clone())));
        }
        Ok(found)
    }

    /// Checks that no online role needs a key with a passphrase, which an unattended seed could not enter. Missing keys
    /// pass this check; they are reported at signing.
    ///
    /// # Errors
    ///
    /// If an online role needs an encrypted key.
    pub fn check_online(&self, trusted: &TrustedMetadata) -> Result<(), KeysError> {
        for role in trusted.signed_roles().into_iter().filter(is_online) {
            let Some(signers) = trusted.signers(&role) else { continue };
            let found = self.matching(&signers)?;
            let plain = found.iter().filter(|(_, entry)| !entry.encrypted).count();
            if u64::try_from(plain).is_ok_and(|plain| plain >= signers.threshold) {
                continue;
            }
            if let Some((keyid, entry)) = found.into_iter().find(|(_, entry)| entry.encrypted) {
                return Err(KeysError::Locked { label: entry.label, keyid });
            }
        }
        Ok(())
    }

    /// Reads as many private keys as the threshold of `role` requires, and decrypts them if needed. `authorised` lists
    /// the role's keys.
    ///
    /// # Errors
    ///
    /// If too few keys can be read and decrypted.
    pub fn unlock(&self, role: &RoleName, authorised: &RoleSigners) -> Result<Vec<SigningKey>, KeysError> {
        self.choose(role, authorised)?.iter().map(|entry| self.open(entry)).collect()
    }
}

/// Encodes a private key as the text of a PEM file, encrypted if `passphrase` is given.
fn encode(key: &SigningKey, passphrase: Option<&Passphrase>, path: &Path) -> Result<Zeroizing<String>, KeysError> {
    let malformed = |source| KeysError::Malformed { path: path.to_owned(), source };
    match passphrase {
        Some(passphrase) => key_file::encrypt(key, passphrase, *random()?).map_err(malformed),
        None => key.to_pkcs8_pem().map_err(|error| malformed(error.into())),
    }
}

impl KeyStore {
    /// Checks that the key store has enough keys to sign `role`, without asking for a passphrase. The error names the
    /// missing keys.
    ///
    /// # Errors
    ///
    /// If the required keys are not here.
    pub fn require(&self, role: &RoleName, authorised: &RoleSigners) -> Result<(), KeysError> {
        self.choose(role, authorised).map(|_| ())
    }

    fn choose(&self, role: &RoleName, authorised: &RoleSigners) -> Result<Vec<KeyEntry>, KeysError> {
        let found = self.matching(authorised)?;
        if let Some(needed) = usize::try_from(authorised.threshold).ok().filter(|needed| *needed <= found.len()) {
            return Ok(found.into_iter().take(needed).map(|(_, entry)| entry).collect());
        }
        let is_here = |keyid: &KeyId| found.iter().any(|(known, _)| known == keyid);
        let missing = authorised.keys.iter().map(|(keyid, _)| keyid).filter(|keyid| !is_here(keyid));
        let missing = missing.cloned().collect();
        let here = found.iter().map(|(_, entry)| entry.display_name()).collect();
        Err(KeysError::Missing { role: role.clone(), threshold: authorised.threshold, missing, here })
    }
}

impl KeySource for KeyStore {
    fn signers(&self, role: &RoleName, authorised: &RoleSigners) -> Result<Vec<SharedSigner>, KeySourceError> {
        Ok(share(self.unlock(role, authorised)?))
    }
}

/// Wraps keys in memory as signers.
pub fn share(keys: Vec<SigningKey>) -> Vec<SharedSigner> {
    keys.into_iter().map(|key| Arc::new(key) as SharedSigner).collect()
}

#[cfg(test)]
mod tests;
