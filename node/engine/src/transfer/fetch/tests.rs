//! Tests of the scheduler as a whole: its requests and cancellations.

use std::collections::VecDeque;

use rand::SeedableRng as _;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::ManifestBuilder;

use super::*;
use crate::io::BlockOutcome;

mod corrupt_pieces;
mod parole;
mod pushed;
mod spreading;
mod web_seeds;

/// Time by which a download that started at 0 has sent its first requests.
const STARTED_MS: u64 = 100;

fn neighbour() -> PeerId {
    PeerId::from_bytes(Digest::of(b"neighbour").as_bytes()).expect("32 bytes")
}

fn me() -> PeerId {
    PeerId::from_bytes(Digest::of(b"me").as_bytes()).expect("32 bytes")
}

/// Bytes of a coarse piece: the first windows of two neighbours together.
const PIECE: u32 = 128 * 1024;

/// A manifest with this many pieces of `PIECE` bytes. Its hashes are made up.
fn coarse(pieces: u8) -> (Digest, Arc<Manifest>) {
    let varint = |mut value: u64| {
        let mut bytes = Vec::new();
        while value >= 0x80 {
            bytes.push(u8::try_from(value & 0x7f).expect("seven bits") | 0x80);
            value >>= 7;
        }
        bytes.push(u8::try_from(value).expect("seven bits"));
        bytes
    };
    let digests: Vec<u8> = (0..pieces).flat_map(|piece| [piece; 32]).collect();
    let mut bytes =
        [vec![0x08, 1, 0x12, 32], vec![7; 32], vec![0x18], varint(u64::from(pieces) * u64::from(PIECE))].concat();
    bytes.extend([vec![0x20], varint(u64::from(PIECE)), vec![0x2a], varint(digests.len() as u64), digests].concat());
    let manifest = Manifest::decode(&bytes, &Digest::of(&bytes)).expect("well made");
    (*manifest.artifact(), Arc::new(manifest))
}

fn requests(outcome: &FetchOutcome) -> BTreeSet<BlockRange> {
    let asked = outcome.effects.iter().filter_map(|effect| match effect {
        SwarmEffect::Request { block, .. } => Some(*block),
        _ => None,
    });
    asked.collect()
}

fn cancellations(outcome: &FetchOutcome) -> BTreeSet<BlockRange> {
    let cancelled = outcome.effects.iter().filter_map(|effect| match effect {
        SwarmEffect::Cancel { block, .. } => Some(*block),
        _ => None,
    });
    cancelled.collect()
}

/// A scheduler that has requested some blocks from one neighbour, which holds everything.
fn requesting() -> (PieceScheduler, BTreeSet<BlockRange>) {
    requesting_bytes(4 << 20)
}

fn requesting_bytes(bytes: usize) -> (PieceScheduler, BTreeSet<BlockRange>) {
    let mut builder = ManifestBuilder::new();
    builder.update(&vec![7; bytes]);
    let manifest = Arc::new(builder.finish().expect("not empty"));
    let artifact = *manifest.artifact();
    let count = manifest.piece_count();
    let mut fetch = PieceScheduler::new(me(), false, SmallRng::seed_from_u64(1));
    assert!(fetch.add(artifact, manifest, Bitmap::empty(count)));
    let _ = fetch.want(artifact, 0);
    let _ = fetch.connected(&neighbour(), false);
    let have = Bitmap::full(count).as_bytes().to_vec();
    let announce = ControlMessage::Announce { handle: 5, artifact, wants: false, have };
    let asked = requests(&fetch.on_control(&neighbour(), announce, STARTED_MS));
    assert!(asked.len() > 1);
    (fetch, asked)
}

#[test]
fn an_artifact_that_no_metadata_names_is_only_for_neighbours_that_get_every_product() {
    let mut builder = ManifestBuilder::new();
    builder.update(b"a release of some product");
    let manifest = Arc::new(builder.finish().expect("not empty"));
    let mut fetch = PieceScheduler::new(me(), false, SmallRng::seed_from_u64(1));
    assert!(fetch.add(*manifest.artifact(), manifest.clone(), Bitmap::empty(manifest.piece_count())));
    let _ = fetch.want(*manifest.artifact(), 0);
    let products = [("app".parse().expect("a name"), [].into())].into();
    fetch.set_entitlement(&neighbour(), updraft_protocol::members::Entitlement::Only(products));
    assert!(fetch.connected(&neighbour(), false).effects.is_empty());
    assert!(fetch.add_owner(manifest.artifact(), &"app".parse().expect("a name"), None));
    assert_eq!(fetch.connected(&neighbour(), false).effects.len(), 1, "it is told");
}

