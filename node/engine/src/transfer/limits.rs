//! Rate limits: the cap in effect at a time, its cause, and its end. Metadata and control messages never wait for a
//! limit.

use core::net::IpAddr;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use updraft_protocol::time::UtcTime;

use crate::io::window::first_boundary;
use crate::io::{BandwidthLimits, RateCaps, TimeWindow};

/// Direction of traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TrafficDirection {
    Up,
    Down,
}

/// The rate limit in effect for uploads or for downloads, with the setting that causes it and the time at which it
/// ends.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EffectiveLimit {
    /// The limit. 0 pauses the traffic, and `None` means no limit.
    pub bytes_per_second: Option<u64>,
    /// The setting that applies, such as `always` or `window 08:00-18:00 mon-fri`.
    pub why: String,
    /// Time at which another setting takes over; `None` if no change is ahead.
    pub until: Option<UtcTime>,
}

/// The upload and download rate limits that are in effect at a given time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EffectiveLimits {
    pub upload: EffectiveLimit,
    pub download: EffectiveLimit,
}

/// The rate limit for clients of the HTTP server.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HttpLimit {
    /// The cap for all clients together. `None`: no limit; 0: paused.
    pub bytes_per_second: Option<u64>,
    /// This node's IP addresses. A client in the same local network as one of them is exempt from the rate limit.
    /// `None` if no client is exempt.
    pub exempt_lans: Option<BTreeSet<IpAddr>>,
}

/// The setting that determines a cap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CapSource {
    Unset,
    Always,
    Window(usize),
}

type ActiveCap = (Option<u64>, CapSource);

impl RateCaps {
    fn of(self, direction: TrafficDirection) -> Option<u64> {
        match direction {
            TrafficDirection::Up => self.upload_bytes_per_second,
            TrafficDirection::Down => self.download_bytes_per_second,
        }
    }
}

impl BandwidthLimits {
    /// The limits in effect at `now`.
    pub fn effective_at(&self, now: UtcTime) -> EffectiveLimits {
        let upload = self.limit(TrafficDirection::Up, now);
        EffectiveLimits { upload, download: self.limit(TrafficDirection::Down, now) }
    }

    /// Returns the time windows that never have an effect, because a lower limit always applies. Such a window is most
    /// likely a mistake.
    pub fn redundant_windows(&self) -> Vec<&TimeWindow> {
        let lowers = |window: &TimeWindow, direction| match (window.caps.of(direction), self.always.of(direction)) {
            (Some(cap), Some(always)) => cap < always,
            (cap, None) => cap.is_some(),
            (None, Some(_)) => false,
        };
        self.windows
            .iter()
            .filter(|window| !lowers(window, TrafficDirection::Up) && !lowers(window, TrafficDirection::Down))
            .collect()
    }

    fn limit(&self, direction: TrafficDirection, now: UtcTime) -> EffectiveLimit {
        let (bytes_per_second, cause) = self.lowest_cap(direction, now.unix());
        let why = match cause {
            CapSource::Always => "always".to_owned(),
            CapSource::Window(index) => self.windows[index].to_string(),
            CapSource::Unset if self.has_window(direction) => "no window is open".to_owned(),
            CapSource::Unset => "no limit is set".to_owned(),
        };
        let until = self.next_change(direction, now.unix()).map(UtcTime::from_unix);
        EffectiveLimit { bytes_per_second, why, until }
    }

    fn has_window(&self, direction: TrafficDirection) -> bool {
        self.windows.iter().any(|window| window.caps.of(direction).is_some())
    }

    /// Returns the lowest rate limit that applies at the Unix time `at`, and the setting that it comes from. Of equal
    /// limits, the first configured wins.
    fn lowest_cap(&self, direction: TrafficDirection, at: i64) -> ActiveCap {
        let local = self.zone.local(at);
        let always = self.always.of(direction).map(|cap| (cap, CapSource::Always));
        let open = self.windows.iter().enumerate().filter(|(_, window)| window.is_open(local));
        let windows = open.filter_map(|(index, window)| Some((window.caps.of(direction)?, CapSource::Window(index))));
        let lowest = always.into_iter().chain(windows).min_by_key(|(cap, _)| *cap);
        lowest.map_or((None, CapSource::Unset), |(cap, cause)| (Some(cap), cause))
    }

    fn next_change(&self, direction: TrafficDirection, now: i64) -> Option<i64> {
        let windows = self.windows.iter().filter(|window| window.caps.of(direction).is_some());
        let current = self.lowest_cap(direction, now);
        first_boundary(&self.zone, windows, now, |at| self.lowest_cap(direction, at) != current)
    }
}

#[cfg(test)]
mod tests;
