//! Storage for a mirror of the repository: files by path, such as `metadata/timestamp.json`.

use std::io;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

/// The bytes of a file, in chunks of any length. An error ends the stream.
pub type ByteStream = BoxStream<'static, io::Result<Bytes>>;

/// Storage that keeps files by path. Every component of a path is a plain name:
/// `sealed/releases/editor/1.0.0/any/app.zip`.
///
/// Error messages say what to do, and need no further context.
pub trait MirrorTarget: Send + Sync {
    /// Writes a file atomically. Fails if the content has another length than `length`.
    fn put<'a>(&'a self, path: &'a str, length: u64, content: ByteStream) -> BoxFuture<'a, io::Result<()>>;

    /// Reads a whole file; `None` if it does not exist. Fails if it is larger than `max_bytes`.
    fn get<'a>(&'a self, path: &'a str, max_bytes: u64) -> BoxFuture<'a, io::Result<Option<Vec<u8>>>>;

    /// Lists the paths and lengths of all files below a directory, such as `sealed`.
    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, io::Result<Vec<(String, u64)>>>;

    /// Removes a file. A missing file is no error.
    fn remove<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<()>>;
}
