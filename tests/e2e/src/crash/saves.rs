//! Data that the installed program saves while its node is killed. None of it may be lost.
//!
//! The campaign plays the program, with its own rights: as a rule those of root. A node that is another user can then neither
//! read what was saved, nor empty the directory that the program made.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use updraft_protocol::digest::Digest;

use crate::cluster::tree;
use crate::process::differences;

/// The paths that releases share, as a subscription names them.
pub const SHARED: [&str; 2] = ["account", "var/"];
/// A file that the release brings.
const SETTINGS: &str = "settings";
/// The program's own directory, and a file in it. The directory is there before the program changes anything else.
const OWN: &str = "log";
const TODAY: &str = "log/today";
/// The files that the program saves, in this order.
const FILES: [&str; 4] = [SETTINGS, TODAY, "var/rows", "account"];
/// The content of `settings` and `account` in a release. Every saved text has the same length.
pub(super) const RELEASED: &str = "00000000";

/// The simulated program of one peer, and the data that it has saved.
#[derive(Debug)]
pub(super) struct AppData {
    install_dir: PathBuf,
    /// `None` as long as no program runs.
    saved: Mutex<Option<SavedTexts>>,
}

#[derive(Debug, Default)]
struct SavedTexts {
    /// Number of the last text: no two are the same.
    count: u32,
    /// Texts in releases over which nothing was saved.
    texts: BTreeSet<String>,
    /// The last text of each file that releases share.
    newest: BTreeMap<&'static str, String>,
}

impl AppData {
    pub(super) fn new(install_dir: PathBuf) -> Self {
        Self { install_dir, saved: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Option<SavedTexts>> {
        self.saved.lock().expect("no panic")
    }

    /// Stops the program, and forgets what it saved.
    pub(super) fn end(&self) {
        *self.lock() = None;
    }

    /// The program runs from now on. It has run from every release that is there.
    pub(super) fn begin(&self) {
        let mut saved = SavedTexts::default();
        for release in fs::read_dir(self.install_dir.join("releases")).into_iter().flatten().flatten() {
            saved.save_all(&release.path(), true);
        }
        *self.lock() = Some(saved);
    }

    /// The program saves its files, if it runs. `is_alone`: no node does.
    pub(super) fn work(&self, is_alone: bool) {
        // Resolved once: the link may move meanwhile.
        let release = fs::canonicalize(self.install_dir.join("current"));
        if let (Some(saved), Ok(release)) = (&mut *self.lock(), release) {
            saved.save_all(&release, is_alone);
        }
    }

    /// Lists saved data that is lost, or that the program does not find.
    pub(super) fn lost(&self) -> Vec<String> {
        let saved = self.lock();
        let Some(saved) = &*saved else { return Vec::new() };
        let found: BTreeSet<String> = tree(&self.install_dir).into_values().collect();
        let is_lost = |text: &&String| !found.contains(&format!("file - {}", Digest::of(text.as_bytes())));
        let lost = saved.texts.iter().chain(saved.newest.values()).filter(is_lost);
        let mut wrong: Vec<String> = lost.map(|text| format!("the program saved {text}, which is lost")).collect();
        for (file, text) in &saved.newest {
            let found = fs::read_to_string(self.install_dir.join("current").join(file)).unwrap_or_default();
            if found != *text {
                wrong.push(format!("the program saved {text} as {file}, and finds {found}"));
            }
        }
        wrong
    }
}

impl SavedTexts {
    fn save_all(&mut self, release: &Path, is_alone: bool) {
        // The directory may exist already.
        let _ = DirBuilder::new().mode(0o700).create(release.join(OWN));
        for file in FILES {
            if self.save(release, file, is_alone).is_err() {
                // The disk is full, or the node is just sharing the file.
                return;
            }
        }
    }

    /// While no node runs, a new file replaces the old one, as most programs save. While a node runs, that new file
    /// could end up in a release that was just left.
    fn save(&mut self, release: &Path, file: &'static str, is_alone: bool) -> io::Result<()> {
        self.count += 1;
        let text = format!("{:08}", self.count);
        let path = release.join(file);
        let own = release.join(OWN);
        let before = fs::read_to_string(&path).unwrap_or_default();
        let written = if is_alone { own.join("new") } else { path.clone() };
        let mut options = OpenOptions::new();
        options.write(true).create(written.starts_with(own)).truncate(false).mode(0o600);
        options.open(&written)?.write_all(text.as_bytes())?;
        if is_alone {
            fs::rename(&written, &path)?;
        }
        self.texts.remove(&before);
        if SHARED.iter().any(|shared| Path::new(file).starts_with(shared)) {
            self.newest.insert(file, text);
        } else {
            self.texts.insert(text);
        }
        Ok(())
    }
}

/// How a release differs from what was signed, but for what its program saved and what releases share.
pub(super) fn unsigned(signed: &BTreeMap<PathBuf, String>, found: &BTreeMap<PathBuf, String>) -> Vec<String> {
    let has_run = found.contains_key(Path::new(OWN));
    let released = |tree: &BTreeMap<PathBuf, String>| {
        let mut tree = tree.clone();
        tree.retain(|path, _| !SHARED.iter().any(|shared| path.starts_with(shared)));
        if has_run {
            tree.retain(|path, _| !path.starts_with(OWN) && !path.starts_with(SETTINGS));
        }
        tree
    };
    let mut wrong = differences(&released(signed), &released(found));
    let settings = Path::new(SETTINGS);
    if found.contains_key(Path::new(TODAY)) && found.get(settings) == signed.get(settings) {
        wrong.push(format!("{SETTINGS} is as it was released, though the program had saved it"));
    }
    wrong
}
