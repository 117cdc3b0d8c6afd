//! Validation of the merged settings: ranges, and conflicts between values.

use std::path::Path;
use std::time::Duration;

use updraft_engine::io::RateCaps;
use updraft_platform::mounts::DiskLocation;
use updraft_protocol::limits::MAX_LABELS;

use super::limits::{LOCAL, require_local_zone};
use super::{MIN_KEEP_RELEASES, NodeConfig, NodeRole, SubscriptionConfig};

/// Maximum number of configured time windows. Bounds the cost of evaluating them once a second.
const MAX_WINDOWS: usize = 32;
/// Minimum of `gone_after`, so that a machine that reconnects after an interruption does not count as gone.
const MIN_GONE_AFTER_S: i64 = 60;
/// Minimum of `take_over_after`, so that a restart of the leader does not cause a failover.
const MIN_FAILOVER_TIMEOUT: Duration = Duration::from_millis(updraft_engine::failover::MIN_TAKEOVER_TIMEOUT_MS);

/// Validates the merged settings, whatever their source.
pub(super) fn check(config: &NodeConfig) -> Result<(), String> {
    let keep_releases = config.settings.keep_releases as usize;
    let adopt_wait_seconds = config.adopt_wait_seconds as usize;
    for (key, value, min, max) in [
        ("max_peers", config.settings.max_peers, 1, 4_096),
        ("keep_releases", keep_releases, MIN_KEEP_RELEASES as usize, 1_000),
        ("adopt_wait_seconds", adopt_wait_seconds, 0, 600),
    ] {
        if !(min..=max).contains(&value) {
            return Err(format!("{key} is {value}; it must be {min} to {max}"));
        }
    }
    let limits = &config.settings.limits;
    let maintenance = &config.settings.maintenance;
    for (key, count, max) in [
        ("limit_windows", limits.windows.len(), MAX_WINDOWS),
        ("maintenance_windows", maintenance.windows.len(), MAX_WINDOWS),
        ("web_seeds", config.web_seeds.len(), 8),
        ("subscriptions", config.subscriptions.len(), 256),
        ("labels", config.settings.labels.len(), MAX_LABELS),
        ("notify", config.notify.len(), 8),
    ] {
        if count > max {
            return Err(format!("there are {count} {key}; at most {max} are allowed"));
        }
    }
    if config.settings.gone_after_s < MIN_GONE_AFTER_S {
        return Err("gone_after is too short; it must be at least 1m".to_owned());
    }
    if config.take_over_after.is_some_and(|after| after < MIN_FAILOVER_TIMEOUT) {
        return Err("take_over_after is too short; it must be at least 1m".to_owned());
    }
    if config.http.is_some() && config.http == config.metrics && config.http.is_some_and(|a| a.port() != 0) {
        return Err("http and metrics have the same address; leave metrics out to have both there".to_owned());
    }
    if limits.zone.name() == LOCAL && !(limits.windows.is_empty() && maintenance.windows.is_empty()) {
        require_local_zone()?;
    }
    let data_dir = ResolvedDir::of(&config.data_dir);
    let mut earlier: Vec<(&SubscriptionConfig, Option<ResolvedDir<'_>>)> = Vec::new();
    for subscription in &config.subscriptions {
        let dir = subscription.directory.as_deref().map(ResolvedDir::of);
        check_subscription(subscription, dir.as_ref(), &earlier, &data_dir)?;
        earlier.push((subscription, dir));
    }
    Ok(())
}

/// Returns warnings about settings that have no effect in this configuration. `is_set` returns whether a key was set
/// explicitly. A configuration without subscriptions causes no warning, because the node may have stored subscriptions
/// of its own.
pub(super) fn no_effect_warnings(config: &NodeConfig, is_set: &dyn Fn(&str) -> bool) -> Vec<String> {
    let is_seed = config.role == NodeRole::Seed;
    let limits = &config.settings.limits;
    let subscriptions = &config.subscriptions;
    let nothing_is_limited = limits.always == RateCaps::default() && limits.windows.is_empty();
    let all = |is_mirror: bool| {
        !subscriptions.is_empty() && subscriptions.iter().all(|one| one.directory.is_none() == is_mirror)
    };
    let has_no_windows = limits.windows.is_empty() && config.settings.maintenance.windows.is_empty();
    let cases = [
        ("ticket", is_seed, "a seed belongs to its own repository"),
        ("cache_limit", is_seed, "a seed keeps every release that it lists"),
        ("cache_limit", !is_seed && all(false), "it is for products that are held without being installed"),
        (
            "cache_limit",
            !is_seed && config.settings.keep_releases == MIN_KEEP_RELEASES,
            "the current release and the one before are always kept; it matters with `keep_releases` of 3 or more",
        ),
        ("public_url", config.http.is_none(), "`http` is off"),
        ("gone_after", !is_seed, "only a seed lists machines"),
        ("bucket", !is_seed, "only a seed publishes into one"),
        ("take_over_after", !is_seed, "only a seed takes over from another"),
        ("egress_budget", !is_seed, "only a seed counts the copies that it sends"),
        ("lan_exempt", nothing_is_limited, "no `upload_limit`, `download_limit` or `limit_windows` is set"),
        ("time_zone", has_no_windows, "there are no `limit_windows` and no `maintenance_windows`"),
        ("maintenance_windows", all(true) && config.assigned.is_none(), "nothing is installed here"),
        (
            "containers",
            config.assigned.is_none(),
            "only assigned products run in containers, and `assigned` is not set",
        ),
        ("assigned", is_seed, "a seed installs only what its own settings name"),
    ];
    let mut warnings: Vec<String> = Vec::new();
    for (key, is_unused, why) in cases {
        if is_unused && is_set(key) && !warnings.iter().any(|text| text.starts_with(key)) {
            warnings.push(format!("{key} has no effect: {why}"));
        }
    }
    warnings
}

/// A directory's path and its real location. Without permission to inspect the directory, only the path is known.
struct ResolvedDir<'a> {
    path: &'a Path,
    location: Option<DiskLocation>,
}

