//! Handlers for requests of the local API.
//!
//! Each request has its own task. The task waits for disks, people and other machines, and reaches the engine through
//! the event loop. The engine does not know who sent a request.

use std::fs::File;
use std::sync::Arc;

use semver::Version;
use tokio::sync::mpsc;
use updraft_api::ApiCall;
use updraft_api::messages::{ApiRequest, ApiResponse, ErrorBody, ErrorCode};
use updraft_api::reply::ReplySender;
use updraft_api::results::GuestsView;
use updraft_api::views::{HistoryView, Schema, StatusView};
use updraft_config::NodeRole;
use updraft_engine::install::Subscription;
use updraft_engine::io::{CommandRefusal, OperatorCommand, RollbackOptions};
use updraft_gateway::ServedRepository as _;
use updraft_platform::tasks::{blocking, spawn};
use updraft_protocol::key::SharedSigner;
use updraft_protocol::names::{Platform, Product};
use updraft_protocol::release::Release;

use super::{trust, views};
use crate::runtime::Runtime;
use crate::runtime::access::members;
use crate::runtime::event_loop::EventLoop;
use crate::runtime::publishing::ceremony;
use crate::runtime::transfer::delivery::OutputFile;
use crate::runtime::transfer::traffic;

/// The outcome of a local API request: a response or an error.
pub(crate) type CallResult = Result<ApiResponse, ErrorBody>;

/// The context of one local API request: the event loop, and the channel to the waiting client.
#[derive(Debug, Clone)]
pub(crate) struct CallHandler {
    pub(crate) event_loop: EventLoop,
    pub(crate) reply: Arc<ReplySender>,
    /// See [`ApiCall::signers`].
    pub(crate) signers: Vec<SharedSigner>,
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

/// Serves local API requests until the node stops.
pub(crate) async fn serve(event_loop: EventLoop, mut calls: mpsc::Receiver<ApiCall>) {
    while let Some(ApiCall { request, actor, files, signers, reply }) = calls.recv().await {
        let handler = CallHandler { event_loop: event_loop.acting_for(actor), reply: Arc::new(reply), signers };
        spawn(async move {
            if let ApiRequest::Events { follow, since } = request {
                let reply = handler.reply;
                // A stopping node drops the reply channel, which the client notices.
                let _ = handler.event_loop.query(move |runtime| runtime.events.replay(reply, follow, since)).await;
                return;
            }
            let result = handler.dispatch(request, files).await;
            handler.reply.finish(result);
        });
    }
}

impl CallHandler {
    pub(super) async fn dispatch(&self, request: ApiRequest, files: Vec<File>) -> CallResult {
        let mut files = files.into_iter();
        match request {
            ApiRequest::Status { explain } => self.status(explain).await,
            ApiRequest::Peers {} => self.query(|runtime| Ok(runtime.peers())).await,
            ApiRequest::Releases { product } => {
                let releases = move |runtime: &mut Runtime| {
                    Ok(ApiResponse::Releases(views::releases(&runtime.engine, product.as_ref(), runtime.now())))
                };
                self.query(releases).await
            }
            ApiRequest::Channels { product, channel } => {
                self.query(move |runtime| runtime.channels(product.as_ref(), channel.as_ref())).await
            }
            ApiRequest::Fleet(request) => {
                self.query(move |runtime| Ok(ApiResponse::Fleet(runtime.search_fleet(&request)))).await
            }
            ApiRequest::History { product, limit, audit } => {
                let state = self.event_loop.storage.state.clone();
                let entries = blocking(move || state.history(limit, product.as_ref(), audit)).await.map_err(failure)?;
                let naming = self.event_loop.query(move |runtime| runtime.name_machines(entries));
                Ok(ApiResponse::History(HistoryView { schema: Schema, entries: naming.await? }))
            }
            // See `serve`.
            ApiRequest::Events { .. } => Ok(ApiResponse::Done {}),
            ApiRequest::Fetch { product, version, platform, output } => {
                let output = output.map(|path| OutputFile { path, file: files.next().map(Arc::new) });
                self.fetch(product, version, platform, output).await
            }
            ApiRequest::Install { product, version, now } => self.install(product, version, now).await,
            ApiRequest::Rollback { product, channel, to, hold, force } => {
                self.roll_back(product, RollbackOptions { channel, to, hold, force }).await
            }
            ApiRequest::Hold { product, version, reason } => self.hold(product, version, Some(reason)).await,
            ApiRequest::Unhold { product, version } => self.hold(product, version, None).await,
            ApiRequest::Verify { product } => self.verify(product).await,
            ApiRequest::Gc { dry_run } => self.collect_garbage(dry_run).await,
            ApiRequest::TestAlarm {} => self.test_alarm().await,
            ApiRequest::Unban { peer } => {
                self.run_command(move |runtime| runtime.find_banned(&peer).map(OperatorCommand::Unban)).await?;
                self.query(|runtime| Ok(runtime.peers())).await
            }
            ApiRequest::TrustClock {} => {
                self.event_loop.run(|runtime| Box::pin(runtime.trust_clock())).await??;
                self.status(false).await
            }
            ApiRequest::TrustMetadata {} => {
                self.run_command(|runtime| {
                    runtime.own_catalog().map(|_| OperatorCommand::TrustMetadata).map_err(Into::into)
                })
                .await?;
                self.status(false).await
            }
            ApiRequest::ForgetNode { node } => {
                self.run_command(move |runtime| runtime.machine_to_forget(&node).map(OperatorCommand::ForgetNode))
                    .await?;
                self.query(|runtime| Ok(ApiResponse::Fleet(runtime.fleet()))).await
            }
            ApiRequest::EndTurn { node } => {
                self.run_command(move |runtime| runtime.find_machine(&node).map(OperatorCommand::EndTurn)).await?;
                self.query(|runtime| Ok(ApiResponse::Fleet(runtime.fleet()))).await
            }
            ApiRequest::Ticket(request) => self.issue(move |runtime| runtime.issue_ticket(&request)).await,
            ApiRequest::Token(request) => self.issue(move |runtime| runtime.issue_token(request)).await,
            ApiRequest::Tickets { offset } => {
                self.query(move |runtime| runtime.list_tickets(offset).map(ApiResponse::Tickets)).await
            }
            ApiRequest::ChangeTicket(request) => self.change_ticket(request).await,
            ApiRequest::Admit(request) => self.admit(request).await,
            ApiRequest::ChangeMachine { node, change } => self.change_machine(node, change).await,
            ApiRequest::Revoke(request) if request.undo => self.undo_revocations(request).await,
            ApiRequest::Revoke(request) => self.revoke(request, files.next()).await,
            ApiRequest::Guests(request) => {
                let admitted = request.admitted;
                let sign = move |view: &_, keys: &_, now| members::admit_guests(&request, view, keys, now);
                self.event_loop.sign(Some(&self.reply), sign).await?;
                Ok(ApiResponse::Guests(GuestsView { schema: Schema, admitted }))
            }
            ApiRequest::Apply { path } => {
                let sign = move |view: &_, keys: &_, now| ceremony::sign(&path, view, keys, now);
                self.event_loop.sign(Some(&self.reply), sign).await.map(ApiResponse::Apply)
            }
            ApiRequest::ChangeChannel(request) => self.change_channel(*request).await,
            ApiRequest::Publish(request) => self.publish(*request, files.next(), files.next()).await,
            ApiRequest::Retire(request) => self.retire(request, files.next()).await,
        }
    }

