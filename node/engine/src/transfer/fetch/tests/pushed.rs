//! Tests of a seed's announcements, for a release that was pushed to it while it ran and for a damaged one.

use super::*;

/// The pieces that a scheduler announced to `peer`.
fn announced_to(outcome: &FetchOutcome, peer: &PeerId, count: u32) -> Bitmap {
    let mut told = Bitmap::empty(count);
    for effect in &outcome.effects {
        match effect {
            SwarmEffect::Control { peer: to, message: ControlMessage::Announce { have, .. } } if to == peer => {
                told = Bitmap::from_bytes(have, count).expect("as long as it must be");
            }
            SwarmEffect::Control { peer: to, message: ControlMessage::Have { pieces, .. } } if to == peer => {
                for piece in pieces {
                    told.set(*piece);
                }
            }
            _ => {}
        }
    }
    told
}

/// Connects a neighbour that wants the artifact, and returns the scheduler's output.
fn newcomer(fetch: &mut PieceScheduler, artifact: Digest, count: u32, now_ms: u64) -> FetchOutcome {
    let _ = fetch.connected(&neighbour(), false);
    let have = Bitmap::empty(count).as_bytes().to_vec();
    fetch.on_control(&neighbour(), ControlMessage::Announce { handle: 5, artifact, wants: true, have }, now_ms)
}

fn publisher() -> PeerId {
    PeerId::from_bytes(Digest::of(b"publisher").as_bytes()).expect("32 bytes")
}

/// A node to which a release was pushed completely, by a publisher that is still connected.
fn pushed_to(is_seed: bool) -> (PieceScheduler, Digest, u32) {
    let (artifact, manifest) = coarse(64);
    let count = manifest.piece_count();
    let mut fetch = PieceScheduler::new(me(), is_seed, SmallRng::seed_from_u64(1));
    assert!(fetch.add(artifact, manifest.clone(), Bitmap::empty(count)));
    let _ = fetch.want(artifact, 0);
    let publisher = publisher();
    let _ = fetch.connected(&publisher, false);
    let have = Bitmap::full(count).as_bytes().to_vec();
    let _ =
        fetch.on_control(&publisher, ControlMessage::Announce { handle: 1, artifact, wants: false, have }, STARTED_MS);
    let mut news = Vec::new();
    for piece in 0..count {
        let index = manifest.index(piece).expect("it exists");
        let block = BlockRange::new(manifest.offset_of(index), manifest.length_of(index)).expect("a piece is a block");
        let kept = BlockOutcome::PieceVerified(piece);
        news.extend(fetch.block_arrived(&publisher, artifact, block, kept, STARTED_MS).events);
    }
    assert_eq!(news, [FetchEvent::Complete(artifact)]);
    (fetch, artifact, count)
}

#[test]
fn a_release_that_was_pushed_to_a_seed_is_revealed_piece_by_piece() {
    let (mut fetch, artifact, count) = pushed_to(true);
    let _ = fetch.disconnected(&publisher(), STARTED_MS);
    let outcome = newcomer(&mut fetch, artifact, count, 1_000);
    let revealed = announced_to(&outcome, &neighbour(), count).ones();
    assert!((1..count / 4).contains(&revealed), "{revealed} of {count} pieces were revealed");
}

#[test]
fn a_seed_reveals_nothing_while_its_uploads_are_paused() {
    let (mut fetch, artifact, count) = pushed_to(true);
    let _ = fetch.disconnected(&publisher(), STARTED_MS);
    fetch.set_caps(Some(0), None);
    assert_eq!(announced_to(&newcomer(&mut fetch, artifact, count, 1_000), &neighbour(), count).ones(), 0);
    fetch.set_caps(None, None);
    assert!(announced_to(&fetch.tick(2_000), &neighbour(), count).ones() > 0);
}

#[test]
fn a_peer_announces_all_of_a_release_at_once() {
    let (mut fetch, artifact, count) = pushed_to(false);
    let _ = fetch.disconnected(&publisher(), STARTED_MS);
    let outcome = newcomer(&mut fetch, artifact, count, 1_000);
    assert_eq!(announced_to(&outcome, &neighbour(), count), Bitmap::full(count));
}

