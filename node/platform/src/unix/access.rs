//! Users and their rights: root works on a node's directory as its owner, and an error names the user and the file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, chown};
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Access, OFlags, access, fcntl_setfl, statvfs};
use rustix::io::Errno;
use rustix::process::{Gid, Uid, geteuid};

use super::file::{free_space, open_nonblocking};
use super::system;
pub use crate::common::is_disk_full;

/// Timeout for the first byte from a pipe: a command may have to fetch a key from a server.
const PIPE_TIMEOUT: Timespec = Timespec { tv_sec: 60, tv_nsec: 0 };

/// Opens a file that the user named by its path. Accepts a regular file, or a pipe such as a shell's `<(command)`. For
/// a pipe, fails if no data arrives within a minute.
///
/// # Errors
///
/// If the file cannot be opened.
pub fn open_named(path: &Path) -> io::Result<File> {
    let file = open_nonblocking(path)?;
    let kind = file.metadata()?.file_type();
    if kind.is_file() {
        return Ok(file);
    }
    if !kind.is_fifo() {
        return Err(io::Error::other("it is not a file"));
    }
    if poll(&mut [PollFd::new(&file, PollFlags::IN)], Some(&PIPE_TIMEOUT))? == 0 {
        return Err(io::Error::other("it is a pipe, and nothing was written to it within a minute"));
    }
    fcntl_setfl(&file, OFlags::empty())?;
    Ok(file)
}

/// Advice on how to run a command with root's rights.
pub const ELEVATION_ADVICE: &str = "put `sudo` before the command";

/// Whether this process runs as root (its effective user id is 0).
pub fn is_root() -> bool {
    geteuid().is_root()
}

/// The name of the user who runs this command. For root, that of the user who ran `sudo`, if any.
pub fn invoking_user() -> Option<String> {
    let sudo_user = std::env::var("SUDO_USER").ok().filter(|user| is_root() && !user.is_empty());
    Some(sudo_user.unwrap_or_else(|| user_name(geteuid().as_raw())))
}

/// The first bytes of an `SQLite` database.
const SQLITE_MAGIC: &[u8; 16] = b"SQLite format 3\0";

/// Returns the user and group that own a node's files. The owner of `state.db` counts, because a container may mount
/// one user's directory and run as another user. That file must be a real `SQLite` database: the directory's owner
/// could give its name to a link, or to any other file, such as the settings that root wrote.
fn owner(data_dir: &Path) -> Option<(Uid, Gid)> {
    let database = || -> io::Result<fs::Metadata> {
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        let mut file = OpenOptions::new().read(true).custom_flags(flags).open(data_dir.join("state.db"))?;
        let mut start = [0; SQLITE_MAGIC.len()];
        file.read_exact(&mut start)?;
        if start == *SQLITE_MAGIC { file.metadata() } else { Err(io::ErrorKind::InvalidData.into()) }
    };
    let found = database().or_else(|_| fs::metadata(data_dir)).ok()?;
    Some((Uid::from_raw(found.uid()), Gid::from_raw(found.gid())))
}

/// Returns the name of the user who owns the node's files in `data_dir`. `None` unless this process runs as root and
/// the owner is another user.
pub fn other_owner(data_dir: &Path) -> Option<String> {
    let (user, _) = owner(data_dir).filter(|(user, _)| is_root() && !user.is_root())?;
    Some(user_name(user.as_raw()))
}

/// Changes the owner of `path`, which root created, to the user who owns the node's files in `data_dir`.
///
/// # Errors
///
/// If the owner cannot be changed.
pub fn give_to_owner(path: &Path, data_dir: &Path) -> io::Result<()> {
    let Some((user, group)) = owner(data_dir) else { return Ok(()) };
    chown(path, Some(user.as_raw()), Some(group.as_raw()))
}

