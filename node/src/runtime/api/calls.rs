//! Handlers for requests of the local API.
//!
//! Each request has its own task. The task waits for disks, people and other machines, and reaches the engine through
//! the event loop. The engine does not know who sent a request.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use semver::Version;
use tokio::sync::{mpsc, oneshot};
use updraft_protocol::key::SharedSigner;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::release::Release;

use super::{trust, views};
use crate::common::tasks::{blocking, spawn};
use crate::config::NodeRole;
use crate::control::ApiCall;
use crate::control::messages::{
    ApiRequest, ApiResponse, ErrorBody, ErrorCode, MAX_REASON_BYTES, ProgressPhase, RequestProgress,
};
use crate::control::reply::ReplySender;
use crate::control::results::{GuestsView, HoldRow, HoldView, InstallView};
use crate::control::views::{HistoryView, Schema, StatusView};
use crate::engine::install::{RequestResult, Subscription};
use crate::engine::io::{CommandRefusal, Effect, InstallState, OperatorCommand, RollbackOptions};
use crate::gateway::ServedRepository as _;
use crate::runtime::Runtime;
use crate::runtime::access::members;
use crate::runtime::event_loop::{EventLoop, PollResult};
use crate::runtime::install::journal;
use crate::runtime::install::journal::PersistResult;
use crate::runtime::publishing::ceremony;
use crate::runtime::transfer::delivery::OutputFile;
use crate::runtime::transfer::traffic;
use crate::store::state::StateError;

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

/// An install or a rollback that a client waits for.
#[derive(Debug, Clone)]
struct PendingInstall {
    product: Product,
    /// The version that was installed before.
    from: Option<String>,
    /// The sequence number of the operator's install or rollback request.
    number: u64,
    is_rollback: bool,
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

    /// Waits until an install or a rollback has ended.
    async fn wait_for_install(&self, pending: PendingInstall) -> CallResult {
        self.event_loop.poll_until_done(&self.reply, move |runtime| runtime.poll_install(&pending)).await
    }

    async fn install(&self, product: Product, version: Option<Version>, skip_rollout: bool) -> CallResult {
        let beginning = self.event_loop.run(move |runtime| {
            Box::pin(async move {
                let pending = runtime.begin_request(&product, None, false);
                let command = OperatorCommand::Install { product, version, skip_rollout, request_id: pending.number };
                runtime.handle_command(command).await.map(|()| pending)
            })
        });
        let pending = beginning.await??;
        let request_id = pending.number;
        let result = self.wait_for_install(pending).await;
        // The request must not outlive a client that has disconnected.
        self.run_command(move |_| Ok(OperatorCommand::CancelInstall(request_id))).await?;
        result
    }

    async fn roll_back(&self, product: Product, options: RollbackOptions) -> CallResult {
        let wanted = product.clone();
        let directories = self.event_loop.query(move |runtime| runtime.directories_of(&wanted)).await?;
        let storage = self.event_loop.storage.clone();
        let kept = blocking(move || {
            let kept = |directory: String| {
                journal::kept_releases(&storage.state, Path::new(&directory)).map(|kept| (directory, kept))
            };
            directories.into_iter().map(kept).collect::<Result<BTreeMap<_, _>, StateError>>()
        });
        let kept = kept.await.map_err(failure)?;
        let beginning = self.event_loop.run(move |runtime| {
            Box::pin(async move {
                let pending = runtime.begin_request(&product, options.channel.as_ref(), true);
                runtime
                    .handle_command(OperatorCommand::RollBack { product, options, kept, request_id: pending.number })
                    .await?;
                Ok::<_, ErrorBody>(pending)
            })
        });
        self.wait_for_install(beginning.await??).await
    }

