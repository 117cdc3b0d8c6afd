//! Node startup: what is opened, in which order, and why a start can fail.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use updraft_api::ApiCall;
use updraft_api::server::{ApiServer, BindError};
use updraft_api::views::SubscriptionView;
use updraft_config::web_seed::WebSeedUrl;
use updraft_config::{NodeConfig, NodeRole, SubscriptionConfig};
use updraft_engine::Engine;
use updraft_engine::io::{Effect, EventKind, Input, LeaseStatus, NodeEvent, Now, SwarmInput};
use updraft_engine::peers::peer_of;
use updraft_gateway::{GatewayError, RouteSet, ServedRepository as _};
use updraft_network::port_mapping;
use updraft_network::swarm::{self, SwarmConfig, SwarmError, SwarmHandle, SwarmIdentity};
use updraft_platform::firewall;
use updraft_platform::network::is_metered;
use updraft_platform::tasks::{blocking, spawn};
use updraft_protocol::key::{PublicKey, SigningKey};
use updraft_protocol::names::Product;
use updraft_protocol::peer::PeerId;
use updraft_publisher::keys::KeysError;

use super::open::{NodeStorage, OpenError, wall_clock};
use super::restore::RestoredSubscriptions;
use super::{identity, restore};
use crate::notifier::Notifier;
use crate::runtime::api::calls;
use crate::runtime::api::http_backend::HttpBackend;
use crate::runtime::event_loop::EventLoop;
use crate::runtime::failover::{self, FailoverError, LeaderLease};
use crate::runtime::install::directories::InstallWorkers;
use crate::runtime::monitoring::alarms::NextExpiryCheck;
use crate::runtime::monitoring::events::EventLog;
use crate::runtime::publishing::ceremony;
use crate::runtime::storage::pending_writes::WriteError;
use crate::runtime::storage::usage::DiskUsage;
use crate::runtime::storage::worker;
use crate::runtime::transfer::traffic::LifetimeTraffic;
use crate::runtime::transfer::{blocks, web_seeds};
use crate::runtime::{RunningNode, Runtime};

