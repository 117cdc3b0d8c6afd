//! A mirror in a directory: of a web server, on a USB stick, or on a shared disk.
//!
//! Others may have written there, and root often runs the command. So no link below the directory is followed.

use std::fs::{File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Component, Path, PathBuf};

use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio_util::io::ReaderStream;
use updraft_platform::access;
use updraft_platform::atomic::{remove_leftovers, with_temp_name};
use updraft_platform::bounded;
use updraft_platform::dir::{Dir, is_path_escape};
use updraft_platform::file::{FileKind, FileStat, create_new, set_mode};
use updraft_protocol::digest::{Digest, Hasher};

use super::{ByteStream, MirrorSource, MirrorTarget};

/// Number of bytes written between two syncs of a file. Without syncs, the page cache would accept at once what a USB
/// stick needs minutes to write, and the progress display would be wrong.
const SYNC_BYTES: u64 = 32 * 1024 * 1024;
/// Size of one read from a file, in bytes.
const CHUNK_BYTES: usize = 256 * 1024;
/// Maximum depth of the directories that are listed. Bounds the recursion; no path of a mirror is that deep.
const MAX_DEPTH: usize = 16;

/// A mirror directory. Only one command writes to it at a time. Its methods block on the disk.
#[derive(Debug)]
pub struct MirrorDirectory {
    root: PathBuf,
    /// The open mirror directory, which holds a file lock if the system supports that.
    dir: Dir,
}

/// Adds the action, the path and advice to an I/O error.
fn explain(action: &str, path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot {action} {}: {}", path.display(), access::explain(path, error)))
}

/// Lists all files below `directory`, whose path in the mirror is `path`.
fn walk(directory: &Dir, path: &str, found: &mut Vec<(String, u64)>) -> io::Result<()> {
    for entry in directory.entries()? {
        let (name, kind) = entry?;
        let Ok(text) = str::from_utf8(&name) else { continue };
        let path = format!("{path}/{text}");
        match kind {
            FileKind::Directory if parents(&path).count() < MAX_DEPTH => walk(&directory.dir(&name)?, &path, found)?,
            FileKind::File => found.push((path, directory.stat(&name)?.size)),
            _ => {}
        }
    }
    Ok(())
}

/// The directories that lead to `path`, the outermost first.
fn parents(path: &str) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.match_indices('/').map(|(end, _)| &path.as_bytes()[..end])
}

async fn digest(mut content: ByteStream) -> io::Result<Digest> {
    let mut hasher = Hasher::new();
    while let Some(part) = content.try_next().await? {
        hasher.update(&part);
    }
    Ok(hasher.finish())
}

impl MirrorDirectory {
    /// Opens and locks an existing mirror directory. A missing directory is not created: a copy meant for an unmounted
    /// USB stick would fill another disk.
    ///
    /// # Errors
    ///
    /// If the directory is missing, or cannot be locked.
    pub fn open(root: &Path) -> io::Result<Self> {
        let dir = Dir::open(root).map_err(|error| explain("use", root, &error))?;
        if matches!(dir.file().try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(io::Error::other(format!("another `updraft mirror` writes in {}", root.display())));
        }
        remove_leftovers(root).map_err(|error| explain("write in", root, &error))?;
        Ok(Self { root: root.to_owned(), dir })
    }

    /// Refuses path traversal, because the path holds names from metadata. Also fails if the directory is no longer
    /// mounted.
    fn check(&self, path: &str) -> io::Result<()> {
        let now = Dir::open(&self.root).and_then(|root| FileStat::of(root.file()));
        if now.map_err(|error| explain("use", &self.root, &error))?.id != FileStat::of(self.dir.file())?.id {
            return Err(io::Error::other(format!("{} is not mounted any more", self.root.display())));
        }
        if Path::new(path).components().all(|part| matches!(part, Component::Normal(_))) {
            return Ok(());
        }
        Err(io::Error::other(format!("the repository has a file that no directory can have: {path}")))
    }

    /// Explains the failure of an action on a path in the mirror.
    fn failed(&self, action: &str, path: &str, error: &io::Error) -> io::Error {
        let path = self.root.join(path);
        if is_path_escape(error) {
            let advice = "its path has a link, a mount point or a file in place of a directory; remove that";
            return io::Error::other(format!("cannot {action} {}: {advice}", path.display()));
        }
        explain(action, &path, error)
    }

    fn open_file(&self, path: &str) -> io::Result<File> {
        let file = self.dir.read(path.as_bytes())?;
        if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is not a file")) }
    }