#[test]
fn a_refused_request_is_cancelled_in_the_network() {
    let (mut fetch, asked) = requesting();
    let block = *asked.first().expect("not empty");
    let busy = ControlMessage::Busy { handle: 5, block, retry_after_ms: 500 };
    assert_eq!(cancellations(&fetch.on_control(&neighbour(), busy.clone(), 0)), BTreeSet::from([block]));
    assert_eq!(cancellations(&fetch.on_control(&neighbour(), busy, 0)), BTreeSet::new(), "it was withdrawn already");
}

#[test]
fn all_requests_to_a_neighbour_that_forgets_the_artifact_are_cancelled() {
    let (mut fetch, asked) = requesting();
    assert_eq!(cancellations(&fetch.on_control(&neighbour(), ControlMessage::Forget { handle: 5 }, 0)), asked);
}

#[test]
fn a_suspect_that_does_not_deliver_does_not_hold_the_piece_for_ever() {
    let mut builder = ManifestBuilder::new();
    builder.update(&vec![7; (16 << 20) + 1]);
    let manifest = Arc::new(builder.finish().expect("not empty"));
    assert_eq!(manifest.leaves_per_piece(), 2);
    let artifact = *manifest.artifact();
    let count = manifest.piece_count();
    let mut have = Bitmap::full(count);
    have.clear(0);
    let mut fetch = PieceScheduler::new(me(), false, SmallRng::seed_from_u64(1));
    assert!(fetch.add(artifact, manifest, have));
    let _ = fetch.want(artifact, 0);
    let peers = [neighbour(), PeerId::from_bytes(Digest::of(b"other").as_bytes()).expect("32 bytes")];
    for peer in &peers {
        let _ = fetch.connected(peer, false);
        let have = Bitmap::full(count).as_bytes().to_vec();
        let _ =
            fetch.on_control(peer, ControlMessage::Announce { handle: 5, artifact, wants: false, have }, STARTED_MS);
    }
    // Each sends half of the piece, and it is corrupt: now it is requested from one of them alone.
    let leaf = |index: u64| BlockRange::new(index * 16_384, 16_384).expect("a leaf");
    let _ = fetch.block_arrived(&peers[0], artifact, leaf(0), BlockOutcome::Stored { attempt: 0 }, STARTED_MS);
    let asked_of = |outcome: FetchOutcome| -> BTreeSet<PeerId> {
        let asked = outcome.effects.into_iter().filter_map(|effect| match effect {
            SwarmEffect::Request { peer, .. } => Some(peer),
            _ => None,
        });
        asked.collect()
    };
    let mut sources =
        asked_of(fetch.block_arrived(&peers[1], artifact, leaf(1), BlockOutcome::PieceRejected(0), STARTED_MS));
    assert_eq!(sources.len(), 1);
    for second in 1..120 {
        sources.extend(asked_of(fetch.tick(second * 1_000)));
    }
    assert_eq!(sources, BTreeSet::from(peers));
}

/// Bytes sent because of `outcome` and its consequences, over a network that accepts everything.
fn bytes_sent(fetch: &mut PieceScheduler, outcome: FetchOutcome, now_ms: u64) -> u64 {
    let mut effects = VecDeque::from(outcome.effects);
    let mut bytes = 0;
    while let Some(effect) = effects.pop_front() {
        if let SwarmEffect::SendBlock { peer, artifact, block, .. } = effect {
            bytes += u64::from(block.length);
            effects.extend(fetch.block_sent(&peer, artifact, block, now_ms).effects);
        }
    }
    bytes
}

