//! Another process writes into the staging directory while it is filled. Whatever it plants there, nothing is written,
//! linked or created outside.

use super::*;

/// A tree with two files in `early/`, after which something is planted, and then what `late` adds.
fn interrupted(late: impl FnOnce(&Path)) -> (UnpackFixture, ArtifactInfo) {
    let source = temporary();
    add(source.path(), "early/100");
    add(source.path(), "early/200");
    late(source.path());
    let (bytes, packed) = pack_bytes(source.path(), 1).expect("packed");
    (UnpackFixture::new(&bytes), packed)
}

fn add(root: &Path, name: &str) {
    make(root, [(&path(name.as_bytes()), &plain(*b"x"))]);
}

/// Unpacks, and calls `plant` once in the middle with the staging directory and a directory outside it. Asserts that
/// the outside directory does not change afterwards.
fn unpack_while(
    (fixture, packed): &(UnpackFixture, ArtifactInfo),
    plant: impl Fn(&Path, &Path),
) -> Result<(), ArchiveError> {
    let outside = temporary();
    fs::write(outside.path().join("precious"), b"precious").expect("a file");
    let planted = std::cell::RefCell::new(None);
    let mut go_on = || {
        let is_written = fs::metadata(fixture.staging().join("early/200")).is_ok_and(|last| last.len() > 0);
        if is_written && planted.borrow().is_none() {
            plant(&fixture.staging(), outside.path());
            *planted.borrow_mut() = Some(read(outside.path()));
        }
        true
    };
    let result = unpack(&fixture.artifact(), &expected(packed), &fixture.staging(), false, &mut go_on).map(drop);
    let before = planted.take().expect("something was planted");
    assert_eq!(read(outside.path()), before, "something was written outside");
    result
}

#[test]
fn a_link_in_the_place_of_a_directory_is_not_entered() {
    let sample = interrupted(|root| add(root, "late/evil"));
    let refused = unpack_while(&sample, |staging, outside| symlink(outside, staging.join("late")).expect("a link"));
    let refused = refused.expect_err("refused").to_string();
    assert!(refused.contains("staging/late"), "{refused}");
}

#[test]
fn a_link_in_the_place_of_a_file_is_not_written_through() {
    let sample = interrupted(|root| add(root, "late"));
    let refused = unpack_while(&sample, |staging, outside| {
        symlink(outside.join("precious"), staging.join("late")).expect("a link");
    });
    assert!(refused.expect_err("refused").to_string().contains("staging/late"));
}

#[test]
fn a_dangling_link_makes_no_file_where_it_points() {
    let sample = interrupted(|root| add(root, "late"));
    let refused =
        unpack_while(&sample, |staging, outside| symlink(outside.join("new"), staging.join("late")).expect("a link"));
    assert!(refused.expect_err("refused").to_string().contains("staging/late"));
}

#[test]
fn a_directory_in_use_that_is_exchanged_for_a_link_is_not_written_to() {
    let sample = interrupted(|root| add(root, "early/evil"));
    let refused = unpack_while(&sample, |staging, outside| {
        fs::rename(staging.join("early"), staging.join("aside")).expect("moved");
        symlink(outside, staging.join("early")).expect("a link");
    });
    assert!(refused.expect_err("refused").to_string().contains("staging/early/evil"));
}

#[test]
fn a_directory_in_use_that_is_moved_out_is_not_written_to() {
    let sample = interrupted(|root| add(root, "early/evil"));
    let moved_to = std::cell::RefCell::new(PathBuf::new());
    let refused = unpack_while(&sample, |staging, outside| {
        *moved_to.borrow_mut() = outside.join("moved");
        if fs::rename(staging.join("early"), outside.join("moved")).is_err() {
            // Another file system: inside is as good.
            fs::rename(staging.join("early"), staging.join("moved")).expect("moved");
            *moved_to.borrow_mut() = staging.join("moved");
        }
        assert!(moved_to.borrow().join("100").exists());
    });
    refused.expect_err("refused");
    assert!(!moved_to.borrow().join("evil").exists(), "written into a directory that is not below staging");
}

#[test]
fn no_directory_is_made_in_one_that_was_moved_out() {
    let sample = interrupted(|root| add(root, "early/new/deep/evil"));
    let moved = std::cell::Cell::new(false);
    let refused = unpack_while(&sample, |staging, outside| {
        moved.set(fs::rename(staging.join("early"), outside.join("moved")).is_ok());
    });
    assert!(refused.is_err() || !moved.get());
    assert!(moved.get(), "the temporary directories lie on two file systems");
}

#[test]
fn a_link_is_made_through_no_planted_one() {
    let sample = interrupted(|root| symlink("anything", root.join("early/link")).expect("a link"));
    let refused = unpack_while(&sample, |staging, outside| {
        fs::rename(staging.join("early"), staging.join("aside")).expect("moved");
        symlink(outside, staging.join("early")).expect("a link");
    });
    assert!(refused.expect_err("refused").to_string().contains("staging/early"));
}

#[test]
fn a_hard_link_reaches_nothing_through_a_planted_one() {
    let sample = interrupted(|root| fs::hard_link(root.join("early/100"), root.join("late")).expect("linked"));
    let refused = unpack_while(&sample, |staging, outside| {
        fs::rename(staging.join("early"), staging.join("aside")).expect("moved");
        fs::write(outside.join("moved"), b"").expect("a file");
        symlink(outside, staging.join("early")).expect("a link");
    });
    assert!(refused.expect_err("refused").to_string().contains("early/100"));
}

#[test]
fn what_was_removed_changed_or_added_after_it_was_unpacked_is_noticed() {
    let sample = || interrupted(|_| ());
    let refused = |plant: fn(&Path)| {
        let refused = unpack_while(&sample(), |staging, _| plant(staging)).expect_err("refused");
        assert!(matches!(refused, ArchiveError::Altered(_)), "{refused}");
        refused.to_string()
    };
    assert!(refused(|staging| fs::remove_file(staging.join("early/100")).expect("ours")).contains("staging/early/100"));
    assert!(refused(|staging| fs::write(staging.join("early/100"), "longer").expect("ours")).contains("early/100"));
    refused(|staging| fs::write(staging.join("early/100"), "y").expect("ours"));
    refused(|staging| fs::write(staging.join("early/new"), "x").expect("ours"));
    refused(|staging| fs::write(staging.join("new"), "x").expect("ours"));
}
