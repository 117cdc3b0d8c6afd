//! Serves the files of installed releases: only signed content, and nothing that was put there since.
//!
//! A path is looked up in the listing of the current release first, then in those of the releases before it that are
//! kept. So a client that read the index of one release still finds the files of that index after the switch to the
//! next. No link on the disk is followed: links are resolved in the listing.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use semver::Version;
use updraft_archive::digest;
use updraft_platform::dir::Dir;
use updraft_platform::file::FileStat;
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;
use updraft_protocol::time::UtcTime;

use super::InstallDir;
use super::listing::{ListingLookup, StatAtHashing, TreeListing};

/// An install directory whose release files the HTTP server serves.
#[derive(Debug)]
pub struct ServedDir {
    install_dir: InstallDir,
    /// Cache of file listings, by the name of the release's directory.
    trees: Mutex<BTreeMap<String, Arc<ServedTree>>>,
}

/// An open file of an installed release, verified to have the content that was published.
#[derive(Debug)]
pub struct ReleasedFile {
    /// The file, opened for reading.
    pub file: File,
    pub length: u64,
    /// The SHA-256 of the file.
    pub sha256: Digest,
    /// The modification time. If it changes, the content may have changed.
    pub modified: SystemTime,
    /// The date for the `Last-Modified` header. Some clients detect changes only by this date, and ignore a file that
    /// is not newer than their copy.
    pub last_modified: UtcTime,
}

#[derive(Debug)]
struct ServedTree {
    /// The status of the listing's file when it was read. A different status means that the listing was rewritten.
    listing_stat: FileStat,
    listing: TreeListing,
    /// Cache for files whose size or times changed since the install. By path: the new size and times, and whether the
    /// content is still the original.
    checked: Mutex<BTreeMap<Vec<u8>, (StatAtHashing, bool)>>,
}

/// Parses the version from the name of a release's directory, `VERSION-HASH8`.
fn version(tree: &str) -> Option<Version> {
    tree.rsplit_once('-')?.0.parse().ok()
}

impl ServedDir {
    /// Serves the releases that are installed below `root`.
    pub fn new(root: &Path) -> Self {
        Self { install_dir: InstallDir::new(root), trees: Mutex::default() }
    }

    /// Opens the file at `path` in the current release. If that release has no such file, uses the newest earlier
    /// release that has one.
    pub fn open(&self, path: &str) -> Option<ReleasedFile> {
        // Read before the release: a file of the old release must never have the date of the new one.
        let switched = FileStat::at(&self.install_dir.current_link()).ok()?.modified_seconds();
        let current = self.install_dir.current()?;
        let tree = self.tree(&current)?;
        let file = match tree.listing.find(path) {
            ListingLookup::Absent => self.earlier_releases(&current).into_iter().find_map(|name| {
                let tree = self.tree(&name)?;
                self.open_found(&name, &tree, tree.listing.find(path))
            })?,
            found => self.open_found(&current, &tree, found)?,
        };
        let last_modified = if self.is_newest(path, &file) { file.last_modified } else { UtcTime::from_unix(switched) };
        Some(ReleasedFile { last_modified, ..file })
    }

    /// Whether `file` has a later date than every different file at `path` in the releases on the disk. If not, as
    /// after a rollback, clients that compare dates would ignore the file if it were sent with its own date.
    fn is_newest(&self, path: &str, file: &ReleasedFile) -> bool {
        let is_older = |name: &String| match self.tree(name).map(|tree| tree.listing.find(path)) {
            Some(ListingLookup::File { sha256, stamp, .. }) => {
                sha256 == file.sha256 || stamp.date() < file.last_modified
            }
            _ => true,
        };
        self.install_dir.release_names().unwrap_or_default().iter().all(is_older)
    }

    /// Lists the releases on the disk that are older than `current`, newest first. Newer releases have failed or are
    /// not started yet, so their files, such as update feeds, must not be served.
    fn earlier_releases(&self, current: &str) -> Vec<String> {
        let Some(current) = version(current) else { return Vec::new() };
        let names = self.install_dir.release_names().unwrap_or_default().into_iter();
        let mut earlier: Vec<_> =
            names.filter_map(|name| Some((version(&name).filter(|version| *version < current)?, name))).collect();
        earlier.sort_unstable_by(|one, other| other.cmp(one));
        earlier.into_iter().map(|(_, name)| name).collect()
    }

