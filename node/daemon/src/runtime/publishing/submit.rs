//! Submits a signed role to the seed: locally if this node is the seed, else over the network.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use updraft_api::messages::{ErrorBody, ProgressPhase, RequestProgress};
use updraft_engine::PushReadiness;
use updraft_engine::io::{Input, OperatorCommand, PushedRole};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::pushed::PushError;
use updraft_protocol::digest::Digest;
use updraft_protocol::members::Refusal;
use updraft_protocol::patch::RecompressionSupport;
use updraft_protocol::push::{PushResponse, PushStage};
use updraft_publisher::publisher_keys::PublisherKeys;

use super::publish::{PublishSession, rule_error};
use super::received_pushes::SubmitError;
use crate::runtime::Runtime;
use crate::runtime::api::calls::failure;
use crate::runtime::api::views;
use crate::runtime::event_loop::PollResult;

/// Timeout for a seed that is unreachable or silent. It is long enough for a restart.
const SEED_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for fetching a newer metadata set that a seed claims to have.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Time to keep waiting after a seed has refused to admit this node, because another seed in the ticket may admit it.
const REFUSAL_GRACE: Duration = Duration::from_secs(5);

const TICKET_HINT: &str = "is the seed running, and does the ticket name an address that this machine can reach? `updraft ticket --address MULTIADDR` at the seed prints one";

#[derive(Debug)]
pub(crate) enum SubmitOutcome {
    /// The role was published, in the metadata set with this timestamp version.
    Published(u64),
    /// The artifacts from which to make patches. Returned if the submission was only a query for them.
    Bases(Vec<Digest>, RecompressionSupport),
    /// Another version of the role was published first: sign again on top of it.
    Overtaken,
}

pub(crate) fn push_error(cause: &PushError, keys: &PublisherKeys) -> ErrorBody {
    match cause {
        PushError::Keys(_) => failure(cause).with_hint(format!(
            "keys were looked for in {}; name the publisher's key with --key FILE or --signer PROGRAM, here or on the machine that has it",
            keys.location()
        )),
        PushError::Signer(_) => failure(cause).with_hint("nothing was published"),
        PushError::Rule(rule) => rule_error(rule),
        PushError::Draft(_) | PushError::Rollout(_) => failure(cause),
    }
}

fn no_seed(readiness: PushReadiness, unreached: Option<&str>) -> ErrorBody {
    let body = match (readiness.peers, readiness.seeds) {
        (0, _) => match unreached {
            Some(unreached) => failure(format!("no peer could be reached: {unreached}")),
            None => failure("no peer could be reached at the ticket's addresses"),
        },
        (peers, 0) => failure(format!(
            "{peers} peer(s) can be reached, and none of them is the seed that the ticket names; only that seed gets the release"
        )),
        (_, seeds) => failure(format!(
            "{seeds} seed(s) can be reached, but the repository's metadata could not be completed from them"
        )),
    };
    body.with_hint(TICKET_HINT)
}

fn waiting(phase: ProgressPhase, text: Option<String>) -> RequestProgress {
    RequestProgress { text, ..RequestProgress::local(phase, 0, None) }
}

impl Runtime {
    /// Polls for the current catalog, which is ready once a seed is connected and this node has caught up with that
    /// seed's metadata.
    pub(in crate::runtime) fn poll_seed(&self, waited: Duration) -> PollResult<Arc<CatalogView>> {
        let readiness = self.engine.push_readiness();
        // A seed's claim to have newer metadata is unverified, so the wait is bounded: the version of the role decides
        // in the end.
        let is_current = !readiness.is_behind || waited > CATCH_UP_TIMEOUT;
        if readiness.has_all_metadata
            && readiness.seeds > 0
            && is_current
            && let Some(view) = self.engine.catalog()
        {
            return ControlFlow::Break(Ok(view.clone()));
        }
        // A seed that has just started admits nobody yet.
        let refusal = self.engine.refused().filter(|refusal| *refusal != Refusal::NotYet);
        if waited > REFUSAL_GRACE
            && let Some(refusal) = refusal
        {
            return ControlFlow::Break(Err(failure(views::refusal_text(refusal))));
        }
        if waited > SEED_TIMEOUT {
            return ControlFlow::Break(Err(no_seed(readiness, self.engine.dial_error())));
        }
        let text = match (readiness.peers, readiness.seeds) {
            (0, _) => self.engine.dial_error().unwrap_or("no peer answered yet").to_owned(),
            (peers, 0) => format!("{peers} peer(s), no seed among them yet"),
            _ => "fetching the repository's metadata".to_owned(),
        };
        ControlFlow::Continue(waiting(ProgressPhase::Connecting, Some(text)))
    }

