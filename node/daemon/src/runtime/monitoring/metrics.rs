//! The node's metrics. This is the only place that names them; `docs/metrics.md` lists them for operators.
//!
//! The values are read from the engine once a second, so that a scrape never waits for the engine.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::{Metric, Registry, Unit};
use updraft_api::fleet::{CountRow, FleetChannel, FleetView, MachineState};
use updraft_config::NodeRole;
use updraft_engine::transfer::fetch::ByteCounts;
use updraft_gateway::ServedRepository as _;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::rollout::{ChannelPolicy, Offer};

use crate::doctor;
use crate::runtime::Runtime;
use crate::runtime::publishing::halts::is_stopped;
use crate::runtime::transfer::traffic;

/// Maximum number of releases that get their own metrics. Bounds the number of time series that a node exports.
const MAX_RELEASES: usize = 64;

type MetricLabels = Vec<(&'static str, String)>;

/// A metric family: one value for each set of metric labels.
#[derive(Debug)]
struct LabelledSeries<M>(Vec<(MetricLabels, M)>);

impl<M: EncodeMetric + TypedMetric> EncodeMetric for LabelledSeries<M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(labels, metric)| metric.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }
}

/// Builds a series with the single metric label `label`, from pairs of label value and number.
fn by_label(label: &'static str, values: &[(impl ToString, u64)]) -> Vec<(MetricLabels, u64)> {
    values.iter().map(|(value, number)| (vec![(label, value.to_string())], *number)).collect()
}

/// A builder for the metrics registry. Every name gets the prefix `updraft_`, and counter names also get the suffix
/// `_total`.
struct MetricsBuilder(Registry);

impl MetricsBuilder {
    fn add(&mut self, name: &str, help: &str, metric: impl Metric) {
        for unit in [Unit::Bytes, Unit::Seconds] {
            // The registry adds the unit to the name again.
            if let Some(stem) = name.strip_suffix(unit.as_str()).and_then(|stem| stem.strip_suffix('_')) {
                return self.0.register_with_unit(stem, help, unit, metric);
            }
        }
        self.0.register(name, help, metric);
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        self.add(name, help, ConstGauge::new(value.try_into().unwrap_or(i64::MAX)));
    }

    fn gauges(&mut self, name: &str, help: &str, series: Vec<(MetricLabels, u64)>) {
        let series = series.into_iter().map(|(labels, value)| (labels, ConstGauge::new(value)));
        self.add(name, help, LabelledSeries(series.collect()));
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.add(name, help, ConstCounter::new(value));
    }

    fn counters(&mut self, name: &str, help: &str, series: Vec<(MetricLabels, u64)>) {
        let series = series.into_iter().map(|(labels, value)| (labels, ConstCounter::new(value)));
        self.add(name, help, LabelledSeries(series.collect()));
    }
}

impl Runtime {
    pub(crate) fn refresh_metrics(&mut self) {
        if self.config.http.is_none() && self.config.metrics.is_none() {
            return;
        }
        let fleet = (self.config.role == NodeRole::Seed).then(|| self.fleet());
        let mut metrics = MetricsBuilder(Registry::with_prefix("updraft"));
        self.node_metrics(&mut metrics);
        self.transfer_metrics(&mut metrics);
        self.release_metrics(&mut metrics);
        self.metadata_metrics(&mut metrics);
        if let Some(fleet) = fleet {
            self.fleet_metrics(&mut metrics, &fleet);
        }
        self.http_backend.set(|snapshot| snapshot.metrics = Arc::new(metrics.0));
    }

    fn node_metrics(&self, metrics: &mut MetricsBuilder) {
        let engine = &self.engine;
        let events = &self.events;
        metrics.gauges("build", "The node's version; always 1", by_label("version", &[(env!("CARGO_PKG_VERSION"), 1)]));
        metrics.gauge("uptime_seconds", "Time since the node started", self.now().mono_ms / 1_000);
        metrics.gauge("connected_peers", "Peers with a session", engine.connected_peers());
        metrics.gauge("banned_peers", "Peers that are banned because they sent false data", engine.bans().count());
        let introductions = engine.hole_punches();
        let connected = introductions.connected;
        let failed = introductions.failed;
        let unanswered = introductions.unanswered;
        let introductions =
            by_label("outcome", &[("connected", connected), ("failed", failed), ("unanswered", unanswered)]);
        metrics.counters("introductions", "Introductions to peers that cannot be dialled", introductions);
        let limited = engine.rate_limited();
        let limited = by_label("what", &[("heads", limited.heads), ("requests", limited.requests)]);
        metrics.counters("rate_limited", "Messages from peers that exceeded their rate", limited);
        let states = by_label("state", &engine.subscriptions_by_state());
        metrics.gauges("subscriptions", "Subscriptions, by state", states);
        let installs = by_label(
            "outcome",
            &[("committed", events.installs_committed), ("rolled_back", events.installs_rolled_back)],
        );
        metrics.counters("installs", "Installs that ended, by outcome", installs);
    }

