//! The machines of a repository, as this node knows them: a seed knows all of them, and a peer knows only itself.
//!
//! A seed stores and counts the machines' reports, and alerts its operator to missing machines and failing releases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::legacy::is_legacy_machine;
use updraft_protocol::members::{MemberRole, TicketRole};
use updraft_protocol::names::Product;
use updraft_protocol::node_status::{Label, NodeStatus};
use updraft_protocol::outcome::{InstallOutcome, InstallReport, truncate_message};
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;
use updraft_protocol::time::UtcTime;
use updraft_protocol::units::duration_text;

use super::node_status::CHECK_IN_INTERVAL_S;
use crate::engine::Engine;
use crate::fleet::counters::FleetCounters;
use crate::fleet::impact::MAX_NAMED_MACHINES;
use crate::fleet::listener_uptime::ListenerUptime;
use crate::fleet::machine_status::MachinePresence;
use crate::fleet::registry::{NameTransfer, NodeRegistry, ReportedAttempt};
use crate::fleet::tally::TicketKey;
use crate::io::addresses::ip_of;
use crate::io::token_bucket::{TokenBucket, TokenRate};
use crate::io::{CommandRefusal, Effect, EventKind, NodeEvent, NodeRecord, Now, StoreEffect};

/// Rate limit on one machine's status reports and turn requests.
const REPORT_RATE: TokenRate = TokenRate { per_second: 1, burst: 96 };
/// Interval between two periodic checks of the fleet's machines.
const SCAN_INTERVAL_MS: u64 = 2_000;
/// Maximum number of node records that are written to disk in one batch.
const WRITE_BATCH_NODES: usize = 512;
/// Least interval between two alarms for one unhealthy release. A fault of a database makes all machines unhealthy.
const UNHEALTHY_ALARM_INTERVAL_MS: u64 = 3_600_000;
/// Maximum number of tickets that raise an alarm for one release. More than one, so that a false report cannot use it up.
const MAX_ALARMING_TICKETS: usize = 4;
/// Time that machines have to reconnect after the seed was suspended.
const RECONNECT_GRACE_S: i64 = 3_600;

#[derive(Debug, Default)]
pub(crate) struct FleetTracker {
    pub(crate) registry: NodeRegistry,
    counters: FleetCounters,
    pub(crate) uptime: ListenerUptime,
    /// The rate limiter for each connected machine's status reports and turn requests.
    pub(crate) rates: BTreeMap<PeerId, TokenBucket>,
    scan_at_ms: u64,
    /// Releases that have failed on some machine since this node started, with the tickets that have raised their alarm.
    failed: BTreeMap<(Product, Version), BTreeSet<TicketKey>>,
    /// Time of the last alarm for each release that has been unhealthy on some machine, by ticket.
    unhealthy: BTreeMap<(Product, Version), BTreeMap<TicketKey, u64>>,
    /// Number of machines that have begun to install each artifact since the start.
    begun: BTreeMap<Digest, u64>,
}

/// Joins the first `MAX_NAMED_MACHINES` names with commas, and appends "..." if there are more.
pub(crate) fn truncated_list(names: impl ExactSizeIterator<Item = String>) -> String {
    let more = if names.len() > MAX_NAMED_MACHINES { ", ..." } else { "" };
    format!("{}{more}", names.take(MAX_NAMED_MACHINES).collect::<Vec<_>>().join(", "))
}

impl Engine {
    /// The seed's records of the nodes of its fleet. Empty on other nodes.
    pub fn fleet(&self) -> &BTreeMap<PeerId, NodeRecord> {
        self.fleet.registry.nodes()
    }

    /// The fleet counters, as of the last [`Engine::count_machines`].
    pub fn fleet_counters(&self) -> &FleetCounters {
        &self.fleet.counters
    }

    /// For each artifact, the number of machines that have begun to install it since this node started. Each such
    /// machine had to download the artifact.
    pub fn installs_begun(&self) -> &BTreeMap<Digest, u64> {
        &self.fleet.begun
    }

    /// Classifies a machine as connected to this node, away, or gone (not seen for `gone_after_s`).
    pub fn presence(&self, peer: &PeerId, node: &NodeRecord, now: UtcTime) -> MachinePresence {
        if self.is_connected(peer) {
            MachinePresence::Connected
        } else if node.is_replaced || now.seconds_since(node.last_seen) >= self.config.settings.gone_after_s {
            MachinePresence::Gone
        } else {
            MachinePresence::Away
        }
    }

