//! Tests of how a seed spends its uplink.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use rand::SeedableRng as _;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::ManifestBuilder;

use super::*;
use crate::transfer::fetch::availability::PeerSupply;

/// Pieces of the artifact; each is a leaf of 16 KiB.
const PIECES: u32 = 128;
const PIECE: u64 = 16 * 1024;
/// Milliseconds between two ticks.
const TICK_MS: u64 = 25;

/// A super-seeding seed and its context.
struct SeedFixture {
    manifest: Manifest,
    super_seeding: SuperSeeding,
    sent_bytes: SentBytes,
    availability: PieceAvailability,
    holders: BTreeMap<PeerId, Bitmap>,
    budget_percent: Option<u32>,
    now_ms: u64,
    rng: SmallRng,
}

fn peer(name: &str) -> PeerId {
    PeerId::from_bytes(Digest::of(name.as_bytes()).as_bytes()).expect("32 bytes")
}

/// The manifest, shared because its digests take long to compute.
static MANIFEST: LazyLock<Manifest> = LazyLock::new(|| {
    let mut builder = ManifestBuilder::new();
    builder.update(&vec![7; usize::try_from(u64::from(PIECES) * PIECE).expect("2 MiB")]);
    builder.finish().expect("not empty")
});

impl SeedFixture {
    fn new(budget_percent: Option<u32>) -> Self {
        let manifest = MANIFEST.clone();
        assert_eq!((manifest.piece_count(), u64::from(manifest.piece_length())), (PIECES, PIECE));
        Self {
            super_seeding: SuperSeeding::new(&Bitmap::full(PIECES)),
            manifest,
            sent_bytes: SentBytes::default(),
            availability: PieceAvailability::new(PIECES),
            holders: BTreeMap::new(),
            budget_percent,
            now_ms: 0,
            rng: SmallRng::seed_from_u64(1),
        }
    }

    /// A neighbour begins to want the artifact.
    fn wants(&mut self, peer: &PeerId) {
        self.holders.entry(peer.clone()).or_insert_with(|| Bitmap::empty(PIECES));
        self.super_seeding.on_interested(peer, self.now_ms);
    }

    /// Requests a piece for a neighbour, and sends it if the request is granted.
    fn request(&mut self, peer: &PeerId, piece: u32) -> bool {
        let Self { manifest, availability, sent_bytes, budget_percent, now_ms, .. } = self;
        let uplink = UplinkState { rate_bytes_per_second: 1 << 20, budget_percent: *budget_percent, now_ms: *now_ms };
        let around = SeedingContext { manifest, have: &Bitmap::full(PIECES), availability, sent_bytes, uplink };
        let index = manifest.index(piece).expect("it exists");
        let block = BlockRange::new(manifest.offset_of(index), manifest.length_of(index)).expect("a leaf");
        let served = self.super_seeding.accept_request(peer, index, block, &around);
        if served {
            self.sent_bytes.add(&self.manifest, index, block.length);
            self.super_seeding.on_block_sent(peer, &self.manifest, index, block, self.now_ms);
        }
        served
    }

    /// The next reveals, as pairs of neighbour and piece.
    fn reveals(&mut self) -> Vec<(PeerId, u32)> {
        let Self { manifest, availability, sent_bytes, budget_percent, now_ms, super_seeding, holders, rng } = self;
        let uplink = UplinkState { rate_bytes_per_second: 1 << 20, budget_percent: *budget_percent, now_ms: *now_ms };
        let around = SeedingContext { manifest, have: &Bitmap::full(PIECES), availability, sent_bytes, uplink };
        super_seeding.reveals(&around, |peer| holders.get(peer), rng)
    }

    /// Advances time by one tick.
    fn tick(&mut self) {
        if (0..PIECES).all(|piece| self.availability.all(piece) > 0 || self.sent_bytes.has_begun(piece)) {
            self.super_seeding.mark_seeded(self.now_ms);
        }
        self.super_seeding.tick(u64::from(PIECES), self.now_ms);
    }

    /// A neighbour announces a piece.
    fn announce(&mut self, peer: &PeerId, piece: u32) {
        if self.holders.get_mut(peer).is_some_and(|have| have.set(piece)) {
            self.availability.add_piece(piece, PeerSupply { is_counted: true, is_near: false, is_seed: false });
            self.super_seeding.on_have(peer, &self.manifest, piece, self.now_ms);
        }
    }
}

#[test]
fn a_copy_sent_before_any_reveal_counts_as_the_first_copy() {
    let mut seed = SeedFixture::new(None);
    let [first, second] = ["first", "second"].map(peer);
    // The first neighbour never announced that it wants the artifact.
    for piece in 0..PIECES {
        seed.now_ms += 1;
        assert!(seed.request(&first, piece));
    }
    seed.tick();
    // Both do now, and the first has it all: a second copy is a repeat.
    seed.now_ms += 1_000;
    seed.tick();
    for peer in [&first, &second] {
        seed.wants(peer);
    }
    assert!(!seed.reveals().is_empty());
    for piece in 0..PIECES - 1 {
        seed.announce(&first, piece);
    }
    assert!(seed.request(&second, 0), "the first copy took 128 ms, and is out for a second");
}

