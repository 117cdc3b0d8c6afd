use std::os::unix::fs::symlink;
use std::process::Command;

use updraft_platform::test_util::other_users_directory;
use updraft_test_support::{start, until};

use super::super::contents::tests::files_in;
use super::*;

fn installed(names: &[&str]) -> (tempfile::TempDir, InstallDir) {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let directory = InstallDir::new(scratch.path());
    for name in names {
        let tree = scratch.path().join("releases").join(name);
        fs::create_dir_all(&tree).expect("writable");
        fs::write(tree.join("file"), b"seven b").expect("writable");
    }
    (scratch, directory)
}

fn all(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("readable");
    let name = |entry: io::Result<fs::DirEntry>| entry.expect("readable").file_name().into_string().expect("text");
    let mut names: Vec<String> = entries.map(name).collect();
    names.sort();
    names
}

fn left(directory: &InstallDir) -> Vec<String> {
    all(&directory.releases())
}

#[test]
fn collecting_removes_the_links_of_switches_and_no_file_that_a_launcher_writes() {
    let (scratch, directory) = installed(&["1-a"]);
    directory.switch("1-a").expect("it exists");
    let link = scratch.path().join(".updraft-tmp-1-1");
    let file = scratch.path().join(".updraft-tmp-2-1");
    symlink("releases/1-a", &link).expect("writable");
    fs::write(&file, b"{}").expect("writable");
    directory.collect_garbage(&[], 1).expect("removable");
    assert!(fs::symlink_metadata(&link).is_err() && file.exists());
    assert_eq!(directory.current().as_deref(), Some("1-a"));
}

#[test]
fn collecting_spares_what_is_kept_and_what_is_current() {
    let (_scratch, directory) = installed(&["1-a", "2-b", "3-c", "4-d"]);
    directory.switch("2-b").expect("it exists");
    directory.collect_garbage(&["4-d".to_owned()], 2).expect("removable");
    assert_eq!(left(&directory), ["2-b", "4-d"]);
}

#[test]
fn the_newest_of_the_others_stay_while_there_are_too_few() {
    let (_scratch, directory) = installed(&["1-a", "2-b", "3-c"]);
    directory.switch("1-a").expect("it exists");
    let survey = directory.plan_retention(&[], 2).expect("readable");
    assert_eq!(survey.iter().filter(|tree| tree.retained == Some(RetainReason::Spare)).count(), 1);
    assert_eq!(survey.iter().filter(|tree| tree.retained.is_none()).count(), 1);
    directory.collect_garbage(&[], 1).expect("removable");
    assert_eq!(left(&directory), ["1-a"]);
}

#[test]
fn a_release_that_runs_is_spared_until_it_ends() {
    let (scratch, directory) = installed(&["1-a", "2-b"]);
    directory.switch("2-b").expect("it exists");
    let program = scratch.path().join("releases/1-a/sleep");
    fs::copy("/bin/sleep", &program).expect("a program");
    let mut child = start(Command::new(&program).arg("600")).expect("it starts");
    // `/proc` shows what a process runs a moment after it was started.
    until("the start of the program", || {
        let runs = fs::read_link(format!("/proc/{}/exe", child.id()));
        runs.is_ok_and(|runs| runs.ends_with("releases/1-a/sleep")).then_some(())
    });
    directory.collect_garbage(&[], 1).expect("nothing to remove");
    let survey = directory.plan_retention(&[], 1).expect("readable");
    let old = survey.iter().find(|tree| tree.name == "1-a").expect("still there");
    let stays = old.retained.clone();
    child.kill().and_then(|()| child.wait()).expect("it ends");
    assert_eq!(stays, Some(RetainReason::Running(child.id())));
    directory.collect_garbage(&[], 1).expect("removable");
    assert_eq!(left(&directory), ["2-b"]);
}

/// A bind mount from the same file system, which only the kernel's list tells from an ordinary directory.
struct BindMount(PathBuf);

impl BindMount {
    fn new(what: &Path, at: &Path) -> Self {
        Self::mount(Command::new("mount").arg("--bind").arg(what), at)
    }

    fn mount(mount: &mut Command, at: &Path) -> Self {
        fs::create_dir_all(at).expect("writable");
        let mounted = mount.arg(at).output().expect("util-linux");
        assert!(mounted.status.success(), "nothing can be mounted: {mounted:?}");
        Self(at.to_owned())
    }
}

impl Drop for BindMount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}

