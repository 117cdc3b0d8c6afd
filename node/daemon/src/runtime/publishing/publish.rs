//! Publishing a release: pack it, sign with the publisher's key, submit to the seed.
//!
//! ```text
//! pack ─▶ make patches ─▶ sign the product's role ─▶ submit it ────▶ published
//!                                     ▲                   │
//!                                     └───────────────────┘ another version came first
//! ```
//!
//! The steps are the same at the seed and on any other machine. Only the submission differs (`submit.rs`): it is local
//! at the seed, and goes over the network elsewhere.
//!
//! A packed artifact stays in the store for a while, so that a repeated command can reuse it. A release counts as
//! published only once the verified metadata lists it.

use std::fs::File;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use updraft_api::messages::{ApiResponse, ErrorBody, ErrorCode, ProgressPhase, RequestProgress, RetireRequest};
use updraft_api::publish_request::PublishRequest;
use updraft_api::reply::ReplySender;
use updraft_config::NodeRole;
use updraft_engine::io::{EventKind, Input, NodeEvent, OperatorCommand, PushedRole};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::patch_bases::{patch_bases, recompression_support};
use updraft_engine::publish::push_rule::RuleError;
use updraft_engine::publish::pushed::{self, NewRelease};
use updraft_engine::publish::retire::retirable;
use updraft_platform::tasks::blocking;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::names::Product;
use updraft_protocol::patch::RecompressionSupport;
use updraft_protocol::release::Release;
use updraft_protocol::tuf::RoleName;
use updraft_publisher::keys::KeyStore;
use updraft_publisher::publisher_keys::PublisherKeys;
use updraft_publisher::{PatchBases, PreparedRelease, PublishError};

use self::response::{pause_warning, publish_view, stages};
use super::signing::SignedChange;
use super::submit::{SubmitOutcome, push_error};
use super::{ceremony, retire};
use crate::runtime::Runtime;
use crate::runtime::api::calls::{CallHandler, CallResult, failure};
use crate::runtime::api::views::fetch_progress as fetching_progress;
use crate::runtime::event_loop::EventLoop;
use crate::runtime::install::journal::PersistResult;
use crate::runtime::startup::open::wall_clock;

mod response;
#[cfg(test)]
mod tests;

/// Timeout for fetching the earlier releases from which patches are made. A release that is not fetched in time gets no
/// patch.
const BASES_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn publish_error(cause: &PublishError) -> ErrorBody {
    if let PublishError::Rule(rule) = cause { rule_error(rule) } else { failure(cause) }
}

/// Converts the violation of a publishing rule into an API error with advice.
pub(crate) fn rule_error(rule: &RuleError) -> ErrorBody {
    let body = failure(rule);
    match rule {
        RuleError::Exists { .. } => body.with_hint(
            "releases are never replaced; choose a higher version. With SOURCE_DATE_EPOCH, a build that is repeated has the same bytes",
        ),
        RuleError::MovesBack { .. } => body.with_hint("choose a higher version, or another --channel"),
        RuleError::NotDelegated(_) => body.with_hint("`updraft key list` shows a role for each product"),
        _ => body,
    }
}

/// Checks, before the slow packing, the conditions for publishing that do not depend on the release's contents. `keys`
/// are the publisher's keys, and `node_keys` are the keys in the data directory.
///
/// # Errors
///
/// If the release may not be published as requested.
pub fn check(
    request: &PublishRequest,
    view: &CatalogView,
    keys: &PublisherKeys,
    node_keys: &KeyStore,
) -> Result<(), ErrorBody> {
    updraft_publisher::validate_request(request, view).map_err(|cause| publish_error(&cause))?;
    let role = RoleName::releases(&request.product);
    match view.trusted.signers(&role) {
        _ if request.dry_run => Ok(()),
        Some(signers) => {
            keys.require(&role, &signers).map_err(|cause| push_error(&pushed::PushError::Keys(cause.into()), keys))
        }
        None => updraft_publisher::check_new_product(&request.product, view, node_keys)
            .map_err(|cause| publish_error(&cause)),
    }
}

