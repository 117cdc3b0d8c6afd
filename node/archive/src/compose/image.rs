//! The rules for a container image.
//!
//! Docker creates the device files of a layer as root, with the owner and mode that the publisher chose. The container
//! cannot open them, but a process of the machine with the same user id can, through `/proc/PID/root`.
//!
//! The check must see exactly the entries that an engine sees. So it steps through a layer as Go's `archive/tar` does,
//! which `tar::Archive` does not, and refuses what is ambiguous.

#![expect(clippy::zero_sized_map_values, reason = "a JSON object is no set")]

use std::collections::BTreeMap;
use std::io::{self, Read};

use serde::Deserialize;
use serde::de::IgnoredAny;
use tar::{EntryType, Header};

use super::grammar;

/// Size of a block of a tar archive, in bytes.
pub const TAR_BLOCK_BYTES: u64 = 512;
/// Maximum size of a PAX header, in bytes. Bounds the memory for it; Go has the same limit.
const MAX_PAX_BYTES: u64 = 1024 * 1024;
/// The character devices that many base images have, and Docker lets every container open: the whiteout of overlay file
/// systems, `null`, `zero`, `full`, `random`, `urandom`, `tty`, `console` and `ptmx`.
const STANDARD_DEVICES: [(u32, u32); 9] = [(0, 0), (1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 1), (5, 2)];

/// The reason why no machine accepts an image.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("it has the device file {0:?}; build it so that no layer has that file")]
    Device(String),
    #[error("a layer is not a plain tar archive; build the image again")]
    MalformedLayer,
    #[error("its configuration is not valid; check its `VOLUME` and `ENV`")]
    MalformedConfig,
    #[error(transparent)]
    Io(#[from] io::Error),
}

type JsonKeys = BTreeMap<String, IgnoredAny>;