    /// Returns the listing of the release `name` from the cache. Reads the listing's file again if it was rewritten.
    fn tree(&self, name: &str) -> Option<Arc<ServedTree>> {
        let listing_stat = FileStat::at(&self.install_dir.listing_path(name)).ok()?;
        let mut trees = lock(&self.trees);
        if let Some(tree) = trees.get(name).filter(|tree| tree.listing_stat == listing_stat) {
            return Some(Arc::clone(tree));
        }
        let tree =
            Arc::new(ServedTree { listing_stat, listing: self.install_dir.listing(name)?, checked: Mutex::default() });
        trees.retain(|name, _| self.install_dir.has_release(name));
        trees.insert(name.to_owned(), Arc::clone(&tree));
        Some(tree)
    }

    fn open_found(&self, name: &str, tree: &ServedTree, found: ListingLookup) -> Option<ReleasedFile> {
        let ListingLookup::File { path, sha256, stamp } = found else { return None };
        let open = || -> io::Result<Option<ReleasedFile>> {
            let mut file = Dir::open(&self.install_dir.releases().join(name))?.read(&path)?;
            if !tree.is_unchanged(&path, &mut file, &sha256, stamp)? {
                return Ok(None);
            }
            let modified = file.metadata()?.modified()?;
            Ok(Some(ReleasedFile { file, length: stamp.size_bytes, sha256, modified, last_modified: stamp.date() }))
        };
        open().unwrap_or_else(|error| {
            tracing::debug!(%error, name, "a file of an installed release cannot be served");
            None
        })
    }
}

