//! The local API: a named pipe that only administrators, the system and the node's user can open.
//!
//! Any user may create a pipe of any name (pipe squatting). So the name is random, and is kept in a file that only
//! authorised users can read.

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::windows::named_pipe::{ClientOptions, NamedPipeClient, NamedPipeServer, ServerOptions};
use tokio::runtime::Runtime;
use tokio::time::timeout;
use updraft_platform_windows::listen;

use crate::atomic;

/// The file with the name of the pipe, in the data directory.
const FILE_NAME: &str = "control.sock";

/// ACL of the pipe: full access for `SYSTEM`, administrators and its creator.
const PIPE_SDDL: &str = "D:P(A;;FA;;;SY)(A;;FA;;;BA)(A;;FA;;;OW)";

/// Time that a starting node may take to create its pipe.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between two attempts to connect.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The path of the file in `data_dir` that holds the name of the node's named pipe.
pub fn socket_path(data_dir: &Path) -> PathBuf {
    data_dir.join(FILE_NAME)
}

/// Whether a node holds the lock of the data directory.
pub fn is_locked(data_dir: &Path) -> bool {
    let Ok(file) = File::open(data_dir.join("lock")) else { return false };
    matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
}

/// The client's end of a connection, with blocking I/O.
#[derive(Debug)]
pub struct Connection {
    pipe: NamedPipeClient,
    runtime: Runtime,
    idle_timeout: Duration,
}

/// Connects to the node in `data_dir`. A read or write fails after `idle_timeout` without progress.
///
/// # Errors
///
/// If no node listens there, or this user may not connect.
pub fn connect(data_dir: &Path, idle_timeout: Duration) -> io::Result<Connection> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let started = Instant::now();
    loop {
        let opened = fs::read_to_string(socket_path(data_dir)).and_then(|name| {
            // The pipe name of a node that has exited may belong to another user by now.
            if !is_locked(data_dir) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let _inside = runtime.enter();
            ClientOptions::new().open(name)
        });
        match opened {
            Ok(pipe) => return Ok(Connection { pipe, runtime, idle_timeout }),
            Err(error)
                if error.kind() == io::ErrorKind::PermissionDenied
                    || started.elapsed() > CONNECT_TIMEOUT
                    || !is_locked(data_dir) =>
            {
                return Err(error);
            }
            Err(_) => std::thread::sleep(RETRY_DELAY),
        }
    }
}

impl Connection {
    fn wait<T>(&mut self, operation: impl AsyncFnOnce(&mut NamedPipeClient) -> io::Result<T>) -> io::Result<T> {
        let pipe = &mut self.pipe;
        let idle_timeout = self.idle_timeout;
        self.runtime.block_on(async { timeout(idle_timeout, operation(pipe)).await? })
    }
}

impl io::Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.wait(async |pipe| pipe.read(buffer).await) {
            // A broken pipe is how the other end closes the connection.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(0),
            read => read,
        }
    }
}

impl io::Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait(async |pipe| pipe.write(bytes).await)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends nothing, because Windows does not pass open files with a request: the node opens the request's paths itself.
/// On Unix, this function sends the files with the start of the request.
pub fn send(_: &Connection, _: &[u8], _: &[File]) -> io::Result<usize> {
    Ok(0)
}

/// The files that were received with a request. Always empty on Windows.
#[derive(Debug, Clone, Default)]
pub struct ReceivedFiles;

impl ReceivedFiles {
    #[expect(clippy::unused_self, reason = "elsewhere there are some")]
    pub fn take(&self) -> Vec<File> {
        Vec::new()
    }
}

/// The node's end of a local API connection. Unlike on Unix, it carries no open files.
#[derive(Debug)]
pub struct FileStream {
    stream: NamedPipeServer,
    pub files: ReceivedFiles,
}

impl FileStream {
    /// Always `None`: the node takes the client's word for its user.
    #[expect(clippy::unused_self, reason = "Unix asks the connection")]
    pub fn peer_user(&self) -> Option<String> {
        None
    }
}

impl AsyncRead for FileStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_read(context, buffer) {
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::BrokenPipe => Poll::Ready(Ok(())),
            read => read,
        }
    }
}

impl AsyncWrite for FileStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// The node's listener on the named pipe.
#[derive(Debug)]
pub struct ControlListener {
    name: String,
    /// The pipe instance for the next client.
    next: NamedPipeServer,
    file: PathBuf,
}

/// Creates a pipe instance for one client. With `first`, fails if the pipe exists.
fn instance(name: &str, first: bool) -> io::Result<NamedPipeServer> {
    listen(ServerOptions::new().first_pipe_instance(first), OsStr::new(name), PIPE_SDDL)
}

/// Creates a pipe with a random name, and returns that name too. Must be called within a tokio runtime.
pub(super) fn create_pipe() -> io::Result<(String, NamedPipeServer)> {
    let name = format!(r"\\.\pipe\updraft-{:016x}", getrandom::u64().map_err(io::Error::other)?);
    instance(&name, true).map(|pipe| (name, pipe))
}

impl ControlListener {
    /// Makes the pipe of the node in `data_dir`, whose lock the caller holds. Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// If the socket cannot be created.
    pub fn bind(data_dir: &Path) -> io::Result<Self> {
        let (name, next) = create_pipe()?;
        let file = socket_path(data_dir);
        atomic::write(&file, name.as_bytes(), 0o600)?;
        Ok(Self { name, next, file })
    }

    /// Always fails: proxies do not connect to named pipes.
    ///
    /// # Errors
    ///
    /// If the socket cannot be created.
    pub fn bind_for_group(_: &Path) -> io::Result<Self> {
        Err(io::Error::other("the dashboard serves a proxy only on Linux and macOS"))
    }

    /// Waits for the next client.
    ///
    /// # Errors
    ///
    /// If the listener fails.
    pub async fn accept(&mut self) -> io::Result<FileStream> {
        let connected = self.next.connect().await;
        let stream = std::mem::replace(&mut self.next, instance(&self.name, false)?);
        connected.map(|()| FileStream { stream, files: ReceivedFiles })
    }

    /// Recreates the file that holds the pipe's name, if that file is missing. Returns true if it was recreated.
    ///
    /// # Errors
    ///
    /// If the socket cannot be created.
    pub fn restore(&mut self) -> io::Result<bool> {
        let is_there = self.file.try_exists().unwrap_or(true);
        if !is_there {
            atomic::write(&self.file, self.name.as_bytes(), 0o600)?;
        }
        Ok(!is_there)
    }

    /// Stops listening, and removes the file that holds the pipe's name.
    pub fn close(self) {
        drop(self.next);
        if let Err(error) = fs::remove_file(&self.file) {
            tracing::debug!(%error, "the file with the name of the pipe was gone already");
        }
    }
}
