//! The engine of one node: takes an input, passes it to the parts that it concerns, and collects their effects.
//!
//! The sibling modules each decide one thing and know nothing of the others. The features that need several of them
//! are here, by subject: [`network`], [`trust`], [`downloads`], [`rollout`], [`members`] and [`pushes`].

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::names::Platform;
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;
use updraft_protocol::ticket::Ticket;

use self::downloads::limits;
use self::downloads::retention::RetentionState;
use self::downloads::web_seeds::WebSeedTable;
use self::members::Members;
use self::network::duplicate_identity::DuplicateSeed;
use self::pushes::PushState;
use self::rollout::assigned::AssignmentState;
use self::rollout::blockers::BlockerTracker;
use self::rollout::brakes::BrakeTable;
use self::rollout::fleet::FleetTracker;
use self::rollout::node_status::StatusReporter;
use self::rollout::progress::RolloutTracker;
use self::rollout::turns::TurnState;
use self::ticks::TickSchedule;
use self::trust::signing::ReportedConditions;
use crate::fleet::devices::DeviceRegistry;
use crate::install::maintenance::OwnWindows;
use crate::install::{Recovered, Subscription, SubscriptionSpec};
use crate::io::{
    DeviceInput, Effect, EventKind, Input, LeaseStatus, LiveSettings, MembershipRecord, NodeEvent, Now, PeerBan,
    SavedState, SwarmEffect,
};
use crate::metadata::catalog::{Catalog, CatalogError};
use crate::metadata::memory::MetadataMemory;
use crate::metadata::requests::MetadataRequests;
use crate::metadata::startup_sync::{HeadVersions, StartupSync};
use crate::peers::PeerManager;
use crate::peers::bans::BanList;
use crate::transfer::fetch::PieceScheduler;
use crate::transfer::patches::PatchPlanner;
use crate::transfer::wanted::WantedArtifacts;

mod downloads;
mod members;
mod network;
mod operator;
mod pushes;
mod reconcile;
mod rollout;
mod ticks;
mod trust;
mod views;

pub use self::downloads::retention::InventoryEntry;
pub use self::downloads::web_seeds::WebSeedView;
pub use self::members::{check_terms, terms_text};
pub use self::pushes::PushReadiness;
pub use self::trust::signing::SigningReadiness;
pub use self::views::{PeerView, UpdateClient};

/// Number of faults of a peer after which its session is closed. A single fault may be an honest mistake.
const MAX_FAULTS: u32 = 8;
/// Interval between two announcements of the current head to neighbours with older metadata, before jitter.
const REMIND_INTERVAL_MS: u64 = 30_000;
/// Interval after which a seed signs its timestamp again. A jitter of 10 % keeps seeds that started together from
/// signing together.
const RESIGN_INTERVAL_S: i64 = 6 * 3_600;
/// Interval between two reconciliations of everything that depends on the time.
const RECONCILE_INTERVAL_MS: u64 = 1_000;

/// The identity, role and settings of the node that an engine runs in.
#[derive(Debug, Clone)]
pub struct EngineConfig {
    pub me: PeerId,
    pub repository: Digest,
    /// The ticket with which the node joined; `None` on the seed.
    pub ticket: Option<Ticket>,
    /// Whether this node is the seed, which owns the repository.
    pub is_seed: bool,
    /// Whether this seed shares an S3 bucket with other seeds. Such seeds have the same identity, and only the leader
    /// signs.
    pub has_bucket: bool,
    pub platform: Platform,
    pub agent: String,
    /// Seed of the random number generator that makes every random choice.
    pub random_seed: u64,
    /// Longest time that a starting seed waits for newer metadata from its known peers. It signs nothing meanwhile. 0
    /// disables the wait, and also a peer's wait for fresh metadata before an install.
    pub adopt_wait_ms: u64,
    /// Base URLs of HTTP servers that have the repository.
    pub web_seeds: Vec<String>,
    /// Whether this node installs the products that are assigned to it at the seed.
    pub installs_assigned: bool,
    /// The address of this node's HTTP server, if it has one. Its clients need whole artifacts.
    pub http: Option<std::net::SocketAddr>,
    /// Settings that can change while the node runs.
    pub settings: LiveSettings,
}