/// Packs the directory that `request` names into `archive`, and adds its digests to the request. Returns a warning if files
/// were left out.
///
/// # Errors
///
/// If the directory cannot be read or has an invalid entry, or the archive cannot be written.
pub fn pack(
    request: &mut PublishRequest,
    archive: &mut File,
    progress: &mut dyn FnMut(RequestProgress),
) -> Result<Option<String>, ErrorBody> {
    let packed = updraft_publisher::pack(&request.path, request, archive, &mut |done| progress(packing(done)));
    let packed = packed.map_err(|cause| publish_error(&cause))?;
    request.content = Some(packed.content);
    Ok(packed.lints.skipped_warning())
}

fn packing(done: &updraft_archive::ArchiveProgress) -> RequestProgress {
    RequestProgress::local(ProgressPhase::Packing, done.bytes_done, Some(done.bytes_total))
}

/// One publisher's request, with the keys that sign its releases.
pub(crate) struct PublishSession {
    pub(in crate::runtime) event_loop: EventLoop,
    pub(crate) reply: Arc<ReplySender>,
    pub(crate) keys: PublisherKeys,
}

impl CallHandler {
    /// Loads the publisher's keys from `path`, a directory or a single key file. `file` is the key file, if the client
    /// has opened it.
    pub(crate) async fn publisher_keys(&self, path: PathBuf, file: Option<File>) -> Result<PublisherKeys, ErrorBody> {
        let keys = blocking(move || PublisherKeys::at(&path, file)).await.map_err(|cause| {
            failure(cause).with_hint("name a private key file in PEM form, or a directory of such files")
        })?;
        Ok(if let Some(unlock) = self.event_loop.passphrases.get() {
            keys.with_passphrases(unlock.clone())
        } else {
            keys
        })
    }

    async fn publisher(&self, key: Option<PathBuf>, file: Option<File>) -> Result<PublishSession, ErrorBody> {
        let path = key.unwrap_or_else(|| self.event_loop.storage.keys.directory().to_owned());
        let keys = if self.signers.is_empty() {
            self.publisher_keys(path, file).await?
        } else {
            PublisherKeys::Programs(self.signers.clone())
        };
        Ok(PublishSession { event_loop: self.event_loop.clone(), reply: self.reply.clone(), keys })
    }

    /// Publishes a release. `input` is the release's source and `key` is the key file, each set only if the client has
    /// opened it.
    pub(crate) async fn publish(&self, request: PublishRequest, input: Option<File>, key: Option<File>) -> CallResult {
        let publisher = self.publisher(request.key.clone(), key).await?;
        Box::pin(publisher.publish(request, input)).await
    }

    /// Retires old releases: removes them from the product's list of releases, and signs that list with a later expiry.
    pub(crate) async fn retire(&self, request: RetireRequest, key: Option<File>) -> CallResult {
        let publisher = self.publisher(request.key.clone(), key).await?;
        Box::pin(publisher.retire(request)).await
    }
}

impl Runtime {
    /// Protects a newly packed artifact from removal: the store may have had the same artifact before, already due for
    /// removal. The returned receiver resolves once pending removals have ended.
    async fn keep_packed(&mut self, artifact: Digest) -> oneshot::Receiver<PersistResult> {
        self.input(Input::ArtifactPacked(artifact)).await;
        self.barrier().await
    }

    /// Starts serving a newly packed artifact to peers. The artifact is removed after a while, unless a published
    /// release refers to it by then.
    async fn serve_packed(&mut self, manifest: &Arc<Manifest>) -> Result<(), ErrorBody> {
        if !self.storage.store.get(manifest.artifact()).is_some_and(|held| held.is_complete()) {
            let body = failure("what was packed is not in the store any more");
            return Err(body.with_hint("nothing was published; run the same command again"));
        }
        self.input(Input::ArtifactAdded(manifest.clone())).await;
        if self.engine.fetch().view(manifest.artifact()).is_none() {
            return Err(failure("this node holds too many artifacts to serve another")
                .with_hint("retire old releases at the seed, or publish from another --data-dir"));
        }
        Ok(())
    }

