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

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use updraft_installer::InstallDir;
use updraft_protocol::digest::Digest;
use updraft_protocol::release::{ArtifactFormat, Release};

use super::*;
use crate::test_util::*;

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

/// Publishing and installing both refuse `artifact`, in the same words, and nothing got out.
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