    /// Sets a hold on a product if `reason` is given, and lifts the hold otherwise. A `version` of `None` means all
    /// versions.
    async fn hold(&self, product: Product, version: Option<Version>, reason: Option<String>) -> CallResult {
        if reason.as_ref().is_some_and(|reason| reason.len() > MAX_REASON_BYTES) {
            let body = ErrorBody::new(ErrorCode::Usage, format!("the reason is longer than {MAX_REASON_BYTES} bytes"));
            return Err(body.with_hint("give a shorter reason"));
        }
        let command = match reason {
            Some(reason) => OperatorCommand::Hold { product: product.clone(), version, reason },
            None => OperatorCommand::Unhold { product: product.clone(), version },
        };
        let holding = self.event_loop.run(move |runtime| Box::pin(runtime.hold(product, command)));
        let (view, writes) = holding.await??;
        // The operator may switch the machine off right after the response.
        for write in writes {
            let written = write.await.map_err(|_| failure("the disk worker has ended; the node must be restarted"))?;
            written.map_err(|reason| {
                failure(format!("the hold is active but not saved yet: {reason}")).with_hint(
                    "free some disk space in the data directory: it is saved then. If the node stops before that, it is lost: repeat the command",
                )
            })?;
        }
        Ok(ApiResponse::Hold(view))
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
                .or_else(|| view.releases.iter().find(is_any).filter(|_| platform.is_none()))
        });
        found.cloned().ok_or_else(|| {
            let wanted = version.map_or_else(|| product.to_string(), |version| format!("{product} {version}"));
            let platform = platform.map(|platform| format!(" for {platform}")).unwrap_or_default();
            failure(format!("no release of {wanted}{platform} is known here"))
                .with_hint(format!("updraft releases {product} lists what is"))
        })
    }

    /// Assigns a number to an operator's install or rollback request.
    fn begin_request(&mut self, product: &Product, channel: Option<&Channel>, is_rollback: bool) -> PendingInstall {
        self.request_count += 1;
        let found = self.engine.subscriptions().iter().find(|one| one.spec.installs(product, channel));
        let left = found.and_then(|found| found.on_probation().filter(|_| is_rollback).or(found.installed.as_ref()));
        let from = left.map(|left| left.version.to_string());
        PendingInstall { product: product.clone(), from, number: self.request_count, is_rollback }
    }

    fn directories_of(&self, product: &Product) -> Vec<String> {
        let of_product = self.engine.subscriptions().iter().filter(|s| s.spec.product == *product);
        of_product.filter_map(|s| s.spec.directory.clone()).collect()
    }

    /// Handles a command that sets or lifts a hold, and queues its database writes. Returns the product's holds, and
    /// for each write a receiver that resolves when the write is done.
    async fn hold(
        &mut self,
        product: Product,
        command: OperatorCommand,
    ) -> Result<(HoldView, Vec<oneshot::Receiver<PersistResult>>), ErrorBody> {
        let mut writes = Vec::new();
        for effect in self.command_effects(command)? {
            match effect {
                Effect::Hold(hold) => writes.push(self.write_hold(hold).await),
                other => self.apply_effects(vec![other]).await,
            }
        }
        Ok((self.hold_view(product), writes))
    }

    fn hold_view(&self, product: Product) -> HoldView {
        let installs = self.engine.subscriptions().iter().filter(|s| s.spec.product == product);
        let held =
            installs.filter_map(|s| Some((s.spec.directory.as_ref()?, &s.holds))).flat_map(|(directory, holds)| {
                let everything = holds.everything.iter().map(|reason| (None, reason));
                let versions = holds.versions.iter().map(|(version, reason)| (Some(version.to_string()), reason));
                let row = move |(version, reason): (_, &String)| HoldRow {
                    directory: directory.into(),
                    version,
                    reason: reason.clone(),
                };
                everything.chain(versions).map(row)
            });
        let held = held.collect();
        HoldView { schema: Schema, product, held }
    }

    /// Polls an install or a rollback for its progress or outcome.
    fn poll_install(&self, pending: &PendingInstall) -> PollResult<ApiResponse> {
        let PendingInstall { product, from, number, is_rollback } = pending;
        let subscriptions = self.engine.subscriptions().iter().filter(|s| s.spec.product == *product);
        let requested = subscriptions.filter_map(|subscription| {
            let request = subscription.request.as_ref().filter(|request| request.id >= *number)?;
            Some((request.result.as_ref(), subscription))
        });
        if let Some((_, waiting)) = requested.clone().find(|(end, _)| end.is_none()) {
            return ControlFlow::Continue(self.progress_of(waiting));
        }
        ControlFlow::Break(match requested.max_by_key(|(end, _)| *end) {
            Some((Some(end), subscription)) => self.install_result(subscription, end, from.as_deref(), *is_rollback),
            _ => Err(failure(format!("this node does not install {product}"))),
        })
    }

    fn progress_of(&self, subscription: &Subscription) -> RequestProgress {
        let local = |phase| {
            let text = if subscription.is_to_be_inspected() {
                // The reason is still that of the last install.
                Some("the installed files are checked first".to_owned())
            } else {
                views::reason(&self.engine, subscription)
            };
            RequestProgress { text, ..RequestProgress::local(phase, 0, None) }
        };
        match (subscription.state(), subscription.wanted()) {
            (InstallState::Fetching, Some(release)) => views::fetch_progress(&self.engine, &release.artifact),
            (InstallState::Verified, Some(release)) => RequestProgress {
                phase: ProgressPhase::Staging,
                ..views::fetch_progress(&self.engine, &release.artifact)
            },
            (InstallState::Idle | InstallState::Committed, _) => local(ProgressPhase::Waiting),
            // This can take long if the directory cannot be written, so the client is shown the reason.
            _ => local(ProgressPhase::Switching),
        }
    }

    fn install_result(
        &self,
        subscription: &Subscription,
        end: &RequestResult,
        from: Option<&str>,
        is_rollback: bool,
    ) -> Result<ApiResponse, ErrorBody> {
        let product = &subscription.spec.product;
        let installed = subscription.installed.as_ref().map(|installed| installed.version.to_string());
        let (code, text) = match end {
            RequestResult::UpToDate => {
                let at = installed.map_or_else(String::new, |version| format!(" ({version})"));
                let body = ErrorBody::new(ErrorCode::NothingToDo, format!("{product} is up to date{at}"));
                let polls_web_seeds =
                    self.engine.connected_peers() == 0 && !self.engine.web_seeds(self.now()).is_empty();
                return Err(match self.engine.refused() {
                    // A refused node may be up to date only as far as it knows.
                    Some(refusal) => body.with_hint(views::refusal_text(refusal)),
                    None if polls_web_seeds => body.with_hint("web seeds are asked now; what is newer follows"),
                    None => body,
                });
            }
            RequestResult::Blocked(reason) => {
                let reason = views::network_problem(&self.engine).unwrap_or_else(|| reason.clone());
                let body = ErrorBody::new(ErrorCode::BlockedByPolicy, reason);
                return Err(body.with_hint("updraft status --explain shows every gate"));
            }
            RequestResult::RolledBack(text) if !is_rollback => (ErrorCode::RolledBack, text.clone()),
            RequestResult::Failed(text) => (ErrorCode::Error, text.clone()),
            RequestResult::Installed | RequestResult::RolledBack(_) => {
                let directory = subscription.spec.directory.as_ref().map(Into::into).unwrap_or_default();
                let (product, from, to) = (product.clone(), from.map(str::to_owned), installed.unwrap_or_default());
                return Ok(ApiResponse::Install(InstallView { schema: Schema, product, directory, from, to }));
            }
        };
        Err(ErrorBody::new(code, text).with_hint("updraft events shows the output of its commands"))
    }
}
