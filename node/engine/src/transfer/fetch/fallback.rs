//! When pieces are requested from web seeds: if neighbours send none.
//!
//! A web seed is a plain HTTP server that has the whole artifact. Somebody pays for its traffic, and a fleet that works
//! does not need it. So it comes last, and sends single pieces:
//! - nothing as long as neighbours send or announce anything,
//! - then the pieces that no neighbour has. Each node starts with other ones and passes them on, so that about one copy
//!   leaves the web seed for the whole fleet,
//! - and what neighbours have only while they send nothing.
//!
//! It ends when a neighbour that has everything sends a piece.

use super::tuning::Tuning;

/// How long neighbours have sent nothing.
#[derive(Debug, Default)]
pub(super) struct WebSeedFallback {
    /// When a neighbour last sent a block, or announced a piece.
    alive_ms: u64,
    /// When a piece last came from neighbours.
    last_piece_ms: u64,
    is_silent: bool,
    is_open: bool,
}

impl WebSeedFallback {
    /// Nothing could arrive until now.
    pub(super) fn restart(&mut self, now_ms: u64) {
        *self = Self { alive_ms: now_ms, last_piece_ms: now_ms, ..Self::default() };
    }

    /// A neighbour sent a block, or announced a piece.
    pub(super) fn on_activity(&mut self, now_ms: u64) {
        self.alive_ms = now_ms;
    }

    /// A piece came from neighbours. `from_whole`: one of them has everything.
    pub(super) fn on_piece(&mut self, from_complete: bool, now_ms: u64) {
        self.alive_ms = now_ms;
        self.last_piece_ms = now_ms;
        self.is_silent = false;
        self.is_open &= !from_complete;
    }

    /// Time passed. `is_alone`: there are no neighbours.
    pub(super) fn update(&mut self, is_alone: bool, now_ms: u64) {
        let silence_ms = if is_alone { Tuning::BACKOFF_MS } else { Tuning::IDLE_TIMEOUT_MS };
        self.is_silent = now_ms.saturating_sub(self.alive_ms) >= silence_ms
            || now_ms.saturating_sub(self.last_piece_ms) >= Tuning::MAX_TIMEOUT_MS;
        self.is_open |= self.is_silent;
    }

    /// Whether neighbours send nothing.
    pub(super) fn is_silent(&self) -> bool {
        self.is_silent
    }

    /// Whether anything is requested from web seeds.
    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether a web seed is asked for a piece that this many neighbours have.
    pub(super) fn allows(&self, holders: u32) -> bool {
        self.is_open && (holders == 0 || self.is_silent)
    }
}
