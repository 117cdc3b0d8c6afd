//! Packing: one tree, one artifact; and what is never packed.

use std::os::unix::net::UnixListener;

use updraft_platform::access::{as_owner, is_root};
use updraft_platform::test_util::other_users_directory;

use super::*;
use crate::inspect_packed;
use crate::pack::pack_with;

/// Bytes that compress a little, the same each time.
fn noise(length: usize) -> Vec<u8> {
    let mut state = 0x2545_F491_4F6C_DD1D_u64;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&(state & 0x0F0F_FF0F_0F0F_FF0F).to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

fn refused(root: &Path) -> String {
    pack_bytes(root, 1).expect_err("refused").to_string()
}

#[test]
fn the_digests_of_packing_are_those_of_an_inspection_and_fit_only_their_artifact() {
    let tree = temporary();
    fs::write(tree.path().join("file"), noise(10_000)).expect("a file");
    let mut bytes = Vec::new();
    let packed = pack_with(tree.path(), &mut bytes, PackOptions::default(), 1, &mut |_| ()).expect("packed").content;
    let artifact = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&artifact, bytes).expect("writable");
    let inspect = |packed| inspect_packed(artifact.path(), ArtifactFormat::TarZst, packed, &mut |_| ());
    for given in [None, Some(packed)] {
        assert_eq!(inspect(given).expect("valid").content, packed);
    }
    for other in [ReleaseContent { length: 1, ..packed }, ReleaseContent { entries: 1, ..packed }] {
        assert!(matches!(inspect(Some(other)), Err(ArchiveError::Mismatch { .. })));
    }
}

#[test]
fn the_number_of_workers_does_not_change_the_artifact() {
    let tree = temporary();
    fs::write(tree.path().join("large"), noise(20_000_000)).expect("a file");
    let pack = |workers| {
        let mut bytes = Vec::new();
        pack_with(tree.path(), &mut bytes, PackOptions { level: 1, max_mtime: None }, workers, &mut |_| ())
            .expect("packed");
        Digest::of(&bytes)
    };
    let one = pack(1);
    assert_eq!(one, pack(2));
    assert_eq!(one, pack(4));
}

#[test]
fn the_tar_stream_of_a_known_tree_never_changes() {
    let source = temporary();
    make(source.path(), &nasty_tree());
    let options = PackOptions { level: 1, max_mtime: Some(1_500_000_000) };
    let packed = pack(source.path(), &mut io::sink(), &options, &mut |_| ()).expect("packed");
    assert_eq!(packed.content.sha256.to_string(), "4ecb0137ca510c4b6e12d7dc8cd4f25dfeac80582a307a9b36506598ba26c05b");
}

#[test]
fn a_directory_comes_before_what_is_in_it() {
    let (bytes, _) = packed(&nasty_tree());
    let content = zstd::decode_all(&bytes[..]).expect("zstd");
    let mut archive = ::tar::Archive::new(&content[..]);
    let entries = archive.entries().expect("entries").map(|entry| entry.expect("an entry").path_bytes().to_vec());
    let names: Vec<_> = entries.filter(|name| name.starts_with(b"bin")).collect();
    assert_eq!(names, [&b"bin/"[..], b"bin/run", b"bin-data"]);
}

#[test]
fn the_manifest_and_the_content_describe_the_bytes_written() {
    let (bytes, packed) = packed(&nasty_tree());
    let content = zstd::decode_all(&bytes[..]).expect("zstd");
    assert_eq!(*packed.manifest.artifact(), Digest::of(&bytes));
    assert_eq!(packed.manifest.length(), u64::try_from(bytes.len()).expect("fits"));
    assert_eq!(packed.content.sha256, Digest::of(&content));
    assert_eq!(packed.content.length, u64::try_from(content.len()).expect("fits"));
    assert_eq!(packed.content.entries, u64::try_from(with_directories(nasty_tree()).len() + 1).expect("fits"));
}

#[test]
fn an_empty_directory_is_refused() {
    assert!(refused(temporary().path()).ends_with("is empty; there is nothing to publish"));
}

#[test]
fn a_directory_that_does_not_exist_is_named() {
    let missing = temporary().path().join("missing");
    assert!(refused(&missing).contains("missing"));
}

#[test]
fn a_level_out_of_range_is_refused() {
    for level in [i32::MIN, 0, 20, 22] {
        assert!(matches!(pack_bytes(temporary().path(), level), Err(ArchiveError::InvalidLevel(_))), "{level}");
    }
}

#[test]
fn sockets_and_fifos_are_left_out() {
    let tree = temporary();
    let _socket = UnixListener::bind(tree.path().join("control")).expect("a socket");
    let directory = fs::File::open(tree.path()).expect("a directory");
    let mode = rustix::fs::Mode::from_raw_mode(0o644);
    rustix::fs::mknodat(&directory, "pipe", rustix::fs::FileType::Fifo, mode, 0).expect("a fifo");
    assert!(refused(tree.path()).ends_with("is empty; there is nothing to publish"));
    fs::write(tree.path().join("run"), b"x").expect("a file");
    let (_, packed) = pack_bytes(tree.path(), 1).expect("packed");
    assert_eq!(packed.content.entries, 2, "the root and the file");
    assert!(packed.lints.warnings()[0].ends_with("`control`, `pipe`"), "{:?}", packed.lints);
}

