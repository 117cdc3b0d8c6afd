//! Recovery of pieces that would otherwise never complete.
//!
//! A piece is stuck if all its blocks were requested but no request is open. That is normal for a moment, until the
//! store reports the last block. It lasts for ever if the disk failed and the store lost blocks that it had reported. A
//! piece is also stuck if the only neighbour that may send it stays silent.

use super::ArtifactTransfer;
use crate::transfer::fetch::tuning::Tuning;

impl ArtifactTransfer {
    /// Frees pieces that are reserved for a silent neighbour, and restarts unfinished pieces that have no open request.
    /// Restarting may download stored blocks again, which the store drops as duplicates.
    pub(super) fn free_stuck(&mut self, now_ms: u64) {
        if !self.is_active() {
            return;
        }
        let silent =
            self.progress.iter_mut().filter(|(_, progress)| now_ms >= progress.active_ms + Tuning::IDLE_TIMEOUT_MS);
        let mut idle = Vec::new();
        for (piece, progress) in silent {
            // Only a silent sole source loses the piece, not a slow one: if several sent it and it was corrupt again,
            // the misbehaving peer could not be identified.
            if let Some(sole) = progress.sole_source.take() {
                self.suspects.request_timed_out(*piece, &sole);
            }
            if !progress.has_missing() {
                idle.push(*piece);
            }
        }
        for piece in idle {
            if !self.is_awaited(piece) {
                self.progress.remove(&piece);
                self.rejections.remove(&piece);
                if !self.have.get(piece) {
                    self.started.clear(piece);
                }
            }
        }
    }
}
