//! A disk that loses power: recorded steps played back in memory, and what is left when it ends.
//!
//! The model is as unkind as the rules of the file system allow. What was not synced may be there or not,
//! each thing by itself: an entry of a directory, the bytes of a file (none, some, or zeros in their
//! place). Only two things are given: a rename is all or nothing, and what a sync promised is there.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use rand::{Rng, RngExt as _};
use updraft_tests::crash::CrashStep;

/// A directory entry that survived a power loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SurvivingEntry {
    Directory,
    /// A file, with its bytes.
    File(Vec<u8>),
    /// A symbolic link, with its text.
    Link(PathBuf),
}

type InodeId = usize;

#[derive(Debug, Clone)]
enum InodeContent {
    Directory,
    File { bytes: Vec<u8>, synced: Option<Vec<u8>> },
    Link(PathBuf),
}

/// A change of entries that may still be lost.
#[derive(Debug, Clone)]
struct PendingChange {
    /// Directories, names in them, and what the name leads to from now on.
    entries: Vec<(InodeId, PathBuf, Option<InodeId>)>,
}

/// The disk: what its cache holds, and what would be there without.
#[derive(Debug, Clone)]
pub(super) struct PowerLossDisk {
    root: PathBuf,
    nodes: Vec<InodeContent>,
    /// Entries as programs see them.
    seen: BTreeMap<(InodeId, PathBuf), InodeId>,
    /// Entries that are durable.
    durable: BTreeMap<(InodeId, PathBuf), InodeId>,
    /// Changes that are not yet durable, in order.
    pending: Vec<PendingChange>,
}

const ROOT: InodeId = 0;

impl PowerLossDisk {
    /// A disk mounted at `root` that holds `tree` (relative to it), all of it durable.
    pub(super) fn holding(root: &Path, tree: &BTreeMap<PathBuf, SurvivingEntry>) -> Self {
        let mut disk = Self {
            root: root.to_owned(),
            nodes: vec![InodeContent::Directory],
            seen: BTreeMap::new(),
            durable: BTreeMap::new(),
            pending: Vec::new(),
        };
        for (path, left) in tree {
            let content = match left {
                SurvivingEntry::Directory => InodeContent::Directory,
                SurvivingEntry::File(bytes) => InodeContent::File { bytes: bytes.clone(), synced: Some(bytes.clone()) },
                SurvivingEntry::Link(target) => InodeContent::Link(target.clone()),
            };
            if let Some(location) = disk.locate(&root.join(path)) {
                let id = disk.add(content);
                disk.seen.insert(location, id);
            }
        }
        disk.durable.clone_from(&disk.seen);
        disk
    }

    fn add(&mut self, content: InodeContent) -> InodeId {
        self.nodes.push(content);
        self.nodes.len() - 1
    }

    fn find(&self, path: &Path) -> Option<InodeId> {
        let relative = path.strip_prefix(&self.root).ok()?;
        relative.components().try_fold(ROOT, |at, part| match part {
            Component::Normal(name) => self.seen.get(&(at, name.into())).copied(),
            _ => None,
        })
    }

    /// The directory that `path` lies in, and its name there. `None` outside the disk.
    fn locate(&self, path: &Path) -> Option<(InodeId, PathBuf)> {
        Some((self.find(path.parent()?)?, path.file_name()?.into()))
    }

    fn change(&mut self, entries: Vec<(InodeId, PathBuf, Option<InodeId>)>) {
        for (directory, name, leads_to) in &entries {
            set(&mut self.seen, (*directory, name.clone()), *leads_to);
        }
        self.pending.push(PendingChange { entries });
    }

    fn link(&mut self, path: &Path, id: InodeId) {
        if let Some((directory, name)) = self.locate(path) {
            self.change(vec![(directory, name, Some(id))]);
        }
    }

    /// Applies one recorded step. Steps outside the disk change nothing.
    pub(super) fn apply(&mut self, step: &CrashStep) {
        match step.step.as_str() {
            "make_dir" => {
                let id = self.add(InodeContent::Directory);
                self.link(&step.path, id);
            }
            "create_file" => {
                let id = self.add(InodeContent::File { bytes: Vec::new(), synced: None });
                self.link(&step.path, id);
            }
            "symlink" => {
                let id = self.add(InodeContent::Link(step.to.clone()));
                self.link(&step.path, id);
            }
            "hard_link" => {
                if let Some(id) = self.find(&step.path) {
                    self.link(&step.to, id);
                }
            }
            "append" => self.append(step),
            "rename" => {
                if let (Some(id), Some(from), Some(to)) =
                    (self.find(&step.path), self.locate(&step.path), self.locate(&step.to))
                {
                    self.change(vec![(from.0, from.1, None), (to.0, to.1, Some(id))]);
                }
            }
            "remove_file" => {
                if let Some((directory, name)) = self.locate(&step.path) {
                    self.change(vec![(directory, name, None)]);
                }
            }
            "remove_tree" => self.remove_tree(&step.path),
            "sync_file" => {
                if let Some(id) = self.find(&step.path) {
                    self.sync_bytes(id);
                }
            }
            "sync_dir" => {
                if let Some(id) = self.find(&step.path) {
                    self.sync_entries(id);
                }
            }
            "sync_tree" => {
                if let Some(id) = self.find(&step.path) {
                    for below in self.below(id) {
                        self.sync_bytes(below);
                        self.sync_entries(below);
                    }
                }
            }
            _ => {}
        }
    }

