//! Shared paths, and which writer wins.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use updraft_archive::FileDigests;
use updraft_platform::atomic::steps::{self, DiskStep};
use updraft_platform::test_util::{FewInodes, other_users_directory};

use super::super::contents::tests::{Bed, FILES};
use super::*;

#[test]
fn a_file_with_which_a_program_replaced_a_shared_one_is_kept() {
    let bed = Bed::new(&["conf/user.ini"]);
    bed.install("1-a", &FILES);
    bed.install("2-b", &FILES);
    // The old release saves its settings when it ends.
    bed.save("releases/1-a/conf/user.ini", "a=3");
    bed.directory.collect_garbage(&[], 1).expect("removable");
    assert_eq!(bed.read("kept/1-a/conf/user.ini").as_deref(), Some("a=3"));
}

#[test]
fn what_a_program_saves_when_it_ends_is_found_if_the_directory_is_shared() {
    let bed = Bed::new(&["conf/"]);
    bed.install("1-a", &FILES);
    bed.install("2-b", &FILES);
    bed.save("releases/1-a/conf/user.ini", "a=3");
    assert_eq!(bed.read("current/conf/user.ini").as_deref(), Some("a=3"));
}

#[test]
fn shared_paths_stay_whatever_a_release_brings() {
    let bed = Bed::new(&["defaults.ini", "data/", "conf/user.ini"]);
    bed.install("1-a", &FILES);
    assert_eq!(bed.read("shared/defaults.ini").as_deref(), Some("a=1"), "the release's own is the first");
    bed.write("current/defaults.ini", "a=2");
    bed.write("current/data/app.db", "rows");
    fs::write(bed.root().join("current/conf/user.ini"), "new").expect("the link leads to where it can be made");
    assert_eq!(bed.damage("1-a"), None);
    bed.install("2-b", &FILES);
    for (path, text) in [("defaults.ini", "a=2"), ("data/app.db", "rows"), ("conf/user.ini", "new")] {
        assert_eq!(bed.read(&format!("current/{path}")).as_deref(), Some(text), "{path}");
    }
    assert_eq!(bed.directory.inspect("2-b", false).foreign, None);
    assert!(!bed.root().join("kept").exists());
}

#[test]
fn a_release_whose_link_is_on_the_way_to_a_shared_path_removes_nothing_where_it_leads() {
    let bed = Bed::new(&["conf/user.ini", "data/"]);
    bed.install("1-a", &[("conf/user.ini", "default"), ("data/a/b", "rows")]);
    let elsewhere = bed.scratch.path().join("elsewhere");
    fs::create_dir(&elsewhere).expect("writable");
    fs::write(elsewhere.join("user.ini"), "precious").expect("writable");
    bed.write("staging/1/data/a/b", "other rows");
    symlink(&elsewhere, bed.root().join("staging/1/conf")).expect("writable");
    let refused = bed.directory.commit_staged(&bed.directory.staging("1"), "2-b", &FileDigests::new());
    let refused = refused.expect_err("it is no directory").to_string();
    assert!(refused.contains("conf/user.ini") && refused.contains("symbolic link"), "{refused}");
    assert_eq!(fs::read_to_string(elsewhere.join("user.ini")).expect("untouched"), "precious");
    assert!(!refused.contains("data") && bed.read("shared/data/a/b").as_deref() == Some("rows"), "{refused}");
}

#[test]
fn a_program_that_saves_by_replacing_the_link_has_the_newest_settings() {
    let bed = Bed::new(&["defaults.ini"]);
    bed.install("1-a", &FILES);
    bed.save("current/defaults.ini", "a=3");
    bed.install("2-b", &FILES);
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("a=3"));
    assert_eq!(bed.read("releases/1-a/defaults.ini").as_deref(), Some("a=3"), "also for the way back");
}

/// Sets the modification time of a file.
fn set_modified(bed: &Bed, path: &str, time: SystemTime) {
    fs::File::open(bed.root().join(path)).and_then(|file| file.set_modified(time)).expect("ours");
}

/// Writes a file after all others: two that are written at once may be as old.
fn write_later(bed: &Bed, path: &str, text: &str) {
    let written = || {
        bed.write(path, text);
        FileStat::at(&bed.root().join(path)).expect("there").modified_ns
    };
    let first = written();
    while written() == first {}
}

