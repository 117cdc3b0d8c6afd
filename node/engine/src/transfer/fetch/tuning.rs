//! Every number that can be tuned, with its unit and its reason. Some follow from others.

/// The tunables of the scheduler.
pub(super) struct Tuning;

/// Windows: the bytes in flight to and from a neighbour.
impl Tuning {
    /// Bytes in flight while nothing is known of a link, in either direction. Over a link that a site shares, this is
    /// for all neighbours behind it together.
    pub(super) const FIRST_WINDOW_BYTES: u64 = 64 * 1024;
    /// Most bytes in flight: 1 Gbit/s at 130 ms.
    pub(super) const MAX_WINDOW_BYTES: u64 = 16 * 1024 * 1024;
    /// Milliseconds of a rate that are in flight beyond the delay. A request commits its block, so a short queue lets a
    /// piece be requested from the neighbour that has it first.
    pub(super) const QUEUE_MS: u64 = 60;
    /// The longest delay that counts. Anything longer is time in a queue, which a larger window would only fill.
    pub(super) const MAX_DELAY_MS: u64 = 400;
    /// Milliseconds that one block should take.
    pub(super) const BLOCK_MS: u64 = 25;
    /// Length of one sample of a rate.
    pub(super) const RATE_SAMPLE_MS: u64 = 200;
    /// Age after which older samples weigh less than half of a rate.
    pub(super) const RATE_HALF_LIFE_MS: u64 = 1_000;
}

/// Neighbours that are slow, busy or silent.
impl Tuning {
    /// The slowest that a neighbour is assumed to be, in bytes per second.
    pub(super) const MIN_RATE: u64 = 16 * 1024;
    /// A neighbour that sends or receives nothing for this long is stalled, and no longer waited for. A link is full if
    /// a block takes this long.
    pub(super) const STALL_TIMEOUT_MS: u64 = 1_500;
    /// A block is late after this, plus [`Self::LATE_FACTOR`] times the expected time of the queue before it. A request
    /// moves to a faster neighbour only if that saves more than this: the block may be in flight already, and would be
    /// a duplicate. A seed reveals a piece to another neighbour after this.
    pub(super) const BLOCK_TIMEOUT_MS: u64 = 2 * Self::STALL_TIMEOUT_MS;
    /// A block, or the announcement of a piece, is late if it takes this many times as long as expected.
    pub(super) const LATE_FACTOR: u64 = 4;
    /// A neighbour that was late, or did not have what it announced, gets no request for this long. A node without any
    /// neighbours waits as long before it uses a web seed.
    pub(super) const BACKOFF_MS: u64 = 2 * Self::RETRY_MS;
    /// Interval after which a refused request or a fetch intent is repeated.
    pub(super) const RETRY_MS: u64 = 1_000;
    /// A neighbour is used instead of others if it is this many times as fast.
    pub(super) const MIN_SPEEDUP: u64 = 3;
    /// In the endgame a request moves if that saves more than this: there is nothing else to request.
    pub(super) const ENDGAME_GAIN_MS: u64 = 150;
    /// Most blocks that are requested twice at once in the endgame. Bounds the waste.
    pub(super) const MAX_DUPLICATES: usize = 4;
    /// Silence after which another neighbour is tried, the piece is restarted, or a web seed is used.
    pub(super) const IDLE_TIMEOUT_MS: u64 = 10_000;
}

/// Misbehaving neighbours.
impl Tuning {
    /// Number of failures after which a neighbour is treated as unreliable.
    pub(super) const MAX_STRIKES: usize = 2;
    /// Most entries in a list that neighbours can grow by returning under new ids, or by repeating themselves.
    pub(super) const MAX_REMEMBERED: usize = 64;
    /// Upper bound of every timeout, however slow a neighbour's link is, or whatever it announces.
    pub(super) const MAX_TIMEOUT_MS: u64 = 60_000;
}

/// Starting and announcing pieces.
impl Tuning {
    /// A node starts to request from complete neighbours within this time. All nodes learn of a release at once, and
    /// would otherwise hit the few that have it in the same moment (a thundering herd).
    pub(super) const START_JITTER_MS: u64 = 50;
    /// Most pieces that one search examines. Bounds its work for an artifact of many pieces.
    pub(super) const MAX_CANDIDATES: usize = 4_096;
    /// Longest interval between two announcements to a neighbour. Each wakes it, which costs more than a piece is
    /// worth.
    pub(super) const ANNOUNCE_INTERVAL_MS: u64 = 50;
    /// The interval is also at most the download's age divided by this: a small artifact has spread after 50 ms.
    pub(super) const ANNOUNCE_DIVISOR: u64 = 16;
}

/// Neighbours at the same site.
impl Tuning {
    /// One node downloads for the site for each of these bytes per second that a node gets from the others. So no more
    /// arrives than can spread.
    pub(super) const RATE_PER_FETCHER: u64 = 256 * 1024;
    /// Nodes of one site that download at once. With more of them more pieces arrive twice.
    pub(super) const MAX_FETCHERS: usize = 8;
}

/// Super-seeding.
impl Tuning {
    /// Milliseconds of the uplink's rate that are revealed at once. Shorter times do not show a neighbour's speed: it
    /// may have waited for others.
    pub(super) const REVEAL_MS: u64 = 300;
    /// Pieces that are revealed to a new neighbour at once.
    pub(super) const FIRST_PIECES: u64 = 2;
    /// A neighbour that got nothing from others for this long counts as isolated. If a download takes longer than this,
    /// it is worth a block to measure other sites.
    pub(super) const ISOLATION_TIMEOUT_MS: u64 = 30_000;
    /// A neighbour is slow if it takes this many times as long for a piece as the fastest. A site waits this many times
    /// the delay of a full link.
    pub(super) const SLOW_FACTOR: u64 = 8;
    /// Number of pieces over which the times of neighbours are averaged.
    pub(super) const MEAN_SAMPLES: u64 = 8;
}
