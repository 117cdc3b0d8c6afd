//! The engine's state in the types of the local API.

use semver::Version;
use updraft_api::messages::{ProgressPhase, RequestProgress};
use updraft_api::views::{
    EquivocationView, GateVerdict, GateView, HeadView, PeerRow, PeersView, ReachabilityView, ReleaseRow, ReleasesView,
    RepositoryView, Schema, SubscriptionView, TransferProgress,
};
use updraft_engine::Engine;
use updraft_engine::install::Subscription;
use updraft_engine::install::plan::{Gate, OpenedBy, Plan, PlanVerdict};
use updraft_engine::io::{InstallState, Now, ProgramFault};
use updraft_engine::metadata::evidence::alarm;
use updraft_engine::transfer::fetch::TransferView;
use updraft_network::swarm::SwarmCounters;
use updraft_protocol::digest::Digest;
use updraft_protocol::head::EvidenceSummary;
use updraft_protocol::legacy::open_labels;
use updraft_protocol::members::Refusal;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::release::ReleaseNotes;
use updraft_protocol::rollout::{ChannelPolicy, Offer};
use updraft_protocol::ticket::fingerprint;
use updraft_protocol::tuf::Freshness;

use super::trust;

fn gate(gate: &Gate) -> GateView {
    let verdict = match gate.opened_by() {
        _ if gate.open => GateVerdict::Open,
        OpenedBy::Time => GateVerdict::Waiting,
        OpenedBy::Machine | OpenedBy::Seed => GateVerdict::Closed,
    };
    GateView { gate: gate.name.to_string(), verdict, reason: gate.reason.to_string(), opens_at: gate.opens_at }
}

/// The current or past download of an artifact, or of the patches that produce the artifact.
fn transfer(engine: &Engine, artifact: &Digest) -> Option<TransferProgress> {
    let files: Vec<(&Digest, u64)> = match engine.patch_used_for(artifact) {
        Some(step) => step.chain().map(|step| (&step.patch.sha256, step.patch.length)).collect(),
        None => vec![(artifact, engine.fetch().view(artifact)?.bytes_total)],
    };
    let views: Vec<TransferView> = files.iter().filter_map(|(file, _)| engine.fetch().view(file)).collect();
    let sum = |bytes: fn(&TransferView) -> u64| views.iter().map(bytes).sum();
    (!views.is_empty()).then(|| TransferProgress {
        bytes_done: sum(|view| view.bytes_done),
        bytes_total: files.iter().map(|(_, length)| length).sum(),
        bytes_from_seed: sum(|view| view.counts.from_seed),
        bytes_from_peers: sum(|view| view.counts.from_peers),
        bytes_from_web_seeds: sum(|view| view.counts.from_web_seeds),
        bytes_reused: sum(|view| view.bytes_done.saturating_sub(view.counts.useful())),
        rate_bytes_per_second: sum(|view| view.rate_bytes_per_second),
    })
}

/// The download progress of an artifact, as reported to a waiting client.
pub(crate) fn fetch_progress(engine: &Engine, artifact: &Digest) -> RequestProgress {
    let waiting = engine.waiting_for(artifact);
    let Some(shown) = transfer(engine, artifact) else {
        return RequestProgress { text: waiting, ..RequestProgress::local(ProgressPhase::Waiting, 0, None) };
    };
    RequestProgress {
        phase: if waiting.is_some() { ProgressPhase::Waiting } else { ProgressPhase::Fetching },
        text: waiting,
        bytes_done: shown.bytes_done,
        bytes_total: Some(shown.bytes_total),
        bytes_from_seed: shown.bytes_from_seed,
        bytes_from_peers: shown.bytes_from_peers,
        bytes_from_web_seeds: shown.bytes_from_web_seeds,
        bytes_reused: shown.bytes_reused,
        rate_bytes_per_second: shown.rate_bytes_per_second,
    }
}

/// Describes a seed's refusal to admit this node, with advice.
pub fn refusal_text(refusal: Refusal) -> String {
    let advice = match refusal {
        Refusal::Revoked => "; to enrol it again, delete `node.key` in its data directory, and join with a new ticket",
        Refusal::Unknown => "; join with a new ticket: `updraft ticket` at the seed prints one",
        _ => "",
    };
    format!("the seed does not admit this node: {refusal}{advice}")
}

/// The reason why this node gets no metadata, if the seed refuses it or it has none yet.
pub(crate) fn network_problem(engine: &Engine) -> Option<String> {
    let unconnected = || match engine.dial_error() {
        Some(unreached) => format!("no peer is connected: {unreached}"),
        None if engine.connected_peers() == 0 => "no peer is connected yet".to_owned(),
        None => "fetching the repository's metadata".to_owned(),
    };
    engine.refused().map(refusal_text).or_else(|| engine.catalog().is_none().then(unconnected))
}

