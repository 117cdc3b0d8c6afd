//! Open files that travel with a request (`SCM_RIGHTS`). The node reads the file that its client opened, and not what
//! the node itself finds under that path: it may run as another user, or see another `/tmp`.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, SendAncillaryBuffer, SendAncillaryMessage, recvmsg, sendmsg,
};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::UnixStream;

use super::system::{RECEIVE, SEND};
use crate::lock::lock;

/// Maximum number of open files sent with one request: a release and the key that signs it.
const MAX_FILES: usize = 2;

/// Size of the ancillary data (`SCM_RIGHTS`) for `MAX_FILES` descriptors, in bytes.
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(MAX_FILES));

/// Sends the beginning of `bytes` together with `files`. Returns how many bytes were sent.
///
/// # Errors
///
/// If the socket fails, or would block.
pub fn send(socket: impl AsFd, bytes: &[u8], files: &[File]) -> io::Result<usize> {
    let descriptors: Vec<BorrowedFd<'_>> = files.iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !files.is_empty() && !control.push(SendAncillaryMessage::ScmRights(&descriptors)) {
        return Err(io::Error::other(format!("a request carries at most {MAX_FILES} files")));
    }
    Ok(sendmsg(socket, &[IoSlice::new(bytes)], &mut control, SEND)?)
}

/// Files that were received with a request.
#[derive(Debug, Clone, Default)]
pub struct ReceivedFiles(Arc<Mutex<Vec<File>>>);

impl ReceivedFiles {
    /// Removes and returns the files received so far, in the order in which they were sent.
    pub fn take(&self) -> Vec<File> {
        std::mem::take(&mut *lock(&self.0))
    }

    /// Reads bytes from `socket` into `buffer`, and stores the files that came with them. Files beyond [`MAX_FILES`]
    /// are closed.
    fn receive(&self, socket: impl AsFd, buffer: &mut [u8]) -> io::Result<usize> {
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received = recvmsg(socket, &mut [IoSliceMut::new(buffer)], &mut control, RECEIVE)?;
        let mut files = lock(&self.0);
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(descriptors) = message {
                let free = MAX_FILES.saturating_sub(files.len());
                files.extend(descriptors.take(free).map(File::from));
            }
        }
        Ok(received.bytes)
    }
}

/// The node's end of a connection to the local API. Reading from the stream also collects the open files that the
/// client sends.
#[derive(Debug)]
pub struct FileStream {
    pub(super) stream: UnixStream,
    pub files: ReceivedFiles,
}

impl FileStream {
    /// The name of the client's user, as the kernel reports it.
    pub fn peer_user(&self) -> Option<String> {
        self.stream.peer_cred().ok().map(|peer| super::access::user_name(peer.uid()))
    }
}

impl AsyncRead for FileStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.stream.poll_read_ready(context))?;
            let read = || self.files.receive(&self.stream, buffer.initialize_unfilled());
            match self.stream.try_io(Interest::READABLE, read) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(|count| buffer.advance(count))),
            }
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