#[test]
fn between_a_program_and_an_operator_the_last_writer_wins() {
    let bed = Bed::new(&["defaults.ini"]);
    bed.install("1-a", &FILES);
    bed.save("current/defaults.ini", "program");
    write_later(&bed, "shared/defaults.ini", "operator");
    bed.install("2-b", &FILES);
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("operator"));
    assert_eq!(bed.read("kept/1-a/defaults.ini").as_deref(), Some("program"));
    // The operator puts an old copy back.
    set_modified(&bed, "shared/defaults.ini", SystemTime::UNIX_EPOCH + Duration::from_secs(1));
    bed.save("current/defaults.ini", "copy");
    set_modified(&bed, "current/defaults.ini", SystemTime::UNIX_EPOCH);
    bed.install("3-c", &FILES);
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("copy"));
    assert_eq!(bed.read("kept/2-b/shared/defaults.ini").as_deref(), Some("operator"), "it was written later");
}

#[test]
fn a_release_whose_files_are_dated_in_the_future_does_not_undo_what_was_saved() {
    let bed = Bed::new(&["defaults.ini"]);
    bed.install("1-a", &FILES);
    // A zip archive has the time of its maker's clock, and does not say in which zone.
    set_modified(&bed, "shared/defaults.ini", SystemTime::now() + Duration::from_secs(9 * 3600));
    bed.save("current/defaults.ini", "a=2");
    bed.install("2-b", &FILES);
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("a=2"));
}

#[test]
fn what_a_program_saves_while_another_path_is_refused_is_not_undone() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    let in_the_way = bed.root().join("releases/1-a/conf");
    symlink("help", &in_the_way).expect("writable");
    let bed = bed.sharing(&["conf/user.ini", "defaults.ini"]);
    assert!(bed.directory.share("1-a").is_err());
    bed.save("current/defaults.ini", "a=2");
    fs::remove_file(in_the_way).expect("there");
    bed.directory.share("1-a").expect("nothing is in the way");
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("a=2"));
}

#[test]
#[ignore = "needs root, to mount"]
fn what_is_shared_stays_there_though_the_disk_takes_no_link_to_it() {
    let disk = FewInodes::mount(64);
    let at = |path: &str| disk.path().join(path);
    for directory in ["releases/1-a", "shared", "kept/1-a/shared"] {
        fs::create_dir_all(at(directory)).expect("writable");
    }
    symlink("releases/2-b", at("current")).expect("writable");
    fs::write(at("releases/1-a/defaults.ini"), "newest").expect("writable");
    fs::write(at("shared/defaults.ini"), "older").expect("writable");
    // The program has the file open, so it occupies disk space even after it is replaced.
    let open = fs::File::open(at("shared/defaults.ini")).expect("readable");
    disk.use_up();
    let [tree, store] = ["releases/1-a", "shared"].map(|path| Dir::open(&at(path)).expect("there"));
    let path = "defaults.ini".parse().expect("a path");
    let linked = InstallDir::new(disk.path()).link(&tree, &store, &path, "1-a", true);
    assert!(linked.is_err());
    assert_eq!(fs::read_to_string(at("shared/defaults.ini")).expect("there"), "newest");
    drop(open);
}

#[test]
#[ignore = "needs root, to mount"]
fn the_newest_settings_are_found_without_space_to_keep_older_ones() {
    let disk = FewInodes::mount(16);
    let bed = Bed::new(&["defaults.ini"]);
    bed.install("1-a", &FILES);
    bed.save("current/defaults.ini", "older");
    write_later(&bed, "shared/defaults.ini", "newer");
    disk.use_up();
    symlink(disk.path(), bed.root().join("kept")).expect("writable");
    bed.directory.share("1-a").expect("going back needs no room");
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("newer"));
    assert_eq!(bed.read("current/defaults.ini.kept").as_deref(), Some("older"), "until the release goes");
    bed.save("current/defaults.ini", "old");
    write_later(&bed, "shared/defaults.ini", "newest");
    bed.directory.share("1-a").expect("nor the second time");
    let kept = ["kept", "kept.2"].map(|end| bed.read(&format!("current/defaults.ini.{end}")));
    assert_eq!(kept.each_ref().map(Option::as_deref), [Some("older"), Some("old")]);
}