fn program_fault_text(fault: &ProgramFault, installed: &Version) -> String {
    match fault {
        ProgramFault::Ended => format!(
            "the program that `activate` started for {installed} has ended; it is started again when the node starts. If it needs an output, redirect that in `activate`: the node closes its own"
        ),
        ProgramFault::Outdated { tree, pid } => format!(
            "{installed} is installed, but process {pid} still runs {tree} and may be what answers the health check: restart it"
        ),
    }
}

/// Returns a sentence that explains why a subscription is in its current state, if there is an explanation.
pub(crate) fn reason(engine: &Engine, subscription: &Subscription) -> Option<String> {
    if let Some(fault) = subscription.health_fault()
        && subscription.displayed_state() == InstallState::Unhealthy
    {
        return Some(fault.reason.clone());
    }
    if let Some((fault, installed)) = subscription.program_fault().zip(subscription.installed.as_ref()) {
        return Some(program_fault_text(fault, &installed.version));
    }
    let waits = matches!(subscription.state(), InstallState::Idle | InstallState::Committed);
    if waits && let Some(problem) = network_problem(engine) {
        return Some(problem);
    }
    if let Some(release) = subscription.wanted()
        && subscription.state() == InstallState::Fetching
        && let waiting = engine.waiting_for(&release.artifact)
        && let Some(reason) = waiting.or_else(|| engine.patch_used_for(&release.artifact).map(ToString::to_string))
    {
        return Some(reason);
    }
    let is_blocked = |plan: &&Plan| waits && matches!(plan.verdict, PlanVerdict::Blocked | PlanVerdict::Nothing);
    if let Some(plan) = subscription.plan.as_ref().filter(is_blocked)
        && let Some(gate) = plan.blocked_by()
    {
        return Some(format!("{}{gate}", plan.subject()));
    }
    let installed =
        if subscription.state() == InstallState::Committed { subscription.installed.as_ref() } else { None };
    let how = installed.and_then(|installed| engine.describe_fetch(&installed.artifact));
    let how = how.map(|how| format!("; {how}")).unwrap_or_default();
    Some(format!("{}{how}", subscription.reason)).filter(|reason| !reason.is_empty())
}

pub(crate) fn subscription(engine: &Engine, subscription: &Subscription, explain: bool) -> SubscriptionView {
    let spec = &subscription.spec;
    let plan = subscription.plan.as_ref();
    let offered = plan.and_then(|plan| plan.offered.as_ref());
    let wanted = subscription.wanted().or(offered);
    let transfer = wanted.and_then(|release| self::transfer(engine, &release.artifact));
    let installed = match &spec.directory {
        Some(_) => subscription.running().map(|running| running.version.to_string()),
        None => offered
            .filter(|release| engine.has_artifact(&release.artifact))
            .map(|release| release.id.version.to_string()),
    };
    SubscriptionView {
        product: spec.product.clone(),
        channel: spec.channel.clone(),
        platform: spec.platform(engine.platform()).clone(),
        directory: spec.directory.as_ref().map(Into::into),
        installed,
        offered: offered.map(|release| release.id.version.to_string()),
        state: subscription.displayed_state(),
        reason: reason(engine, subscription),
        progress: transfer,
        gates: if explain { plan.map(|plan| plan.gates.iter().map(gate).collect()) } else { None },
    }
}

pub fn repository(engine: &Engine, now: Now) -> RepositoryView {
    let view = engine.catalog();
    let id = engine.repository();
    let fingerprint =
        view.map(|view| view.trusted.root()).map(|root| fingerprint(&id, root.version, &root.signed_digest()));
    let head = view.and_then(|view| {
        let timestamp = view.trusted.timestamp()?;
        let signed_at = timestamp.signed_at?;
        let fresh =
            matches!(view.trusted.freshness(now.wall), Freshness::Fresh { .. }) && engine.clock(now).is_trusted();
        let age_ms = u64::try_from(now.wall.seconds_since(signed_at)).unwrap_or(0).saturating_mul(1_000);
        Some(HeadView { timestamp_version: timestamp.version, signed_at, expires_at: timestamp.expires, fresh, age_ms })
    });
    let equivocations = view.map(|view| view.contradictions.iter().map(equivocation).collect()).unwrap_or_default();
    let root_version = engine.root_version();
    let admits_guests = engine.admits_guests();
    let fingerprint = fingerprint.unwrap_or_default();
    RepositoryView { id, fingerprint, root_version, admits_guests, head, equivocations }
}

