//! Converts rate limits and byte counters into the types of the local API.

use std::collections::BTreeMap;

use updraft_api::traffic::{ArtifactView, LimitsView, SourceRow, TrafficView};
use updraft_engine::Engine;
use updraft_engine::transfer::fetch::TransferView as Transfer;
use updraft_gateway::UploadThrottle;
use updraft_network::swarm::SwarmCounters;
use updraft_protocol::peer::PeerId;

pub(crate) use self::lifetime::LifetimeTraffic;

mod lifetime;

/// Maximum number of artifacts listed in the status. Bounds the response of a node with very many releases.
const MAX_ARTIFACTS: usize = 32;
/// Maximum number of senders shown for one artifact.
const MAX_SOURCES: usize = 16;

pub(crate) fn limits(engine: &Engine) -> LimitsView {
    let settings = engine.settings();
    let current = engine.current_limits();
    let upload = current.upload.clone();
    let download = current.download.clone();
    let lan_exempt = settings.limits.lan_exempt;
    LimitsView { upload, download, lan_exempt, egress_budget_percent: settings.egress_budget_percent }
}

/// The number of bytes of an artifact that did not have to be downloaded. A chain of patches counts at its last one.
fn reused_bytes(engine: &Engine, transfer: &Transfer) -> u64 {
    if let Some(step) = engine.chain_ending_with(&transfer.artifact) {
        return step.to.length.saturating_sub(step.length());
    }
    let fetched = transfer.counts.useful();
    if transfer.active || fetched > 0 { transfer.bytes_done.saturating_sub(fetched) } else { 0 }
}

/// Returns the traffic of all artifacts since the node started.
pub(crate) fn totals(engine: &Engine, counters: &SwarmCounters, http: &UploadThrottle) -> TrafficView {
    let totals = engine.fetch().totals();
    let control_in = counters.control_in_bytes();
    let control_out = counters.control_out_bytes();
    TrafficView {
        bytes_in: totals.received(),
        bytes_out: totals.sent,
        bytes_out_http: http.sent(),
        bytes_duplicate: totals.duplicate,
        bytes_rejected: totals.rejected,
        bytes_from_seed: totals.from_seed,
        bytes_from_peers: totals.from_peers,
        bytes_from_web_seeds: totals.from_web_seeds,
        bytes_reused: engine.fetch().views().iter().map(|transfer| reused_bytes(engine, transfer)).sum(),
        bytes_unsolicited: counters.unsolicited_in_bytes(),
        bytes_out_first: totals.sent_first,
        bytes_control_in: control_in,
        bytes_control_out: control_out,
        // Wire bytes are not counted for QUIC, so the control bytes are the only known overhead there.
        bytes_overhead_in: counters.overhead_in_bytes().max(control_in),
        bytes_overhead_out: counters.overhead_out_bytes().max(control_out),
        bytes_wire_in: counters.tcp_in_bytes(),
        bytes_wire_out: counters.tcp_out_bytes(),
    }
}

fn sources(engine: &Engine, all: BTreeMap<PeerId, u64>) -> Vec<SourceRow> {
    let mut rows: Vec<(PeerId, u64)> = all.into_iter().collect();
    rows.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    rows.truncate(MAX_SOURCES);
    let name = |peer: &PeerId| engine.web_seed_url(peer).map_or_else(|| peer.to_string(), ToOwned::to_owned);
    rows.into_iter().map(|(peer, bytes)| SourceRow { peer_id: name(&peer), bytes }).collect()
}

fn artifact(engine: &Engine, transfer: &Transfer, http: &UploadThrottle) -> ArtifactView {
    let counts = transfer.counts;
    let digest = &transfer.artifact;
    let patch = engine.catalog().and_then(|view| view.patches.iter().find(|patch| patch.sha256 == *digest));
    let release = engine.release_for(patch.map_or(digest, |patch| &patch.to));
    ArtifactView {
        sha256: transfer.artifact,
        product: release.map(|release| release.id.product.clone()),
        version: release.map(|release| release.id.version.to_string()),
        platform: release.map(|release| release.id.platform.clone()),
        patch_from: patch.and_then(|patch| engine.release_for(&patch.from)).map(|from| from.id.version.to_string()),
        size_bytes: transfer.bytes_total,
        bytes_done: transfer.bytes_done,
        active: transfer.active,
        rate_bytes_per_second: transfer.rate_bytes_per_second,
        bytes_from_seed: counts.from_seed,
        bytes_from_peers: counts.from_peers,
        bytes_from_web_seeds: counts.from_web_seeds,
        bytes_reused: reused_bytes(engine, transfer),
        bytes_duplicate: counts.duplicate,
        bytes_rejected: counts.rejected,
        bytes_sent_http: http.sent_for_target(&transfer.artifact),
        bytes_sent: counts.sent,
        bytes_sent_first: counts.sent_first,
        sources: sources(engine, engine.fetch().sources(&transfer.artifact)),
    }
}

/// Lists every artifact with any traffic: active transfers first, then by bytes transferred, most first.
pub(crate) fn artifacts(engine: &Engine, http: &UploadThrottle) -> Vec<ArtifactView> {
    let bytes = |transfer: &Transfer| {
        transfer.counts.received() + transfer.counts.sent + http.sent_for_target(&transfer.artifact)
    };
    let mut moved: Vec<(bool, u64, Transfer)> =
        engine.fetch().views().into_iter().map(|transfer| (transfer.active, bytes(&transfer), transfer)).collect();
    moved.retain(|(active, bytes, _)| *active || *bytes > 0);
    moved.sort_by_key(|(active, bytes, _)| std::cmp::Reverse((*active, *bytes)));
    moved.truncate(MAX_ARTIFACTS);
    moved.iter().map(|(.., transfer)| artifact(engine, transfer, http)).collect()
}
