//! A Bloom filter of the runs of 13 bytes in the old content. Most runs of new content are absent, which saves a search
//! that takes ten times as long.

/// Length of the byte sequences (runs) that `RunFilter` indexes. Shorter matches are not worth a copy.
pub(super) const RUN_BYTES: usize = 13;

/// A Bloom filter of all sequences of `RUN_BYTES` bytes in the old content, with one bit per hash.
pub(super) struct RunFilter(Vec<u64>);

impl RunFilter {
    pub(super) fn new(old: &[u8]) -> Self {
        // Some 4 to 8 bits for each run, so that most bits are zeros.
        let mut runs = Self(vec![0; (old.len() / 16).next_power_of_two()]);
        for run in old.windows(RUN_BYTES) {
            let (slot, bit) = runs.locate(run);
            runs.0[slot] |= bit;
        }
        runs
    }

    fn locate(&self, run: &[u8]) -> (usize, u64) {
        let long = |at: usize| u64::from_le_bytes(run[at..at + 8].try_into().expect("8 bytes"));
        let hash =
            (long(0).wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ long(RUN_BYTES - 8)).wrapping_mul(0xD6E8_FEB8_6659_FD93);
        ((hash >> 24) as usize & (self.0.len() - 1), 1 << (hash >> 58))
    }

    /// Whether the old content may contain the first `RUN_BYTES` bytes of `new`. False positives are possible, false
    /// negatives are not.
    pub(super) fn may_contain(&self, new: &[u8]) -> bool {
        new.get(..RUN_BYTES).is_some_and(|run| {
            let (slot, bit) = self.locate(run);
            self.0[slot] & bit != 0
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_run_of_the_old_content_is_missing() {
        let old: Vec<u8> = (0..2000u32).map(|i| (i * i / 7) as u8).collect();
        let runs = RunFilter::new(&old);
        assert!(old.windows(RUN_BYTES).all(|run| runs.may_contain(run)));
        let others = (0..2000u32).filter(|i| runs.may_contain(&i.wrapping_mul(0x9E37_79B1).to_le_bytes().repeat(4)));
        assert!(others.count() < 800);
    }
}