/// Number of pieces that a neighbour gets if it keeps requesting all of them for a minute.
fn drawn(seed: &mut SeedFixture, greedy: &PeerId) -> u32 {
    let mut drawn = 0;
    for _ in 0..600 {
        seed.now_ms += 100;
        seed.tick();
        seed.reveals();
        drawn += (0..PIECES).map(|piece| u32::from(seed.request(greedy, piece))).sum::<u32>();
    }
    drawn
}

#[test]
fn a_greedy_neighbour_draws_no_more_than_the_budget_and_the_allowance_for_isolation() {
    let greedy = peer("greedy");
    // The neighbour announces that it wants nothing; that it wants all; that it has all.
    for announced in [None, Some(0), Some(PIECES)] {
        let mut seed = SeedFixture::new(Some(120));
        if let Some(pieces) = announced {
            seed.wants(&greedy);
            for piece in 0..pieces {
                seed.announce(&greedy, piece);
            }
            if pieces == PIECES {
                seed.super_seeding.on_not_interested(&greedy, true);
            }
        }
        let drawn = drawn(&mut seed, &greedy);
        assert!(drawn <= 2 * PIECES + PIECES / 5, "{drawn} pieces of {PIECES}: {announced:?}");
    }
}

#[test]
fn bytes_sent_to_a_neighbour_are_remembered_while_it_wants_nothing() {
    let greedy = peer("greedy");
    for has_all in [false, true] {
        let mut seed = SeedFixture::new(Some(100));
        seed.wants(&greedy);
        let mut drawn = 0;
        for _ in 0..10 {
            drawn += (0..PIECES).map(|piece| u32::from(seed.request(&greedy, piece))).sum::<u32>();
            seed.super_seeding.on_not_interested(&greedy, has_all);
            seed.now_ms += 1_000;
        }
        assert_eq!(drawn, PIECES, "{has_all}");
        seed.super_seeding.forget(&greedy);
        assert!(seed.request(&greedy, 0), "who was gone may have lost it, and nobody else has it");
    }
}

#[test]
fn the_only_neighbour_that_lost_a_piece_gets_it_again_budget_or_not() {
    let only = peer("only");
    for budget_percent in [None, Some(100)] {
        let mut seed = SeedFixture::new(budget_percent);
        seed.wants(&only);
        assert!((0..PIECES).all(|piece| seed.request(&only, piece)));
        seed.now_ms += Tuning::ISOLATION_TIMEOUT_MS;
        assert!(seed.request(&only, 7), "{budget_percent:?}");
        // The neighbour had everything, and lost all of it.
        seed.super_seeding.on_not_interested(&only, true);
        seed.wants(&only);
        seed.now_ms += Tuning::ISOLATION_TIMEOUT_MS;
        assert!(seed.request(&only, 7), "{budget_percent:?}");
    }
}

#[test]
fn a_piece_stranded_at_an_isolated_neighbour_is_revealed_again_despite_the_budget() {
    for reaches_others in [false, true] {
        let mut seed = SeedFixture::new(Some(100));
        let [lone, first, second] = ["lone", "first", "second"].map(peer);
        for peer in [&lone, &first, &second] {
            seed.wants(peer);
        }
        for piece in 0..PIECES {
            let peer = if piece < 40 { &lone } else { &first };
            assert!(seed.request(peer, piece));
            seed.announce(peer, piece);
        }
        seed.announce(&second, 100);
        if reaches_others {
            seed.announce(&lone, 100);
        }
        seed.tick();
        assert_eq!(seed.reveals(), [], "they may come from the others");
        seed.now_ms += Tuning::STALL_TIMEOUT_MS;
        seed.announce(&first, 1);
        seed.tick();
        let reveals = seed.reveals();
        assert_eq!(reveals.is_empty(), reaches_others);
        assert!(reveals.iter().all(|(peer, piece)| peer != &lone && *piece < 40), "{reveals:?}");
        // The timeout does not start anew for each piece.
        for (peer, piece) in &reveals {
            assert!(seed.request(peer, *piece));
            seed.announce(peer, *piece);
        }
        seed.tick();
        assert_eq!(seed.reveals().is_empty(), reaches_others);
    }
}

#[test]
fn an_unrequested_reveal_goes_to_another_neighbour() {
    let mut seed = SeedFixture::new(None);
    let [idle, busy] = ["idle", "busy"].map(peer);
    seed.wants(&idle);
    let first = seed.reveals();
    assert!(!first.is_empty());
    seed.wants(&busy);
    seed.now_ms = Tuning::BLOCK_TIMEOUT_MS;
    seed.tick();
    let mut again = BTreeSet::new();
    for _ in 0..200 {
        seed.now_ms += TICK_MS;
        seed.tick();
        for (to, piece) in seed.reveals().into_iter().filter(|(to, _)| *to == busy) {
            assert!(seed.request(&to, piece));
            seed.announce(&to, piece);
            again.insert(piece);
        }
    }
    assert!(first.iter().all(|(_, piece)| again.contains(piece)), "{first:?}");
}

