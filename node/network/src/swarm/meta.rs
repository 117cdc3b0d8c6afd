//! `/updraft/meta/1`: one request and one response per stream, each bounded before it is read.
//!
//! A response may come seconds after the request. Both sides close a stream whose request stays open for
//! [`REQUEST_TIMEOUT`].

mod codec;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use libp2p::request_response::{
    Behaviour, Config, Event, InboundRequestId, Message, OutboundRequestId, ProtocolSupport, ResponseChannel,
};
use libp2p::{PeerId, StreamProtocol};
use updraft_engine::io::SwarmInput;
use updraft_protocol::meta::{META_PROTOCOL, MetaRequest, MetaResponse};

use self::codec::{MetaCodec, ResponsePayload};
use super::translate;

/// Timeout for a metadata request, up to the last byte of its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of open metadata requests with one peer, in each direction. There is no limit across peers, because
/// hostile peers could exhaust it. The connection limit bounds the total.
pub(super) const MAX_OPEN_PER_PEER: usize = 64;
/// Maximum total size of the distinct responses being sent, in bytes. One response may use at most half of the
/// remainder, so that a small response always fits. A request whose response does not fit is refused: retrying later is
/// cheap.
const MAX_SENDING_BYTES: usize = 48 * 1024 * 1024;

/// The libp2p behaviour for metadata requests.
pub(super) type MetaBehaviour = Behaviour<MetaCodec>;

/// Creates the libp2p behaviour for metadata requests, with their timeout and stream limit.
pub(super) fn behaviour() -> MetaBehaviour {
    let config =
        Config::default().with_request_timeout(REQUEST_TIMEOUT).with_max_concurrent_streams(2 * MAX_OPEN_PER_PEER);
    Behaviour::with_codec(MetaCodec::new(), [(StreamProtocol::new(META_PROTOCOL), ProtocolSupport::Full)], config)
}

/// A peer's request, open until it gets a response or its stream fails.
#[derive(Debug)]
struct InboundMetaRequest {
    peer: PeerId,
    request: InboundRequestId,
    channel: ResponseChannel<ResponsePayload>,
}

/// The open metadata requests in both directions.
#[derive(Debug, Default)]
pub(super) struct MetaRequestTable {
    outbound: HashMap<OutboundRequestId, (PeerId, u64)>,
    inbound: HashMap<u64, InboundMetaRequest>,
    next_channel: u64,
    /// The encoded responses that are being sent. Identical responses are stored once.
    responses: Vec<Arc<Vec<u8>>>,
}

impl MetaRequestTable {
    /// Sends a metadata request to a connected peer. The response or the failure later reaches the engine as an input.
    pub(super) fn send_request(
        &mut self,
        requests: &mut MetaBehaviour,
        request_id: u64,
        peer: PeerId,
        request: MetaRequest,
    ) -> Option<SwarmInput> {
        let open = self.outbound.values().filter(|(other, _)| *other == peer).count();
        let refusal = if !requests.is_connected(&peer) {
            "the peer is not connected"
        } else if open >= MAX_OPEN_PER_PEER {
            "too many requests are open"
        } else {
            let id = requests.send_request(&peer, request);
            self.outbound.insert(id, (peer, request_id));
            return None;
        };
        Some(response_input(request_id, &peer, Err(refusal.to_owned())))
    }

    /// Responds to a peer's request, if it is still open.
    pub(super) fn respond(&mut self, requests: &mut MetaBehaviour, channel: u64, response: &MetaResponse) {
        let Some(inbound) = self.inbound.remove(&channel) else {
            return;
        };
        let message = self.share(response.encode()).unwrap_or_else(|| {
            let reason = "busy with other responses, retry later".to_owned();
            Arc::new(MetaResponse::Refused { reason }.encode())
        });
        // The peer may have gone.
        let _ = requests.send_response(inbound.channel, ResponsePayload::Sent(message));
    }

    /// Returns a shared copy of an encoded response, so that identical responses are in memory only once. Returns
    /// `None` if the response does not fit in `MAX_SENDING_BYTES`.
    fn share(&mut self, message: Vec<u8>) -> Option<Arc<Vec<u8>>> {
        self.responses.retain(|response| Arc::strong_count(response) > 1);
        if let Some(same) = self.responses.iter().find(|response| ***response == message) {
            return Some(Arc::clone(same));
        }
        let left = MAX_SENDING_BYTES.saturating_sub(self.responses.iter().map(|response| response.len()).sum());
        (message.len() <= left / 2).then(|| {
            let message = Arc::new(message);
            self.responses.push(Arc::clone(&message));
            message
        })
    }

    /// Converts a libp2p event to an input for the engine.
    pub(super) fn on_event(&mut self, event: Event<MetaRequest, ResponsePayload>) -> Option<SwarmInput> {
        match event {
            Event::Message { peer, message: Message::Request { request_id, request, channel }, .. } => {
                self.on_request(peer, request_id, request, channel)
            }
            Event::Message { message: Message::Response { request_id, response }, .. } => {
                let (peer, number) = self.outbound.remove(&request_id)?;
                let ResponsePayload::Received(response) = response else { return None };
                Some(response_input(number, &peer, Ok(response)))
            }
            Event::OutboundFailure { request_id, error, .. } => {
                let (peer, number) = self.outbound.remove(&request_id)?;
                Some(response_input(number, &peer, Err(error.to_string())))
            }
            Event::InboundFailure { request_id, error, .. } => {
                tracing::debug!(%error, "a metadata request was not answered");
                self.inbound.retain(|_, inbound| inbound.request != request_id);
                None
            }
            Event::ResponseSent { .. } => None,
        }
    }

    fn on_request(
        &mut self,
        peer: PeerId,
        request_id: InboundRequestId,
        request: MetaRequest,
        channel: ResponseChannel<ResponsePayload>,
    ) -> Option<SwarmInput> {
        let open = self.inbound.values().filter(|inbound| inbound.peer == peer).count();
        if open >= MAX_OPEN_PER_PEER {
            return None; // Dropping the channel closes the stream.
        }
        let number = self.next_channel;
        self.next_channel += 1;
        self.inbound.insert(number, InboundMetaRequest { peer, request: request_id, channel });
        Some(SwarmInput::MetaRequested { channel: number, peer: translate::peer_to_protocol(&peer), request })
    }
}

fn response_input(request_id: u64, peer: &PeerId, result: Result<MetaResponse, String>) -> SwarmInput {
    SwarmInput::MetaResponded { request_id, peer: translate::peer_to_protocol(peer), result }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_hundreds_read_slowly_is_in_memory_once_and_keeps_no_other_out() {
        let mut book = MetaRequestTable::default();
        let reading: Vec<_> = (0..500).map(|_| book.share(vec![1; 8 << 20]).expect("there is room")).collect();
        assert_eq!(book.responses.len(), 1);
        let others: Vec<_> = (2..200).filter_map(|number| book.share(vec![number; 1 << 20])).collect();
        assert!(others.len() < 48);
        assert!(book.share(vec![200; 64 << 10]).is_some(), "a small one finds room");
        drop((reading, others));
        assert!(book.share(vec![201; 8 << 20]).is_some());
        assert_eq!(book.responses.len(), 1);
    }
}