    fn transfer_metrics(&self, metrics: &mut MetricsBuilder) {
        let http = self.http_backend.throttle();
        let totals = traffic::totals(&self.engine, &self.counters, http);
        let seeds = totals.bytes_from_seed;
        let peers = totals.bytes_from_peers;
        let web_seeds = totals.bytes_from_web_seeds;
        let received = [("seeds", seeds), ("peers", peers), ("web_seeds", web_seeds)];
        metrics.counters("received_bytes", "Verified bytes received, by who sent them", by_label("source", &received));
        metrics.counter("sent_bytes", "Block bytes sent to peers", totals.bytes_out);
        metrics.add("http_sent_bytes", "Bytes of releases sent over HTTP", http.sent_counter());
        let repeat = totals.bytes_out.saturating_sub(totals.bytes_out_first);
        let copies = by_label("copy", &[("first", totals.bytes_out_first), ("repeat", repeat)]);
        metrics.counters("sent_copies_bytes", "Block bytes sent for the first time, and again", copies);
        let duplicate = totals.bytes_duplicate;
        let rejected = totals.bytes_rejected;
        let wasted = [("duplicate", duplicate), ("rejected", rejected), ("unsolicited", totals.bytes_unsolicited)];
        metrics.counters("wasted_bytes", "Block bytes received that were of no use", by_label("reason", &wasted));
        metrics.gauge("reused_bytes", "Bytes of new releases that were on disk already", totals.bytes_reused);
        let stored: u64 = self.storage.store.list().iter().map(|artifact| artifact.bytes_done()).sum();
        metrics.gauge("stored_bytes", "Bytes of artifacts in the store", stored);
        for (name, help, received, sent) in [
            ("control_bytes", "Bytes of control messages", totals.bytes_control_in, totals.bytes_control_out),
            (
                "overhead_bytes",
                "Bytes other than blocks: control, metadata, framing",
                totals.bytes_overhead_in,
                totals.bytes_overhead_out,
            ),
            ("wire_bytes", "All bytes on TCP connections", totals.bytes_wire_in, totals.bytes_wire_out),
        ] {
            metrics.counters(name, help, by_label("direction", &[("in", received), ("out", sent)]));
        }
        let limits = self.engine.current_limits();
        let limits = [("download", &limits.download), ("upload", &limits.upload)];
        let limits: Vec<_> =
            limits.into_iter().filter_map(|(direction, limit)| Some((direction, limit.bytes_per_second?))).collect();
        let help = "The rate limit in effect; absent if there is none";
        metrics.gauges("limit_bytes_per_second", help, by_label("direction", &limits));
    }