#[test]
fn pieces_revealed_to_slow_neighbours_soon_go_to_others() {
    let mut seed = SeedFixture::new(None);
    let slow: Vec<PeerId> = (0..15).map(|number| peer(&format!("slow {number}"))).collect();
    let fast = peer("fast");
    for peer in slow.iter().chain([&fast]) {
        seed.wants(peer);
    }
    let mut revealed: BTreeMap<u32, PeerId> = BTreeMap::new();
    let mut twice = BTreeSet::new();
    while seed.now_ms < 4_000 {
        seed.now_ms += 10;
        let reveals = seed.reveals();
        let of_fast: Vec<u32> = reveals.iter().filter(|(peer, _)| *peer == fast).map(|(_, piece)| *piece).collect();
        for (peer, piece) in reveals {
            if revealed.insert(piece, peer).is_some() {
                twice.insert(piece);
            }
        }
        for piece in of_fast {
            assert!(seed.request(&fast, piece));
            seed.announce(&fast, piece);
        }
        // The slow ones get a little of each piece now and then, and never the end.
        if seed.now_ms.is_multiple_of(1_000) {
            for (piece, peer) in revealed.iter().filter(|(_, peer)| **peer != fast) {
                let index = seed.manifest.index(*piece).expect("it exists");
                let part = BlockRange { offset: seed.manifest.offset_of(index), length: 100 };
                seed.super_seeding.on_block_sent(peer, &seed.manifest, index, part, seed.now_ms);
            }
        }
        seed.tick();
    }
    assert!(seed.super_seeding.recipients.iter().all(|(peer, recipient)| recipient.is_slow != (*peer == fast)));
    assert!(!twice.is_empty() && seed.holders[&fast].is_full(), "{:?}", seed.holders[&fast]);
    // All pieces are still tracked, and released in the end.
    for piece in 0..PIECES {
        for peer in &slow {
            seed.announce(peer, piece);
        }
    }
    assert_eq!((seed.super_seeding.open, seed.super_seeding.open_by_piece.iter().sum::<u16>()), (0, 0));
}

#[test]
fn a_revealed_piece_that_went_to_somebody_else_is_no_way_around_the_budget() {
    let mut seed = SeedFixture::new(Some(100));
    let [late, busy] = ["late", "busy"].map(peer);
    for peer in [&late, &busy] {
        seed.wants(peer);
    }
    let mut lapsed = BTreeSet::new();
    while seed.holders[&busy].ones() < PIECES {
        seed.now_ms += TICK_MS;
        seed.tick();
        for (to, piece) in seed.reveals() {
            if to == busy {
                assert!(seed.request(&to, piece));
                seed.announce(&to, piece);
            } else {
                lapsed.insert(piece);
            }
        }
    }
    seed.now_ms += Tuning::BLOCK_TIMEOUT_MS;
    seed.tick();
    assert!(!lapsed.is_empty() && seed.now_ms < Tuning::ISOLATION_TIMEOUT_MS);
    let served = lapsed.iter().filter(|piece| seed.request(&late, **piece)).count();
    assert_eq!(served, 0, "of {} pieces that the other has", lapsed.len());
}

#[test]
fn unconfirmed_pieces_soon_go_to_others_budget_or_not() {
    for budget_percent in [None, Some(120)] {
        let mut seed = SeedFixture::new(budget_percent);
        let [silent, honest] = ["silent", "honest"].map(peer);
        seed.wants(&silent);
        seed.wants(&honest);
        while !seed.holders[&honest].is_full() {
            seed.now_ms += TICK_MS;
            assert!(seed.now_ms < Tuning::ISOLATION_TIMEOUT_MS / 2, "{budget_percent:?}: {:?}", seed.holders[&honest]);
            seed.tick();
            for (to, piece) in seed.reveals() {
                // The silent one has had some of it before.
                if seed.request(&to, piece) && to == honest {
                    seed.announce(&to, piece);
                }
            }
        }
    }
}

#[test]
fn bytes_sent_after_a_neighbour_lost_interest_are_counted() {
    let mut seed = SeedFixture::new(Some(100));
    let fickle = peer("fickle");
    seed.wants(&fickle);
    seed.super_seeding.on_not_interested(&fickle, false);
    for piece in 0..PIECES {
        let index = seed.manifest.index(piece).expect("it exists");
        let block = BlockRange { offset: seed.manifest.offset_of(index), length: seed.manifest.length_of(index) };
        seed.sent_bytes.add(&seed.manifest, index, block.length);
        seed.super_seeding.on_block_sent(&fickle, &seed.manifest, index, block, seed.now_ms);
    }
    seed.wants(&fickle);
    assert!((0..PIECES).all(|piece| !seed.request(&fickle, piece)));
}
