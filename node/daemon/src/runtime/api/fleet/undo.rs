//! `updraft revoke --undo`: takes revocations out of the access list.

use updraft_api::members::RevokeRequest;
use updraft_api::messages::{ApiResponse, ErrorBody, ErrorCode};
use updraft_api::results::RevokeView;
use updraft_api::views::Schema;
use updraft_engine::Engine;
use updraft_engine::io::{EventKind, NodeEvent, OperatorCommand};
use updraft_protocol::members::RevocationTarget;
use updraft_protocol::peer::PeerId;

use super::{matches_name, unique_match};
use crate::runtime::api::calls::{CallHandler, CallResult, failure};
use crate::runtime::publishing::publish::publish_error;
use crate::runtime::publishing::signing::SignedChange;

/// Maximum number of revocations that an entry of the history names.
const MAX_NAMED: usize = 10;

/// The revoked machine that an operator means.
fn find_revoked(engine: &Engine, name: &str) -> Result<PeerId, ErrorBody> {
    let recorded = engine.revoked_machines().iter();
    let called = recorded.filter(|(peer, record)| matches_name(peer, record.name.as_ref(), name));
    let whole = name.parse::<PeerId>().ok().filter(|peer| peer.ed25519().is_some());
    let peer = whole.map_or_else(|| unique_match(called.map(|(peer, _)| peer.clone()).collect(), name), Ok)?;
    match engine.revoked_machines().get(&peer).filter(|record| engine.revoked().ends(&record.claims)) {
        Some(record) if !engine.revoked().has_machine(&peer) => {
            Err(failure(format!("{name} was revoked with its ticket"))
                .with_hint(format!("undo that: updraft revoke --undo --ticket {}", record.claims.ticket)))
        }
        _ => Ok(peer),
    }
}

/// The subjects of the revocations that `request` names.
fn targets(engine: &Engine, request: &RevokeRequest) -> Result<Vec<RevocationTarget>, ErrorBody> {
    let mut targets = Vec::new();
    for name in &request.machines {
        targets.extend(
            Some(find_revoked(engine, name)?)
                .filter(|peer| engine.revoked().has_machine(peer))
                .map(RevocationTarget::Machine),
        );
    }
    let is_named = |target: &&RevocationTarget| matches!(target, RevocationTarget::Ticket { name, .. } if request.ticket.as_ref() == Some(name));
    targets.extend(engine.revoked().notices().values().map(|notice| &notice.target).filter(is_named).cloned());
    if request.unconfirmed {
        targets.extend(engine.unconfirmed_revocations().map(|notice| notice.target.clone()));
    }
    if targets.is_empty() {
        return Err(ErrorBody::new(ErrorCode::NothingToDo, "there is no such revocation"));
    }
    Ok(targets)
}

fn describe(engine: &Engine, target: &RevocationTarget) -> String {
    match target {
        RevocationTarget::Machine(peer) => {
            match engine.revoked_machines().get(peer).and_then(|record| record.name.as_ref()) {
                Some(name) => format!("the machine {name} ({})", peer.short()),
                None => format!("the machine {peer}"),
            }
        }
        RevocationTarget::Ticket { name, with_machines: true, .. } => format!("the ticket {name} with its machines"),
        RevocationTarget::Ticket { name, .. } => format!("the ticket {name}"),
        RevocationTarget::Grant { peer, .. } => format!("a grant of {peer}"),
        RevocationTarget::Once(_) | RevocationTarget::Later(_) => "a ticket for one machine".to_owned(),
    }
}

impl CallHandler {
    pub(crate) async fn undo_revocations(&self, request: RevokeRequest) -> CallResult {
        let is_preview = request.unconfirmed && !request.yes;
        let finding = self.event_loop.query(move |runtime| {
            runtime.own_catalog()?;
            runtime.members_key()?;
            let targets = targets(&runtime.engine, &request)?;
            let texts: Vec<String> = targets.iter().map(|target| describe(&runtime.engine, target)).collect();
            Ok::<_, ErrorBody>((targets, texts))
        });
        let (targets, undone) = finding.await??;
        if !is_preview {
            self.run_command(|_| Ok(OperatorCommand::UndoRevocations(targets))).await?;
            let more = if undone.len() > MAX_NAMED { ", ..." } else { "" };
            let text = format!("no longer revoked: {}{more}", undone[..undone.len().min(MAX_NAMED)].join(", "));
            let event =
                Some(NodeEvent { kind: EventKind::MemberRevoked, product: None, version: None, peer: None, text });
            let signing = self.event_loop.sign(Some(&self.reply), move |view, keys, now| {
                let signed = updraft_publisher::renew(view, keys, now).map_err(|cause| publish_error(&cause))?;
                Ok::<_, ErrorBody>(SignedChange { signed, event, response: () })
            });
            signing.await?;
        }
        let (machines, tickets, warnings) = Default::default();
        Ok(ApiResponse::Revoke(RevokeView { schema: Schema, machines, tickets, undone, warnings }))
    }
}
