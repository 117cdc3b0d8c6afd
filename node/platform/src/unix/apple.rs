//! macOS, without what only Linux has. It compiles; nobody has run it yet.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use rustix::fs::{Mode, OFlags, Stat, StatVfsMountFlags};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use rustix::process::{Gid, Uid};

pub(super) const PATH: OFlags = OFlags::empty();
pub(super) const SEND: SendFlags = SendFlags::empty();
pub(super) const RECEIVE: RecvFlags = RecvFlags::empty();

pub(super) fn open_beneath(_: BorrowedFd<'_>, _: &[u8], _: OFlags, _: Mode) -> Result<OwnedFd, Errno> {
    Err(Errno::NOSYS)
}

pub(super) fn sync_disk(_: impl AsFd) -> Result<(), Errno> {
    Err(Errno::NOSYS)
}

pub(super) fn make_fifo(_: BorrowedFd<'_>, _: &[u8]) -> Result<(), Errno> {
    Err(Errno::NOSYS)
}

pub(super) fn has_noexec_flag(_: StatVfsMountFlags) -> bool {
    false
}

pub(super) fn mode(bits: u32) -> Mode {
    // All that the node uses fit.
    Mode::from_raw_mode(u16::try_from(bits).unwrap_or_default())
}

pub(super) fn mode_and_device(stat: &Stat) -> (u32, u64) {
    (stat.st_mode.into(), stat.st_dev.cast_unsigned().into())
}

/// Always fails with `EAGAIN`: macOS cannot read from the page cache alone.
pub(super) fn read_cached(_: &File, _: &mut [u8], _: u64) -> Result<usize, Errno> {
    Err(Errno::AGAIN)
}

/// Always fails with `ENOSYS`: on macOS, a single thread cannot change its user.
pub(super) fn become_user(_: Uid, _: Gid) -> Result<(), Errno> {
    Err(Errno::NOSYS)
}

pub fn own_executable() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| "updraft".into())
}

pub(super) fn die_with_parent() -> Result<(), Errno> {
    Err(Errno::NOSYS)
}

/// Does nothing: macOS eventually drops a dead connection by itself.
pub fn set_user_timeout(_: &socket2::Socket, _: Duration) -> io::Result<()> {
    Ok(())
}

pub(super) fn abstract_address(_: &[u8]) -> io::Result<SocketAddr> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Makes no reflink, and returns false.
pub fn reflink(_: &File, _: &File) -> bool {
    false
}
