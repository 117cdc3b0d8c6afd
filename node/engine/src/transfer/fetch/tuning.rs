//! The tunable constants of the piece scheduler, each with its unit and its reason. Some are derived from others.

/// Namespace of the piece scheduler's tunable constants.
pub(super) struct Tuning;

/// Windows: the bytes in flight to and from a neighbour.
impl Tuning {
    /// Initial window: the bytes in flight, in either direction, before a link is measured. On a link that a whole site
    /// shares, the window covers all neighbours behind the link together.
    pub(super) const FIRST_WINDOW_BYTES: u64 = 64 * 1024;
    /// Maximum window (bytes in flight): enough for 1 Gbit/s at a delay of 130 ms.
    pub(super) const MAX_WINDOW_BYTES: u64 = 16 * 1024 * 1024;
    /// Time that requests may queue at a neighbour, added to the link's delay when sizing the request window. Kept
    /// short, because a queued block cannot be requested from another neighbour that could send it sooner.
    pub(super) const QUEUE_MS: u64 = 60;
    /// Maximum link delay used to size a window. Any longer delay is time in a queue, which a larger window would only
    /// fill.
    pub(super) const MAX_DELAY_MS: u64 = 400;
    /// Target transfer time of one block, which determines the block size.
    pub(super) const BLOCK_MS: u64 = 25;
    /// Duration of one sample when a transfer rate is measured.
    pub(super) const RATE_SAMPLE_MS: u64 = 200;
    /// Half-life of a rate estimate: samples older than this together weigh less than half.
    pub(super) const RATE_HALF_LIFE_MS: u64 = 1_000;
}

/// Neighbours that are slow, busy or silent.
impl Tuning {
    /// Lowest rate that is assumed for a neighbour, in bytes per second.
    pub(super) const MIN_RATE: u64 = 16 * 1024;
    /// Wait for a block after which a transfer counts as stalled. The neighbour is then no longer waited for, and a
    /// link to other sites counts as saturated.
    pub(super) const STALL_TIMEOUT_MS: u64 = 1_500;
    /// Base timeout of a block request. The full timeout adds [`Self::LATE_FACTOR`] times the expected queueing time.
    /// Moving a request to a faster neighbour must save at least this much time, because the block may arrive twice. A
    /// seed also waits at least this long before it reveals a piece to another neighbour.
    pub(super) const BLOCK_TIMEOUT_MS: u64 = 2 * Self::STALL_TIMEOUT_MS;
    /// Multiple of the expected time after which a block, or the announcement of a piece, counts as late.
    pub(super) const LATE_FACTOR: u64 = 4;
    /// Pause in requests to a neighbour that was late, or lacked a piece that it announced. A node without neighbours
    /// also waits this long before it uses a web seed.
    pub(super) const BACKOFF_MS: u64 = 2 * Self::RETRY_MS;
    /// Interval after which a refused request or a fetch intent is repeated.
    pub(super) const RETRY_MS: u64 = 1_000;
    /// Factor by which a neighbour must be faster than other neighbours to be used instead of them.
    pub(super) const MIN_SPEEDUP: u64 = 3;
    /// Minimum time saving for moving a request to a faster neighbour in the endgame, when there is nothing else to
    /// request.
    pub(super) const ENDGAME_GAIN_MS: u64 = 150;
    /// Maximum number of blocks that are requested from two neighbours at once in the endgame. Bounds the wasted
    /// traffic.
    pub(super) const MAX_DUPLICATES: usize = 4;
    /// Time without data after which another neighbour is tried, a piece is restarted, or a web seed is used.
    pub(super) const IDLE_TIMEOUT_MS: u64 = 10_000;
}

/// Misbehaving neighbours.
impl Tuning {
    /// Number of failures after which a neighbour is treated as unreliable.
    pub(super) const MAX_STRIKES: usize = 2;
    /// Maximum length of lists that neighbours could grow without bound, by reconnecting under new ids or by repeating
    /// messages.
    pub(super) const MAX_REMEMBERED: usize = 64;
    /// Upper bound of every timeout, however slow a neighbour's link is, or whatever it announces.
    pub(super) const MAX_TIMEOUT_MS: u64 = 60_000;
}

/// Starting and announcing pieces.
impl Tuning {
    /// Maximum random delay before a node requests blocks from neighbours that have the whole artifact. All nodes learn
    /// of a release at once, and would otherwise hit its few holders at the same moment (a thundering herd).
    pub(super) const START_JITTER_MS: u64 = 50;
    /// Maximum number of pieces that one search for a piece examines. Bounds the work for an artifact with many pieces.
    pub(super) const MAX_CANDIDATES: usize = 4_096;
    /// Maximum interval between two batches of piece announcements to a neighbour. Announcements are batched because
    /// waking a neighbour for each piece costs more than it gains.
    pub(super) const ANNOUNCE_INTERVAL_MS: u64 = 50;
    /// Divisor for the interval between piece announcements: the interval is at most the time since the download began,
    /// divided by this number. Early announcements must be prompt, because a small artifact spreads within 50 ms.
    pub(super) const ANNOUNCE_DIVISOR: u64 = 16;
}

/// Neighbours at the same site.
impl Tuning {
    /// Transfer rate within a site, in bytes per second, that is required for each additional node that downloads from
    /// other sites. Keeps pieces from arriving faster than they can spread within the site.
    pub(super) const RATE_PER_FETCHER: u64 = 256 * 1024;
    /// Maximum number of nodes of one site that download from other sites at once. With more nodes, more pieces arrive
    /// twice.
    pub(super) const MAX_FETCHERS: usize = 8;
}

/// Super-seeding.
impl Tuning {
    /// Size of the batch of pieces that super-seeding reveals at once, in milliseconds of upload time. A smaller batch
    /// would be too short to measure a neighbour's speed.
    pub(super) const REVEAL_MS: u64 = 300;
    /// Number of pieces that super-seeding reveals at once to a new neighbour.
    pub(super) const FIRST_PIECES: u64 = 2;
    /// Time without a piece from other peers after which a seed treats a neighbour as isolated. Site locality reuses
    /// this value: if a download is expected to take longer, the node measures the rate from other sites.
    pub(super) const ISOLATION_TIMEOUT_MS: u64 = 30_000;
    /// Factor by which a neighbour must be slower than the fastest one to count as slow. Site locality reuses this
    /// factor: a node waits up to this many times a saturated link's delay before adding requests to it.
    pub(super) const SLOW_FACTOR: u64 = 8;
    /// Number of pieces over which a neighbour's download time is averaged.
    pub(super) const MEAN_SAMPLES: u64 = 8;
}
