//! The context in which a request of the API is handled.
//!
//! Each request has its own task. The task waits for disks, people and other machines, and reaches the engine through
//! the event loop. The engine does not know who sent a request.

use std::sync::Arc;

use semver::Version;
use updraft_api::messages::{ErrorBody, ErrorCode};
use updraft_api::operations::AuditEntry;
use updraft_api::reply::ReplySender;
use updraft_api::views::{Schema, StatusView};
use updraft_engine::io::{Actor, CommandRefusal, EventKind, NodeEvent, OperatorCommand};
use updraft_gateway::ServedRepository as _;
use updraft_platform::tasks::blocking;
use updraft_protocol::key::SharedSigner;
use updraft_protocol::names::{Platform, Product};
use updraft_protocol::release::Release;

use super::{trust, views};
use crate::conditions;
use crate::runtime::Runtime;
use crate::runtime::event_loop::EventLoop;
use crate::runtime::startup::open::wall_clock;
use crate::runtime::transfer::traffic;

/// The outcome of a local API request: a response or an error.
pub(crate) type CallResult<T> = Result<T, ErrorBody>;

/// The context of one local API request: the event loop, and the channel to the waiting client.
#[derive(Debug, Clone)]
pub(crate) struct CallHandler {
    pub(crate) event_loop: EventLoop,
    pub(crate) reply: Arc<ReplySender>,
    /// See [`updraft_api::ApiCall::signers`].
    pub(crate) signers: Vec<SharedSigner>,
    /// The entry that the operation declares. `None` if it changes nothing.
    pub(super) audit_entry: Option<AuditEntry>,
}

/// Converts the engine's refusal of an operator's request into an error.
pub(crate) fn refusal_error(refusal: &CommandRefusal) -> ErrorBody {
    let code = match refusal {
        CommandRefusal::NothingToDo(_) => ErrorCode::NothingToDo,
        CommandRefusal::ClockIsWrong(_) | CommandRefusal::Blocked(_) => ErrorCode::BlockedByPolicy,
        CommandRefusal::Other(_) => ErrorCode::Error,
    };
    ErrorBody::new(code, refusal.to_string())
}

/// Builds an API error with the generic code `ErrorCode::Error`.
pub(crate) fn failure(message: impl std::fmt::Display) -> ErrorBody {
    ErrorBody::new(ErrorCode::Error, message.to_string())
}

/// The error for a node that has not verified its repository yet.
pub(crate) fn unverified() -> ErrorBody {
    failure("this node has not verified its repository yet").with_hint("`updraft status` shows what it waits for")
}

impl CallHandler {
    pub(super) fn new(
        event_loop: &EventLoop,
        actor: Actor,
        reply: Arc<ReplySender>,
        signers: Vec<SharedSigner>,
    ) -> Self {
        Self { event_loop: event_loop.for_request(actor), reply, signers, audit_entry: None }
    }

    /// Writes the entry that the operation declares to the audit trail, unless the node itself made the request.
    pub(super) async fn audit(&self) {
        let Some(AuditEntry { product, text }) = self.audit_entry.clone() else { return };
        if self.event_loop.actor.is_empty() {
            return;
        }
        let event = NodeEvent { kind: EventKind::OperatorRequest, product, version: None, peer: None, text };
        let writing = self.event_loop.run(|runtime| {
            Box::pin(async move {
                runtime.emit(event).await;
                runtime.barrier().await
            })
        });
        if let Ok(written) = writing.await {
            // The change is made, so a full disk must not fail the request. The log has the entry too.
            let _ = written.await;
        }
    }