    /// The display name of a machine: its name at this seed, or else the short form of its id.
    pub(crate) fn machine_name(&self, peer: &PeerId) -> String {
        let name = self.fleet().get(peer).and_then(|node| node.status.name.as_ref());
        name.map_or_else(|| peer.short(), ToString::to_string)
    }

    /// Removes a node from the fleet. It is added again when it connects again.
    pub(crate) fn forget_node(&mut self, peer: &PeerId) -> Result<(), CommandRefusal> {
        if self.fleet.registry.forget(peer) {
            self.release_turn(peer);
            return Ok(());
        }
        Err(CommandRefusal::NothingToDo(format!("no node {peer} is known here")))
    }

    // ---- reports from machines --------------------------------------------------------------

    /// Registers a connected machine and accepts its reports from now on. Guests are ignored.
    pub(crate) fn machine_connected(&mut self, peer: &PeerId, now: Now) {
        if !self.config.is_seed || self.is_guest(peer) {
            return;
        }
        let Some(session) = self.peers.sessions().get(peer) else { return };
        self.fleet.rates.insert(peer.clone(), TokenBucket::full(REPORT_RATE, now.mono_ms));
        let registry = &mut self.fleet.registry;
        // A transient connection, such as that of a build machine, does not add a node to the fleet. Only its ticket is
        // recorded.
        if session.hello.as_ref().is_some_and(|hello| !hello.visitor) {
            registry.mark_seen(peer, now.wall);
            registry.edit(peer, |node| (node.is_lost, node.address) = (false, ip_of(&session.address)));
        }
        if let Some(grant) = session.member.grant.as_ref().filter(|grant| grant.role == MemberRole::Member) {
            registry.note_ticket(peer, &grant.claims);
        }
        registry.mark_uncounted(peer);
    }

    pub(crate) fn machine_disconnected(&mut self, peer: &PeerId) {
        if self.fleet.rates.remove(peer).is_some() {
            self.fleet.registry.mark_uncounted(peer);
            if !self.peers.is_pruned(peer) {
                self.fleet.registry.edit(peer, |node| node.is_lost = true);
            }
            self.invalidate_groups(peer);
        }
        if self.ticket_role(peer).is_operator() {
            self.fleet.registry.forget(peer);
        }
    }

    /// Handles a neighbour's status report. A report beyond the rate limit is dropped, and so is whatever the
    /// neighbour's ticket gives it no say about.
    pub(crate) fn on_status(&mut self, peer: &PeerId, mut status: NodeStatus, now: Now) {
        if self.fleet.rates.get_mut(peer).is_some_and(|rate| rate.take(1, now.mono_ms)) {
            let entitlement = self.entitlement_of(peer);
            let role = self.ticket_role(peer);
            status
                .products
                .retain(|(product, channel), _| !role.is_operator() && entitlement.permits(product, Some(channel)));
            if role != TicketRole::Machine
                && let Some(claims) = self.fleet().get(peer).and_then(|node| node.claims.as_ref())
            {
                let given = self.overrides_of(peer).map(|overrides| &overrides.labels);
                status.labels.retain(|key, value| {
                    given.into_iter().chain([&claims.labels]).any(|given| given.get(key) == Some(value))
                });
            }
            if self.fleet().get(peer).is_some_and(|node| node.needs_upgrade)
                && status.agent.is_some()
                && !is_legacy_machine(&status)
            {
                self.fleet.registry.edit(peer, |node| node.needs_upgrade = false);
                self.claims_changed(vec![peer.clone()], now);
            }
            self.record_status(peer, status, now);
        }
    }

    /// Records the status of the machine `peer`, which may be this node itself.
    pub(crate) fn record_status(&mut self, peer: &PeerId, mut status: NodeStatus, now: Now) {
        let view = self.catalog.view().cloned();
        status.name = self.settle_name(peer, status.name.as_ref(), now);
        self.compare_overrides(peer, &status, now);
        self.emit_unhealthy(peer, &status, now);
        let policy_of = |followed: &_| view.as_ref()?.channels.get(followed).map(AsRef::as_ref);
        for ReportedAttempt { product, attempt, is_new_artifact } in
            self.fleet.registry.apply_status(peer, status, policy_of, now.wall)
        {
            let is_attempted = |release: &Arc<Release>| {
                release.artifact == attempt.artifact
                    && release.id.product == product
                    && release.id.version == attempt.version
            };
            // A report may name a release that does not exist.
            if !self.catalog.view().is_some_and(|view| view.releases.iter().any(is_attempted)) {
                continue;
            }
            if is_new_artifact {
                *self.fleet.begun.entry(attempt.artifact).or_default() += 1;
            }
            if attempt.outcome == InstallOutcome::Failed {
                self.emit_first_failure(peer, product, attempt);
            }
        }
        self.invalidate_groups(peer);
    }