    fn poll_push(&self) -> PollResult<SubmitOutcome> {
        let Some(view) = self.engine.push_status(self.now()) else {
            return ControlFlow::Break(Err(failure("the push was stopped")));
        };
        let is_silent = Duration::from_millis(view.silent_ms) > SEED_TIMEOUT;
        let readiness = self.engine.push_readiness();
        ControlFlow::Break(match view.status {
            Some(PushResponse::Published { timestamp_version }) => Ok(SubmitOutcome::Published(timestamp_version)),
            Some(PushResponse::Bases { artifacts, recompression }) => {
                Ok(SubmitOutcome::Bases(artifacts, recompression))
            }
            Some(PushResponse::Overtaken { .. }) => Ok(SubmitOutcome::Overtaken),
            Some(PushResponse::Refused { reason }) => {
                let body = failure(format!("the seed refuses it: {reason}"));
                Err(body.with_hint("nothing was published; `updraft events` at the seed shows more"))
            }
            Some(PushResponse::Busy { reason, .. }) if is_silent && readiness.seeds > 0 => {
                Err(failure(format!("the seed does not take it: {reason}")).with_hint("nothing was published"))
            }
            _ if is_silent => Err(no_seed(readiness, self.engine.dial_error())),
            None => return ControlFlow::Continue(waiting(ProgressPhase::Pushing, None)),
            Some(PushResponse::Busy { reason, .. }) => {
                return ControlFlow::Continue(waiting(ProgressPhase::Pushing, Some(reason)));
            }
            Some(PushResponse::Taken { stage: PushStage::Signing, .. }) => {
                let text = "the seed's signature".to_owned();
                return ControlFlow::Continue(waiting(ProgressPhase::Waiting, Some(text)));
            }
            Some(PushResponse::Taken { bytes_done, bytes_total, .. }) => {
                // On a slow link, the seed's own count is queued behind the artifact.
                let done = bytes_done.max(view.sent);
                let phase = if done > 0 { ProgressPhase::Uploading } else { ProgressPhase::Pushing };
                let total = Some(bytes_total).filter(|total| *total >= done);
                return ControlFlow::Continue(RequestProgress::local(phase, done, total));
            }
        })
    }
}

impl PublishSession {
    /// Waits for a seed that can publish. Returns the current catalog, on which the publication builds.
    pub(crate) async fn wait_for_seed(&self, dry_run: bool) -> Result<Arc<CatalogView>, ErrorBody> {
        if self.event_loop.is_seed() {
            let querying = self.event_loop.query(move |runtime| {
                let view = if dry_run { runtime.own_catalog() } else { runtime.catalog_to_sign() };
                view.cloned().map_err(ErrorBody::from)
            });
            return querying.await?;
        }
        let since = Instant::now();
        self.event_loop.poll_until_done(&self.reply, move |runtime| runtime.poll_seed(since.elapsed())).await
    }

    /// Submits a signed role to the seed.
    pub(crate) async fn submit(&self, role: PushedRole) -> Result<SubmitOutcome, ErrorBody> {
        if self.event_loop.is_seed() {
            let PushedRole { push, file, .. } = role;
            return match self.event_loop.publish_role(Some(&self.reply), None, push, file).await {
                Ok(timestamp_version) => Ok(SubmitOutcome::Published(timestamp_version)),
                Err(SubmitError::Overtaken) => Ok(SubmitOutcome::Overtaken),
                Err(SubmitError::Failed(body)) => Err(body),
            };
        }
        let _guard = self.event_loop.pushing.lock().await;
        self.event_loop.input(Input::Operator(OperatorCommand::Push(Box::new(role)))).await?;
        let end = self.event_loop.poll_until_done(&self.reply, |runtime| runtime.poll_push()).await;
        self.event_loop.input(Input::Operator(OperatorCommand::EndPush)).await?;
        end
    }
}
