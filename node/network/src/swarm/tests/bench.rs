//! Benchmark of block throughput and CPU cost: run by hand, in a release build, on a quiet machine.
//!
//! `cargo test --release -p updraft-network --lib -- --ignored --nocapture --test-threads 1 bench`

use std::fs;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::mpsc;
use updraft_engine::io::{BlockOutcome, SwarmEffect, SwarmInput};
use updraft_protocol::digest::Digest;
use updraft_protocol::members::MemberRole;
use updraft_protocol::transfer::{BlockRange, ControlMessage, Hello};

use super::harness::{ARTIFACT, MIB, QUIC, TCP, block, config, identity, policy};
use crate::swarm::{BlockIo, BlockWriteResult, ReceivedBlock, SwarmHandle, spawn};

/// Blocks of 1 MiB that are moved.
const BLOCKS: u64 = 1024;

/// Number of blocks that are requested at any time.
const DEPTH: u64 = 32;

/// Reads anything, writes nowhere.
#[derive(Debug)]
struct NullIo;

impl BlockIo for NullIo {
    fn read(&self, _: &Digest, _: BlockRange, _: &mut [u8]) -> Result<(), String> {
        Ok(())
    }

    fn read_cached(&self, _: &Digest, _: BlockRange, _: &mut [u8]) -> bool {
        true
    }

    fn write(&self, _: &ReceivedBlock<'_>) -> BlockWriteResult {
        BlockOutcome::Stored { attempt: 0 }.into()
    }
}

/// User and system time of this process, in clock ticks of 10 ms.
fn cpu_ticks() -> u64 {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    [11, 12].iter().filter_map(|at| fields.get(*at)?.parse::<u64>().ok()).sum()
}

struct BenchNode {
    handle: SwarmHandle,
    inputs: mpsc::Receiver<SwarmInput>,
}

impl BenchNode {
    async fn start(seed: u16, listen: &str) -> Self {
        let (sender, inputs) = mpsc::channel(1024);
        let identity = identity(seed);
        let policy = policy(&identity.peer_id(), MemberRole::Member);
        let handle = spawn(&config(identity, &[listen]), Arc::new(NullIo), sender).expect("loopback");
        let end = Self { handle, inputs };
        end.apply(SwarmEffect::SetAdmission(Arc::new(policy))).await;
        end
    }

    async fn apply(&self, effect: SwarmEffect) {
        self.handle.effects().send(effect).await.expect("the shell runs");
    }
}

/// Moves all blocks from one whole network shell to another.
async fn measure(listen: &str) {
    let mut from = BenchNode::start(1, listen).await;
    let mut to = BenchNode::start(2, listen).await;
    let Some(SwarmInput::Listening { address }) = from.inputs.recv().await else { panic!("it listens") };
    to.apply(SwarmEffect::Dial { peer: identity(1).peer_id(), addresses: vec![address] }).await;
    let serve = tokio::spawn(async move {
        while let Some(input) = from.inputs.recv().await {
            match input {
                SwarmInput::Connected { peer, .. } => {
                    from.apply(SwarmEffect::Control { peer, message: ControlMessage::Hello(Hello::default()) }).await;
                }
                SwarmInput::Control { peer, message: ControlMessage::Request { handle, block } } => {
                    from.apply(SwarmEffect::SendBlock { peer, handle, artifact: ARTIFACT, block }).await;
                }
                _ => {}
            }
        }
    });
    let mut start = Instant::now();
    let mut ticks = 0;
    let mut asked = 0;
    let mut arrived = 0;
    while arrived < BLOCKS {
        let (peer, wanted) = match to.inputs.recv().await.expect("the shell runs") {
            SwarmInput::Connected { peer, .. } => {
                let message = ControlMessage::Hello(Hello::default());
                to.apply(SwarmEffect::Control { peer: peer.clone(), message }).await;
                start = Instant::now();
                ticks = cpu_ticks();
                (peer, DEPTH)
            }
            SwarmInput::BlockArrived { peer, .. } => {
                arrived += 1;
                (peer, BLOCKS.min(asked + 1))
            }
            SwarmInput::Disconnected { reason, .. } => panic!("{reason}"),
            _ => continue,
        };
        while asked < wanted {
            let peer = peer.clone();
            to.apply(SwarmEffect::Request { peer, handle: 0, artifact: ARTIFACT, block: block(asked) }).await;
            asked += 1;
        }
    }
    serve.abort();
    let bytes = BLOCKS * u64::from(MIB);
    let rate = u128::from(bytes) / start.elapsed().as_micros().max(1);
    let cpu_ms = (cpu_ticks() - ticks) * 10_000_000_000 / bytes;
    let _ = writeln!(std::io::stderr(), "{listen}: {rate} MB/s, {cpu_ms} CPU ms/GB for both ends");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "measurement: throughput and processor time"]
async fn throughput_over_loopback() {
    for listen in [TCP, QUIC] {
        for _ in 0..3 {
            measure(listen).await;
        }
    }
}
