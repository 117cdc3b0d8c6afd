//! Blocks that are requested, sent, stored and cancelled, and the messages that they must not delay.

use updraft_engine::io::{BlockOutcome, SwarmEffect, SwarmInput};
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;
use updraft_protocol::transfer::ControlMessage;
use updraft_test_support::relay::TcpRelay;

use super::harness::{ARTIFACT, QUIC, SwarmNode, TCP, block, connect};

/// Requests blocks and serves the requests, until all have arrived. At most `depth` are in flight.
pub(super) async fn fetch(from: &mut SwarmNode, to: &mut SwarmNode, blocks: u64, depth: u64) {
    let mut asked = 0;
    let mut arrived = 0;
    let source = from.peer.clone();
    let ask = async |node: &SwarmNode, peer, number| {
        node.apply(SwarmEffect::Request { peer, handle: 7, artifact: ARTIFACT, block: block(number) }).await;
    };
    while asked < depth.min(blocks) {
        ask(to, source.clone(), asked).await;
        asked += 1;
    }
    let serve = async |node: &mut SwarmNode| {
        let (peer, handle, block) = node
            .wait("a request", |input| match input {
                SwarmInput::Control { peer, message: ControlMessage::Request { handle, block } } => {
                    Some((peer, handle, block))
                }
                _ => None,
            })
            .await;
        node.apply(SwarmEffect::SendBlock { peer, handle, artifact: ARTIFACT, block }).await;
    };
    let receive = async {
        while arrived < blocks {
            let outcome = to
                .wait("a block", |input| match input {
                    SwarmInput::BlockArrived { outcome, .. } => Some(outcome),
                    SwarmInput::Disconnected { reason, .. } => panic!("{reason}"),
                    _ => None,
                })
                .await;
            assert_eq!(outcome, BlockOutcome::Stored { attempt: 0 });
            arrived += 1;
            if asked < blocks {
                ask(to, source.clone(), asked).await;
                asked += 1;
            }
        }
    };
    let send = async {
        for _ in 0..blocks {
            serve(from).await;
        }
    };
    tokio::join!(receive, send);
}

/// Connects two nodes over a link on which each block of the first takes a second.
async fn behind_slow_link(from: &mut SwarmNode, to: &mut SwarmNode) -> TcpRelay {
    let port = from.addresses[0].rsplit('/').next().and_then(|port| port.parse().ok()).expect("a TCP address");
    let link = TcpRelay::start(([127, 0, 0, 1], port).into());
    from.addresses = vec![format!("/ip4/127.0.0.1/tcp/{}", link.address.port())];
    connect(to, from).await;
    link.limit(1 << 20);
    link
}

