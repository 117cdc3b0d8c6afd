//! Trees, artifacts and patches for tests.

#![expect(clippy::missing_errors_doc, reason = "fixtures pass on the errors of the code under test")]

use std::collections::BTreeMap;
use std::fs;
use std::io::{Cursor, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tar::Header;
use tempfile::TempDir;
use updraft_delta::tree::TemporarySpace;
use updraft_engine::io::PatchStep;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Platform, ReleaseId};
use updraft_protocol::patch::Patch;
use updraft_protocol::release::{ArtifactFormat, ManifestRef, Release, ReleaseContent, ReleaseNotes};

use crate::{
    ArchiveError, ArtifactIndex, ArtifactInfo, PackOptions, PatchError, PatchFile, ReleaseFiles, apply_chain, inspect,
    make_patch, pack, repack, unpack, verify_patch,
};

/// The entries of a tree, by path.
pub type TestTree = BTreeMap<PathBuf, TestEntry>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TestEntry {
    Directory,
    File { executable: bool, bytes: Vec<u8> },
    Link(PathBuf),
}

pub fn temporary() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

pub fn plain(bytes: impl Into<Vec<u8>>) -> TestEntry {
    TestEntry::File { executable: false, bytes: bytes.into() }
}

pub fn program(bytes: impl Into<Vec<u8>>) -> TestEntry {
    TestEntry::File { executable: true, bytes: bytes.into() }
}

pub fn path(bytes: &[u8]) -> PathBuf {
    PathBuf::from(std::ffi::OsStr::from_bytes(bytes))
}

/// Makes `nodes` below `root`, in their order.
pub fn make<'a>(root: &Path, nodes: impl IntoIterator<Item = (&'a PathBuf, &'a TestEntry)>) {
    for (path, node) in nodes {
        let path = root.join(path);
        fs::create_dir_all(path.parent().expect("below the root")).expect("parents");
        match node {
            TestEntry::Directory => fs::create_dir_all(&path).expect("a directory"),
            TestEntry::Link(target) => symlink(target, &path).expect("a link"),
            TestEntry::File { executable, bytes } => {
                fs::write(&path, bytes).expect("a file");
                let mode = if *executable { 0o755 } else { 0o644 };
                fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("its mode");
            }
        }
    }
}

/// Reads a tree, and checks that its modes are the normalised ones.
pub fn read(root: &Path) -> TestTree {
    let mut tree = TestTree::new();
    read_below(root, Path::new(""), &mut tree);
    tree
}

fn read_below(root: &Path, below: &Path, tree: &mut TestTree) {
    for entry in fs::read_dir(root.join(below)).expect("a directory") {
        let entry = entry.expect("an entry");
        let path = below.join(entry.file_name());
        let metadata = entry.metadata().expect("metadata");
        let mode = metadata.permissions().mode() & 0o7777;
        let node = if metadata.is_symlink() {
            TestEntry::Link(fs::read_link(entry.path()).expect("a target"))
        } else if metadata.is_dir() {
            assert_eq!(mode, 0o755, "{}", path.display());
            read_below(root, &path, tree);
            TestEntry::Directory
        } else {
            assert!(mode == 0o755 || mode == 0o644, "{} {mode:o}", path.display());
            TestEntry::File { executable: mode == 0o755, bytes: fs::read(entry.path()).expect("bytes") }
        };
        tree.insert(path, node);
    }
}

/// A tree with everything that real ones have and naive code trips over.
pub fn nasty_tree() -> TestTree {
    let long_name = "n".repeat(255);
    let deep = vec!["deeper"; 60].join("/");
    [
        (path(b"bin/run"), program(*b"#!/bin/sh\nexit 0\n")),
        (path(b"bin-data"), plain(*b"sorts between bin and bin/run")),
        (path(b"lib/libx.so.1"), program(vec![7; 300_000])),
        (path(b"lib/libx.so"), TestEntry::Link("libx.so.1".into())),
        (path(b"etc/absolute"), TestEntry::Link("/etc/hostname".into())),
        (path(b"etc/dangling"), TestEntry::Link("../../no/such/thing".into())),
        (path(b"etc/long target"), TestEntry::Link(vec!["x"; 900].join("/").into())),
        (path(b"empty file"), plain(*b"")),
        (path(b"empty dir"), TestEntry::Directory),
        (path(b"one block"), plain(vec![1; 512])),
        (path(b"@scope/it's \"odd\" \\ name"), plain(*b"odd")),
        (path(b"line\nend"), plain(*b"newline")),
        (path("\u{43f}\u{440}\u{438}\u{432}\u{435}\u{442}/\u{96ea}".as_bytes()), plain(*b"unicode")),
        (path(b"latin1-\xe9\xff"), plain(*b"not utf-8")),
        (path(b".hidden/.x"), plain(*b"hidden")),
        (path(long_name.as_bytes()), plain(*b"255 bytes")),
        (path(&[b'e'; 99]), plain(*b"99 bytes: fits")),
        (path(&[b'f'; 100]), plain(*b"100 bytes: does not, with its NUL")),
        (path(format!("{deep}/leaf").as_bytes()), plain(*b"over 255 bytes of path")),
    ]
    .into()
}

