//! The canonical tar encoding of a tree: its writer and its reader.
//!
//! Headers are those of GNU tar. Names and targets that do not fit are in records `L` and `K` (pax would require
//! UTF-8), capabilities in a pax record: readers that do not know it unpack the file without. The owner is 0:0
//! without names, times are whole seconds. Two blocks of zeros end the stream.
//!
//! The reader accepts only this encoding. It encodes each entry again and compares the bytes, so an entry has no second
//! encoding, and no part of a header goes unchecked.

use std::io::{self, Read, Write};

use tar::{EntryType, Header};

use super::attributes::EntryAttributes;
use super::entry::{EntryError, EntryObject, EntryProblem, EntryValidator, MAX_PATH_BYTES, RelPath, ValidEntry};

const BLOCK_BYTES: u64 = 512;

/// Key of the pax record that holds a file's capabilities, as GNU tar and bsdtar write it.
const CAPABILITIES: &str = "SCHILY.xattr.security.capability";

const LONG_NAME: &[u8] = b"././@LongLink";

pub(super) const ZEROS: [u8; 1024] = [0; 1024];

/// Reads and validates the entries of a canonical tar stream. [`Read`] yields the data of the current entry.
#[derive(Debug)]
pub(super) struct TarReader<R> {
    inner: R,
    validator: EntryValidator,
    /// Number of unread bytes of the current entry's data. `padding` counts those after the data.
    data_left: u64,
    padding: u64,
    /// The header blocks of the current entry.
    head: Vec<u8>,
}

impl<R: Read> TarReader<R> {
    pub(super) fn new(inner: R) -> Self {
        Self { inner, validator: EntryValidator::new(), data_left: 0, padding: 0, head: Vec::new() }
    }

    /// Number of entries read so far.
    pub(super) fn entries(&self) -> u64 {
        self.validator.entries()
    }

    /// Reads the next entry. Returns `None` at the end of the stream, after reading its last byte.
    pub(super) fn next(&mut self) -> io::Result<Option<(ValidEntry, EntryAttributes)>> {
        io::copy(self, &mut io::sink())?;
        self.head.clear();
        let padding = self.read_blocks(self.padding)?;
        if self.head[padding].iter().any(|byte| *byte != 0) {
            return Err(invalid_data("there is data between its entries"));
        }
        self.head.clear();
        let mut path = None;
        let mut link = None;
        let mut capabilities = None;
        let header = loop {
            let at = self.read_blocks(BLOCK_BYTES)?.start;
            let mut header = Header::new_old();
            header.as_mut_bytes().copy_from_slice(&self.head[at..]);
            let slot = match header.entry_type() {
                EntryType::GNULongName => &mut path,
                EntryType::GNULongLink => &mut link,
                EntryType::XHeader => &mut capabilities,
                _ => break header,
            };
            *slot = Some(self.read_extension(header.entry_size()?)?);
        };
        if self.head.iter().all(|byte| *byte == 0) {
            return self.end();
        }
        let path = path.unwrap_or_else(|| header.path_bytes().into_owned());
        let link = link.or_else(|| header.link_name_bytes().map(Into::into)).unwrap_or_default();
        let mode = header.mode()?;
        let modified = header.mtime()?.try_into().map_err(io::Error::other)?;
        let capabilities = capabilities.map(|record| pax_value(&record).into());
        let attributes = EntryAttributes { mode, modified, capabilities };
        self.entry(&path, &link, &header, &attributes).map(|entry| Some((entry, attributes)))
    }