    /// Starts fetching the patch base releases that are not in the store. Returns the digests of the artifacts being
    /// fetched.
    async fn fetch_bases(&mut self, bases: Vec<Arc<Release>>) -> Vec<Digest> {
        let mut fetched = Vec::new();
        for base in bases {
            if !self.engine.has_artifact(&base.artifact) {
                fetched.push(base.artifact);
                self.input(Input::Operator(OperatorCommand::Fetch(base))).await;
            }
        }
        fetched
    }

    /// Cleans up after a publication: a peer that does not follow the product removes `files` from its store. Returns a
    /// description of the staged rollout, if any, and warnings for the publisher.
    async fn finish_publish(&mut self, request: &PublishRequest, files: Vec<Digest>) -> (Option<String>, Vec<String>) {
        let is_followed = self.engine.subscriptions().iter().any(|s| s.spec.product == request.product);
        if self.config.role == NodeRole::Peer && !is_followed {
            for file in files {
                self.input(Input::Operator(OperatorCommand::DropPushed(file))).await;
            }
        }
        let view = self.engine.catalog();
        let rollout = view.and_then(|view| stages(request, view, self.now().wall));
        let paused = view.and_then(|view| pause_warning(request, view));
        (rollout, paused.into_iter().chain(self.offline_warning()).collect())
    }
}

/// A release to be signed.
type ReleaseToSign = (Arc<PreparedRelease>, Arc<PublishRequest>);

impl PublishSession {
    async fn publish(self, request: PublishRequest, release: Option<File>) -> CallResult {
        let request = Arc::new(request);
        let view = self.wait_for_seed(request.dry_run).await?;
        let mut prepared = self.pack(&request, release, view.clone()).await?;
        let followed = (request.product.clone(), request.channel.clone());
        let own = request.rollout.clone();
        let checking = self.event_loop.query(move |runtime| runtime.engine.stage_warnings(&followed, own.as_ref()));
        prepared.warnings.extend(checking.await?);
        if request.dry_run || prepared.is_published {
            let mut response = publish_view(&request, &prepared, &view, None);
            if prepared.is_published {
                response.warnings.push("it was published before, the very same; nothing was done".to_owned());
            }
            return Ok(ApiResponse::Publish(response));
        }
        self.serve(&prepared.manifest).await?;
        let prepared = Arc::new(prepared);
        if view.trusted.signers(&RoleName::releases(&request.product)).is_none() {
            self.add_product(&request.product).await?;
        }
        let (bases, mut files) = self.bases(&request, &prepared).await?;
        let prepared = Arc::new(self.make_patches(&request, &prepared, bases).await?);
        for made in &prepared.patches {
            self.serve(&made.manifest).await?;
        }
        let (timestamp_version, retired) = self
            .sign_and_submit(&request.product, Some((prepared.clone(), request.clone())), |view| {
                let new = Some((&prepared.release, &request.channel));
                Ok(retirable(view, &request.product, new, request.keep))
            })
            .await?;
        let mut response = publish_view(&request, &prepared, &view, Some(timestamp_version));
        if !retired.is_empty() {
            response.warnings.push(format!(
                "retired {}: no channel needs it, and newer versions are listed (--keep N keeps more)",
                retire::versions(&retired).join(", ")
            ));
        }
        files.extend((!prepared.was_stored).then_some(prepared.release.artifact));
        files.extend(prepared.patches.iter().map(|made| made.patch.sha256));
        let ending =
            self.event_loop.run(move |runtime| Box::pin(async move { runtime.finish_publish(&request, files).await }));
        let (rollout, warnings) = ending.await.unwrap_or_default();
        response.rollout = rollout;
        response.warnings.extend(warnings);
        if self.event_loop.is_seed()
            && let Ok(view) = self.wait_for_seed(true).await
        {
            let storage = self.event_loop.storage.clone();
            response.warnings.extend(blocking(move || ceremony::expiry_warnings(&storage.keys, &view.trusted)).await);
        }
        Ok(ApiResponse::Publish(response))
    }

