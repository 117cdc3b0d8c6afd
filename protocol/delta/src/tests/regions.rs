//! Regions of all kinds over any bytes. Real tables are never so wrong, but both ends must still agree.

use proptest::prelude::*;

use super::{apply, patched};
use crate::DeltaError;
use crate::image::{ImageLayout, create_with_regions};
use crate::region::{ImageRegion, RegionKind};

const WORDS: u32 = 1500;

/// Small numbers, which look like addresses, lengths and distances, and instructions with them.
fn words() -> impl Strategy<Value = Vec<u8>> {
    let word = prop_oneof![0..6 * WORDS, Just(0), Just(0xe8e8_0f85), 0x9000_0000..0x9000_0fff_u32, any::<u32>()];
    prop::collection::vec(word, WORDS as usize).prop_map(|words| words.into_iter().flat_map(u32::to_le_bytes).collect())
}

/// One region after the other.
fn regions() -> impl Strategy<Value = Vec<ImageRegion>> {
    let region = (prop::sample::select(&RegionKind::ALL[..]), 0..WORDS, prop::array::uniform6(0..8 * u64::from(WORDS)));
    prop::collection::vec(region, 0..12).prop_map(|regions| {
        let mut position = 0;
        let place = |(kind, length, parameters): (RegionKind, u32, [u64; 6])| {
            let region = ImageRegion { position, length, address: 4096 + position, kind, parameters };
            position += length;
            region
        };
        regions.into_iter().map(place).collect()
    })
}

fn patch(
    old: &[u8],
    new: &[u8],
    old_regions: Vec<ImageRegion>,
    new_regions: Vec<ImageRegion>,
) -> Result<Vec<u8>, DeltaError> {
    let mut patch = Vec::new();
    let plan = ImageLayout { old_regions, new_regions, copies: vec![] };
    create_with_regions(plan, old, new, 0, 1, &mut patch)?;
    Ok(patch)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn both_ends_agree_about_any_regions(
        old in words(), mut regions in regions(), edits in prop::collection::vec((0..4 * WORDS as usize, any::<u8>()), 0..60),
        inserted in 0..60usize, damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 20)
    ) {
        let mut new = old.clone();
        for (at, byte) in edits {
            new[at] = byte;
        }
        new.splice(1000..1000, vec![5; inserted]);
        let old_regions = regions.clone();
        for region in &mut regions {
            region.address += inserted as u32;
        }
        let patch = patch(&old, &new, old_regions, regions).expect("a patch");
        prop_assert!(patched(&old, &patch).expect("a valid patch") == new);
        for (at, byte) in damage {
            let mut damaged = patch.clone();
            damaged[at.index(patch.len())] ^= byte;
            // An error or the right content. A few bytes can stand for gigabytes, so there is a limit.
            let mut result = Limited(Vec::new());
            let is_ok = apply(&old, &damaged, &mut result).is_ok();
            prop_assert!(!is_ok || result.0 == new);
        }
    }
}

struct Limited(Vec<u8>);

impl std::io::Write for Limited {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if self.0.len() > 1 << 20 {
            return Err(std::io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