/// The state that a node reads from disk when it starts.
#[expect(missing_debug_implementations, reason = "functions have nothing to show")]
pub struct RestoredState<'a> {
    /// Reads a stored metadata file by its name; `None` if the file is missing.
    pub metadata: &'a dyn Fn(&str) -> Option<Vec<u8>>,
    /// Reads a small stored TUF target, such as a channel policy, by its digest; `None` if the file is missing.
    pub target: &'a dyn Fn(&Digest) -> Option<Vec<u8>>,
    /// Stored artifacts, each with its verified pieces. The bitmap is `None` if the store must first check which pieces
    /// it has.
    pub artifacts: Vec<(Arc<Manifest>, Option<Bitmap>)>,
    /// Subscriptions, each with the state recovered from its install directory.
    pub subscriptions: Vec<(SubscriptionSpec, Recovered)>,
    /// Peers that earlier runs of the node reached, each with its addresses.
    pub peers: Vec<(PeerId, Vec<String>)>,
    /// Facts remembered from earlier metadata: verified releases, security floors and signing times.
    pub memory: MetadataMemory,
    /// Peers that provably sent corrupt data.
    pub bans: Vec<PeerBan>,
    /// The node's own grant, the revocations, and the used tickets.
    pub membership: MembershipRecord,
}

/// The state machine that makes all decisions of one node, without I/O.
#[derive(Debug)]
pub struct Engine {
    config: EngineConfig,
    /// Distinguishes this run of the node from others ([`updraft_protocol::transfer::Hello::instance`]).
    instance: u64,
    catalog: Catalog,
    requests: MetadataRequests,
    peers: PeerManager,
    fetch: PieceScheduler,
    wanted: WantedArtifacts,
    patches: PatchPlanner,
    pushes: PushState,
    subscriptions: Vec<Subscription>,
    assigned: AssignmentState,
    /// Artifacts that an operator requested, whether or not they get installed.
    requested: BTreeMap<Digest, Arc<Release>>,
    rng: SmallRng,
    /// Time of the last tick.
    last_tick: Now,
    ticks: TickSchedule,
    /// Monotonic time of the last clock jump, whatever its cause. `woke_ms` records only jumps caused by a suspend.
    jumped_ms: u64,
    woke_ms: u64,
    /// Whether the wait for fresh metadata since `woke_ms` has ended.
    is_synced: bool,
    remind_at_ms: u64,
    reconcile_at_ms: u64,
    resign_requested_ms: Option<u64>,
    resign_after_s: i64,
    startup_sync: StartupSync,
    lease: LeaseStatus,
    /// Bytes received so far of the wanted artifacts; `None` if no artifact is wanted. `progress_ms` is the time at
    /// which this count last changed. `seek_at_ms` is the time at which a stalled download makes the node connect to a
    /// seed.
    awaited_bytes: Option<u64>,
    progress_ms: u64,
    seek_at_ms: u64,
    reported: ReportedConditions,
    bans: BanList,
    members: Members,
    retention: RetentionState,
    /// Artifacts that were hashed after a read error, each with the monotonic time from which it may be hashed again.
    checks: BTreeMap<Digest, u64>,
    limited: RateLimitCounts,
    limits: limits::ActiveLimits,
    windows: OwnWindows,
    fleet: FleetTracker,
    rollouts: RolloutTracker,
    devices: DeviceRegistry,
    status: StatusReporter,
    blockers: BlockerTracker,
    brakes: BrakeTable,
    duplicate_seed: Option<DuplicateSeed>,
    turns: TurnState,
    web_seeds: WebSeedTable,
    /// Addresses and reason of the last failed dial.
    dial_error: Option<String>,
    /// Time of the next poll of a web seed for new metadata; `None` before the first reconciliation.
    poll_at_ms: Option<u64>,
    effects: Vec<Effect>,
}

/// Counts of neighbours' messages that exceeded a rate limit since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RateLimitCounts {
    /// Number of neighbours' heads that were dropped unverified, because of the rate limit.
    pub heads: u64,
    /// Number of neighbours' metadata requests that were refused, because of the rate limit.
    pub requests: u64,
}

/// Returns a random number of seconds, about six hours, after which the seed signs its timestamp again.
fn resign_after_s(rng: &mut SmallRng) -> i64 {
    rng.random_range(RESIGN_INTERVAL_S - RESIGN_INTERVAL_S / 10..=RESIGN_INTERVAL_S + RESIGN_INTERVAL_S / 10)
}

