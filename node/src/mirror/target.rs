//! Where a copy of the repository is kept: files by path, `metadata/timestamp.json`.

use std::io;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

/// The bytes of a file, in parts of any length. An error ends them.
pub(crate) type ByteStream = BoxStream<'static, io::Result<Bytes>>;

/// A place that keeps files by path, in which all components are names: `sealed/releases/editor/1.0.0/any/app.zip`.
///
/// Errors say what to do, and need nothing before them.
pub(crate) trait MirrorTarget: Send + Sync {
    /// Writes a file. A reader sees all of it, or what was there before. Content of another length is an error.
    fn put<'a>(&'a self, path: &'a str, length: u64, content: ByteStream) -> BoxFuture<'a, io::Result<()>>;

    /// A whole file; `None` if there is none. One with more bytes than `at_most` is an error.
    fn get<'a>(&'a self, path: &'a str, max_bytes: u64) -> BoxFuture<'a, io::Result<Option<Vec<u8>>>>;

    /// The paths of all files below a directory (`sealed`), and their lengths.
    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, io::Result<Vec<(String, u64)>>>;

    /// Removes a file. If there is none, nothing is to be done.
    fn remove<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<()>>;
}