/// Capacity of the queue of network inputs.
const INPUT_CAPACITY: usize = 1_024;
/// Capacity of the queue of disk results.
const RESULT_CAPACITY: usize = 1_024;
/// Capacity of the queue of calls from the control socket.
const CALL_CAPACITY: usize = 64;
/// Interval between two checks whether the network is metered.
const METERED_POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The node's identity cannot be loaded or created.
    #[error(transparent)]
    Identity(#[from] identity::IdentityError),
    /// The network cannot be used.
    #[error(transparent)]
    Swarm(#[from] SwarmError),
    /// The HTTP server cannot be started.
    #[error(transparent)]
    Gateway(#[from] GatewayError),
    /// The control socket cannot be bound.
    #[error(transparent)]
    Control(#[from] BindError),
    /// The seed cannot use its online keys.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The seed shares a bucket, and could not become the leader.
    #[error(transparent)]
    Failover(FailoverError),
}

impl From<FailoverError> for StartError {
    fn from(error: FailoverError) -> Self {
        match error {
            FailoverError::Open(error) => Self::Open(error),
            error => Self::Failover(error),
        }
    }
}

impl StartError {
    /// Whether the error is caused by the configuration, so that another start would fail in the same way.
    pub fn is_configuration(&self) -> bool {
        match self {
            Self::Open(error) => error.is_configuration(),
            Self::Failover(error) => error.is_configuration(),
            Self::Keys(_) => true,
            _ => false,
        }
    }
}

/// Starts a node in the current tokio runtime.
///
/// # Errors
///
/// Fails if the data directory, the keys or a socket cannot be used, or if a seed that shares a bucket cannot become
/// the leader.
pub async fn start(config: NodeConfig) -> Result<RunningNode, StartError> {
    Box::pin(begin(config, true)).await
}

/// Starts an offline node for one command. The node serves calls from this process and does nothing by itself: it has
/// no network and no sockets, installs nothing, and signs without querying its peers for newer metadata.
///
/// # Errors
///
/// If the data directory is in use, or cannot be opened.
pub async fn start_offline(config: NodeConfig) -> Result<RunningNode, StartError> {
    let notify = Vec::new();
    let map_port = false;
    let assigned = None;
    let config = NodeConfig { ticket: None, http: None, metrics: None, notify, map_port, assigned, ..config };
    Box::pin(begin(NodeConfig { adopt_wait_seconds: 0, launched_from: None, ..config }, false)).await
}

/// A node's state as loaded from its directory, and its network.
struct LoadedNode {
    storage: NodeStorage,
    lease: Option<Arc<LeaderLease>>,
    peer_id: PeerId,
    signer: SigningKey,
    swarm: SwarmHandle,
    inputs: mpsc::Receiver<SwarmInput>,
    web_seeds: Vec<WebSeedUrl>,
    engine: Engine,
    effects: Vec<Effect>,
    /// The subscriptions of the assigned products that are installed on this machine.
    assigned: Vec<SubscriptionConfig>,
    faulty: Vec<SubscriptionView>,
}

/// Builds the effect that raises an alarm once the node has started.
fn alarm(product: Option<Product>, text: String) -> Effect {
    Effect::Event(NodeEvent { kind: EventKind::Alarm, product, version: None, peer: None, text })
}

async fn load(config: &mut NodeConfig, is_online: bool, stop: &CancellationToken) -> Result<LoadedNode, StartError> {
    let (storage, lease) = failover::open(config, stop).await?;
    if lease.as_ref().is_some_and(|lease| lease.status() != LeaseStatus::Unconfirmed) {
        // The bucket knows better than peers what was signed last.
        config.adopt_wait_seconds = 0;
    }
    let identity::LoadedIdentity { identity, signer, replaced } = load_identity(config, &storage).await?;
    if let Some(why) = replaced {
        tracing::warn!("{why}: the node has a new identity, and `updraft fleet` lists it as a new machine");
    }
    config.role = role(config, &storage, is_online)?;
    let peer_id = identity.peer_id();
    let now = Now { wall: wall_clock(), mono_ms: 0 };
    let (swarm_inputs, inputs) = mpsc::channel(INPUT_CAPACITY);
    let (swarm, followed, web_seeds) = if is_online {
        let listen = config.listen.clone();
        let servers = config.http_servers();
        let mdns = config.mdns;
        blocking(move || firewall::allow(&listen, &servers, mdns)).await;
        let blocks = Arc::new(blocks::StoreBlocks(storage.store.clone()));
        let swarm = swarm::spawn(&network(config, &storage, identity), blocks, swarm_inputs)?;
        let web_seeds = web_seeds::all(&config.web_seeds, storage.ticket.as_ref());
        (swarm, restore::subscriptions(config, &storage)?, web_seeds)
    } else {
        (SwarmHandle::offline(), RestoredSubscriptions::default(), Vec::new())
    };
    let RestoredSubscriptions { subscriptions, assigned, faulty } = followed;
    let has_bucket = lease.is_some();
    let (mut engine, mut effects) =
        restore::restore(config, &storage, has_bucket, subscriptions, &web_seeds, peer_id.clone(), now)?;
    if let Some(lease) = &lease {
        effects.extend(engine.handle(Input::Lease(lease.status()), now));
    }
    for one in &faulty {
        engine.on_subscribe_failed(one.product.clone(), one.channel.clone(), one.reason.clone().unwrap_or_default());
    }
    effects.extend(faulty.iter().filter_map(|one| Some(alarm(Some(one.product.clone()), one.reason.clone()?))));
    if is_online
        && config.role == NodeRole::Seed
        && let Some(view) = engine.catalog()
    {
        storage.keys.check_online(&view.trusted)?;
        effects.extend(
            ceremony::missing_key_warnings(&storage.keys, &view.trusted).into_iter().map(|text| alarm(None, text)),
        );
    }
    effects.extend(lease.as_ref().and_then(LeaderLease::failover_notice).map(|text| alarm(None, text)));
    let lease = lease.map(Arc::new);
    Ok(LoadedNode { storage, lease, peer_id, signer, swarm, inputs, web_seeds, engine, effects, assigned, faulty })
}

async fn begin(mut config: NodeConfig, is_online: bool) -> Result<RunningNode, StartError> {
    let started = Instant::now();
    let stop = CancellationToken::new();
    // If the start fails, this guard stops the tasks that already run.
    let running = stop.clone().drop_guard();
    let loaded = load(&mut config, is_online, &stop).await?;
    let LoadedNode { storage, lease, peer_id, signer, swarm, inputs, web_seeds, engine, effects, assigned, faulty } =
        loaded;
    let (step_sender, steps) = mpsc::channel(CALL_CAPACITY);
    let event_loop = EventLoop::new(step_sender, storage.clone(), lease.clone());
    let deposed = lease.as_ref().map_or_else(CancellationToken::new, |lease| lease.lost());
    let http_backend = Arc::new(HttpBackend::new(event_loop.clone(), &config, &peer_id));
    http_backend.set(|snapshot| snapshot.devices = engine.devices().clone());
    http_backend.throttle().set_limit(engine.http_limit());
    let http = serve_http(&config, &http_backend, &stop).await?;
    let (calls, called) = serve_commands(&config, is_online, &http_backend, &stop)?;
    let (result_sender, results) = mpsc::channel(RESULT_CAPACITY);
    let write_error = WriteError::default();
    let replaced = CancellationToken::new();
    let renewed = CancellationToken::new();
    let followed = [&config.subscriptions[..], &assigned].concat();
    let installs =
        InstallWorkers::new(&storage, &result_sender, config.settings.keep_releases, &followed, &stop, &replaced);
    let (listening_sender, listening) = watch::channel(Vec::new());
    let fetcher = web_seeds::NodeBackend { http: http_backend.clone(), me: peer_id.clone(), signer };
    // A seed, and a node that follows nothing and only publishes, are there to upload.
    if is_online && config.role == NodeRole::Peer && (!followed.is_empty() || config.assigned.is_some()) {
        spawn(stop.clone().run_until_cancelled_owned(report_metered(result_sender.clone())));
    }
    let runtime = Runtime {
        is_online,
        peer_id: peer_id.clone(),
        engine,
        swarm: swarm.effects(),
        counters: swarm.counters(),
        web_seeds: web_seeds::start(&web_seeds, fetcher, &result_sender, &stop),
        port_mapping: config
            .map_port
            .then(|| port_mapping::start(&peer_id, listening.clone(), result_sender.clone(), stop.clone())),
        disk_jobs: worker::start(&storage, event_loop.lease.clone(), &result_sender, write_error.clone()),
        write_error,
        notifier: Notifier::start(&config.notify, &config.data_dir, &stop),
        installs,
        results,
        backlog: VecDeque::new(),
        event_loop: event_loop.clone(),
        actor: Arc::default(),
        request_count: 0,
        remote_calls: std::collections::BTreeMap::new(),
        expiry: NextExpiryCheck::default(),
        disk: DiskUsage::default(),
        lifetime: LifetimeTraffic::restore(&storage.state),
        events: EventLog::new(SystemTime::now()),
        http_backend,
        served_catalog: None,
        listening: listening_sender,
        http,
        started,
        renewed: renewed.clone(),
        faulty,
        stop: stop.clone(),
        storage,
        config,
    };
    if let Some(lease) = &lease {
        spawn(lease.clone().keep(event_loop.clone()));
    }
    let task = spawn(runtime.run(swarm, inputs, steps, effects));
    spawn(stop.run_until_cancelled_owned(calls::serve(event_loop.clone(), called)));
    if is_online && let Some(lease) = lease {
        spawn(lease.run(event_loop.clone()));
    }
    let stop = running.disarm();
    Ok(RunningNode { peer_id, http, listening, calls, event_loop, stop, replaced, renewed, deposed, task })
}

/// Tells the engine whenever the network becomes metered or unmetered. Ends at once if the system cannot tell.
async fn report_metered(inputs: mpsc::Sender<Input>) {
    let mut reported = false;
    while let Some(now) = blocking(is_metered).await {
        if std::mem::replace(&mut reported, now) != now && inputs.send(Input::Metered(now)).await.is_err() {
            return;
        }
        tokio::time::sleep(METERED_POLL_INTERVAL).await;
    }
}

/// Determines whether the data directory belongs to a seed or a peer. Fails if an online node is configured for the
/// other role.
fn role(config: &NodeConfig, storage: &NodeStorage, is_online: bool) -> Result<NodeRole, OpenError> {
    let role = if storage.ticket.is_none() { NodeRole::Seed } else { NodeRole::Peer };
    match (config.role, role) {
        (NodeRole::Seed, NodeRole::Peer) if is_online => Err(OpenError::NotASeed(config.data_dir.clone())),
        (NodeRole::Peer, NodeRole::Seed) if is_online => Err(OpenError::IsASeed(config.data_dir.clone())),
        _ => Ok(role),
    }
}

/// Loads or creates the node's identity.
async fn load_identity(config: &NodeConfig, storage: &NodeStorage) -> Result<identity::LoadedIdentity, StartError> {
    let data_dir = config.data_dir.clone();
    let storage = storage.clone();
    let loading = blocking(move || {
        let is_known = !storage.state.known_peers().map_err(OpenError::from)?.is_empty();
        Ok(identity::load(&data_dir, is_known)?)
    });
    loading.await
}

/// Builds the network settings from the node's configuration.
fn network(config: &NodeConfig, storage: &NodeStorage, identity: SwarmIdentity) -> SwarmConfig {
    let members_keys = storage.members_keys.clone();
    SwarmConfig {
        identity,
        listen: config.listen.clone(),
        // Tickets name the port of a seed.
        port_fallback: config.role == NodeRole::Peer,
        external: config.external.clone(),
        mdns: config.mdns,
        bootstrap: storage.ticket.iter().flat_map(|ticket| &ticket.addresses).filter_map(|a| peer_of(a)).collect(),
        max_peers: config.settings.max_peers,
        private_keys: Arc::new(move |role: &[PublicKey]| members_keys.signing_keys(role).unwrap_or_default()),
    }
}

/// Creates the channel for local API calls and returns both ends. An online node also opens the control socket, which
/// feeds that channel.
fn serve_commands(
    config: &NodeConfig,
    is_online: bool,
    http_backend: &Arc<HttpBackend>,
    stop: &CancellationToken,
) -> Result<(mpsc::Sender<ApiCall>, mpsc::Receiver<ApiCall>), BindError> {
    let (calls, called) = mpsc::channel(CALL_CAPACITY);
    if is_online {
        let repository = updraft_gateway::local_router(http_backend.clone());
        spawn(ApiServer::bind(&config.data_dir)?.run(calls.clone(), repository, stop.clone()));
    }
    Ok((calls, called))
}

async fn serve_http(
    config: &NodeConfig,
    http_backend: &Arc<HttpBackend>,
    stop: &CancellationToken,
) -> Result<Option<SocketAddr>, GatewayError> {
    if let Some(address) = config.metrics {
        updraft_gateway::serve(address, http_backend.clone(), RouteSet::MetricsOnly, stop.clone()).await?;
    }
    let Some(address) = config.http else { return Ok(None) };
    let which = if config.metrics.is_some() { RouteSet::WithoutMetrics } else { RouteSet::Full };
    let (address, _) = updraft_gateway::serve(address, http_backend.clone(), which, stop.clone()).await?;
    Ok(Some(address))
}
