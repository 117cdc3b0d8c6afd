//! The outstanding block requests of a session.
//!
//! A requested block is accepted once. A cancelled block may be in flight and still arrive: it is dropped and not held
//! against the peer. Any other block is unsolicited.

use std::collections::{HashMap, VecDeque};

use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_QUEUED_REQUESTS;
use updraft_protocol::transfer::BlockRange;

use super::QueueFull;

/// The classification of an incoming block: expected, arrived after its cancellation, or unsolicited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockArrival {
    /// The block was requested. Holds the digest of its artifact.
    Expected(Digest),
    /// The block was cancelled too late to stop it. Holds the digest of its artifact.
    Late(Digest),
    /// A block that was never requested, or was sent twice.
    Unsolicited,
}

/// The outstanding and the recently cancelled block requests of one session.
#[derive(Debug, Default)]
pub(super) struct BlockRequests {
    requests: HashMap<(u32, BlockRange), Digest>,
    /// Recently cancelled requests, oldest first.
    cancelled: VecDeque<(u32, BlockRange, Digest)>,
}

impl BlockRequests {
    pub(super) fn insert(&mut self, handle: u32, block: BlockRange, artifact: Digest) -> Result<(), QueueFull> {
        if self.requests.len() >= MAX_QUEUED_REQUESTS {
            return Err(QueueFull);
        }
        self.requests.insert((handle, block), artifact);
        Ok(())
    }

    pub(super) fn cancel(&mut self, handle: u32, block: BlockRange) {
        if let Some(artifact) = self.requests.remove(&(handle, block)) {
            if self.cancelled.len() >= MAX_QUEUED_REQUESTS {
                self.cancelled.pop_front();
            }
            self.cancelled.push_back((handle, block, artifact));
        }
    }

    pub(super) fn on_arrival(&mut self, handle: u32, block: BlockRange) -> BlockArrival {
        if let Some(artifact) = self.requests.remove(&(handle, block)) {
            return BlockArrival::Expected(artifact);
        }
        let late = self.cancelled.iter().position(|(number, range, _)| (*number, *range) == (handle, block));
        let late = late.and_then(|at| self.cancelled.remove(at));
        late.map_or(BlockArrival::Unsolicited, |(.., artifact)| BlockArrival::Late(artifact))
    }
}

#[cfg(test)]
mod tests {
    use updraft_protocol::digest::Digest;

    use super::*;

    const ARTIFACT: Digest = Digest::ZERO;

    fn block(number: usize) -> BlockRange {
        BlockRange { offset: 16_384 * u64::try_from(number).expect("fits"), length: 16_384 }
    }

    #[test]
    fn a_block_is_accepted_once() {
        let mut wanted = BlockRequests::default();
        assert_eq!(wanted.insert(1, block(0), ARTIFACT), Ok(()));
        assert_eq!(wanted.on_arrival(2, block(0)), BlockArrival::Unsolicited);
        assert_eq!(wanted.on_arrival(1, block(0)), BlockArrival::Expected(ARTIFACT));
        assert_eq!(wanted.on_arrival(1, block(0)), BlockArrival::Unsolicited);
    }

    #[test]
    fn a_cancelled_block_is_late_once() {
        let mut wanted = BlockRequests::default();
        assert_eq!(wanted.insert(1, block(0), ARTIFACT), Ok(()));
        wanted.cancel(1, block(0));
        wanted.cancel(1, block(1));
        assert_eq!(wanted.on_arrival(1, block(0)), BlockArrival::Late(ARTIFACT));
        assert_eq!(wanted.on_arrival(1, block(0)), BlockArrival::Unsolicited);
        assert_eq!(wanted.on_arrival(1, block(1)), BlockArrival::Unsolicited);
    }

    #[test]
    fn both_tables_are_bounded() {
        let mut wanted = BlockRequests::default();
        for number in 0..MAX_QUEUED_REQUESTS {
            assert_eq!(wanted.insert(1, block(number), ARTIFACT), Ok(()));
        }
        assert_eq!(wanted.insert(1, block(MAX_QUEUED_REQUESTS), ARTIFACT), Err(QueueFull));
        for number in 0..2 * MAX_QUEUED_REQUESTS {
            wanted.cancel(1, block(number));
            assert_eq!(wanted.insert(1, block(MAX_QUEUED_REQUESTS + number), ARTIFACT), Ok(()));
        }
        assert_eq!(wanted.cancelled.len(), MAX_QUEUED_REQUESTS);
    }
}
