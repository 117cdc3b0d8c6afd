//! Applies the rate limits: checks the windows once a second, sets the caps of the scheduler, and reports changes.

use core::net::IpAddr;
use std::collections::BTreeSet;

use updraft_protocol::members::MemberRole;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::units::rate_text;

use crate::engine::Engine;
use crate::io::addresses::{MAX_OWN_ADDRESSES, identifies_network, ip_of, is_lan};
use crate::io::{BandwidthLimits, EventKind, Now};
use crate::transfer::limits::{EffectiveLimit, EffectiveLimits, HttpLimit};

/// The configured bandwidth limits, and the caps currently in effect.
#[derive(Debug)]
pub(crate) struct ActiveLimits {
    limits: BandwidthLimits,
    current: EffectiveLimits,
    checked_at: Option<UtcTime>,
    /// IP addresses on which this node listens. Addresses in their subnets are local.
    own_ips: BTreeSet<IpAddr>,
    /// The multiaddresses on which this node listens. Several of them may share one IP address.
    listeners: BTreeSet<String>,
    /// Whether the upload cap has recently made neighbours wait.
    is_saturated: bool,
    is_metered: bool,
    /// The configured upload cap in effect. A metered network does not lower it for HTTP clients, which on a laptop are
    /// its own programs.
    http_cap: Option<u64>,
}

impl ActiveLimits {
    pub(crate) fn new(limits: BandwidthLimits) -> Self {
        Self {
            limits,
            current: EffectiveLimits::default(),
            checked_at: None,
            own_ips: BTreeSet::new(),
            listeners: BTreeSet::new(),
            is_saturated: false,
            is_metered: false,
            http_cap: None,
        }
    }

    /// Replaces the configured limits.
    pub(crate) fn replace(&mut self, limits: BandwidthLimits) {
        self.limits = limits;
        self.expire();
    }

    /// Expires the cached caps, so that the next check computes them again.
    fn expire(&mut self) {
        if let Some(checked_at) = self.checked_at {
            self.current.upload.until = Some(checked_at);
        }
    }

    pub(crate) fn current(&self) -> &EffectiveLimits {
        &self.current
    }

    /// The IP addresses at which this node listens.
    pub(crate) fn own_ips(&self) -> &BTreeSet<IpAddr> {
        &self.own_ips
    }

    /// Records that this node accepts connections at `address`.
    pub(crate) fn add_listener(&mut self, address: &str) {
        if ip_of(address).is_some_and(identifies_network) && self.listeners.len() < MAX_OWN_ADDRESSES {
            self.listeners.insert(address.to_owned());
            self.update_own_addresses();
        }
    }

    /// Records that this node no longer accepts connections at `address`.
    pub(crate) fn remove_listener(&mut self, address: &str) {
        if self.listeners.remove(address) {
            self.update_own_addresses();
        }
    }

    fn update_own_addresses(&mut self) {
        self.own_ips = self.listeners.iter().filter_map(|address| ip_of(address)).collect();
    }

    /// Whether bandwidth caps do not apply to the peer at `address`, because it is on the local network.
    pub(crate) fn exempts(&self, address: &str) -> bool {
        // Mobile carriers use private addresses, too.
        self.limits.lan_exempt && !self.is_metered && is_lan(address, &self.own_ips)
    }

    /// The bandwidth limit for HTTP clients: the upload cap, or half of the cap while neighbours wait for uploads.
    fn http_limit(&self) -> HttpLimit {
        let cap = self.http_cap;
        HttpLimit {
            bytes_per_second: cap.map(|cap| if self.is_saturated { cap.div_ceil(2) } else { cap }),
            exempt_lans: self.limits.lan_exempt.then(|| self.own_ips.clone()),
        }
    }

