use std::ffi::OsString;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::file::sync_entries;
use crate::link;

fn names(directory: &Path) -> Vec<OsString> {
    let entries = fs::read_dir(directory).expect("a readable directory");
    entries.map(|entry| entry.expect("a readable entry").file_name()).collect()
}

#[test]
fn a_reader_sees_the_old_bytes_or_the_new_ones() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("state");
    let old = vec![1u8; 100_000];
    let new = vec![2u8; 150_000];
    write(&path, &old, 0o600).expect("written");
    let done = AtomicBool::new(false);
    let start = Barrier::new(2);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            start.wait();
            for _ in 0..20 {
                write(&path, &new, 0o600).expect("written");
                write(&path, &old, 0o600).expect("written");
            }
            done.store(true, Ordering::SeqCst);
        });
        start.wait();
        while !done.load(Ordering::SeqCst) {
            let seen = fs::read(&path).expect("always there");
            assert!(seen == old || seen == new, "{} bytes, mixed", seen.len());
        }
    });
    assert_eq!(names(directory.path()), ["state"]);
}

#[test]
fn a_failed_rename_leaves_the_old_file_and_no_temporary_one() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("state");
    fs::create_dir(&path).expect("made");
    fs::write(path.join("inside"), b"old").expect("written");
    assert!(write(&path, b"new", 0o600).is_err());
    assert_eq!(fs::read(path.join("inside")).expect("still there"), b"old");
    assert_eq!(names(directory.path()), ["state"]);
}

#[test]
fn a_leftover_of_a_crash_is_neither_used_nor_kept() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    fs::write(directory.path().join(format!("{TEMP_PREFIX}state")), b"half").expect("written");
    fs::create_dir_all(directory.path().join(format!("{TEMP_PREFIX}socket/inner"))).expect("made");
    write(&directory.path().join("state"), b"whole", 0o600).expect("written");
    remove_leftovers(directory.path()).expect("removed");
    assert_eq!(names(directory.path()), ["state"]);
    assert_eq!(fs::read(directory.path().join("state")).expect("there"), b"whole");
}

/// A pipe refuses to be synced, as directories of some network shares do.
#[test]
fn what_cannot_be_synced_is_no_error() {
    let (reader, _writer) = io::pipe().expect("a pipe");
    assert_eq!(rustix::fs::fsync(&reader), Err(rustix::io::Errno::INVAL));
    sync_entries(&reader).expect("nothing to do");
}

#[test]
fn the_mode_is_the_requested_one() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("secret");
    write(&path, b"x", 0o600).expect("written");
    let mode = fs::metadata(&path).expect("there").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn whatever_the_umask_all_may_enter_and_only_the_owner_may_write() {
    use std::os::unix::fs::PermissionsExt;
    let program = std::env::current_exe().expect("this test");
    for umask in ["000", "022", "077"] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        // The umask applies to the whole process.
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &format!("umask {umask}; exec \"$0\" --ignored --exact atomic::tests::make_here")]);
        let output = shell.arg(&program).env(MAKE_IN, directory.path()).output().expect("a shell");
        assert!(output.status.success(), "{output:?}");
        for path in ["opt", "opt/app"] {
            let mode = fs::metadata(directory.path().join(path)).expect("made").permissions().mode();
            assert_eq!(mode & 0o7777, 0o755, "{path}, umask {umask}");
        }
    }
}

const MAKE_IN: &str = "UPDRAFT_TEST_MAKE_IN";

/// Runs in the process that the test above starts.
#[test]
#[ignore = "subprocess: another test runs it"]
fn make_here() {
    let directory = std::env::var_os(MAKE_IN).expect("the parent test sets it");
    make_dirs(&Path::new(&directory).join("opt/app")).expect("made");
}

#[test]
fn a_link_is_replaced_without_ever_being_absent() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let link = directory.path().join("current");
    link::replace(&link, Path::new("releases/1")).expect("made");
    link::replace(&link, Path::new("releases/2")).expect("replaced");
    assert_eq!(fs::read_link(&link).expect("a link"), Path::new("releases/2"));
    assert_eq!(names(directory.path()), ["current"]);
}

#[test]
fn directories_are_made_with_those_above_and_may_be_there_already() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let deep = directory.path().join("a/b/c");
    make_dirs(&deep).expect("made");
    make_dirs(&deep).expect("there already");
    assert!(deep.is_dir());
    fs::write(directory.path().join("file"), b"x").expect("written");
    assert!(make_dirs(&directory.path().join("file/below")).is_err());
    assert!(make_dirs(&directory.path().join("file")).is_err());
}

#[test]
fn a_directory_that_the_system_does_not_make_is_no_endless_task() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    // Linux makes nothing of a name that ends so, whatever is above it.
    let made = make_dirs(&directory.path().join("new/."));
    assert_eq!(made.is_ok(), directory.path().join("new").is_dir());
}

#[test]
fn a_tree_is_removed_without_following_its_links() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let tree = directory.path().join("tree");
    let outside = directory.path().join("outside");
    make_dirs(&tree.join("deep")).expect("made");
    fs::write(&outside, b"stays").expect("written");
    std::os::unix::fs::symlink(&outside, tree.join("deep/link")).expect("a link");
    remove_tree(&tree).expect("removed");
    remove_tree(&tree).expect("gone already");
    assert_eq!(names(directory.path()), ["outside"]);
}

#[test]
fn removing_returns_whether_the_file_existed() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("state");
    write(&path, b"x", 0o644).expect("written");
    assert!(remove(&path).expect("removed"));
    assert!(!remove(&path).expect("nothing to remove"));
}