    /// Compares the mirror's release files with those of `from`, and removes damaged files so that the next copy writes
    /// them again. Returns how many were removed.
    ///
    /// # Errors
    ///
    /// If the source or the mirror fails.
    pub async fn remove_damaged(&self, from: &dyn MirrorSource) -> io::Result<u64> {
        let mut removed = 0;
        for prefix in ["targets", "sealed"] {
            for (path, _) in self.list(prefix).await? {
                // A file that the node does not have is obsolete, or not ours.
                let Some(expected) = from.open(&path).await? else { continue };
                let expected = digest(expected).await?;
                let file = self.open_file(&path).map_err(|error| self.failed("read", &path, &error))?;
                let file = tokio::fs::File::from_std(file);
                let actual = digest(ReaderStream::with_capacity(file, CHUNK_BYTES).boxed()).await;
                if actual.ok() != Some(expected) {
                    self.remove(&path).await?;
                    removed += 1;
                }
            }
        }
        Ok(removed)
    }

    async fn write(&self, path: &str, length: u64, mut content: ByteStream) -> io::Result<()> {
        self.check(path)?;
        let failed = |error: io::Error| self.failed("write", path, &error);
        let (mut file, temp) = with_temp_name(&self.root, |name| create_new(name, 0o644)).map_err(failed)?;
        let mut written = 0;
        let mut synced = 0;
        while let Some(part) = content.try_next().await? {
            file.write_all(&part).map_err(failed)?;
            written += part.len() as u64;
            if written - synced >= SYNC_BYTES {
                file.sync_data().map_err(failed)?;
                synced = written;
            }
        }
        if written != length {
            return Err(io::Error::other(format!("{path} has {length} bytes, and {written} came")));
        }
        // A web server runs as another user, whatever the umask is here. Many sticks have no permissions, and refuse to
        // change them.
        let _ = set_mode(&file, 0o644);
        file.sync_all().map_err(failed)?;
        // Directories are created only now, so that an interrupted copy leaves no empty ones.
        self.make_parents(path).map_err(failed)?;
        let name = temp.file_name().unwrap_or_default().as_encoded_bytes();
        self.dir.rename(name, &self.dir, path.as_bytes()).map_err(failed)?;
        // The temporary name is gone, so skip its removal.
        let _ = temp.keep();
        self.dir.sync_parent(path.as_bytes()).map_err(failed)
    }

    fn make_parents(&self, path: &str) -> io::Result<()> {
        for parent in parents(path) {
            if self.dir.create_dir(parent, 0o755)? {
                // As for files: whatever the umask, and only where the disk has permissions.
                let _ = set_mode(self.dir.dir(parent)?.file(), 0o755);
                self.dir.sync_parent(parent)?;
            }
        }
        Ok(())
    }
}