fn known_peers(config: &EngineConfig, stored: &[(PeerId, Vec<String>)], rng: SmallRng) -> PeerManager {
    let mut peers = PeerManager::new(config.me.clone(), rng);
    peers.set_limits(config.settings.max_peers, config.is_seed);
    if let Some(ticket) = &config.ticket {
        peers.add_ticket_addresses(&ticket.addresses);
    }
    for (peer, addresses) in stored {
        peers.add_saved_peer(peer, addresses);
    }
    peers
}

/// Starts the sync in which a seed queries its known peers for newer metadata before it signs.
fn startup_sync(
    config: &EngineConfig,
    catalog: &Catalog,
    peers: &[(PeerId, Vec<String>)],
    bans: &[PeerBan],
    now: Now,
) -> StartupSync {
    let timestamp = catalog.view().map_or(0, |view| view.timestamp_version());
    let versions = HeadVersions { root: catalog.root_version(), timestamp };
    let banned = |peer: &PeerId| bans.iter().any(|ban| ban.peer == *peer && now.wall < ban.ends_at);
    let known = peers.iter().map(|(peer, _)| peer).filter(|peer| config.is_seed && !banned(peer));
    StartupSync::start(known, versions, config.adopt_wait_ms, now.mono_ms)
}

impl Engine {
    /// Creates an engine from the state on disk, and returns it with its first effects.
    ///
    /// # Errors
    ///
    /// [`CatalogError`] if the stored metadata cannot be restored.
    pub fn restore(
        config: EngineConfig,
        restored: RestoredState<'_>,
        now: Now,
    ) -> Result<(Self, Vec<Effect>), CatalogError> {
        let mut rng = SmallRng::seed_from_u64(config.random_seed);
        let ticket = config.ticket.as_ref();
        let RestoredState { metadata, target, memory, .. } = restored;
        let (catalog, change) = Catalog::restore(config.repository, ticket, metadata, target, memory, now.wall)?;
        let peers = known_peers(&config, &restored.peers, SmallRng::seed_from_u64(rng.random()));
        let startup_sync = startup_sync(&config, &catalog, &restored.peers, &restored.bans, now);
        let mut engine = Self {
            // Hashed, because other peers see it and must not learn the random seed.
            instance: Digest::of(&config.random_seed.to_be_bytes()).prefix_u64(),
            startup_sync,
            lease: LeaseStatus::Held,
            awaited_bytes: None,
            progress_ms: now.mono_ms,
            seek_at_ms: now.mono_ms,
            reported: ReportedConditions::default(),
            bans: BanList::restore(restored.bans),
            members: Members::default(),
            retention: RetentionState::default(),
            checks: BTreeMap::new(),
            limited: RateLimitCounts::default(),
            limits: limits::ActiveLimits::new(config.settings.limits.clone()),
            windows: config.settings.maintenance.of_node(config.me.as_bytes()),
            fleet: FleetTracker::default(),
            rollouts: RolloutTracker::default(),
            devices: DeviceRegistry::default(),
            status: StatusReporter::default(),
            blockers: BlockerTracker::default(),
            brakes: BrakeTable::default(),
            duplicate_seed: None,
            turns: TurnState::default(),
            web_seeds: WebSeedTable::default(),
            poll_at_ms: None,
            fetch: PieceScheduler::new(config.me.clone(), config.is_seed, SmallRng::seed_from_u64(rng.random())),
            catalog,
            peers,
            requests: MetadataRequests::default(),
            wanted: WantedArtifacts::default(),
            patches: PatchPlanner::default(),
            pushes: PushState::default(),
            subscriptions: Vec::new(),
            assigned: AssignmentState::default(),
            requested: BTreeMap::new(),
            last_tick: now,
            ticks: TickSchedule::new(now),
            jumped_ms: now.mono_ms,
            woke_ms: now.mono_ms,
            is_synced: false,
            remind_at_ms: now.mono_ms,
            reconcile_at_ms: now.mono_ms,
            // A seed without known peers waits a minute, to learn from those that dial it.
            resign_requested_ms: Some(now.mono_ms),
            resign_after_s: resign_after_s(&mut rng),
            dial_error: None,
            effects: Vec::new(),
            rng,
            config,
        };
        engine.restore_members(restored.membership, now);
        engine.fetch.set_budget(engine.config.settings.egress_budget_percent);
        engine.apply_limits(now);
        engine.catalog_changed(change, None, now);
        engine.track_stored(restored.artifacts, now);
        let effects = engine.resume_installs(restored.subscriptions, now);
        Ok((engine, effects))
    }

