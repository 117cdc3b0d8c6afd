//! Writes a fetched artifact to the path that an operator requested. If the artifact turns out to be damaged, the
//! client waits while it is fetched again.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use semver::Version;
use updraft_api::messages::{ApiResponse, ErrorBody, ErrorCode, ProgressPhase, RequestProgress};
use updraft_api::reply::ReplySender;
use updraft_api::results::FetchView;
use updraft_api::views::Schema;
use updraft_engine::io::{EventKind, Input, NodeEvent, OperatorCommand};
use updraft_platform::access;
use updraft_platform::atomic::{parent_of, persist, with_temp_name};
use updraft_platform::file::{create_new, set_mode};
use updraft_platform::tasks::blocking;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Platform, Product};
use updraft_protocol::release::Release;
use updraft_store::{ArtifactHandle, Store};

use crate::runtime::Runtime;
use crate::runtime::api::calls::{CallHandler, CallResult, failure};
use crate::runtime::api::views;

/// Maximum number of attempts to deliver an artifact that another process keeps changing.
const MAX_TRIES: u32 = 3;

/// Number of bytes copied between two progress reports.
const PART_BYTES: u64 = 8 << 20;

/// The file to which an operator wants a fetched artifact written.
#[derive(Debug, Clone)]
pub(crate) struct OutputFile {
    pub(crate) path: PathBuf,
    /// The empty file at `path`, if the client has created it. The node itself may lack permission to write to `path`,
    /// or see another file system.
    pub(crate) file: Option<Arc<File>>,
}

enum DeliveryOutcome {
    Written(PathBuf),
    /// The pieces with these indices were damaged on the disk.
    Damaged(Vec<u32>),
}

impl CallHandler {
    pub(crate) async fn fetch(
        &self,
        product: Product,
        version: Option<Version>,
        platform: Option<Platform>,
        output: Option<OutputFile>,
    ) -> CallResult {
        let find = move |runtime: &mut Runtime| runtime.find_release(&product, version.as_ref(), platform.as_ref());
        let release = self.event_loop.query(find).await??;
        let path = self.deliver(&release, output).await?;
        let product = release.id.product.clone();
        let platform = release.id.platform.clone();
        let version = release.id.version.to_string();
        let sha256 = release.artifact;
        let size_bytes = release.length;
        Ok(ApiResponse::Fetch(FetchView { schema: Schema, product, version, platform, path, sha256, size_bytes }))
    }

    /// Fetches an artifact and writes it to `output`. Returns the output path, or the artifact's path in the store if
    /// `output` is `None`.
    async fn deliver(&self, release: &Arc<Release>, output: Option<OutputFile>) -> Result<PathBuf, ErrorBody> {
        let event_loop = &self.event_loop;
        let artifact = release.artifact;
        event_loop.input(Input::Operator(OperatorCommand::Fetch(release.clone()))).await?;
        for _ in 0..MAX_TRIES {
            let poll = move |runtime: &mut Runtime| {
                if runtime.engine.has_artifact(&artifact) {
                    ControlFlow::Break(Ok(()))
                } else {
                    ControlFlow::Continue(views::fetch_progress(&runtime.engine, &artifact))
                }
            };
            event_loop.poll_until_done(&self.reply, poll).await?;
            let store = event_loop.storage.store.clone();
            let output = output.clone();
            let reply = self.reply.clone();
            match blocking(move || put(&store, &artifact, output, &reply)).await? {
                DeliveryOutcome::Written(path) => return Ok(path),
                // The artifact was changed only for a moment.
                DeliveryOutcome::Damaged(lost) if lost.is_empty() => {}
                DeliveryOutcome::Damaged(lost) => {
                    let release = release.clone();
                    event_loop.run(move |runtime| Box::pin(runtime.repair(release, lost))).await?;
                    if event_loop.is_seed() {
                        // A seed may have lost pieces that no other node has.
                        break;
                    }
                }
            }
        }
        let body = ErrorBody::new(ErrorCode::VerificationFailed, "the artifact in the store is damaged");
        Err(body.with_hint("check the disk, and fetch it again: what is damaged comes from peers that have it"))
    }
}

