//! Patches between artifacts: what comes out is the new artifact, byte for byte.

use std::io::{Cursor, Write as _};
use std::sync::Arc;

use updraft_delta::DeltaError;
use updraft_delta::tree::TemporarySpace;
use updraft_protocol::patch::Patch;

use super::attributes::stats;
use super::*;
use crate::engine::install::release_dir;
use crate::engine::io::PatchStep;
use crate::installer::InstallError;
use crate::platform::file::FileStat;

/// A release with its stored artifact.
struct Published {
    bench: UnpackFixture,
    release: Arc<Release>,
}

impl Published {
    fn new(artifact: &[u8], format: ArtifactFormat, version: &str) -> Self {
        let bench = UnpackFixture::new(artifact);
        let mut release =
            Release { content: bench.inspect(format).expect("sound").content, ..signed(format, artifact) };
        release.id.version = version.parse().expect("a version");
        Self { bench, release: Arc::new(release) }
    }

    fn index(&self) -> ArtifactIndex {
        ArtifactIndex::read(&self.bench.artifact(), &self.release, self.bench.directory.path()).expect("readable")
    }

    /// Makes the patch from `old`, and returns it with its file.
    fn patch_from(&self, old: &Self, level: Option<u8>) -> (PatchStep, PathBuf) {
        let (mut old_index, mut new_index) = (old.index(), self.index());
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
    fn rebuild(&self, (step, path): &(PatchStep, PathBuf)) -> Result<Vec<u8>, PatchError> {
        let (temporary, mut made) = (self.bench.directory.path(), Vec::new());
        let old = ReleaseFiles::unpacked(&self.bench.artifact(), &self.release, temporary)?;
        let new = apply_chain(old, &[PatchFile { step, path: path.clone() }], temporary, &|| true)?;
        assert_eq!(*repack(&new, step.patch.level, &mut made)?.artifact(), Digest::of(&made));
        Ok(made)
    }
}

fn single_file(bytes: &[u8]) -> Published {
    Published::new(bytes, ArtifactFormat::File, "1.0.0")
}

fn published(tree: &TestTree, version: &str) -> Published {
    Published::new(&artifact(tree, 1), ArtifactFormat::TarZst, version)
}

fn space() -> TemporarySpace<'static> {
    TemporarySpace::new(Cursor::new(Vec::new()), u64::MAX, &|| true)
}

/// Makes a patch and applies it. Returns its size.
fn patched(old: &Published, new: &[u8], format: ArtifactFormat, level: Option<u8>) -> u64 {
    let published = Published::new(new, format, "2.0.0");
    let patch = published.patch_from(old, level);
    assert!(old.rebuild(&patch).expect("applied") == new, "another artifact");
    patch.0.patch.length
}

/// Every kind of entry but names that are not UTF-8.
fn tree() -> TestTree {
    let mut tree = nasty_tree();
    tree.remove(&path(b"latin1-\xe9\xff"));
    tree
}

/// The artifact of a tree with a second name of a file and a setuid program.
fn artifact(tree: &TestTree, level: i32) -> Vec<u8> {
    let source = temporary();
    make(source.path(), tree);
    let run = source.path().join("bin/run");
    fs::hard_link(&run, source.path().join("bin/run-too")).expect("linked");
    fs::set_permissions(&run, fs::Permissions::from_mode(0o4755)).expect("our own");
    pack_bytes(source.path(), level).expect("packed").0
}

#[test]
fn a_tree_is_made_from_an_older_one() {
    let old = artifact(&tree(), 3);
    let mut next = tree();
    next.insert(path(b"bin/run"), program(*b"#!/bin/sh\nexit 1\n"));
    next.insert(path(b"etc/absolute"), plain(*b"it was a link"));
    next.insert(path(b"empty file"), plain(*b"not any more"));
    next.remove(&path(b"one block"));
    next.insert(path(b"new/empty"), plain(*b""));
    next.insert(path(b"new/link"), TestEntry::Link("empty".into()));
    for level in [1, 9] {
        let new = artifact(&next, level);
        patched(
            &Published::new(&old, ArtifactFormat::TarZst, "1.0.0"),
            &new,
            ArtifactFormat::TarZst,
            Some(level.try_into().expect("small")),
        );
    }
}

