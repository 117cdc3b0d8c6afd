//! Releases that publishers push to this seed: disk space and signing.

use updraft_api::messages::ErrorBody;
use updraft_api::reply::ReplySender;
use updraft_engine::io::{Actor, EventKind, Input, NodeEvent, PushEffect, PushInput, SignOutcome};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::draft::is_online;
use updraft_engine::publish::push_rule::{RuleError, product_of};
use updraft_engine::publish::pushed::{self, PushError};
use updraft_platform::tasks::spawn;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, ReleaseId};
use updraft_protocol::node_status::Label;
use updraft_protocol::peer::PeerId;
use updraft_protocol::push::PushRequest;
use updraft_protocol::time::UtcTime;
use updraft_protocol::units::bytes;
use updraft_publisher::keys::KeyStore;

use super::publish::rule_error;
use super::retire;
use super::signing::{SignError, SignedChange};
use crate::runtime::Runtime;
use crate::runtime::api::calls::failure;
use crate::runtime::event_loop::EventLoop;
use crate::runtime::startup::open::NodeStorage;
use crate::runtime::storage::worker::DiskJob;

/// Free disk space that must remain after a pushed artifact is stored, in bytes. With a full disk, the seed could no
/// longer sign metadata.
pub(crate) const LEAVE_FREE_BYTES: u64 = 256 * 1024 * 1024;

/// Checks that this seed can sign and has enough free space for a push.
pub(crate) fn admit(
    storage: &NodeStorage,
    artifact: Option<&Digest>,
    length: u64,
    view: &CatalogView,
) -> Result<(), String> {
    for role in view.trusted.signed_roles().into_iter().filter(is_online) {
        if let Some(signers) = view.trusted.signers(&role)
            && !storage.keys.can_sign(&signers)
        {
            return Err(format!("the seed does not have the {role} key and cannot sign; see `updraft doctor` there"));
        }
    }
    // An artifact that is here, whole or in part, has its space already.
    if length > 0 && artifact.is_none_or(|artifact| storage.store.get(artifact).is_none()) {
        let free = storage.store.available_bytes().map_err(|error| error.to_string())?;
        if length.saturating_add(LEAVE_FREE_BYTES) > free {
            return Err(format!(
                "the seed has {} of free disk space; the artifact needs {}, and {} must stay free",
                bytes(free),
                bytes(length),
                bytes(LEAVE_FREE_BYTES)
            ));
        }
    }
    Ok(())
}

/// The reason why a submitted role is not accepted.
#[derive(Debug)]
pub(crate) enum SubmitError {
    /// Another version of the role was published first.
    Overtaken,
    Failed(ErrorBody),
}

impl From<SignError> for SubmitError {
    fn from(error: SignError) -> Self {
        Self::Failed(error.into())
    }
}

impl Runtime {
    pub(crate) async fn push_effect(&mut self, effect: PushEffect) {
        match effect {
            PushEffect::Admit { number, artifact, length } => {
                let Some(view) = self.engine.catalog().cloned() else { return };
                self.disk_job(DiskJob::AdmitPush { number, artifact, length, view }).await;
            }
            PushEffect::Sign { number, peer, ticket, push, file } => self.sign_push(number, peer, ticket, push, file),
        }
    }

    fn sign_push(&self, number: u64, peer: PeerId, ticket: Option<Label>, push: PushRequest, file: Vec<u8>) {
        let event_loop = self.event_loop.acting_for(Actor { ticket, ..Actor::default() });
        spawn(async move {
            let outcome = match event_loop.publish_role(None, Some(peer), push, file).await {
                Ok(_) => SignOutcome::Done,
                Err(SubmitError::Overtaken) => SignOutcome::Overtaken,
                Err(SubmitError::Failed(body)) => {
                    SignOutcome::Failed(format!("the seed could not sign it: {}", body.message))
                }
            };
            // A stopping node forgets its pushes.
            let _ = event_loop.input(Input::Push(PushInput::Signed { number, outcome })).await;
        });
    }
}

impl EventLoop {
    /// Publishes `file`, a publisher's signed role metadata, and returns the new timestamp version. `peer` is the
    /// publisher's node, or `None` for a local publisher.
    pub(super) async fn publish_role(
        &self,
        client: Option<&ReplySender>,
        peer: Option<PeerId>,
        push: PushRequest,
        file: Vec<u8>,
    ) -> Result<u64, SubmitError> {
        let ticket = self.actor.ticket.clone();
        let signing = self
            .sign(client, move |view, keys, now| sign(peer.as_ref(), ticket.as_ref(), &push, &file, view, keys, now));
        let (timestamp_version, alarm) = signing.await?;
        if let Some(alarm) = alarm {
            // Fails only while the node stops.
            let _ = self.acting_for(Actor::default()).run(move |runtime| Box::pin(runtime.emit(alarm))).await;
        }
        Ok(timestamp_version)
    }
}

/// The alarm for a release that begins to wait on `channel`, whose policy is still that of `view`.
fn approval_alarm(id: &ReleaseId, channel: &Channel, view: &CatalogView) -> Option<NodeEvent> {
    let ReleaseId { product, version, .. } = id.clone();
    let policy = view.channels.get(&(product.clone(), channel.clone()))?;
    let text = format!(
        "{product} {version} waits for approval; `updraft channel promote {product} {version} --to {channel}` approves it"
    );
    let is_new = policy.needs_approval && !policy.awaits_approval(&version);
    is_new.then_some(NodeEvent {
        kind: EventKind::ReleaseWaits,
        product: Some(product),
        version: Some(version),
        peer: None,
        text,
    })
}

/// Adds `file` to the next metadata set as it is, and signs the set. The response is the new timestamp version, and the
/// alarm for a release that waits.
fn sign(
    peer: Option<&PeerId>,
    ticket: Option<&Label>,
    push: &PushRequest,
    file: &[u8],
    view: &CatalogView,
    keys: &KeyStore,
    now: UtcTime,
) -> Result<SignedChange<(u64, Option<NodeEvent>)>, SubmitError> {
    let (signed, verified) = pushed::accept(push, file, ticket, view, keys, now).map_err(|cause| match &cause {
        PushError::Rule(RuleError::NotNext { .. }) => SubmitError::Overtaken,
        PushError::Rule(rule) => SubmitError::Failed(rule_error(rule)),
        _ => SubmitError::Failed(failure(cause)),
    })?;
    let product = product_of(&push.role);
    let (kind, version, text) = match (&verified.release, &push.release) {
        (Some(release), Some(pushed)) => {
            let text = format!("published {} on {}, sha256 {}", release.id, pushed.channel, release.artifact.short());
            (EventKind::Published, Some(release.id.version.clone()), text)
        }
        _ if verified.retired.is_empty() => (EventKind::Published, None, format!("{} was renewed", push.role)),
        _ => {
            let versions = retire::versions(&verified.retired).join(", ");
            let name = product.as_ref().map_or("", |product| product.as_str());
            (EventKind::ReleasesRetired, None, format!("retired {name} {versions}"))
        }
    };
    let text = peer.map_or(text.clone(), |peer| format!("{text}, signed and pushed by {peer}"));
    let event = NodeEvent { kind, product, version, peer: peer.cloned(), text };
    let new = verified.release.as_ref().zip(push.release.as_ref());
    let alarm = new.and_then(|(release, pushed)| approval_alarm(&release.id, &pushed.channel, view));
    let response = (signed.version().unwrap_or(0), alarm);
    Ok(SignedChange { signed, event: Some(event), response })
}
