//! Trees as releases leave them, and as programs and people change them.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::time::{Duration, SystemTime};

use updraft_engine::install::Shared;
use updraft_platform::access::as_owner;
use updraft_platform::file::{FileKind, FileStat};
use updraft_platform::test_util::other_users_directory;
use updraft_protocol::digest::Digest;

use super::*;

/// The digests and file status that unpacking records for the files of a tree.
pub(crate) fn files_in(tree: &Path) -> FileDigests {
    let mut files = FileDigests::new();
    let mut open = vec![tree.to_owned()];
    while let Some(path) = open.pop() {
        let look = FileStat::at(&path).expect("there");
        match look.kind {
            FileKind::Directory => {
                open.extend(fs::read_dir(&path).expect("ours").map(|entry| entry.expect("ours").path()));
            }
            FileKind::File => {
                let name = path.strip_prefix(tree).expect("below").as_os_str().as_bytes().to_vec();
                files.insert(name, (Digest::of(&fs::read(&path).expect("ours")), look));
            }
            _ => {}
        }
    }
    files
}

pub(crate) struct Bed {
    pub(crate) scratch: tempfile::TempDir,
    pub(crate) directory: InstallDir,
}

impl Bed {
    pub(crate) fn new(shared: &[&str]) -> Self {
        Self::at(tempfile::tempdir().expect("a temporary directory"), shared)
    }

    pub(crate) fn at(scratch: tempfile::TempDir, shared: &[&str]) -> Self {
        let directory = InstallDir::new(&scratch.path().join("app"));
        Self { scratch, directory }.sharing(shared)
    }

    pub(crate) fn sharing(self, paths: &[&str]) -> Self {
        let paths = paths.iter().map(|path| path.parse().expect("a path")).collect();
        Self { directory: self.directory.with_shared(Shared::new(paths).expect("apart")), ..self }
    }

    /// Does something as the user that the directory belongs to.
    pub(crate) fn as_node<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        as_owner(self.scratch.path(), work)
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.scratch.path().join("app")
    }

    pub(crate) fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.root().join(path)).ok()
    }

    pub(crate) fn write(&self, path: &str, text: &str) {
        let path = self.root().join(path);
        fs::create_dir_all(path.parent().expect("below the root")).expect("writable");
        fs::write(path, text).expect("writable");
    }

    /// Saves a file as many programs do: by replacing it with a new one.
    pub(crate) fn save(&self, path: &str, text: &str) {
        self.write("new", text);
        fs::rename(self.root().join("new"), self.root().join(path)).expect("writable");
    }

    /// Installs a release of these files, or repairs it, as [`InstallDir::stage`] does once it is unpacked.
    pub(crate) fn install(&self, name: &str, files: &[(&str, &str)]) {
        self.directory.prepare().expect("writable");
        for (path, text) in files {
            self.write(&format!("staging/1/{path}"), text);
            let file = File::open(self.root().join("staging/1").join(path)).expect("readable");
            // An old time, as unpacked files have, so that even an immediate write changes it.
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1)).expect("ours");
        }
        let staging = self.directory.staging("1");
        self.directory.commit_staged(&staging, name, &files_in(&staging)).expect("placed");
        self.directory.switch(name).expect("it is there");
    }

    pub(crate) fn damage(&self, name: &str) -> Option<String> {
        self.directory.inspect(name, false).damage.map(|damage| damage.text)
    }
}

pub(crate) const FILES: [(&str, &str); 3] =
    [("bin/app", "program"), ("help/de/index", "Hilfe"), ("defaults.ini", "a=1")];

