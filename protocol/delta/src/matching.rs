//! Finds which old bytes each part of the new image was made of. Only the creator does this.
//!
//! Moved references hide what is equal. So both images are compared twice, with their references masked:
//!
//! 1. Each reference is replaced by zeros. `call 0x1015` and `call 0x1035` are equal.
//! 2. The first pass shows where addresses moved. Each reference is replaced by a hash of its target. Two calls are
//!    equal if they call the same function.

mod index;
mod prune;
mod scan;

use std::io::Cursor;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex, PoisonError};

use index::MatchIndex;

use crate::address_map::AddressMap;
use crate::copies::CopyOp;
use crate::old::{self, NearBytes, OldReader};
use crate::references::{CHUNK_BYTES, FieldKind, find};
use crate::region::{ImageMap, RegionKind};

/// Finds the copies that make `new` from `old`. `shift` is the position in `old` at which `new` probably begins.
pub(crate) fn find_copies(
    old: (&[u8], &ImageMap),
    new: (&[u8], &ImageMap),
    shift: isize,
    threads: usize,
) -> Vec<CopyOp> {
    let has_references = |image: &ImageMap| image.regions().iter().any(|region| region.kind != RegionKind::Plain);
    if !has_references(old.1) || !has_references(new.1) {
        let copies = compare(old.0, new.0, shift, threads);
        return prune::prune(old.0, new.0, copies);
    }
    let copies =
        compare(&mask(old.0, old.1, &ReferenceMask::Zeros), &mask(new.0, new.1, &ReferenceMask::Zeros), shift, threads);
    let map = AddressMap::new(&copies, old.1, new.1);
    let old = mask(old.0, old.1, &ReferenceMask::Targets(Some(&map)));
    let new = mask(new.0, new.1, &ReferenceMask::Targets(None));
    let copies = compare(&old, &new, shift, threads);
    prune::prune(&old, &new, copies)
}

/// The value that replaces each reference before two images are compared, so that moved addresses do not hide equal
/// code.
enum ReferenceMask<'a> {
    Zeros,
    /// A hash of the reference's target address. The map, if given, first translates the address from old to new.
    Targets(Option<&'a AddressMap>),
}

impl ReferenceMask<'_> {
    fn value(&self, field: FieldKind, old: u64, target: u32) -> u64 {
        let shift = |address| match self {
            ReferenceMask::Targets(Some(map)) => map.shift(address).0,
            _ => 0,
        };
        match (field, self) {
            (FieldKind::Number, _) => 0,
            (FieldKind::Length, _) => {
                let last = target.wrapping_add((old as u32).max(1) - 1);
                u64::from((old as u32).wrapping_add(shift(last)).wrapping_sub(shift(target)))
            }
            (_, ReferenceMask::Zeros) => old & !field.mask(),
            (_, ReferenceMask::Targets(_)) => {
                let hash = u64::from(target.wrapping_add(shift(target))).wrapping_mul(0x9E37_79B9_7F4A_7C15);
                old & !field.mask() | (hash ^ hash >> 31) & field.mask()
            }
        }
    }
}

/// Returns a copy of an image's bytes in which each reference is replaced as `mask` specifies.
fn mask(bytes: &[u8], image: &ImageMap, mask: &ReferenceMask) -> Vec<u8> {
    let mut masked = bytes.to_vec();
    let mut source = Cursor::new(bytes);
    let mut reader = OldReader::new(&mut source, bytes.len() as u32, old::MEMORY_BYTES);
    let mut near = Vec::new();
    let mut found = Vec::new();
    for region in image.regions().iter().filter(|region| region.kind != RegionKind::Plain) {
        let mut position = region.position;
        while position < region.end() {
            reader.read_near(position, CHUNK_BYTES, &mut near);
            let near = NearBytes::new(&near);
            found.clear();
            find(image, region, near, position, region.end() - position, &mut reader, &mut found);
            for reference in &found {
                let at = reference.offset();
                let size = reference.field.size();
                let old = if size == 8 { near.long(at) } else { near.word(at).into() };
                let value = mask.value(reference.field, old, reference.target);
                let start = position as usize + at;
                masked[start..start + size].copy_from_slice(&value.to_le_bytes()[..size]);
            }
            let end = found.last().map_or(0, |last| last.end()).max(CHUNK_BYTES);
            position = position.saturating_add(end as u32);
        }
    }
    masked
}

/// Maximum size, in bytes, of the slices of new content that are matched in parallel. The size is fixed, so that the
/// patch does not depend on the number of threads.
const SLICE_BYTES: usize = 4 << 20;

/// Whether at most one byte in 16 KiB differs. Correcting these bytes costs about as much as any better match.
fn is_nearly_same(old: &[u8], new: &[u8]) -> bool {
    let blocks = old.chunks(4096).zip(new.chunks(4096)).filter(|(old, new)| old != new);
    blocks.flat_map(|(old, new)| old.iter().zip(new)).filter(|(old, new)| old != new).nth(new.len() >> 14).is_none()
}

fn compare(old: &[u8], new: &[u8], shift: isize, threads: usize) -> Vec<CopyOp> {
    let index = LazyLock::new(|| MatchIndex::new(old));
    let slices = new.len().div_ceil(SLICE_BYTES).max(1);
    let next = AtomicUsize::new(0);
    let found: Mutex<Vec<Vec<scan::ApproximateMatch>>> = Mutex::new(vec![Vec::new(); slices]);
    std::thread::scope(|scope| {
        for _ in 0..threads.clamp(1, slices) {
            scope.spawn(|| {
                loop {
                    let slice = next.fetch_add(1, Ordering::Relaxed);
                    if slice >= slices {
                        break;
                    }
                    let range = new.len() * slice / slices..new.len() * (slice + 1) / slices;
                    // Most slices of a disk image, for example, change little or not at all. They need no index.
                    let mut starts = range.start.checked_add_signed(shift).into_iter().chain([range.start]);
                    let is_same = |&from: &usize| {
                        old.get(from..from + range.len()).is_some_and(|old| is_nearly_same(old, &new[range.clone()]))
                    };
                    let copies = if let Some(from) = starts.find(is_same) {
                        vec![scan::ApproximateMatch { to: range.start, from, length: range.len() }]
                    } else {
                        scan::scan(old, new, &index, range)
                    };
                    found.lock().unwrap_or_else(PoisonError::into_inner)[slice] = copies;
                }
            });
        }
    });
    let found = found.into_inner().unwrap_or_else(PoisonError::into_inner);
    scan::join(found.into_iter().flatten(), new.len())
}