#[test]
fn the_keys_of_a_node_are_never_published() {
    let tree = temporary();
    let seed = tree.path().join("srv/seed");
    for name in ["artifacts", "metadata", "keys"] {
        fs::create_dir_all(seed.join(name)).expect("a directory");
    }
    fs::write(seed.join("state.db"), b"x").expect("a file");
    assert!(pack_bytes(tree.path(), 1).is_ok(), "other programs have such names, too");
    fs::write(seed.join("lock"), b"1").expect("a file");
    assert!(refused(tree.path()).starts_with("entry `srv/seed` is the data directory of an Updraft node"));
    assert!(refused(&seed).starts_with("entry `.` is"));
}

#[test]
fn a_tree_that_is_too_deep_is_refused() {
    let tree = temporary();
    let deep: PathBuf = vec!["d"; 130].iter().collect();
    fs::create_dir_all(tree.path().join(deep)).expect("directories");
    assert!(refused(tree.path()).ends_with("is over 128 directories deep"));
}

#[test]
fn a_link_to_a_directory_is_packed_as_a_link() {
    let outside = temporary();
    fs::write(outside.path().join("secret"), b"x").expect("a file");
    let tree = temporary();
    symlink(outside.path(), tree.path().join("link")).expect("a link");
    let (_, packed) = pack_bytes(tree.path(), 1).expect("packed");
    assert_eq!(packed.content.entries, 2, "the root and the link");
}

#[test]
fn a_file_that_cannot_be_read_is_named() {
    // Root reads everything, so it packs as another user.
    let tree = if is_root() { other_users_directory() } else { temporary() };
    let error = as_owner(tree.path(), || {
        make(tree.path(), &TestTree::from([(path(b"etc/key"), plain(*b"x"))]));
        fs::set_permissions(tree.path().join("etc/key"), fs::Permissions::from_mode(0o000)).expect("a mode");
        refused(tree.path())
    });
    assert!(error.contains("etc/key"), "{error}");
}

/// Packs a tree of two large files, and meddles once the first is being read.
fn meddled(meddle: impl Fn(&Path)) -> ArchiveError {
    let tree = temporary();
    make(tree.path(), &TestTree::from([(path(b"d/1"), plain(noise(3 << 20))), (path(b"d/2"), plain(noise(3 << 20)))]));
    let mut meddle = Some(meddle);
    let mut progress = |_: &ArchiveProgress| {
        if let Some(meddle) = meddle.take() {
            meddle(tree.path());
        }
    };
    pack(tree.path(), &mut io::sink(), &PackOptions { level: 1, max_mtime: None }, &mut progress).expect_err("noticed")
}

fn changed_path(error: &ArchiveError) -> &str {
    match error {
        ArchiveError::Changed(path) => path.file_name().and_then(|name| name.to_str()).expect("a name"),
        other => panic!("{other}"),
    }
}

#[test]
fn a_file_that_grows_while_it_is_read_is_noticed() {
    let error = meddled(|tree| fs::write(tree.join("d/1"), noise(4 << 20)).expect("written"));
    assert_eq!(changed_path(&error), "1");
}

#[test]
fn a_file_that_shrinks_while_it_is_read_is_noticed() {
    let error = meddled(|tree| fs::write(tree.join("d/1"), b"short").expect("written"));
    assert_eq!(changed_path(&error), "1");
}

#[test]
fn a_file_that_vanishes_before_it_is_read_is_noticed() {
    let error = meddled(|tree| fs::remove_file(tree.join("d/2")).expect("removed"));
    assert_eq!(changed_path(&error), "2");
}

#[test]
fn a_file_that_turns_into_a_link_is_noticed() {
    let error = meddled(|tree| {
        fs::remove_file(tree.join("d/2")).expect("removed");
        symlink("/etc/hostname", tree.join("d/2")).expect("a link");
    });
    assert_eq!(changed_path(&error), "2");
}

#[test]
fn a_file_that_appears_after_the_listing_is_noticed() {
    let error = meddled(|tree| fs::write(tree.join("d/new"), b"x").expect("written"));
    assert_eq!(changed_path(&error), "d");
}

#[test]
fn progress_ends_with_everything_done() {
    let tree = temporary();
    make(tree.path(), &nasty_tree());
    let mut last = ArchiveProgress::default();
    pack(tree.path(), &mut io::sink(), &PackOptions::default(), &mut |now| last = *now).expect("packed");
    assert_eq!(last.bytes_done, last.bytes_total);
    assert!(last.bytes_total > 300_000);
}

#[test]
fn a_full_disk_is_reported() {
    struct FullDisk;
    impl io::Write for FullDisk {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::StorageFull.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let tree = temporary();
    make(tree.path(), &nasty_tree());
    let error = pack(tree.path(), &mut FullDisk, &PackOptions::default(), &mut |_| ()).expect_err("full");
    assert!(matches!(error, ArchiveError::Output(_)), "{error}");
}