#[test]
fn what_is_missing_is_damage_and_what_somebody_wrote_is_not() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    assert_eq!(bed.damage("1-a"), None);
    let touched = File::open(bed.root().join("current/bin/app")).expect("readable");
    touched.set_modified(SystemTime::UNIX_EPOCH).expect("ours");
    assert_eq!(bed.damage("1-a"), None);
    assert_eq!(bed.directory.inspect("1-a", false).changed, None, "it was only touched");
    bed.write("current/defaults.ini", "a=2");
    fs::remove_dir_all(bed.root().join("current/help")).expect("writable");
    assert_eq!(bed.damage("1-a").as_deref(), Some("missing: help"));
    assert_eq!(bed.directory.inspect("1-a", false).changed.as_deref(), Some("defaults.ini"));
    fs::remove_dir_all(bed.root().join("releases")).expect("writable");
    let found = bed.directory.inspect("1-a", false).damage.expect("damaged");
    assert!(found.is_fatal && found.text.ends_with("releases/1-a is missing"), "{found:?}");
}

#[test]
fn a_replaced_directory_counts_as_changed_with_all_its_content() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    fs::remove_dir_all(bed.root().join("current/help")).expect("writable");
    std::os::unix::fs::symlink("/nowhere", bed.root().join("current/help")).expect("writable");
    let found = bed.directory.inspect("1-a", false);
    assert_eq!((found.damage, found.changed.as_deref()), (None, Some("help")));
}

#[test]
fn a_program_that_cannot_be_executed_any_more_is_named_and_other_rights_are_not() {
    let bed = Bed::new(&[]);
    bed.directory.prepare().expect("writable");
    bed.write("staging/1/app", "program");
    let set_mode = |path: &str, mode| {
        fs::set_permissions(bed.root().join(path), fs::Permissions::from_mode(mode)).expect("ours");
    };
    set_mode("staging/1/app", 0o755);
    bed.install("1-a", &[]);
    set_mode("current/app", 0o4750);
    assert_eq!(bed.directory.inspect("1-a", false).changed, None);
    set_mode("current/app", 0o644);
    assert_eq!(bed.directory.inspect("1-a", false).changed.as_deref(), Some("app"));
}

#[test]
fn a_release_that_was_changed_before_its_first_use_is_refused() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    bed.install("2-b", &FILES);
    let refusal = || bed.directory.require_unchanged("1-a").map_err(|error| error.to_string());
    refusal().expect("nothing happened");
    bed.write("releases/1-a/new", "added");
    bed.write("releases/1-a/bin/app", "another program");
    fs::remove_file(bed.root().join("releases/1-a/defaults.ini")).expect("writable");
    let refused = refusal().expect_err("changed");
    assert!(refused.contains("(defaults.ini, bin/app, new)"), "{refused}");
    bed.directory.switch("1-a").expect("it is there");
    refusal().expect("it is in use by now, and a program may write there");
}

#[test]
fn a_file_removed_or_changed_after_unpacking_is_listed_as_it_was() {
    let bed = Bed::new(&[]);
    bed.directory.prepare().expect("writable");
    let read = |name: &str| {
        bed.write(&format!("staging/1/{name}"), "program");
        let path = bed.root().join("staging/1").join(name);
        File::open(&path).expect("readable").set_modified(SystemTime::UNIX_EPOCH).expect("ours");
        let look = FileStat::at(&path).expect("there");
        (name.as_bytes().to_vec(), (Digest::of(b"program"), look))
    };
    let files = FileDigests::from([read("app"), read("tool")]);
    fs::remove_file(bed.root().join("staging/1/tool")).expect("writable");
    bed.write("staging/1/app", "another one");
    bed.directory.commit_staged(&bed.directory.staging("1"), "1-a", &files).expect("placed");
    bed.directory.switch("1-a").expect("it is there");
    let found = bed.directory.inspect("1-a", false);
    assert_eq!((bed.damage("1-a").as_deref(), found.changed.as_deref()), (Some("missing: tool"), Some("app")));
}

#[test]
fn changes_by_the_activation_belong_to_the_release() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    bed.write("current/defaults.ini", "a=2");
    fs::remove_dir_all(bed.root().join("current/help")).expect("writable");
    bed.directory.accept_changes();
    bed.write("current/bin/app", "another");
    let found = bed.directory.inspect("1-a", false);
    assert_eq!((found.damage, found.changed.as_deref()), (None, Some("bin/app")));
}

