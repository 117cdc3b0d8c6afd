//! Tests of the requests to neighbours that contributed to corrupt pieces.

use std::collections::BTreeMap;

use super::*;

/// A scheduler and neighbours that hold everything. Blocks arrive in order, and the test decides which pieces are
/// corrupt.
struct ParoleFixture {
    fetch: PieceScheduler,
    artifact: Digest,
    manifest: Arc<Manifest>,
    open: VecDeque<(PeerId, BlockRange)>,
    /// Bytes of each incomplete piece, by sender.
    parts: BTreeMap<u32, BTreeMap<PeerId, u32>>,
    /// Number of times that each piece was corrupt.
    corrupt: BTreeMap<u32, u32>,
    complete: bool,
    now_ms: u64,
}

fn peer(n: u8) -> PeerId {
    PeerId::from_bytes(&[n; 8]).expect("in bounds")
}

impl ParoleFixture {
    fn new(pieces: u8, neighbours: u8) -> Self {
        Self::with(pieces, neighbours, Bitmap::empty(pieces.into()))
    }

    /// Creates the fixture with the pieces `have` already stored.
    fn with(pieces: u8, neighbours: u8, have: Bitmap) -> Self {
        let (artifact, manifest) = coarse(pieces);
        let mut fetch = PieceScheduler::new(me(), false, SmallRng::seed_from_u64(3));
        assert!(fetch.add(artifact, manifest.clone(), have));
        let _ = fetch.want(artifact, 0);
        let open = VecDeque::new();
        let parts = BTreeMap::new();
        let wrong = BTreeMap::new();
        let mut bed =
            Self { fetch, artifact, manifest, open, parts, corrupt: wrong, complete: false, now_ms: STARTED_MS };
        for n in 1..=neighbours {
            bed.connect(n);
        }
        bed
    }

    fn connect(&mut self, n: u8) {
        let _ = self.fetch.connected(&peer(n), false);
        let have = Bitmap::full(self.manifest.piece_count()).as_bytes().to_vec();
        let announce = ControlMessage::Announce { handle: 5, artifact: self.artifact, wants: false, have };
        let outcome = self.fetch.on_control(&peer(n), announce, self.now_ms);
        self.apply(outcome);
    }

    fn apply(&mut self, outcome: FetchOutcome) {
        for effect in outcome.effects {
            match effect {
                SwarmEffect::Request { peer, block, .. } => self.open.push_back((peer, block)),
                SwarmEffect::Cancel { peer, block, .. } => self.open.retain(|open| *open != (peer.clone(), block)),
                _ => {}
            }
        }
        self.complete |= outcome.events.contains(&FetchEvent::Complete(self.artifact));
    }

    fn piece(&self, block: BlockRange) -> u32 {
        self.manifest.piece_at(block.offset).expect("inside").get()
    }

    /// Delivers the next block. Returns the piece that it completes and its senders; `is_valid` decides whether that
    /// verifies.
    fn arrives(&mut self, is_valid: bool) -> Option<(u32, BTreeSet<PeerId>)> {
        let (from, block) = self.open.pop_front().expect("something is asked for");
        let piece = self.piece(block);
        let parts = self.parts.entry(piece).or_default();
        *parts.entry(from.clone()).or_default() += block.length;
        let is_whole = parts.values().sum::<u32>() == PIECE;
        let times = self.corrupt.entry(piece).or_default();
        let attempt = *times;
        *times += u32::from(is_whole && !is_valid);
        let outcome = match (is_whole, is_valid) {
            (false, _) => BlockOutcome::Stored { attempt },
            (true, true) => BlockOutcome::PieceVerified(piece),
            (true, false) => BlockOutcome::PieceRejected(piece),
        };
        let senders =
            is_whole.then(|| self.parts.remove(&piece).unwrap_or_default().into_keys().collect::<BTreeSet<_>>());
        let outcome = self.fetch.block_arrived(&from, self.artifact, block, outcome, self.now_ms + 1);
        self.apply(outcome);
        senders.map(|senders| (piece, senders))
    }

    /// Delivers blocks until a piece is complete.
    fn next_piece(&mut self, is_valid: bool) -> (u32, BTreeSet<PeerId>) {
        loop {
            if let Some(whole) = self.arrives(is_valid) {
                return whole;
            }
        }
    }
}

#[test]
fn contributors_to_corrupt_pieces_get_whole_pieces_until_those_are_verified() {
    let mut bed = ParoleFixture::new(16, 2);
    let both = BTreeSet::from([peer(1), peer(2)]);
    let (first, senders) = bed.next_piece(false);
    assert_eq!(senders, both);
    // The piece is requested from one of them alone; other pieces are still mixed.
    let mut wrong = vec![first];
    while wrong.len() < 2 {
        let (piece, senders) = bed.next_piece(false);
        if senders == both {
            wrong.push(piece);
        }
    }
    // Pieces that were started before may come from both. New pieces come from one.
    let begun: BTreeSet<u32> =
        bed.parts.keys().copied().chain(bed.open.iter().map(|(_, block)| bed.piece(*block))).collect();
    let mut alone = 0;
    while wrong
        .iter()
        .any(|piece| bed.parts.contains_key(piece) || !bed.fetch.transfers[&bed.artifact].have.get(*piece))
    {
        let (piece, senders) = bed.next_piece(true);
        assert!(senders.len() == 1 || begun.contains(&piece), "piece {piece} is of several again");
        alone += u32::from(senders.len() == 1);
    }
    assert!(alone >= 2);
    while !bed.complete {
        bed.next_piece(true);
    }
}

