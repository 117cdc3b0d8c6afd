//! The header of each image in a patch: lengths, and the hash of the new content.

use std::io::{self, Read};

use crate::DeltaError;
use crate::coder::STREAM_COUNT;

/// Maximum size of an image, in bytes: positions in images have 31 bits. In practice, [`crate::image`] makes smaller
/// images.
pub(crate) const MAX_IMAGE_BYTES: u64 = 1 << 31;

/// The header of one image in a patch: the lengths that a reader needs before it allocates, and the hash of the new
/// content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ImageHeader {
    pub(crate) old_length: u64,
    pub(crate) new_length: u64,
    pub(crate) bits_length: u64,
    /// The uncompressed and the compressed length of each side stream, in bytes.
    pub(crate) streams: [(u64, u64); STREAM_COUNT],
    /// BLAKE3 hash of the new content.
    pub(crate) new_hash: [u8; 32],
}

impl ImageHeader {
    /// The header's numeric fields, in the order in which they are stored.
    fn numbers(&mut self) -> [&mut u64; 9] {
        let [data, code, addresses] = &mut self.streams;
        [
            &mut self.old_length,
            &mut self.new_length,
            &mut self.bits_length,
            &mut data.0,
            &mut data.1,
            &mut code.0,
            &mut code.1,
            &mut addresses.0,
            &mut addresses.1,
        ]
    }

    pub(crate) fn write(mut self, patch: &mut Vec<u8>) {
        for number in self.numbers() {
            write_varint(patch, *number);
        }
        patch.extend(self.new_hash);
    }

    pub(crate) fn read(patch: &mut dyn Read) -> Result<Self, DeltaError> {
        let mut header = Self::default();
        for number in header.numbers() {
            *number = read_varint(patch)?;
        }
        patch.read_exact(&mut header.new_hash)?;
        if header.old_length > MAX_IMAGE_BYTES || header.new_length > MAX_IMAGE_BYTES {
            return Err(DeltaError::Damaged("an image is too large"));
        }
        if header.numbers().iter().any(|number| **number >= 1 << 60) {
            return Err(DeltaError::Damaged("a length is too large"));
        }
        Ok(header)
    }

    /// Size, in bytes, of the image's data after this header: the coded bits and the compressed side streams.
    pub(crate) fn data_length(&self) -> u64 {
        self.bits_length + self.streams.iter().map(|(_, compressed)| compressed).sum::<u64>()
    }
}

/// Maximum number of images in a patch. Without this limit, a small patch could declare a million images of one byte,
/// each of which takes time to set up.
pub(crate) const MAX_IMAGES: u64 = 1 << 12;

pub(crate) fn read_image_count(patch: &mut dyn Read) -> Result<u64, DeltaError> {
    let count = read_varint(patch)?;
    if count <= MAX_IMAGES { Ok(count) } else { Err(DeltaError::Damaged("too many images")) }
}

/// Writes a number as LEB128: 7 bits a byte, the lowest first. The highest bit says that more follow.
pub(crate) fn write_varint(patch: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        patch.push(number as u8 | 0x80);
        number >>= 7;
    }
    patch.push(number as u8);
}

/// Reads a number of up to 63 bits that `write_varint` wrote.
pub(crate) fn read_varint(bytes: &mut dyn Read) -> io::Result<u64> {
    let mut number = 0;
    for index in 0..9 {
        let mut byte = [0];
        bytes.read_exact(&mut byte)?;
        number |= u64::from(byte[0] & 0x7f) << (7 * index);
        if byte[0] < 0x80 {
            return Ok(number);
        }
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "a number has too many digits"))
}
