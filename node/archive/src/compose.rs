//! The format of a Compose release, which `publisher` writes and `containers` reads.
//!
//! ```text
//! updraft-compose.json          the Compose model, and the image of each service
//! images/SERVICE/config.json    the image's configuration, whose digest is the image's id
//! images/SERVICE/N.tar          its layers: not compressed and named by position, so that patches find their base
//! files/PATH                    what the model mounts as ./PATH
//! ```

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use updraft_platform::dir::{Dir, to_path};
use updraft_platform::file::{self, FileKind, FileStat};
use updraft_protocol::digest::{Digest, Hasher};
use updraft_protocol::names::Product;

mod grammar;
pub mod image;
pub mod policy;

/// The file that makes a release a Compose application.
pub const BUNDLE_FILE: &str = "updraft-compose.json";
/// The directory of a release that holds the mounted files.
pub const FILES_DIRECTORY: &str = "files";
/// The file in an install directory in which the node leaves the machine's name and labels, as variables.
pub const VARIABLES_FILE: &str = "machine.json";
/// Maximum size of the bundle file, and of an image's manifest and configuration, in bytes. Registries have the same.
pub const MAX_JSON_BYTES: u64 = 4 * 1024 * 1024;
/// Maximum depth of a mounted directory. Bounds the recursion of a copy.
const MAX_DEPTH: usize = 64;

/// The content of [`BUNDLE_FILE`].
#[derive(Debug, Serialize, Deserialize)]
pub struct ComposeBundle {
    /// The Compose file in the long form that `docker compose config` prints, with its variables still in place.
    pub compose: Value,
    /// The image of each service.
    pub images: BTreeMap<String, BundledImage>,
}

/// The paths of an image's files in the release. Services that share a layer name the same file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BundledImage {
    pub config: String,
    pub layers: Vec<String>,
}

/// The digests of an image's uncompressed layers (OCI image specification, `rootfs.diff_ids`). `None` if `config` is no
/// image configuration.
pub fn layer_digests(config: &Value) -> Option<Vec<Digest>> {
    config["rootfs"]["diff_ids"].as_array()?.iter().map(parse_digest).collect()
}

/// Parses `sha256:HEX`.
pub fn parse_digest(text: &Value) -> Option<Digest> {
    text.as_str()?.strip_prefix("sha256:")?.parse().ok()
}

/// Whether the release in the directory `tree` is a Compose application.
pub fn is_bundle(tree: &Path) -> bool {
    tree.join(BUNDLE_FILE).symlink_metadata().is_ok()
}

/// The Compose project of a product. Compose calls a volume `PROJECT_VOLUME`, so a project has no `_`: otherwise
/// `a` with `b_c` would get the volume `c` of `a_b`. A name that does not fit is made unique by `--` and a hash.
pub fn project_name(product: &Product) -> String {
    let name = product.as_str();
    if name.split('-').all(|word| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric())) {
        return name.to_owned();
    }
    format!("{}--{}", name.replace(['.', '_'], "-"), &Digest::of(name.as_bytes()).to_string()[..32])
}

/// A writer that hashes what passes through it.
#[derive(Debug)]
pub struct HashTee<'a, W>(pub W, pub &'a mut Hasher);

impl<W: Write> Write for HashTee<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes)?;
        self.1.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Copies the file or directory `path` below `from` to the new path `to`, readable for all. Returns a digest of the
/// names, contents and execute permissions.
///
/// # Errors
///
/// Fails at a symbolic link, on the way to `path` or below it, and at any other special file.
pub fn copy_tree(from: &Dir, path: &[u8], to: &Path) -> io::Result<Digest> {
    let invalid = |what: &str| io::Error::other(format!("{} {what}", to_path(path).display()));
    let mut hasher = Hasher::new();
    match from.stat(path)?.kind {
        _ if path.split(|byte| *byte == b'/').count() > MAX_DEPTH => return Err(invalid("is nested too deeply")),
        FileKind::Directory => {
            file::create_public_dir(to)?;
            let names: io::Result<Vec<_>> = from.dir(path)?.entries()?.map(|entry| Ok(entry?.0)).collect();
            let mut names = names?;
            names.sort();
            for name in names {
                let digest = copy_tree(from, &[path, &name].join(&b'/'), &to.join(to_path(&name)))?;
                hasher.update(&[b"/", &name[..], b"/", digest.as_bytes()].concat());
            }
        }
        FileKind::File => {
            let source = from.read(path)?;
            let stat = FileStat::of(&source)?;
            let (mode, kind) = if stat.mode & 0o111 == 0 { (0o644, b"f") } else { (0o755, b"x") };
            let copy = file::create_new(to, mode)?;
            file::set_mode(&copy, mode)?;
            hasher.update(kind);
            io::copy(&mut source.take(stat.size), &mut HashTee(copy, &mut hasher))?;
        }
        FileKind::Link => return Err(invalid("is a symbolic link, which could lead to a machine's own files")),
        FileKind::Other(kind) => return Err(invalid(&format!("is {kind}"))),
    }
    Ok(hasher.finish())
}

#[cfg(test)]
mod tests;
