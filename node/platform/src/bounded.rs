//! Reading files with a size limit.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// Reads a file. Fails with `FileTooLarge` if it has more than `max_bytes`.
///
/// # Errors
///
/// If the file cannot be read, or is too large.
pub fn read(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    read_open(File::open(path)?, max_bytes)
}

/// Like [`read`], for an open file.
///
/// # Errors
///
/// If the file cannot be read, or is too large.
pub fn read_open(file: File, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(max_bytes.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("it is larger than {max_bytes} bytes")));
    }
    Ok(bytes)
}

/// Like [`read`], for text.
///
/// # Errors
///
/// If the file cannot be read, is too large, or is not text.
pub fn read_text(path: &Path, max_bytes: u64) -> io::Result<String> {
    decode(read(path, max_bytes)?)
}

/// Decodes UTF-8, or UTF-16 with a little-endian byte order mark, as PowerShell's `>` writes it. Removes the mark.
///
/// # Errors
///
/// If the bytes are in neither encoding.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let text = match &bytes[..] {
        [0xFF, 0xFE, units @ ..] => match units.as_chunks() {
            (units, []) => char::decode_utf16(units.iter().copied().map(u16::from_le_bytes)).map(Result::ok).collect(),
            _ => None,
        },
        [0xEF, 0xBB, 0xBF, text @ ..] => str::from_utf8(text).ok().map(str::to_owned),
        _ => String::from_utf8(bytes).ok(),
    };
    text.ok_or_else(|| io::Error::other("it is not a text in UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_names_the_encoding_and_is_removed() {
        for bytes in [&b"a\xC3\xA4"[..], b"\xEF\xBB\xBFa\xC3\xA4", b"\xFF\xFEa\0\xE4\0"] {
            assert_eq!(decode(bytes.to_vec()).expect("text"), "a\u{e4}");
        }
    }

    #[test]
    fn damaged_text_is_refused() {
        for bytes in [&b"a\xE4"[..], b"\xEF\xBB\xBF\xE4", b"\xFF\xFEa", b"\xFF\xFE\0\xD8"] {
            assert!(decode(bytes.to_vec()).is_err(), "{bytes:?}");
        }
    }
}