    /// The role of a machine's ticket, as this seed has recorded it.
    pub(crate) fn ticket_role(&self, peer: &PeerId) -> TicketRole {
        self.fleet().get(peer).map(NodeRecord::role).unwrap_or_default()
    }

    /// Returns the name of a machine that has `proposed` one. The history records every change.
    fn settle_name(&mut self, peer: &PeerId, proposed: Option<&Label>, now: Now) -> Option<Label> {
        let claimed = self.fleet().get(peer)?.claimed_name.clone();
        if *peer == self.config.me
            && let Some(own) = proposed
        {
            _ = self.fleet.registry.rename(peer, own);
        }
        let peers = &self.peers;
        let transfer = self.fleet.registry.settle_name(peer, proposed, |other| peers.is_ready(other));
        let node = self.fleet().get(peer)?;
        let name = self.machine_name(peer);
        let id = peer.short();
        let settled = node.status.name.clone();
        let claim = if claimed.is_none() { node.claimed_name.clone() } else { None };
        if let Some(claim) = claim {
            let text = format!("{name} ({id}) now calls itself {claim}; `updraft fleet rename` would accept that");
            self.emit(EventKind::MemberRenamed, Some(peer), text);
        }
        let text = match transfer {
            Some(NameTransfer::Replaces(old)) => {
                if let Some(overrides) = self.overrides_of(&old).cloned() {
                    self.set_overrides(vec![(peer.clone(), overrides)], now);
                }
                self.invalidate_groups(&old);
                format!(
                    "{name} ({id}) takes the name of {}, which has not connected since, as after re-imaging",
                    old.short()
                )
            }
            Some(NameTransfer::Reclaims(other)) => {
                format!("{name} ({id}) is back, and takes its name from {}", other.short())
            }
            None => return settled,
        };
        self.emit(EventKind::MemberRenamed, Some(peer), text);
        settled
    }

    /// Raises an alarm for a release that `status` newly reports as unhealthy, at most one in `UNHEALTHY_ALARM_INTERVAL_MS`.
    fn emit_unhealthy(&mut self, peer: &PeerId, status: &NodeStatus, now: Now) {
        // This node has its own alarm.
        if *peer != self.config.me {
            for (followed, record) in &status.products {
                let Some((fault, version)) = record.unhealthy.as_ref().zip(record.runs.clone()) else { continue };
                let product = followed.0.clone();
                let known = self.fleet().get(peer).and_then(|node| node.product(followed));
                let releases = self.catalog.view().map_or(&[][..], |view| view.releases_of(&product));
                if known.is_some_and(|known| known.unhealthy.is_some())
                    || releases.iter().all(|release| release.id.version != version)
                {
                    continue;
                }
                let ticket = self.fleet().get(peer).map(TicketKey::of).unwrap_or_default();
                let alarms = self.fleet.unhealthy.entry((product.clone(), version.clone())).or_default();
                alarms.retain(|_, at_ms| now.mono_ms < *at_ms + UNHEALTHY_ALARM_INTERVAL_MS);
                if alarms.len() >= MAX_ALARMING_TICKETS || alarms.contains_key(&ticket) {
                    continue;
                }
                alarms.insert(ticket, now.mono_ms);
                let name = self.machine_name(peer);
                let reason = truncate_message(&fault.reason);
                let text =
                    format!("{product} on {name}: {reason}; `updraft fleet --state unhealthy` lists all such machines");
                let product = Some(product);
                let version = Some(version);
                let peer = Some(peer.clone());
                self.push(Effect::Event(NodeEvent { kind: EventKind::Unhealthy, product, version, peer, text }));
            }
        }
    }

