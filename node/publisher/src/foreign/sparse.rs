//! Sparse files in the pax format, as `tar --posix --sparse` and bsdtar write them. The versions 0.0 and 0.1 have the
//! map of their data in the pax records, and 1.0 before the data (GNU tar manual, appendix "Sparse Formats").

use std::io::{self, Read};

use super::{MAX_INDEX_BYTES, invalid_data};

const BLOCK_BYTES: u64 = 512;

/// The pax records that describe a sparse file.
#[derive(Default)]
pub(super) struct SparseRecords {
    /// The real path, if the header has a placeholder.
    pub(super) name: Option<Vec<u8>>,
    /// The size with the holes, in bytes; `None` if the file is not sparse.
    pub(super) size: Option<u64>,
    /// The offset and the length of each extent of data, in turn.
    map: Vec<u64>,
    has_map_in_data: bool,
}

impl SparseRecords {
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        match key.strip_prefix(b"GNU.sparse.") {
            Some(b"name") => self.name = Some(value.to_vec()),
            Some(b"size" | b"realsize") => self.size = Some(number(value)?),
            Some(b"major") => self.has_map_in_data = value != b"0",
            Some(b"map" | b"offset" | b"numbytes") => {
                self.map.extend(value.split(|byte| *byte == b',').map(number).collect::<io::Result<Vec<u64>>>()?);
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the content of the file, with zeros for its holes. `data` is that of its entry.
    pub(super) fn reader(mut self, mut data: impl Read) -> io::Result<impl Read> {
        if self.has_map_in_data {
            let mut text = data.by_ref().take(MAX_INDEX_BYTES);
            for _ in 0..read_line(&mut text)?.saturating_mul(2) {
                self.map.push(read_line(&mut text)?);
            }
            let length = MAX_INDEX_BYTES - text.limit();
            io::copy(&mut data.by_ref().take(length.next_multiple_of(BLOCK_BYTES) - length), &mut io::sink())?;
        }
        // An empty extent at the end stands for the last hole.
        self.map.extend([self.size.unwrap_or(0), 0]);
        Ok(SparseReader { data, map: self.map.into_iter(), position: 0, hole_end: 0, data_end: 0 })
    }
}

fn number(text: &[u8]) -> io::Result<u64> {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or_else(invalid_map)
}

fn read_line(text: &mut impl Read) -> io::Result<u64> {
    let mut digits = Vec::new();
    let mut byte = [0];
    loop {
        text.read_exact(&mut byte)?;
        match byte {
            [b'\n'] => return number(&digits),
            [digit] => digits.push(digit),
        }
    }
}

fn invalid_map() -> io::Error {
    invalid_data("the map of a sparse file is invalid")
}

struct SparseReader<R> {
    data: R,
    map: std::vec::IntoIter<u64>,
    /// Offsets in the file: of the next byte, and of the ends of the current hole and of the data after it.
    position: u64,
    hole_end: u64,
    data_end: u64,
}

impl<R: Read> Read for SparseReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.position == self.data_end {
            let Some((offset, length)) = self.map.next().zip(self.map.next()) else { return Ok(0) };
            let end = if offset >= self.position { offset.checked_add(length) } else { None };
            self.hole_end = offset;
            self.data_end = end.ok_or_else(invalid_map)?;
        }
        let read = if self.position < self.hole_end {
            io::repeat(0).take(self.hole_end - self.position).read(buffer)?
        } else {
            self.data.by_ref().take(self.data_end - self.position).read(buffer)?
        };
        self.position += read as u64;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(records: &[(&str, &str)], data: &[u8]) -> io::Result<Vec<u8>> {
        let mut sparse = SparseRecords::default();
        let mut content = Vec::new();
        for (key, value) in records {
            sparse.add(format!("GNU.sparse.{key}").as_bytes(), value.as_bytes())?;
        }
        sparse.reader(data)?.read_to_end(&mut content).map(|_| content)
    }

    #[test]
    fn each_version_gives_the_data_between_its_holes() {
        let with_map = [format!("{:\0<512}", "2\n1\n2\n5\n1\n").as_bytes(), b"abc"].concat();
        let pairs = [("size", "8"), ("offset", "1"), ("numbytes", "2"), ("offset", "5"), ("numbytes", "1")];
        for made in [
            content(&pairs, b"abc"),
            content(&[("size", "8"), ("map", "1,2,5,1")], b"abc"),
            content(&[("major", "1"), ("realsize", "8")], &with_map),
        ] {
            assert_eq!(made.expect("valid"), b"\0ab\0\0c\0\0");
        }
    }

    #[test]
    fn a_map_that_goes_back_or_beyond_the_end_is_refused() {
        for map in ["4,2,1,1", "7,2", "1,18446744073709551615", "x"] {
            let error = content(&[("size", "8"), ("map", map)], b"abc").expect_err(map);
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        }
    }
}