    /// Updates the caps in effect from the configured time windows. Returns the previous caps if they changed.
    fn apply_windows(&mut self, now: UtcTime) -> Option<EffectiveLimits> {
        // Compute again if the clock was set back or the cached caps have expired.
        let is_valid = |limit: &EffectiveLimit| limit.until.is_none_or(|until| now < until);
        let is_checked = self.checked_at.is_some_and(|checked_at| checked_at <= now);
        if is_checked && is_valid(&self.current.upload) && is_valid(&self.current.download) {
            return None;
        }
        let first = self.checked_at.is_none();
        self.checked_at = Some(now);
        let before = std::mem::replace(&mut self.current, self.limits.effective_at(now));
        self.http_cap = self.current.upload.bytes_per_second;
        if self.is_metered {
            // The end of a window still counts, because it changes the cap for HTTP clients.
            self.current.upload.bytes_per_second = Some(0);
            "metered network".clone_into(&mut self.current.upload.why);
        }
        (!first && before != self.current).then_some(before)
    }
}

/// Describes a limit, such as `upload 1MiB/s (window 08:00-18:00 mon-fri) until 2026-11-23T17:00:00Z`.
fn describe(subject: &str, limit: &EffectiveLimit) -> String {
    let rate = match limit.bytes_per_second {
        None => "no longer limited".to_owned(),
        Some(0) => "paused".to_owned(),
        rate => format!("limited to {}", rate_text(rate)),
    };
    let until = limit.until.map(|until| format!(" until {until}")).unwrap_or_default();
    format!("{subject} {rate} ({}){until}", limit.why)
}

impl Engine {
    /// Updates the bandwidth caps, and the peers exempt from them, from the configured time windows. Called at every
    /// periodic reconciliation.
    pub(crate) fn apply_limits(&mut self, now: Now) {
        if let Some(before) = self.limits.apply_windows(now.wall) {
            let after = self.limits.current();
            let directions =
                [("uploads are", &before.upload, &after.upload), ("downloads are", &before.download, &after.download)];
            let changed =
                directions.into_iter().filter(|(_, before, after)| before.bytes_per_second != after.bytes_per_second);
            let texts: Vec<String> = changed.map(|(subject, _, after)| describe(subject, after)).collect();
            for text in texts {
                self.emit(EventKind::LimitChanged, None, text);
            }
        }
        let current = self.limits.current();
        self.fetch.set_caps(current.upload.bytes_per_second, current.download.bytes_per_second);
        for peer in self.peers.sessions().keys().cloned().collect::<Vec<_>>() {
            self.classify_peer(&peer);
        }
    }

    /// Pauses uploads to peers while the network is metered.
    pub(crate) fn set_metered(&mut self, is_metered: bool, now: Now) {
        self.limits.is_metered = is_metered;
        self.limits.expire();
        self.apply_limits(now);
    }

    /// Charges `bytes`, which the HTTP server has sent, to the upload limit.
    pub(crate) fn sent_over_http(&mut self, bytes: u64, now: Now) {
        self.fetch.count_upload(bytes, now.mono_ms);
        self.limits.is_saturated = self.fetch.take_throttled();
    }

    /// The bandwidth limit that this node's HTTP server must keep to.
    pub fn http_limit(&self) -> HttpLimit {
        self.limits.http_limit()
    }

    /// Records in the piece scheduler whether a peer is a guest, is exempt from bandwidth caps, and is at this node's
    /// site. Called before the first block is requested.
    pub(crate) fn classify_peer(&mut self, peer: &PeerId) {
        if let Some(session) = self.peers.sessions().get(peer) {
            if session.member.role == MemberRole::Guest {
                self.fetch.add_guest(peer);
            }
            self.fetch.set_exempt(peer, self.limits.exempts(&session.address));
            self.fetch.set_near(peer, self.peers.is_near(peer, self.config.settings.site.as_deref()));
        }
    }

