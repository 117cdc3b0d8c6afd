//! File layout of a web seed: that of a TUF repository with consistent snapshots (TUF 5.7.3, 6.2).

use updraft_protocol::digest::Digest;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::peer::PeerId;

use crate::metadata::catalog::DownloadTarget;

/// Returns the pseudo peer id that stands for the web seed at `url` in the piece scheduler. No real node can have such
/// an id.
pub fn id_of(url: &str) -> PeerId {
    let bytes = [b"web seed ", &Digest::of(url.as_bytes()).as_bytes()[..]].concat();
    PeerId::from_bytes(&bytes).expect("41 bytes are within the bounds of an id")
}

/// Path of a TUF target file on a web seed, relative to its base URL.
pub fn target_path(path: &str, sha256: &Digest) -> String {
    match path.rsplit_once('/') {
        Some((directory, name)) => format!("targets/{directory}/{sha256}.{name}"),
        None => format!("targets/{sha256}.{path}"),
    }
}

/// Path of an artifact or a patch on a web seed.
pub fn path_of(download: &DownloadTarget) -> String {
    target_path(&download.path, &download.sha256)
}

/// Suffix that turns the name of an artifact into that of its manifest.
pub const MANIFEST_SUFFIX: &str = ".manifest";

/// Path of the manifest of an artifact or a patch on a web seed.
pub fn manifest_path_of(download: &DownloadTarget) -> String {
    format!("{}{MANIFEST_SUFFIX}", target_path(&download.path, &download.manifest.sha256))
}

/// Path of the encrypted form of an artifact, patch or manifest, on a web seed that must not read releases.
pub fn encrypted_path(path: &str) -> String {
    path.replacen("targets/", "sealed/", 1)
}

/// Path of a metadata file on a web seed; `None` for kinds of file that web seeds do not have. A manifest is stored
/// beside its artifact, which must be among the `downloads`.
pub fn path_of_file(file: &MetaFile, mut downloads: impl Iterator<Item = DownloadTarget>) -> Option<String> {
    match file {
        MetaFile::Root { version } => Some(format!("metadata/{version}.root.json")),
        MetaFile::Role { name, version } => Some(format!("metadata/{version}.{name}.json")),
        MetaFile::Target { path, sha256 } => Some(target_path(path, sha256)),
        MetaFile::Manifest { sha256 } => {
            let download = downloads.find(|download| download.manifest.sha256 == *sha256)?;
            Some(manifest_path_of(&download))
        }
        MetaFile::Head | MetaFile::Evidence { .. } | MetaFile::Api(_) | MetaFile::Push(_) => None,
    }
}