impl Runtime {
    /// Starts verifying each artifact that the HTTP server suspects of having changed on disk.
    pub(crate) async fn check_suspects(&mut self) {
        for artifact in self.http_backend.take_suspects() {
            let reason = "it was changed or corrupted on disk".to_owned();
            self.input(Input::ArtifactSuspect { artifact, reason }).await;
        }
    }

    /// Fetches damaged pieces again.
    async fn repair(&mut self, release: Arc<Release>, lost: Vec<u32>) {
        let text = format!("{} pieces were damaged or changed on disk: they are fetched again", lost.len());
        let product = Some(release.id.product.clone());
        let version = Some(release.id.version.clone());
        self.emit(NodeEvent { kind: EventKind::Alarm, product, version, peer: None, text }).await;
        self.input(Input::ArtifactChecked { artifact: release.artifact, lost }).await;
        self.input(Input::Operator(OperatorCommand::Fetch(release))).await;
    }
}

/// Writes an artifact to `output`. Without an `output`, only returns the artifact's path in the store. Blocks on the
/// disk.
fn put(
    store: &Store,
    artifact: &Digest,
    output: Option<OutputFile>,
    reply: &ReplySender,
) -> Result<DeliveryOutcome, ErrorBody> {
    let artifact = store.get(artifact).ok_or_else(|| failure("the artifact is not in the store any more"))?;
    let Some(output) = output else { return Ok(DeliveryOutcome::Written(artifact.path().to_owned())) };
    if write_out(&artifact, &output, reply)? {
        return Ok(DeliveryOutcome::Written(output.path));
    }
    if let Err(error) = artifact.verify() {
        tracing::error!(%error, "an artifact could not be checked");
    }
    Ok(DeliveryOutcome::Damaged(artifact.have().iter_missing().collect()))
}

/// Copies a complete artifact to `output`. Returns `false` if the stored bytes are corrupt.
fn write_out(artifact: &ArtifactHandle, output: &OutputFile, reply: &ReplySender) -> Result<bool, ErrorBody> {
    let path = &output.path;
    let failed =
        |cause: io::Error| failure(format!("cannot write {}: {}", path.display(), access::explain(path, &cause)));
    if let Some(file) = &output.file {
        file.set_len(0).and_then(|()| (&**file).rewind()).map_err(failed)?;
        let is_whole = copy(artifact, file, reply).and_then(|whole| file.sync_all().map(|()| whole));
        return is_whole.map_err(failed);
    }
    let (file, temp) = with_temp_name(parent_of(path), |name| create_new(name, 0o600)).map_err(failed)?;
    if !copy(artifact, &file, reply).map_err(failed)? {
        return Ok(false);
    }
    file.sync_all().map_err(failed)?;
    set_mode(&file, 0o644).map_err(failed)?;
    drop(file);
    persist(temp, path).map_err(failed)?;
    Ok(true)
}

/// Copies an artifact to the file `to`, in the kernel where possible. Returns `false` if the artifact is corrupt, or is
/// modified during the copy.
fn copy(artifact: &ArtifactHandle, mut to: &File, reply: &ReplySender) -> io::Result<bool> {
    let source = File::open(artifact.path())?;
    let total = artifact.manifest().length();
    let before = source.metadata()?.modified()?;
    let mut done = 0;
    while done < total {
        let part = PART_BYTES.min(total - done);
        if artifact.check(&(done..done + part)).is_err() || io::copy(&mut (&source).take(part), &mut to)? < part {
            return Ok(false);
        }
        done += part;
        reply.progress(RequestProgress::local(ProgressPhase::Writing, done, Some(total)));
    }
    Ok(source.metadata()?.modified()? == before)
}
