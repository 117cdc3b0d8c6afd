//! Detects whether a published file is an archive to unpack, or a single file.
//!
//! The content decides how an archive is read, as with `tar -x`. The name decides whether it is unpacked at all: a
//! `.whl` is a zip and a `.gem` a tar, and both are installed as they are.

use std::fs::File;
use std::io::{BufReader, Read, Seek as _};
use std::path::Path;

use tar::Header;
use updraft_archive::entry::printable;
use updraft_archive::{ArchiveError, is_program};

use super::compression::TarCompression;

/// Extensions of archives, in lower case.
const ARCHIVE_EXTENSIONS: [&str; 9] = ["tar", "zip", "crate", "tgz", "tzst", "txz", "tbz", "tbz2", "tb2"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForeignFormat {
    Tar(TarCompression),
    Zip,
}

/// The detected format of a published file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DetectedFormat {
    /// The archive format to unpack; `None` if the file is installed as it is.
    pub(crate) archive: Option<ForeignFormat>,
    /// The name of the format, if the file is packed in a way that Updraft will not unpack although the publisher
    /// probably wants its contents. `None` for all other files.
    pub(crate) packed: Option<&'static str>,
}

/// The format that the content of a file has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SniffedFormat {
    Archive(ForeignFormat),
    /// An archive or compression format that Updraft cannot unpack, with its description.
    Packed(&'static str),
    Other,
}

/// Detects the format of the file at `path`, whose original name is `name`.
pub(crate) fn detect(path: &Path, name: &str) -> Result<DetectedFormat, ArchiveError> {
    let failed = |cause| ArchiveError::io("read", path, cause);
    let mut file = File::open(path).map_err(failed)?;
    let mut head = Vec::new();
    file.by_ref().take(4096).read_to_end(&mut head).map_err(failed)?;
    if head.is_empty() {
        return Err(ArchiveError::Empty(path.into()));
    }
    file.rewind().map_err(failed)?;
    let content = SniffedFormat::of(&head, &file);
    let file = |packed| Ok(DetectedFormat { archive: None, packed });
    match (NameHint::of(name), content) {
        (NameHint::Archive | NameHint::UnknownTar | NameHint::NoExtension, SniffedFormat::Archive(archive)) => {
            Ok(DetectedFormat { archive: Some(archive), packed: None })
        }
        (NameHint::Archive, _) => Err(not_an_archive(path, &head)),
        (NameHint::UnknownTar, _) => file(Some("a tar archive in a compression that Updraft cannot read")),
        (NameHint::Other, SniffedFormat::Archive(ForeignFormat::Tar(_))) => {
            file(Some("a tar archive whose name does not end in .tar, .tar.gz or the like"))
        }
        (_, SniffedFormat::Packed(what)) => file(Some(what)),
        (_, SniffedFormat::Archive(_) | SniffedFormat::Other) => file(None),
    }
}

/// The format that the name of a file suggests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NameHint {
    /// An archive, to be unpacked.
    Archive,
    /// A tar archive in an unknown compression.
    UnknownTar,
    /// The extension of another format. The file may still be an archive inside.
    Other,
    /// No extension, as in `v1.2.0` and `app-1.2`.
    NoExtension,
}

impl NameHint {
    fn of(name: &str) -> Self {
        let name = name.to_ascii_lowercase();
        let Some((stem, extension)) = name.rsplit_once('.').filter(|(stem, _)| !stem.is_empty()) else {
            return Self::NoExtension;
        };
        let is_compressed_tar = stem.strip_suffix(".tar").is_some_and(|name| !name.is_empty());
        match extension {
            "gz" | "xz" | "zst" | "zstd" | "bz2" if is_compressed_tar => Self::Archive,
            _ if ARCHIVE_EXTENSIONS.contains(&extension) => Self::Archive,
            _ if !extension.starts_with(|first: char| first.is_ascii_alphabetic()) => Self::NoExtension,
            _ if is_compressed_tar => Self::UnknownTar,
            _ => Self::Other,
        }
    }
}

impl SniffedFormat {
    fn of(head: &[u8], file: &File) -> Self {
        if is_tar(head) {
            return Self::Archive(ForeignFormat::Tar(TarCompression::None));
        }
        match head {
            [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => return Self::Archive(ForeignFormat::Zip),
            [b'7', b'z', 0xBC, 0xAF, 0x27, 0x1C, ..] => return Self::Packed("a 7z archive"),
            [b'R', b'a', b'r', b'!', 0x1A, 7, ..] => return Self::Packed("a rar archive"),
            _ => {}
        }
        let Some(compression) = TarCompression::of(head) else { return Self::Other };
        // Content that cannot be decoded is no archive; only the beginning matters here.
        let mut inner = Vec::new();
        if let Ok(decoder) = compression.decoder(BufReader::new(file)) {
            let _ = decoder.take(4096).read_to_end(&mut inner);
        }
        match &inner[..] {
            inner if is_tar(inner) => Self::Archive(ForeignFormat::Tar(compression)),
            inner if is_program(inner) => Self::Packed("a compressed program"),
            _ => Self::Other,
        }
    }
}

fn is_tar(head: &[u8]) -> bool {
    let mut header = Header::new_old();
    let Some(start) = head.get(..header.as_bytes().len()) else { return false };
    header.as_mut_bytes().copy_from_slice(start);
    let stated = header.cksum();
    header.set_cksum();
    stated.is_ok_and(|stated| header.cksum().is_ok_and(|sum| sum == stated))
}

fn not_an_archive(path: &Path, head: &[u8]) -> ArchiveError {
    let start = &head[..head.len().min(24)];
    let detail = match TarCompression::of(head) {
        Some(_) => "its compressed content is not a tar archive, or is damaged; build or copy it again".to_owned(),
        None => format!("it begins with `{}`; is it what you wanted to publish?", printable(start)),
    };
    ArchiveError::Corrupt { path: path.into(), detail }
}
