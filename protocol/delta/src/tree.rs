//! Patches between trees of files.
//!
//! Example: a release of 10,000 files in which 20 changed. The patch has the list of files, as differences from the old
//! list, and one image: the 20 new files, made from the old files that are like them. The other 9,980 files are named
//! as "the same as before", which costs next to nothing.
//!
//! | module | does |
//! |---|---|
//! | `listing` | the list of files as bytes |
//! | `bases` | finds the old file that a new one resembles |
//! | `pairs` | distributes old and new files over images |
//! | `join` | reads many files as one content |
//! | `split` | writes one content as many files |
//! | `compressed` | decompresses files before all this, and recompresses them afterwards |

mod bases;
mod compressed;
mod join;
mod listing;
mod pairs;
mod split;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Read, Seek};

use join::{FileExtent, JoinedReader};
use listing::FileSource;
use serde::{Deserialize, Serialize};
use split::SplitWriter;

use crate::header::{ImageHeader, MAX_IMAGES, read_image_count, write_varint};
use crate::image::{self, ImageContent};
pub use crate::old::ReadSeek;
pub use crate::spool::TemporarySpace;
use crate::{DeltaError, executable};

/// The magic bytes at the start of a patch. The last byte is the version of the format.
const MAGIC: [u8; 4] = *b"udt\x03";

/// Maximum size of a list of files, in bytes. The list is held in memory. Enough for 2,000,000 paths of 200 bytes.
const MAX_LISTING_BYTES: u64 = 512 << 20;
/// Size, in bytes, that a new list may have beyond twice the old one. Enough for some 200,000 files.
const LISTING_GROWTH_BYTES: u64 = 24 << 20;

/// The memory for making a patch: for each byte of its largest image, and fixed. Measured with programs of 10 to 126 MB.
const MEMORY_PER_BYTE: u64 = 12;
const FIXED_MEMORY_BYTES: u64 = 200 << 20;

/// Alignment of each file within an image, in bytes, so that aligned contents stay aligned.
const ALIGNMENT: u64 = 16;

/// A file, directory or link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeEntry {
    /// Path from the top of the tree, with `/` between the names.
    pub path: String,
    /// Unix permission bits.
    pub mode: u32,
    /// Modification time, in seconds since 1970.
    pub modified: i64,
    /// The type of the entry, with its length or link target.
    pub kind: EntryKind,
}

impl TreeEntry {
    /// A file without permissions and time.
    fn file(path: &str, length: u64) -> Self {
        Self { path: path.into(), mode: 0, modified: 0, kind: EntryKind::File { length } }
    }

    /// The size of a file, in bytes; 0 for other entries.
    pub fn length(&self) -> u64 {
        if let EntryKind::File { length } = self.kind { length } else { 0 }
    }
}

/// The type of a [`TreeEntry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryKind {
    /// A file of `length` bytes.
    File {
        /// Size in bytes.
        length: u64,
    },
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink {
        /// The link target, verbatim.
        target: String,
    },
    /// Another name of a file in the tree.
    HardLink {
        /// Path of that file.
        target: String,
    },
}

/// A directory tree to read from: its entries, and a function that opens its files.
#[derive(Clone, Copy)]
pub struct SourceTree<'a> {
    /// The entries, in any order. The old tree must have the same list when a patch is created and when it is applied.
    pub entries: &'a [TreeEntry],
    /// Opens the file with this index among the entries.
    pub open: &'a dyn Fn(usize) -> io::Result<Box<dyn ReadSeek + 'a>>,
}

impl std::fmt::Debug for SourceTree<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tree").field("entries", &self.entries.len()).finish_non_exhaustive()
    }
}

/// Receives the entries and file contents of the new tree while a patch is applied.
///
/// Paths and links come from the patch. Before you write them to a disk, refuse those that lead out of the tree.
pub trait TreeSink {
    /// Receives the next entry. For a file, `same_as` is the index of an old entry with the same content; if it is
    /// `None`, the content follows.
    ///
    /// # Errors
    ///
    /// Any error aborts [`apply`].
    fn entry(&mut self, entry: &TreeEntry, same_as: Option<usize>) -> io::Result<()>;