fn equivocation(found: &EvidenceSummary) -> EquivocationView {
    let role = found.role.to_string();
    EquivocationView { role, versions: found.versions.into(), sha256: found.digests.into(), text: alarm(found) }
}

/// Describes whether and how other peers can reach this node.
pub(crate) fn reachability(engine: &Engine) -> ReachabilityView {
    let (state, outer_address) = engine.reachability();
    let introductions = engine.hole_punches();
    let forwarded = engine.port_mapping();
    ReachabilityView {
        state,
        outer_address: outer_address.map(ToOwned::to_owned),
        forwarded_address: forwarded.and_then(Result::ok).map(ToOwned::to_owned),
        forwarding_error: forwarded.and_then(Result::err).map(ToOwned::to_owned),
        introductions_connected: introductions.connected,
        introductions_failed: introductions.failed,
    }
}

pub(crate) fn peers(engine: &Engine, counters: &SwarmCounters, now: Now) -> PeersView {
    let rows = engine.peer_views().into_iter().map(|view| {
        let mut addresses = vec![view.session.address.clone()];
        addresses.extend(view.addresses.into_iter().filter(|address| *address != view.session.address));
        let hello = view.session.hello.as_ref();
        let [control_in, control_out] = counters.control_bytes(&view.peer);
        PeerRow {
            peer_id: view.peer,
            addresses,
            outbound: view.session.outbound,
            introduced: view.session.is_punched,
            standing: view.session.member.role,
            agent: hello.map(|hello| hello.agent.clone()).unwrap_or_default(),
            connected_ms: now.mono_ms.saturating_sub(view.session.since_ms),
            link: view.link,
            bytes_control_in: control_in,
            bytes_control_out: control_out,
            lan_exempt: view.lan_exempt,
            score: -i64::from(view.session.faults),
        }
    });
    PeersView { schema: Schema, peers: rows.collect(), banned: trust::banned(engine) }
}

pub(crate) fn releases(engine: &Engine, product: Option<&Product>, now: Now) -> ReleasesView {
    let Some(view) = engine.catalog() else { return ReleasesView { schema: Schema, releases: Vec::new() } };
    let mut rows: Vec<ReleaseRow> = view
        .releases
        .iter()
        .filter(|release| product.is_none_or(|product| release.id.product == *product))
        .map(|release| {
            let channels = view.channels.iter().filter(|((of, _), _)| *of == release.id.product);
            let offers = channels.filter_map(|((_, channel), policy)| {
                // An older offer that is good is only a fallback.
                let is_newest = policy.newest_version() == Some(&release.id.version);
                let is_under_way =
                    |offer: &&Offer| is_newest || policy.is_active(offer) && !policy.is_good(offer, now.wall);
                Some((channel, &**policy, policy.offer(&release.id.version).filter(is_under_way)?))
            });
            let pointing: Vec<(&Channel, &ChannelPolicy, &Offer)> = offers.collect();
            let percents = pointing.iter().map(|(_, policy, offer)| policy.percent_at(offer, now.wall));
            let labels = pointing.iter().flat_map(|(_, policy, offer)| open_labels(policy, offer, now.wall));
            let transfer = engine.fetch().view(&release.artifact);
            ReleaseRow {
                product: release.id.product.clone(),
                version: release.id.version.to_string(),
                platform: release.id.platform.clone(),
                channels: pointing.iter().map(|(channel, ..)| (*channel).clone()).collect(),
                size_bytes: release.length,
                content_bytes: release.content.length,
                format: release.format.to_string(),
                sha256: release.artifact,
                rollout_percent: percents.max().unwrap_or(0),
                rollout_labels: labels.collect(),
                critical: release.critical,
                bytes_local: transfer.as_ref().map_or(0, |transfer| transfer.bytes_done),
                bytes_sent: transfer.as_ref().map_or(0, |transfer| transfer.counts.sent),
                notes: match &release.notes {
                    ReleaseNotes::Text(text) => Some(text.clone()),
                    ReleaseNotes::File { .. } | ReleaseNotes::None => None,
                },
            }
        })
        .collect();
    // By product, newest first.
    rows.reverse();
    rows.sort_by(|a, b| a.product.cmp(&b.product));
    ReleasesView { schema: Schema, releases: rows }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_node_gets_advice() {
        for refusal in
            [Refusal::Revoked, Refusal::Expired, Refusal::TicketClosed, Refusal::TicketUsed, Refusal::Unknown]
        {
            let text = refusal_text(refusal);
            assert!(["new ticket", "a new one"].iter().any(|advice| text.contains(advice)), "{text}");
        }
    }
}