#[test]
#[ignore = "needs root, to mount"]
fn a_release_that_is_mounted_elsewhere_stays_until_it_is_not() {
    let elsewhere = tempfile::tempdir().expect("a temporary directory");
    let (scratch, directory) = installed(&["1-a", "2-b"]);
    directory.switch("2-b").expect("it exists");
    let bound = BindMount::new(&scratch.path().join("releases/1-a"), &elsewhere.path().join("html"));
    directory.collect_garbage(&[], 1).expect("nothing to remove");
    assert_eq!(left(&directory), ["1-a", "2-b"]);
    drop(bound);
    directory.collect_garbage(&[], 1).expect("removable");
    assert_eq!(left(&directory), ["2-b"]);
}

#[test]
#[ignore = "needs root, to mount"]
fn what_somebody_mounted_in_a_tree_is_never_emptied() {
    let precious = tempfile::tempdir().expect("a temporary directory");
    fs::write(precious.path().join("data"), b"precious").expect("writable");
    let (scratch, directory) = installed(&["1-a", "2-b"]);
    directory.switch("2-b").expect("it exists");
    let place = fs::canonicalize(scratch.path()).expect("there").join("releases/1-a/var");
    let bound = BindMount::new(precious.path(), &place);
    let survey = directory.plan_retention(&[], 1).expect("readable");
    let stays = survey.into_iter().find(|tree| tree.name == "1-a").expect("there").retained;
    directory.collect_garbage(&[], 1).expect("nothing to remove");
    let refused = directory.remove_release("1-a").expect_err("unpacking it again would remove it").to_string();
    let attempt = scratch.path().join("staging/7/var");
    let second = BindMount::new(precious.path(), &attempt);
    let discarded = directory.discard("7");
    drop((bound, second));
    assert_eq!(all(precious.path()), ["data"], "it was emptied");
    assert_eq!(stays, Some(RetainReason::Mounted(place)));
    assert!(refused.contains("unmount it first"), "{refused}");
    assert!(discarded.is_err());
    assert_eq!(left(&directory), ["1-a", "2-b"]);
    directory.collect_garbage(&[], 1).expect("removable");
    assert_eq!(left(&directory), ["2-b"]);
}

#[test]
#[ignore = "needs root, to mount"]
fn a_release_of_an_image_stays_without_complaint_and_can_be_installed_again() {
    let (image, _) = installed(&["1-a", "2-b"]);
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let [upper, work, at] = ["upper", "work", "app"].map(|name| scratch.path().join(name));
    for path in [&upper, &work] {
        fs::create_dir(path).expect("writable");
    }
    let layers = [("lowerdir", image.path()), ("upperdir", upper.as_path()), ("workdir", work.as_path())];
    let layers = layers.map(|(name, path)| format!("{name}={}", path.display())).join(",");
    // As containers have it.
    let options = format!("{layers},redirect_dir=off");
    let mut mount = Command::new("mount");
    let _overlay = BindMount::mount(mount.args(["-t", "overlay", "-o", &options, "overlay"]), &at);
    let directory = InstallDir::new(&at);
    directory.switch("2-b").expect("it exists");
    directory.collect_garbage(&[], 1).expect("nothing is wrong");
    assert_eq!(left(&directory), ["1-a", "2-b"]);
    let staging = at.join("staging/7");
    fs::create_dir_all(&staging).expect("writable");
    fs::write(staging.join("file"), b"seven b").expect("writable");
    directory.commit_staged(&staging, "1-a", &files_in(&staging)).expect("it is there");
    directory.require_unchanged("1-a").expect("it is as it was published");
}

#[test]
#[ignore = "needs root"]
fn root_touches_nothing_through_a_link_in_another_users_directory() {
    let theirs = other_users_directory();
    let precious = tempfile::tempdir().expect("a temporary directory");
    fs::create_dir(precious.path().join("7")).expect("writable");
    fs::create_dir_all(theirs.path().join("releases/1-a")).expect("writable");
    symlink(precious.path(), theirs.path().join("staging")).expect("writable");
    let directory = InstallDir::new(theirs.path());
    for refused in [directory.collect_garbage(&[], 1), directory.discard("7"), directory.switch("1-a")] {
        assert!(matches!(refused, Err(InstallError::UnsafeDirectory { .. })), "{refused:?}");
    }
    assert_eq!(all(precious.path()), ["7"]);
}