    fn append(&mut self, step: &CrashStep) {
        let more = data_encoding::HEXLOWER.decode(step.bytes.as_bytes()).unwrap_or_default();
        if let Some(id) = self.find(&step.path)
            && let InodeContent::File { bytes, .. } = &mut self.nodes[id]
        {
            bytes.extend_from_slice(&more);
        }
    }

    /// A directory and all that it leads to.
    fn below(&self, id: InodeId) -> Vec<InodeId> {
        let mut found = vec![id];
        let mut at = 0;
        while at < found.len() {
            let directory = found[at];
            found.extend(
                self.seen.range((directory, PathBuf::new())..(directory + 1, PathBuf::new())).map(|(_, id)| *id),
            );
            at += 1;
        }
        found
    }

    /// Every entry goes by itself, in an order that nobody promised.
    fn remove_tree(&mut self, path: &Path) {
        let Some(id) = self.find(path) else { return };
        let inside: Vec<(InodeId, PathBuf)> = self
            .below(id)
            .into_iter()
            .flat_map(|directory| self.seen.range((directory, PathBuf::new())..(directory + 1, PathBuf::new())))
            .map(|(entry, _)| entry.clone())
            .collect();
        for (directory, name) in inside {
            self.change(vec![(directory, name, None)]);
        }
        if let Some((directory, name)) = self.locate(path) {
            self.change(vec![(directory, name, None)]);
        }
    }

    fn sync_bytes(&mut self, id: InodeId) {
        if let InodeContent::File { bytes, synced } = &mut self.nodes[id] {
            *synced = Some(bytes.clone());
        }
    }

    /// A rename out of or into the directory is durable as a whole.
    fn sync_entries(&mut self, directory: InodeId) {
        let touches = |change: &PendingChange| change.entries.iter().any(|(at, _, _)| *at == directory);
        for change in self.pending.extract_if(.., |change| touches(change)) {
            for (at, name, leads_to) in change.entries {
                set(&mut self.durable, (at, name), leads_to);
            }
        }
    }

    /// The tree that programs see while there is power.
    pub(super) fn as_seen(&self) -> BTreeMap<PathBuf, SurvivingEntry> {
        self.list(&self.seen, &mut |content| match content {
            InodeContent::Directory => SurvivingEntry::Directory,
            InodeContent::File { bytes, .. } => SurvivingEntry::File(bytes.clone()),
            InodeContent::Link(target) => SurvivingEntry::Link(target.clone()),
        })
    }

    /// The tree that survives a power loss now. `rng` decides which unsynced changes are kept.
    pub(super) fn after_power_loss(&self, rng: &mut impl Rng) -> BTreeMap<PathBuf, SurvivingEntry> {
        // Now and then everything is lost, or everything is kept: the extremes deserve more tests.
        let odds = [0.0, 0.5, 0.9, 0.1, 1.0][rng.random_range(0..5)];
        let mut entries = self.durable.clone();
        for change in &self.pending {
            if rng.random_bool(odds) {
                for (at, name, leads_to) in &change.entries {
                    set(&mut entries, (*at, name.clone()), *leads_to);
                }
            }
        }
        self.list(&entries, &mut |content| match content {
            InodeContent::Directory => SurvivingEntry::Directory,
            InodeContent::Link(target) => SurvivingEntry::Link(target.clone()),
            InodeContent::File { bytes, synced: Some(synced) } if bytes == synced => {
                SurvivingEntry::File(bytes.clone())
            }
            InodeContent::File { bytes, synced } => {
                SurvivingEntry::File(torn(bytes, synced.as_deref().unwrap_or_default(), rng))
            }
        })
    }

    fn list(
        &self,
        entries: &BTreeMap<(InodeId, PathBuf), InodeId>,
        show: &mut dyn FnMut(&InodeContent) -> SurvivingEntry,
    ) -> BTreeMap<PathBuf, SurvivingEntry> {
        let mut listed = BTreeMap::new();
        let mut open = vec![(ROOT, PathBuf::new())];
        while let Some((directory, path)) = open.pop() {
            for ((_, name), id) in entries.range((directory, PathBuf::new())..(directory + 1, PathBuf::new())) {
                let path = path.join(name);
                let content = &self.nodes[*id];
                if matches!(content, InodeContent::Directory) {
                    open.push((*id, path.clone()));
                }
                listed.insert(path, show(content));
            }
        }
        listed
    }
}

fn set(entries: &mut BTreeMap<(InodeId, PathBuf), InodeId>, location: (InodeId, PathBuf), leads_to: Option<InodeId>) {
    match leads_to {
        Some(id) => entries.insert(location, id),
        None => entries.remove(&location),
    };
}

/// A possible remainder of a file whose bytes beyond `synced` were not synced (a torn write).
fn torn(bytes: &[u8], synced: &[u8], rng: &mut impl Rng) -> Vec<u8> {
    let cut = rng.random_range(synced.len()..=bytes.len());
    match rng.random_range(0..4) {
        0 => synced.to_vec(),
        1 => bytes[..cut].to_vec(),
        // The length was written, the bytes were not.
        2 => [&bytes[..cut], &vec![0; bytes.len() - cut]].concat(),
        _ => bytes.to_vec(),
    }
}