    /// Receives the next content bytes of the file most recently passed to `entry`.
    ///
    /// # Errors
    ///
    /// Any error aborts [`apply`].
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;
}

/// Limits on the resources for making a patch.
#[derive(Clone, Copy, Debug)]
pub struct CreateLimits {
    /// Maximum number of threads.
    pub threads: usize,
    /// The memory that is free, in bytes.
    pub memory_bytes: u64,
}

impl CreateLimits {
    /// No limit but that on threads.
    pub fn with_threads(threads: usize) -> Self {
        Self { threads, memory_bytes: u64::MAX }
    }
}

/// The result of [`TreeDiff::create_recompressing`].
#[derive(Debug)]
pub struct RecompressingPatch {
    /// The patch; `None` if too few streams changed that can be recompressed.
    pub bytes: Option<Vec<u8>>,
    /// The size of the [`TemporarySpace`] that applying it needs.
    pub temporary_bytes: u64,
    /// The changed files with compressed data that stays as it is: the index of each, and the name of the format.
    pub opaque_files: BTreeMap<usize, &'static str>,
}

/// Two trees whose files were compared, and between which patches can be made.
#[derive(Debug)]
pub struct TreeDiff<'o, 'n> {
    old: SourceTree<'o>,
    new: SourceTree<'n>,
    changes: FileChanges,
}

impl<'o, 'n> TreeDiff<'o, 'n> {
    /// Reads all files of both trees once.
    ///
    /// # Errors
    ///
    /// [`DeltaError::Read`] if a file cannot be read or is shorter than listed.
    pub fn new(old: SourceTree<'o>, new: SourceTree<'n>) -> Result<Self, DeltaError> {
        let changes = FileChanges::find((old.entries, &hashes(old)?), (new.entries, &hashes(new)?));
        Ok(Self { old, new, changes })
    }

    /// For a caller that has compared the trees already. Only the files that `changes` names are ever opened.
    pub fn with_changes(old: SourceTree<'o>, new: SourceTree<'n>, changes: FileChanges) -> Self {
        Self { old, new, changes }
    }

    /// Makes a patch that takes compressed files as plain bytes. Every version of this crate reads its format.
    ///
    /// # Errors
    ///
    /// [`DeltaError::Read`] if a file cannot be read. [`DeltaError::Unsupported`] if a tree exceeds the limits of the
    /// format or a path contains NUL. [`DeltaError::Memory`] if the changed files are too large for `limits`.
    pub fn create(&self, limits: CreateLimits) -> Result<Vec<u8>, DeltaError> {
        let mut patch = MAGIC.to_vec();
        write_images(self.old, self.new, &self.changes, limits, &mut patch)?;
        Ok(patch)
    }

    /// Makes a patch that sees through deflate and xz. Applying it takes longer, and it is not always smaller.
    /// Makes none if the changed streams have less than `min_saved_bytes` together, because it can save no more.
    ///
    /// # Errors
    ///
    /// As [`Self::create`], and [`DeltaError::Read`] if `space` is too small.
    pub fn create_recompressing(
        &self,
        limits: CreateLimits,
        space: &TemporarySpace<'_>,
        min_saved_bytes: u64,
    ) -> Result<RecompressingPatch, DeltaError> {
        compressed::create(self.old, self.new, &self.changes, limits, space, min_saved_bytes)
    }
}

/// Makes a patch with [`TreeDiff::create`], on at most `threads` threads.
///
/// # Errors
///
/// As that function.
pub fn create(old: SourceTree<'_>, new: SourceTree<'_>, threads: usize) -> Result<Vec<u8>, DeltaError> {
    TreeDiff::new(old, new)?.create(CreateLimits::with_threads(threads))
}