    /// Raises one alarm for each failing release and ticket, however many machines report it.
    fn emit_first_failure(&mut self, peer: &PeerId, product: Product, report: InstallReport) {
        let InstallReport { version, text, .. } = report;
        let ticket = self.fleet().get(peer).map(TicketKey::of).unwrap_or_default();
        let tickets = self.fleet.failed.entry((product.clone(), version.clone())).or_default();
        if tickets.len() >= MAX_ALARMING_TICKETS || !tickets.insert(ticket) {
            return;
        }
        let detail = if text.is_empty() { String::new() } else { format!("; reason: {text}") };
        let text = format!(
            "{product} {version} failed on {}, the first machine of its ticket to report this; `updraft fleet --state failed` lists all{detail}",
            self.machine_name(peer)
        );
        let product = Some(product);
        let version = Some(version);
        let peer = Some(peer.clone());
        self.push(Effect::Event(NodeEvent { kind: EventKind::ReleaseFailed, product, version, peer, text }));
    }

    // ---- periodic work ----------------------------------------------------------------------

    pub(crate) fn scan_fleet(&mut self, now: Now) {
        if now.mono_ms < self.fleet.scan_at_ms {
            return;
        }
        self.fleet.scan_at_ms = now.mono_ms + SCAN_INTERVAL_MS;
        self.send_status(now);
        if self.config.is_seed {
            let mut connected = self.peers.ready();
            self.fleet.uptime.update(!connected.is_empty(), now);
            connected.push(self.config.me.clone());
            self.fleet.registry.update(&connected, now.wall);
        }
        self.count_machines(now);
        self.emit_blocker_alarms();
        if self.config.is_seed {
            self.check_missing(now);
            let changes = self.fleet.registry.take_changes(WRITE_BATCH_NODES);
            self.save_nodes(changes);
            self.drive_rollouts(now);
        }
    }

    /// Updates the fleet counters with all reports received so far.
    pub fn count_machines(&mut self, now: Now) {
        let view = self.catalog.view().cloned();
        let is_new = view.is_some_and(|view| self.fleet.counters.set_view(&view));
        let own = (!self.config.is_seed).then(|| self.own_record(now));
        let mut uncounted = self.fleet.registry.take_uncounted();
        if own.is_some() {
            uncounted.insert(self.config.me.clone());
        } else if is_new {
            uncounted.extend(self.fleet().keys().cloned());
        }
        let listening_since = self.fleet.uptime.since();
        for peer in uncounted {
            let node = own.as_ref().or_else(|| self.fleet.registry.nodes().get(&peer));
            let node = node.map(|node| (node, self.presence(&peer, node, now.wall)));
            self.blockers.update(&peer, node.map(|(node, _)| node), now);
            self.fleet.counters.count(&peer, node, listening_since, now.wall);
        }
    }

    /// Raises an alarm for machines that no longer connect. After a start or a suspend, the seed first waits until each
    /// machine has had time to connect.
    fn check_missing(&mut self, now: Now) {
        let gone_after_s = self.config.settings.gone_after_s;
        let awake_ms = now.mono_ms.saturating_sub(self.jumped_ms);
        let is_before = |passed_ms: u64, max_s: i64| passed_ms < gone_after_s.min(max_s).unsigned_abs() * 1_000;
        if is_before(now.mono_ms, CHECK_IN_INTERVAL_S.1) || is_before(awake_ms, RECONNECT_GRACE_S) {
            return;
        }
        let missing = self.fleet.registry.take_missing(gone_after_s, now.wall);
        if missing.is_empty() {
            return;
        }
        let text = format!(
            "{} did not connect for {}: {}; `updraft fleet --state gone` lists them",
            if missing.len() == 1 { "1 machine".to_owned() } else { format!("{} machines", missing.len()) },
            duration_text(gone_after_s.unsigned_abs()),
            truncated_list(missing.iter().map(|peer| self.machine_name(peer)))
        );
        self.emit(EventKind::MachinesGone, None, text);
    }

    /// Saves all unsaved fleet state, at shutdown.
    pub(crate) fn save_fleet(&mut self) {
        let changes = self.fleet.registry.take_all();
        self.save_nodes(changes);
    }

    fn save_nodes(&mut self, (kept, forgotten): (Vec<(PeerId, NodeRecord)>, Vec<PeerId>)) {
        if !kept.is_empty() || !forgotten.is_empty() {
            self.push(StoreEffect::SaveNodes { kept, forgotten });
        }
    }
}
