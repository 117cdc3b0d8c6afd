//! The runtime of a node: the only place that connects the engine, which decides, with the shells, which do the I/O.
//!
//! A single task owns the engine. It takes one input at a time (from the network, the disk, the control socket, the
//! clock), lets the engine decide, and passes the effects to the shells in order. This task never blocks on a disk:
//! disk I/O runs on worker threads, and long work has its own tasks (`event_loop`). Shells never see each other; what
//! two of them share (blocks, the HTTP server's snapshot) goes through an interface that is defined here.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use updraft_api::messages::ErrorBody;
use updraft_api::views::SubscriptionView;
use updraft_config::NodeConfig;
use updraft_engine::Engine;
use updraft_engine::io::{
    Actor, DeviceInput, Effect, EventKind, HoldChange, Input, InstallEffect, LiveSettings, NodeEvent, Now,
    OperatorCommand, SwarmEffect, SwarmInput,
};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_gateway::ServedRepository as _;
use updraft_network::swarm::{SwarmCounters, SwarmHandle, SwarmSender};
use updraft_network::web_seeds::WebSeedClients;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

pub use self::access::recovery::RecoveryReport;
use self::api::calls;
use self::api::http_backend::HttpBackend;
use self::event_loop::{EventLoop, LoopStep};
use self::install::directories::{InstallJob, InstallWorkers};
use self::install::journal::PersistResult;
use self::monitoring::alarms;
use self::monitoring::events::EventLog;
use self::monitoring::trace;
use self::startup::open::{NodeStorage, wall_clock};
pub use self::startup::running::RunningNode;
pub use self::startup::start::start;
pub use self::startup::start::{StartError, start_offline};
use self::storage::pending_writes::WriteError;
use self::storage::usage;
use self::storage::worker::DiskJob;
use self::transfer::traffic;
use crate::notifier::Notifier;

mod access;
pub mod api;
mod event_loop;
pub mod failover;
mod install;
mod monitoring;
pub mod publishing;
pub mod startup;
mod storage;
mod transfer;

/// The software name and version that this node sends to peers.
pub(crate) const AGENT: &str = concat!("updraft/", env!("CARGO_PKG_VERSION"));

/// Maximum number of network inputs handled in a row before other input sources are polled.
const MAX_BATCH_INPUTS: usize = 64;
/// Interval between two ticks of the engine.
const TICK: Duration = Duration::from_millis(100);
/// Interval between two ticks while blocks are being transferred.
const QUICK_TICK: Duration = Duration::from_millis(20);
/// Interval between two saves of download progress.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between two refreshes of the metrics.
const METRICS_INTERVAL: Duration = Duration::from_secs(1);

struct Runtime {
    config: NodeConfig,
    /// Whether the node uses the network and acts by itself. An offline node only serves local calls.
    is_online: bool,
    peer_id: PeerId,
    storage: NodeStorage,
    engine: Engine,
    swarm: SwarmSender,
    counters: Arc<SwarmCounters>,
    web_seeds: WebSeedClients,
    /// The port mapping task. It ends once the node stops and the router has closed the port.
    port_mapping: Option<JoinHandle<()>>,
    disk_jobs: mpsc::Sender<DiskJob>,
    /// The error that currently prevents pending database writes, if any.
    write_error: WriteError,
    notifier: Notifier,
    installs: InstallWorkers,
    results: mpsc::Receiver<Input>,
    backlog: VecDeque<Input>,
    /// The handle through which other tasks run code on the event loop.
    event_loop: EventLoop,
    /// The actor of the step that is running; empty between steps.
    actor: Arc<Actor>,
    /// The number of installs and rollbacks that operators have requested.
    request_count: u64,
    remote_calls: api::remote::RemoteCalls,
    expiry: alarms::NextExpiryCheck,
    disk: usage::DiskUsage,
    lifetime: traffic::LifetimeTraffic,
    events: EventLog,
    http_backend: Arc<HttpBackend>,
    served_catalog: Option<Arc<CatalogView>>,
    listening: watch::Sender<Vec<String>>,
    http: Option<SocketAddr>,
    started: Instant,
    stop: CancellationToken,
    renewed: CancellationToken,
    /// Subscriptions that this node cannot follow, as `status` shows them.
    faulty: Vec<SubscriptionView>,
}

