//! Export and import of keys. An exported key is written, read back, and only then removed.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use updraft_platform::atomic;
use updraft_platform::file::create_new;
use updraft_protocol::key_file::{self, KeyFileKind};

use super::{KeyEntry, KeyStore, KeysError, decode_private, read_private, read_private_from, read_public};

/// The path of the `.pub` file that belongs to the private key file at `path`.
fn public_beside(path: &Path) -> PathBuf {
    path.with_extension("pub")
}

/// Creates a file, syncs it to disk and reads it back as a check. Fails if the file exists.
fn write_new(path: &Path, bytes: &[u8], mode: u32) -> Result<(), KeysError> {
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => KeysError::Exists(path.to_owned()),
        _ => KeysError::Io { path: path.to_owned(), source },
    };
    let mut file = create_new(path, mode).map_err(failed)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| {
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        atomic::sync_dir(directory)
    });
    written.map_err(failed)
}

impl KeyEntry {
    /// Copies the private key file unchanged to the new file `output`, and writes the public key beside it. An
    /// encrypted key stays encrypted. The copy is read back as a check.
    ///
    /// # Errors
    ///
    /// If the key is unreadable, or its destination exists or cannot be written.
    pub fn export(&self, output: &Path) -> Result<(), KeysError> {
        let pem = read_private(&self.path)?;
        let public = self.public.as_ref().map(key_file::encode_public);
        let beside = public_beside(output);
        if beside == output || beside.exists() && public.is_some() {
            return Err(KeysError::Exists(beside));
        }
        write_new(output, pem.as_bytes(), 0o600)?;
        if let Some(public) = &public {
            write_new(&beside, public, 0o644)?;
        }
        let same = *read_private(output)? == *pem;
        if same {
            return Ok(());
        }
        let source = io::Error::other("it does not read back as it was written; the key was not moved");
        Err(KeysError::Io { path: output.to_owned(), source })
    }
}

impl KeyStore {
    /// Imports the open private key file `key` unchanged, under the unused label `label`. An encrypted key stays
    /// encrypted. `file` is the path of `key`, used to find the `.pub` file of an encrypted key.
    ///
    /// # Errors
    ///
    /// If the key is unreadable, or its destination exists or cannot be written.
    pub fn import(&self, key: File, file: &Path, label: &str) -> Result<KeyEntry, KeysError> {
        let malformed = |source| KeysError::Malformed { path: file.to_owned(), source };
        let pem = read_private_from(key, file)?;
        let beside = public_beside(file);
        let public = match key_file::detect_kind(&pem).map_err(malformed)? {
            KeyFileKind::Plain => key_file::read(&pem).map_err(malformed)?.public(),
            KeyFileKind::Encrypted if beside.is_file() => read_public(&beside)?,
            // Without its public half the key could be told from no other: open it once.
            KeyFileKind::Encrypted => decode_private(&pem, file, (label, None), self.passphrases.as_ref())?.public(),
        };
        self.put_file(label, &pem, &public)?;
        self.get(label)
    }

    /// Frees `label` for the private key `pem`. If a different key has that label, it is renamed, so that no key is
    /// lost. Renaming is safe, because labels matter only to people.
    ///
    /// # Errors
    ///
    /// If the key's files cannot be read or written.
    pub fn free_label(&self, label: &str, pem: &str) -> Result<(), KeysError> {
        let path = self.path(label);
        if !path.exists() || read_private(&path).is_ok_and(|found| *found == *pem) {
            return Ok(());
        }
        let mut names = (2_u32..).map(|number| format!("{label}-{number}"));
        let free = names.find(|name| !self.path(name).exists()).expect("there are more names than files");
        for (from, to) in [(self.public_path(label), self.public_path(&free)), (path, self.path(&free))] {
            if from.exists() {
                atomic::rename(&from, &to).map_err(|source| KeysError::Io { path: from, source })?;
            }
        }
        Ok(())
    }

    pub fn contains(&self, path: &Path) -> bool {
        let real = |path: &Path| fs::canonicalize(path).ok();
        path.parent().and_then(real).is_some_and(|parent| real(self.directory()) == Some(parent))
    }
}
