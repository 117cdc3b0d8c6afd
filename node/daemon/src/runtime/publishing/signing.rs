//! The one path on which the signed metadata of the repository changes.
//!
//! ```text
//! wait until this seed may sign ─▶ sign ─▶ write to disk ─▶ commit and notify peers ─▶ history ─▶ response
//! ```
//!
//! Changes are made one at a time, each on top of the previous one, because two metadata sets with the same version
//! look like a stolen key. For the same reason, a metadata set is on disk before any node receives it: after a crash,
//! this seed must not sign that version again with other contents. The event loop blocks on none of these steps.
//!
//! A seed that shares a bucket writes the metadata set to the bucket first: only then is it certain that no other seed
//! signs the same version (`failover.rs`).

use std::sync::Arc;

use tokio::sync::oneshot;
use updraft_api::messages::{ErrorBody, ErrorCode, ProgressPhase, RequestProgress};
use updraft_api::reply::ReplySender;
use updraft_config::NodeRole;
use updraft_engine::SigningReadiness;
use updraft_engine::io::{Actor, Effect, EventKind, Input, NodeEvent, SaveItem, StoreEffect};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::metadata::memory::MetadataMemory;
use updraft_engine::publish::draft::is_online;
use updraft_engine::publish::push_rule::product_of;
use updraft_engine::publish::signed::SignedMetadata;
use updraft_platform::tasks::{blocking, spawn};
use updraft_protocol::names::{Product, ReleaseId};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{RoleName, TrustedMetadata, Verified};
use updraft_publisher::keys::KeyStore;
use updraft_store::SignedSet;

use super::publish::publish_error;
use crate::runtime::event_loop::{EventLoop, NodeStopping};
use crate::runtime::failover::FailoverError;
use crate::runtime::monitoring::trace;
use crate::runtime::startup::open::wall_clock;
use crate::runtime::storage::worker::DiskJob;
use crate::runtime::{Runtime, TICK};

/// A newly signed metadata set that has not been saved yet, with its history entry and response.
#[derive(Debug)]
pub(crate) struct SignedChange<T> {
    pub(crate) signed: SignedMetadata,
    /// The history entry for the change; `None` if only expiry dates changed.
    pub(crate) event: Option<NodeEvent>,
    /// The response to the request, sent once the new metadata set is in effect.
    pub(crate) response: T,
}