/// Appends the list of files and the changed content to `patch`.
fn write_images(
    old: SourceTree<'_>,
    new: SourceTree<'_>,
    changes: &FileChanges,
    limits: CreateLimits,
    patch: &mut Vec<u8>,
) -> Result<(), DeltaError> {
    let images = pairs::plan_images(old, new, changes)?;
    let old_listing = listing::write(old.entries);
    let mut new_listing = listing::write(new.entries);
    listing::write_sources(&changes.sources, &mut new_listing);
    for image in &images {
        listing::write_extents(&image.old, old.entries, &mut new_listing);
    }
    if new_listing.len() as u64 > max_new_listing_bytes(&old_listing) || old_listing.len() as u64 > MAX_LISTING_BYTES {
        return Err(DeltaError::Unsupported("a tree has too many files"));
    }
    if !new.entries.iter().all(listing::can_encode) {
        return Err(DeltaError::Unsupported("a path has a zero in it"));
    }
    if images.len() as u64 > MAX_IMAGES {
        return Err(DeltaError::Unsupported("a tree has too much changed content"));
    }

    let sizes = images.iter().flat_map(|image| [&image.old, &image.new]);
    let sizes = sizes.map(|extents| extents.iter().map(FileExtent::padded_length).sum());
    let largest = sizes.fold(old_listing.len().max(new_listing.len()) as u64, u64::max);
    let needed = FIXED_MEMORY_BYTES + largest * MEMORY_PER_BYTE;
    if needed > limits.memory_bytes {
        return Err(DeltaError::Memory { needed, free: limits.memory_bytes });
    }

    write_table(&old_listing, &new_listing, limits, patch)?;
    write_varint(patch, images.len() as u64);
    for image in images {
        let old = JoinedReader::new(old, image.old).read_all()?;
        let new = JoinedReader::new(new, image.new).read_all()?;
        let files = executable::changed_programs([old.files(), new.files()]);
        image::create(old.content(&files[0]), new.content(&files[1]), image.shift, limits.threads, patch)?;
    }
    Ok(())
}

/// Appends an image that makes the bytes `new` from `old`.
fn write_table(old: &[u8], new: &[u8], limits: CreateLimits, patch: &mut Vec<u8>) -> Result<(), DeltaError> {
    let plain = |bytes| ImageContent { bytes, files: &[] };
    image::create(plain(old), plain(new), 0, limits.threads, patch)
}

/// The inverse of `write_table`. Refuses more than `max_bytes`.
fn read_table(old: &[u8], patch: &mut dyn ReadSeek, max_bytes: u64) -> Result<Vec<u8>, DeltaError> {
    let header = ImageHeader::read(patch)?;
    if header.new_length > max_bytes {
        return Err(DeltaError::Damaged("a list is too long"));
    }
    let mut new = Vec::new();
    image::apply(&mut Cursor::new(old), &header, patch, &mut new)?;
    Ok(new)
}

/// Maximum size of the new list of files, in bytes. The limit follows the old list, so that a small patch cannot take
/// much more memory than the old tree does already.
fn max_new_listing_bytes(old_listing: &[u8]) -> u64 {
    (2 * old_listing.len() as u64 + LISTING_GROWTH_BYTES).min(MAX_LISTING_BYTES)
}

/// A collision-resistant hash of each file of a tree, by its index among the entries.
pub type FileHashes = BTreeMap<usize, [u8; 32]>;

/// The differences between two trees, file by file. Files are named by their index among the entries.
#[derive(Debug)]
pub struct FileChanges {
    /// The source of each new file.
    sources: Vec<FileSource>,
    /// The new files whose content is not in the old tree.
    changed: Vec<usize>,
    /// The old files whose content is not in the new tree.
    gone: BTreeSet<usize>,
    /// The old file that a changed file resembles most.
    bases: BTreeMap<usize, usize>,
}

