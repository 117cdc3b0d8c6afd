//! Tests of the archive module as a whole, and what they share.

mod arbitrary;
mod attributes;
mod bombs;
mod hostile;
mod packing;
mod patching;
mod planted;
mod round_trip;
mod unpacking;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Platform, ReleaseId};
use updraft_protocol::release::{ArtifactFormat, ManifestRef, Release, ReleaseNotes};

use super::*;
use crate::installer::InstallDir;

/// The entries of a tree, by path.
type TestTree = BTreeMap<PathBuf, TestEntry>;

#[derive(Debug, Clone, PartialEq, Eq)]
enum TestEntry {
    Directory,
    File { executable: bool, bytes: Vec<u8> },
    Link(PathBuf),
}

fn temporary() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

fn plain(bytes: impl Into<Vec<u8>>) -> TestEntry {
    TestEntry::File { executable: false, bytes: bytes.into() }
}

fn program(bytes: impl Into<Vec<u8>>) -> TestEntry {
    TestEntry::File { executable: true, bytes: bytes.into() }
}

fn path(bytes: &[u8]) -> PathBuf {
    PathBuf::from(std::ffi::OsStr::from_bytes(bytes))
}

/// Makes `nodes` below `root`, in their order.
fn make<'a>(root: &Path, nodes: impl IntoIterator<Item = (&'a PathBuf, &'a TestEntry)>) {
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
fn read(root: &Path) -> TestTree {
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
fn nasty_tree() -> TestTree {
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
fn with_directories(mut tree: TestTree) -> TestTree {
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
fn packed(tree: &TestTree) -> (Vec<u8>, ArtifactInfo) {
    let source = temporary();
    make(source.path(), tree);
    pack_bytes(source.path(), 1).expect("packed")
}

fn pack_bytes(root: &Path, level: i32) -> Result<(Vec<u8>, ArtifactInfo), ArchiveError> {
    let mut bytes = Vec::new();
    let packed = pack(root, &mut bytes, &PackOptions { level, max_mtime: None }, &mut |_| ())?;
    Ok((bytes, packed))
}

/// An artifact on disk beside an empty staging directory.
struct UnpackFixture {
    directory: TempDir,
}

impl UnpackFixture {
    fn new(artifact: &[u8]) -> Self {
        let directory = temporary();
        fs::write(directory.path().join("artifact"), artifact).expect("the artifact");
        fs::create_dir(directory.path().join("staging")).expect("staging");
        Self { directory }
    }

    fn artifact(&self) -> PathBuf {
        self.directory.path().join("artifact")
    }

    fn staging(&self) -> PathBuf {
        self.directory.path().join("staging")
    }

    fn inspect(&self, format: ArtifactFormat) -> Result<ArtifactInfo, ArchiveError> {
        inspect(&self.artifact(), format, &mut |_| ())
    }

    fn unpack(&self, format: ArtifactFormat, release: &Release) -> Result<(), ArchiveError> {
        let release = Release { format, ..release.clone() };
        unpack(&self.artifact(), &release, &self.staging(), false, &mut || true).map(drop)
    }

    /// Asserts that only the artifact and the staging directory exist.
    fn assert_contained(&self) {
        let mut names: Vec<_> = fs::read_dir(self.directory.path())
            .expect("a directory")
            .map(|entry| entry.expect("an entry").file_name())
            .collect();
        names.sort();
        assert_eq!(names, ["artifact", "staging"]);
    }
}

fn expected(packed: &ArtifactInfo) -> Release {
    let (artifact, length) = (*packed.manifest.artifact(), packed.manifest.length());
    Release { artifact, length, content: packed.content, ..signed(ArtifactFormat::TarZst, b"") }
}

/// Signed metadata that declares the artifact truly, and allows any content.
fn anything(artifact: &[u8]) -> Release {
    let content = ReleaseContent { sha256: Digest::ZERO, length: u64::MAX, entries: u64::MAX, files_sha256: None };
    Release { content, ..signed(ArtifactFormat::TarZst, artifact) }
}

/// A release that an attacker with stolen keys might sign: the true artifact, and generous limits for its content.
fn signed(format: ArtifactFormat, artifact: &[u8]) -> Release {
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

/// The installer's error for `release`. Asserts that staging and releases are left empty.
fn install_refusal(release: &Release, artifact: &Path) -> String {
    let scratch = temporary();
    let root = scratch.path().join("app");
    let staged = InstallDir::new(&root).stage("1", release, artifact, "1.0.0-0", &mut || true);
    let refused = staged.expect_err("refused by the installer").to_string();
    for directory in ["staging", "releases"] {
        let left: Vec<_> = fs::read_dir(root.join(directory)).expect("readable").collect();
        assert!(left.is_empty(), "{directory} holds {left:?}");
    }
    assert_eq!(fs::read_dir(scratch.path()).expect("readable").count(), 1, "something got out");
    refused
}

/// Publishing and installing both refuse `artifact`, in the same words; nothing got out, and the
/// installer left nothing behind.
fn refusal(format: ArtifactFormat, artifact: &[u8]) -> String {
    let fixture = UnpackFixture::new(artifact);
    let published = fixture.inspect(format).expect_err("refused at publish").to_string();
    let installed = fixture.unpack(format, &anything(artifact)).expect_err("refused at install").to_string();
    assert_eq!(published, installed, "publish and install disagree");
    fixture.assert_contained();
    assert_eq!(published, install_refusal(&signed(format, artifact), &fixture.artifact()));
    published
}

/// The refusal of a `tar.zst` with these entries after its root.
fn tar_refusal(build: impl for<'t> FnOnce(&'t mut RawTar) -> &'t mut RawTar) -> String {
    refusal(ArtifactFormat::TarZst, &compress(&raw(build)))
}

fn raw(build: impl for<'t> FnOnce(&'t mut RawTar) -> &'t mut RawTar) -> Vec<u8> {
    let mut tar = RawTar::default();
    tar.entry(b'5', b"./", 0o755, b"");
    [&build(&mut tar).0[..], &[0; 1024]].concat()
}

fn compress(stream: &[u8]) -> Vec<u8> {
    zstd::encode_all(stream, 1).expect("memory")
}

/// Writes tar streams as Updraft does, with entries that it would not write.
#[derive(Default)]
struct RawTar(Vec<u8>);

impl RawTar {
    fn header(&mut self, kind: u8, path: &[u8], mode: u32, size: u64, link: &[u8]) -> &mut Self {
        let mut header = ::tar::Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path);
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link);
        header.as_old_mut().linkflag = [kind];
        header.set_mode(mode);
        header.set_size(size);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_cksum();
        self.0.extend_from_slice(header.as_bytes());
        self
    }

    fn data(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self.0.resize(self.0.len().next_multiple_of(512), 0);
        self
    }

    fn entry(&mut self, kind: u8, path: &[u8], mode: u32, link: &[u8]) -> &mut Self {
        self.header(kind, path, mode, 0, link)
    }

    fn file(&mut self, path: &[u8], bytes: &[u8]) -> &mut Self {
        self.header(b'0', path, 0o644, bytes.len() as u64, b"").data(bytes)
    }

    fn extension(&mut self, kind: u8, name: &[u8], bytes: &[u8]) -> &mut Self {
        self.header(kind, name, 0o644, bytes.len() as u64, b"").data(bytes)
    }
}