#[test]
fn a_rollback_shares_the_settings_that_were_saved_last() {
    let bed = Bed::new(&["defaults.ini"]);
    bed.install("1-a", &FILES);
    bed.install("2-b", &FILES);
    // The old release saves once more when it ends. Later, the new one does.
    bed.save("releases/1-a/defaults.ini", "a=2");
    set_modified(&bed, "releases/1-a/defaults.ini", SystemTime::UNIX_EPOCH);
    bed.write("current/defaults.ini", "a=3");
    bed.directory.switch("1-a").expect("it is there");
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("a=3"));
    assert_eq!(bed.read("kept/1-a/defaults.ini").as_deref(), Some("a=2"));
    // Nothing was saved since the last time that the other one did.
    bed.save("releases/2-b/defaults.ini", "a=4");
    set_modified(&bed, "shared/defaults.ini", SystemTime::UNIX_EPOCH);
    bed.directory.switch("2-b").expect("it is there");
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("a=4"));
}

#[test]
fn a_program_finds_its_file_at_every_step_of_sharing_it() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    let root = bed.root();
    let settings = bed.root().join("releases/1-a/defaults.ini");
    let missed = Arc::new(AtomicBool::new(false));
    let told = missed.clone();
    steps::listen(move |step| {
        if matches!(step, DiskStep::Rename { from, .. } if from.starts_with(&root)) && !settings.exists() {
            told.store(true, Ordering::Relaxed);
        }
    });
    let bed = bed.sharing(&["defaults.ini"]);
    for text in ["first", "saved since"] {
        bed.save("current/defaults.ini", text);
        bed.directory.share("1-a").expect("shared");
        assert_eq!(bed.read("shared/defaults.ini").as_deref(), Some(text));
    }
    bed.save("current/defaults.ini", "older");
    write_later(&bed, "shared/defaults.ini", "newer");
    bed.directory.share("1-a").expect("shared");
    assert_eq!(bed.read("kept/1-a/defaults.ini").as_deref(), Some("older"));
    assert!(!missed.load(Ordering::Relaxed), "a node that is killed then leaves the program without it");
}

#[test]
fn a_link_that_a_killed_node_has_not_exchanged_yet_is_nobodys_file() {
    let bed = Bed::new(&["defaults.ini"]);
    fs::create_dir_all(bed.root().join(SHARED_DIR)).expect("writable");
    let link = || symlink("../../shared/defaults.ini", bed.root().join("shared/defaults.ini")).expect("writable");
    link();
    bed.install("1-a", &FILES);
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("a=1"));
    bed.save("current/defaults.ini", "a=2");
    fs::remove_file(bed.root().join("shared/defaults.ini")).expect("there");
    link();
    bed.install("2-b", &FILES);
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("a=2"));
}

#[test]
fn a_link_of_an_operator_to_what_several_products_share_stays() {
    let bed = Bed::new(&["data/"]);
    let common = bed.scratch.path().join("shared/data");
    for directory in [&common, &bed.root().join(SHARED_DIR)] {
        fs::create_dir_all(directory).expect("writable");
    }
    // The operator's link has the same target text as the links in releases.
    symlink("../../shared/data", bed.root().join("shared/data")).expect("writable");
    bed.install("1-a", &FILES);
    bed.write("current/data/rows", "1");
    assert!(common.join("rows").exists());
}

#[test]
fn a_directory_hides_nothing_behind_a_link_of_an_operator_and_blocks_no_rollback() {
    let bed = Bed::new(&["data/"]);
    let large = bed.scratch.path().join("large");
    for directory in [&large, &bed.root().join(SHARED_DIR)] {
        fs::create_dir_all(directory).expect("writable");
    }
    symlink(&large, bed.root().join("shared/data")).expect("writable");
    bed.install("1-a", &FILES);
    bed.install("2-b", &FILES);
    bed.write("current/data/rows", "1");
    fs::remove_file(bed.root().join("current/data")).expect("a link");
    bed.write("current/data/logo", "restored");
    let refused = bed.directory.switch("1-a").expect_err("an update waits").to_string();
    assert!(refused.contains("move what is in"), "{refused}");
    bed.directory.roll_back("1-a").expect("the way back does not");
    assert_eq!(bed.read("current/data/rows").as_deref(), Some("1"));
    assert_eq!(bed.read("releases/2-b/data/logo").as_deref(), Some("restored"));
}

#[test]
fn settings_that_were_written_before_they_were_shared_are_taken_over() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    bed.write("current/defaults.ini", "a=2");
    let bed = bed.sharing(&["defaults.ini"]);
    bed.install("2-b", &FILES);
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("a=2"));
}

#[test]
fn settings_are_taken_over_though_somebody_removed_the_link_to_the_release() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    bed.write("current/defaults.ini", "a=2");
    fs::remove_file(bed.root().join("current")).expect("there");
    let bed = bed.sharing(&["defaults.ini"]);
    bed.install("1-a", &FILES);
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("a=2"));
}