    async fn retire(self, request: RetireRequest) -> CallResult {
        let product = &request.product;
        if request.dry_run {
            let view = self.wait_for_seed(true).await?;
            return Ok(ApiResponse::Retire(retire::retire_view(
                product,
                &retire::paths(&request, &view)?,
                &view,
                None,
            )));
        }
        let done = self.sign_and_submit(product, None, |view| retire::paths(&request, view)).await?;
        let view = self.wait_for_seed(false).await?;
        Ok(ApiResponse::Retire(retire::retire_view(product, &done.1, &view, Some(done.0))))
    }

    /// Delegates a new product to this publisher. Needs the targets key.
    async fn add_product(&self, product: &Product) -> Result<(), ErrorBody> {
        let product = product.clone();
        let publisher = self.keys.clone();
        let adding = self.event_loop.sign(Some(&self.reply), move |view, keys, now| {
            if view.trusted.signers(&RoleName::releases(&product)).is_some() {
                return Err(ErrorBody::new(ErrorCode::NothingToDo, format!("{product} is a product already")));
            }
            let signed = updraft_publisher::add_product(&product, &publisher, view, keys, now);
            let signed = signed.map_err(|cause| publish_error(&cause))?;
            let role = RoleName::releases(&product);
            let keys = signed.trusted.signers(&role).into_iter().flat_map(|signers| signers.keys);
            let text = keys.fold(format!("{role} is new"), |text, (id, _)| format!("{text}; the key {id} may sign"));
            let event = NodeEvent { kind: EventKind::KeysChanged, product: None, version: None, peer: None, text };
            Ok::<_, ErrorBody>(SignedChange { signed, event: Some(event), response: () })
        });
        match adding.await {
            // Another publication was faster. The next step shows whether these keys may sign for the product.
            Err(body) if body.code == ErrorCode::NothingToDo => Ok(()),
            added => added,
        }
    }

    async fn pack(
        &self,
        request: &Arc<PublishRequest>,
        release: Option<File>,
        view: Arc<CatalogView>,
    ) -> Result<PreparedRelease, ErrorBody> {
        let request = request.clone();
        let keys = self.keys.clone();
        let storage = self.event_loop.storage.clone();
        let reply = self.reply.clone();
        let packing = self.event_loop.long_blocking(move || {
            check(&request, &view, &keys, &storage.keys)?;
            let mut report = |done: &updraft_archive::ArchiveProgress| reply.progress(packing(done));
            updraft_publisher::prepare(&request, release.as_ref(), &view, &storage.store, &mut report)
                .map_err(|cause| publish_error(&cause))
        });
        packing.await?
    }

    async fn serve(&self, manifest: &Arc<Manifest>) -> Result<(), ErrorBody> {
        let artifact = *manifest.artifact();
        let manifest = manifest.clone();
        let keeping = self.event_loop.run(move |runtime| Box::pin(runtime.keep_packed(artifact)));
        // If no result arrives, the disk worker has ended, and the node with it.
        let _ = keeping.await?.await;
        self.event_loop.run(move |runtime| Box::pin(async move { runtime.serve_packed(&manifest).await })).await?
    }

    /// Returns the earlier releases from which patches are made, and the digests of the artifacts that had to be
    /// fetched for patching.
    async fn bases(
        &self,
        request: &Arc<PublishRequest>,
        prepared: &Arc<PreparedRelease>,
    ) -> Result<(PatchBases, Vec<Digest>), ErrorBody> {
        if request.no_patches || !prepared.may_have_patches() {
            return Ok((PatchBases::default(), Vec::new()));
        }
        let view = self.wait_for_seed(false).await?;
        if is_listed(&prepared.release, &view) {
            return Ok((PatchBases::default(), Vec::new()));
        }
        let wanted = request.clone();
        let new = prepared.clone();
        let known = view.clone();
        let choosing = self.event_loop.query(move |runtime| {
            let fleet = runtime.engine.fleet();
            let releases = patch_bases(&new.release, &wanted.patch_from, &known, fleet);
            PatchBases { releases, recompression: recompression_support(&wanted.product, fleet) }
        });
        let mut bases = choosing.await?;
        if self.event_loop.is_seed() || bases.releases.is_empty() {
            return Ok((bases, Vec::new()));
        }
        // Only the seed knows what the fleet runs.
        let new = Some((prepared.clone(), request.clone()));
        let mut query = self.sign_role(&request.product, new, Vec::new(), view.clone()).await?;
        query.push.asks_bases = true;
        bases.recompression = RecompressionSupport::Absent;
        if let SubmitOutcome::Bases(artifacts, recompression) = self.submit(query).await? {
            bases.recompression = recompression;
            if request.patch_from.is_empty() {
                bases.releases = artifacts
                    .iter()
                    .filter_map(|artifact| view.patch_partner(artifact, &prepared.release.id))
                    .cloned()
                    .collect();
            }
        }
        let wanted = bases.releases.clone();
        let fetching = self.event_loop.run(move |runtime| Box::pin(runtime.fetch_bases(wanted)));
        let fetched = fetching.await?;
        let since = Instant::now();
        let missing = fetched.clone();
        let poll = move |runtime: &mut Runtime| match missing.iter().find(|base| !runtime.engine.has_artifact(base)) {
            Some(base) if since.elapsed() < BASES_TIMEOUT => {
                ControlFlow::Continue(fetching_progress(&runtime.engine, base))
            }
            _ => ControlFlow::Break(Ok(())),
        };
        self.event_loop.poll_until_done(&self.reply, poll).await?;
        Ok((bases, fetched))
    }

