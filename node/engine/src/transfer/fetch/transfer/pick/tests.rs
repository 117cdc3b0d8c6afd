//! Tests of the piece picker.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use rand::SeedableRng as _;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::{Manifest, ManifestBuilder};

use super::*;
use crate::transfer::fetch::locality::PeerClass;

/// Time at which the start jitter of the transfer under test is over.
const STARTED_MS: u64 = 1_000;

fn peer(name: &str) -> PeerId {
    PeerId::from_bytes(Digest::of(name.as_bytes()).as_bytes()).expect("32 bytes")
}

/// 256 pieces of a leaf, whose digests take a while.
static LEAVES: LazyLock<Arc<Manifest>> = LazyLock::new(|| {
    let mut builder = ManifestBuilder::new();
    builder.update(&vec![7; 4 << 20]);
    Arc::new(builder.finish().expect("not empty"))
});

/// A transfer without any pieces.
fn transfer() -> ArtifactTransfer {
    let manifest = Arc::clone(&LEAVES);
    let artifact = *manifest.artifact();
    let have = Bitmap::empty(manifest.piece_count());
    let mut transfer = ArtifactTransfer::new(&peer("me"), artifact, manifest, 0, have);
    transfer.want(0, &mut rng(0));
    transfer
}

fn rng(seed: u64) -> SmallRng {
    SmallRng::seed_from_u64(seed)
}

/// Adds a neighbour that holds everything but these pieces.
fn add_peer(transfer: &mut ArtifactTransfer, name: &str, lacks: &[u32]) -> PeerId {
    let mut have = Bitmap::full(transfer.manifest.piece_count());
    for piece in lacks {
        have.clear(*piece);
    }
    transfer.on_announce(&peer(name), PeerClass::default(), have, false, 0);
    peer(name)
}

/// Gives a neighbour a measured rate of 1 MB/s.
fn make_fast(transfer: &mut ArtifactTransfer, peer: &PeerId) {
    let holder = transfer.peers.get_mut(peer).expect("it is there");
    for step in 0..50 {
        holder.rate.add(20_000, step * 20);
    }
}

/// Requests as many blocks from a neighbour as allowed.
fn request_all(transfer: &mut ArtifactTransfer, peer: &PeerId, now_ms: u64) -> Vec<BlockPick> {
    let mut rng = rng(1);
    std::iter::from_fn(|| transfer.next_request(peer, now_ms, &mut rng)).collect()
}

fn piece_of(transfer: &ArtifactTransfer, pick: &BlockPick) -> u32 {
    transfer.manifest.piece_at(pick.block.offset).expect("it exists").get()
}

#[test]
fn the_rarest_pieces_are_requested_first() {
    for seed in 0..20 {
        let mut transfer = transfer();
        let all = add_peer(&mut transfer, "all", &[]);
        add_peer(&mut transfer, "most", &[7, 100, 200]);
        add_peer(&mut transfer, "many", &[7, 100, 201]);
        let mut rng = rng(seed);
        let mut next = || {
            let pick = transfer.next_request(&all, STARTED_MS, &mut rng).expect("there is something");
            piece_of(&transfer, &pick)
        };
        assert_eq!(BTreeSet::from([next(), next()]), BTreeSet::from([7, 100]));
        assert_eq!(BTreeSet::from([next(), next()]), BTreeSet::from([200, 201]));
    }
}

#[test]
fn ties_are_broken_at_random_and_evenly() {
    let mut first = [0_u32; 4];
    for seed in 0..400 {
        let mut transfer = transfer();
        let all = add_peer(&mut transfer, "all", &[]);
        add_peer(&mut transfer, "most", &[0, 1, 100, 255]);
        let pick = transfer.next_request(&all, STARTED_MS, &mut rng(seed)).expect("there is something");
        let piece = piece_of(&transfer, &pick);
        let at = [0, 1, 100, 255].iter().position(|rare| *rare == piece).expect("a rare one");
        first[at] += 1;
    }
    assert!(first.iter().all(|count| (60..140).contains(count)), "{first:?}");
}

/// A transfer of 256 blocks that lacks only the first `slow` ones. Each is requested from one slow neighbour.
fn nearly_done(slow: u32) -> (ArtifactTransfer, Vec<PeerId>) {
    let mut transfer = transfer();
    for piece in slow..256 {
        transfer.on_verified(piece, STARTED_MS);
    }
    let mut peers = Vec::new();
    for piece in 0..slow {
        let others: Vec<u32> = (0..256).filter(|other| *other != piece).collect();
        let peer = add_peer(&mut transfer, &format!("slow {piece}"), &others);
        assert_eq!(request_all(&mut transfer, &peer, STARTED_MS).len(), 1);
        peers.push(peer);
    }
    (transfer, peers)
}

#[test]
fn an_endgame_requests_few_blocks_twice_and_cancels_the_slower_request() {
    let (mut transfer, slow) = nearly_done(8);
    let fast = add_peer(&mut transfer, "fast", &[]);
    make_fast(&mut transfer, &fast);
    let now_ms = STARTED_MS + 5_000;
    let twice = request_all(&mut transfer, &fast, now_ms);
    assert_eq!(twice.len(), Tuning::MAX_DUPLICATES);
    assert!(twice.iter().all(|pick| pick.instead_of.is_none()), "both are asked: it may be under way");
    // The first block arrives: the slow neighbour need not send it, and one more may be requested.
    let block = twice[0].block;
    let loser = slow[piece_of(&transfer, &twice[0]) as usize].clone();
    assert_eq!(transfer.on_block_stored(&fast, block, PeerClass::default(), now_ms + 10), vec![loser.clone()]);
    assert!(transfer.peers[&loser].outstanding.is_empty());
    assert_eq!(request_all(&mut transfer, &fast, now_ms + 10).len(), 1);
    // A block that was requested from two neighbours is not requested from a third.
    let third = add_peer(&mut transfer, "third", &[]);
    make_fast(&mut transfer, &third);
    assert!(request_all(&mut transfer, &third, now_ms + 20).is_empty());
}