    fn entry(
        &mut self,
        path: &[u8],
        link: &[u8],
        header: &Header,
        attributes: &EntryAttributes,
    ) -> io::Result<ValidEntry> {
        let size = header.entry_size()?;
        let non_canonical = || io::Error::from(EntryError::new(path, EntryProblem::NonCanonical));
        let path = RelPath::parse(path.strip_suffix(b"/").unwrap_or(path))?;
        let object = match header.entry_type() {
            EntryType::Directory => EntryObject::Directory,
            EntryType::Regular => EntryObject::File { size },
            EntryType::Symlink => EntryObject::Symlink { target: link.into() },
            EntryType::Link => EntryObject::HardLink { target: RelPath::parse(link)? },
            _ => return Err(non_canonical()),
        };
        let valid = self.validator.validate(path, object)?;
        let mut written = TarWriter::new(Vec::with_capacity(self.head.len()));
        written.header(&valid, attributes)?;
        if written.inner != self.head {
            return Err(non_canonical());
        }
        self.data_left = size;
        self.padding = padding(size);
        Ok(valid)
    }

    /// Reads the second of the two zero blocks that end a tar stream, and checks that no data follows.
    fn end<T>(&mut self) -> io::Result<Option<T>> {
        self.read_blocks(BLOCK_BYTES)?;
        if self.head == ZEROS && self.inner.read(&mut [0])? == 0 {
            return Ok(None);
        }
        Err(invalid_data("it goes on after its end"))
    }

    /// Reads the data of an extension record: a long name, a long link target or a pax record.
    fn read_extension(&mut self, size: u64) -> io::Result<Vec<u8>> {
        // One more byte for the final NUL. Bounds how much a header can make the reader buffer.
        if size > MAX_PATH_BYTES as u64 + 1 || self.head.len() > 8 * MAX_PATH_BYTES {
            return Err(invalid_data("a name or a header in it is too long"));
        }
        let at = self.read_blocks(size + padding(size))?.start;
        let size = usize::try_from(size).map_err(io::Error::other)?;
        let bytes = &self.head[at..at + size];
        Ok(bytes.strip_suffix(&[0]).unwrap_or(bytes).into())
    }

    /// Appends the next `bytes` bytes of the stream to the buffer `head`, and returns their range in that buffer.
    fn read_blocks(&mut self, bytes: u64) -> io::Result<std::ops::Range<usize>> {
        let at = self.head.len();
        self.head.resize(at + usize::try_from(bytes).map_err(io::Error::other)?, 0);
        self.inner.read_exact(&mut self.head[at..])?;
        Ok(at..self.head.len())
    }
}

impl<R: Read> Read for TarReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limit = usize::try_from(self.data_left).unwrap_or(usize::MAX).min(buffer.len());
        let read = self.inner.read(&mut buffer[..limit])?;
        if read == 0 && limit > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.data_left -= read as u64;
        Ok(read)
    }
}

fn invalid_data(detail: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail)
}

fn padding(size: u64) -> u64 {
    // A size that overflows here is refused later, when its data turns out to be missing.
    size.checked_next_multiple_of(BLOCK_BYTES).unwrap_or(size) - size
}

/// Encodes the file capabilities `value` as a pax record, `LENGTH KEY=VALUE\n`. `LENGTH` includes its own digits.
fn pax_record(value: &[u8]) -> Vec<u8> {
    let rest = CAPABILITIES.len() + value.len() + 3;
    let digits = (1..9).find(|digits| (rest + digits).to_string().len() == *digits).unwrap_or_default();
    [format!("{} {CAPABILITIES}=", rest + digits).as_bytes(), value, b"\n"].concat()
}

fn pax_value(record: &[u8]) -> &[u8] {
    let value = record.iter().position(|byte| *byte == b'=').map_or(record, |equals| &record[equals + 1..]);
    value.strip_suffix(b"\n").unwrap_or(value)
}

/// Writes a directory tree as a tar stream in Updraft's canonical (reproducible) encoding.
#[derive(Debug)]
pub(super) struct TarWriter<W> {
    inner: W,
}

impl<W: Write> TarWriter<W> {
    pub(super) fn new(inner: W) -> Self {
        Self { inner }
    }