#[test]
fn staging_and_leftover_links_go_too() {
    let (scratch, directory) = installed(&["1-a"]);
    directory.switch("1-a").expect("it exists");
    fs::create_dir_all(scratch.path().join("staging/7/deep")).expect("writable");
    symlink("releases/9", scratch.path().join(".updraft-tmp-1-1")).expect("writable");
    directory.collect_garbage(&[], 2).expect("removable");
    assert_eq!(all(scratch.path()), ["current", "releases", "staging"]);
    assert_eq!(fs::read_dir(scratch.path().join("staging")).expect("readable").count(), 0);
}

#[test]
fn one_tree_that_cannot_be_removed_blocks_no_other() {
    let (scratch, directory) = installed(&["1-a", "2-b", "3-c"]);
    directory.switch("3-c").expect("it exists");
    fs::create_dir_all(scratch.path().join("staging/7")).expect("writable");
    // Blocks the path in staging to which the first tree must be moved.
    fs::write(scratch.path().join("staging/leaving-2-b"), b"in the way").expect("writable");
    fs::write(scratch.path().join("releases/README"), b"an operator's").expect("writable");
    let error = directory.collect_garbage(&[], 1).expect_err("somebody is told").to_string();
    assert!(error.contains("leaving-2-b"), "{error}");
    assert_eq!(left(&directory), ["2-b", "3-c", "README"]);
    assert!(!scratch.path().join("staging/7").exists());
}

#[test]
fn a_tree_whose_use_is_unknown_is_retained() {
    let (_scratch, directory) = installed(&["1-a"]);
    let unknown = directory.in_use_reason("1-a", &Err(io::Error::other("no /proc")));
    assert_eq!(unknown, Some(RetainReason::Unknown("no /proc".to_owned())));
}

#[test]
fn an_absolute_current_link_is_recognised() {
    let (scratch, directory) = installed(&["1-a", "2-b"]);
    let target = scratch.path().join("releases/1-a");
    symlink(&target, directory.current_link()).expect("writable");
    assert_eq!(directory.current().as_deref(), Some("1-a"));
    directory.collect_garbage(&["2-b".to_owned()], 1).expect("removable");
    assert_eq!(left(&directory), ["1-a", "2-b"]);
    for elsewhere in ["/", "releases", "releases/1-a/file", "releases/none/../..", "/nonexistent/releases/1-a"] {
        fs::remove_file(directory.current_link()).expect("writable");
        symlink(elsewhere, directory.current_link()).expect("writable");
        assert_eq!(directory.current(), None, "{elsewhere}");
    }
}

#[test]
fn a_tree_is_measured_by_its_files() {
    let (_scratch, directory) = installed(&["1-a", "2-b"]);
    assert_eq!(["releases/1-a", "releases", "kept"].map(|path| directory.disk_usage(path)), [7, 14, 0]);
}

/// A directory with these entries in `kept/`, left by removed releases in this order.
fn with_kept(names: &[String]) -> (tempfile::TempDir, InstallDir, PathBuf) {
    let (scratch, directory) = installed(&["1-a"]);
    directory.switch("1-a").expect("it exists");
    let kept = scratch.path().join("kept");
    for name in names {
        fs::create_dir_all(kept.join(name).join("log")).expect("writable");
        // Two changes within one tick of the clock would have the same age.
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    (scratch, directory, kept)
}

#[test]
fn only_the_kept_files_of_the_last_releases_are_retained() {
    let names: Vec<String> = (0..8).map(|number| format!("0.{number}.0-{number}")).collect();
    let (_scratch, directory, kept) = with_kept(&names);
    directory.collect_garbage(&[], 1).expect("removable");
    assert_eq!(all(&kept), names[3..]);
    directory.reclaim_space();
    assert_eq!((all(&kept), left(&directory)), (names[7..].to_vec(), vec!["1-a".to_owned()]));
}

#[test]
fn a_release_that_fails_repeatedly_evicts_no_kept_files_of_others() {
    let mut names = vec!["0.1.0-a".to_owned(), "0.2.0-b".to_owned()];
    names.extend((2..8).map(|number| format!("0.2.0-b.{number}")));
    let (_scratch, directory, kept) = with_kept(&names);
    directory.collect_garbage(&[], 1).expect("removable");
    assert_eq!(all(&kept), [&names[..1], &names[3..]].concat());
}

#[test]
fn releases_that_are_removed_together_keep_their_order_in_kept() {
    let (scratch, directory) = installed(&["1-a", "2-b", "3-c"]);
    directory.switch("3-c").expect("it exists");
    directory.reclaim_space();
    assert_eq!(all(&scratch.path().join("kept")), ["2-b"]);
}
