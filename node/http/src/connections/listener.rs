//! The sockets on which servers accept connections.

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use updraft_platform::local::{ControlListener, FileStream};

/// A source of connections.
pub trait Listener: Send {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// Waits for a connection. Returns it with the client's address, unless the socket is local.
    fn next_connection(&mut self) -> impl Future<Output = io::Result<(Self::Stream, Option<IpAddr>)>> + Send;

    /// Stops listening, and removes the socket's file if it has one.
    fn shut_down(self);
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn next_connection(&mut self) -> io::Result<(TcpStream, Option<IpAddr>)> {
        let (stream, address) = self.accept().await?;
        // Small responses are sent at once. A failure here costs time, not correctness.
        let _ = stream.set_nodelay(true);
        Ok((stream, Some(address.ip().to_canonical())))
    }

    fn shut_down(self) {}
}

impl Listener for ControlListener {
    type Stream = FileStream;

    async fn next_connection(&mut self) -> io::Result<(FileStream, Option<IpAddr>)> {
        Ok((self.accept().await?, None))
    }

    fn shut_down(self) {
        self.close();
    }
}
