//! Tests of the messages about pieces: announcements of new ones, and refusals of those that other peers hold.

use super::*;

fn peer(name: &str) -> PeerId {
    PeerId::from_bytes(Digest::of(name.as_bytes()).as_bytes()).expect("32 bytes")
}

/// Pieces that are announced to a neighbour, by message.
fn announced_to(outcome: &FetchOutcome, to: &PeerId) -> Vec<Vec<u32>> {
    let told = outcome.effects.iter().filter_map(|effect| match effect {
        SwarmEffect::Control { peer, message: ControlMessage::Have { pieces, .. } } if peer == to => {
            Some(pieces.clone())
        }
        _ => None,
    });
    told.collect()
}

/// A seed, and two neighbours that want what it holds. The first got a piece of it.
fn seed() -> (PieceScheduler, Digest, Arc<Manifest>, u32) {
    let (artifact, manifest) = coarse(64);
    let count = manifest.piece_count();
    let mut fetch = PieceScheduler::new(me(), true, SmallRng::seed_from_u64(1));
    assert!(fetch.add(artifact, manifest.clone(), Bitmap::full(count)));
    let mut revealed = Vec::new();
    for name in ["first", "second"] {
        let _ = fetch.connected(&peer(name), false);
        let have = Bitmap::empty(count).as_bytes().to_vec();
        let announce = ControlMessage::Announce { handle: 5, artifact, wants: true, have };
        revealed.extend(announced_to(&fetch.on_control(&peer(name), announce, 0), &peer("first")).concat());
    }
    let piece = *revealed.first().expect("something is revealed");
    let _ = fetch.on_control(&peer("first"), ControlMessage::Have { handle: 5, pieces: vec![piece] }, 10);
    (fetch, artifact, manifest, piece)
}

#[test]
fn a_request_for_a_piece_that_another_peer_holds_gets_a_retry_time() {
    let (mut fetch, _, manifest, piece) = seed();
    let index = manifest.index(piece).expect("it exists");
    let block = BlockRange::new(manifest.offset_of(index), 16_384).expect("a leaf");
    let outcome = fetch.on_control(&peer("second"), ControlMessage::Request { handle: 5, block }, 20);
    let answers: Vec<&ControlMessage> = outcome
        .effects
        .iter()
        .filter_map(|effect| match effect {
            SwarmEffect::Control { peer: to, message } if *to == peer("second") => Some(message),
            _ => None,
        })
        .collect();
    let handle = fetch.transfers.values().next().expect("one").handle;
    let busy = ControlMessage::Busy { handle, block, retry_after_ms: 1_000 };
    assert_eq!(answers, vec![&busy]);
    // The deadline: one that got nothing meanwhile is served.
    let outcome = fetch.on_control(&peer("second"), ControlMessage::Request { handle: 5, block }, 2_000);
    assert!(outcome.effects.iter().any(|effect| matches!(effect, SwarmEffect::SendBlock { .. })), "{outcome:?}");
}

#[test]
fn a_busy_neighbour_gets_no_request_before_its_retry_time() {
    let (mut fetch, asked) = requesting();
    for block in &asked {
        let busy = ControlMessage::Busy { handle: 5, block: *block, retry_after_ms: 1_000 };
        assert!(requests(&fetch.on_control(&neighbour(), busy, 200)).is_empty());
    }
    assert!(requests(&fetch.tick(1_100)).is_empty());
    assert!(!requests(&fetch.tick(1_300)).is_empty());
}