    /// Runs a query on the event loop.
    pub(crate) async fn query(&self, query: impl FnOnce(&mut Runtime) -> CallResult + Send + 'static) -> CallResult {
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

    /// Returns the node's status. At a seed, the status includes warnings about the keys on disk.
    async fn status(&self, explain: bool) -> CallResult {
        let querying = self
            .event_loop
            .query(move |runtime| (Box::new(runtime.status(explain)), runtime.own_catalog().ok().cloned()));
        let (mut status, catalog) = querying.await?;
        if let Some(view) = catalog {
            let keys = self.event_loop.storage.keys.clone();
            status.warnings.extend(blocking(move || ceremony::key_warnings(&keys, &view.trusted)).await);
        }
        Ok(ApiResponse::Status(status))
    }
}

impl Runtime {
    pub(crate) fn status(&self, explain: bool) -> StatusView {
        let now = self.now();
        StatusView {
            schema: Schema,
            role: self.config.role,
            standing: self.engine.role(),
            refused: self.engine.refused(),
            second_seed: self.engine.duplicate_seed(now),
            peer_id: self.peer_id.to_string(),
            name: self.config.settings.name.clone(),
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
            warnings: self.warnings(),
            clock: Some(trust::clock(&self.engine, now)),
            signing: self.signing_view(),
            limits: traffic::limits(&self.engine),
            disk: self.disk.view,
            artifacts: traffic::artifacts(&self.engine, self.http_backend.throttle()),
            web_seeds: self.engine.web_seeds(now),
            failover: self.event_loop.lease.as_ref().map(|lease| lease.view()),
        }
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<String> = self.storage.store.warnings().to_vec();
        warnings.extend(self.engine.refused().map(views::refusal_text));
        warnings.extend(trust::warnings(&self.engine, self.now()));
        warnings.extend(self.write_error.get().or_else(|| self.installs.write_error()));
        warnings.extend(self.installs.gc_errors());
        warnings.extend(self.notifier.errors());
        if let Some(failover) = self.event_loop.lease.as_ref().map(|lease| lease.view()) {
            let is_new = |error: &String| !warnings.iter().any(|warning| warning.contains(error));
            warnings.extend(failover.bucket_error.clone().filter(is_new).into_iter().chain(failover.silences()));
        }
        warnings.extend(self.engine.subscriptions().iter().filter_map(Subscription::left_behind));
        if self.config.role == NodeRole::Seed {
            warnings.extend(self.pause_warnings());
            warnings.extend(self.engine.expiry_warning(self.now().wall));
            warnings.extend(self.engine.waiting_warning());
        }
        warnings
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
