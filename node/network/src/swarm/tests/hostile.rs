//! Peers that break the rules of a session.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{AsyncReadExt, AsyncWriteExt};
use libp2p::Stream;
use tokio_util::task::AbortOnDropHandle;
use updraft_engine::io::{SwarmEffect, SwarmInput};
use updraft_protocol::limits::{MAX_CONTROL_FRAME_BYTES, MAX_QUEUED_REQUESTS};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{BlockHeader, ControlMessage};

use super::harness::{ARTIFACT, SwarmNode, TCP, block, identity, raw_session, within};
use crate::swarm::streams::SessionStreams;

/// A peer whose session streams the test controls directly.
struct HostilePeer {
    peer: PeerId,
    control: Stream,
    data: Stream,
    _runs: AbortOnDropHandle<()>,
}

async fn hostile(node: &mut SwarmNode) -> HostilePeer {
    let identity = identity(666);
    let (SessionStreams { control, data }, runs) = raw_session(&identity, &node.addresses[0]).await;
    assert_eq!(node.connected().await, identity.peer_id());
    node.greet(&identity.peer_id()).await;
    HostilePeer { peer: identity.peer_id(), control, data, _runs: runs }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_control_frame_over_the_limit_ends_the_session() {
    let mut node = SwarmNode::with_seed(1, TCP).await;
    let mut hostile = hostile(&mut node).await;
    hostile.control.write_all(&(MAX_CONTROL_FRAME_BYTES + 1).to_be_bytes()).await.expect("written");
    hostile.control.flush().await.expect("flushed");
    let reason = node.disconnected().await;
    assert!(reason.contains(&format!("a control frame of {} bytes", MAX_CONTROL_FRAME_BYTES + 1)), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_in_a_control_frame_ends_the_session() {
    let mut node = SwarmNode::with_seed(1, TCP).await;
    let mut hostile = hostile(&mut node).await;
    hostile.control.write_all(&[0, 0, 0, 3, 0xff, 0xff, 0xff]).await.expect("written");
    hostile.control.flush().await.expect("flushed");
    let reason = node.disconnected().await;
    assert!(reason.contains("cannot be decoded"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_header_out_of_bounds_ends_the_session() {
    let mut node = SwarmNode::with_seed(1, TCP).await;
    let mut hostile = hostile(&mut node).await;
    hostile.data.write_all(&[0xff; BlockHeader::BYTES]).await.expect("written");
    hostile.data.flush().await.expect("flushed");
    let reason = node.disconnected().await;
    assert!(reason.contains("out of bounds"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_frames_and_messages_of_later_versions_do_no_harm() {
    let mut node = SwarmNode::with_seed(1, TCP).await;
    let mut hostile = hostile(&mut node).await;
    hostile.control.write_all(&[0, 0, 0, 0, 0, 0, 0, 5, 0x9a, 0x06, 0x02, 1, 2]).await.expect("written");
    hostile.control.flush().await.expect("flushed");
    assert_eq!(node.control().await, ControlMessage::Unknown);
    let mut greeting = [0; 4];
    within("the greeting", hostile.control.read_exact(&mut greeting)).await.expect("the session is up");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disconnected_peer_can_send_only_its_status() {
    let mut node = SwarmNode::with_seed(1, TCP).await;
    let mut peer = hostile(&mut node).await;
    node.apply(SwarmEffect::Disconnect { peer: peer.peer.clone() }).await;
    within("the end", peer.control.read_to_end(&mut Vec::new())).await.expect("it ends in good order");
    let status = ControlMessage::Status(Box::default());
    let words = [ControlMessage::Forget { handle: 1 }.to_frame(), status.to_frame()].concat();
    peer.control.write_all(&words).await.expect("written");
    peer.control.flush().await.expect("flushed");
    assert_eq!(node.control().await, status);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_reads_no_blocks_costs_no_more_than_two() {
    let mut node = SwarmNode::with_seed(1, TCP).await;
    let hostile = hostile(&mut node).await;
    for number in 0..MAX_QUEUED_REQUESTS as u64 {
        let peer = hostile.peer.clone();
        node.apply(SwarmEffect::SendBlock { peer, handle: 1, artifact: ARTIFACT, block: block(number) }).await;
    }
    let mut sent = 0;
    within("a few blocks, and no more of them read than two beyond those that were sent", async {
        let mut read = 0;
        while !(1..=sent + 2).contains(&read) {
            let inputs = node.inputs_within(Duration::from_secs(1)).await;
            sent += inputs.iter().filter(|input| matches!(input, SwarmInput::BlockSent { .. })).count();
            read = node.io.reads.load(Ordering::Relaxed);
        }
    })
    .await;
    assert!(sent <= 4, "{sent} blocks fit into buffers on the way");
    // The engine never queues more. A session that still gets more ends, and its queue does not grow.
    for number in 0..16 {
        let peer = hostile.peer.clone();
        let block = block(MAX_QUEUED_REQUESTS as u64 + number);
        node.apply(SwarmEffect::SendBlock { peer, handle: 1, artifact: ARTIFACT, block }).await;
    }
    node.disconnected().await;
    drop(hostile);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_reads_no_messages_loses_its_session() {
    let mut node = SwarmNode::with_seed(1, TCP).await;
    let hostile = hostile(&mut node).await;
    for _ in 0..400 {
        let have = vec![0xff; 30_000];
        node.send_control(
            &hostile.peer,
            ControlMessage::Announce { handle: 1, artifact: ARTIFACT, wants: false, have },
        )
        .await;
    }
    assert_eq!(node.disconnected().await, "the peer does not read its control messages");
}
