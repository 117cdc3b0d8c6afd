//! The tar stream of an artifact, through the real inspection and the real unpacking, into a directory in memory.
//!
//! Invariants: whatever may be published can be installed; nothing appears outside the staging directory; a tree that
//! was unpacked can be packed.

use std::fs;
use std::io::sink;
use std::os::unix::fs::symlink;
use std::path::Path;

use updraft_archive::{ArchiveError, EntryError, EntryProblem, MIN_LEVEL, PackOptions, inspect, pack, unpack};
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::ManifestBuilder;
use updraft_protocol::release::{ArtifactFormat, ReleaseContent};
use updraft_simulation::repository::release_of;

const BLOCK_BYTES: usize = 512;

const OPTIONS: PackOptions = PackOptions { level: MIN_LEVEL, max_mtime: None };

/// A tar stream. Where the first byte is odd, the checksums of the headers are set right first, as any
/// attacker would.
pub fn tar(bytes: &[u8]) -> bool {
    let Some((mode, stream)) = bytes.split_first() else { return false };
    let stream = if mode % 2 == 0 { stream.to_vec() } else { with_checksums(stream) };
    // Memory where there is some: unpacking waits for stable storage.
    let memory = Path::new("/dev/shm");
    let directory = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    let directory = directory.expect("a temporary directory");
    let artifact = directory.path().join("artifact");
    let staging = directory.path().join("staging");
    let packed = zstd::encode_all(&stream[..], 1).expect("memory");
    fs::write(&artifact, &packed).expect("the artifact");
    fs::create_dir(&staging).expect("staging");
    let mut manifest = ManifestBuilder::new();
    manifest.update(&packed);
    let manifest = manifest.finish().expect("it is small");
    let install = |content| {
        let release = release_of("app", "1.0.0", "tool", ArtifactFormat::TarZst, &manifest, content);
        unpack(&artifact, &release, &staging, false, &mut || true)
    };
    let published = inspect(&artifact, ArtifactFormat::TarZst, &mut |_| ());
    if let Ok(packed) = &published {
        match install(packed.content) {
            Ok(_) if packed.content.entries == 1 => {}
            Ok(_) => drop(pack(&staging, &mut sink(), &OPTIONS, &mut |_| ()).expect("an installed tree can be packed")),
            // Only unpacking shows whether a hard link leads to a file.
            Err(ArchiveError::Entry(EntryError { problem: EntryProblem::BadHardLink(_), .. })) => {}
            Err(error) => panic!("what may be published is not installed: {error}"),
        }
    } else {
        let content = ReleaseContent { sha256: Digest::ZERO, length: 1 << 20, entries: 10_000, files_sha256: None };
        install(content).expect_err("what may not be published");
    }
    assert_eq!(fs::read_dir(directory.path()).expect("readable").count(), 2, "something was created outside");
    published.is_ok()
}

/// The stream with every header's checksum set right, as far as sizes lead from one to the next.
fn with_checksums(stream: &[u8]) -> Vec<u8> {
    let mut repaired = stream.to_vec();
    let mut at = 0;
    while let Some(header) = repaired.get_mut(at..at + BLOCK_BYTES) {
        if header.iter().all(|byte| *byte == 0) {
            break;
        }
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
        header[148..156].copy_from_slice(format!("{sum:07o}\0").as_bytes());
        let size = str::from_utf8(&header[124..136]).unwrap_or_default();
        let size = usize::from_str_radix(size.trim_matches(['\0', ' ']), 8).unwrap_or(0);
        at = at.saturating_add(BLOCK_BYTES).saturating_add(size.min(stream.len()).next_multiple_of(BLOCK_BYTES));
    }
    repaired
}

/// A tree with every kind of entry, and a copy with path traversal names.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let tree = tempfile::tempdir().expect("a temporary directory");
    let at = |name: &str| tree.path().join(name);
    fs::create_dir_all(at(&"directory/".repeat(12))).expect("directories");
    fs::write(at("directory/file"), b"data").expect("a file");
    fs::hard_link(at("directory/file"), at("hard")).expect("a link");
    symlink("../witness", at("link")).expect("a link");
    let mut packed = Vec::new();
    pack(tree.path(), &mut packed, &OPTIONS, &mut |_| ()).expect("packed");
    let sound = [&[1][..], &zstd::decode_all(&packed[..]).expect("zstd")].concat();
    let edited = |from: &[u8], to: &[u8]| {
        let mut stream = sound.clone();
        for at in 0..=stream.len() - from.len() {
            if stream[at..].starts_with(from) {
                stream[at..at + to.len()].copy_from_slice(to);
            }
        }
        stream
    };
    vec![edited(b"directory/file", b"../../../../fi"), edited(b"hard", b"link"), sound.clone()]
}