    async fn make_patches(
        &self,
        request: &Arc<PublishRequest>,
        prepared: &PreparedRelease,
        bases: PatchBases,
    ) -> Result<PreparedRelease, ErrorBody> {
        let request = request.clone();
        let mut prepared = prepared.clone();
        let store = self.event_loop.storage.store.clone();
        let reply = self.reply.clone();
        let making = self.event_loop.long_blocking(move || {
            prepared.make_patches(&bases, &request.patch_from, &store, &mut |from| {
                let text = Some(format!("from {from}"));
                reply.progress(RequestProgress { text, ..RequestProgress::local(ProgressPhase::Patching, 0, None) });
            });
            prepared
        });
        Ok(making.await?)
    }

    /// Signs the next version of a product's role, and repeats until the seed accepts it. `retired` selects the
    /// releases to retire. Returns the timestamp version and the target paths of the retired releases.
    async fn sign_and_submit(
        &self,
        product: &Product,
        new: Option<ReleaseToSign>,
        retired: impl Fn(&CatalogView) -> Result<Vec<String>, ErrorBody>,
    ) -> Result<(u64, Vec<String>), ErrorBody> {
        // Every retry means that another publication succeeded. So the loop ends, however many publishers there are.
        loop {
            let view = self.wait_for_seed(false).await?;
            if new.as_ref().is_some_and(|(prepared, _)| is_listed(&prepared.release, &view)) {
                return Ok((view.timestamp_version(), Vec::new()));
            }
            let retired = retired(&view)?;
            let role = self.sign_role(product, new.clone(), retired.clone(), view).await?;
            if let SubmitOutcome::Published(timestamp_version) = self.submit(role).await? {
                return Ok((timestamp_version, retired));
            }
            tracing::info!(%product, "another publication came first; signing again on top of it");
        }
    }

    async fn sign_role(
        &self,
        product: &Product,
        new: Option<ReleaseToSign>,
        retired: Vec<String>,
        view: Arc<CatalogView>,
    ) -> Result<PushedRole, ErrorBody> {
        self.reply.progress(RequestProgress::local(ProgressPhase::Signing, 0, None));
        let product = product.clone();
        let keys = self.keys.clone();
        // A signer may wait for a person.
        let signing = self.event_loop.long_blocking(move || {
            let new = new.as_ref().map(|(prepared, request)| NewRelease {
                release: &prepared.release,
                patches: &prepared.patches,
                channel: &request.channel,
                rollout: request.rollout.as_ref(),
            });
            pushed::sign(&product, new, &retired, &view, &keys, wall_clock()).map_err(|cause| push_error(&cause, &keys))
        });
        signing.await?
    }
}

/// Whether the metadata already lists this release with the same artifact. The seed may have completed the push of a
/// publisher that was killed.
fn is_listed(release: &Release, view: &CatalogView) -> bool {
    view.releases.iter().any(|listed| listed.path == release.path && listed.artifact == release.artifact)
}
