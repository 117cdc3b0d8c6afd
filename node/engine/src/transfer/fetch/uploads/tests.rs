//! Tests of the order of uploads.

use updraft_protocol::digest::Digest;

use super::*;

const LEAF: u32 = 16 * 1024;

fn peer(name: &str) -> PeerId {
    PeerId::from_bytes(Digest::of(name.as_bytes()).as_bytes()).expect("32 bytes")
}

fn upload(at: u64, leaves: u32) -> BlockUpload {
    let artifact = Digest::of(b"artifact");
    let block = BlockRange::new(at * u64::from(LEAF), leaves * LEAF).expect("in bounds");
    BlockUpload { handle: 1, artifact, block }
}

/// Requests `blocks` blocks of `leaves` leaves each.
fn request(uploads: &mut UploadScheduler, peer: &PeerId, blocks: u64, leaves: u32) {
    for number in 0..blocks {
        assert!(uploads.push(peer, upload(number * u64::from(leaves), leaves)));
    }
}

/// Requests one block of one leaf.
fn request_at(uploads: &mut UploadScheduler, peer: &PeerId, number: u64) {
    assert!(uploads.push(peer, upload(number, 1)));
}

/// Serves one block, which the network takes at once.
fn serve(uploads: &mut UploadScheduler, now_ms: u64) -> Option<(PeerId, u64)> {
    let (peer, upload) = uploads.next(now_ms, |_, _| true)?;
    uploads.finish(&peer, upload.artifact, upload.block, true, now_ms);
    Some((peer, u64::from(upload.block.length)))
}

#[test]
fn neighbours_get_equal_bytes_whatever_their_block_size() {
    let mut uploads = UploadScheduler::default();
    let peers = ["small", "larger", "large", "huge"].map(peer);
    for (peer, (blocks, leaves)) in peers.iter().zip([(512, 1), (128, 4), (64, 8), (8, 64)]) {
        request(&mut uploads, peer, blocks, leaves);
    }
    let mut bytes = BTreeMap::new();
    for now_ms in 0.. {
        let Some((peer, length)) = serve(&mut uploads, now_ms) else { break };
        *bytes.entry(peer).or_insert(0) += length;
        let of = |peer: &PeerId| bytes.get(peer).copied().unwrap_or(0);
        let least = peers.iter().map(of).min();
        let most = peers.iter().map(of).max();
        let least = least.expect("four");
        let most = most.expect("four");
        assert!(most - least <= 1 << 20, "{least} and {most}");
    }
    assert_eq!(bytes.values().copied().collect::<Vec<u64>>(), [8 << 20; 4]);
    assert!(uploads.is_idle());
}

#[test]
fn a_latecomer_waits_for_one_round_and_not_for_all_earlier_requests() {
    let mut uploads = UploadScheduler::default();
    let [early, late] = ["early", "late"].map(peer);
    request(&mut uploads, &early, 512, 1);
    for now_ms in 0..100 {
        assert_eq!(serve(&mut uploads, now_ms).map(|(peer, _)| peer), Some(early.clone()));
    }
    request(&mut uploads, &late, 8, 1);
    let served: Vec<PeerId> = (100..116).filter_map(|now_ms| serve(&mut uploads, now_ms)).map(|(p, _)| p).collect();
    let of_late = served.iter().filter(|peer| **peer == late).count();
    assert_eq!(of_late, 8, "they take turns");
    // The latecomer gets no credit for the rounds that it missed.
    assert!(served.contains(&early));
}

#[test]
fn requesting_one_block_at_a_time_gets_no_more_than_requesting_many() {
    let mut uploads = UploadScheduler::default();
    let [patient, eager] = ["patient", "eager"].map(peer);
    request(&mut uploads, &patient, 512, 1);
    let mut of_eager = 0;
    for number in 0..100 {
        if !uploads.has_any(&eager) {
            request_at(&mut uploads, &eager, number);
        }
        let (peer, length) = serve(&mut uploads, number).expect("somebody asks");
        of_eager += if peer == eager { length } else { 0 };
    }
    assert!(of_eager <= 51 * u64::from(LEAF), "{of_eager} of {}", 100 * LEAF);
}

