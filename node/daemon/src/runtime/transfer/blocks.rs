//! The interface between the network and the store: blocks pass between them without going through the event loop.

use std::sync::Arc;

use updraft_engine::io::BlockOutcome;
use updraft_network::swarm::{BlockIo, BlockWriteResult, ReceivedBlock};
use updraft_protocol::digest::Digest;
use updraft_protocol::transfer::BlockRange;
use updraft_store::{ArtifactHandle, Store};

/// Reads and writes blocks in a store.
#[derive(Debug)]
pub(crate) struct StoreBlocks(pub(crate) Store);

impl StoreBlocks {
    fn artifact(&self, artifact: &Digest) -> Result<Arc<ArtifactHandle>, String> {
        self.0.get(artifact).ok_or_else(|| "it is not in the store".to_owned())
    }

    fn try_write(&self, received: &ReceivedBlock<'_>) -> Result<BlockWriteResult, String> {
        let artifact = self.artifact(&received.artifact)?;
        let written = artifact.write_block_from(received.from, received.block, received.bytes);
        let (outcome, misbehaving) = written.map_err(|error| error.to_string())?;
        let outcome = match outcome {
            BlockOutcome::Duplicate => artifact
                .verified_piece_at(received.block.offset)
                .map_or(BlockOutcome::Duplicate, BlockOutcome::AlreadyVerified),
            outcome => outcome,
        };
        let is_save_due = matches!(outcome, BlockOutcome::PieceVerified(_)) && artifact.is_checkpoint_due();
        Ok(BlockWriteResult { outcome, culprits: misbehaving, is_save_due })
    }
}

impl BlockIo for StoreBlocks {
    fn read(&self, artifact: &Digest, block: BlockRange, buffer: &mut [u8]) -> Result<(), String> {
        self.artifact(artifact)?.read_block(block, buffer).map_err(|error| error.to_string())
    }

    fn read_cached(&self, artifact: &Digest, block: BlockRange, buffer: &mut [u8]) -> bool {
        self.artifact(artifact).is_ok_and(|artifact| artifact.read_cached(block, buffer))
    }

    fn write(&self, received: &ReceivedBlock<'_>) -> BlockWriteResult {
        self.try_write(received).unwrap_or_else(|reason| BlockOutcome::Failed(reason).into())
    }

    fn save(&self, artifact: &Digest) -> Result<(), String> {
        self.artifact(artifact)?.checkpoint_if_due().map_err(|error| error.to_string())
    }
}
