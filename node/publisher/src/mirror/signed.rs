//! The signed metadata of a repository, read as any TUF client reads it.

use std::io;

use updraft_engine::transfer::web_seeds::target_path;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::{MAX_ROOT_BYTES, MAX_TIMESTAMP_BYTES};
use updraft_protocol::names::Channel;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{ExpiryCheck, RoleName, TrustedMetadata, TufError, repository_id};

/// The path of the timestamp metadata, the only file of a mirror that is ever replaced.
pub(super) const TIMESTAMP: &str = "metadata/timestamp.json";
pub(super) const FIRST_ROOT: &str = "metadata/1.root.json";

/// A complete set of signed metadata.
#[derive(Debug)]
pub(crate) struct MetadataSet {
    pub(crate) trusted: TrustedMetadata,
    pub(crate) timestamp: Vec<u8>,
    /// The path and content of every metadata file except the timestamp: roles, the snapshot, and roots.
    pub(crate) files: Vec<(String, Vec<u8>)>,
}

/// A channel's policy file, as the metadata lists it.
pub(super) struct ChannelFile {
    pub(super) path: String,
    pub(super) sha256: Digest,
    pub(super) length: u64,
}

fn invalid(error: TufError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl MetadataSet {
    /// Reads and verifies the newest metadata set. `get` fetches a file, given its path and a size limit. Returns
    /// `None` if there is no complete set, or if it was replaced during the read. Fails with
    /// [`io::ErrorKind::InvalidData`] if the set does not verify; expiry is ignored.
    pub(crate) async fn read<F>(get: impl Fn(String, u64) -> F) -> io::Result<Option<Self>>
    where
        F: Future<Output = io::Result<Option<Vec<u8>>>>,
    {
        let Some(first) = get(FIRST_ROOT.to_owned(), MAX_ROOT_BYTES).await? else { return Ok(None) };
        let repository = repository_id(&first).map_err(invalid)?;
        let mut trusted = TrustedMetadata::from_first_root(&first, &repository).map_err(invalid)?;
        let mut roots = vec![(FIRST_ROOT.to_owned(), first)];
        loop {
            let path = format!("metadata/{}.root.json", trusted.root().version.saturating_add(1));
            let Some(root) = get(path.clone(), MAX_ROOT_BYTES).await? else { break };
            trusted.update_root(&root).map_err(invalid)?;
            roots.push((path, root));
        }
        let Some(timestamp) = get(TIMESTAMP.to_owned(), MAX_TIMESTAMP_BYTES).await? else { return Ok(None) };
        // Verifying as of 1970 ignores expiry.
        let expiry = ExpiryCheck::Enforce(UtcTime::from_unix(0));
        let _new = trusted.update_timestamp(&timestamp, expiry).map_err(invalid)?;
        let mut files = Vec::new();
        while let Some(next) = trusted.missing_snapshot().or_else(|| trusted.missing_roles().into_iter().next()) {
            let path = format!("metadata/{}.{}.json", next.version, next.role.as_str());
            let Some(bytes) = get(path.clone(), next.max_length).await? else { return Ok(None) };
            let updated = if next.role == RoleName::snapshot() {
                trusted.update_snapshot(&bytes, expiry)
            } else {
                trusted.update_targets(&next.role, &bytes, expiry)
            };
            let _new = updated.map_err(invalid)?;
            files.push((path, bytes));
        }
        files.reverse();
        files.extend(roots);
        Ok(Some(Self { trusted, timestamp, files }))
    }

    /// Returns the channel policy files that this metadata set lists.
    pub(super) fn channel_files(&self) -> Vec<ChannelFile> {
        let targets = self.trusted.targets_below("channels/").into_iter();
        let files = targets.filter(|(path, ..)| Channel::from_path(path).is_ok()).filter_map(|(path, target, _)| {
            let sha256 = target.sha256()?;
            Some(ChannelFile { path: target_path(path, &sha256), sha256, length: target.length })
        });
        files.collect()
    }
}