/// Adds the directories that paths imply, so that trees compare equal.
pub fn with_directories(mut tree: TestTree) -> TestTree {
    let parents: Vec<PathBuf> = tree
        .keys()
        .flat_map(|path| path.ancestors().skip(1))
        .filter(|parent| !parent.as_os_str().is_empty())
        .map(Path::to_path_buf)
        .collect();
    for parent in parents {
        tree.entry(parent).or_insert(TestEntry::Directory);
    }
    tree
}

/// The artifact of a tree.
pub fn packed(tree: &TestTree) -> (Vec<u8>, ArtifactInfo) {
    let source = temporary();
    make(source.path(), tree);
    pack_bytes(source.path(), 1).expect("packed")
}

pub fn pack_bytes(root: &Path, level: i32) -> Result<(Vec<u8>, ArtifactInfo), ArchiveError> {
    let mut bytes = Vec::new();
    let packed = pack(root, &mut bytes, &PackOptions { level, max_mtime: None }, &mut |_| ())?;
    Ok((bytes, packed))
}

/// An artifact on disk beside an empty staging directory.
#[derive(Debug)]
pub struct UnpackFixture {
    pub directory: TempDir,
}

impl UnpackFixture {
    pub fn new(artifact: &[u8]) -> Self {
        let directory = temporary();
        fs::write(directory.path().join("artifact"), artifact).expect("the artifact");
        fs::create_dir(directory.path().join("staging")).expect("staging");
        Self { directory }
    }

    pub fn artifact(&self) -> PathBuf {
        self.directory.path().join("artifact")
    }

    pub fn staging(&self) -> PathBuf {
        self.directory.path().join("staging")
    }

    pub fn inspect(&self, format: ArtifactFormat) -> Result<ArtifactInfo, ArchiveError> {
        inspect(&self.artifact(), format, &mut |_| ())
    }

    pub fn unpack(&self, format: ArtifactFormat, release: &Release) -> Result<(), ArchiveError> {
        let release = Release { format, ..release.clone() };
        unpack(&self.artifact(), &release, &self.staging(), false, &mut || true).map(drop)
    }

    /// Asserts that only the artifact and the staging directory exist.
    pub fn assert_contained(&self) {
        let mut names: Vec<_> = fs::read_dir(self.directory.path())
            .expect("a directory")
            .map(|entry| entry.expect("an entry").file_name())
            .collect();
        names.sort();
        assert_eq!(names, ["artifact", "staging"]);
    }
}

pub fn expected(packed: &ArtifactInfo) -> Release {
    let artifact = *packed.manifest.artifact();
    let length = packed.manifest.length();
    Release { artifact, length, content: packed.content, ..signed(ArtifactFormat::TarZst, b"") }
}

/// Signed metadata that declares the artifact truly, and allows any content.
pub fn anything(artifact: &[u8]) -> Release {
    let content = ReleaseContent { sha256: Digest::ZERO, length: u64::MAX, entries: u64::MAX, files_sha256: None };
    Release { content, ..signed(ArtifactFormat::TarZst, artifact) }
}

/// A release that an attacker with stolen keys might sign: the true artifact, and generous limits for its content.
pub fn signed(format: ArtifactFormat, artifact: &[u8]) -> Release {
    let file_name = "tool".parse().expect("a file name");
    let id = ReleaseId {
        product: "app".parse().expect("a product"),
        version: "1.0.0".parse().expect("a version"),
        platform: Platform::any(),
    };
    Release {
        path: id.path(&file_name),
        file_name,
        artifact: Digest::of(artifact),
        length: artifact.len() as u64,
        format,
        content: ReleaseContent { sha256: Digest::ZERO, length: 256 << 20, entries: 10_000, files_sha256: None },
        manifest: ManifestRef { sha256: Digest::ZERO, length: 1 },
        channels: std::collections::BTreeSet::new(),
        min_from: None,
        notes: ReleaseNotes::None,
        critical: false,
        irreversible_since: None,
        has_steps: false,
        attributes: BTreeMap::new(),
        id,
    }
}

/// The compared attributes of an entry: permissions, modification time and link count.
pub type EntryStat = (u32, i64, u64);