#[derive(Deserialize)]
struct ImageConfig {
    config: Option<ContainerDefaults>,
    #[serde(flatten)]
    other: JsonKeys,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerDefaults {
    volumes: Option<JsonKeys>,
    env: Option<Vec<String>>,
    #[serde(flatten)]
    other: JsonKeys,
}

/// Checks the values of an image's configuration that an engine parses again. Compose makes a mount of each volume when
/// it replaces a container, and Podman fills in a variable without a value from its own environment.
///
/// # Errors
///
/// Also fails if such a key is there twice, or in another case: Go would merge those.
pub fn check_config(config: &[u8]) -> Result<(), ImageError> {
    let image: ImageConfig = serde_json::from_slice(config).map_err(|_| ImageError::MalformedConfig)?;
    let defaults = image.config.unwrap_or_default();
    let mut other_keys = image.other.keys().chain(defaults.other.keys());
    let is_valid = !other_keys.any(|key| grammar::is_in("CONFIG VOLUMES ENV", &key.to_uppercase()))
        && defaults.volumes.iter().flatten().all(|(target, _)| grammar::is_path(target))
        && defaults.env.iter().flatten().all(|variable| variable.contains('='));
    if is_valid { Ok(()) } else { Err(ImageError::MalformedConfig) }
}

/// Reads a layer to its end.
///
/// # Errors
///
/// Fails at a device file, and if the layer is not an uncompressed tar archive.
pub fn check_layer(mut layer: impl Read) -> Result<(), ImageError> {
    let mut is_first = true;
    let mut is_extended = false;
    let mut pax_size = None;
    while let Some(header) = read_header(&mut layer)? {
        if std::mem::take(&mut is_first) && is_compressed(header.as_bytes()) {
            return Err(ImageError::MalformedLayer);
        }
        if header.as_bytes().iter().all(|byte| *byte == 0) {
            continue;
        }
        let size = header.entry_size().map_err(|_| ImageError::MalformedLayer)?;
        let unread = match header.entry_type() {
            EntryType::XHeader if size <= MAX_PAX_BYTES => {
                is_extended = true;
                let records = read_up_to(&mut layer, size)?;
                if records.len() as u64 != size {
                    return Err(ImageError::MalformedLayer);
                }
                pax_size = parse_pax_size(&records)?;
                padded(size)? - size
            }
            EntryType::GNULongName | EntryType::GNULongLink => {
                is_extended = true;
                padded(size)?
            }
            EntryType::XGlobalHeader if !is_extended => padded(size)?,
            _ => padded(check_entry(&header, pax_size.take().unwrap_or(size), std::mem::take(&mut is_extended))?)?,
        };
        // Some builders leave out the last padding. Nothing is read after that, even if the file grows.
        if io::copy(&mut layer.by_ref().take(unread), &mut io::sink())? < unread {
            break;
        }
    }
    Ok(())
}

/// Returns the number of bytes that follow the header of an entry which claims `size`.
fn check_entry(header: &Header, size: u64, is_extended: bool) -> Result<u64, ImageError> {
    let fields = header.as_old();
    let name = fields.name.split(|byte| *byte == 0).next().unwrap_or_default();
    // An entry without a type is a directory if its name ends with a slash, whichever header has that name.
    let may_be_directory = fields.linkflag == [0] && (is_extended || name.is_empty() || name.ends_with(b"/"));
    let device = || header.device_major().ok()?.zip(header.device_minor().ok()?);
    match header.entry_type() {
        EntryType::Regular if size == 0 || !may_be_directory => Ok(size),
        EntryType::Directory | EntryType::Link | EntryType::Symlink | EntryType::Fifo => Ok(0),
        EntryType::Char if device().is_some_and(|device| STANDARD_DEVICES.contains(&device)) => Ok(0),
        EntryType::Char | EntryType::Block => {
            Err(ImageError::Device(String::from_utf8_lossy(&header.path_bytes()).into_owned()))
        }
        _ => Err(ImageError::MalformedLayer),
    }
}

/// Whether an engine would take a layer that begins so as gzip, bzip2, xz or zstd, even if it is also a tar archive.
fn is_compressed(start: &[u8]) -> bool {
    matches!(
        start,
        [0x1f, 0x8b, ..]
            | [b'B', b'Z', b'h', ..]
            | [0xfd, b'7', b'z', b'X', b'Z', ..]
            | [0x28, 0xb5, 0x2f, 0xfd, ..]
            | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]
    )
}

fn padded(size: u64) -> Result<u64, ImageError> {
    size.checked_next_multiple_of(TAR_BLOCK_BYTES).ok_or(ImageError::MalformedLayer)
}

fn read_up_to(layer: impl Read, size: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    layer.take(size).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn read_header(layer: impl Read) -> Result<Option<Header>, ImageError> {
    let block = read_up_to(layer, TAR_BLOCK_BYTES)?;
    match block.len() as u64 {
        0 => Ok(None),
        TAR_BLOCK_BYTES => Ok(Some(Header::from_byte_slice(&block).clone())),
        _ => Err(ImageError::MalformedLayer),
    }
}

/// The last `size` among the records `LENGTH KEY=VALUE\n` (POSIX, "pax Extended Header"). A value may have line breaks.
fn parse_pax_size(mut records: &[u8]) -> Result<Option<u64>, ImageError> {
    let mut size = None;
    while !records.is_empty() {
        let digits = records.split(|byte| *byte == b' ').next().unwrap_or_default();
        let length: usize = parse_decimal(digits)?;
        let record = records.get(digits.len() + 1..length).and_then(|record| record.strip_suffix(b"\n"));
        if let Some(value) = record.ok_or(ImageError::MalformedLayer)?.strip_prefix(b"size=") {
            size = Some(parse_decimal(value)?);
        }
        records = &records[length..];
    }
    Ok(size)
}

fn parse_decimal<T: std::str::FromStr>(digits: &[u8]) -> Result<T, ImageError> {
    String::from_utf8_lossy(digits).parse().map_err(|_| ImageError::MalformedLayer)
}

#[cfg(test)]
mod tests;
