//! Web seeds that are directories: a copy of the repository on a USB stick, or on a disk that machines share. Its
//! releases are not encrypted.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use tokio::time::timeout;
use updraft_platform::access;
use updraft_platform::bounded;
use updraft_platform::file::{FileExt as _, open_nonblocking};
use updraft_platform::tasks::blocking;

use super::{BLOCK_TIMEOUT, WebBlockRequest, WebSeedClient};

const NO_COPY: &str = "no copy of the repository is there; `updraft mirror DIR --plain` makes one";
const NO_RELEASE: &str =
    "the copy does not have the release, or only encrypted; `updraft mirror DIR --plain` completes it";

fn open(path: &Path) -> io::Result<File> {
    let file = open_nonblocking(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is not a file")) }
}

/// Applies `read` to the file at `path`; `None` if there is no such file.
async fn read_from<T: Send + 'static>(
    path: PathBuf,
    read: impl FnOnce(File) -> io::Result<T> + Send + 'static,
) -> Result<Option<T>, String> {
    let reading = blocking(move || match open(&path).and_then(read) {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("it cannot be read: {}", access::explain(&path, &error))),
    });
    timeout(BLOCK_TIMEOUT, reading).await.map_err(|_| "it takes too long to read it".to_owned())?
}

impl WebSeedClient {
    /// Whether this web seed is a directory rather than a server.
    pub(super) fn is_directory(&self) -> bool {
        self.base.scheme() == "file"
    }

    fn local_path(&self, path: &str) -> Result<PathBuf, String> {
        self.url(path).to_file_path().map_err(|()| NO_COPY.to_owned())
    }

    /// Reads a whole file from the directory; `None` if the directory does not have the file.
    pub(super) async fn read_file(&self, path: &str, max_bytes: u64) -> Result<Option<Vec<u8>>, String> {
        let found = read_from(self.local_path(path)?, move |file| bounded::read_open(file, max_bytes)).await?;
        if found.is_none() && tokio::fs::metadata(self.local_path("metadata")?).await.is_err() {
            return Err(NO_COPY.to_owned());
        }
        Ok(found)
    }

    /// Reads the requested blocks from the web seed's directory, one by one, and removes each request from the queue
    /// `run`.
    pub(super) async fn read_blocks(&self, run: &mut VecDeque<WebBlockRequest>) -> Result<(), String> {
        while let Some(WebBlockRequest { path, block, .. }) = run.front() {
            let block = *block;
            let read = move |file: File| {
                let mut bytes = vec![0; block.length as usize];
                file.read_exact_at(&mut bytes, block.offset).map(|()| bytes)
            };
            let bytes = read_from(self.local_path(path)?, read).await?.ok_or(NO_RELEASE)?;
            if let Some(wanted) = run.pop_front() {
                self.handle_block(&wanted, bytes, None).await;
            }
        }
        Ok(())
    }
}