/// The reason why a change of the signed metadata failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SignError {
    #[error("this node is a peer; only a seed signs releases, channels and keys")]
    NotASeed,
    #[error("the seed has no verified repository")]
    NoRepository,
    #[error("{reason}")]
    Refused { reason: String, hint: &'static str },
    #[error("{0} was published before with other contents, and every node remembers")]
    Altered(String),
    /// The seed has the root of this version, but lacks an earlier root of the chain. Signing on top of an older root
    /// would create a second root with a version that peers already have.
    #[error("this seed signs nothing: it has root {0}, and lacks a root that leads to it")]
    LacksRoot(u64),
    #[error(transparent)]
    Failover(#[from] FailoverError),
    #[error("the signed metadata could not be saved: {0}")]
    NotSaved(String),
    #[error("this seed itself did not accept the new metadata")]
    NotAccepted,
    #[error("the node is stopping")]
    Stopping,
    #[error("the client has disconnected")]
    Cancelled,
}

impl From<NodeStopping> for SignError {
    fn from(NodeStopping: NodeStopping) -> Self {
        Self::Stopping
    }
}

impl From<SignError> for ErrorBody {
    fn from(error: SignError) -> Self {
        let code = match error {
            SignError::Refused { .. } => ErrorCode::BlockedByPolicy,
            _ => ErrorCode::Error,
        };
        let hint = match error {
            SignError::NotASeed => "run this at the seed, or with its --data-dir",
            SignError::NoRepository => "updraft doctor shows what is wrong with its metadata",
            SignError::Refused { hint, .. } => hint,
            SignError::Altered(_) => "releases are never replaced; choose a higher version",
            SignError::LacksRoot(_) => {
                "restart the seed while a peer is connected, which has the missing root; or restore the metadata directory from a backup"
            }
            SignError::Failover(FailoverError::NotLeader(_)) => {
                "run this at that seed; the log of this one says how to have it take over"
            }
            SignError::Failover(_) => "nothing was changed; run the same command again when that is fixed",
            SignError::NotSaved(_) => "peers were not notified; free some space, restart the seed and try again",
            SignError::NotAccepted => "updraft events shows why",
            SignError::Stopping => "nothing was changed; try again when it runs",
            SignError::Cancelled => "nothing was changed",
        };
        Self::new(code, error.to_string()).with_hint(hint)
    }
}

/// Finds a release that `next` adds or changes although its machines got other contents under that version
/// before. Returns `None` if there is no such release.
fn altered_release(before: &TrustedMetadata, next: &TrustedMetadata, memory: &MetadataMemory) -> Option<String> {
    let is_altered = |role: &RoleName| {
        let listed = before.role(role);
        let targets = &next.role(role)?.targets;
        let (path, _) = targets.iter().find(|(path, target)| {
            let is_new = listed.and_then(|listed| listed.targets.get(*path)) != Some(*target);
            is_new
                && (!memory.permits(path, target) || memory.replaces_build(path, |other| targets.contains_key(other)))
        })?;
        Some(ReleaseId::from_path(path).map_or_else(|_| path.clone(), |(id, _)| id.to_string()))
    };
    next.signed_roles().iter().filter(|role| product_of(role).is_some()).find_map(is_altered)
}

impl Runtime {
    /// Returns the current catalog, on which this seed builds the next metadata set. Fails at a peer, or if there is no
    /// verified repository.
    pub(crate) fn own_catalog(&self) -> Result<&Arc<CatalogView>, SignError> {
        if self.config.role != NodeRole::Seed {
            return Err(SignError::NotASeed);
        }
        self.engine.catalog().ok_or(SignError::NoRepository)
    }

    /// Returns the current catalog like [`Self::own_catalog`], but also fails while signing is blocked until an
    /// operator steps in.
    pub(crate) fn catalog_to_sign(&self) -> Result<&Arc<CatalogView>, SignError> {
        let view = self.own_catalog()?;
        match self.engine.signing(self.now()) {
            SigningReadiness::Refused { reason, hint } => Err(SignError::Refused { reason, hint }),
            SigningReadiness::Ready | SigningReadiness::Waiting(_) => Ok(view),
        }
    }

    /// Checks that the newly `signed` metadata set still directly follows the current one, and alters no published
    /// release.
    fn check_signed(&self, before: &TrustedMetadata, signed: &TrustedMetadata) -> Result<(), SignError> {
        let view = self.engine.catalog();
        let digest = |trusted: &TrustedMetadata| trusted.timestamp().map(Verified::signed_digest);
        // A member may have read the new metadata set from the bucket, and sent it to this seed.
        let is_current = view.is_some_and(|view| digest(&view.trusted) == digest(signed));
        if !is_current && view.map(|view| view.trusted.versions()) != Some(before.versions()) {
            return Err(SignError::NotAccepted);
        }
        altered_release(before, signed, self.engine.memory()).map_or(Ok(()), |release| Err(SignError::Altered(release)))
    }

    /// Queues a newly signed metadata set for saving. Fails if it no longer directly follows the current metadata set.
    async fn save_signed(
        &mut self,
        before: &TrustedMetadata,
        signed: &TrustedMetadata,
        set: Arc<SignedSet>,
    ) -> Result<oneshot::Receiver<Result<(), String>>, SignError> {
        self.check_signed(before, signed)?;
        let (sender, saved) = oneshot::channel();
        // The job runs after any older set that still waits to be saved.
        self.disk_job(DiskJob::Signed(set, sender)).await;
        Ok(saved)
    }

    async fn commit_signed(
        &mut self,
        signed: SignedMetadata,
        set: &SignedSet,
        event: Option<NodeEvent>,
    ) -> Result<(), SignError> {
        let next = signed.trusted.versions();
        let now = self.now();
        let mut effects =
            trace::handle(&mut self.engine, Input::Published { head: signed.head, files: signed.files }, now);
        for effect in &mut effects {
            if let Effect::Store(StoreEffect::Save(saves)) = effect {
                saves.retain(|save| match save {
                    SaveItem::Metadata { name, .. } => !set.contains_key(name),
                    SaveItem::Target { sha256, .. } => !set.contains_key(&sha256.to_string()),
                    SaveItem::Memory(_) | SaveItem::Original => true,
                });
            }
        }
        self.apply_effects(effects).await;
        if self.engine.catalog().map(|view| view.trusted.versions()) != Some(next) {
            return Err(SignError::NotAccepted);
        }
        // An HTTP request that follows the response sees the new set.
        self.refresh_view();
        if let Some(event) = event {
            self.emit(event).await;
        }
        Ok(())
    }

    /// Signs the current metadata again with a later expiry, in the background.
    pub(crate) fn renew(&self) {
        let event_loop = self.event_loop.clone();
        spawn(async move {
            let end = event_loop.sign(None, |view, keys, now| {
                let signed = updraft_publisher::renew(view, keys, now).map_err(|cause| publish_error(&cause))?;
                Ok::<_, ErrorBody>(SignedChange { signed, event: None, response: () })
            });
            if let Err(body) = end.await {
                event_loop.alarm(None, format!("the head could not be signed again: {}", body.message)).await;
            }
        });
    }

    /// Returns a warning that known peers were not queried for newer metadata before signing. `None` if this seed is
    /// online or knows no peers.
    pub(crate) fn offline_warning(&self) -> Option<String> {
        if self.is_online {
            return None;
        }
        let known = self.storage.state.known_peers().unwrap_or_default().len();
        (known > 0).then(|| {
            format!("{known} known peers were not asked for newer metadata; if this machine was restored from a backup, start the seed first and change things through it")
        })
    }
}

impl EventLoop {
    /// Calls `sign` to make the next metadata set from the current one, then saves and commits the result and notifies
    /// the peers. Changes run one at a time, in order of arrival.
    pub(crate) async fn sign<T, E>(
        &self,
        client: Option<&ReplySender>,
        sign: impl FnOnce(&CatalogView, &KeyStore, UtcTime) -> Result<SignedChange<T>, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<SignError> + Send + 'static,
    {
        let _guard = self.signing.lock().await;
        let before = self.wait_to_sign(client).await?;
        if let Some(client) = client {
            client.progress(RequestProgress::local(ProgressPhase::Signing, 0, None));
        }
        let signed = before.clone();
        let view = self.query(move |runtime| runtime.engine.view_to_sign(&signed)).await.map_err(SignError::from)?;
        let storage = self.storage.clone();
        let (next, set, keys) = blocking(move || {
            if let Some(newest) = storage.metadata.newest_root().filter(|newest| *newest > view.trusted.root().version)
            {
                return Err(E::from(SignError::LacksRoot(newest)));
            }
            let next = sign(&view, &storage.keys, wall_clock())?;
            // Load the keys now: the event loop needs them as soon as the set is in effect, and must not block on a
            // disk.
            let _ = storage.members_keys.signing_keys(&next.signed.trusted.members_keys());
            let set = Arc::new(next.signed.full_set());
            let trusted = &next.signed.trusted;
            let offline = trusted.signed_roles().into_iter().filter(|role| !is_online(role));
            let keys = offline.flat_map(|role| trusted.signed_since(&view.trusted, &role)).collect();
            Ok::<_, E>((next, set, keys))
        })
        .await?;
        let SignedChange { signed, event, response } = next;
        self.acting_for(Actor { keys, ..Actor::clone(&self.actor) })
            .publish(client, before, signed, set, event)
            .await?;
        Ok(response)
    }

    /// Saves and commits a newly signed metadata set, and notifies the peers.
    async fn publish(
        &self,
        client: Option<&ReplySender>,
        before: Arc<CatalogView>,
        signed: SignedMetadata,
        set: Arc<SignedSet>,
        event: Option<NodeEvent>,
    ) -> Result<(), SignError> {
        if let Some(lease) = &self.lease {
            let view = before.clone();
            let trusted = signed.trusted.clone();
            self.query(move |runtime| runtime.check_signed(&view.trusted, &trusted)).await??;
            lease.publish(&set, client).await?;
        }
        let trusted = signed.trusted.clone();
        let kept = set.clone();
        let saving = self
            .run(move |runtime| Box::pin(async move { runtime.save_signed(&before.trusted, &trusted, kept).await }));
        let saved = saving.await??.await;
        if let Err(reason) = saved.unwrap_or_else(|_| Err("the disk worker has ended".to_owned())) {
            if self.lease.is_none() {
                return Err(SignError::NotSaved(reason));
            }
            // Members may have read the set from the bucket: another set of the same version would contradict it.
            let text = format!("the bucket has what was just signed, and this disk does not: {reason}");
            self.alarm(None, text).await;
        }
        let publishing =
            self.run(move |runtime| Box::pin(async move { runtime.commit_signed(signed, &set, event).await }));
        publishing.await?
    }

    /// Waits until this seed may sign, and returns the current catalog. If the client disconnects before then, the
    /// change is cancelled: the publisher may have noticed that the files are wrong.
    async fn wait_to_sign(&self, client: Option<&ReplySender>) -> Result<Arc<CatalogView>, SignError> {
        loop {
            if client.is_some_and(ReplySender::is_closed) {
                return Err(SignError::Cancelled);
            }
            let state = self.query(|runtime| {
                if runtime.stop.is_cancelled() {
                    return Err(SignError::Stopping);
                }
                let view = runtime.catalog_to_sign()?.clone();
                let readiness = runtime.engine.signing(runtime.now());
                Ok(if let SigningReadiness::Waiting(reason) = readiness { Err(reason) } else { Ok(view) })
            });
            let reason = match state.await?? {
                Ok(view) => return Ok(view),
                Err(reason) => reason,
            };
            if let Some(client) = client {
                let waiting = RequestProgress::local(ProgressPhase::Waiting, 0, None);
                client.progress(RequestProgress { text: Some(reason), ..waiting });
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Raises an alarm about a failure in background work, where there is no client to receive the error.
    pub(crate) async fn alarm(&self, product: Option<Product>, text: String) {
        let event = NodeEvent { kind: EventKind::Alarm, product, version: None, peer: None, text };
        // Fails only while the node stops.
        let _ = self.run(move |runtime| Box::pin(runtime.emit(event))).await;
    }
}

#[cfg(test)]
mod tests;
