//! Handlers for the requests that install, roll back or hold a product on this machine.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use semver::Version;
use tokio::sync::oneshot;
use updraft_api::messages::{ApiResponse, ErrorBody, ErrorCode, MAX_REASON_BYTES, ProgressPhase, RequestProgress};
use updraft_api::results::{HoldRow, HoldView, InstallView};
use updraft_api::views::Schema;
use updraft_engine::install::{RequestResult, Subscription};
use updraft_engine::io::{Effect, InstallState, OperatorCommand, RollbackOptions};
use updraft_platform::tasks::blocking;
use updraft_protocol::names::{Channel, Product};
use updraft_store::state::StateError;

use super::calls::{CallHandler, CallResult, failure};
use super::views;
use crate::runtime::Runtime;
use crate::runtime::event_loop::PollResult;
use crate::runtime::install::journal::{self, PersistResult};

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

impl CallHandler {
    /// Waits until an install or a rollback has ended.
    async fn wait_for_install(&self, pending: PendingInstall) -> CallResult {
        self.event_loop.poll_until_done(&self.reply, move |runtime| runtime.poll_install(&pending)).await
    }

    pub(super) async fn install(&self, product: Product, version: Option<Version>, skip_rollout: bool) -> CallResult {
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

    pub(super) async fn roll_back(&self, product: Product, options: RollbackOptions) -> CallResult {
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
    pub(super) async fn hold(&self, product: Product, version: Option<Version>, reason: Option<String>) -> CallResult {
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
    /// Assigns a number to an operator's install or rollback request.
    fn begin_request(&mut self, product: &Product, channel: Option<&Channel>, is_rollback: bool) -> PendingInstall {
        self.request_count += 1;
        let found = self.engine.subscriptions().iter().find(|one| one.spec.installs(product, channel));
        let on_probation = if is_rollback { found.and_then(|found| found.on_probation()) } else { None };
        let left = on_probation.or_else(|| found?.installed.as_ref());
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
                let product = product.clone();
                let from = from.map(str::to_owned);
                let to = installed.unwrap_or_default();
                return Ok(ApiResponse::Install(InstallView { schema: Schema, product, directory, from, to }));
            }
        };
        Err(ErrorBody::new(code, text).with_hint("updraft events shows the output of its commands"))
    }
}