impl<'a> ResolvedDir<'a> {
    fn of(path: &'a Path) -> Self {
        Self { path, location: DiskLocation::of(path).ok() }
    }

    /// Whether the two directories are the same or one contains the other, even if they are reached by different paths.
    fn overlaps(&self, other: &Self) -> bool {
        let locations = self.location.as_ref().zip(other.location.as_ref());
        self.path.starts_with(other.path)
            || other.path.starts_with(self.path)
            || locations.is_some_and(|(own, other)| own.overlaps(other))
    }
}

/// The install directory of a subscription.
fn install_dir(subscription: &SubscriptionConfig) -> Option<ResolvedDir<'_>> {
    subscription.directory.as_deref().map(ResolvedDir::of)
}

/// Checks that an additional subscription does not conflict with the configured ones.
pub(super) fn check_additional(config: &NodeConfig, new: &SubscriptionConfig) -> Result<(), String> {
    let earlier: Vec<_> = config.subscriptions.iter().map(|earlier| (earlier, install_dir(earlier))).collect();
    check_subscription(new, install_dir(new).as_ref(), &earlier, &ResolvedDir::of(&config.data_dir))
}

fn check_subscription(
    new: &SubscriptionConfig,
    dir: Option<&ResolvedDir<'_>>,
    earlier: &[(&SubscriptionConfig, Option<ResolvedDir<'_>>)],
    data_dir: &ResolvedDir<'_>,
) -> Result<(), String> {
    if let Some(dir) = dir {
        let directory = dir.path.display();
        if !dir.path.is_absolute() {
            return Err(format!("the install directory {directory} of {} is not absolute", new.product));
        }
        if dir.overlaps(data_dir) {
            return Err(format!(
                "the install directory {directory} and the data directory {} lie in each other; keep them apart",
                data_dir.path.display()
            ));
        }
    }
    for (old, other) in earlier {
        if old.product == new.product && old.channel == new.channel && old.directory == new.directory {
            return Err(format!("{new} is subscribed to twice"));
        }
        if old.product == new.product && old.channel == new.channel && old.serve && new.serve {
            let address = format!("/sites/{}:{}/", new.product, new.channel);
            return Err(format!("{old} and {new} have one address, {address}; serve one of them"));
        }
        if dir.zip(other.as_ref()).is_some_and(|(dir, other)| dir.overlaps(other)) {
            return Err(format!(
                "the install directories of {old} and {new} are the same or lie in each other; each needs its own"
            ));
        }
    }
    Ok(())
}