#[test]
fn a_publisher_that_stays_does_not_hold_up_what_it_pushed() {
    let (mut fetch, artifact, count) = pushed_to(true);
    fetch.pushed_by(&artifact, &publisher());
    // The publisher announces its pieces again, and reconnects.
    let full = Bitmap::full(count).as_bytes().to_vec();
    let announce = ControlMessage::Announce { handle: 1, artifact, wants: false, have: full };
    let _ = fetch.on_control(&publisher(), announce.clone(), STARTED_MS + 1);
    let _ = fetch.disconnected(&publisher(), STARTED_MS + 2);
    let _ = fetch.connected(&publisher(), false);
    let _ = fetch.on_control(&publisher(), announce, STARTED_MS + 3);
    let outcome = newcomer(&mut fetch, artifact, count, 1_000);
    let revealed = announced_to(&outcome, &neighbour(), count).ones();
    assert!((1..count / 4).contains(&revealed), "{revealed} of {count} pieces were revealed at once");
}

#[test]
fn a_seed_does_not_reveal_a_piece_that_is_damaged() {
    let (artifact, manifest) = coarse(64);
    let count = manifest.piece_count();
    let mut fetch = PieceScheduler::new(me(), true, SmallRng::seed_from_u64(1));
    assert!(fetch.add(artifact, manifest.clone(), Bitmap::full(count)));
    assert!(fetch.mark_lost(&artifact, &[3]).is_some());
    assert!(fetch.mark_lost(&artifact, &[3]).is_none(), "that is no news");
    let mut have = Bitmap::full(count);
    have.clear(3);
    let outcome = newcomer(&mut fetch, artifact, count, 1_000);
    let mut announced = announced_to(&outcome, &neighbour(), count);
    for now_ms in (1_020..5_000).step_by(20) {
        // The neighbour gets the pieces that are revealed to it.
        let pieces = announced.iter().collect();
        let reveals =
            [fetch.on_control(&neighbour(), ControlMessage::Have { handle: 5, pieces }, now_ms), fetch.tick(now_ms)];
        for piece in
            reveals.iter().flat_map(|outcome| announced_to(outcome, &neighbour(), count).iter().collect::<Vec<u32>>())
        {
            announced.set(piece);
        }
    }
    assert_eq!(announced, have);
    // A request for the damaged piece is refused, and nothing is sent.
    let damaged = manifest.index(3).expect("it exists");
    let block = BlockRange::new(manifest.offset_of(damaged), 16_384).expect("a leaf");
    let outcome = fetch.on_control(&neighbour(), ControlMessage::Request { handle: 5, block }, 5_000);
    let [SwarmEffect::Control { message: ControlMessage::Busy { retry_after_ms: 0, .. }, .. }] = &outcome.effects[..]
    else {
        panic!("{:?}", outcome.effects);
    };
}

#[test]
fn a_cancelled_block_is_not_sent_whichever_handle_the_neighbour_uses() {
    let (mut fetch, artifact, count) = pushed_to(false);
    let _ = fetch.disconnected(&publisher(), STARTED_MS);
    let _ = newcomer(&mut fetch, artifact, count, 1_000);
    let have = Bitmap::empty(count).as_bytes().to_vec();
    let _ = fetch.on_control(&neighbour(), ControlMessage::Announce { handle: 6, artifact, wants: true, have }, 1_000);
    let manifest = fetch.transfers[&artifact].manifest.clone();
    let blocks: Vec<BlockRange> = (0..count)
        .map(|piece| manifest.index(piece).expect("it exists"))
        .map(|piece| BlockRange { offset: manifest.offset_of(piece), length: manifest.length_of(piece) })
        .collect();
    let ask = |fetch: &mut PieceScheduler| {
        for block in &blocks {
            let _ = fetch.on_control(&neighbour(), ControlMessage::Request { handle: 5, block: *block }, 1_000);
        }
        assert_eq!(fetch.uploads.blocks_of(&neighbour(), &artifact).len(), blocks.len());
    };
    ask(&mut fetch);
    for block in &blocks {
        let _ = fetch.on_control(&neighbour(), ControlMessage::Cancel { handle: 6, block: *block }, 1_000);
    }
    assert_eq!(fetch.uploads.blocks_of(&neighbour(), &artifact), []);
    ask(&mut fetch);
    let outcome = fetch.on_control(&neighbour(), ControlMessage::Forget { handle: 6 }, 1_000);
    assert!(outcome.effects.iter().any(|effect| matches!(effect, SwarmEffect::DropBlock { handle: 5, .. })));
    assert_eq!(fetch.uploads.blocks_of(&neighbour(), &artifact), []);
}
