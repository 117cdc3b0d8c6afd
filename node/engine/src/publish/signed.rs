//! A signed metadata set, as it is stored and announced.

use std::collections::BTreeMap;

use updraft_protocol::meta::MetaFile;
use updraft_protocol::tuf::TrustedMetadata;

/// A newly signed, consistent metadata set, with every file that is new.
#[derive(Debug, Clone)]
pub struct SignedMetadata {
    /// The head to announce.
    pub head: Vec<u8>,
    /// The new metadata files, each with the name by which a peer requests it.
    pub files: Vec<(MetaFile, Vec<u8>)>,
    /// The whole metadata set, verified in the same way as peers verify it.
    pub trusted: TrustedMetadata,
}

impl SignedMetadata {
    /// The version of the timestamp, which identifies the metadata set to operators.
    pub fn version(&self) -> Option<u64> {
        self.trusted.timestamp().map(|timestamp| timestamp.version)
    }

    /// The contents of all files of the metadata set, by file name, including the unchanged files.
    pub fn full_set(&self) -> BTreeMap<String, String> {
        let trusted = &self.trusted;
        let roles = trusted.loaded_roles().filter_map(|name| Some((name, trusted.role(name)?)));
        let mut files: Vec<(String, &[u8])> =
            roles.map(|(name, role)| (format!("{}.{}.json", role.version, name.file_stem()), role.bytes())).collect();
        files.push((format!("{}.root.json", trusted.root().version), trusted.root().bytes()));
        files.extend(trusted.snapshot().map(|file| (format!("{}.snapshot.json", file.version), file.bytes())));
        files.extend(trusted.timestamp().map(|file| ("timestamp.json".to_owned(), file.bytes())));
        files.extend(self.files.iter().filter_map(|(file, bytes)| match file {
            MetaFile::Target { sha256, .. } => Some((sha256.to_string(), bytes.as_slice())),
            _ => None,
        }));
        // All files are JSON. Only an attacker with the keys signs a channel file that is not: it is left out, and its
        // file on disk stays.
        let text = |(name, bytes): (String, &[u8])| Some((name, String::from_utf8(bytes.to_vec()).ok()?));
        files.into_iter().filter_map(text).collect()
    }
}