async fn blocks_arrive_whole(listen: &str) {
    const BLOCKS: u64 = 64;
    let mut from = SwarmNode::with_seed(1, listen).await;
    let mut to = SwarmNode::with_seed(2, listen).await;
    connect(&mut to, &mut from).await;
    fetch(&mut from, &mut to, BLOCKS, 8).await;
    let written = lock(&to.io.written).len();
    assert_eq!(written, 64);
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_arrive_whole_over_tcp() {
    blocks_arrive_whole(TCP).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_arrive_whole_over_quic() {
    blocks_arrive_whole(QUIC).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_overtake_the_blocks_that_wait_for_a_slow_link() {
    const BLOCKS: u64 = 16;
    let mut from = SwarmNode::with_seed(1, TCP).await;
    let mut to = SwarmNode::with_seed(2, TCP).await;
    let _link = behind_slow_link(&mut from, &mut to).await;
    for number in 0..BLOCKS {
        let peer = from.peer.clone();
        let block = block(number);
        to.apply(SwarmEffect::Request { peer, handle: 7, artifact: ARTIFACT, block }).await;
        from.apply(SwarmEffect::SendBlock { peer: to.peer.clone(), handle: 7, artifact: ARTIFACT, block }).await;
    }
    to.wait("the first block", |input| matches!(input, SwarmInput::BlockArrived { .. }).then_some(())).await;
    for piece in 0..4 {
        from.send_control(&to.peer, ControlMessage::Have { handle: 7, pieces: vec![piece] }).await;
        assert_eq!(to.control().await, ControlMessage::Have { handle: 7, pieces: vec![piece] });
    }
    let stored = lock(&to.io.written).len() as u64;
    assert!(stored < BLOCKS / 2, "{stored} blocks came before the messages");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unsolicited_block_is_dropped() {
    let mut from = SwarmNode::with_seed(1, TCP).await;
    let mut to = SwarmNode::with_seed(2, TCP).await;
    connect(&mut to, &mut from).await;
    from.apply(SwarmEffect::SendBlock { peer: to.peer.clone(), handle: 7, artifact: ARTIFACT, block: block(3) }).await;
    let dropped = to
        .wait("a dropped block", |input| match input {
            SwarmInput::BlockUnwanted { block, cancelled: None, .. } => Some(block),
            SwarmInput::BlockArrived { .. } => panic!("it was stored"),
            _ => None,
        })
        .await;
    assert_eq!(dropped, block(3));
    assert!(lock(&to.io.written).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_floods_with_unsolicited_blocks_loses_its_session() {
    let mut from = SwarmNode::with_seed(1, TCP).await;
    let mut to = SwarmNode::with_seed(2, TCP).await;
    connect(&mut to, &mut from).await;
    for number in 0..70 {
        from.apply(SwarmEffect::SendBlock {
            peer: to.peer.clone(),
            handle: 7,
            artifact: ARTIFACT,
            block: block(number),
        })
        .await;
    }
    assert_eq!(to.disconnected().await, "the peer sends blocks that were not requested");
    assert_eq!(to.counters.unsolicited_in_bytes(), 64 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_block_is_dropped_and_not_held_against_the_peer() {
    let mut from = SwarmNode::with_seed(1, TCP).await;
    let mut to = SwarmNode::with_seed(2, TCP).await;
    connect(&mut to, &mut from).await;
    // Enough to end the session if the blocks were unsolicited.
    for number in 0..70 {
        to.apply(SwarmEffect::Request { peer: from.peer.clone(), handle: 7, artifact: ARTIFACT, block: block(number) })
            .await;
        to.apply(SwarmEffect::Cancel { peer: from.peer.clone(), handle: 7, block: block(number) }).await;
    }
    // The sender handles messages in order: after the last one it has received all, and so has this node.
    while from.control().await != (ControlMessage::Cancel { handle: 7, block: block(69) }) {}
    for number in 0..70 {
        from.apply(SwarmEffect::SendBlock {
            peer: to.peer.clone(),
            handle: 7,
            artifact: ARTIFACT,
            block: block(number),
        })
        .await;
    }
    for number in 0..70 {
        let dropped = to
            .wait("a dropped block", |input| match input {
                SwarmInput::BlockUnwanted { block, cancelled: Some(ARTIFACT), .. } => Some(block),
                SwarmInput::Disconnected { reason, .. } => panic!("{reason}"),
                _ => None,
            })
            .await;
        assert_eq!(dropped, block(number));
    }
    assert_eq!(to.counters.unsolicited_in_bytes(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_that_cannot_be_read_is_reported_and_the_next_is_sent() {
    let mut from = SwarmNode::with_seed(1, TCP).await;
    let mut to = SwarmNode::with_seed(2, TCP).await;
    connect(&mut to, &mut from).await;
    let missing = Digest::of(b"missing");
    to.apply(SwarmEffect::Request { peer: from.peer.clone(), handle: 7, artifact: ARTIFACT, block: block(1) }).await;
    from.apply(SwarmEffect::SendBlock { peer: to.peer.clone(), handle: 8, artifact: missing, block: block(0) }).await;
    from.apply(SwarmEffect::SendBlock { peer: to.peer.clone(), handle: 7, artifact: ARTIFACT, block: block(1) }).await;
    let reason = from
        .wait("the report", |input| match input {
            SwarmInput::BlockUnreadable { artifact, reason, .. } => (artifact == missing).then_some(reason),
            _ => None,
        })
        .await;
    assert_eq!(reason, "no such artifact");
    to.wait("the block", |input| matches!(input, SwarmInput::BlockArrived { .. }).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_dropped_from_the_queue_is_not_sent() {
    let mut from = SwarmNode::with_seed(1, TCP).await;
    let mut to = SwarmNode::with_seed(2, TCP).await;
    // So slow that few blocks are sent before they are dropped.
    let link = behind_slow_link(&mut from, &mut to).await;
    for number in 0..100 {
        from.apply(SwarmEffect::SendBlock {
            peer: to.peer.clone(),
            handle: 7,
            artifact: ARTIFACT,
            block: block(number % 50),
        })
        .await;
    }
    for number in 0..50 {
        from.apply(SwarmEffect::DropBlock { peer: to.peer.clone(), handle: 7, block: block(number) }).await;
    }
    from.apply(SwarmEffect::SendBlock { peer: to.peer.clone(), handle: 7, artifact: ARTIFACT, block: block(999) })
        .await;
    link.limit(0);
    let mut before = 0;
    from.wait("the last block", |input| match input {
        SwarmInput::BlockSent { block: sent, .. } => {
            before += 1;
            (sent == block(999)).then_some(())
        }
        _ => None,
    })
    .await;
    assert!(before < 50, "{before} blocks were sent though they were dropped");
}