    /// Resumes the installs that a restart interrupted, and returns the engine's first effects.
    fn resume_installs(&mut self, subscriptions: Vec<(SubscriptionSpec, Recovered)>, now: Now) -> Vec<Effect> {
        for (spec, recovered) in subscriptions {
            let mut subscription = Subscription::restore(spec, recovered, now.mono_ms);
            self.effects.extend(subscription.take_effects());
            self.subscriptions.push(subscription);
        }
        self.check_timers(now);
        self.reconcile(now);
        self.register_web_seeds();
        std::mem::take(&mut self.effects)
    }

    /// Handles one input and returns its effects, to be applied in order.
    #[must_use]
    pub fn handle(&mut self, input: Input, now: Now) -> Vec<Effect> {
        self.ticks.note(&input, now);
        match input {
            Input::Tick => self.tick(now),
            Input::Operator(command) => match self.handle_command(command, now) {
                Ok(()) => self.reconcile(now),
                Err(refusal) => return vec![Effect::Refused(refusal)],
            },
            Input::Configure(settings) => self.configure(*settings, now),
            Input::Restore(saved) => self.restore_saved(*saved, now),
            Input::Stopping => {
                self.each_subscription(Subscription::node_stopping);
                self.save_fleet();
            }
            Input::SentOverHttp(bytes) => self.sent_over_http(bytes, now),
            Input::NoSpace { bytes } => self.evict_cached(bytes),
            Input::ArtifactPacked(artifact) => self.keep_fresh(&artifact, now),
            Input::ArtifactAdded(manifest) => self.add_artifact(&manifest, now),
            Input::ArtifactSuspect { artifact, reason } => self.check_artifact(artifact, &reason, now),
            Input::Device(DeviceInput::Polled(device)) => self.device_polled(device, now),
            Input::Device(DeviceInput::Reported(report)) => self.device_reported(&report, now),
            Input::Swarm(input) => self.handle_swarm(input, now),
            Input::Published { head, files } => self.published(&head, &files, now),
            Input::ArtifactOpened { manifest, result } => self.artifact_opened(&manifest, result, now),
            Input::ArtifactChecked { artifact, lost } => self.artifact_checked(&artifact, &lost, now),
            Input::Patched { artifact, result } => self.on_patched(&artifact, result, now),
            Input::PortForwarded(result) => self.peers.set_port_mapping(result, &mut self.effects),
            Input::Metered(is_metered) => self.set_metered(is_metered, now),
            Input::Granted(signed) => self.granted(signed, now),
            Input::Revoked(entries) => self.on_revoked(None, entries, now),
            Input::BrakeSigned(signed) => self.on_brake(None, &signed, now),
            Input::TurnSaved(number) => self.turn_saved(number, now),
            Input::Lease(status) => self.lease_changed(status, now),
            Input::Push(input) => self.push_input(input, now),
            Input::WebSeedFailed { seed, artifact, block, reason } => {
                self.web_seed_failed(&seed, &artifact, block, &reason, now);
            }
            Input::Install { directory, response } => self.step_ended(&directory, response, now),
            Input::Joined { peer, address, member } => self.joined_over_http(peer, &address, &member, now),
        }
        self.send_requests(now);
        self.report_installs(now);
        self.reconcile_turn(now);
        std::mem::take(&mut self.effects)
    }

    /// Applies changed settings.
    fn configure(&mut self, settings: LiveSettings, now: Now) {
        self.peers.set_limits(settings.max_peers, self.config.is_seed);
        self.windows = settings.maintenance.of_node(self.config.me.as_bytes());
        self.fetch.set_budget(settings.egress_budget_percent);
        self.limits.replace(settings.limits.clone());
        let labels = settings.labels.clone();
        self.config.settings = settings;
        self.set_own_labels(labels);
        self.apply_limits(now);
    }

