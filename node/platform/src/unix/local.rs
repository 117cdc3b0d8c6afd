//! The local API's socket in the data directory of its node, which only the node's user can connect to.
//!
//! A socket address holds a path of at most 108 bytes. If the path is longer, the directory is opened and the socket is
//! addressed through the descriptor.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
/// A client's end of a connection. Blocks.
pub use std::os::unix::net::UnixStream as Connection;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use socket2::{Domain, SockAddr, Socket, Type};

use super::access::{check_write, is_disk_full};
pub use super::fd_passing::{FileStream, ReceivedFiles, send};
use super::system;
use crate::atomic::{parent_of, with_temp_name};

/// The socket's name in the data directory.
const SOCKET_NAME: &str = "control.sock";

/// Maximum size of the path in a `sockaddr_un`, in bytes, including the final NUL.
const SUN_PATH_BYTES: usize = 108;

/// Time for which a client waits for a missing socket to appear. A node that is starting, or whose socket was removed,
/// creates the socket within this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between attempts to connect.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Maximum number of connections that wait for the node to accept them.
const BACKLOG: i32 = 128;

/// The path of the control socket of the node in `data_dir`.
pub fn socket_path(data_dir: &Path) -> PathBuf {
    data_dir.join(SOCKET_NAME)
}

/// Connects to the node in `data_dir`. Reads and writes fail after `timeout` without progress.
///
/// # Errors
///
/// If no node listens there, or this user may not connect.
pub fn connect(data_dir: &Path, timeout: Duration) -> io::Result<Connection> {
    let began = Instant::now();
    let connection = loop {
        match with_usable_path(&socket_path(data_dir), |path| Connection::connect(path)) {
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && began.elapsed() < CONNECT_TIMEOUT
                    && is_locked(data_dir) =>
            {
                std::thread::sleep(RETRY_DELAY);
            }
            connected => break connected?,
        }
    };
    connection.set_read_timeout(Some(timeout))?;
    connection.set_write_timeout(Some(timeout))?;
    Ok(connection)
}

/// Whether a running node holds the lock of the data directory.
pub fn is_locked(data_dir: &Path) -> bool {
    let Ok(file) = File::open(data_dir.join("lock")) else { return false };
    matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
}

/// The node's listener on the control socket.
#[derive(Debug)]
pub struct ControlListener {
    listener: tokio::net::UnixListener,
    socket: PathBuf,
}

impl ControlListener {
    /// Binds the control socket of the node in `data_dir`, as [`bind`] does. Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// If the socket cannot be created.
    pub fn bind(data_dir: &Path) -> io::Result<Self> {
        Self::new(bind(data_dir)?, socket_path(data_dir))
    }

    /// Binds a socket at `path` for this user and this group. Replaces the socket of a process that was killed.
    ///
    /// # Errors
    ///
    /// If the socket cannot be created.
    pub fn bind_for_group(path: &Path) -> io::Result<Self> {
        if with_usable_path(path, |path| Connection::connect(path)).is_ok() {
            return Err(io::Error::other("another program listens there"));
        }
        let listener = bind_at(path)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))?;
        Self::new(listener, path.to_owned())
    }

    fn new(listener: UnixListener, socket: PathBuf) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { listener: tokio::net::UnixListener::from_std(listener)?, socket })
    }

    /// Waits for the next client, and returns its connection.
    ///
    /// # Errors
    ///
    /// If the listener fails.
    pub async fn accept(&self) -> io::Result<FileStream> {
        let (stream, _) = self.listener.accept().await?;
        Ok(FileStream { stream, files: ReceivedFiles::default() })
    }

    /// Binds the socket again if its file was removed. Returns true if the socket was recreated.
    ///
    /// # Errors
    ///
    /// If the socket cannot be created.
    pub fn restore(&mut self) -> io::Result<bool> {
        let exists = self.socket.try_exists().unwrap_or(true);
        if !exists && let Some(data_dir) = self.socket.parent() {
            *self = Self::bind(data_dir)?;
        }
        Ok(!exists)
    }

    /// Stops listening, and removes the socket.
    pub fn close(self) {
        drop(self.listener);
        if let Err(error) = std::fs::remove_file(&self.socket) {
            tracing::debug!(%error, "the control socket was gone already");
        }
    }
}

/// Binds the control socket of the node in `data_dir` with mode 0600. Replaces the socket of a node that was killed.
/// The caller holds the lock of the data directory, so an existing socket cannot belong to a running node.
///
/// The node can start even on a full disk, because the new socket reuses the space that the old one frees.
///
/// # Errors
///
/// If the socket cannot be created.
pub fn bind(data_dir: &Path) -> io::Result<UnixListener> {
    bind_at(&socket_path(data_dir))
}

fn bind_at(path: &Path) -> io::Result<UnixListener> {
    match std::fs::symlink_metadata(path) {
        Ok(found) if !found.file_type().is_socket() => {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                format!("{} is in the way and is not a socket; move it elsewhere", path.display()),
            ));
        }
        Ok(_) => std::fs::remove_file(path)?,
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => {}
    }
    // The socket listens before it gets its name, so that no client finds one that refuses.
    let (listener, temp) = with_temp_name(parent_of(path), listen)?;
    std::fs::rename(&temp, path)?;
    // Nothing is left to remove.
    let _ = temp.keep();
    Ok(listener)
}