impl Runtime {
    fn now(&self) -> Now {
        Now { wall: wall_clock(), mono_ms: u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX) }
    }

    async fn run(
        mut self,
        swarm: SwarmHandle,
        mut inputs: mpsc::Receiver<SwarmInput>,
        mut steps: mpsc::Receiver<LoopStep>,
        first: Vec<Effect>,
    ) {
        if self.is_online {
            self.apply_effects(first).await;
            // A seed issues its own grant before it handles any request.
            self.drain_backlog().await;
        }
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut quick = tokio::time::interval(QUICK_TICK);
        quick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut checkpoint = Instant::now();
        let mut metrics = None::<Instant>;
        loop {
            tokio::select! {
                () = self.stop.cancelled() => break,
                Some(input) = inputs.recv() => {
                    self.input(Input::Swarm(input)).await;
                    for _ in 0..MAX_BATCH_INPUTS {
                        let Ok(input) = inputs.try_recv() else { break };
                        self.input(Input::Swarm(input)).await;
                    }
                }
                Some(result) = self.results.recv() => self.input(result).await,
                Some(step) = steps.recv() => step(&mut self).await,
                _ = quick.tick(), if self.is_online && self.engine.fetch().is_busy() => self.input(Input::Tick).await,
                _ = tick.tick(), if self.is_online => {
                    self.tick().await;
                    if checkpoint.elapsed() >= CHECKPOINT_INTERVAL && self.engine.fetch().is_active() {
                        checkpoint = Instant::now();
                        self.disk_job(DiskJob::Checkpoint).await;
                    }
                    if metrics.is_none_or(|at| at.elapsed() >= METRICS_INTERVAL) {
                        metrics = Some(Instant::now());
                        self.refresh_metrics();
                    }
                }
            }
            self.drain_backlog().await;
            self.refresh_view();
        }
        self.finish_signing(steps).await;
        Box::pin(self.shut_down(swarm, inputs)).await;
    }

    /// Handles all inputs that are queued in the backlog.
    async fn drain_backlog(&mut self) {
        while let Some(input) = self.backlog.pop_front() {
            self.input(input).await;
        }
    }

    /// Waits until the metadata change that is being signed has finished, because it may be on disk already. No further
    /// change begins.
    async fn finish_signing(&mut self, mut steps: mpsc::Receiver<LoopStep>) {
        let signing = self.event_loop.signing.clone();
        let mut locking = pin!(signing.lock());
        loop {
            tokio::select! {
                _guard = &mut locking => return,
                Some(step) = steps.recv() => step(self).await,
                // A disk thread that is blocked on sending a result would never reach the change that is being signed.
                Some(result) = self.results.recv() => self.backlog.push_back(result),
            }
        }
    }

    async fn tick(&mut self) {
        self.input(Input::Tick).await;
        self.share_uplink().await;
        self.check_suspects().await;
        self.warn_of_expiry();
        self.measure_disk();
        self.track_traffic().await;
    }

    async fn shut_down(mut self, swarm: SwarmHandle, mut inputs: mpsc::Receiver<SwarmInput>) {
        let drain = async { while inputs.recv().await.is_some() {} };
        tokio::select! {
            () = swarm.shutdown() => {}
            () = drain => {}
        }
        if let Some(port_mapping) = self.port_mapping.take()
            && let Err(error) = port_mapping.await
        {
            tracing::error!(%error, "the port mapping failed");
        }
        self.input(Input::Stopping).await;
        if self.is_online {
            self.save_traffic().await;
        }
        self.disk_job(DiskJob::Checkpoint).await;
        match self.barrier().await.await {
            Ok(Ok(())) => {}
            Ok(Err(reason)) => tracing::error!(reason, "the latest changes are lost"),
            Err(_) => tracing::warn!("the disk worker ended early"),
        }
        if let Some(lease) = &self.event_loop.lease {
            lease.shut_down().await;
        }
    }

    /// Queues a barrier for the disk worker. The returned receiver resolves once all earlier disk jobs are done, or
    /// yields the reason why writes are still pending.
    async fn barrier(&mut self) -> oneshot::Receiver<PersistResult> {
        let (sender, reached) = oneshot::channel();
        self.disk_job(DiskJob::Barrier(sender)).await;
        reached
    }

    /// Handles an input that a device sent over HTTP. The returned receiver resolves once the input is on disk.
    async fn device_input(&mut self, input: DeviceInput) -> oneshot::Receiver<PersistResult> {
        self.input(Input::Device(input)).await;
        self.http_backend.set(|snapshot| snapshot.devices = self.engine.devices().clone());
        self.barrier().await
    }

    /// Applies the settings that need no restart.
    async fn configure(&mut self, config: NodeConfig) {
        let started_with = &self.config.settings;
        let LiveSettings { keep_releases, max_peers, gone_after_s, .. } = *started_with;
        let site = started_with.site.clone();
        let settings = LiveSettings { keep_releases, max_peers, site, gone_after_s, ..config.settings };
        self.http_backend.set(|snapshot| snapshot.labels.clone_from(&settings.labels));
        self.input(Input::Configure(Box::new(settings))).await;
    }

    /// Passes the bytes sent over HTTP to the engine, and gives the HTTP server its share of the upload limit.
    async fn share_uplink(&mut self) {
        let sent = self.http_backend.throttle().take_limited_bytes();
        self.input(Input::SentOverHttp(sent)).await;
        self.http_backend.throttle().set_limit(self.engine.http_limit());
    }

    /// Passes an operator's command to the engine. Returns its effects, or the reason for a refusal.
    fn command_effects(&mut self, command: OperatorCommand) -> Result<Vec<Effect>, ErrorBody> {
        let now = self.now();
        let effects = trace::handle(&mut self.engine, Input::Operator(command), now);
        match effects.as_slice() {
            [Effect::Refused(refusal)] => Err(calls::refusal_error(refusal)),
            _ => Ok(effects),
        }
    }

    /// Passes an operator's command to the engine and applies its effects.
    async fn handle_command(&mut self, command: OperatorCommand) -> Result<(), ErrorBody> {
        let effects = self.command_effects(command)?;
        self.apply_effects(effects).await;
        Ok(())
    }

    /// Passes an input to the engine and applies its effects.
    async fn input(&mut self, input: Input) {
        let Some(input) = self.intercept_remote(input).await else { return };
        if let Input::Swarm(SwarmInput::Control {
            peer: from,
            message: ControlMessage::ArtifactKey { artifact, key, voucher },
        }) = input
        {
            let is_seed = self.engine.listed_seeds().contains(&from);
            let role = self.engine.members_keys().to_vec();
            self.disk_job(DiskJob::ArtifactKey { from, is_seed, artifact, key: (key, voucher), role }).await;
            return;
        }
        if let Input::Swarm(SwarmInput::Listening { address }) = &input {
            let address = format!("{address}/p2p/{}", self.peer_id);
            tracing::info!(%address, "listening");
            self.listening.send_modify(|all| {
                // An address is reported again if its mask changes, or if another network has the same one.
                if !all.contains(&address) {
                    all.push(address);
                }
            });
        }
        if let Input::Swarm(SwarmInput::ListenerClosed { address, reason }) = &input {
            tracing::warn!(%address, %reason, "no longer listening");
            let gone = format!("{address}/p2p/{}", self.peer_id);
            self.listening.send_modify(|all| all.retain(|one| *one != gone));
        }
        let now = self.now();
        let effects = trace::handle(&mut self.engine, input, now);
        self.apply_effects(effects).await;
    }

    /// Applies the engine's effects in order. The future is boxed, because many other futures contain it and each would
    /// otherwise include all of its code.
    fn apply_effects(&mut self, effects: Vec<Effect>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            for effect in effects {
                self.apply_effect(effect).await;
            }
        })
    }

    async fn apply_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Swarm(SwarmEffect::Request { peer, handle, artifact, block }) if self.web_seeds.contains(&peer) => {
                self.request_web_block(peer, handle, artifact, block);
            }
            Effect::Swarm(SwarmEffect::Cancel { peer, handle, block }) if self.web_seeds.contains(&peer) => {
                self.web_seeds.cancel(&peer, handle, block);
            }
            Effect::Swarm(SwarmEffect::RequestMeta { request_id, peer, request }) if self.web_seeds.contains(&peer) => {
                self.request_web_file(peer, request_id, &request);
            }
            Effect::Swarm(effect) => self.swarm_effect(effect).await,
            Effect::Store(effect) => self.disk_job(DiskJob::Store(effect)).await,
            // `command_effects` has already returned the refusal to the caller.
            Effect::Refused(_) => {}
            Effect::RespondFromStore { channel, file } => self.respond_from_store(channel, file).await,
            Effect::Journal(entry) => {
                let directory = entry.directory.clone();
                self.install_step(&directory, InstallJob::Journal(entry)).await;
            }
            // A hold that a client waits for is written by `Runtime::hold` instead.
            Effect::Hold(hold) => drop(self.write_hold(hold).await),
            Effect::Install { directory, effect } => {
                if let InstallEffect::Discard { transaction } = &effect {
                    self.installs.abandon(&directory, transaction);
                }
                if matches!(effect, InstallEffect::Activate { .. }) && self.config.containers.is_some() {
                    let settings = self.engine.settings();
                    let job = InstallJob::DescribeMachine(settings.name.clone(), settings.labels.clone());
                    self.install_step(&directory, job).await;
                }
                self.install_step(&directory, InstallJob::Install(effect)).await;
            }
            Effect::Subscribe { product, channel } => self.follow(product, channel),
            Effect::Push(effect) => self.push_effect(effect).await,
            Effect::Progress { product, channel, progress } => self.sign_progress(product, channel, progress),
            Effect::SignBrake(brake) => self.sign_brake(&brake),
            Effect::Resign => self.renew(),
            Effect::Grant { peer, grant } => self.grant(peer, &grant).await,
            Effect::SignRevocations(notices) => self.sign_revocations(&notices),
            Effect::RenewIdentity => self.renew_identity(),
            Effect::DuplicateSeed { alarm, head } => self.suspect_second_seed(alarm, head).await,
            Effect::Event(event) => {
                match event.kind {
                    EventKind::FetchComplete => self.event_loop.fetched.notify_waiters(),
                    // Not at the start: restored metadata may lack the assignment.
                    EventKind::CatalogUpdated | EventKind::PeerConnected => self.find_forgotten_products(),
                    _ => {}
                }
                self.emit(event).await;
            }
        }
    }

    async fn swarm_effect(&mut self, effect: SwarmEffect) {
        if let SwarmEffect::SetAdmission(policy) = &effect {
            self.http_backend.set(|snapshot| snapshot.admission = Some(policy.clone()));
        }
        for effect in self.key_before(&effect).into_iter().chain([effect]) {
            if self.swarm.send(effect).await.is_err() {
                tracing::debug!("the network has stopped");
            }
        }
    }

    async fn disk_job(&mut self, job: DiskJob) {
        let queue = self.disk_jobs.clone();
        self.submit(queue, job).await;
    }

    async fn install_step(&mut self, directory: &str, step: InstallJob) {
        if let Some((queue, job)) = self.installs.route(directory, step) {
            self.submit(queue, job).await;
        }
    }

    /// Queues the database write of a hold. Later install steps in the hold's directory wait until the hold is on disk.
    async fn write_hold(&mut self, hold: HoldChange) -> oneshot::Receiver<PersistResult> {
        let (sender, written) = oneshot::channel();
        let (reached, barrier) = oneshot::channel();
        self.disk_job(DiskJob::Hold(hold.clone(), vec![sender, reached])).await;
        let directory = hold.directory.clone();
        self.install_step(&directory, InstallJob::AwaitHold(hold, barrier)).await;
        written
    }

    /// Sends a job to a worker's queue. While that queue is full, the workers' results are moved to the backlog: a
    /// worker that is blocked on sending a result would never empty its queue.
    async fn submit<T>(&mut self, queue: mpsc::Sender<T>, job: T) {
        loop {
            tokio::select! {
                permit = queue.reserve() => {
                    if let Ok(permit) = permit {
                        permit.send(job);
                    } else {
                        tracing::error!("a disk worker has ended; the node must be restarted");
                    }
                    return;
                }
                Some(result) = self.results.recv() => self.backlog.push_back(result),
            }
        }
    }

    async fn emit(&mut self, event: NodeEvent) {
        let now = wall_clock();
        let is_warning = event.kind.is_alarm()
            || matches!(event.kind, EventKind::PeerBlamed | EventKind::InstallFailed | EventKind::InstallPostponed);
        let by = (!self.actor.is_empty()).then(|| self.actor.to_string());
        if is_warning {
            tracing::warn!(kind = %event.kind, by, "{}", event.text);
        } else {
            tracing::info!(kind = %event.kind, by, "{}", event.text);
        }
        let message = self.events.add(&event, &self.actor, now);
        if event.kind.is_alarm() {
            self.notifier.notify(alarms::alarm(self.config.settings.name.as_ref(), &message));
        }
        // The outcome of an install is written to the history together with the state that it changes.
        let written = matches!(event.kind, EventKind::Installed | EventKind::RolledBack | EventKind::InstallFailed);
        if event.kind.is_history() && !written {
            self.disk_job(DiskJob::History { event, by: self.actor.clone(), at: now }).await;
        }
    }

    /// Passes the engine's current catalog to the HTTP server, if the catalog has changed.
    fn refresh_view(&mut self) {
        let view = self.engine.braked_catalog();
        let same = match (view, &self.served_catalog) {
            (Some(view), Some(shown)) => Arc::ptr_eq(view, shown),
            (None, None) => true,
            _ => false,
        };
        if !same {
            self.served_catalog = view.cloned();
            self.http_backend.set(|snapshot| snapshot.view.clone_from(&self.served_catalog));
        }
    }
}
