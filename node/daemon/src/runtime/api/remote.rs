//! Requests of the local API from operators on other machines, over their session with the seed.
//!
//! The seed looks the operator's ticket up in its register at each request.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

use serde_json::Value;
use tokio::sync::oneshot;
use updraft_api::messages::{ErrorBody, ErrorCode};
use updraft_api::operations::{ApiRequest, ApiResponse};
use updraft_api::permission::{CallerScope, no_operator};
use updraft_api::reply;
use updraft_engine::io::{Actor, Input, OperatorCommand, SwarmEffect, SwarmInput};
use updraft_platform::tasks::spawn;
use updraft_protocol::limits::{MAX_META_REQUEST_BYTES, MAX_TARGETS_BYTES};
use updraft_protocol::members::TicketClaims;
use updraft_protocol::meta::{MetaFile, MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;

use super::calls::{CallHandler, CallResult, failure};
use super::dispatch::dispatch;
use crate::runtime::event_loop::EventLoop;
use crate::runtime::{RunningNode, Runtime};

/// The bit that is set in the ids of these requests, and in none of the engine's.
const REMOTE_ID_BIT: u64 = 1 << 62;

/// The requests that this node has sent to its seed, by id.
pub(in crate::runtime) type RemoteCalls = BTreeMap<u64, oneshot::Sender<Result<MetaResponse, String>>>;

async fn serve(event_loop: &EventLoop, claims: TicketClaims, text: &str) -> CallResult<ApiResponse> {
    let request =
        serde_json::from_str(text).map_err(|error| failure(format!("the seed cannot read the request: {error}")))?;
    let actor = Actor { ticket: Some(claims.ticket.clone()), ..Actor::default() };
    // The request would be cancelled without its receiver.
    let (reply, _receiver) = reply::channel();
    let call = CallHandler::new(event_loop, actor, Arc::new(reply), Vec::new());
    dispatch(call, CallerScope::Ticket(Arc::new(claims)), request, Vec::new()).await
}

fn respond(channel: u64, result: &CallResult<ApiResponse>) -> SwarmEffect {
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
        let event_loop = self.event_loop.clone();
        spawn(async move {
            let response = respond(channel, &serve(&event_loop, claims, &text).await);
            // Fails only while the node stops.
            let _ = event_loop.run(|runtime| Box::pin(runtime.swarm_effect(response))).await;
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
