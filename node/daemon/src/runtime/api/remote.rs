//! Requests of the local API from operators on other machines, over their session with the seed.
//!
//! The seed looks the operator's ticket up in its register at each request. A request that `authorize` does not name
//! is refused, so a new route is closed by default.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

use serde_json::Value;
use tokio::sync::oneshot;
use updraft_api::messages::{ApiRequest, ApiResponse, ErrorBody, ErrorCode};
use updraft_api::reply;
use updraft_engine::io::{Actor, Input, OperatorCommand, SwarmEffect, SwarmInput};
use updraft_engine::publish::policy::{ChannelChange, ChannelSettings};
use updraft_platform::tasks::spawn;
use updraft_protocol::limits::{MAX_META_REQUEST_BYTES, MAX_TARGETS_BYTES};
use updraft_protocol::members::{TicketClaims, TicketRole};
use updraft_protocol::meta::{MetaFile, MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;

use super::calls::{CallHandler, CallResult, failure};
use crate::runtime::{RunningNode, Runtime};

/// The bit that is set in the ids of these requests, and in none of the engine's.
const REMOTE_ID_BIT: u64 = 1 << 62;
/// Maximum number of machines in one response, which must arrive within the timeout of a request.
const MAX_REMOTE_NODES: u32 = 200;

/// The requests that this node has sent to its seed, by id.
pub(in crate::runtime) type RemoteCalls = BTreeMap<u64, oneshot::Sender<Result<MetaResponse, String>>>;

fn forbidden(text: &str, hint: &str) -> ErrorBody {
    ErrorBody::new(ErrorCode::BlockedByPolicy, text).with_hint(hint)
}

/// The error for a ticket that is no operator's.
pub fn no_operator() -> ErrorBody {
    forbidden(
        "this ticket gives no access to the seed's commands",
        "make one at the seed: updraft ticket --name NAME --may watch",
    )
}

/// Checks that the holder of a ticket may make `request`, and limits a query of the fleet to the ticket's products.
fn authorize(claims: &TicketClaims, mut request: ApiRequest) -> Result<ApiRequest, ErrorBody> {
    let at_seed = || forbidden("no ticket permits this command", "run it at the seed");
    match &mut request {
        _ if !claims.role.is_operator() => return Err(no_operator()),
        ApiRequest::Status { .. }
        | ApiRequest::Releases { .. }
        | ApiRequest::History { .. }
        | ApiRequest::Channels { .. } => {}
        ApiRequest::Fleet(query) => {
            query.limit = query.limit.min(MAX_REMOTE_NODES);
            query.scope = Some(Box::new(claims.clone()));
        }
        ApiRequest::ChangeChannel(request) => {
            let is_promotion = |settings: &ChannelSettings| {
                ChannelSettings { release: None, rollout: None, ..settings.clone() } == ChannelSettings::default()
            };
            match &request.change {
                ChannelChange::Pause { .. }
                | ChannelChange::Resume { .. }
                | ChannelChange::Advance { .. }
                | ChannelChange::Rollback { .. } => {}
                ChannelChange::Set(settings) if is_promotion(settings) => {}
                _ => return Err(at_seed()),
            }
            if claims.role != TicketRole::Rollout {
                return Err(forbidden("this ticket may only watch", "it takes one that was made with --may rollout"));
            }
            if !claims.covers_channel(&request.product, &request.channel) {
                return Err(forbidden(
                    "this ticket is not for that product or channel",
                    "`updraft ticket --list` at the seed shows its terms",
                ));
            }
        }
        _ => return Err(at_seed()),
    }
    Ok(request)
}

/// Removes from a response what is about other products than those of the ticket.
fn redact(claims: &TicketClaims, response: &mut ApiResponse) {
    match response {
        _ if claims.products.is_empty() => {}
        ApiResponse::Channels(view) => view.channels.retain(|row| claims.covers_channel(&row.product, &row.channel)),
        ApiResponse::Releases(view) => view.releases.retain(|row| claims.covers(&row.product)),
        ApiResponse::History(view) => {
            view.entries.retain(|row| row.product.as_ref().is_some_and(|product| claims.covers(product)));
        }
        ApiResponse::Status(view) => (view.subscriptions, view.artifacts, view.warnings) = Default::default(),
        _ => {}
    }
}

async fn serve(handler: &CallHandler, claims: &TicketClaims, text: &str) -> CallResult {
    let request =
        serde_json::from_str(text).map_err(|error| failure(format!("the seed cannot read the request: {error}")))?;
    let mut response = handler.dispatch(authorize(claims, request)?, Vec::new()).await?;
    redact(claims, &mut response);
    Ok(response)
}

fn respond(channel: u64, result: &CallResult) -> SwarmEffect {
    let json = serde_json::to_vec(result).ok().filter(|json| json.len() as u64 <= MAX_TARGETS_BYTES);
    let too_long = || MetaResponse::Refused { reason: "the response is too long; ask for less".to_owned() };
    SwarmEffect::RespondMeta { channel, response: json.map_or_else(too_long, MetaResponse::File) }
}

impl Runtime {
    /// Handles an input that is an operator's request, or the response to one. Returns any other input.
    pub(in crate::runtime) async fn intercept_remote(&mut self, input: Input) -> Option<Input> {
        match input {
            Input::Swarm(SwarmInput::MetaRequested {
                channel,
                peer,
                request: MetaRequest { file: MetaFile::Api(text), .. },
            }) => {
                if let Some(refusal) = self.serve_remote(channel, &peer, text) {
                    self.swarm_effect(refusal).await;
                }
            }
            Input::Swarm(SwarmInput::MetaResponded { request_id, result, .. }) if request_id & REMOTE_ID_BIT != 0 => {
                _ = self.remote_calls.remove(&request_id).map(|caller| caller.send(result));
            }
            other => return Some(other),
        }
        None
    }

    /// Begins to serve the request of an operator. Returns the refusal for any other peer.
    fn serve_remote(&self, channel: u64, peer: &PeerId, text: String) -> Option<SwarmEffect> {
        let Some(claims) = self.engine.operator_claims(peer, self.now().wall).cloned() else {
            return Some(respond(channel, &Err(no_operator())));
        };
        let event_loop = self.event_loop.acting_for(Actor { ticket: Some(claims.ticket.clone()), ..Actor::default() });
        spawn(async move {
            // The request would be cancelled without its receiver.
            let (reply, _receiver) = reply::channel();
            let handler = CallHandler { event_loop, reply: Arc::new(reply), signers: Vec::new() };
            let response = respond(channel, &serve(&handler, &claims, &text).await);
            // Fails only while the node stops.
            let _ = handler.event_loop.run(|runtime| Box::pin(runtime.swarm_effect(response))).await;
        });
        None
    }

    /// Sends a request to the seed, which must be connected.
    async fn send_remote(&mut self, request: MetaRequest, caller: oneshot::Sender<Result<MetaResponse, String>>) {
        let seeds = self.engine.listed_seeds();
        let Some(peer) = self.engine.ready_peers().into_iter().find(|peer| seeds.contains(peer)) else { return };
        self.request_count += 1;
        let request_id = self.request_count | REMOTE_ID_BIT;
        self.remote_calls.insert(request_id, caller);
        self.swarm_effect(SwarmEffect::RequestMeta { request_id, peer, request }).await;
    }
}

impl RunningNode {
    /// Sends a request to this node's seed, and returns its response.
    ///
    /// # Errors
    ///
    /// If the seed cannot be reached, or refuses the request.
    pub async fn call_seed(&self, request: &ApiRequest) -> Result<Value, ErrorBody> {
        let file = MetaFile::Api(serde_json::to_string(request).map_err(failure)?);
        let request = MetaRequest { repository: self.event_loop.storage.repository, file, limit: None };
        if request.encode().len() as u64 > MAX_META_REQUEST_BYTES {
            return Err(ErrorBody::new(ErrorCode::Usage, "the request is too long to be sent to the seed"));
        }
        let since = Instant::now();
        let (caller, response) = oneshot::channel();
        loop {
            self.event_loop.input(Input::Operator(OperatorCommand::DialSeed)).await?;
            match self.event_loop.query(move |runtime| runtime.poll_seed(since.elapsed())).await? {
                ControlFlow::Break(found) => break found.map(drop)?,
                ControlFlow::Continue(_) => tokio::time::sleep(crate::runtime::QUICK_TICK).await,
            }
        }
        self.event_loop.run(|runtime| Box::pin(runtime.send_remote(request, caller))).await?;
        match response.await.unwrap_or_else(|_| Err("the session has ended".to_owned())) {
            Ok(MetaResponse::File(json)) => serde_json::from_slice(&json).map_err(failure)?,
            Ok(MetaResponse::Refused { reason }) => Err(failure(format!("the seed refuses it: {reason}"))),
            Ok(_) => Err(failure("the seed does not know such requests")),
            Err(reason) => {
                let body = ErrorBody::new(ErrorCode::NodeUnreachable, format!("the seed did not respond: {reason}"));
                Err(body.with_hint("a change may have been made all the same; `updraft history` shows it"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use updraft_api::routes::{ROUTES, decode};

    use super::*;

    fn claims(role: TicketRole, products: &[&str]) -> TicketClaims {
        let products = products.iter().map(|name| name.parse().expect("a product")).collect();
        TicketClaims { role, products, ..TicketClaims::new("ci".parse().expect("a name"), 0) }
    }

    fn change(change: &Value) -> ApiRequest {
        let body = json!({"product": "app", "channel": "stable", "change": change});
        decode("POST", "/v1/change_channel", body.to_string().as_bytes()).expect("valid")
    }

    /// A valid request for a route.
    fn sample(method: &str, name: &str) -> ApiRequest {
        let bodies = [
            json!({}),
            json!({"product": "app"}),
            json!({"product": "app", "reason": "x"}),
            json!({"name": "x"}),
            json!({"peer": "x"}),
            json!({"path": "/x"}),
            json!({"node": "x"}),
            json!({"node": "x", "change": "retry"}),
            json!({"admitted": true}),
            json!({"path": "/x", "product": "app", "version": "1.0.0", "channel": "stable", "platform": "any", "level": 3}),
            json!({"product": "app", "channel": "stable", "change": {"pause": {}}}),
        ];
        let targets = [format!("/v1/{name}"), format!("/v1/{name}?limit=1")];
        let mut tries = targets.iter().flat_map(|target| bodies.iter().map(move |body| (target, body.to_string())));
        tries
            .find_map(|(target, body)| decode(method, target, body.as_bytes()).ok())
            .unwrap_or_else(|| panic!("add a body for {name}"))
    }

    #[test]
    fn every_route_is_closed_to_every_kind_of_ticket_unless_it_is_named_here() {
        let open = |role| -> Vec<&str> {
            let is_open = |(method, name): &(&str, &str)| authorize(&claims(role, &[]), sample(method, name)).is_ok();
            ROUTES.into_iter().filter(is_open).map(|(_, name)| name).collect()
        };
        let queries = ["status", "releases", "history", "channels", "fleet"];
        assert!(open(TicketRole::Machine).is_empty() && open(TicketRole::Customer).is_empty());
        assert_eq!(open(TicketRole::Watch), queries);
        assert_eq!(open(TicketRole::Rollout), [&queries[..], &["change_channel"]].concat());
    }

    #[test]
    fn a_rollout_ticket_moves_the_releases_of_its_products_and_changes_no_rule() {
        let permits =
            |products: &[&str], body: Value| authorize(&claims(TicketRole::Rollout, products), change(&body)).is_ok();
        assert!(permits(&["app"], json!({"set": {"release": "1.0.0"}})) && permits(&[], json!({"back": {}})));
        assert!(!permits(&["other"], json!({"pause": {}})));
        assert!(!permits(&[], json!({"set": {"release": "1.0.0", "approval": false}})));
        assert!(
            !permits(&[], json!({"set": {"floor": "9.0.0"}})) && !permits(&[], json!({"yank": {"version": "1.0.0"}}))
        );
        assert!(!permits(&[], json!({"assign": {"to": []}})));
    }
}