impl MirrorTarget for MirrorDirectory {
    fn put<'a>(&'a self, path: &'a str, length: u64, content: ByteStream) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(self.write(path, length, content))
    }

    fn get<'a>(&'a self, path: &'a str, max_bytes: u64) -> BoxFuture<'a, io::Result<Option<Vec<u8>>>> {
        Box::pin(async move {
            self.check(path)?;
            match self.open_file(path).and_then(|file| bounded::read_open(file, max_bytes)) {
                Ok(bytes) => Ok(Some(bytes)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(self.failed("read", path, &error)),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, io::Result<Vec<(String, u64)>>> {
        Box::pin(async move {
            self.check(prefix)?;
            let mut found = Vec::new();
            match self.dir.dir(prefix.as_bytes()).and_then(|directory| walk(&directory, prefix, &mut found)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.failed("read", prefix, &error)),
                _ => Ok(found),
            }
        })
    }

    fn remove<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.check(path)?;
            match self.dir.remove(path.as_bytes()) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(self.failed("remove", path, &error));
                }
                _ => {}
            }
            for parent in parents(path).rev() {
                // The directory is not empty.
                if self.dir.remove_dir(parent).is_err() {
                    break;
                }
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use bytes::Bytes;
    use futures::stream;

    use super::*;

    fn content(parts: &[&'static [u8]]) -> ByteStream {
        stream::iter(parts.iter().map(|&part| Ok(Bytes::from_static(part))).collect::<Vec<_>>()).boxed()
    }

    #[tokio::test]
    async fn a_file_is_there_once_it_is_whole_and_its_directories_go_with_it() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let copy = MirrorDirectory::open(scratch.path()).expect("opened");
        let path = "targets/a/b";
        copy.put(path, 5, content(&[b"one"])).await.expect_err("two bytes are missing");
        assert_eq!(copy.get(path, 9).await.expect("readable"), None);
        copy.put(path, 5, content(&[b"one", b"23"])).await.expect("written");
        assert_eq!(copy.get(path, 9).await.expect("readable").as_deref(), Some(&b"one23"[..]));
        copy.get(path, 4).await.expect_err("it is longer");
        assert_eq!(copy.list("targets").await.expect("listed"), [(path.to_owned(), 5)]);
        assert_eq!(copy.list("sealed").await.expect("listed"), []);
        copy.remove(path).await.expect("removed");
        copy.remove(path).await.expect("nothing to do");
        assert_eq!(fs::read_dir(scratch.path()).expect("readable").count(), 0);
    }

    #[test]
    fn everybody_may_read_a_copy_whatever_the_umask() {
        use std::os::unix::fs::PermissionsExt as _;
        let scratch = tempfile::tempdir().expect("a temporary directory");
        // The umask applies to the whole process.
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", "umask 077; exec \"$0\" --ignored --exact mirror::directory::tests::write_here"]);
        let program = std::env::current_exe().expect("this test");
        let output = shell.arg(program).env(WRITE_IN, scratch.path()).output().expect("a shell");
        assert!(output.status.success(), "{output:?}");
        for (path, mode) in [("targets", 0o755), ("targets/a", 0o755), ("targets/a/b", 0o644)] {
            let found = fs::metadata(scratch.path().join(path)).expect("written").permissions().mode();
            assert_eq!(found & 0o777, mode, "{path}");
        }
    }

    const WRITE_IN: &str = "UPDRAFT_TEST_WRITE_IN";

    /// Runs in the process that the test above starts.
    #[tokio::test]
    #[ignore = "subprocess: another test runs it"]
    async fn write_here() {
        let directory = std::env::var_os(WRITE_IN).expect("the parent test sets it");
        let copy = MirrorDirectory::open(Path::new(&directory)).expect("opened");
        copy.put("targets/a/b", 1, content(&[b"1"])).await.expect("written");
    }

    #[tokio::test]
    async fn nothing_is_written_elsewhere() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let stick = scratch.path().join("stick");
        fs::create_dir(&stick).expect("writable");
        let copy = MirrorDirectory::open(&stick).expect("opened");
        for path in ["../a", "/a", "a/../../b"] {
            copy.put(path, 1, content(&[b"1"])).await.expect_err(path);
        }
        // As if it was unmounted.
        fs::rename(&stick, scratch.path().join("pulled out")).expect("renamed");
        fs::create_dir(&stick).expect("writable");
        let error = copy.put("a", 1, content(&[b"1"])).await.expect_err("another directory");
        assert!(error.to_string().contains("not mounted"), "{error}");
        MirrorDirectory::open(&scratch.path().join("pulled out")).expect_err("it is in use");
    }

    #[tokio::test]
    async fn no_link_is_followed_at_any_depth() {
        let path = "targets/a/b";
        for link in ["targets", "targets/a", path] {
            let scratch = tempfile::tempdir().expect("a temporary directory");
            let stick = scratch.path().join("stick");
            let outside = scratch.path().join("outside");
            fs::create_dir(&stick).expect("writable");
            let copy = MirrorDirectory::open(&stick).expect("opened");
            copy.put(path, 6, content(&[b"secret"])).await.expect("written");
            // The link appears while the command runs.
            let moved = outside.join(link);
            fs::create_dir_all(moved.parent().expect("it has one")).expect("writable");
            fs::rename(stick.join(link), &moved).expect("moved");
            updraft_platform::file::symlink(&moved, stick.join(link)).expect("linked");

            copy.get(path, 9).await.expect_err(link);
            assert_eq!(copy.list("targets").await.unwrap_or_default(), [], "{link}");
            // A link at the end of the path is replaced, or removed, itself.
            assert_eq!(copy.put(path, 1, content(&[b"1"])).await.is_ok(), link == path);
            assert_eq!(copy.put("targets/a/c/d", 1, content(&[b"1"])).await.is_ok(), link == path);
            assert_eq!(copy.remove(path).await.is_ok(), link == path);
            assert_eq!(fs::read(outside.join(path)).expect("it is still there"), b"secret", "{link}");
            assert_eq!(fs::read_dir(outside.join("targets/a")).expect("readable").count(), 1, "{link}");
        }
    }
}
