//! Patches that are applied to an installed tree.

use std::fs;
use std::io::{self};
use std::path::PathBuf;
use std::sync::Arc;

use updraft_archive::test_util::*;
use updraft_archive::{PatchFile, repack};
use updraft_engine::install::release_dir;
use updraft_engine::io::PatchStep;
use updraft_platform::file::FileStat;
use updraft_protocol::digest::Digest;
use updraft_protocol::release::{Release, ReleaseContent};

use crate::{InstallDir, InstallError};

const LIBRARY: &str = "lib/libx.so.1";

/// A directory in which a release of [`tree`] is installed, and a patch to the next one.
struct PatchFixture {
    old: Published,
    new: Published,
    directory: InstallDir,
    step: PatchStep,
    patch: PathBuf,
}

impl PatchFixture {
    fn new() -> Self {
        let mut next = tree();
        next.insert(path(b"layer.gz"), plain(layer(0)));
        next.insert(path(b"sparse"), plain(vec![0; 4 << 20]));
        let old = published(&next, "1.0.0");
        next.insert(path(b"layer.gz"), plain(layer(1)));
        next.insert(path(b"bin/run"), program(*b"#!/bin/sh\nexit 1\n"));
        next.insert(path(b"moved"), program(vec![7; 300_000]));
        next.remove(&path(b"one block"));
        let new = published(&next, "1.1.0");
        let (step, patch) = new.patch_from(&old, Some(1));
        let directory = InstallDir::new(&old.bench.directory.path().join("app"));
        stage(&directory, &old);
        directory.switch(&release_dir(&old.release)).expect("staged");
        Self { old, new, directory, step, patch }
    }

    fn tree(&self, release: &Release) -> PathBuf {
        self.old.bench.directory.path().join("app/releases").join(release_dir(release))
    }

    fn apply(&self) -> Result<(), InstallError> {
        let patch = PatchFile { step: &self.step, path: self.patch.clone() };
        let staged = self.directory.stage_patched("2", &[], &patch, &|| true);
        assert_eq!(self.directory.leftovers().expect("readable"), [""; 0]);
        staged.map(drop)
    }

    /// Whether the listing of `release` has the present size and times of its files, so that nothing is read again.
    fn has_fresh_listing(&self, release: &Release) -> bool {
        let listing = self.old.bench.directory.path().join(format!("app/listings/{}.json", release_dir(release)));
        let before = fs::read(&listing).expect("there");
        assert_eq!(self.directory.inspect(&release_dir(release), false).damage, None);
        fs::read(&listing).expect("there") == before
    }
}

fn stage(directory: &InstallDir, published: &Published) {
    let Published { bench, release } = published;
    directory.stage("1", release, &bench.artifact(), &release_dir(release), &mut || true).expect("staged");
}

#[test]
fn an_installed_tree_and_a_patch_make_the_tree_that_the_artifact_has() {
    let update = PatchFixture::new();
    update.apply().expect("patched");
    let other = temporary();
    let whole = InstallDir::new(other.path());
    stage(&whole, &update.new);
    let patched = update.tree(&update.step.to);
    let name = release_dir(&update.step.to);
    let unpacked = other.path().join("releases").join(&name);
    assert_eq!(read(&patched), read(&unpacked));
    assert_eq!(stats(&patched), stats(&unpacked));
    let found = update.directory.inspect(&name, true);
    assert!(found.damage.is_none() && found.foreign.is_none(), "the listing is right: {found:?}");
    let sparse = fs::metadata(patched.join("sparse")).expect("there");
    assert!(std::os::unix::fs::MetadataExt::blocks(&sparse) * 512 < sparse.len() / 4, "a copy keeps its holes");
    // The new release is as good a start as the old one.
    update.directory.switch(&name).expect("staged");
    fs::write(patched.join("moved"), "by the program").expect("ours");
    assert_eq!(fs::read(update.tree(&update.step.from).join(LIBRARY)).expect("there"), vec![7; 300_000]);
}

#[test]
fn an_installed_tree_is_packed_again_to_the_same_artifact() {
    let update = PatchFixture::new();
    update.apply().expect("patched");
    let name = release_dir(&update.step.to);
    let pack = || repack(&update.directory.files(&name).expect("listed"), Some(1), &mut io::sink());
    assert_eq!(*pack().expect("packed").artifact(), update.step.to.artifact);
    fs::write(update.tree(&update.step.to).join("moved"), "by the program").expect("ours");
    pack().expect_err("a changed file");
}