    /// Writes the header of `entry`. For a file, the caller must then write all of its data and call [`Self::pad`].
    pub(super) fn header(&mut self, entry: &ValidEntry, attributes: &EntryAttributes) -> io::Result<()> {
        let (entry_type, mode, size) = match &entry.object {
            // Every user who runs the program must be able to enter the root.
            EntryObject::Directory if entry.path.is_root() => (EntryType::Directory, 0o755, 0),
            EntryObject::Directory => (EntryType::Directory, attributes.directory_mode(), 0),
            EntryObject::File { size } => {
                (EntryType::Regular, attributes.file_mode() | attributes.privileged_bits(), *size)
            }
            EntryObject::Symlink { .. } => (EntryType::Symlink, 0o777, 0),
            EntryObject::HardLink { .. } => (EntryType::Link, attributes.file_mode(), 0),
        };
        let mut path = entry.path.as_bytes().to_vec();
        let target = match &entry.object {
            EntryObject::Symlink { target } => &target[..],
            EntryObject::HardLink { target } => target.as_bytes(),
            EntryObject::Directory => {
                path.extend_from_slice(if path.is_empty() { b"./" } else { b"/" });
                &[]
            }
            EntryObject::File { .. } => &[],
        };
        if let (EntryObject::File { .. }, Some(capabilities)) = (&entry.object, &attributes.capabilities) {
            self.write_extension(EntryType::XHeader, b"././@PaxHeader", &pax_record(capabilities))?;
        }
        let mut header = blank_header(entry_type, mode, size);
        header.set_mtime(attributes.modified.try_into().unwrap_or(0));
        let short_target = self.fit(target, header.as_old().linkname.len(), EntryType::GNULongLink)?;
        header.as_old_mut().linkname[..short_target.len()].copy_from_slice(short_target);
        let short_path = self.fit(&path, header.as_old().name.len(), EntryType::GNULongName)?;
        header.as_old_mut().name[..short_path.len()].copy_from_slice(short_path);
        header.set_cksum();
        self.inner.write_all(header.as_bytes())
    }

    /// Returns the part of `text` that fits into a header field of `capacity` bytes. If `text` is too long, first
    /// writes all of it as an extension record of type `long`.
    fn fit<'t>(&mut self, text: &'t [u8], capacity: usize, long: EntryType) -> io::Result<&'t [u8]> {
        // A name that fills the field exactly has no NUL, which some readers trip over.
        if text.len() < capacity {
            return Ok(text);
        }
        debug_assert!(text.len() <= MAX_PATH_BYTES, "the path was validated");
        self.write_extension(long, LONG_NAME, &[text, &[0]].concat())?;
        Ok(&text[..capacity - 1])
    }

    /// Writes an extension record, for data that does not fit into the next header.
    fn write_extension(&mut self, kind: EntryType, name: &[u8], bytes: &[u8]) -> io::Result<()> {
        let size = u64::try_from(bytes.len()).map_err(io::Error::other)?;
        let mut header = blank_header(kind, 0o644, size);
        header.as_old_mut().name[..name.len()].copy_from_slice(name);
        header.set_cksum();
        self.inner.write_all(header.as_bytes())?;
        self.inner.write_all(bytes)?;
        self.pad(size)
    }

    /// Writes content of the file whose header was written last.
    pub(super) fn data(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.inner.write_all(bytes)
    }

    /// Writes zeros up to the next tar block boundary, after a file of `size` bytes.
    pub(super) fn pad(&mut self, size: u64) -> io::Result<()> {
        self.inner.write_all(&ZEROS[..usize::try_from(padding(size)).map_err(io::Error::other)?])
    }

    /// Writes the end of the stream.
    pub(super) fn finish(mut self) -> io::Result<W> {
        self.inner.write_all(&ZEROS)?;
        Ok(self.inner)
    }
}

fn blank_header(entry_type: EntryType, mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(entry_type);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(size);
    header
}
