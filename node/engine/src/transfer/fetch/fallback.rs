//! Fallback to web seeds, when neighbours send no pieces.
//!
//! A web seed is a plain HTTP server that has the whole artifact. Its traffic costs money, and a fleet that works does
//! not need it. So it comes last, and sends single pieces:
//! - nothing as long as neighbours send or announce anything,
//! - then the pieces that no neighbour has. Each node starts with other ones and passes them on, so that about one copy
//!   leaves the web seed for the whole fleet,
//! - and pieces that neighbours have only while those send nothing.
//!
//! The fallback ends when a neighbour that has the whole artifact sends a piece.

use super::tuning::Tuning;

/// Tracks how long neighbours have sent nothing, to decide on the use of web seeds.
#[derive(Debug, Default)]
pub(super) struct WebSeedFallback {
    /// Time at which a neighbour last sent a block or announced a piece.
    alive_ms: u64,
    /// Time of the last verified piece from neighbours.
    last_piece_ms: u64,
    is_silent: bool,
    is_open: bool,
}

impl WebSeedFallback {
    /// Restarts the timers that measure how long neighbours have sent nothing. Called after a time in which no data
    /// could arrive.
    pub(super) fn restart(&mut self, now_ms: u64) {
        *self = Self { alive_ms: now_ms, last_piece_ms: now_ms, ..Self::default() };
    }

    /// Records that a neighbour sent a block or announced a piece.
    pub(super) fn on_activity(&mut self, now_ms: u64) {
        self.alive_ms = now_ms;
    }

    /// Records a verified piece from neighbours. `from_complete` is true if one of its senders has the whole artifact,
    /// which ends the use of web seeds.
    pub(super) fn on_piece(&mut self, from_complete: bool, now_ms: u64) {
        self.alive_ms = now_ms;
        self.last_piece_ms = now_ms;
        self.is_silent = false;
        self.is_open &= !from_complete;
    }

    /// Starts the use of web seeds if neighbours have sent nothing for too long. `is_alone` is true if the node has no
    /// neighbours.
    pub(super) fn update(&mut self, is_alone: bool, now_ms: u64) {
        let silence_ms = if is_alone { Tuning::BACKOFF_MS } else { Tuning::IDLE_TIMEOUT_MS };
        self.is_silent = now_ms.saturating_sub(self.alive_ms) >= silence_ms
            || now_ms.saturating_sub(self.last_piece_ms) >= Tuning::MAX_TIMEOUT_MS;
        self.is_open |= self.is_silent;
    }

    /// Whether neighbours have sent nothing for so long that even pieces that they hold may be requested from web
    /// seeds.
    pub(super) fn is_silent(&self) -> bool {
        self.is_silent
    }

    /// Whether the fallback to web seeds is active, so that pieces may be requested from them.
    pub(super) fn is_active(&self) -> bool {
        self.is_open
    }

    /// Whether a piece may be requested from a web seed. `holders` is the number of neighbours that have the piece.
    pub(super) fn allows(&self, holders: u32) -> bool {
        self.is_open && (holders == 0 || self.is_silent)
    }
}
