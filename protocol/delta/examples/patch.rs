//! Makes and applies patches between two directories:
//!
//! ```sh
//! cargo run --release -p updraft-delta --example patch -- create OLD NEW PATCH
//! cargo run --release -p updraft-delta --example patch -- apply OLD PATCH NEW
//! cargo run --release -p updraft-delta --example patch -- measure OLD NEW [OLD NEW ...]
//! ```

#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a program has files and a clock")]
#![allow(clippy::print_stdout, reason = "a program says what it did")]

use std::error::Error;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Instant, UNIX_EPOCH};

use updraft_delta::tree::{
    self, CreateLimits, EntryKind, ReadSeek, SourceTree, TemporarySpace, TreeDiff, TreeEntry, TreeSink,
};

const THREADS: usize = 2;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let start = Instant::now();
    match &arguments[..] {
        [command, old, new, patch] if command == Path::new("create") => create(old, new, patch)?,
        [command, old, patch, new] if command == Path::new("apply") => apply(old, patch, new)?,
        [command, pairs @ ..] if command == Path::new("measure") && pairs.len().is_multiple_of(2) => {
            return measure(pairs);
        }
        _ => return Err("usage: patch create OLD NEW PATCH | apply OLD PATCH NEW | measure OLD NEW ...".into()),
    }
    println!("{:.2} s, {} MiB", start.elapsed().as_secs_f64(), peak_memory().unwrap_or_default());
    Ok(())
}

fn create(old: &Path, new: &Path, patch: &Path) -> Result<(), Box<dyn Error>> {
    let old = Directory::read(old)?;
    let new = Directory::read(new)?;
    Ok(fs::write(patch, old.with_tree(|old| new.with_tree(|new| smaller_patch(old, new)))?)?)
}

/// Makes a plain patch, and one that sees through compressed files if that could save a fifth. Returns the smaller one.
fn smaller_patch(old: SourceTree<'_>, new: SourceTree<'_>) -> Result<Vec<u8>, Box<dyn Error>> {
    let diff = TreeDiff::new(old, new)?;
    let limits = CreateLimits::with_threads(THREADS);
    let plain = diff.create(limits)?;
    let recompressing = diff.create_recompressing(limits, &temporary_space()?, plain.len() as u64 / 5)?;
    Ok(recompressing.bytes.filter(|patch| patch.len() < plain.len()).unwrap_or(plain))
}

fn temporary_space() -> io::Result<TemporarySpace<'static>> {
    Ok(TemporarySpace::new(tempfile::tempfile()?, u64::MAX, &|| true))
}

fn apply(old: &Path, patch: &Path, new: &Path) -> Result<(), Box<dyn Error>> {
    let old = Directory::read(old)?;
    let mut new = NewDirectory { top: new, old: &old, file: None };
    Ok(old.with_tree(|tree| tree::apply(tree, File::open(patch)?, &mut new, &temporary_space()?))?)
}

/// Prints a table with a row for each pair. Each step runs as a process of its own, so that its memory is known.
fn measure(pairs: &[PathBuf]) -> Result<(), Box<dyn Error>> {
    let work = std::env::temp_dir().join(format!("updraft-delta-{}", std::process::id()));
    fs::create_dir_all(&work)?;
    println!("| new | MB | patch, KB | create | apply | MB/s |");
    println!("|---|---|---|---|---|---|");
    for (index, pair) in pairs.chunks_exact(2).enumerate() {
        let old = pair[0].as_os_str();
        let new = pair[1].as_os_str();
        let patch = work.join(format!("{index}.patch"));
        let result = work.join(index.to_string());
        let created = run(&["create".as_ref(), old, new, patch.as_os_str()])?;
        let applied = run(&["apply".as_ref(), old, patch.as_os_str(), result.as_os_str()])?;
        let seconds: f64 = applied.split(' ').next().unwrap_or_default().parse()?;
        let megabytes = Directory::read(&pair[1])?.kilobytes() / 1000.0;
        let kilobytes = fs::metadata(&patch)?.len() / 1000;
        let name = pair[1].display();
        println!("| {name} | {megabytes:.1} | {kilobytes} | {created} | {applied} | {:.0} |", megabytes / seconds);
    }
    Ok(fs::remove_dir_all(work)?)
}

/// Runs this program with other arguments. Returns the line that it prints.
fn run(arguments: &[&OsStr]) -> Result<String, Box<dyn Error>> {
    let output = Command::new(std::env::current_exe()?).args(arguments).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("{arguments:?} failed").into());
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Peak memory use of this process, in MiB. Only Linux reports it.
fn peak_memory() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(line.trim().trim_end_matches(" kB").parse::<u64>().ok()? / 1024)
}

/// A directory with its files and directories. Links are followed.
struct Directory {
    top: PathBuf,
    entries: Vec<TreeEntry>,
}

impl Directory {
    fn read(top: &Path) -> io::Result<Self> {
        let mut directory = Self { top: top.to_owned(), entries: Vec::new() };
        directory.add("")?;
        Ok(directory)
    }

    fn add(&mut self, below: &str) -> io::Result<()> {
        let mut names: Vec<_> = fs::read_dir(self.top.join(below))?.collect::<Result<_, _>>()?;
        names.sort_by_key(fs::DirEntry::file_name);
        for name in names {
            let path = format!("{below}{}", name.file_name().to_string_lossy());
            let metadata = fs::metadata(name.path())?;
            let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed();
            let is_directory = metadata.is_dir();
            let kind = if is_directory { EntryKind::Directory } else { EntryKind::File { length: metadata.len() } };
            self.entries.push(TreeEntry { path: path.clone(), mode: 0o644, modified, kind });
            if is_directory {
                self.add(&format!("{path}/"))?;
            }
        }
        Ok(())
    }

    /// Total size of all files.
    fn kilobytes(&self) -> f64 {
        let bytes: u64 = self.entries.iter().map(TreeEntry::length).sum();
        f64::from(u32::try_from(bytes / 1000).unwrap_or(u32::MAX))
    }

    fn with_tree<T>(&self, run: impl FnOnce(SourceTree<'_>) -> T) -> T {
        let open = |index: usize| -> io::Result<Box<dyn ReadSeek>> {
            Ok(Box::new(File::open(self.top.join(&self.entries[index].path))?))
        };
        run(SourceTree { entries: &self.entries, open: &open })
    }
}

/// Writes a new directory.
struct NewDirectory<'a> {
    top: &'a Path,
    old: &'a Directory,
    file: Option<File>,
}

impl TreeSink for NewDirectory<'_> {
    fn entry(&mut self, entry: &TreeEntry, same_as: Option<usize>) -> io::Result<()> {
        // The path comes from the patch, which may be malformed.
        if !Path::new(&entry.path).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("{:?} leads out of the tree", entry.path)));
        }
        let path = self.top.join(&entry.path);
        if entry.kind == EntryKind::Directory {
            return fs::create_dir_all(path);
        }
        fs::create_dir_all(path.parent().unwrap_or(self.top))?;
        if let Some(index) = same_as {
            fs::copy(self.old.top.join(&self.old.entries[index].path), path)?;
        } else {
            self.file = Some(File::create(path)?);
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.as_mut().map_or(Ok(()), |file| file.write_all(bytes))
    }
}