/// Switches this thread, and the threads that it starts later, to the user who owns `data_dir`.
///
/// Only root can switch users; for every other user the call changes nothing. Without the switch, files that a command
/// creates as root would belong to root, and a node that runs as another user could not read them. Returns the user's
/// name if the user changed.
pub fn become_owner(data_dir: &Path) -> Option<String> {
    let name = other_owner(data_dir)?;
    let (user, group) = owner(data_dir)?;
    match system::become_user(user, group) {
        Ok(()) => Some(name),
        Err(error) => {
            // A container may keep this right from its root. The work itself is still possible.
            tracing::warn!(%error, "new files in {} belong to root: this process cannot change its user", data_dir.display());
            None
        }
    }
}

/// Does `work` with the rights of the user that owns the node's directory; see [`become_owner`].
pub fn as_owner<T: Send>(data_dir: &Path, work: impl FnOnce() -> T + Send) -> T {
    if !is_root() {
        return work();
    }
    // Linux keeps these rights for each thread, so that the rest of the command goes on as root.
    let done = std::thread::scope(|scope| {
        let worker = scope.spawn(|| {
            become_owner(data_dir);
            work()
        });
        worker.join()
    });
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns the name of the user `uid`, or the number as text if `/etc/passwd` does not list the user.
pub(super) fn user_name(uid: u32) -> String {
    if uid == 0 {
        return "root".to_owned();
    }
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let number = uid.to_string();
    let found = users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == number).then(|| name.to_owned())
    });
    found.unwrap_or(number)
}

/// The entries of the data directory that only the node writes. Configuration and offline keys may well belong to
/// others.
const WRITTEN_BY_NODE: [&str; 8] =
    ["artifacts", "lock", "metadata", "node.key", "state.db", "state.db-shm", "state.db-wal", "targets"];

/// Finds files in `data_dir` that only the node should write, but that belong to another user. Returns that user's name
/// and the number of such files.
pub fn foreign_files(data_dir: &Path) -> Option<(String, u64)> {
    fn count(path: &Path, owner: u32, found: &mut (u32, u64)) {
        let Ok(metadata) = fs::symlink_metadata(path) else { return };
        if metadata.uid() != owner {
            *found = (metadata.uid(), found.1 + 1);
        }
        if metadata.is_dir() {
            for entry in fs::read_dir(path).into_iter().flatten().flatten() {
                count(&entry.path(), owner, found);
            }
        }
    }
    let (owner, _) = owner(data_dir)?;
    let mut found = (0, 0);
    for name in WRITTEN_BY_NODE {
        count(&data_dir.join(name), owner.as_raw(), &mut found);
    }
    (found.1 > 0).then(|| (user_name(found.0), found.1))
}

/// Checks that this process may create files in `directory`, or create the directory itself if it is missing. The error
/// explains why not.
///
/// # Errors
///
/// If this process may not write there.
pub fn may_write(directory: &Path) -> Result<(), String> {
    let Some(ancestor) = directory.ancestors().find(|ancestor| ancestor.exists()) else { return Ok(()) };
    check_write(ancestor).map_err(|error| explain(ancestor, &error))
}