impl FileChanges {
    /// Compares two trees, each given by its entries and the hashes of all its files.
    pub fn find(
        (old, old_hashes): (&[TreeEntry], &FileHashes),
        (new, new_hashes): (&[TreeEntry], &FileHashes),
    ) -> Self {
        let by_hash: BTreeMap<[u8; 32], usize> = old_hashes.iter().rev().map(|(&index, &hash)| (hash, index)).collect();
        let by_path: BTreeMap<&str, usize> =
            old_hashes.keys().map(|&index| (old[index].path.as_str(), index)).collect();
        let mut sources = Vec::new();
        let mut changed = Vec::new();
        for (&index, hash) in new_hashes {
            let same_path = by_path.get(new[index].path.as_str());
            sources.push(match by_hash.get(hash) {
                Some(_) if same_path.is_some_and(|old| old_hashes[old] == *hash) => FileSource::SamePath,
                Some(&old) => FileSource::SameAs(old),
                None => {
                    changed.push(index);
                    FileSource::Changed
                }
            });
        }
        let kept: BTreeSet<&[u8; 32]> = new_hashes.values().collect();
        let gone = old_hashes.iter().filter(|(_, hash)| !kept.contains(hash)).map(|(&index, _)| index).collect();
        let bases = bases::choose(old, new, &changed, &gone);
        Self { sources, changed, gone, bases }
    }

    /// The old files that making or applying a patch may read.
    pub fn old_files(&self) -> BTreeSet<usize> {
        self.gone.iter().chain(self.bases.values()).copied().collect()
    }

    /// The new files that making a patch reads.
    pub fn new_files(&self) -> BTreeSet<usize> {
        self.changed.iter().copied().collect()
    }
}

/// Computes the BLAKE3 hash of each file in `tree`, by entry index.
fn hashes(tree: SourceTree<'_>) -> io::Result<FileHashes> {
    let mut hashes = BTreeMap::new();
    for (index, entry) in tree.entries.iter().enumerate() {
        let EntryKind::File { length } = entry.kind else { continue };
        let mut file = (tree.open)(index)?.take(length);
        let mut hash = blake3::Hasher::new();
        hash.update_reader(&mut file)?;
        if file.limit() > 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, format!("{} is shorter than listed", entry.path)));
        }
        hashes.insert(index, hash.finalize().into());
    }
    Ok(hashes)
}

/// Applies a patch to `old`, and passes the resulting tree to `new`.
///
/// Needs less than 64 MiB of memory beside the lists of files, and up to 160 MiB more to recompress streams. Unchanged files
/// are neither read nor verified. So a successful result is right only if `old` has the content from which the patch was
/// created.
///
/// # Errors
///
/// Fails if the patch has an unknown format, is damaged, was made for other old content or needs more than `space`, and
/// if reading or `new` fails.
pub fn apply(
    old: SourceTree<'_>,
    mut patch: impl Read + Seek,
    new: &mut dyn TreeSink,
    space: &TemporarySpace<'_>,
) -> Result<(), DeltaError> {
    let mut magic = [0; MAGIC.len()];
    patch.read_exact(&mut magic)?;
    match magic {
        MAGIC => apply_images(old, &mut patch, new),
        compressed::MAGIC => compressed::apply(old, &mut patch, new, space),
        _ => Err(DeltaError::UnknownFormat),
    }
}

/// The inverse of `write_images`.
fn apply_images(old: SourceTree<'_>, mut patch: &mut dyn ReadSeek, new: &mut dyn TreeSink) -> Result<(), DeltaError> {
    let old_listing = listing::write(old.entries);
    let new_listing = read_table(&old_listing, patch, max_new_listing_bytes(&old_listing))?;
    let mut listing = &new_listing[..];
    let entries = listing::read_entries(&mut listing)?;
    let sources = listing::read_sources(&mut listing, &entries, old.entries)?;

    let mut split = SplitWriter::new(&entries, &sources, new);
    for _ in 0..read_image_count(&mut patch)? {
        let extents = listing::read_extents(&mut listing, old.entries)?;
        let header = ImageHeader::read(&mut patch)?;
        image::apply(&mut JoinedReader::new(old, extents), &header, &mut patch, &mut split)?;
    }
    ensure_end(listing)?;
    ensure_end(patch)?;
    split.finish().map_err(DeltaError::Write)
}

/// Checks that `patch` has no bytes left. Without this check, a wrong number of images would give a shorter result.
fn ensure_end(mut patch: impl Read) -> Result<(), DeltaError> {
    if patch.read(&mut [0])? == 0 { Ok(()) } else { Err(DeltaError::Damaged("it has more bytes than it needs")) }
}