#[test]
fn a_chain_of_patches_makes_only_the_last_tree() {
    let update = PatchFixture::new();
    let mut last = tree();
    // From the installed tree, from the release between, and changed twice.
    last.insert(path(b"sparse"), plain(vec![0; 4 << 20]));
    last.insert(path(b"bin/run"), program(*b"#!/bin/sh\nexit 1\n"));
    last.insert(path(b"layer.gz"), plain(layer(2)));
    let last = published(&last, "1.2.0");
    let (step, patch) = last.patch_from(&update.new, Some(1));
    let before = [PatchFile { step: &update.step, path: update.patch.clone() }];
    update.directory.stage_patched("2", &before, &PatchFile { step: &step, path: patch }, &|| true).expect("patched");
    assert_eq!(fs::read(update.tree(&last.release).join("layer.gz")).expect("there"), layer(2));
    assert!(!update.tree(&update.step.to).exists());
}

#[test]
fn what_a_program_changed_is_not_taken_for_the_release() {
    for read_only in [false, true] {
        let mut update = PatchFixture::new();
        update.directory = update.directory.with_read_only(read_only);
        let library = update.tree(&update.step.from).join(LIBRARY);
        let modified = fs::metadata(&library).and_then(|file| file.modified()).expect("there");
        fs::write(&library, vec![8; 300_000]).expect("ours");
        fs::File::open(&library).and_then(|file| file.set_modified(modified)).expect("ours");
        assert!(matches!(update.apply(), Err(InstallError::Patch { .. })));
        // A file with its original content is accepted, although its times have changed.
        fs::write(&library, vec![7; 300_000]).expect("ours");
        update.apply().expect("patched");
    }
}

#[test]
fn a_read_only_tree_shares_unchanged_files_and_never_reads_them_again() {
    let mut update = PatchFixture::new();
    update.directory = update.directory.with_read_only(true);
    update.apply().expect("patched");
    let old = &update.step.from;
    let new = &update.step.to;
    let id = |release: &Release, file: &str| FileStat::at(&update.tree(release).join(file)).expect("there").id;
    assert_eq!(id(old, "sparse"), id(new, "sparse"));
    assert_ne!(id(old, "layer.gz"), id(new, "layer.gz"));
    assert!(update.has_fresh_listing(old), "after the link");
    update.directory.switch(&release_dir(new)).expect("staged");
    update.directory.collect_garbage(&[], 1).expect("removed");
    assert!(!update.tree(old).exists() && update.has_fresh_listing(new), "after the removal");
    assert_eq!(update.directory.inspect(&release_dir(new), true).changed, None);
}

#[test]
fn a_patch_that_makes_other_files_than_were_signed_is_refused() {
    let cases: [fn(&mut ReleaseContent); 4] = [
        |signed| signed.files_sha256 = Some(Digest::ZERO),
        |signed| (signed.sha256, signed.files_sha256) = (Digest::ZERO, None),
        |signed| signed.length = 300_000,
        |signed| signed.entries = 5,
    ];
    let mut update = PatchFixture::new();
    for sign in cases {
        update.step.to = update.new.release.clone();
        sign(&mut Arc::make_mut(&mut update.step.to).content);
        assert!(matches!(update.apply(), Err(InstallError::Patch { .. })));
        assert!(!update.tree(&update.step.to).exists());
    }
    update.step.to = update.new.release.clone();
    Arc::make_mut(&mut update.step.to).content.files_sha256 = None;
    update.apply().expect("a release of 0.1.0 is verified as a whole");
}

#[test]
fn a_patch_gets_no_more_temporary_space_than_was_signed_and_is_free() {
    let mut update = PatchFixture::new();
    let needed = update.step.patch.temporary_bytes.expect("it sees through the layer");
    for signed in [None, Some(needed - 1), Some(u64::MAX)] {
        Arc::make_mut(&mut update.step.patch).temporary_bytes = signed;
        assert_eq!(update.apply().expect_err("refused").missing_bytes(), None, "the artifact is fetched instead");
    }
}

#[test]
fn a_patch_to_another_release_changes_nothing() {
    let mut update = PatchFixture::new();
    let from = Release { artifact: Digest::of(b"another"), ..Release::clone(&update.step.from) };
    update.step.from = Arc::new(from);
    update.apply().expect_err("it is not installed");
}

#[test]
fn a_patch_applies_to_the_installed_files_under_any_version() {
    let mut update = PatchFixture::new();
    Arc::make_mut(&mut update.step.from).id.version = "1.0.0-rc.1".parse().expect("a version");
    update.apply().expect("the installed release has that artifact");
}
