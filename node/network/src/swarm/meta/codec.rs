//! Reads and writes metadata messages: a big-endian `u32` length and that many bytes.
//!
//! libp2p clones the codec for each stream, writes the request with the clone and reads the response with the same
//! clone. So a clone knows how long the response may be.

use std::io;
use std::sync::Arc;

use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use libp2p::StreamProtocol;
use libp2p::request_response;
use tokio::sync::Semaphore;
use updraft_protocol::limits::MAX_META_REQUEST_BYTES;
use updraft_protocol::meta::{MetaRequest, MetaResponse};

/// Maximum total size of the responses being received on all streams, in KiB.
const MAX_RECEIVING_KIB: usize = 64 * 1024;
/// Step by which a receive buffer grows as data arrives, in bytes. The announced length is untrusted, so it is not
/// allocated at once.
const STEP_BYTES: usize = 64 * 1024;

/// A metadata response: encoded when outgoing, decoded when incoming. Identical outgoing responses share one buffer, so
/// a file is in memory only once even if hundreds of slow peers request it.
#[derive(Debug)]
pub(crate) enum ResponsePayload {
    Sent(Arc<Vec<u8>>),
    Received(MetaResponse),
}

/// The libp2p codec for one metadata request and its response.
#[derive(Debug, Clone)]
pub(crate) struct MetaCodec {
    /// Maximum size of the response to this stream's request.
    max_response_bytes: u64,
    receiving: Arc<Semaphore>,
}

impl MetaCodec {
    pub(super) fn new() -> Self {
        Self { max_response_bytes: 0, receiving: Arc::new(Semaphore::new(MAX_RECEIVING_KIB)) }
    }
}

fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

/// Reads a length-prefixed message. Fails if the announced length exceeds `limit` bytes.
async fn read_bounded(stream: &mut (impl AsyncRead + Unpin), limit: u64, budget: &Semaphore) -> io::Result<Vec<u8>> {
    let mut header = [0; 4];
    stream.read_exact(&mut header).await?;
    let announced = u32::from_be_bytes(header);
    if u64::from(announced) > limit {
        return Err(invalid(format!("a message of {announced} bytes; the most here is {limit}")));
    }
    let announced = usize::try_from(announced).map_err(invalid)?;
    let mut message = Vec::new();
    // A peer that announces much and sends little takes little of the budget.
    let mut taken = budget.acquire_many(0).await.map_err(invalid)?;
    while message.len() < announced {
        let start = message.len();
        message.resize(announced.min(start + STEP_BYTES), 0);
        let kib = u32::try_from((message.len() - start).div_ceil(1024)).map_err(invalid)?;
        taken.merge(budget.acquire_many(kib).await.map_err(invalid)?);
        stream.read_exact(&mut message[start..]).await?;
    }
    drop(taken);
    Ok(message)
}

async fn write_message(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(invalid)?;
    stream.write_all(&length.to_be_bytes()).await?;
    stream.write_all(message).await?;
    stream.flush().await
}

impl request_response::Codec for MetaCodec {
    type Protocol = StreamProtocol;
    type Request = MetaRequest;
    type Response = ResponsePayload;

    async fn read_request<T>(&mut self, _: &StreamProtocol, stream: &mut T) -> io::Result<MetaRequest>
    where
        T: AsyncRead + Unpin + Send,
    {
        // A request is too small to draw on the budget, which responses may have used up.
        let own = Semaphore::new(MAX_RECEIVING_KIB);
        let message = read_bounded(stream, MAX_META_REQUEST_BYTES, &own).await?;
        MetaRequest::decode(&message).map_err(invalid)
    }

    async fn read_response<T>(&mut self, _: &StreamProtocol, stream: &mut T) -> io::Result<ResponsePayload>
    where
        T: AsyncRead + Unpin + Send,
    {
        let message = read_bounded(stream, self.max_response_bytes, &self.receiving).await?;
        MetaResponse::decode(&message).map(ResponsePayload::Received).map_err(invalid)
    }

    async fn write_request<T>(&mut self, _: &StreamProtocol, stream: &mut T, request: MetaRequest) -> io::Result<()>
    where
        T: AsyncWrite + Unpin + Send,
    {
        self.max_response_bytes = request.max_response_bytes();
        write_message(stream, &request.encode()).await
    }

    async fn write_response<T>(&mut self, _: &StreamProtocol, io: &mut T, response: ResponsePayload) -> io::Result<()>
    where
        T: AsyncWrite + Unpin + Send,
    {
        match response {
            ResponsePayload::Sent(message) => write_message(io, &message).await,
            ResponsePayload::Received(response) => write_message(io, &response.encode()).await,
        }
    }
}