/// Creates a listening socket to which no other user can ever connect. The socket's mode is set before it starts
/// listening. Setting the umask instead would affect other threads.
fn listen(path: &Path) -> io::Result<UnixListener> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    let bound = with_usable_path(path, |path| socket.bind(&SockAddr::unix(path)?));
    bound.map_err(|error| explain_bind_error(parent_of(path), error))?;
    if let Err(error) = std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)) {
        // Some network shares have fixed modes. To connect, a user needs the right to write.
        let is_private = std::fs::metadata(path)?.permissions().mode() & 0o022 == 0;
        if !is_private {
            return Err(error);
        }
    }
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Explains why no socket can be made in a directory.
fn explain_bind_error(directory: &Path, error: io::Error) -> io::Error {
    if is_disk_full(&error) || check_write(directory).is_err() {
        return error;
    }
    let why = "the file system has no sockets, as folders that a virtual machine or a container shares with its host; use a data directory on a disk of its own";
    io::Error::other(format!("{error}: {why}"))
}

/// Calls `action` with a path to `socket` that is short enough for a socket address.
fn with_usable_path<T>(socket: &Path, action: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    if socket.as_os_str().len() < SUN_PATH_BYTES {
        return action(socket);
    }
    through_descriptor(socket, action)
}

fn through_descriptor<T>(socket: &Path, action: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    use std::os::fd::AsRawFd as _;

    use rustix::fs::{Mode, OFlags};

    let flags = system::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = rustix::fs::open(parent_of(socket), flags, Mode::empty())?;
    let name = socket.file_name().unwrap_or_default();
    action(&Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;
    use crate::test_util::FewInodes;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn greets(data_dir: &Path, listener: &UnixListener) {
        let mut client = connect(data_dir, TIMEOUT).expect("connects");
        let (mut server, _) = listener.accept().expect("accepts");
        server.write_all(b"hello").expect("writes");
        drop(server);
        let mut text = String::new();
        client.read_to_string(&mut text).expect("reads");
        assert_eq!(text, "hello");
    }

    #[test]
    fn only_the_owner_may_connect() {
        let dir = tempfile::tempdir().expect("a directory");
        let listener = bind(dir.path()).expect("binds");
        let mode = std::fs::metadata(socket_path(dir.path())).expect("is there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        greets(dir.path(), &listener);
    }

    #[test]
    fn the_socket_of_a_dead_node_is_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        drop(bind(dir.path()).expect("binds"));
        assert!(socket_path(dir.path()).exists(), "a dropped listener leaves its socket, as a killed node does");
        assert_eq!(connect(dir.path(), TIMEOUT).expect_err("nobody listens").kind(), io::ErrorKind::ConnectionRefused);
        let listener = bind(dir.path()).expect("binds again");
        greets(dir.path(), &listener);
    }

    #[tokio::test]
    async fn a_socket_that_somebody_removed_is_made_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut listener = ControlListener::bind(dir.path()).expect("binds");
        assert!(!listener.restore().expect("it is there"));
        std::fs::remove_file(socket_path(dir.path())).expect("removed");
        assert!(listener.restore().expect("binds again"));
        connect(dir.path(), TIMEOUT).expect("connects");
    }

    #[test]
    fn a_client_waits_for_the_socket_of_a_node_that_runs() {
        let dir = tempfile::tempdir().expect("a directory");
        let lock = File::create(dir.path().join("lock")).expect("created");
        lock.lock().expect("nobody has it");
        let path = dir.path().to_owned();
        let client = std::thread::spawn(move || connect(&path, TIMEOUT));
        let listener = bind(dir.path()).expect("binds");
        client.join().expect("no panic").expect("connects");
        drop(listener);
    }

    #[test]
    #[ignore = "needs root, to mount"]
    fn a_disk_without_free_inodes_reuses_that_of_the_old_socket() {
        let disk = FewInodes::mount(8);
        drop(bind(disk.path()).expect("binds"));
        disk.use_up();
        bind(disk.path()).expect("binds again");
    }

    #[test]
    fn a_file_at_the_sockets_path_is_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(socket_path(dir.path()), b"precious").expect("writes");
        assert_eq!(bind(dir.path()).expect_err("in the way").kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(socket_path(dir.path())).expect("still there"), b"precious");
    }

    #[test]
    fn a_file_system_without_sockets_is_named_and_a_full_one_is_not_blamed_for_that() {
        let dir = tempfile::tempdir().expect("a directory");
        let said = |kind: io::ErrorKind| explain_bind_error(dir.path(), kind.into()).to_string();
        assert!(said(io::ErrorKind::PermissionDenied).contains("has no sockets"));
        assert!(!said(io::ErrorKind::StorageFull).contains("has no sockets"));
    }

    #[test]
    fn a_data_directory_deeper_than_a_socket_address_works() {
        let dir = tempfile::tempdir().expect("a directory");
        let deep = dir.path().join("d".repeat(120)).join("e".repeat(200));
        std::fs::create_dir_all(&deep).expect("creates");
        let listener = bind(&deep).expect("binds");
        greets(&deep, &listener);
    }

    #[test]
    fn every_length_around_the_limit_works() {
        let dir = tempfile::tempdir().expect("a directory");
        let fixed = socket_path(dir.path()).as_os_str().len() + 1;
        for total in SUN_PATH_BYTES - 16..SUN_PATH_BYTES + 3 {
            let deep = dir.path().join("x".repeat(total - fixed));
            std::fs::create_dir(&deep).expect("creates");
            assert_eq!(socket_path(&deep).as_os_str().len(), total);
            let listener = bind(&deep).expect("binds");
            greets(&deep, &listener);
        }
    }
}
