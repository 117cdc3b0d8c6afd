//! Patches between artifacts: what comes out is the new artifact, byte for byte.

use std::io::{Cursor, Write as _};
use std::sync::Arc;

use updraft_delta::tree::TemporarySpace;
use updraft_protocol::patch::Patch;

use super::attributes::stats;
use super::*;
use crate::engine::install::release_dir;
use crate::engine::io::PatchStep;

fn contents(artifact: &[u8], format: ArtifactFormat) -> ArtifactFiles {
    let bench = UnpackFixture::new(artifact);
    let content = tempfile::tempfile().expect("a file");
    ArtifactFiles::read(&bench.artifact(), format, &anything(artifact).content, content).expect("readable")
}

fn space() -> TemporarySpace<'static> {
    TemporarySpace::new(Cursor::new(Vec::new()), u64::MAX, &|| true)
}

/// Makes a patch and applies it. Returns its size.
fn patched(old: &ArtifactFiles, new: &[u8], format: ArtifactFormat, level: Option<u8>) -> usize {
    let patch = make_patch(old, &contents(new, format), 0, &space()).expect("a patch").bytes;
    let mut made = Vec::new();
    let manifest = apply_patch(old, Cursor::new(&patch), level, 1 << 30, &space(), &mut made).expect("applied");
    assert!(made == new, "another artifact");
    assert_eq!(*manifest.artifact(), Digest::of(new));
    patch.len()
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
            &contents(&old, ArtifactFormat::TarZst),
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
    let size = patched(&contents(&old, ArtifactFormat::File), &new, ArtifactFormat::File, None);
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
    let [old, new] = [0, 1].map(|version| contents(&layer(version), ArtifactFormat::File));
    let size = patched(&old, &layer(1), ArtifactFormat::File, None);
    assert!(size < 1_000, "{size} bytes");
    let plain = make_patch(&old, &new, u64::MAX, &space()).expect("a patch");
    assert!(plain.temporary_bytes.is_none() && plain.bytes.len() > 10_000);
    let without_space = make_patch(&old, &new, 0, &TemporarySpace::none()).expect("a patch");
    assert!(without_space.bytes == plain.bytes && without_space.recompression_error.is_some());
}

#[test]
fn features_that_entries_cannot_describe_prevent_a_patch() {
    let odd = TestTree::from([(path(b"latin1-\xe9\xff"), plain(*b"not utf-8"))]);
    let source = temporary();
    make(source.path(), &odd);
    let artifact = pack_bytes(source.path(), 1).expect("packed").0;
    let odd = contents(&artifact, ArtifactFormat::TarZst);
    let error = make_patch(&odd, &odd, 0, &space()).expect_err("no patch").to_string();
    assert_eq!(error, "it has names that are not UTF-8, which patches cannot describe");
}

#[test]
fn a_patch_that_makes_too_much_is_stopped() {
    let old = contents(b"old", ArtifactFormat::File);
    let patch =
        make_patch(&old, &contents(&vec![7; 100_000], ArtifactFormat::File), 0, &space()).expect("a patch").bytes;
    let mut made = Vec::new();
    assert!(apply_patch(&old, Cursor::new(&patch), None, 99_999, &space(), &mut made).is_err());
    assert!(made.is_empty());
}

/// A directory in which a release of [`tree`] is installed, and a patch to the next one.
struct PatchFixture {
    bench: UnpackFixture,
    directory: InstallDir,
    step: PatchStep,
    new: Vec<u8>,
}

impl PatchFixture {
    fn new() -> Self {
        let mut next = tree();
        next.insert(path(b"layer.gz"), plain(layer(0)));
        let old = artifact(&next, 1);
        next.insert(path(b"layer.gz"), plain(layer(1)));
        next.insert(path(b"bin/run"), program(*b"#!/bin/sh\nexit 1\n"));
        next.insert(path(b"moved"), program(vec![7; 300_000]));
        next.remove(&path(b"one block"));
        let new = artifact(&next, 1);
        let release = |bytes: &[u8], version: &str| {
            let content = UnpackFixture::new(bytes).inspect(ArtifactFormat::TarZst).expect("sound").content;
            let mut release = Release { content, ..signed(ArtifactFormat::TarZst, bytes) };
            release.id.version = version.parse().expect("a version");
            Arc::new(release)
        };
        let (from, to) = (release(&old, "1.0.0"), release(&new, "1.1.0"));
        let [old_files, new_files] = [&old, &new].map(|artifact| contents(artifact, ArtifactFormat::TarZst));
        let MadePatch { bytes: patch, temporary_bytes, .. } =
            make_patch(&old_files, &new_files, 0, &space()).expect("a patch");
        let description = Patch {
            product: from.id.product.clone(),
            from: from.artifact,
            to: to.artifact,
            sha256: Digest::of(&patch),
            length: patch.len().try_into().expect("small"),
            manifest: ManifestRef { sha256: Digest::ZERO, length: 1 },
            level: Some(1),
            temporary_bytes,
        };
        let bench = UnpackFixture::new(&patch);
        let directory = InstallDir::new(&bench.directory.path().join("app"));
        stage(&directory, &from, &old);
        directory.switch(&release_dir(&from)).expect("staged");
        Self { bench, directory, step: PatchStep { patch: Arc::new(description), from, to, before: None }, new }
    }