pub fn stats(root: &Path) -> BTreeMap<PathBuf, EntryStat> {
    let mut found = BTreeMap::new();
    let mut open = vec![root.to_owned()];
    while let Some(path) = open.pop() {
        let metadata = fs::symlink_metadata(&path).expect("there");
        if metadata.is_dir() {
            open.extend(fs::read_dir(&path).expect("readable").map(|entry| entry.expect("readable").path()));
        }
        let names = if metadata.is_file() { metadata.nlink() } else { 1 };
        let relative = path.strip_prefix(root).expect("below the root").to_owned();
        found.insert(relative, (metadata.mode() & 0o7777, metadata.mtime(), names));
    }
    found
}

/// A release with its stored artifact.
#[derive(Debug)]
pub struct Published {
    pub bench: UnpackFixture,
    pub release: Arc<Release>,
}

impl Published {
    pub fn new(artifact: &[u8], format: ArtifactFormat, version: &str) -> Self {
        let bench = UnpackFixture::new(artifact);
        let mut release =
            Release { content: bench.inspect(format).expect("sound").content, ..signed(format, artifact) };
        release.id.version = version.parse().expect("a version");
        Self { bench, release: Arc::new(release) }
    }

    pub fn index(&self) -> ArtifactIndex {
        ArtifactIndex::read(&self.bench.artifact(), &self.release, self.bench.directory.path()).expect("readable")
    }

    /// Makes the patch from `old`, and returns it with its file.
    pub fn patch_from(&self, old: &Self, level: Option<u8>) -> (PatchStep, PathBuf) {
        let mut old_index = old.index();
        let mut new_index = self.index();
        let made = make_patch(&mut old_index, &mut new_index, 0, &space()).expect("a patch");
        verify_patch(&old_index, &new_index, &made.bytes, &space()).expect("the same files");
        let file = self.bench.directory.path().join(format!("from {}", old.release.id.version));
        fs::write(&file, &made.bytes).expect("writable");
        let patch = Patch {
            product: old.release.id.product.clone(),
            from: old.release.artifact,
            to: self.release.artifact,
            sha256: Digest::of(&made.bytes),
            length: made.bytes.len() as u64,
            manifest: ManifestRef { sha256: Digest::ZERO, length: 1 },
            level,
            temporary_bytes: made.temporary_bytes,
        };
        (PatchStep { patch: Arc::new(patch), from: old.release.clone(), to: self.release.clone(), before: None }, file)
    }

    /// Applies a patch to the files of this release, and packs the result.
    pub fn rebuild(&self, (step, path): &(PatchStep, PathBuf)) -> Result<Vec<u8>, PatchError> {
        let temporary = self.bench.directory.path();
        let mut made = Vec::new();
        let old = ReleaseFiles::unpacked(&self.bench.artifact(), &self.release, temporary)?;
        let new = apply_chain(old, &[PatchFile { step, path: path.clone() }], temporary, &|| true)?;
        assert_eq!(*repack(&new, step.patch.level, &mut made)?.artifact(), Digest::of(&made));
        Ok(made)
    }
}

pub fn published(tree: &TestTree, version: &str) -> Published {
    Published::new(&artifact(tree, 1), ArtifactFormat::TarZst, version)
}

pub fn space() -> TemporarySpace<'static> {
    TemporarySpace::new(Cursor::new(Vec::new()), u64::MAX, &|| true)
}

/// Every kind of entry but names that are not UTF-8.
pub fn tree() -> TestTree {
    let mut tree = nasty_tree();
    tree.remove(&path(b"latin1-\xe9\xff"));
    tree
}

/// The artifact of a tree with a second name of a file and a setuid program.
pub fn artifact(tree: &TestTree, level: i32) -> Vec<u8> {
    let source = temporary();
    make(source.path(), tree);
    let run = source.path().join("bin/run");
    fs::hard_link(&run, source.path().join("bin/run-too")).expect("linked");
    fs::set_permissions(&run, fs::Permissions::from_mode(0o4755)).expect("our own");
    pack_bytes(source.path(), level).expect("packed").0
}

/// A gzip file in which one line depends on `version`.
pub fn layer(version: u32) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    for line in std::iter::once(version * 1_000_000).chain(0..20_000) {
        writeln!(encoder, "line {}", line.wrapping_mul(2_654_435_761)).expect("memory");
    }
    encoder.finish().expect("memory")
}

/// A layer with the block device `disk`.
pub fn disk() -> Vec<u8> {
    header(b'4', b"disk", 0, (8, 0))
}

pub fn header(kind: u8, name: &[u8], size: usize, (major, minor): (u32, u32)) -> Vec<u8> {
    let mut header = Header::new_ustar();
    header.as_old_mut().name[..name.len()].copy_from_slice(name);
    header.as_old_mut().linkflag = [kind];
    header.set_size(size as u64);
    header.set_device_major(major).expect("a ustar header");
    header.set_device_minor(minor).expect("a ustar header");
    header.set_cksum();
    header.as_bytes().to_vec()
}