    /// A message that explains why the operator's bandwidth limits pause downloads; `None` if they do not.
    pub(crate) fn pause_reason(&self) -> Option<String> {
        let limit = &self.limits.current().download;
        let any_exempt = || self.peers.sessions().values().any(|session| self.limits.exempts(&session.address));
        (limit.bytes_per_second == Some(0) && !any_exempt()).then(|| describe("downloads are", limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{RateCaps, TimeWindow, Weekdays};

    fn time(text: &str) -> UtcTime {
        text.parse().expect("a time")
    }

    fn at_noon() -> BandwidthLimits {
        let [from, to] = ["12:00", "13:00"].map(|text| text.parse().expect("a time"));
        let caps = RateCaps { upload_bytes_per_second: Some(0), download_bytes_per_second: None };
        BandwidthLimits {
            windows: vec![TimeWindow::new(Weekdays::DAILY, from, to, caps).expect("valid")],
            ..BandwidthLimits::default()
        }
    }

    #[test]
    fn a_change_is_seen_once_and_a_start_is_no_change() {
        let mut applied = ActiveLimits::new(at_noon());
        let seen = [
            "2026-11-22T12:30:00Z",
            "2026-11-22T12:59:59Z",
            "2026-11-22T13:00:00Z",
            "2026-11-22T13:00:01Z",
            // The clock was set back.
            "2026-11-22T12:00:00Z",
        ]
        .map(|now| applied.apply_windows(time(now)).is_some());
        assert_eq!(seen, [false, false, true, false, true]);
        assert_eq!(applied.current().upload.bytes_per_second, Some(0));
    }

    #[test]
    fn new_limits_apply_at_once() {
        let mut applied = ActiveLimits::new(BandwidthLimits::default());
        let now = time("2026-11-22T12:30:00Z");
        assert_eq!(applied.apply_windows(now), None);
        applied.replace(at_noon());
        assert!(applied.apply_windows(now).is_some());
        assert_eq!(applied.current().upload.bytes_per_second, Some(0));
    }

    #[test]
    fn a_metered_network_exempts_no_peer_and_leaves_downloads_and_http_clients_alone() {
        let mut applied = ActiveLimits::new(BandwidthLimits { lan_exempt: true, ..BandwidthLimits::default() });
        applied.is_metered = true;
        applied.apply_windows(time("2026-11-22T12:30:00Z"));
        assert_eq!(applied.current().upload.bytes_per_second, Some(0));
        assert!(!applied.exempts("/ip4/10.0.0.7/tcp/1"));
        assert_eq!((applied.current().download.bytes_per_second, applied.http_limit().bytes_per_second), (None, None));
    }

    #[test]
    fn local_peers_are_exempt_only_by_choice() {
        let mut applied = ActiveLimits::new(BandwidthLimits::default());
        assert!(!applied.exempts("/ip4/192.168.0.7/tcp/1"));
        applied.limits.lan_exempt = true;
        assert!(applied.exempts("/ip4/192.168.0.7/tcp/1"));
        assert!(!applied.exempts("/ip4/198.51.100.7/tcp/1"));
        applied.add_listener("/ip4/198.51.100.1/tcp/4880");
        assert!(applied.exempts("/ip4/198.51.100.7/tcp/1"));
    }

    #[test]
    fn a_network_that_was_left_is_not_local_any_more() {
        let mut applied = ActiveLimits::new(BandwidthLimits { lan_exempt: true, ..BandwidthLimits::default() });
        for port in 0..200 {
            applied.add_listener(&format!("/ip6/fe80::{port}/tcp/4880"));
        }
        let cafe = ["/ip4/198.51.100.1/tcp/4880", "/ip4/198.51.100.1/udp/4880/quic-v1"];
        for address in cafe {
            applied.add_listener(address);
        }
        applied.remove_listener(cafe[0]);
        assert!(applied.exempts("/ip4/198.51.100.7/tcp/1"), "it still listens there");
        applied.remove_listener(cafe[1]);
        assert!(!applied.exempts("/ip4/198.51.100.7/tcp/1"));
    }

    #[test]
    fn a_limit_is_described_in_one_sentence() {
        let limit = at_noon().effective_at(time("2026-11-22T12:30:00Z")).upload;
        assert_eq!(
            describe("uploads are", &limit),
            "uploads are paused (window 12:00-13:00 daily) until 2026-11-22T13:00:00Z"
        );
    }
}
