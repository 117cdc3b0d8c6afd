//! Tests that web seeds are used last, and piece by piece.

use super::*;

fn web_seed() -> PeerId {
    PeerId::from_bytes(b"web seed").expect("in bounds")
}

/// A scheduler that knows a web seed, wants 8 pieces at time 0, and has a neighbour that holds `held`.
fn wanting(held: &[u32]) -> (PieceScheduler, Digest) {
    let (artifact, manifest) = coarse(8);
    let mut fetch = PieceScheduler::new(me(), false, SmallRng::seed_from_u64(1));
    fetch.add_web_seed(&web_seed());
    assert!(fetch.add(artifact, manifest, Bitmap::empty(8)));
    assert_eq!(fetch.want(artifact, 0).effects, [], "nobody announces anything to a web seed");
    let _ = fetch.connected(&neighbour(), false);
    let mut have = Bitmap::empty(8);
    for piece in held {
        have.set(*piece);
    }
    let announce = ControlMessage::Announce { handle: 5, artifact, wants: true, have: have.as_bytes().to_vec() };
    let _ = fetch.on_control(&neighbour(), announce, STARTED_MS);
    (fetch, artifact)
}

/// The pieces that are requested from the web seed.
fn requested(outcome: &FetchOutcome) -> BTreeSet<u64> {
    let of = outcome.effects.iter().filter_map(|effect| match effect {
        SwarmEffect::Request { peer, block, .. } if *peer == web_seed() => Some(block.offset / u64::from(PIECE)),
        _ => None,
    });
    of.collect()
}

/// Advances time until the web seed gets a request.
fn until_requested(fetch: &mut PieceScheduler, from_ms: u64) -> (u64, BTreeSet<u64>) {
    for now_ms in (from_ms..from_ms + 600_000).step_by(100) {
        let pieces = requested(&fetch.tick(now_ms));
        if !pieces.is_empty() {
            return (now_ms, pieces);
        }
    }
    panic!("it was never asked");
}

fn whole(piece: u32) -> BlockRange {
    BlockRange::new(u64::from(piece) * u64::from(PIECE), PIECE).expect("a piece")
}

#[test]
fn a_web_seed_serves_pieces_that_no_neighbour_has_once_the_swarm_is_silent() {
    let (mut fetch, artifact) = wanting(&[0, 1, 2, 3]);
    for (piece, now_ms) in (0..4).zip((1_000..).step_by(1_000)) {
        assert_eq!(requested(&fetch.tick(now_ms)), BTreeSet::new());
        let _ = fetch.block_arrived(&neighbour(), artifact, whole(piece), BlockOutcome::PieceVerified(piece), now_ms);
    }
    let (at_ms, pieces) = until_requested(&mut fetch, 4_000);
    assert!((13_000..16_000).contains(&at_ms), "at {at_ms} ms");
    assert!(pieces.iter().all(|piece| *piece >= 4), "{pieces:?}");
    let arrived = fetch.block_arrived(&web_seed(), artifact, whole(4), BlockOutcome::PieceVerified(4), at_ms);
    let told = |effect: &SwarmEffect| matches!(effect, SwarmEffect::Control { peer, .. } if *peer == neighbour());
    assert!(arrived.effects.iter().any(told), "neighbours hear of it");
    let counts = fetch.totals();
    assert_eq!((counts.from_peers, counts.from_web_seeds), (4 * u64::from(PIECE), u64::from(PIECE)));
}

#[test]
fn a_web_seed_gets_requests_for_whole_pieces() {
    let (mut fetch, artifact) = wanting(&[]);
    until_requested(&mut fetch, STARTED_MS);
    let asked = fetch.transfers[&artifact].peers[&web_seed()].outstanding.keys();
    assert!(asked.clone().count() > 0 && asked.clone().all(|block| block.length == PIECE), "{asked:?}");
}

#[test]
fn the_fallback_ends_when_a_complete_neighbour_is_back() {
    let (mut fetch, artifact) = wanting(&[]);
    let (at_ms, _) = until_requested(&mut fetch, STARTED_MS);
    let _ = fetch.disconnected(&web_seed(), at_ms);
    fetch.add_web_seed(&web_seed());
    let announce =
        ControlMessage::Announce { handle: 5, artifact, wants: false, have: Bitmap::full(8).as_bytes().to_vec() };
    let _ = fetch.on_control(&neighbour(), announce, at_ms);
    let _ = fetch.block_arrived(&neighbour(), artifact, whole(0), BlockOutcome::PieceVerified(0), at_ms);
    for now_ms in (at_ms..at_ms + 9_000).step_by(100) {
        assert_eq!(requested(&fetch.tick(now_ms)), BTreeSet::new(), "at {now_ms} ms");
    }
}

#[test]
fn a_web_seed_that_failed_gets_no_request_during_its_backoff() {
    let (mut fetch, artifact) = wanting(&[]);
    let (at_ms, pieces) = until_requested(&mut fetch, STARTED_MS);
    let until_ms = at_ms + 15_000;
    let blocks: Vec<BlockRange> = fetch.transfers[&artifact].peers[&web_seed()].outstanding.keys().copied().collect();
    assert!(!blocks.is_empty() && !pieces.is_empty());
    for block in blocks {
        assert_eq!(requested(&fetch.web_seed_failed(&web_seed(), &artifact, block, until_ms, at_ms)), BTreeSet::new());
    }
    assert!(until_requested(&mut fetch, at_ms).0 >= until_ms);
}

#[test]
fn a_web_seed_may_take_its_time() {
    let (mut fetch, _) = wanting(&[]);
    let (at_ms, _) = until_requested(&mut fetch, STARTED_MS);
    for now_ms in (at_ms..at_ms + 120_000).step_by(100) {
        assert_eq!(cancellations(&fetch.tick(now_ms)), BTreeSet::new(), "after {} ms", now_ms - at_ms);
    }
}

#[test]
fn requests_to_a_web_seed_are_cancelled_when_it_is_removed() {
    let (mut fetch, artifact) = wanting(&[]);
    let (at_ms, _) = until_requested(&mut fetch, STARTED_MS);
    let open: BTreeSet<BlockRange> =
        fetch.transfers[&artifact].peers[&web_seed()].outstanding.keys().copied().collect();
    assert!(!open.is_empty());
    assert_eq!(cancellations(&fetch.remove_web_seed(&web_seed(), at_ms)), open);
}

#[test]
fn a_pause_of_downloads_is_no_silence() {
    let (mut fetch, _) = wanting(&[]);
    fetch.set_caps(None, Some(0));
    for now_ms in (0..60_000).step_by(100) {
        assert_eq!(requested(&fetch.tick(now_ms)), BTreeSet::new());
    }
    fetch.set_caps(None, None);
    assert!(until_requested(&mut fetch, 60_000).0 >= 69_000, "neighbours have their time first");
}

#[test]
fn a_web_seed_makes_no_piece_more_common() {
    let (mut fetch, artifact) = wanting(&[]);
    let (at_ms, _) = until_requested(&mut fetch, STARTED_MS);
    let view = fetch.view(&artifact).expect("it is fetched");
    assert_eq!((view.holders, view.is_silent), (0, true));
    let _ = fetch.disconnected(&web_seed(), at_ms);
    let _ = fetch.tick(at_ms + 100);
}
