//! Turns the files of an older release and a chain of patches into the tree or the artifact of a release.
//!
//! A file that stayed the same is not read back. It becomes a hard link if the installed tree allows that, and
//! otherwise a reflink or a copy.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use updraft_delta::tree::{EntryKind, TreeEntry, TreeSink};
use updraft_engine::io::PatchStep;
use updraft_protocol::manifest::Manifest;

use super::ArchiveError;
use super::attributes::EntryAttributes;
use super::entry::{EntryObject, EntryValidator, RelPath, ValidEntry};
use super::files::{FileLocation, ReleaseFiles, for_each_block};
use super::pack::{ArchiveWriter, ManifestWriter};
use super::patch::PatchError;
use super::source::decode_error;
use super::staging::{StagingWriter, UnpackedTree, append};
use super::unpack::require_content;
use super::walk::EntrySink as _;

/// A downloaded patch.
#[derive(Debug)]
pub struct PatchFile<'a> {
    pub step: &'a PatchStep,
    pub path: PathBuf,
}

/// Applies the `patches` to `old` one after the other, with temporary files in the directory `temporary`.
///
/// # Errors
///
/// If a patch is invalid or breaks what was signed, the disk fails, or the work is cancelled.
pub fn apply_chain(
    old: ReleaseFiles,
    patches: &[PatchFile<'_>],
    temporary: &Path,
    should_continue: &dyn Fn() -> bool,
) -> Result<ReleaseFiles, PatchError> {
    patches.iter().try_fold(old, |files, patch| files.patched(patch, temporary, should_continue))
}

/// Applies `patch` to `old`, and writes the new tree into `staging`, an empty directory. Fails if the new tree exceeds
/// or differs from the signed release. `should_continue` is polled regularly.
///
/// # Errors
///
/// If a patch is invalid or breaks what was signed, the disk fails, or the work is cancelled.
pub fn unpack_patched(
    old: &ReleaseFiles,
    patch: &PatchFile<'_>,
    staging: &Path,
    allow_setuid: bool,
    should_continue: &dyn Fn() -> bool,
) -> Result<UnpackedTree, PatchError> {
    let poll = &mut || should_continue();
    let writer = StagingWriter::open(staging, allow_setuid, poll)?;
    let mut new = PatchedTree { old, staging: writer, validator: EntryValidator::new(), writing: None };
    old.apply(patch, staging.parent().unwrap_or(staging), should_continue, &mut new)?;
    let signed = &patch.step.to.content;
    let unpacked = new.staging.finish(signed)?;
    // A stolen publisher key can sign a patch that produces other files.
    require_content(signed, unpacked.sha256)?;
    Ok(unpacked)
}

/// Packs `files` as the publisher did, writes the artifact to `out`, and returns its manifest. The caller compares that
/// with the signed manifest. `level` is the zstd level of the artifact, or `None` for a single file.
///
/// # Errors
///
/// If a file is unreadable or was changed, or `out` fails.
pub fn repack(files: &ReleaseFiles, level: Option<u8>, out: &mut impl Write) -> Result<Manifest, ArchiveError> {
    let copy = |index: usize, write: &mut dyn FnMut(&[u8]) -> Result<(), ArchiveError>| {
        let entry = &files.entries[index];
        let copied = files
            .open(index)
            .and_then(|mut file| for_each_block(&mut file, entry.length(), |block, _| Ok(write(block)?)));
        copied.map_err(|error| decode_error(Path::new(&entry.path), error))
    };
    let Some(level) = level else {
        let mut file = ManifestWriter::new(out);
        for index in 0..files.entries.len() {
            copy(index, &mut |block| file.write_all(block).map_err(ArchiveError::Output))?;
        }
        return Ok(file.manifest.finish()?);
    };
    let mut packer = ArchiveWriter::new(out, level.into(), 1)?;
    let mut validator = EntryValidator::new();
    for (index, entry) in files.entries.iter().enumerate() {
        let (valid, attributes) = validate_entry(&mut validator, entry)?;
        packer.header(&valid, &attributes, &[])?;
        if let EntryKind::File { length } = entry.kind {
            copy(index, &mut |block| packer.data(block))?;
            packer.end_file(length)?;
        }
    }
    Ok(packer.finish()?.manifest)
}

/// Validates an entry of a patch by the rules for archive entries, and converts it to an archive entry.
fn validate_entry(
    validator: &mut EntryValidator,
    entry: &TreeEntry,
) -> Result<(ValidEntry, EntryAttributes), ArchiveError> {
    let object = match &entry.kind {
        EntryKind::File { length } => EntryObject::File { size: *length },
        EntryKind::Directory => EntryObject::Directory,
        EntryKind::Symlink { target } => EntryObject::Symlink { target: target.as_bytes().into() },
        EntryKind::HardLink { target } => EntryObject::HardLink { target: RelPath::parse(target.as_bytes())? },
    };
    let valid = validator.validate(RelPath::parse(entry.path.as_bytes())?, object)?;
    Ok((valid, EntryAttributes { mode: entry.mode, modified: entry.modified, capabilities: None }))
}

struct PatchedTree<'a> {
    old: &'a ReleaseFiles,
    staging: StagingWriter<'a>,
    validator: EntryValidator,
    writing: Option<PartialFile>,
}

/// A new file whose content is still being written.
struct PartialFile {
    file: File,
    path: RelPath,
    attributes: EntryAttributes,
    left: u64,
}

impl TreeSink for PatchedTree<'_> {
    fn entry(&mut self, entry: &TreeEntry, same_as: Option<usize>) -> io::Result<()> {
        let (valid, attributes) = validate_entry(&mut self.validator, entry)?;
        let EntryObject::File { size } = valid.object else {
            return self.staging.accept(valid, &attributes, &mut io::empty());
        };
        match same_as.map(|index| (index, &self.old.locations[index])) {
            Some((_, FileLocation::Installed(tree, path))) => {
                self.staging.begin(&valid, &attributes)?;
                if let Some(sha256) = tree.link(path, &attributes, self.staging.root(), &valid.path)? {
                    return self.staging.trust(&valid.path, sha256);
                }
                let mut file = self.staging.create_file(&valid.path, &attributes)?;
                let sha256 = tree.copy(path, &mut file)?;
                self.staging.complete(&valid.path, &attributes, &file)?;
                self.staging.trust(&valid.path, sha256)
            }
            Some((index, _)) => {
                self.staging.accept(valid, &attributes, &mut io::Read::take(self.old.open(index)?, size))
            }
            None => {
                self.staging.begin(&valid, &attributes)?;
                let file = self.staging.create_file(&valid.path, &attributes)?;
                self.writing = Some(PartialFile { file, path: valid.path, attributes, left: size });
                self.end_file()
            }
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.staging.check_cancelled()?;
        let writing = self.writing.as_mut().ok_or(io::ErrorKind::InvalidData)?;
        writing.left = writing.left.saturating_sub(bytes.len() as u64);
        append(&writing.file, bytes, writing.left == 0)?;
        self.end_file()
    }
}

impl PatchedTree<'_> {
    /// Sets the mode and modification time of the file that is being written, if its content is complete.
    fn end_file(&mut self) -> io::Result<()> {
        match self.writing.take_if(|writing| writing.left == 0) {
            Some(PartialFile { file, path, attributes, .. }) => Ok(self.staging.complete(&path, &attributes, &file)?),
            None => Ok(()),
        }
    }
}