    fn tree(&self, release: &Release) -> PathBuf {
        self.bench.directory.path().join("app/releases").join(release_dir(release))
    }

    fn apply(&self) -> Result<(), String> {
        let (patch, name) = (self.bench.artifact(), release_dir(&self.step.to));
        let staged = self.directory.stage_patched("2", &self.step, &patch, &name, &mut || true);
        staged.map(drop).map_err(|error| error.to_string())
    }
}

fn stage(directory: &InstallDir, release: &Release, artifact: &[u8]) {
    let bench = UnpackFixture::new(artifact);
    directory.stage("1", release, &bench.artifact(), &release_dir(release), &mut || true).expect("staged");
}

#[test]
fn an_installed_tree_and_a_patch_make_the_tree_that_the_artifact_has() {
    let update = PatchFixture::new();
    update.apply().expect("patched");
    let other = temporary();
    let whole = InstallDir::new(other.path());
    stage(&whole, &update.step.to, &update.new);
    let (patched, name) = (update.tree(&update.step.to), release_dir(&update.step.to));
    let unpacked = other.path().join("releases").join(&name);
    assert_eq!(read(&patched), read(&unpacked));
    assert_eq!(stats(&patched), stats(&unpacked));
    let found = update.directory.inspect(&name, true);
    assert!(found.damage.is_none() && found.foreign.is_none(), "the listing is right: {found:?}");
    // The new release is as good a start as the old one.
    update.directory.switch(&name).expect("staged");
    fs::write(patched.join("moved"), "by the program").expect("ours");
    assert_eq!(fs::read(update.tree(&update.step.from).join("lib/libx.so.1")).expect("there"), vec![7; 300_000]);
}

#[test]
fn an_installed_tree_is_packed_again_to_the_same_artifact() {
    let update = PatchFixture::new();
    update.apply().expect("patched");
    let name = release_dir(&update.step.to);
    let mut made = Vec::new();
    let manifest = update.directory.pack(&name, 1, &mut made).expect("packed");
    assert!(made == update.new, "another artifact");
    assert_eq!(*manifest.artifact(), update.step.to.artifact);
    fs::write(update.tree(&update.step.to).join("moved"), "by the program").expect("ours");
    let error = update.directory.pack(&name, 1, &mut io::sink()).expect_err("a changed file").to_string();
    assert!(error.contains("moved is not as the release brought it"), "{error}");
}

#[test]
fn what_a_program_changed_is_not_taken_for_the_release() {
    let update = PatchFixture::new();
    let library = update.tree(&update.step.from).join("lib/libx.so.1");
    fs::write(&library, vec![8; 300_000]).expect("ours");
    let error = update.apply().expect_err("a changed file");
    assert!(error.contains("lib/libx.so.1 is not as the release brought it"), "{error}");
    assert_eq!(fs::read_dir(update.bench.directory.path().join("app/staging")).expect("there").count(), 0);
    // The same bytes again, at another time.
    fs::write(&library, vec![7; 300_000]).expect("ours");
    update.apply().expect("patched");
}

#[test]
fn a_patch_that_makes_other_files_than_were_signed_is_refused() {
    type Sign = fn(&mut ReleaseContent);
    let cases: [(Sign, &str); 3] = [
        (|signed| signed.sha256 = Digest::ZERO, "the content's sha256 is"),
        (|signed| signed.length = 300_000, "the patch makes more than was signed"),
        (|signed| signed.entries = 5, "the patch makes more than was signed"),
    ];
    for (sign, refusal) in cases {
        let mut update = PatchFixture::new();
        sign(&mut Arc::make_mut(&mut update.step.to).content);
        let error = update.apply().expect_err("refused");
        assert!(error.contains(refusal), "{error}");
        assert!(!update.tree(&update.step.to).exists());
    }
}

#[test]
fn a_patch_gets_no_more_temporary_space_than_was_signed_and_is_free() {
    let mut update = PatchFixture::new();
    let needed = update.step.patch.temporary_bytes.expect("it sees through the layer");
    for signed in [None, Some(needed - 1), Some(u64::MAX)] {
        Arc::make_mut(&mut update.step.patch).temporary_bytes = signed;
        let (patch, name) = (update.bench.artifact(), release_dir(&update.step.to));
        let error =
            update.directory.stage_patched("2", &update.step, &patch, &name, &mut || true).expect_err("refused");
        assert_eq!(error.missing_bytes(), None, "the artifact is fetched instead");
        assert_eq!(fs::read_dir(update.bench.directory.path().join("app/staging")).expect("there").count(), 0);
    }
}

#[test]
fn a_patch_to_another_release_changes_nothing() {
    let mut update = PatchFixture::new();
    let from = Release { artifact: Digest::of(b"another"), ..Release::clone(&update.step.from) };
    update.step.from = Arc::new(from);
    update.apply().expect_err("it is not installed");
}
