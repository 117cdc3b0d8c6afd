//! The rules of the architecture that Cargo cannot enforce, checked in the source itself.

use std::fs;
use std::path::{Path, PathBuf};

const NODE: &str = env!("CARGO_MANIFEST_DIR");
const ENGINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/engine/src");

/// The folders of the engine. Each may import only those before it.
const FOLDERS: [&str; 10] =
    ["io", "legacy", "metadata", "peers", "transfer", "install", "publish", "fleet", "failover", "engine"];

fn rust_files(path: &Path) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path.to_owned()];
    }
    let Ok(entries) = fs::read_dir(path) else { return Vec::new() };
    entries
        .flatten()
        .flat_map(|entry| rust_files(&entry.path()))
        .filter(|path| path.extension().is_some_and(|e| e == "rs"))
        .collect()
}

/// The source directories of the program, of the crates beside it, and of the protocol.
fn source_roots() -> Vec<PathBuf> {
    let crates = fs::read_dir(NODE).expect("readable").flatten().map(|entry| entry.path());
    let others = ["", "../protocol", "../protocol/delta"].map(|path| Path::new(NODE).join(path));
    crates.chain(others).map(|path| path.join("src")).filter(|path| path.is_dir()).collect()
}

/// The lines of code of a module, its tests and comments left out.
fn code_in(root: &Path, module: &str) -> Vec<(PathBuf, String)> {
    let file = root.join(format!("{module}.rs"));
    let folder = root.join(module);
    let mut lines = Vec::new();
    for path in rust_files(&file).into_iter().chain(rust_files(&folder)) {
        let inside = path.strip_prefix(root).expect("below it");
        let is_test = inside.components().any(|part| part.as_os_str() == "tests") || path.ends_with("tests.rs");
        if is_test || path.ends_with("test_util.rs") {
            continue;
        }
        let text = fs::read_to_string(&path).expect("readable");
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned();
        lines.extend(
            text.lines()
                .filter(|line| !line.trim_start().starts_with("//"))
                .map(|line| (path.clone(), line.to_owned())),
        );
    }
    lines
}

/// The folders that a line imports from. `depth`: how many modules the file is below the root of the crate.
fn imported_folders(line: &str, depth: usize) -> Vec<&str> {
    let mut found = Vec::new();
    for root in ["crate::".to_owned(), "super::".repeat(depth)] {
        for (at, _) in line.match_indices(&root) {
            let name = line[at + root.len()..].split(|c: char| !c.is_alphanumeric() && c != '_').next();
            found.extend(name);
        }
    }
    found
}

#[test]
fn each_folder_of_the_engine_imports_only_folders_above_it() {
    let root = Path::new(ENGINE);
    for (place, folder) in FOLDERS.iter().enumerate() {
        let lines = code_in(root, folder);
        assert!(!lines.is_empty(), "{folder} has moved: this test looks at nothing");
        for (path, line) in lines {
            let depth = path.strip_prefix(root).expect("below the root").components().count();
            for import in imported_folders(&line, depth) {
                let is_above = FOLDERS[..=place].contains(&import);
                assert!(is_above, "{}: {folder} must not import {import}: {}", path.display(), line.trim());
            }
        }
    }
}

#[test]
fn imports_of_the_engine_are_recognised() {
    assert_eq!(imported_folders("use crate::peers::Peers;", 2), ["peers"]);
    assert_eq!(imported_folders("use super::super::install::Fault;", 2), ["install"]);
    assert!(imported_folders("use super::catalog::CatalogView;", 2).is_empty());
}

/// Words by which code names an operating system.
const SYSTEMS: [&str; 21] = [
    "std::os::",
    "rustix",
    "nix::",
    "libc::",
    "unix::",
    "net::Unix",
    "cfg(unix",
    "cfg(windows",
    "target_os",
    "platform_windows",
    "windows_sys",
    "is_windows",
    "\"windows-",
    "netsh",
    "icacls",
    "ProgramData",
    "systemd",
    "systemctl",
    "\"/proc",
    "\"/sys/",
    "\"/etc/",
];

#[test]
fn only_the_platform_names_an_operating_system() {
    let names_one = |(_, line): &(PathBuf, String)| SYSTEMS.iter().any(|name| line.contains(name));
    let lines = source_roots().into_iter().flat_map(|root| code_in(&root, ""));
    // `lib.rs` says which of them is compiled.
    let platform = ["lib.rs", "target.rs", "unix", "windows"].map(|path| format!("{NODE}/platform/src/{path}"));
    let (inside, outside): (Vec<_>, Vec<_>) = lines
        .filter(names_one)
        .partition(|(path, _)| platform.iter().any(|place| path.to_string_lossy().starts_with(place)));
    assert!(!inside.is_empty(), "the platform has moved: this test looks at nothing");
    assert_eq!(outside, []);
}

#[test]
fn only_the_legacy_module_of_a_crate_names_the_first_version() {
    for root in &source_roots() {
        let legacy = code_in(root, "legacy");
        let is_stray = |found: &(PathBuf, String)| found.1.contains("0.1.0") && !legacy.contains(found);
        assert_eq!(code_in(root, "").into_iter().filter(is_stray).collect::<Vec<_>>(), []);
    }
}

/// The modules that a file declares, without those for tests.
fn modules_of(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).expect("readable");
    let names = text.lines().filter_map(|line| line.strip_suffix(';')?.split_once("mod ").map(|(_, name)| name));
    names.filter(|name| *name != "tests").map(str::to_owned).collect()
}

#[test]
fn the_architecture_page_lists_every_module() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("docs/architecture.md")).expect("readable");
    let mut files: Vec<PathBuf> = ["protocol", "node", "node/engine", "node/network", "node/daemon"]
        .map(|path| root.join(path).join("src/lib.rs"))
        .into();
    for parent in ["node/daemon/src/runtime", "node/engine/src/engine"].map(|parent| root.join(parent)) {
        let file = parent.with_extension("rs");
        files.extend(modules_of(&file).iter().map(|subject| parent.join(format!("{subject}.rs"))).chain([file]));
    }
    let modules: Vec<String> = files.iter().flat_map(|file| modules_of(file)).collect();
    assert!(modules.len() > 80, "{modules:?}: this test looks at too little");
    let missing: Vec<&String> = modules.iter().filter(|name| !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "docs/architecture.md does not list {missing:?}");
}