#[test]
fn others_wait_only_once_for_a_neighbour_that_reaches_nobody_but_the_seed() {
    let [lone, first, second] = ["lone", "first", "second"].map(peer);
    let mut fetch = PieceScheduler::new(me(), true, SmallRng::seed_from_u64(1));
    fetch.set_budget(Some(100));
    for peer in [&lone, &first, &second] {
        let _ = fetch.connected(peer, false);
    }
    let waited_ms = [1_u8, 2].map(|release| {
        let mut builder = ManifestBuilder::new();
        builder.update(&vec![release; 16 * 16 * 1024]);
        let manifest = Arc::new(builder.finish().expect("not empty"));
        let count = manifest.piece_count();
        let handle = u32::from(release);
        let artifact = *manifest.artifact();
        assert!(fetch.add(artifact, manifest.clone(), Bitmap::full(count)));
        let start_ms = u64::from(release) * 10_000;
        let mut effects = VecDeque::new();
        for peer in [&lone, &first, &second] {
            let have = Bitmap::empty(count).as_bytes().to_vec();
            let announce = ControlMessage::Announce { handle, artifact, wants: true, have };
            effects.extend(fetch.on_control(peer, announce, start_ms).effects);
        }
        // All request the pieces that are revealed to them. The first and the second one exchange theirs.
        let mut passed_on = BTreeSet::new();
        let mut now_ms = start_ms;
        while passed_on.len() < count as usize {
            let Some(effect) = effects.pop_front() else {
                now_ms += 20;
                assert!(now_ms < start_ms + 5_000, "{passed_on:?}");
                effects.extend(fetch.tick(now_ms).effects);
                continue;
            };
            match effect {
                SwarmEffect::Control { peer, message: ControlMessage::Have { pieces, .. } } => {
                    for piece in pieces {
                        let index = manifest.index(piece).expect("it exists");
                        let block = BlockRange::new(manifest.offset_of(index), manifest.length_of(index));
                        let request = ControlMessage::Request { handle, block: block.expect("a leaf") };
                        effects.extend(fetch.on_control(&peer, request, now_ms).effects);
                    }
                }
                SwarmEffect::SendBlock { peer, block, .. } => {
                    effects.extend(fetch.block_sent(&peer, artifact, block, now_ms).effects);
                    let pieces = vec![manifest.piece_at(block.offset).expect("it exists").get()];
                    let holders = if peer == lone { vec![&lone] } else { vec![&first, &second] };
                    if peer != lone {
                        passed_on.extend(pieces.clone());
                    }
                    for holder in holders {
                        let have = ControlMessage::Have { handle, pieces: pieces.clone() };
                        effects.extend(fetch.on_control(holder, have, now_ms).effects);
                    }
                }
                _ => {}
            }
        }
        now_ms - start_ms
    });
    assert!(waited_ms[0] >= 1_500 && waited_ms[1] < 100, "{waited_ms:?}");
}

#[test]
fn a_stale_block_report_does_not_block_a_piece_for_ever() {
    let (artifact, manifest) = coarse(4);
    let count = manifest.piece_count();
    let mut have = Bitmap::full(count);
    have.clear(0);
    let mut fetch = PieceScheduler::new(me(), false, SmallRng::seed_from_u64(1));
    assert!(fetch.add(artifact, manifest, have));
    let _ = fetch.want(artifact, 0);
    let _ = fetch.connected(&neighbour(), false);
    let have = Bitmap::full(count).as_bytes().to_vec();
    let announce = ControlMessage::Announce { handle: 5, artifact, wants: false, have };
    let mut asked = requests(&fetch.on_control(&neighbour(), announce, STARTED_MS));
    // The first of these reports is stale: its block belonged to a corrupt attempt, and the store has dropped it.
    let mut now_ms = STARTED_MS;
    while let Some(block) = asked.pop_first() {
        now_ms += 1;
        asked.extend(requests(&fetch.block_arrived(
            &neighbour(),
            artifact,
            block,
            BlockOutcome::Stored { attempt: 0 },
            now_ms,
        )));
    }
    let mut again = BTreeSet::new();
    for step in 1..=8 {
        again.extend(requests(&fetch.tick(now_ms + step * 1_000)));
    }
    assert!(again.is_empty(), "the news of the last block may still come");
    for step in 9..=13 {
        again.extend(requests(&fetch.tick(now_ms + step * 1_000)));
    }
    assert!(!again.is_empty(), "nobody is asked for what the store lacks");
}