#[test]
fn a_corrupt_piece_is_requested_from_an_uninvolved_neighbour() {
    let mut bed = ParoleFixture::new(16, 4);
    let (wrong, senders) = bed.next_piece(false);
    assert!(senders.len() < 4, "somebody had no part in it");
    let asked = loop {
        let asked = bed.open.iter().find(|(_, block)| bed.piece(*block) == wrong).map(|(of, _)| of.clone());
        match asked {
            Some(peer) => break peer,
            None => _ = bed.arrives(true),
        }
    };
    assert!(!senders.contains(&asked));
    assert!(bed.parts.len() + bed.open.len() > 1, "others are not waited for");
}

#[test]
fn neighbours_that_are_all_on_parole_still_deliver_everything() {
    let mut bed = ParoleFixture::new(16, 3);
    // Every piece is corrupt once.
    let mut spoilt = BTreeSet::new();
    for _ in 0..1_000 {
        if bed.complete {
            return;
        }
        let Some(next) = bed.open.front().map(|(_, block)| bed.piece(*block)) else { break };
        let is_valid = spoilt.contains(&next);
        if let Some((piece, _)) = bed.arrives(is_valid) {
            spoilt.insert(piece);
        }
    }
    assert!(bed.complete, "{} requests are open", bed.open.len());
}

impl ParoleFixture {
    fn is_requested_from(&self, piece: u32, peers: &BTreeSet<PeerId>) -> bool {
        self.open.iter().any(|(of, block)| peers.contains(of) && self.piece(*block) == piece)
    }
}

#[test]
fn a_neighbour_that_refuses_everything_does_not_block_a_corrupt_piece() {
    let mut bed = ParoleFixture::new(16, 3);
    let refused: Vec<BlockRange> = bed.open.iter().filter(|(of, _)| *of == peer(3)).map(|(_, block)| *block).collect();
    assert!(!refused.is_empty());
    for block in refused {
        let busy = ControlMessage::Busy { handle: 5, block, retry_after_ms: 60_000 };
        let outcome = bed.fetch.on_control(&peer(3), busy, STARTED_MS);
        bed.apply(outcome);
    }
    let (wrong, senders) = bed.next_piece(false);
    assert!(!senders.contains(&peer(3)));
    while !bed.is_requested_from(wrong, &senders) {
        bed.arrives(true);
    }
}

#[test]
fn new_neighbours_that_claim_everything_do_not_block_a_corrupt_piece_for_long() {
    let mut have = Bitmap::full(4);
    have.clear(0);
    let mut bed = ParoleFixture::with(4, 2, have);
    let honest = BTreeSet::from([peer(1), peer(2)]);
    assert_eq!(bed.next_piece(false), (0, honest.clone()));
    // The first new neighbour connects before any that has the piece.
    for n in 1..=2 {
        let _ = bed.fetch.disconnected(&peer(n), bed.now_ms);
    }
    bed.open.clear();
    for n in [3, 1, 2] {
        bed.connect(n);
    }
    assert!(bed.is_requested_from(0, &BTreeSet::from([peer(3)])));
    let mut seconds = 0;
    while !bed.is_requested_from(0, &honest) {
        assert!(seconds < 40, "nobody who has it is asked for it");
        seconds += 1;
        bed.now_ms += 1_000;
        if seconds % 5 == 0 {
            bed.connect(3 + seconds);
        }
        let outcome = bed.fetch.tick(bed.now_ms);
        bed.apply(outcome);
    }
    assert!(seconds >= 10, "strangers had their chance");
}

#[test]
fn a_neighbour_that_retracts_its_claim_does_not_block_a_corrupt_piece() {
    let mut have = Bitmap::full(4);
    have.clear(0);
    let mut bed = ParoleFixture::with(4, 2, have.clone());
    assert_eq!(bed.next_piece(false).0, 0);
    for n in 1..=2 {
        let _ = bed.fetch.disconnected(&peer(n), bed.now_ms);
    }
    bed.open.clear();
    for n in [3, 1, 2] {
        bed.connect(n);
    }
    let announce =
        ControlMessage::Announce { handle: 5, artifact: bed.artifact, wants: false, have: have.as_bytes().to_vec() };
    let outcome = bed.fetch.on_control(&peer(3), announce, bed.now_ms);
    bed.apply(outcome);
    // The neighbour sends the requested part of the piece, and never gets a request for the rest.
    while !bed.open.is_empty() {
        assert_eq!(bed.arrives(true), None);
    }
    let honest = BTreeSet::from([peer(1), peer(2)]);
    for _ in 0..40 {
        bed.now_ms += 1_000;
        let outcome = bed.fetch.tick(bed.now_ms);
        bed.apply(outcome);
    }
    assert!(bed.is_requested_from(0, &honest));
}