#[test]
fn a_neighbour_that_takes_nothing_holds_up_nobody() {
    let mut uploads = UploadScheduler::default();
    let [stuck, other] = ["stuck", "other"].map(peer);
    request(&mut uploads, &stuck, 512, 1);
    request(&mut uploads, &other, 64, 1);
    let mut stuck_bytes = 0;
    let mut served = 0;
    for now_ms in 0..4 * Tuning::REVEAL_MS {
        while let Some((peer, upload)) = uploads.next(now_ms, |_, _| true) {
            if peer == other {
                served += 1;
                uploads.finish(&peer, upload.artifact, upload.block, true, now_ms);
            } else {
                stuck_bytes += u64::from(upload.block.length);
            }
        }
    }
    assert_eq!(served, 64);
    assert!(
        stuck_bytes <= Tuning::MAX_WINDOW_BYTES / 2,
        "{stuck_bytes} bytes are on their way to one that takes nothing"
    );
}

#[test]
fn a_queue_is_bounded_and_the_same_block_is_in_it_once() {
    let mut uploads = UploadScheduler::default();
    let greedy = peer("greedy");
    let most = u64::try_from(MAX_QUEUED_REQUESTS).expect("a few");
    request(&mut uploads, &greedy, most, 1);
    assert!(uploads.push(&greedy, upload(0, 1)));
    assert!(!uploads.push(&greedy, upload(most, 1)));
    // Blocks that are being sent count as well.
    let _ = uploads.next(0, |_, _| true).expect("there is room");
    assert!(!uploads.push(&greedy, upload(most, 1)));
    assert!(uploads.push(&peer("other"), upload(most, 1)));
}

#[test]
fn a_neighbour_that_a_limit_holds_back_does_not_hold_back_others() {
    let mut uploads = UploadScheduler::default();
    let [held, free] = ["held", "free"].map(peer);
    request(&mut uploads, &held, 4, 1);
    request(&mut uploads, &free, 4, 1);
    let mut served = 0;
    while let Some((peer, _)) = uploads.next(0, |peer, _| *peer == free) {
        assert_eq!(peer, free);
        served += 1;
    }
    assert_eq!(served, 4);
}

#[test]
fn a_removed_neighbour_leaves_no_state() {
    let mut uploads = UploadScheduler::default();
    let [gone, other] = ["gone", "other"].map(peer);
    for peer in [&gone, &other] {
        request(&mut uploads, peer, 2, 1);
    }
    let _ = uploads.next(0, |_, _| true);
    uploads.forget(&gone);
    uploads.forget_artifact(&upload(0, 1).artifact);
    assert!(!uploads.has_any(&gone));
    assert!(uploads.next(0, |_, _| true).is_none());
}

#[test]
fn a_block_is_sent_once_however_many_handles_a_neighbour_gives_the_artifact() {
    let mut uploads = UploadScheduler::default();
    let greedy = peer("greedy");
    let first = upload(0, 1);
    assert!(uploads.push(&greedy, first));
    assert!(uploads.push(&greedy, BlockUpload { handle: first.handle + 1, ..first }));
    let (_, sent) = uploads.next(0, |_, _| true).expect("it waits");
    assert_eq!(sent.handle, first.handle + 1, "the last number holds");
    assert!(uploads.push(&greedy, first));
    assert!(uploads.next(0, |_, _| true).is_none());
}

#[test]
fn a_crowd_of_guests_gets_as_much_as_one_neighbour() {
    let mut uploads = UploadScheduler::default();
    let honest = peer("honest");
    request(&mut uploads, &honest, 64, 8);
    for number in 0..20 {
        let one = peer(&format!("one of a crowd: {number}"));
        uploads.add_guest(&one);
        request(&mut uploads, &one, 64, 8);
    }
    let served: Vec<PeerId> = (0..100).filter_map(|now_ms| serve(&mut uploads, now_ms)).map(|(peer, _)| peer).collect();
    let of_honest = served.iter().filter(|peer| **peer == honest).count();
    assert!((40..=60).contains(&of_honest), "{of_honest} of 100");
}

#[test]
fn guests_that_come_one_after_another_get_as_much_as_one_neighbour() {
    let mut uploads = UploadScheduler::default();
    let honest = peer("honest");
    request(&mut uploads, &honest, 64, 8);
    let mut of_honest = 0;
    for number in 0..40 {
        let guest = peer(&format!("guest {number}"));
        uploads.add_guest(&guest);
        request(&mut uploads, &guest, 1, 8);
        let (served, _) = serve(&mut uploads, number).expect("somebody asks");
        of_honest += u32::from(served == honest);
        uploads.forget(&guest);
    }
    assert!(of_honest >= 19, "{of_honest} of 40");
}