    fn release_metrics(&self, metrics: &mut MetricsBuilder) {
        type Parts = [(&'static str, fn(&ByteCounts) -> u64)];
        let releases = self.current_releases();
        let labels = |(product, version): &(String, String)| -> MetricLabels {
            vec![("product", product.clone()), ("version", version.clone())]
        };
        let by_release = |label: &'static str, parts: &Parts| -> Vec<(MetricLabels, u64)> {
            let rows = releases.iter().flat_map(|(release, (_, counts))| {
                parts.iter().map(move |(value, part)| {
                    let mut labels = labels(release);
                    labels.push((label, (*value).to_owned()));
                    (labels, part(counts))
                })
            });
            rows.collect()
        };
        let sizes = releases.iter().map(|(release, (size, _))| (labels(release), *size)).collect();
        metrics.gauges("release_size_bytes", "Bytes of a current release's artifacts", sizes);
        let sources: &Parts = &[
            ("seeds", |counts| counts.from_seed),
            ("peers", |counts| counts.from_peers),
            ("web_seeds", |counts| counts.from_web_seeds),
        ];
        let received = by_release("source", sources);
        metrics.counters("release_received_bytes", "Verified bytes received of a current release", received);
        let wasted =
            by_release("reason", &[("duplicate", |counts| counts.duplicate), ("rejected", |counts| counts.rejected)]);
        metrics.counters("release_wasted_bytes", "Bytes of a current release that were of no use", wasted);
        let repeat = |counts: &ByteCounts| counts.sent.saturating_sub(counts.sent_first);
        let sent = by_release("copy", &[("first", |counts| counts.sent_first), ("repeat", repeat)]);
        metrics.counters("release_sent_bytes", "Block bytes sent of a current release", sent);
    }

    /// Returns the size and traffic of each release that a channel offers, summed over the artifacts of all
    /// platforms. The traffic includes patches to those artifacts.
    fn current_releases(&self) -> BTreeMap<(String, String), (u64, ByteCounts)> {
        let mut found: BTreeMap<_, (u64, ByteCounts)> = BTreeMap::new();
        let Some(view) = self.engine.catalog() else { return found };
        // One artifact may serve several platforms.
        let mut counted = BTreeSet::new();
        for release in &view.releases {
            let is_current = view.offers(release);
            let patches = view.patches.iter().filter(|patch| patch.to == release.artifact).map(|patch| &patch.sha256);
            if !is_current {
                continue;
            }
            let files = patches.chain([&release.artifact]);
            let traffic = files.filter_map(|file| Some(self.engine.fetch().view(file)?.counts));
            let Some(traffic) = traffic.reduce(ByteCounts::plus) else { continue };
            let key = (release.id.product.to_string(), release.id.version.to_string());
            let has_capacity = found.len() < MAX_RELEASES || found.contains_key(&key);
            if has_capacity && counted.insert((key.clone(), release.artifact)) {
                let (size, counts) = found.entry(key).or_default();
                *size += release.length;
                *counts = counts.plus(traffic);
            }
        }
        found
    }

    /// Adds the metrics that only a seed has.
    fn fleet_metrics(&self, metrics: &mut MetricsBuilder, fleet: &FleetView) {
        let rows = fleet.channels.iter().flat_map(|channel| channel.counts.iter().map(move |row| (channel, row)));
        let series = |(channel, row): (&FleetChannel, &CountRow)| {
            let labels = vec![
                ("product", channel.product.to_string()),
                ("channel", channel.channel.to_string()),
                ("version", row.version.as_ref().map_or_else(|| "unknown".to_owned(), ToString::to_string)),
                ("state", row.state.to_string()),
                ("gate", row.gate.as_ref().map(ToString::to_string).unwrap_or_default()),
            ];
            (labels, row.nodes)
        };
        let here = rows.filter(|(_, row)| row.state != MachineState::Gone).map(series).collect();
        metrics.gauges("fleet_nodes", "Machines by version and state", here);
        let gone = fleet.states.get(&MachineState::Gone).copied().unwrap_or(0);
        metrics.gauge("fleet_gone", "Machines that do not connect any more", gone);
        let Some(view) = self.engine.braked_catalog() else { return };
        let channel = |((product, channel), policy): (&(Product, Channel), &Arc<ChannelPolicy>)| {
            (vec![("product", product.to_string()), ("channel", channel.to_string())], u64::from(is_stopped(policy)))
        };
        metrics.gauges(
            "channel_paused",
            "1 if the channel is paused, or its newest release is halted",
            view.channels.iter().map(channel).collect(),
        );
        let halted = view.channels.iter().flat_map(|((product, channel), policy)| {
            let is_halted = |offer: &&Offer| offer.halt_reason.is_some() && !policy.yanked.contains(&offer.version);
            policy.offers.iter().filter(is_halted).map(move |offer| {
                let version = ("version", offer.version.to_string());
                (vec![("product", product.to_string()), ("channel", channel.to_string()), version], 1)
            })
        });
        metrics.gauges("release_halted", "1 for each halted release that a channel still lists", halted.collect());
        let now = self.now().wall;
        let expiry = doctor::expiries(&view.trusted)
            .map(|(role, expires)| (vec![("role", role.to_string())], ConstGauge::new(expires.seconds_since(now))));
        let help = "Time until the metadata of a role expires; negative afterwards";
        metrics.add("role_expires_in_seconds", help, LabelledSeries(expiry.collect()));
    }

    fn metadata_metrics(&self, metrics: &mut MetricsBuilder) {
        let engine = &self.engine;
        let events = &self.events;
        let now = self.now();
        let catalog = engine.catalog();
        if let Some(timestamp) = catalog.and_then(|view| view.trusted.timestamp()) {
            let expires_s = timestamp.expires.seconds_since(now.wall);
            metrics.gauge("head_version", "Version of the newest verified head", timestamp.version);
            metrics.gauge("head_expires_in_seconds", "Time until the head expires; negative afterwards", expires_s);
        }
        if let Some(age_s) = engine.head_age_s(now) {
            metrics.gauge("head_age_seconds", "Time since the head was signed", age_s);
        }
        metrics.counter("heads", "Heads that were verified", events.heads_accepted);
        let forks = catalog.map_or(0, |view| view.contradictions.len());
        metrics.gauge("equivocations", "Roles whose key signed two contradicting files; installs stop", forks);
        metrics.gauge("clock_trusted", "1 if the clock is trusted", engine.clock(now).is_trusted());
        metrics.gauge(
            "metadata_expired",
            "1 if the metadata is too old to install by",
            engine.expired_role(now).is_some(),
        );
        let help = "Releases whose signed description is remembered";
        metrics.gauge("remembered_releases", help, engine.memory().targets.len());
        let altered = catalog.map_or(0, |view| view.altered.len());
        metrics.gauge("altered_releases", "Releases refused because they changed after they were signed", altered);
        metrics.counter("release_alarms", "Alarms about releases that changed", events.releases_altered);
    }
}
