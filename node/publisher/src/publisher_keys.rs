//! The publisher's keys: a directory of keys, one file, or signer programs.

use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use updraft_engine::publish::draft::{KeySource, KeySourceError};
use updraft_platform::access;
use updraft_protocol::key::{KeyId, PublicKey, SharedSigner, SigningKey};
use updraft_protocol::key_file;
use updraft_protocol::names::Product;
use updraft_protocol::tuf::{RoleName, RoleSigners};
use zeroize::Zeroizing;

use super::keys::{KeyStore, KeysError, PassphraseProvider, decode_private, read_private_from, share, short_id};

/// The publisher's keys, as named on the command line.
#[derive(Debug, Clone)]
pub enum PublisherKeys {
    /// Every key of a directory.
    Directory(KeyStore),
    /// A single key file.
    Single(KeyFile),
    /// The programs of `--signer`; at least one.
    Programs(Vec<SharedSigner>),
}

/// The contents of a private key file. The file is read only once, because it may be a pipe.
#[derive(Clone)]
pub struct KeyFile {
    path: PathBuf,
    pem: Arc<Zeroizing<String>>,
    passphrases: Option<Arc<dyn PassphraseProvider>>,
}

impl fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl PublisherKeys {
    /// Loads the keys at `path`, which is a directory or a single private key file. A directory that does not exist
    /// counts as empty. `opened` is the key file, if the client has opened it.
    ///
    /// # Errors
    ///
    /// If the key file cannot be read.
    pub fn at(path: &Path, opened: Option<File>) -> Result<Self, KeysError> {
        let file = match opened {
            Some(file) => file,
            None if path.is_dir() || !path.exists() => return Ok(Self::Directory(KeyStore::at(path.to_owned()))),
            None => access::open_named(path).map_err(|source| KeysError::Io { path: path.to_owned(), source })?,
        };
        let pem = read_private_from(file, path)?;
        key_file::detect_kind(&pem).map_err(|source| KeysError::Malformed { path: path.to_owned(), source })?;
        Ok(Self::Single(KeyFile { path: path.to_owned(), pem: Arc::new(pem), passphrases: None }))
    }

    /// Sets the source of passphrases.
    #[must_use]
    pub fn with_passphrases(self, passphrases: Arc<dyn PassphraseProvider>) -> Self {
        match self {
            Self::Directory(keys) => Self::Directory(keys.with_passphrases(passphrases)),
            Self::Single(key) => Self::Single(KeyFile { passphrases: Some(passphrases), ..key }),
            Self::Programs(_) => self,
        }
    }

    /// Returns the public key that will sign a new product's releases. A key file or the first program yields
    /// its own key. A key directory yields the product's key, which is generated if missing.
    pub(crate) fn new_product_key(&self, product: &Product) -> Result<PublicKey, KeysError> {
        let keys = match self {
            Self::Directory(keys) => keys,
            Self::Single(key) => return Ok(key.open()?.public()),
            Self::Programs(programs) => return Ok(programs[0].public()),
        };
        Ok(keys.get_or_generate(&RoleName::releases(product).file_stem())?.public())
    }

    /// Checks that there are enough keys to sign `role`; the error names the missing keys. A single key file
    /// always passes, because checking it could need a passphrase.
    ///
    /// # Errors
    ///
    /// If the required keys are not here.
    pub fn require(&self, role: &RoleName, authorised: &RoleSigners) -> Result<(), KeysError> {
        match self {
            Self::Directory(keys) => keys.require(role, authorised),
            Self::Single(_) => Ok(()),
            Self::Programs(programs) => choose(programs, role, authorised).map(drop),
        }
    }

    /// The place of the keys, for messages.
    pub fn location(&self) -> String {
        match self {
            Self::Directory(keys) => keys.directory().display().to_string(),
            Self::Single(key) => key.path.display().to_string(),
            Self::Programs(programs) => {
                let ids: Vec<String> = programs.iter().map(|program| short_id(&program.public().id())).collect();
                format!("the signers, which have {}", ids.join(", "))
            }
        }
    }

    /// Reads as many private keys as the threshold of `role` requires, and decrypts them if needed. `authorised` lists
    /// the role's keys.
    ///
    /// # Errors
    ///
    /// If too few keys can be read and decrypted.
    pub fn unlock(&self, role: &RoleName, authorised: &RoleSigners) -> Result<Vec<SigningKey>, KeysError> {
        let file = match self {
            Self::Directory(keys) => return keys.unlock(role, authorised),
            Self::Single(file) => file,
            // A program never hands out its key.
            Self::Programs(_) => return Err(missing(role, authorised, &[], Vec::new())),
        };
        let name = file.path.display().to_string();
        let key = file.open()?;
        let id = Some(key.public().id()).filter(|id| authorised.lists(id));
        if id.is_some() && authorised.threshold == 1 {
            return Ok(vec![key]);
        }
        Err(missing(role, authorised, id.as_slice(), id.iter().map(|_| name.clone()).collect()))
    }
}

