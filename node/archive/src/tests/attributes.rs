//! Times, modes and names of one file come out as they went in.

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};

use super::*;
use crate::attributes::DEFAULT_MTIME;

fn set_time(path: &Path, seconds: i64) {
    let time = Timespec { tv_sec: seconds, tv_nsec: 0 };
    let times = Timestamps { last_access: time, last_modification: time };
    utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).expect("our own");
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("our own");
}

/// A key, a directory that nobody writes in, links, and times from 1970 to far ahead.
fn dated_tree() -> TempDir {
    let directory = temporary();
    let root = directory.path();
    make(
        root,
        &TestTree::from([
            (path(b"bin/git"), program(*b"git")),
            (path(b"etc/tls.key"), plain(*b"secret")),
            (path(b"lib/read-only/module.py"), plain(*b"x = 1")),
            (path(b"lib/current"), TestEntry::Link("read-only".into())),
        ]),
    );
    fs::hard_link(root.join("bin/git"), root.join("lib/git-add")).expect("linked");
    for (name, mode, seconds) in [
        ("bin/git", 0o755, 1_500_000_000),
        ("bin", 0o755, 1_500_000_001),
        ("etc/tls.key", 0o600, 1),
        ("etc", 0o700, 1_500_000_002),
        ("lib/read-only/module.py", 0o444, 4_102_444_800),
        ("lib/read-only", 0o555, 1_500_000_003),
        ("lib/current", 0, 1_500_000_004),
        ("lib", 0o711, 1_500_000_005),
        ("", 0o755, 1_500_000_006),
    ] {
        if mode != 0 {
            set_mode(&root.join(name), mode);
        }
        set_time(&root.join(name), seconds);
    }
    directory
}

#[test]
fn a_packed_directory_comes_out_as_it_was() {
    let source = dated_tree();
    let published = stats(source.path());
    let (bytes, packed) = pack_bytes(source.path(), 1).expect("packed");
    let bench = UnpackFixture::new(&bytes);
    assert_eq!(bench.inspect(ArtifactFormat::TarZst).expect("publishable"), packed);
    bench.unpack(ArtifactFormat::TarZst, &expected(&packed)).expect("unpacked");
    assert_eq!(stats(&bench.staging()), published);
    updraft_platform::atomic::remove_tree(source.path()).expect("removed, read-only directories too");
    updraft_platform::atomic::remove_tree(&bench.staging()).expect("removed, read-only directories too");
}

#[test]
fn two_builds_are_equal_once_times_are_capped() {
    let tree = nasty_tree();
    let one = temporary();
    let other = temporary();
    make(one.path(), &tree);
    make(other.path(), tree.iter().rev());
    set_time(&other.path().join("one block"), 2_000_000_000);
    // The umask of another machine.
    set_mode(&other.path().join("one block"), 0o664);
    set_mode(&other.path().join("bin"), 0o775);
    let pack = |root: &Path, latest| {
        let mut bytes = Vec::new();
        pack(root, &mut bytes, &PackOptions { level: 3, max_mtime: latest }, &mut |_| ()).expect("packed");
        bytes
    };
    assert_eq!(pack(one.path(), Some(1_500_000_000)), pack(other.path(), Some(1_500_000_000)));
    assert_ne!(pack(one.path(), None), pack(other.path(), None));
    // An earlier time stays.
    set_time(&other.path().join("one block"), 1_000_000_000);
    assert_ne!(pack(one.path(), Some(1_500_000_000)), pack(other.path(), Some(1_500_000_000)));
}

#[test]
fn a_single_file_gets_the_same_time_everywhere() {
    let bench = UnpackFixture::new(b"tool");
    let packed = bench.inspect(ArtifactFormat::File).expect("publishable");
    bench.unpack(ArtifactFormat::File, &expected(&packed)).expect("unpacked");
    let times: Vec<i64> = stats(&bench.staging()).values().map(|(_, seconds, _)| *seconds).collect();
    assert_eq!(times, [DEFAULT_MTIME, DEFAULT_MTIME]);
}

#[test]
fn setuid_is_installed_only_where_the_machine_allows_it() {
    let source = temporary();
    make(source.path(), &TestTree::from([(path(b"chrome-sandbox"), program(*b"x"))]));
    set_mode(&source.path().join("chrome-sandbox"), 0o4755);
    let (bytes, packed) = pack_bytes(source.path(), 1).expect("packed");
    for (allowed, mode, count) in [(false, 0o755, 1), (true, 0o4755, 0)] {
        let bench = UnpackFixture::new(&bytes);
        let artifact = bench.artifact();
        let staging = bench.staging();
        let found = unpack(&artifact, &expected(&packed), &staging, allowed, &mut || true);
        let found = found.expect("unpacked").unprivileged;
        assert_eq!(found.count, count);
        assert_eq!(found.warning().is_some_and(|note| note.contains("set `allow_setuid = true`")), count > 0);
        assert_eq!(stats(&staging)[Path::new("chrome-sandbox")].0, mode);
    }
}
