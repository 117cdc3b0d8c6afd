//! The path of every request, local or remote: the permission check, the handler, and the audit trail.

use std::fs::File;
use std::sync::Arc;

use tokio::sync::mpsc;
use updraft_api::ApiCall;
use updraft_api::operations::{ApiRequest, ApiResponse};
use updraft_api::permission::CallerScope;
use updraft_platform::tasks::spawn;

use super::calls::{CallHandler, CallResult};
use super::handlers::AuthorizedCall;
use crate::runtime::event_loop::EventLoop;

/// Serves local API requests until the node stops.
pub(crate) async fn serve(event_loop: EventLoop, mut calls: mpsc::Receiver<ApiCall>) {
    while let Some(ApiCall { request, actor, files, signers, reply }) = calls.recv().await {
        let reply = Arc::new(reply);
        let call = CallHandler::new(&event_loop, actor, reply.clone(), signers);
        spawn(async move {
            let is_endless = matches!(&request, ApiRequest::Events(events) if events.follow);
            let result = dispatch(call, CallerScope::Local, request, files).await;
            if !is_endless {
                reply.finish(result);
            }
        });
    }
}

/// Runs a request that `scope` permits. Audits a change whose handler has not.
pub(super) async fn dispatch(
    call: CallHandler,
    scope: CallerScope,
    request: ApiRequest,
    files: Vec<File>,
) -> CallResult<ApiResponse> {
    scope.authorize(&request.permission())?;
    let call = CallHandler { audit_entry: request.audit_entry(), ..call };
    let response = request.pass_to(AuthorizedCall { call: call.clone(), scope, files: files.into_iter() }).await?;
    if !call.event_loop.has_audited() {
        call.audit().await;
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use updraft_api::members::GuestsRequest;
    use updraft_api::messages::ErrorCode;
    use updraft_api::reply;
    use updraft_api::requests::{ForgetNodeRequest, GcRequest, HistoryRequest};
    use updraft_config::{NodeConfig, NodeRole};
    use updraft_engine::io::{Actor, EventKind, NodeEvent};
    use updraft_protocol::members::{TicketClaims, TicketRole};
    use updraft_protocol::time::UtcTime;

    use super::*;
    use crate::runtime::startup::open::NodeStorage;
    use crate::runtime::{RunningNode, start_offline};

    async fn seed() -> (tempfile::TempDir, RunningNode) {
        let scratch = tempfile::tempdir().expect("a directory");
        drop(NodeStorage::create(scratch.path(), &["app".parse().expect("a name")]).expect("a new repository"));
        let config = NodeConfig::new(scratch.path(), NodeRole::Seed).expect("valid");
        (scratch, start_offline(config).await.expect("started"))
    }

    async fn run(node: &RunningNode, scope: CallerScope, request: impl Into<ApiRequest>) -> CallResult<ApiResponse> {
        let actor = Actor { user: Some("anna".to_owned()), ..Actor::default() };
        let (reply, _receiver) = reply::channel();
        let call = CallHandler::new(&node.event_loop, actor, Arc::new(reply), Vec::new());
        dispatch(call, scope, request.into(), Vec::new()).await
    }

    fn watcher_of_app() -> CallerScope {
        let mut claims = TicketClaims::new("ci".parse().expect("a name"), 0);
        claims.role = TicketRole::Watch;
        claims.products.insert("app".parse().expect("a name"));
        CallerScope::Ticket(Arc::new(claims))
    }

    #[tokio::test]
    async fn each_change_is_audited_once_and_nothing_else_is() {
        let (_scratch, node) = seed().await;
        run(&node, CallerScope::Local, GuestsRequest::all()).await.expect("its handler audits it");
        run(&node, CallerScope::Local, GcRequest { dry_run: true }).await.expect("a preview");
        run(&node, CallerScope::Local, ForgetNodeRequest { node: "nobody".to_owned() }).await.expect_err("unknown");
        let refusal = run(&node, watcher_of_app(), GcRequest { dry_run: false }).await.expect_err("not permitted");
        assert_eq!(refusal.code, ErrorCode::BlockedByPolicy);
        run(&node, CallerScope::Local, GcRequest { dry_run: false }).await.expect("the dispatcher audits it");
        let trail = node.call(HistoryRequest { product: None, limit: 10, audit: true }).await.expect("read");
        let kinds: Vec<_> = trail.entries.into_iter().map(|entry| entry.kind).collect();
        assert_eq!(kinds, [EventKind::OperatorRequest, EventKind::GuestsChanged].map(|kind| kind.to_string()));
    }

    #[tokio::test]
    async fn the_scope_of_a_ticket_applies_before_the_limit() {
        let (_scratch, node) = seed().await;
        for product in ["app", "other"] {
            let event = NodeEvent {
                kind: EventKind::Published,
                product: product.parse().ok(),
                version: None,
                peer: None,
                text: String::new(),
            };
            node.event_loop.storage.state.append_history(&event, &Actor::default(), UtcTime::EPOCH).expect("written");
        }
        for (product, expected) in [(None, "app".parse().ok()), ("other".parse().ok(), None)] {
            let response = run(&node, watcher_of_app(), HistoryRequest { product, limit: 1, audit: false }).await;
            let Ok(ApiResponse::History(mut history)) = response else { panic!("{response:?}") };
            assert_eq!(history.entries.pop().and_then(|entry| entry.product), expected);
        }
    }
}