/// The error for a role of which only the keys `found` are available. `here` has their names.
fn missing(role: &RoleName, authorised: &RoleSigners, found: &[KeyId], here: Vec<String>) -> KeysError {
    let missing = authorised.keys.iter().map(|(keyid, _)| keyid).filter(|keyid| !found.contains(keyid));
    KeysError::Missing {
        role: role.clone(),
        threshold: authorised.threshold,
        missing: missing.cloned().collect(),
        here,
    }
}

/// Chooses as many of `programs` as the threshold of `role` requires, each with another of its keys.
fn choose(
    programs: &[SharedSigner],
    role: &RoleName,
    authorised: &RoleSigners,
) -> Result<Vec<SharedSigner>, KeysError> {
    let holder = |keyid: &KeyId| programs.iter().find(|program| program.public().id() == *keyid).cloned();
    let (ids, found): (Vec<_>, Vec<_>) =
        authorised.keys.iter().filter_map(|(keyid, _)| Some((keyid.clone(), holder(keyid)?))).unzip();
    let needed = usize::try_from(authorised.threshold).ok().and_then(|needed| found.get(..needed));
    needed.map(<[_]>::to_vec).ok_or_else(|| missing(role, authorised, &ids, ids.iter().map(short_id).collect()))
}

impl KeyFile {
    fn open(&self) -> Result<SigningKey, KeysError> {
        decode_private(&self.pem, &self.path, (&self.path.display().to_string(), None), self.passphrases.as_ref())
    }
}

impl KeySource for PublisherKeys {
    fn signers(&self, role: &RoleName, authorised: &RoleSigners) -> Result<Vec<SharedSigner>, KeySourceError> {
        Ok(match self {
            Self::Programs(programs) => choose(programs, role, authorised)?,
            Self::Directory(_) | Self::Single(_) => share(self.unlock(role, authorised)?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authorised(keys: &[&SigningKey]) -> RoleSigners {
        RoleSigners { threshold: 1, keys: keys.iter().map(|key| (key.public().id(), key.public())).collect() }
    }

    #[test]
    fn one_file_is_one_key_and_no_other_of_its_directory() {
        let directory = tempfile::tempdir().expect("a directory");
        let keys = KeyStore::at(directory.path().to_owned());
        let mine = keys.generate("mine", None).expect("made");
        let other = keys.generate("other", None).expect("made");
        let role = "releases-app".parse().expect("a role name");
        let source = PublisherKeys::at(&keys.path("mine"), None).expect("a key file");
        let found = source.unlock(&role, &authorised(&[&other, &mine])).expect("it may sign");
        assert_eq!(found[0].public(), mine.public());
        let error = source.unlock(&role, &authorised(&[&other])).expect_err("it may not");
        assert!(matches!(&error, KeysError::Missing { here, .. } if here.is_empty()), "{error}");
        assert!(error.to_string().contains(&super::super::keys::short_id(&other.public().id())), "{error}");
    }

    #[test]
    fn each_key_of_the_programs_counts_once_and_no_more_sign_than_needed() {
        let [one, two, three, stranger] = [1, 2, 3, 4].map(|seed| SigningKey::from_seed([seed; 32]));
        let role = "releases-app".parse().expect("a role name");
        let two_of_three = RoleSigners { threshold: 2, ..authorised(&[&one, &two, &three]) };
        let chosen = |keys: [&SigningKey; 3]| choose(&share(keys.map(Clone::clone).into()), &role, &two_of_three);
        assert_eq!(chosen([&one, &two, &three]).expect("enough").len(), 2);
        assert!(matches!(chosen([&one, &one, &stranger]), Err(KeysError::Missing { here, .. }) if here.len() == 1));
    }

    #[test]
    fn a_key_may_come_through_a_pipe_and_a_file_that_holds_none_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let keys = KeyStore::at(directory.path().to_owned());
        let mine = keys.generate("mine", None).expect("made");
        let pem = std::fs::read(keys.path("mine")).expect("readable");
        let (reader, mut writer) = std::io::pipe().expect("a pipe");
        std::io::Write::write_all(&mut writer, &pem).expect("room for a key");
        drop(writer);
        let path = PathBuf::from(format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader)));
        let source = PublisherKeys::at(&path, None).expect("a key file");
        let role = "releases-app".parse().expect("a role name");
        for _ in 0..2 {
            let found = source.unlock(&role, &authorised(&[&mine])).expect("it may sign, again and again");
            assert_eq!(found[0].public(), mine.public());
        }
        let path = directory.path().join("key.txt");
        std::fs::write(&path, "x").expect("written");
        let error = PublisherKeys::at(&path, None).expect_err("no key");
        assert!(matches!(error, KeysError::Malformed { .. }), "{error}");
    }
}