#[test]
fn a_repair_restores_what_is_missing_and_touches_nothing_else() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    bed.write("current/data/log", "day 1");
    bed.write("current/defaults.ini", "a=2");
    let current = bed.root().join("current");
    let mut log = File::options().append(true).open(current.join("data/log")).expect("ours");
    fs::remove_dir_all(current.join("help")).expect("writable");
    fs::remove_file(current.join("bin/app")).expect("writable");
    // A release may be read-only even for its owner.
    fs::set_permissions(current.join("bin"), fs::Permissions::from_mode(0o555)).expect("ours");
    bed.install("1-a", &FILES);
    log.write_all(b", day 2").expect("the program did not notice");
    for (path, text) in [("bin/app", "program"), ("help/de/index", "Hilfe"), ("defaults.ini", "a=2")] {
        assert_eq!(bed.read(&format!("current/{path}")).as_deref(), Some(text), "{path}");
    }
    assert_eq!(bed.read("current/data/log").as_deref(), Some("day 1, day 2"));
    assert_eq!(fs::metadata(current.join("bin")).expect("there").permissions().mode() & 0o777, 0o555);
    assert_eq!(bed.damage("1-a"), None);
    assert!(!bed.root().join("kept").exists() && !bed.root().join("staging/1").exists());
    fs::set_permissions(current.join("bin"), fs::Permissions::from_mode(0o755)).expect("ours");
}

#[test]
fn a_list_of_files_that_the_disk_lost_is_made_again_and_costs_nobody_a_file() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    bed.write("current/settings.ini", "mine");
    bed.write("listings/1-a.json", "\0\0\0");
    assert!(bed.damage("1-a").is_some_and(|text| text.ends_with("listings/1-a.json")));
    bed.install("1-a", &FILES);
    assert_eq!(bed.damage("1-a"), None);
    assert_eq!(bed.directory.inspect("1-a", true).foreign.as_deref(), Some("settings.ini"));
    bed.install("2-b", &FILES);
    fs::remove_file(bed.root().join("listings/1-a.json")).expect("there");
    bed.directory.collect_garbage(&[], 1).expect("removable");
    assert_eq!(bed.read("kept/1-a/settings.ini").as_deref(), Some("mine"));
}

#[test]
fn a_file_that_is_different_though_nobody_wrote_to_it_is_restored() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &[("app", "what the disk made of it")]);
    // No test can spoil a disk, so this one changes what the file should be.
    let listing = bed.read("listings/1-a.json").expect("there");
    let [spoilt, right] =
        ["what the disk made of it", "the right program, again"].map(|text| Digest::of(text.as_bytes()));
    bed.write("listings/1-a.json", &listing.replace(&spoilt.to_string(), &right.to_string()));
    assert_eq!(bed.damage("1-a"), None, "only a look at every file finds it");
    let found = bed.directory.inspect("1-a", true).damage.expect("damaged");
    assert_eq!(found.text, "damaged by the disk: app");
    bed.install("1-a", &[("app", "the right program, again")]);
    assert_eq!(bed.read("current/app").as_deref(), Some("the right program, again"));
    assert_eq!(bed.directory.inspect("1-a", true).damage, None);
}

#[test]
fn a_file_that_a_program_keeps_removing_is_no_longer_restored() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    let file = bed.root().join("current/defaults.ini");
    for _ in 0..3 {
        fs::remove_file(&file).expect("it is there again");
        assert_eq!(bed.damage("1-a").as_deref(), Some("missing: defaults.ini"));
        bed.install("1-a", &FILES);
    }
    fs::remove_file(&file).expect("it is there again");
    assert_eq!(bed.damage("1-a"), None);
    fs::remove_file(bed.root().join("current/bin/app")).expect("there");
    assert_eq!(bed.damage("1-a").as_deref(), Some("missing: bin/app"));
}

