//! Settings that an operator can change while the node runs.

use updraft_protocol::node_status::{Label, Labels};

use super::{TimeWindow, ZoneOffsets};

/// Default for the maximum number of connections of a node.
const DEFAULT_MAX_PEERS: usize = 64;
/// Default number of releases that a mirror keeps of each channel: the current release and the previous release.
const DEFAULT_KEEP_RELEASES: u32 = 2;
/// Default time without a connection after which a machine counts as gone: a week, in seconds. A working machine
/// connects at least once a day.
const DEFAULT_GONE_AFTER_S: i64 = 7 * 86_400;

/// Settings that need no restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveSettings {
    /// Bandwidth limits, and the times at which they apply.
    pub limits: BandwidthLimits,
    /// Limit on the upload of each artifact from this node, in percent of the artifact's size; `None` for no limit.
    pub egress_budget_percent: Option<u32>,
    /// Total size of stored artifacts above which a mirror keeps fewer old releases; `None` for no limit. A mirror
    /// always keeps the current and the previous release, and releases that are installed or were requested.
    pub cache_limit_bytes: Option<u64>,
    /// Number of releases that a mirror keeps of each channel; at least 1.
    pub keep_releases: u32,
    /// The windows in which installs may begin.
    pub maintenance: MaintenanceSchedule,
    /// Maximum number of neighbours that the node is connected to at once.
    pub max_peers: usize,
    /// The name of the machine's site, for networks in which addresses do not show which peers are near.
    pub site: Option<String>,
    /// Seconds after which a machine that does not connect counts as gone.
    pub gone_after_s: i64,
    /// The name that the machine reports to the seed, if any.
    pub name: Option<Label>,
    /// The labels that the machine reports to the seed.
    pub labels: Labels,
    /// Whether the machine sends the output of failed checks and services to its seed. Output can hold secrets.
    pub reports_output: bool,
}

impl Default for LiveSettings {
    fn default() -> Self {
        Self {
            limits: BandwidthLimits::default(),
            egress_budget_percent: None,
            cache_limit_bytes: None,
            keep_releases: DEFAULT_KEEP_RELEASES,
            maintenance: MaintenanceSchedule::default(),
            max_peers: DEFAULT_MAX_PEERS,
            site: None,
            gone_after_s: DEFAULT_GONE_AFTER_S,
            name: None,
            labels: Labels::new(),
            reports_output: false,
        }
    }
}

/// Bandwidth caps. `None` means unlimited, and 0 means paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RateCaps {
    pub upload_bytes_per_second: Option<u64>,
    pub download_bytes_per_second: Option<u64>,
}

/// The bandwidth limits that an operator configured.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BandwidthLimits {
    /// Caps that always apply.
    pub always: RateCaps,
    /// Time windows with lower caps. Of all caps that apply at a time, the lowest is in effect.
    pub windows: Vec<TimeWindow>,
    /// The time zone of the windows.
    pub zone: ZoneOffsets,
    /// Whether traffic with peers on the local network is exempt: neither limited nor counted.
    pub lan_exempt: bool,
}

/// The maintenance windows that an operator configured.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MaintenanceSchedule {
    /// The weekly time windows in which installs may begin. If empty, installs may begin at any time.
    pub windows: Vec<TimeWindow>,
    /// The time zone of the windows.
    pub zone: ZoneOffsets,
}