    /// Restores the state that an earlier run saved.
    fn restore_saved(&mut self, saved: SavedState, now: Now) {
        self.retention.pins.extend(saved.pins);
        self.add_damaged(saved.damaged);
        self.fleet.registry.restore(saved.nodes, now.wall);
        self.restore_tickets(saved.tickets);
        self.restore_overrides(saved.overrides);
        self.forget_revoked();
        if saved.is_copy || self.is_recovered_copy() {
            self.mark_restored(now);
        }
        self.turns.granted = saved.turns;
        self.devices.restore(saved.devices);
        self.review_members(now);
    }

    fn push(&mut self, effect: impl Into<Effect>) {
        self.effects.push(effect.into());
    }

    fn event(&self, kind: EventKind, peer: Option<&PeerId>, text: String) -> NodeEvent {
        // The peer id of a web seed is synthetic, and means nothing to an operator.
        let peer = peer.filter(|peer| !self.web_seeds.contains_key(*peer));
        NodeEvent { kind, product: None, version: None, peer: peer.cloned(), text }
    }

    fn emit(&mut self, kind: EventKind, peer: Option<&PeerId>, text: String) {
        let event = self.event(kind, peer, text);
        self.push(Effect::Event(event));
    }

    // ---- time -------------------------------------------------------------------------------

    fn tick(&mut self, now: Now) {
        self.skip_requested_sleep(now);
        let before = std::mem::replace(&mut self.last_tick, now);
        if !now.is_continuous(before) {
            self.clocks_jumped(before, now);
        }
        let outcome = self.fetch.tick(now.mono_ms);
        self.apply_outcome(outcome, now);
        self.peers.dial_due(now.mono_ms, &mut self.effects);
        self.peers.punch_holes(now.mono_ms, &mut self.effects);
        self.maintain_neighbours(now);
        self.pushes_tick(now);
        // The inspection comes before the health check, whose process it could take for a program that has survived.
        self.each_subscription(|subscription| subscription.inspect(now.mono_ms));
        let before = self.effects.len();
        self.each_subscription(|subscription| subscription.tick(now.mono_ms));
        if !self.effects[before..].iter().all(Effect::is_health_check)
            || self.subscriptions.iter().any(Subscription::needs_plan)
        {
            // A step that just ended may close or open gates.
            self.reconcile_at_ms = now.mono_ms;
        }
        self.scan_fleet(now);
        if now.mono_ms < self.reconcile_at_ms {
            return;
        }
        self.reconcile_at_ms = now.mono_ms + RECONCILE_INTERVAL_MS;
        self.apply_limits(now);
        self.peers.expire_handshakes(now.mono_ms, &mut self.effects);
        self.peers.exchange(now.mono_ms, &mut self.effects);
        self.poll_web_seeds(now);
        if now.mono_ms >= self.remind_at_ms {
            self.remind(now);
        }
        self.check_timers(now);
        self.review_members(now);
        self.check_turns(now);
        self.resign(now);
        self.reconcile(now);
        self.collect_garbage(now);
    }

    /// Reminds neighbours with older metadata of the current head, at random intervals.
    fn remind(&mut self, now: Now) {
        self.remind_at_ms = now.mono_ms + self.rng.random_range(REMIND_INTERVAL_MS / 2..REMIND_INTERVAL_MS * 3 / 2);
        if self.catalog.head().is_none() {
            return;
        }
        self.gossip_evidence(None);
        for peer in self.stale_peers() {
            let message = self.head_hint();
            self.push(SwarmEffect::Control { peer, message });
        }
    }

    fn check_timers(&mut self, now: Now) {
        self.check_clock(now);
        self.check_expiry(now);
        self.update_bans(now);
        self.sync_before_signing(now);
    }

    fn resign(&mut self, now: Now) {
        if !self.config.is_seed {
            return;
        }
        let Some(view) = self.catalog.view() else { return };
        let signed_at = view.trusted.timestamp().and_then(|timestamp| timestamp.signed_at);
        // A signature dated in the future blocks all machines, so it is replaced at once.
        let is_due = |signed_at| !(0..self.resign_after_s).contains(&now.wall.seconds_since(signed_at));
        let due = signed_at.is_none_or(is_due) || self.is_access_list_due();
        let requested = self.resign_requested_ms.is_some_and(|at_ms| now.mono_ms.saturating_sub(at_ms) < 60_000);
        if due && !requested && self.signing(now) == SigningReadiness::Ready {
            self.resign_requested_ms = Some(now.mono_ms);
            self.resign_after_s = resign_after_s(&mut self.rng);
            self.push(Effect::Resign);
        }
    }
}