#[test]
fn removing_a_release_keeps_what_people_wrote() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    bed.write("current/settings.ini", "mine");
    bed.write("current/defaults.ini", "a=2");
    bed.write("current/bin/__pycache__/app.pyc", "made by Python");
    let foreign = bed.directory.inspect("1-a", false).foreign;
    assert_eq!(foreign.as_deref(), Some("settings.ini"));
    bed.install("2-b", &FILES);
    bed.install("3-c", &FILES);
    bed.directory.collect_garbage(&["3-c".to_owned(), "2-b".to_owned()], 2).expect("removable");
    assert!(!bed.directory.has_release("1-a"));
    assert_eq!(bed.read("kept/1-a/settings.ini").as_deref(), Some("mine"));
    assert_eq!(bed.read("kept/1-a/defaults.ini").as_deref(), Some("a=2"));
    assert_eq!(fs::read_dir(bed.root().join("kept/1-a")).expect("there").count(), 2, "the rest can be had again");
    assert!(!bed.root().join("listings/1-a.json").exists());
    assert!(!bed.root().join("kept/2-b").exists(), "nothing was written there");
}

#[test]
fn written_files_are_kept_after_a_crash_during_removal() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    bed.write("current/settings.ini", "mine");
    bed.install("2-b", &FILES);
    fs::rename(bed.root().join("releases/1-a"), bed.root().join("staging/leaving-1-a")).expect("writable");
    bed.directory.collect_garbage(&[], 1).expect("removable");
    assert_eq!(bed.read("kept/1-a/settings.ini").as_deref(), Some("mine"));
    assert!(!bed.root().join("staging/leaving-1-a").exists());
}

#[test]
#[ignore = "needs root"]
fn a_release_is_removed_though_another_user_wrote_into_it() {
    let bed = Bed::at(other_users_directory(), &[]);
    bed.as_node(|| bed.install("1-a", &FILES));
    // The program is root's, and nobody else may move or empty the directories that it makes.
    bed.write("current/log/today", "started");
    bed.write("current/help/__pycache__/app.pyc", "made by Python");
    let hide = |path: &str| {
        fs::set_permissions(bed.root().join(path), fs::Permissions::from_mode(0o600)).expect("root may");
    };
    // The program replaces its settings by a file of the same length that only root can read.
    bed.write("new", "a=2");
    hide("new");
    let new = File::open(bed.root().join("new")).expect("ours");
    new.set_modified(SystemTime::now() + Duration::from_secs(1)).expect("two that are written at once may be as old");
    fs::rename(bed.root().join("new"), bed.root().join("current/defaults.ini")).expect("as editors do");
    // The program takes ownership of a file of the release, and does not write to it.
    chown(bed.root().join("current/bin/app"), Some(0), Some(0)).expect("root may");
    hide("current/bin/app");
    bed.as_node(|| {
        bed.install("2-b", &FILES);
        bed.directory.remove_release("1-a").expect("removable");
    });
    assert!(!bed.directory.has_release("1-a"));
    assert_eq!(bed.read("kept/1-a/log/today").as_deref(), Some("started"));
    assert_eq!(bed.read("kept/1-a/defaults.ini").as_deref(), Some("a=2"));
    assert!(!bed.root().join("kept/1-a/bin").exists() && !bed.root().join("kept/1-a/help/de").exists());
    assert_eq!(fs::read_dir(bed.root().join("staging")).expect("there").count(), 0);
}

#[test]
fn a_link_to_another_release_is_no_damage_but_a_missing_link_is() {
    let bed = Bed::new(&[]);
    bed.install("1.10.0-b", &FILES);
    assert_eq!(bed.damage("1.9.0-a"), None, "the database is old");
    assert_eq!(bed.damage("2.0.0-rc.1-c"), None, "the install directory is old");
    fs::remove_file(bed.root().join("current")).expect("there");
    assert!(bed.damage("1.9.0-a").is_some());
}
