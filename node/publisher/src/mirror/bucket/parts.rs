//! The parts of a multipart upload.

use std::io;

use bytes::Bytes;
use futures::TryStreamExt as _;

use crate::mirror::target::ByteStream;

/// Cuts a byte stream into parts of the requested lengths.
pub(super) struct PartReader {
    pub(super) content: ByteStream,
    pub(super) left_over: Bytes,
}

impl PartReader {
    /// Whether the stream has more bytes. If so, `left_over` holds the next bytes afterwards.
    async fn has_more(&mut self) -> io::Result<bool> {
        while self.left_over.is_empty() {
            match self.content.try_next().await? {
                Some(part) => self.left_over = part,
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    pub(super) async fn take(&mut self, length: u64) -> io::Result<Bytes> {
        let length = usize::try_from(length).map_err(io::Error::other)?;
        let mut part = Vec::with_capacity(length);
        while part.len() < length {
            if !self.has_more().await? {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "a file is shorter than it should be"));
            }
            let next = self.left_over.split_to(self.left_over.len().min(length - part.len()));
            part.extend_from_slice(&next);
        }
        Ok(part.into())
    }

    pub(super) async fn expect_end(&mut self) -> io::Result<()> {
        if self.has_more().await? { Err(io::Error::other("a file is longer than it should be")) } else { Ok(()) }
    }
}