#[test]
fn a_directory_of_which_one_file_was_shared_is_shared_with_all_that_is_in_it() {
    let bed = Bed::new(&["data/app.db"]);
    bed.install("1-a", &FILES);
    let files = [("data/app.db", "rows"), ("data/notes", "mine"), ("data/log/today", "started")];
    for (path, text) in files {
        bed.write(&format!("current/{path}"), text);
    }
    // The state that a node leaves if it is killed right after it began.
    symlink("../../../shared/data/notes", bed.root().join("shared/data/notes")).expect("writable");
    // As `status` advises.
    let bed = bed.sharing(&["data/"]);
    bed.install("2-b", &FILES);
    for (path, text) in files {
        for release in ["1-a", "2-b"] {
            assert_eq!(bed.read(&format!("releases/{release}/{path}")).as_deref(), Some(text), "{release} {path}");
        }
    }
}

#[test]
fn a_directory_that_replaced_a_link_takes_no_shared_file_away() {
    let bed = Bed::new(&["data/"]);
    bed.install("1-a", &FILES);
    for path in ["customers", "logo", "prices", "log/monday"] {
        bed.write(&format!("current/data/{path}"), "shared");
    }
    // As `tar` and `rsync` do.
    fs::remove_file(bed.root().join("current/data")).expect("a link");
    for path in ["logo", "prices", "log/friday"] {
        bed.write(&format!("current/data/{path}"), "restored");
    }
    write_later(&bed, "shared/data/prices", "edited");
    bed.install("2-b", &FILES);
    for (path, text) in [
        ("current/data/customers", "shared"),
        ("current/data/log/monday", "shared"),
        ("current/data/log/friday", "restored"),
        ("current/data/logo", "restored"),
        ("kept/1-a/shared/data/logo", "shared"),
        ("current/data/prices", "edited"),
        ("kept/1-a/data/prices", "restored"),
        ("releases/1-a/data/customers", "shared"),
    ] {
        assert_eq!(bed.read(path).as_deref(), Some(text), "{path}");
    }
}

#[test]
fn of_a_directory_that_was_shared_one_file_can_stay_so() {
    let bed = Bed::new(&["conf/"]);
    bed.install("1-a", &FILES);
    bed.write("current/conf/user.ini", "mine");
    let bed = bed.sharing(&["conf/user.ini"]);
    bed.install("2-b", &[("conf/user.ini", "default"), ("conf/new.ini", "new")]);
    assert_eq!(bed.read("current/conf/new.ini").as_deref(), Some("new"));
    assert_eq!(bed.read("current/conf/user.ini").as_deref(), Some("mine"));
    bed.directory.switch("1-a").expect("it is there");
    assert_eq!(bed.read("current/conf/user.ini").as_deref(), Some("mine"));
}

#[test]
fn an_empty_directory_that_an_operator_prepared_hides_nothing() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    bed.write("current/data/rows", "1");
    fs::create_dir_all(bed.root().join("shared/data")).expect("writable");
    let bed = bed.sharing(&["data/"]);
    bed.install("2-b", &FILES);
    assert_eq!(bed.read("current/data/rows").as_deref(), Some("1"));
}

#[test]
fn what_was_shared_once_is_no_damage_when_it_is_not_any_more() {
    let bed = Bed::new(&[]);
    bed.install("1-a", &FILES);
    let bed = bed.sharing(&["help/"]);
    bed.directory.share("1-a").expect("shared");
    let bed = bed.sharing(&[]);
    assert_eq!(bed.directory.inspect("1-a", true).damage, None);
    assert_eq!(bed.read("current/help/de/index").as_deref(), Some("Hilfe"));
}

#[test]
#[ignore = "needs root, to mount"]
fn what_releases_share_may_be_on_a_disk_of_its_own() {
    let disk = FewInodes::mount(64);
    let bed = Bed::new(&["defaults.ini", "help/"]);
    fs::create_dir(bed.root()).expect("writable");
    symlink(disk.path(), bed.root().join(SHARED_DIR)).expect("writable");
    bed.install("1-a", &FILES);
    assert_eq!(fs::read_to_string(disk.path().join("help/de/index")).expect("copied"), "Hilfe");
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("a=1"));
    bed.save("current/defaults.ini", "a=2");
    let is_given = chown(bed.root().join("current/defaults.ini"), Some(54_321), None).is_ok();
    bed.install("2-b", &FILES);
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("a=2"));
    let owner = fs::metadata(disk.path().join("defaults.ini")).expect("copied").uid();
    assert!(!is_given || owner == 54_321, "the program's user keeps it");
    // A program may have this open, and write on while it is copied.
    let bed = bed.sharing(&["bin/app"]);
    let refused = bed.directory.share("2-b").expect_err("it is in use").to_string();
    assert!(refused.contains("bin/app: move ") && refused.contains(" yourself"), "{refused}");
}