#[test]
fn a_single_file_is_made_from_an_older_one() {
    let old: Vec<u8> = (0..100_000_u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes()).collect();
    let mut new = old.clone();
    new.splice(5_000..5_100, *b"other bytes");
    let size = patched(&single_file(&old), &new, ArtifactFormat::File, None);
    assert!(size < 1_000, "{size} bytes");
}

/// A gzip file in which one line depends on `version`.
fn layer(version: u32) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    for line in std::iter::once(version * 1_000_000).chain(0..20_000) {
        writeln!(encoder, "line {}", line.wrapping_mul(2_654_435_761)).expect("memory");
    }
    encoder.finish().expect("memory")
}

#[test]
fn a_patch_sees_through_compressed_files_unless_a_plain_one_will_do() {
    let [old, new] = [0, 1].map(|version| single_file(&layer(version)));
    let size = patched(&old, &layer(1), ArtifactFormat::File, None);
    assert!(size < 1_000, "{size} bytes");
    let plain = make_patch(&mut old.index(), &mut new.index(), u64::MAX, &space()).expect("a patch");
    assert!(plain.temporary_bytes.is_none() && plain.bytes.len() > 10_000);
    let without_space = make_patch(&mut old.index(), &mut new.index(), 0, &TemporarySpace::none()).expect("a patch");
    assert!(without_space.bytes == plain.bytes && without_space.recompression_error.is_some());
}

#[test]
fn features_that_entries_cannot_describe_prevent_a_patch() {
    let odd = TestTree::from([(path(b"latin1-\xe9\xff"), plain(*b"not utf-8"))]);
    let source = temporary();
    make(source.path(), &odd);
    let artifact = pack_bytes(source.path(), 1).expect("packed").0;
    let odd = Published::new(&artifact, ArtifactFormat::TarZst, "1.0.0");
    assert!(matches!(make_patch(&mut odd.index(), &mut odd.index(), 0, &space()), Err(PatchError::Unsupported(_))));
}

#[test]
fn a_patch_that_makes_too_much_is_stopped() {
    let old = single_file(b"old");
    let new = single_file(&vec![7; 100_000]);
    let mut patch = new.patch_from(&old, None);
    Arc::make_mut(&mut patch.0.to).content.length = 99_999;
    assert!(matches!(old.rebuild(&patch), Err(PatchError::Delta(DeltaError::Write(_)))));
}

#[test]
fn only_the_files_that_differ_are_extracted_for_a_patch() {
    let mut next = tree();
    next.insert(path(b"bin/run"), program(*b"#!/bin/sh\nexit 1\n"));
    let (old, new) = (published(&tree(), "1.0.0"), published(&next, "1.1.0"));
    let (mut old_index, mut new_index) = (old.index(), new.index());
    let made = make_patch(&mut old_index, &mut new_index, 0, &space()).expect("a patch");
    for (index, published) in [(&old_index, &old), (&new_index, &new)] {
        let entries = 0..usize::try_from(published.release.content.entries).expect("few");
        assert_eq!(entries.filter(|entry| index.is_extracted(*entry)).count(), 1);
    }
    let to_another = verify_patch(&old_index, &old.index(), &made.bytes, &space());
    assert!(matches!(to_another, Err(PatchError::Delta(DeltaError::HashMismatch))));
}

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
    let (patched, name) = (update.tree(&update.step.to), release_dir(&update.step.to));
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
    let (old, new) = (&update.step.from, &update.step.to);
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
fn an_artifact_with_another_file_list_than_was_signed_is_refused() {
    let Published { bench, mut release } = published(&tree(), "1.0.0");
    Arc::make_mut(&mut release).content.files_sha256 = Some(Digest::ZERO);
    let unpacked = unpack(&bench.artifact(), &release, temporary().path(), false, &mut || true);
    assert!(matches!(unpacked, Err(ArchiveError::Mismatch { .. })), "{unpacked:?}");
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