/// A scheduler that holds 4 MiB, all of which a neighbour has requested at once; and the bytes sent.
fn serving_all(upload_bytes_per_second: Option<u64>, exempt: bool) -> (PieceScheduler, u64) {
    let mut builder = ManifestBuilder::new();
    builder.update(&vec![7; 4 << 20]);
    let manifest = Arc::new(builder.finish().expect("not empty"));
    let artifact = *manifest.artifact();
    let count = manifest.piece_count();
    let mut fetch = PieceScheduler::new(me(), false, SmallRng::seed_from_u64(1));
    assert!(fetch.add(artifact, manifest.clone(), Bitmap::full(count)));
    fetch.set_caps(upload_bytes_per_second, None);
    let _ = fetch.connected(&neighbour(), false);
    fetch.set_exempt(&neighbour(), exempt);
    let have = Bitmap::empty(count).as_bytes().to_vec();
    let _ = fetch.on_control(&neighbour(), ControlMessage::Announce { handle: 5, artifact, wants: true, have }, 0);
    let mut left = 0;
    for index in 0..count {
        let piece = manifest.index(index).expect("it exists");
        let block = BlockRange::new(manifest.offset_of(piece), manifest.length_of(piece)).expect("a piece is a block");
        let outcome = fetch.on_control(&neighbour(), ControlMessage::Request { handle: 5, block }, 0);
        left += bytes_sent(&mut fetch, outcome, 0);
    }
    (fetch, left)
}

#[test]
fn an_upload_cap_lets_the_rate_and_one_burst_out_and_all_in_the_end() {
    const CAP: u64 = 1 << 20;
    let (mut fetch, mut left) = serving_all(Some(CAP), false);
    for now_ms in (0..10_000).step_by(100) {
        let outcome = fetch.tick(now_ms);
        left += bytes_sent(&mut fetch, outcome, now_ms);
        assert!(left <= CAP + CAP * now_ms / 1_000, "{left} bytes at {now_ms} ms");
    }
    assert_eq!(left, 4 << 20);
}

#[test]
fn a_pause_stops_uploads_except_to_exempt_neighbours() {
    let (mut fetch, left) = serving_all(Some(0), false);
    let outcome = fetch.tick(60_000);
    assert_eq!(left + bytes_sent(&mut fetch, outcome, 60_000), 0);
    fetch.set_caps(None, None);
    let outcome = fetch.tick(60_100);
    assert_eq!(bytes_sent(&mut fetch, outcome, 60_100), 4 << 20);
    assert_eq!(serving_all(Some(0), true).1, 4 << 20);
}

#[test]
fn bytes_sent_a_second_time_are_a_repeat() {
    let (mut fetch, left) = serving_all(None, false);
    assert_eq!(left, 4 << 20);
    let artifact = *fetch.transfers.keys().next().expect("one");
    let block = BlockRange::new(0, 16 * 1024).expect("a leaf");
    for _ in 0..3 {
        let outcome = fetch.on_control(&neighbour(), ControlMessage::Request { handle: 5, block }, 0);
        assert_eq!(bytes_sent(&mut fetch, outcome, 0), 16 * 1024);
    }
    let totals = fetch.totals();
    assert_eq!((totals.sent, totals.sent_first), ((4 << 20) + 3 * 16 * 1024, 4 << 20));
    let _ = fetch.remove(&artifact);
    assert_eq!(fetch.totals(), totals, "counters never go back");
}