    /// Runs a query on the event loop.
    pub(crate) async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut Runtime) -> CallResult<T> + Send + 'static,
    ) -> CallResult<T> {
        self.event_loop.query(query).await?
    }

    /// Builds a command from the runtime's state and passes it to the engine.
    pub(crate) async fn run_command(
        &self,
        command: impl FnOnce(&Runtime) -> Result<OperatorCommand, ErrorBody> + Send + 'static,
    ) -> Result<(), ErrorBody> {
        let handling = self.event_loop.run(move |runtime| {
            Box::pin(async move {
                let command = command(runtime)?;
                runtime.handle_command(command).await
            })
        });
        handling.await?
    }

    /// Returns the node's status. At a seed, the status includes the conditions of the keys on disk.
    pub(super) async fn status(&self, explain: bool) -> CallResult<StatusView> {
        let querying =
            self.event_loop.query(move |runtime| (runtime.status(explain), runtime.own_catalog().ok().cloned()));
        let (mut status, catalog) = querying.await?;
        if let Some(view) = catalog {
            let keys = self.event_loop.storage.keys.clone();
            status.add_conditions(blocking(move || conditions::of_keys(&keys, &view.trusted, wall_clock())).await);
        }
        Ok(status)
    }
}

impl Runtime {
    pub(crate) fn status(&self, explain: bool) -> StatusView {
        let now = self.now();
        let mut status = StatusView {
            schema: Schema,
            role: self.config.role,
            standing: self.engine.role(),
            refused: self.engine.refused(),
            second_seed: self.engine.duplicate_seed(now),
            peer_id: self.peer_id.to_string(),
            name: self.engine.name().cloned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: now.mono_ms,
            listen: self.listening.borrow().clone(),
            http: self.http.map(|address| address.to_string()),
            connected_peers: self.engine.connected_peers() as u64,
            reachability: views::reachability(&self.engine),
            repository: views::repository(&self.engine, now),
            subscriptions: self
                .engine
                .subscriptions()
                .iter()
                .map(|subscription| views::subscription(&self.engine, subscription, explain))
                .chain(self.faulty.iter().cloned())
                .chain(self.failed_assignments())
                .collect(),
            transfer: traffic::totals(&self.engine, &self.counters, self.http_backend.throttle()),
            lifetime: self.lifetime.view.clone(),
            conditions: Vec::new(),
            warnings: Vec::new(),
            clock: Some(trust::clock(&self.engine, now)),
            signing: self.signing_view(),
            limits: traffic::limits(&self.engine),
            disk: self.disk.view,
            artifacts: traffic::artifacts(&self.engine, self.http_backend.throttle()),
            web_seeds: self.engine.web_seeds(now),
            failover: self.event_loop.lease.as_ref().map(|lease| lease.view()),
        };
        status.add_conditions(self.conditions_in_memory());
        status
    }

    /// Finds the release of `version`. If no version is given, finds the release that `platform` would be offered. If
    /// no platform is given, prefers this node's platform and falls back to any other.
    pub(crate) fn find_release(
        &self,
        product: &Product,
        version: Option<&Version>,
        platform: Option<&Platform>,
    ) -> Result<Arc<Release>, ErrorBody> {
        let view = self.engine.catalog().ok_or_else(unverified)?;
        let pointed = |channel: &str| {
            let policy = view.channels.get(&(product.clone(), channel.parse().ok()?))?;
            let active = || policy.offers.iter().filter(|offer| policy.is_active(offer)).map(|offer| &offer.version);
            let platform = platform.unwrap_or_else(|| self.engine.platform());
            let usable = active().rfind(|version| view.release(product, version, platform).is_some());
            usable.or(active().next_back()).or(policy.newest_version()).cloned()
        };
        let followed = self.engine.subscriptions().iter().find(|s| s.spec.product == *product);
        let version = match version {
            Some(version) => Some(version.clone()),
            None => followed.and_then(|s| pointed(s.spec.channel.as_str())).or_else(|| pointed("stable")),
        };
        let found = version.as_ref().and_then(|version| {
            let is_any = |release: &&Arc<Release>| release.id.product == *product && release.id.version == *version;
            view.release(product, version, platform.unwrap_or_else(|| self.engine.platform()))
                .or_else(|| if platform.is_none() { view.releases.iter().find(is_any) } else { None })
        });
        found.cloned().ok_or_else(|| {
            let wanted = version.map_or_else(|| product.to_string(), |version| format!("{product} {version}"));
            let platform = platform.map(|platform| format!(" for {platform}")).unwrap_or_default();
            failure(format!("no release of {wanted}{platform} is known here"))
                .with_hint(format!("updraft releases {product} lists what is"))
        })
    }
}