impl ServedTree {
    /// Whether `file` still has the signed content `sha256`. If its times differ from `installed`, the file is hashed
    /// once and the result is cached.
    fn is_unchanged(
        &self,
        path: &[u8],
        file: &mut File,
        sha256: &Digest,
        installed: StatAtHashing,
    ) -> io::Result<bool> {
        let checked = || lock(&self.checked);
        let now = StatAtHashing::of(&FileStat::of(file)?);
        if now == installed || now.size_bytes != installed.size_bytes {
            return Ok(now == installed);
        }
        if let Some((_, is_same)) = checked().get(path).filter(|(stamp, _)| *stamp == now) {
            return Ok(*is_same);
        }
        let is_same = digest(file)? == *sha256;
        checked().insert(path.to_owned(), (now, is_same));
        Ok(is_same)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Read as _;
    use std::time::Duration;

    use updraft_platform::file::symlink;

    use super::super::contents::tests::files_in;
    use super::*;

    /// A directory with these trees and their listings; the last is current.
    fn installed(trees: &[(&str, &[(&str, &str)])]) -> (tempfile::TempDir, ServedDir) {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        for (name, files) in trees {
            let root = scratch.path().join("releases").join(name);
            for (path, text) in *files {
                let path = root.join(path);
                fs::create_dir_all(path.parent().expect("a directory")).expect("writable");
                match text.strip_prefix("-> ") {
                    Some(target) => symlink(target, path).expect("writable"),
                    None => fs::write(path, text).expect("writable"),
                }
            }
            list(scratch.path(), name);
            InstallDir::new(scratch.path()).switch(name).expect("it is there");
        }
        let served = ServedDir::new(scratch.path());
        (scratch, served)
    }

    fn list(root: &Path, name: &str) {
        let place = InstallDir::new(root);
        let tree = place.releases().join(name);
        place.create_listing(&tree, name, &files_in(&tree)).expect("writable");
    }

    fn read(served: &ServedDir, path: &str) -> Option<String> {
        let mut found = served.open(path)?;
        let mut text = String::new();
        std::io::Seek::rewind(&mut found.file).expect("a file");
        found.file.read_to_string(&mut text).expect("text");
        assert_eq!((Digest::of(text.as_bytes()), text.len() as u64), (found.sha256, found.length));
        Some(text)
    }

    #[test]
    fn only_what_the_release_brought_is_served_and_as_it_was() {
        let (scratch, served) = installed(&[("1.0.0-aa", &[("feed.yml", "one"), ("bin/app", "app"), ("conf", "old")])]);
        let tree = scratch.path().join("releases/1.0.0-aa");
        fs::write(tree.join("app.log"), "written by the program").expect("writable");
        assert_eq!(read(&served, "bin/app").as_deref(), Some("app"));
        for absent in ["app.log", "bin", "bin/other", "feed.yml/x", "../1.0.0-aa/feed.yml"] {
            assert_eq!(read(&served, absent), None, "{absent}");
        }
        fs::write(tree.join("conf"), "new").expect("writable");
        assert_eq!(read(&served, "conf"), None, "the program changed it");
        fs::write(tree.join("conf"), "old").expect("writable");
        assert_eq!(read(&served, "conf").as_deref(), Some("old"), "it is the same again");
        fs::remove_file(tree.join("feed.yml")).expect("writable");
        symlink("/etc/passwd", tree.join("feed.yml")).expect("writable");
        assert_eq!(read(&served, "feed.yml"), None, "a link took its place");
    }

    #[test]
    fn links_lead_to_files_of_the_release_and_nowhere_else() {
        let (_scratch, served) = installed(&[(
            "1.0.0-aa",
            &[
                ("dists/bookworm/Release", "signed"),
                ("dists/stable", "-> bookworm"),
                ("latest", "-> ./dists/../dists/stable/Release"),
                ("out", "-> ../../shared/data"),
                ("etc", "-> /etc"),
                ("circle", "-> circle"),
            ],
        )]);
        for path in ["dists/stable/Release", "latest"] {
            assert_eq!(read(&served, path).as_deref(), Some("signed"), "{path}");
        }
        for path in ["out", "out/file", "etc/passwd", "circle", "dists/stable"] {
            assert_eq!(read(&served, path), None, "{path}");
        }
    }

    #[test]
    fn files_of_earlier_releases_stay_and_those_of_newer_ones_are_not_offered() {
        let (scratch, served) = installed(&[
            ("1.9.0-aa", &[("feed.yml", "1.9"), ("app-1.9.bin", "nine"), ("both", "old")]),
            ("1.10.0-rc.1-bb", &[("feed.yml", "1.10"), ("app-1.10.bin", "ten"), ("both/new", "new")]),
        ]);
        assert_eq!(read(&served, "feed.yml").as_deref(), Some("1.10"));
        assert_eq!(read(&served, "app-1.9.bin").as_deref(), Some("nine"));
        assert_eq!(read(&served, "both"), None, "the current release has something else there");
        InstallDir::new(scratch.path()).switch("1.9.0-aa").expect("it is there");
        assert_eq!(read(&served, "feed.yml").as_deref(), Some("1.9"));
        assert_eq!(read(&served, "app-1.10.bin"), None, "it was rolled back");
        fs::remove_dir_all(scratch.path().join("listings")).expect("writable");
        assert_eq!(read(&served, "feed.yml"), None, "nobody knows what was signed");
    }

    #[test]
    fn a_file_has_its_own_date_unless_others_with_its_name_are_not_older() {
        let (scratch, served) = installed(&[
            ("1.0.0-aa", &[("same", "a"), ("feed.yml", "1"), ("undated", "1")]),
            ("2.0.0-bb", &[("same", "a"), ("feed.yml", "2"), ("undated", "2")]),
        ]);
        let place = InstallDir::new(scratch.path());
        for (tree, seconds) in [("1.0.0-aa", [1, 1, 1]), ("2.0.0-bb", [1, 2, 1])] {
            for (path, seconds) in ["same", "feed.yml", "undated"].into_iter().zip(seconds) {
                let path = place.releases().join(tree).join(path);
                let file = File::options().write(true).open(path).expect("it is there");
                file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).expect("ours");
            }
            list(scratch.path(), tree);
        }
        let date = |path| served.open(path).expect("it is served").last_modified.unix();
        assert_eq!((date("same"), date("feed.yml")), (1, 2));
        assert!(date("undated") > 2, "it is not what it was");
        place.switch("1.0.0-aa").expect("it is there");
        assert_eq!(date("same"), 1);
        assert!(date("feed.yml") > 2, "it comes back, and clients have a newer one");
    }
}