#[test]
fn under_a_cap_large_and_small_requests_get_the_same_share() {
    const CAP: u64 = 1 << 20;
    let (artifact, manifest) = coarse(64);
    let count = manifest.piece_count();
    let mut fetch = PieceScheduler::new(me(), false, SmallRng::seed_from_u64(1));
    assert!(fetch.add(artifact, manifest.clone(), Bitmap::full(count)));
    fetch.set_caps(Some(CAP), None);
    let peers = [("small", 32 << 10), ("large", 64 << 10)]
        .map(|(name, length)| (PeerId::from_bytes(Digest::of(name.as_bytes()).as_bytes()).expect("32 bytes"), length));
    let mut asked = [0_u64; 2];
    let mut got = [0_u64; 2];
    let mut ask = |fetch: &mut PieceScheduler, at: usize, now_ms| {
        let (peer, length) = &peers[at];
        let block = BlockRange::new(asked[at] % manifest.length(), *length).expect("a part of a piece");
        asked[at] += u64::from(*length);
        fetch.on_control(peer, ControlMessage::Request { handle: 5, block }, now_ms).effects
    };
    let mut effects = VecDeque::new();
    for (at, (peer, _)) in peers.iter().enumerate() {
        let _ = fetch.connected(peer, false);
        let have = Bitmap::empty(count).as_bytes().to_vec();
        let _ = fetch.on_control(peer, ControlMessage::Announce { handle: 5, artifact, wants: true, have }, 0);
        for _ in 0..4 {
            effects.extend(ask(&mut fetch, at, 0));
        }
    }
    for now_ms in (0..=20_000).step_by(20) {
        effects.extend(fetch.tick(now_ms).effects);
        while let Some(effect) = effects.pop_front() {
            let SwarmEffect::SendBlock { peer, artifact, block, .. } = effect else { continue };
            let at = usize::from(peer != peers[0].0);
            got[at] += u64::from(block.length);
            effects.extend(fetch.block_sent(&peer, artifact, block, now_ms).effects);
            effects.extend(ask(&mut fetch, at, now_ms));
        }
    }
    let all = got[0] + got[1];
    assert!(all > 19 * CAP && all <= 21 * CAP, "{got:?}");
    assert!(got.iter().all(|got| *got > all * 2 / 5), "{got:?}");
}

#[test]
fn a_new_artifact_is_announced_to_neighbours_that_announced_it_before() {
    let (artifact, manifest) = coarse(4);
    let count = manifest.piece_count();
    let mut fetch = PieceScheduler::new(me(), false, SmallRng::seed_from_u64(1));
    let _ = fetch.connected(&neighbour(), false);
    let none = Bitmap::empty(count).as_bytes().to_vec();
    let announce = ControlMessage::Announce { handle: 5, artifact, wants: true, have: none };
    assert!(fetch.on_control(&neighbour(), announce.clone(), 0).effects.is_empty());
    assert!(fetch.add(artifact, manifest, Bitmap::full(count)));
    let told = fetch.announce(&artifact).effects;
    let full = Bitmap::full(count).as_bytes().to_vec();
    assert!(
        matches!(&told[..], [SwarmEffect::Control { message: ControlMessage::Announce { have, .. }, .. }] if *have == full),
        "{told:?}"
    );
    // The neighbour announces its interest again, and is served.
    let _ = fetch.on_control(&neighbour(), announce, 0);
    let block = BlockRange::new(0, 16 * 1024).expect("a leaf");
    let outcome = fetch.on_control(&neighbour(), ControlMessage::Request { handle: 5, block }, 0);
    assert_eq!(bytes_sent(&mut fetch, outcome, 0), 16 * 1024);
}

#[test]
fn a_late_block_is_a_duplicate_and_an_unsolicited_one_is_not() {
    let (mut fetch, asked) = requesting();
    let block = *asked.first().expect("not empty");
    let artifact = *fetch.transfers.keys().next().expect("one");
    fetch.block_dropped(&neighbour(), Some(artifact), block, STARTED_MS);
    fetch.block_dropped(&neighbour(), None, block, STARTED_MS);
    let bytes = u64::from(block.length);
    let link = fetch.link_view(&neighbour());
    assert_eq!((link.bytes_in, link.bytes_duplicate, link.bytes_unsolicited), (bytes, bytes, bytes));
    let _ = fetch.remove(&artifact);
    fetch.block_dropped(&neighbour(), Some(artifact), block, STARTED_MS);
    assert_eq!(fetch.totals().duplicate, 2 * bytes);
}

#[test]
fn no_more_blocks_are_requested_at_once_than_a_session_takes() {
    let (mut fetch, asked) = requesting_bytes(16 << 20);
    let transfer = fetch.transfers.values_mut().next().expect("one");
    let state = transfer.peers.get_mut(&neighbour()).expect("it announced pieces");
    (0..10).for_each(|step| state.rate.add(1 << 30, STARTED_MS + step * 200));
    let more = requests(&fetch.tick(STARTED_MS + 2_000));
    assert_eq!(asked.len() + more.len(), MAX_QUEUED_REQUESTS / 2);
}
