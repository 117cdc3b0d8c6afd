//! The program as scripts and operators meet it: arguments in; exit codes, files and JSON out.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use updraft_tests::process::{CommandRun, plain, write};

use crate::{BLOCKED_BY_POLICY, ERROR, NODE_UNREACHABLE, NOTHING_TO_DO, PROGRAM, USAGE, VERIFICATION_FAILED};

mod documents;
mod environment;
mod inspecting;
mod publishing;
mod releases;
mod repository;

fn scratch() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// A stopped seed's directory with the product `app`.
fn repository(scratch: &Path) -> PathBuf {
    let data_dir = scratch.join("seed");
    PROGRAM.run(&data_dir, ["init", "--product", "app"]).succeeded();
    data_dir
}

fn publish(data_dir: &Path, path: &Path, version: &str, more: &[&str]) -> CommandRun {
    let arguments = ["publish", plain(path), "--product", "app", "--version", version];
    PROGRAM.run(data_dir, arguments.iter().chain(more))
}

/// A small tree to publish.
fn tree(scratch: &Path) -> PathBuf {
    let tree = scratch.join("tree");
    write(&tree.join("bin/app"), "#!/bin/sh\n");
    write(&tree.join("share/data"), "data".repeat(10_000));
    tree
}

/// The names of the metadata files of a stopped or running seed, which show its versions.
fn versions(data_dir: &Path) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    let metadata = fs::read_dir(data_dir.join("metadata")).expect("readable").flatten();
    for entry in metadata.flat_map(|repository| fs::read_dir(repository.path()).expect("readable").flatten()) {
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    names
}

fn count(path: &Path) -> usize {
    fs::read_dir(path).expect("readable").count()
}

#[test]
fn invalid_arguments_are_a_usage_error() {
    let scratch = scratch();
    for arguments in [
        &["explode"][..],
        &["publish", "/nonexistent/thing", "--product", "app", "--version", "1.0.0"],
        &["init", "--product", "app", "--product", "app"],
        &["peer", "--join", "updraft1:zzz"],
        &["peer", "--join", "/nonexistent/ticket"],
    ] {
        let ended = PROGRAM.run(scratch.path(), arguments);
        assert_eq!(ended.code, Some(USAGE), "{ended:#?}");
        assert!(ended.stdout.is_empty() && !ended.stderr.is_empty(), "{ended:#?}");
    }
    assert_eq!(count(scratch.path()), 0, "a command that makes no sense leaves nothing behind");
}