/// Checks that this process may create files in `directory`.
///
/// # Errors
///
/// If this process may not write there.
pub fn check_write(directory: &Path) -> io::Result<()> {
    Ok(access(directory, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Whether the file system of `path` is mounted `noexec`.
pub fn is_noexec(path: &Path) -> bool {
    statvfs(path).is_ok_and(|found| system::has_noexec_flag(found.f_flag))
}

/// Formats an I/O error on `path` for people. If permissions or the file system caused the error, adds an explanation
/// and a remedy. All messages about files use this function.
pub fn explain(path: &Path, error: &io::Error) -> String {
    let why = match errno(error) {
        Some(Errno::ACCESS) => explain_denial(path),
        Some(Errno::NOSPC) => Some(explain_no_space(path).to_owned()),
        Some(errno) => explanation(errno).map(str::to_owned),
        None => None,
    };
    match why {
        Some(why) => format!("{error}: {why}"),
        None => error.to_string(),
    }
}

/// Returns the error number (errno) of `error`. If a library has wrapped the error, the number is derived from the
/// error's kind.
fn errno(error: &io::Error) -> Option<Errno> {
    Errno::from_io_error(error).or_else(|| match error.kind() {
        io::ErrorKind::StorageFull => Some(Errno::NOSPC),
        io::ErrorKind::QuotaExceeded => Some(Errno::DQUOT),
        io::ErrorKind::PermissionDenied => Some(Errno::ACCESS),
        io::ErrorKind::ReadOnlyFilesystem => Some(Errno::ROFS),
        _ => None,
    })
}

/// The cause and remedy of an error number, independent of the file.
fn explanation(errno: Errno) -> Option<&'static str> {
    let text = match errno {
        Errno::ROFS => {
            "it is mounted read-only, or the systemd unit of the node has ProtectSystem= and does not name the directory in ReadWritePaths="
        }
        Errno::PERM => {
            "FAT and some network shares have no links and no modes: use a directory on a local disk; on a local disk, `chattr +i` or a virus scanner protects the file"
        }
        Errno::OPNOTSUPP | Errno::NOSYS => {
            "the file system cannot do this, as FAT and some network shares; use a directory on a local disk"
        }
        Errno::NOLCK => {
            "the file system has no working locks, as NFS without its lock service; use a directory on a local disk"
        }
        Errno::DQUOT => "the quota of the node's user is used up; raise it, or remove files of this user",
        Errno::FBIG => {
            "the file system takes no file of this size, as FAT above 4 GiB; use a directory on another disk"
        }
        Errno::NAMETOOLONG => {
            "the file system takes only shorter names, as encrypted home directories; use a directory on another disk"
        }
        Errno::MFILE => "the node has too many open files; raise LimitNOFILE= in its systemd unit, or `ulimit -n`",
        Errno::NFILE => "all programs together have too many open files; raise `sysctl fs.file-max`",
        Errno::LOOP | Errno::NOTDIR => {
            "a symbolic link, or a file, is in its place or on the way to it, and is not followed"
        }
        Errno::XDEV => "these are two file systems: keep the whole directory on one",
        Errno::STALE => "the server of this network share has replaced it; mount it again",
        Errno::IO => "the disk failed; `dmesg` says more",
        _ => return None,
    };
    Some(text)
}

/// A file system with fewer free inodes than this number counts as having run out. The count need not be zero: a failed
/// operation may have needed several inodes, and has freed its own again.
const MIN_FREE_INODES: u64 = 16;

/// Explains whether the file system of `path` lacks space or inodes.
fn explain_no_space(path: &Path) -> &'static str {
    let found = path.ancestors().find_map(|ancestor| free_space(ancestor).ok());
    if found.and_then(|found| found.inodes).is_some_and(|inodes| inodes < MIN_FREE_INODES) {
        // Most tools show only the free space.
        "the file system has no inodes left, so it takes no more files, whatever space is free; remove files there (`df -i` counts them)"
    } else {
        "the disk is full; free some space there"
    }
}

/// Explains a "permission denied" error on `path`: names the file or directory that denies access, with its owner and
/// mode.
fn explain_denial(path: &Path) -> Option<String> {
    // To remove or rename a file, one must write in its directory.
    let mut entries = path.ancestors().filter(|entry| entry.exists());
    let first = entries.next()?;
    let refuses = |entry: &&Path| access(*entry, Access::WRITE_OK).is_err();
    let entry = [first].into_iter().chain(entries.next()).find(refuses).unwrap_or(first);
    let found = fs::metadata(entry).ok()?;
    let user = user_name(geteuid().as_raw());
    let entry = entry.display();
    let mode = found.mode() & 0o7777;
    if is_root() {
        return Some(format!(
            "modes do not stop root, so SELinux, AppArmor, a container or the server of a network share forbids it; '{entry}' has mode {mode:04o}"
        ));
    }
    let hidden = if mode == 0 { "; the systemd unit of the node hides it with ProtectHome=" } else { "" };
    let owner = user_name(found.uid());
    Some(format!(
        "user '{user}' has no right to it; '{entry}' belongs to user '{owner}' and has mode {mode:04o}{hidden}"
    ))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::test_util::*;

    #[test]
    #[ignore = "needs root"]
    fn what_root_does_in_a_users_directory_belongs_to_that_user() {
        let directory = other_users_directory();
        let file = directory.path().join("file");
        as_owner(directory.path(), || fs::write(&file, "x").expect("the owner may write"));
        let found = fs::metadata(&file).expect("written");
        assert_eq!((found.uid(), found.gid()), (OTHER_UID, OTHER_UID));
        assert!(is_root(), "the rest of the command is root's");
    }

    #[test]
    #[ignore = "needs root"]
    fn what_root_left_among_the_files_of_a_node_is_found() {
        let directory = other_users_directory();
        let data_dir = directory.path();
        as_owner(data_dir, || fs::create_dir(data_dir.join("metadata")).expect("the owner may write"));
        fs::write(data_dir.join("updraft.toml"), "").expect("writable");
        assert_eq!(foreign_files(data_dir), None, "the configuration may be root's");
        fs::write(data_dir.join("metadata/x"), "").expect("writable");
        assert_eq!(foreign_files(data_dir), Some(("root".to_owned(), 1)));
    }

    #[test]
    #[ignore = "needs root"]
    fn a_user_cannot_pass_off_a_file_of_root_as_the_database() {
        let directory = other_users_directory();
        let settings = directory.path().join("updraft.toml");
        let database = directory.path().join("state.db");
        fs::write(&settings, "# written by root, as the guides say\n").expect("writable");
        as_owner(directory.path(), || fs::rename(&settings, &database)).expect("it is his directory");
        let owner = || other_owner(directory.path());
        assert_eq!(owner().as_deref(), Some("54321"));
        fs::remove_file(&database).expect("writable");
        std::os::unix::fs::symlink("/etc/passwd", &database).expect("writable");
        assert_eq!(owner().as_deref(), Some("54321"));
        fs::remove_file(&database).expect("writable");
        fs::write(&database, [&SQLITE_MAGIC[..], &[0; 100]].concat()).expect("writable");
        assert_eq!(owner(), None, "a node of root runs here");
    }

    #[test]
    fn an_error_names_its_cause_and_what_helps() {
        for (errno, cause) in [
            (Errno::ROFS, "ReadWritePaths="),
            (Errno::NOLCK, "has no working locks"),
            (Errno::PERM, "have no links and no modes"),
            (Errno::NOSPC, "free some space there"),
            (Errno::MFILE, "LimitNOFILE="),
        ] {
            let text = explain(Path::new("/srv/nowhere"), &errno.into());
            assert!(text.contains(cause), "{text}");
        }
    }

    #[test]
    #[ignore = "needs root, to mount"]
    fn a_disk_without_inodes_is_not_called_full() {
        let disk = FewInodes::mount(8);
        let full = disk.use_up();
        let said = || explain(&disk.path().join("new"), &full);
        assert!(said().contains("no inodes left"), "{}", said());
        // As a download does with what it made before it failed.
        fs::remove_file(disk.path().join("file-0")).expect("there");
        assert!(said().contains("no inodes left"), "{}", said());
    }

    #[test]
    #[ignore = "needs root"]
    fn a_refusal_names_the_user_and_what_keeps_it_out() {
        let directory = other_users_directory();
        let theirs = tempfile::tempdir().expect("a directory");
        fs::set_permissions(theirs.path(), fs::Permissions::from_mode(0o700)).expect("writable");
        let secret = theirs.path().join("key.pem");
        let text = as_owner(directory.path(), || explain(&secret, &fs::read(&secret).expect_err("not theirs")));
        let expected = format!(
            "Permission denied (os error 13): user '{OTHER_UID}' has no right to it; '{}' belongs to user 'root' and has mode 0700",
            theirs.path().display()
        );
        assert_eq!(text, expected);
    }
}
