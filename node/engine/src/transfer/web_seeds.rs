//! Where a web seed keeps files: as any TUF repository with consistent snapshots does (TUF 5.7.3, 6.2).

use updraft_protocol::digest::Digest;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::peer::PeerId;

use crate::metadata::catalog::{CatalogView, DownloadTarget};

/// The name by which the scheduler knows a web seed. No key of a node has such an id.
pub fn id_of(url: &str) -> PeerId {
    let bytes = [b"web seed ", &Digest::of(url.as_bytes()).as_bytes()[..]].concat();
    PeerId::from_bytes(&bytes).expect("41 bytes are within the bounds of an id")
}

/// Where a web seed keeps a target, below its base URL.
pub fn target_path(path: &str, sha256: &Digest) -> String {
    match path.rsplit_once('/') {
        Some((directory, name)) => format!("targets/{directory}/{sha256}.{name}"),
        None => format!("targets/{sha256}.{path}"),
    }
}

/// Where a web seed keeps an artifact or a patch.
pub fn path_of(download: &DownloadTarget) -> String {
    target_path(&download.path, &download.sha256)
}

/// What follows the name of an artifact in that of its piece list.
pub const MANIFEST_SUFFIX: &str = ".manifest";

/// Where a web seed keeps the piece list of an artifact or a patch.
pub fn manifest_path_of(download: &DownloadTarget) -> String {
    format!("{}{MANIFEST_SUFFIX}", target_path(&download.path, &download.manifest.sha256))
}

/// Where a web seed that must not read releases keeps what others have at `path`: an artifact, a patch or a piece list.
pub fn encrypted_path(path: &str) -> String {
    path.replacen("targets/", "sealed/", 1)
}

/// Where a web seed keeps a metadata file; `None` if it is of a kind that web seeds do not have. `view` is the set in
/// force: a piece list is beside its artifact.
pub fn path_of_file(file: &MetaFile, view: Option<&CatalogView>) -> Option<String> {
    match file {
        MetaFile::Root { version } => Some(format!("metadata/{version}.root.json")),
        MetaFile::Role { name, version } => Some(format!("metadata/{version}.{name}.json")),
        MetaFile::Target { path, sha256 } => Some(target_path(path, sha256)),
        MetaFile::Manifest { sha256 } => {
            let download = view?.downloads().find(|download| download.manifest.sha256 == *sha256)?;
            Some(manifest_path_of(&download))
        }
        MetaFile::Head | MetaFile::Evidence { .. } | MetaFile::Push(_) => None,
    }
}
