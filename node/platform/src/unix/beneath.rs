//! Opens paths strictly below a directory, even while others write there.
//!
//! The kernel resolves the whole path in one go and refuses a symbolic link, a mount or `..` in it
//! (`openat2`, Linux 5.6). Where there is no `openat2`, every component is opened by itself, each
//! relative to the one before and following no link, which refuses the same but for mounts.
//!
//! No code here may resolve a path as a string: between the check of a name and its use somebody may put a link there
//! (TOCTOU).

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{self, Mode, OFlags};
use rustix::io::Errno;

use super::system::{PATH, open_beneath};

/// Maximum number of attempts to call `openat2`. The call fails with `EAGAIN` if a concurrent rename keeps the kernel
/// from resolving the path safely.
const MAX_TRIES: u32 = 16;

/// Set once the kernel turns out to lack `openat2`, so that the call is not tried again.
static WITHOUT_OPENAT2: AtomicBool = AtomicBool::new(false);

/// Opens `path`, one or more names separated by `/`, below `root`. Child processes do not inherit the descriptor. The
/// errors `ELOOP`, `ENOTDIR` and `EXDEV` mean that the path would lead out of `root`.
pub(super) fn open(root: BorrowedFd<'_>, path: &[u8], flags: OFlags, mode: Mode) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    if !WITHOUT_OPENAT2.load(Ordering::Relaxed) {
        match by_kernel(root, path, flags, mode) {
            // Some sandboxes return `EPERM` for calls that they do not know.
            Err(Errno::PERM) => {}
            Err(Errno::NOSYS) => WITHOUT_OPENAT2.store(true, Ordering::Relaxed),
            result => return result,
        }
    }
    by_component(root, path, flags, mode)
}

fn by_kernel(root: BorrowedFd<'_>, path: &[u8], flags: OFlags, mode: Mode) -> Result<OwnedFd, Errno> {
    let mut result = Err(Errno::AGAIN);
    for _ in 0..MAX_TRIES {
        result = open_beneath(root, path, flags, mode);
        if !matches!(result, Err(Errno::AGAIN | Errno::INTR)) {
            break;
        }
    }
    result
}

pub(super) fn by_component(root: BorrowedFd<'_>, path: &[u8], flags: OFlags, mode: Mode) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let names: Vec<&[u8]> = path.split(|byte| *byte == b'/').collect();
    let Some((last, directories)) = names.split_last() else { return Err(Errno::NOENT) };
    if names.iter().any(|name| matches!(*name, b"" | b"." | b"..")) {
        return Err(Errno::XDEV);
    }
    let mut opened: Option<OwnedFd> = None;
    for name in directories {
        let parent = opened.as_ref().map_or(root, AsFd::as_fd);
        let flags = PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        opened = Some(fs::openat(parent, *name, flags, Mode::empty())?);
    }
    fs::openat(opened.as_ref().map_or(root, AsFd::as_fd), *last, flags, mode)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    type Opener = fn(BorrowedFd<'_>, &[u8], OFlags, Mode) -> Result<OwnedFd, Errno>;

    const READ: OFlags = OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

    /// Both implementations must give the same results, whichever the kernel at hand would use.
    fn each_opener(test: impl Fn(Opener, BorrowedFd<'_>)) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let inside = directory.path().join("root");
        std::fs::create_dir_all(inside.join("a/b")).expect("directories");
        std::fs::write(inside.join("a/b/file"), b"inside").expect("a file");
        std::fs::write(directory.path().join("outside"), b"outside").expect("a file");
        symlink("..", inside.join("up")).expect("a link");
        symlink("a", inside.join("sideways")).expect("a link");
        symlink("../../../outside", inside.join("a/b/out")).expect("a link");
        let root = std::fs::File::open(&inside).expect("the root");
        for opener in [open as Opener, by_kernel, by_component] {
            if by_kernel(root.as_fd(), b"a", READ, Mode::empty()).is_err_and(|errno| errno == Errno::NOSYS)
                && std::ptr::fn_addr_eq(opener, by_kernel as Opener)
            {
                continue;
            }
            test(opener, root.as_fd());
        }
    }

    #[test]
    fn what_lies_below_is_opened() {
        each_opener(|opener, root| {
            assert!(opener(root, b"a/b/file", READ, Mode::empty()).is_ok());
            assert!(opener(root, b"a/b", READ | OFlags::DIRECTORY, Mode::empty()).is_ok());
        });
    }

    #[test]
    fn a_link_is_followed_neither_at_the_end_nor_on_the_way() {
        each_opener(|opener, root| {
            for path in [&b"up/outside"[..], b"a/b/out", b"sideways/b/file", b"sideways"] {
                let refused = opener(root, path, READ, Mode::empty()).expect_err("refused");
                assert!(matches!(refused, Errno::LOOP | Errno::NOTDIR), "{} {refused}", path.escape_ascii());
            }
        });
    }

    #[test]
    fn nothing_climbs_out() {
        each_opener(|opener, root| {
            for path in [&b".."[..], b"../outside", b"a/../../outside", b"/etc/passwd"] {
                let refused = opener(root, path, READ, Mode::empty()).expect_err("refused");
                assert_eq!(refused, Errno::XDEV, "{}", path.escape_ascii());
            }
        });
    }

    #[test]
    fn a_file_is_made_only_where_nothing_is() {
        each_opener(|opener, root| {
            let make = READ.difference(OFlags::RDONLY) | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
            let mode = Mode::from_raw_mode(0o644);
            assert!(opener(root, b"a/new", make, mode).is_ok());
            assert_eq!(opener(root, b"a/new", make, mode).expect_err("there already"), Errno::EXIST);
            assert_eq!(opener(root, b"a/b/out", make, mode).expect_err("a link is there"), Errno::EXIST);
            fs::unlinkat(root, "a/new", fs::AtFlags::empty()).expect("removed for the next way");
        });
    }
}
