//! Calls that only Linux has. For other systems, see `apple.rs`.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use rustix::fs::{self, FileType, Mode, OFlags, ResolveFlags, Stat, StatVfsMountFlags};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::net::{RecvFlags, SendFlags};
use rustix::process::{Gid, Signal, Uid, set_parent_process_death_signal};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

/// Flag for `open`: gives a handle to a path without access to its content.
pub(super) const PATH: OFlags = OFlags::PATH;
/// Flag for `sendmsg`: a closed connection causes an error instead of `SIGPIPE`.
pub(super) const SEND: SendFlags = SendFlags::NOSIGNAL;
/// Flag for `recvmsg`: child processes do not inherit the received descriptors.
pub(super) const RECEIVE: RecvFlags = RecvFlags::CMSG_CLOEXEC;

/// Opens `path` below `root` with a single system call. Fails if the path contains a symbolic link, a mount point or
/// `..`.
pub(super) fn open_beneath(root: BorrowedFd<'_>, path: &[u8], flags: OFlags, mode: Mode) -> Result<OwnedFd, Errno> {
    let resolve =
        ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
    fs::openat2(root, path, flags, mode, resolve)
}

/// Syncs the whole file system that holds `file` (`syncfs`).
pub(super) fn sync_disk(file: impl AsFd) -> Result<(), Errno> {
    fs::syncfs(file)
}

/// Makes the empty file `to` a reflink of `from`: both share their blocks until one is changed. Returns false if the
/// file system cannot do that.
pub fn reflink(from: &File, to: &File) -> bool {
    fs::ioctl_ficlone(to, from).is_ok()
}

/// Creates a FIFO that only its owner may read and write.
pub(super) fn make_fifo(parent: BorrowedFd<'_>, name: &[u8]) -> Result<(), Errno> {
    fs::mknodat(parent, name, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)
}

pub(super) fn has_noexec_flag(flags: StatVfsMountFlags) -> bool {
    flags.contains(StatVfsMountFlags::NOEXEC)
}

pub(super) fn mode(bits: u32) -> Mode {
    Mode::from_raw_mode(bits)
}

/// The mode of a file, and the number of its device.
pub(super) fn mode_and_device(stat: &Stat) -> (u32, u64) {
    (stat.st_mode, stat.st_dev)
}

/// Reads only from the page cache.
pub(super) fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
    preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT)
}

/// Switches this thread, and the threads that it starts later, to `user` and `group`.
pub(super) fn become_user(user: Uid, group: Gid) -> Result<(), Errno> {
    set_thread_groups(&[group])
        .and_then(|()| set_thread_res_gid(group, group, group))
        .and_then(|()| set_thread_res_uid(user, user, user))
}

/// A path to the running executable, even if that was renamed or removed.
pub fn own_executable() -> PathBuf {
    "/proc/self/exe".into()
}

/// Makes the kernel kill this process when its parent exits.
pub(super) fn die_with_parent() -> Result<(), Errno> {
    // KILL, because the next parent may start at once; a node tolerates being killed at any point.
    set_parent_process_death_signal(Some(Signal::KILL))
}

/// Sets `TCP_USER_TIMEOUT`: the connection fails if sent data stays unacknowledged for this long.
///
/// # Errors
///
/// If the socket refuses the option.
pub fn set_user_timeout(socket: &socket2::Socket, timeout: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(timeout))
}

/// The address of a socket in the abstract namespace.
pub(super) fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}
