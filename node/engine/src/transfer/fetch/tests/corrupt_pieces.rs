//! Tests of the requests for a piece that turns out corrupt.

use super::*;

/// A scheduler that lacks one piece of four blocks, and has requested two from each of two neighbours.
struct CorruptFixture {
    fetch: PieceScheduler,
    artifact: Digest,
    peers: [PeerId; 2],
    asked: [BTreeSet<BlockRange>; 2],
}

fn requests_to(outcome: &FetchOutcome, peer: &PeerId) -> BTreeSet<BlockRange> {
    let asked = outcome.effects.iter().filter_map(|effect| match effect {
        SwarmEffect::Request { peer: of, block, .. } if of == peer => Some(*block),
        _ => None,
    });
    asked.collect()
}

fn cancelled(outcome: &FetchOutcome, peer: &PeerId) -> BTreeSet<BlockRange> {
    let cancelled = outcome.effects.iter().filter_map(|effect| match effect {
        SwarmEffect::Cancel { peer: of, block, .. } if of == peer => Some(*block),
        _ => None,
    });
    cancelled.collect()
}

impl CorruptFixture {
    fn new() -> Self {
        let (artifact, manifest) = coarse(4);
        let count = manifest.piece_count();
        let mut have = Bitmap::full(count);
        have.clear(0);
        let mut fetch = PieceScheduler::new(me(), false, SmallRng::seed_from_u64(1));
        assert!(fetch.add(artifact, manifest, have));
        let _ = fetch.want(artifact, 0);
        let peers = [neighbour(), PeerId::from_bytes(Digest::of(b"other").as_bytes()).expect("32 bytes")];
        let asked = peers.each_ref().map(|peer| {
            let _ = fetch.connected(peer, false);
            let have = Bitmap::full(count).as_bytes().to_vec();
            let announce = ControlMessage::Announce { handle: 5, artifact, wants: false, have };
            requests_to(&fetch.on_control(peer, announce, STARTED_MS), peer)
        });
        assert!(asked.iter().all(|asked| asked.len() == 2), "{asked:?}");
        Self { fetch, artifact, peers, asked }
    }

    fn arrives(&mut self, peer: usize, block: BlockRange, outcome: BlockOutcome) -> FetchOutcome {
        self.fetch.block_arrived(&self.peers[peer], self.artifact, block, outcome, STARTED_MS + 1)
    }

    /// The first neighbour's last block completes the piece, which is corrupt. That report arrives before the one for
    /// the second neighbour's last block.
    fn rejected(&mut self) -> FetchOutcome {
        let [first, second] = self.asked.clone();
        for block in first.iter().skip(1) {
            let _ = self.arrives(0, *block, BlockOutcome::Stored { attempt: 0 });
        }
        for block in second.iter().skip(1) {
            let _ = self.arrives(1, *block, BlockOutcome::Stored { attempt: 0 });
        }
        let last = *first.first().expect("two");
        self.arrives(0, last, BlockOutcome::PieceRejected(0))
    }

    /// Fetches the piece again from the first neighbour, and stores all but the last block.
    fn again(&mut self, mut open: BTreeSet<BlockRange>) -> (BTreeSet<BlockRange>, BlockRange) {
        let mut all = open.clone();
        loop {
            let block = open.pop_first().expect("something is asked for while the piece is not whole");
            if all.iter().map(|block| block.length).sum::<u32>() == PIECE && open.is_empty() {
                return (all, block);
            }
            let more = self.arrives(0, block, BlockOutcome::Stored { attempt: 1 });
            open.extend(requests_to(&more, &self.peers[0]));
            all.extend(open.iter().copied());
        }
    }
}

#[test]
fn open_requests_in_a_corrupt_piece_are_cancelled() {
    let mut wrong = CorruptFixture::new();
    let outcome = wrong.rejected();
    let open = BTreeSet::from([*wrong.asked[1].first().expect("two")]);
    assert_eq!(cancelled(&outcome, &wrong.peers[1]), open);
    assert_eq!(outcome.events, [], "it may have been either of them");
}

#[test]
fn late_reports_of_a_corrupt_piece_count_for_no_neighbour() {
    let mut wrong = CorruptFixture::new();
    let outcome = wrong.rejected();
    let late = *wrong.asked[1].first().expect("two");
    let asked = requests_to(&outcome, &wrong.peers[0]);
    let after = wrong.arrives(1, late, BlockOutcome::Stored { attempt: 0 });
    assert_eq!(requests(&after), BTreeSet::new(), "one alone is asked for it");
    let (all, _) = wrong.again(asked);
    let span = |block: &BlockRange| block.offset..block.end();
    let bytes: u64 = all.iter().map(|block| span(block).end - span(block).start).sum();
    assert_eq!(bytes, u64::from(PIECE), "all of the piece is asked for again, and once");
    assert!(all.iter().any(|block| span(block).contains(&late.offset)), "what came late is gone, too");
}

#[test]
fn every_block_of_a_piece_that_was_corrupt_and_then_verified_is_counted_once() {
    let piece_bytes = u64::from(PIECE);
    let mut wrong = CorruptFixture::new();
    let outcome = wrong.rejected();
    let late = *wrong.asked[1].first().expect("two");
    let before = wrong.fetch.totals();
    assert_eq!((before.rejected, before.received()), (piece_bytes - u64::from(late.length), before.rejected));
    let (_, last) = wrong.again(requests_to(&outcome, &wrong.peers[0]));
    let _ = wrong.arrives(0, last, BlockOutcome::PieceVerified(0));
    let _ = wrong.arrives(1, late, BlockOutcome::Stored { attempt: 0 });
    let counts = ByteCounts { from_peers: piece_bytes, rejected: piece_bytes, ..ByteCounts::default() };
    assert_eq!(wrong.fetch.totals(), counts);
    assert_eq!(wrong.fetch.sources(&wrong.artifact), BTreeMap::from([(wrong.peers[0].clone(), piece_bytes)]));
}