#[test]
fn settings_that_an_operator_prepared_win_and_nothing_is_lost() {
    let bed = Bed::new(&["defaults.ini"]);
    bed.write("shared/defaults.ini", "prepared");
    bed.install("1-a", &FILES);
    assert_eq!(bed.read("current/defaults.ini").as_deref(), Some("prepared"));
}

#[test]
#[ignore = "needs root"]
fn what_cannot_be_shared_is_refused_with_all_that_must_be_changed() {
    let bed = Bed::at(other_users_directory(), &["defaults.ini"]);
    bed.as_node(|| bed.install("1-a", &FILES));
    // The program is root's, and so is what it makes.
    let data = bed.root().join("releases/1-a/data");
    let store = bed.root().join("shared");
    fs::create_dir(&data).expect("writable");
    chown(&store, Some(0), Some(0)).expect("root may");
    let bed = bed.sharing(&["defaults.ini", "plugins/", "data/"]);
    let refusal = || bed.as_node(|| bed.directory.share("1-a").map_err(|error| error.to_string()));
    let refused = refusal().expect_err("root's");
    let plugins = format!("plugins/: create {} yourself, or let the node write in", store.join("plugins").display());
    let move_data = format!("data/: move {} to {} yourself", data.display(), store.join("data").display());
    assert!(refused.contains(&plugins) && refused.contains(&move_data), "{refused}");
    fs::create_dir(store.join("plugins")).expect("writable");
    fs::set_permissions(&store, fs::Permissions::from_mode(0o777)).expect("writable");
    let refused = refusal().expect_err("a directory of root's has to move");
    assert!(refused.contains(&move_data) && !refused.contains("plugins"), "{refused}");
    fs::rename(&data, store.join("data")).expect("root may");
    refusal().expect("shared");
    assert!(bed.root().join("current/plugins").is_dir() && bed.root().join("current/data").is_dir());
}

#[test]
#[ignore = "needs root"]
fn settings_that_the_programs_user_hides_are_shared_all_the_same() {
    let bed = Bed::at(other_users_directory(), &["conf/user.ini"]);
    bed.as_node(|| bed.install("1-a", &FILES));
    let conf = bed.root().join("shared/conf");
    bed.write("shared/conf/user.ini", "mine");
    chown(&conf, Some(0), Some(0)).expect("root may");
    fs::set_permissions(&conf, fs::Permissions::from_mode(0o700)).expect("ours");
    bed.as_node(|| bed.install("2-b", &[("conf/user.ini", "default")]));
    assert_eq!(bed.read("current/conf/user.ini").as_deref(), Some("mine"));
}

#[test]
#[ignore = "needs root"]
fn settings_in_a_directory_that_its_own_owner_may_not_write_in_are_shared() {
    let bed = Bed::at(other_users_directory(), &["conf/user.ini"]);
    bed.as_node(|| {
        bed.write("staging/1/conf/user.ini", "default");
        let conf = bed.root().join("staging/1/conf");
        fs::set_permissions(&conf, fs::Permissions::from_mode(0o555)).expect("ours");
        bed.install("1-a", &[]);
    });
    assert_eq!(bed.read("shared/conf/user.ini").as_deref(), Some("default"));
    let conf = fs::metadata(bed.root().join("releases/1-a/conf")).expect("there");
    assert_eq!(conf.permissions().mode() & 0o777, 0o555);
}

#[test]
fn a_deleted_link_to_shared_data_is_damage_that_the_next_switch_repairs() {
    let bed = Bed::new(&["data/"]);
    bed.install("1-a", &FILES);
    bed.write("current/data/app.db", "rows");
    fs::remove_file(bed.root().join("current/data")).expect("a link");
    assert!(bed.damage("1-a").is_some());
    bed.directory.switch("1-a").expect("it is there");
    assert_eq!((bed.damage("1-a"), bed.read("current/data/app.db").as_deref()), (None, Some("rows")));
}
