//! Temporary data that is too large for memory.

use std::cell::{Cell, RefCell};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;

/// The unit in which spools share the temporary file, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

trait TemporaryFile: Read + Write + Seek {}

impl<T: Read + Write + Seek> TemporaryFile for T {}

/// A file for the uncompressed data of compressed files, while a patch is made or applied.
pub struct TemporarySpace<'a> {
    file: RefCell<Box<dyn TemporaryFile>>,
    file_length: Cell<u64>,
    used_bytes: Cell<u64>,
    max_bytes: u64,
    should_continue: &'a dyn Fn() -> bool,
}

impl std::fmt::Debug for TemporarySpace<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TemporarySpace").field("max_bytes", &self.max_bytes).finish_non_exhaustive()
    }
}

impl<'a> TemporarySpace<'a> {
    /// Uses the empty `file` for one patch. The work fails before it needs more than `max_bytes`, and soon after
    /// `should_continue` returns `false`.
    pub fn new(
        file: impl Read + Write + Seek + 'static,
        max_bytes: u64,
        should_continue: &'a dyn Fn() -> bool,
    ) -> Self {
        let file = RefCell::new(Box::new(file) as Box<dyn TemporaryFile>);
        Self { file, file_length: Cell::new(0), used_bytes: Cell::new(0), max_bytes, should_continue }
    }

    /// No space, which is enough for a patch that decompresses nothing.
    pub fn none() -> Self {
        Self::new(io::empty(), 0, &|| true)
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes.get()
    }

    pub(crate) fn check_cancelled(&self) -> io::Result<()> {
        if (self.should_continue)() { Ok(()) } else { Err(io::Error::other("the work was cancelled")) }
    }

    /// Calls `run` with a spool whose space is free again afterwards. No other spool may grow meanwhile.
    pub(crate) fn with_scratch<T>(&self, run: impl FnOnce(&Spool<'_>) -> T) -> T {
        let file_length = self.file_length.get();
        let used_bytes = self.used_bytes.get();
        let result = run(&Spool::new(self));
        self.file_length.set(file_length);
        self.used_bytes.set(used_bytes);
        result
    }

    /// Returns the position of `chunk` in the file.
    fn append(&self, chunk: &[u8]) -> io::Result<u64> {
        self.check_cancelled()?;
        let mut file = self.file.borrow_mut();
        let position = self.file_length.get();
        file.seek(SeekFrom::Start(position))?;
        file.write_all(chunk)?;
        self.file_length.set(position + chunk.len() as u64);
        Ok(position)
    }
}

/// Bytes in a [`TemporarySpace`] that grow at their end, and can be read meanwhile.
pub(crate) struct Spool<'a> {
    space: &'a TemporarySpace<'a>,
    /// The position of each full chunk in the file.
    chunks: RefCell<Vec<u64>>,
    last_chunk: RefCell<Vec<u8>>,
}

impl<'a> Spool<'a> {
    pub(crate) fn new(space: &'a TemporarySpace<'a>) -> Self {
        Self { space, chunks: RefCell::default(), last_chunk: RefCell::default() }
    }

    pub(crate) fn length(&self) -> u64 {
        self.chunks.borrow().len() as u64 * CHUNK_BYTES as u64 + self.last_chunk.borrow().len() as u64
    }

    /// Reads `range`, as far as the spool has it.
    pub(crate) fn reader(&self, range: Range<u64>) -> SpoolReader<'_> {
        SpoolReader { spool: self, range, position: 0 }
    }
}

impl Write for &Spool<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut chunk = self.last_chunk.borrow_mut();
        let count = bytes.len().min(CHUNK_BYTES - chunk.len());
        let used = self.space.used_bytes() + count as u64;
        if used > self.space.max_bytes {
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, "the uncompressed data exceeds the space for it"));
        }
        self.space.used_bytes.set(used);
        chunk.extend(&bytes[..count]);
        if chunk.len() == CHUNK_BYTES {
            self.chunks.borrow_mut().push(self.space.append(&chunk)?);
            chunk.clear();
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) struct SpoolReader<'a> {
    spool: &'a Spool<'a>,
    range: Range<u64>,
    /// Counts from the start of `range`.
    position: u64,
}

impl Read for SpoolReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.spool.space.check_cancelled()?;
        let at = self.range.start.saturating_add(self.position);
        let left = self.range.end.min(self.spool.length()).saturating_sub(at);
        let chunk = (at / CHUNK_BYTES as u64) as usize;
        let offset = (at % CHUNK_BYTES as u64) as usize;
        let count = left.min(buffer.len().min(CHUNK_BYTES - offset) as u64) as usize;
        if let Some(start) = self.spool.chunks.borrow().get(chunk) {
            let mut file = self.spool.space.file.borrow_mut();
            file.seek(SeekFrom::Start(start + offset as u64))?;
            file.read_exact(&mut buffer[..count])?;
        } else if count > 0 {
            buffer[..count].copy_from_slice(&self.spool.last_chunk.borrow()[offset..offset + count]);
        }
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for SpoolReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let SeekFrom::Start(position) = to else { return Err(io::ErrorKind::Unsupported.into()) };
        self.position = position;
        Ok(position)
    }
}
