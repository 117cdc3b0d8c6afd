//! Messages: between nodes, and between a node and its command line.

use serde::Serialize;
use serde::de::DeserializeOwned;
use updraft_api::messages::ResponseLine;
use updraft_api::results::{FetchView, InstallView, PublishView, TicketView};
use updraft_api::routes::{decode, encode};
use updraft_api::views::{HistoryView, PeersView, ReleasesView, StatusView};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::limits::{
    LEAF_BYTES, MAX_ADDRESS_BYTES, MAX_BLOCK_BYTES, MAX_CLOSED_GATES, MAX_CONTROL_FRAME_BYTES, MAX_EVIDENCE,
    MAX_EXCHANGED_PEERS, MAX_HAVE_PIECES, MAX_LABELS, MAX_META_REQUEST_BYTES, MAX_META_RESPONSE_BYTES,
    MAX_OUTCOME_TEXT_BYTES, MAX_PEER_ADDRESSES, MAX_REPORTED_PRODUCTS, MAX_REVOCATIONS, MAX_SESSION_ARTIFACTS,
};
use updraft_protocol::meta::{MetaRequest, MetaResponse};
use updraft_protocol::transfer::{BlockHeader, BlockRange, ControlMessage};

/// A control stream, a data stream, and one message alone: what decodes is within its bounds and
/// survives its frame; a header has one form.
pub fn transfer(bytes: &[u8]) -> bool {
    let accepted = message(bytes);
    let mut rest = bytes;
    while let Some((header, after)) = rest.split_first_chunk::<4>() {
        let Ok(length) = ControlMessage::frame_length(*header) else { break };
        assert!(length <= MAX_CONTROL_FRAME_BYTES as usize);
        let Some((body, after)) = after.split_at_checked(length) else { break };
        message(body);
        rest = after;
    }
    for header in bytes.as_chunks::<{ BlockHeader::BYTES }>().0 {
        if let Ok(decoded) = BlockHeader::decode(header) {
            assert_eq!(decoded.encode(), *header);
            check_handle(decoded.handle);
            check_block(decoded.block);
        }
    }
    for spare in 0..8 {
        let count = u32::try_from(bytes.len()).expect("a small input").saturating_mul(8).saturating_sub(spare);
        if let Some(bitmap) = Bitmap::from_bytes(bytes, count) {
            assert_eq!(bitmap.as_bytes(), bytes);
            assert_eq!(bitmap.iter().count(), bitmap.ones() as usize);
            assert_eq!(bitmap.iter().count() + bitmap.iter_missing().count(), count as usize);
        }
    }
    accepted
}

fn message(body: &[u8]) -> bool {
    let Ok(message) = ControlMessage::decode(body) else { return false };
    match &message {
        ControlMessage::Announce { handle, .. } | ControlMessage::Forget { handle } => check_handle(*handle),
        ControlMessage::Have { handle, pieces } | ControlMessage::FetchIntent { handle, pieces, .. } => {
            check_handle(*handle);
            assert!(pieces.len() <= MAX_HAVE_PIECES);
        }
        ControlMessage::Request { handle, block }
        | ControlMessage::Cancel { handle, block }
        | ControlMessage::Busy { handle, block, .. } => {
            check_handle(*handle);
            check_block(*block);
        }
        ControlMessage::Peers(peers) => {
            assert!(peers.len() <= MAX_EXCHANGED_PEERS);
            for record in peers {
                assert!(record.addresses.len() <= MAX_PEER_ADDRESSES);
                assert!(record.addresses.iter().all(|address| address.len() <= MAX_ADDRESS_BYTES));
            }
        }
        ControlMessage::Meet { addresses, .. } | ControlMessage::Addresses { own: addresses, .. } => {
            assert!(addresses.len() <= MAX_PEER_ADDRESSES);
            assert!(addresses.iter().all(|address| address.len() <= MAX_ADDRESS_BYTES));
        }
        ControlMessage::Evidence { sha256 } => assert!(sha256.len() <= MAX_EVIDENCE),
        ControlMessage::Status(status) => {
            assert!(status.labels.len() <= MAX_LABELS && status.closed.len() <= MAX_CLOSED_GATES);
            assert!(status.closed.iter().all(|closed| closed.reason.len() <= MAX_OUTCOME_TEXT_BYTES));
            assert!(status.products.len() <= MAX_REPORTED_PRODUCTS);
            let mut installs = status.products.values().filter_map(|record| record.last.as_ref());
            assert!(installs.all(|last| last.text.len() <= MAX_OUTCOME_TEXT_BYTES));
        }
        ControlMessage::Revoked(signed) => assert!(signed.len() <= MAX_REVOCATIONS),
        ControlMessage::Turn { reason, .. } => assert!(reason.len() <= MAX_OUTCOME_TEXT_BYTES),
        ControlMessage::Hello(_)
        | ControlMessage::Head { .. }
        | ControlMessage::NewHead(_)
        | ControlMessage::Goodbye { .. }
        | ControlMessage::IdentityInUse { .. }
        | ControlMessage::Grant(_)
        | ControlMessage::Overrides(_)
        | ControlMessage::Brake(_)
        | ControlMessage::ArtifactKey { .. }
        | ControlMessage::AskTurn { .. }
        | ControlMessage::Introduce { .. }
        | ControlMessage::Unknown => {}
    }
    let frame = message.to_frame();
    let (header, again) = frame.split_first_chunk::<4>().expect("a frame has a header");
    assert_eq!(ControlMessage::frame_length(*header), Ok(again.len()), "the frame announces itself");
    let growth = match &message {
        // A list of one number may come without the length that a list is written with.
        ControlMessage::Have { pieces, .. } | ControlMessage::FetchIntent { pieces, .. } => {
            usize::from(pieces.len() == 1)
        }
        ControlMessage::Announce { .. }
        | ControlMessage::Forget { .. }
        | ControlMessage::Request { .. }
        | ControlMessage::Cancel { .. }
        | ControlMessage::Busy { .. }
        | ControlMessage::NewHead(_)
        | ControlMessage::Unknown => 0,
        // JSON may come without fields that are empty.
        _ => 4_096,
    };
    let most = body.len().max(1) + growth;
    assert!(again.len() <= most, "decoding and encoding made {} bytes of {}", again.len(), body.len());
    assert_eq!(ControlMessage::decode(again), Ok(message));
    true
}

fn check_handle(handle: u32) {
    assert!(handle < MAX_SESSION_ARTIFACTS);
}

fn check_block(block: BlockRange) {
    assert!(block.offset.is_multiple_of(u64::from(LEAF_BYTES)));
    assert!((1..=MAX_BLOCK_BYTES).contains(&block.length));
    assert!(block.end() > block.offset);
}

/// A metadata request and a response: bounded, and the same after their encoding.
pub fn meta(bytes: &[u8]) -> bool {
    let mut accepted = false;
    if let Ok(request) = MetaRequest::decode(bytes) {
        accepted = true;
        let encoded = request.encode();
        assert!(encoded.len() as u64 <= MAX_META_REQUEST_BYTES);
        assert_eq!(MetaRequest::decode(&encoded).as_ref(), Ok(&request));
        assert!(request.max_response_bytes() <= MAX_META_RESPONSE_BYTES);
    }
    if let Ok(response) = MetaResponse::decode(bytes) {
        accepted = true;
        let encoded = response.encode();
        assert!(encoded.len() as u64 <= MAX_META_RESPONSE_BYTES);
        assert_eq!(MetaResponse::decode(&encoded), Ok(response));
    }
    accepted
}

/// A method and a path in the first line, then a body; or a response. Whatever parses survives a round trip.
pub fn control_socket(bytes: &[u8]) -> bool {
    reply::<StatusView>(bytes);
    reply::<PeersView>(bytes);
    reply::<ReleasesView>(bytes);
    reply::<HistoryView>(bytes);
    reply::<FetchView>(bytes);
    reply::<InstallView>(bytes);
    reply::<TicketView>(bytes);
    reply::<PublishView>(bytes);
    let Ok(text) = str::from_utf8(bytes) else { return false };
    let (line, body) = text.split_once('\n').unwrap_or((text, ""));
    let Some((method, target)) = line.split_once(' ') else { return false };
    let Ok(request) = decode(method, target, body.as_bytes()) else { return false };
    let written = encode(&request).expect("a request came as text and can go as text");
    let (head, body) = written.split_once("\r\n\r\n").expect("headers");
    let mut words = head.split(' ');
    let method = words.next().expect("a method");
    let target = words.next().expect("a path");
    assert_eq!(decode(method, target, body.as_bytes()), Ok(request));
    true
}

fn reply<R: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(line: &[u8]) {
    let Ok(read) = serde_json::from_slice::<ResponseLine<R>>(line) else { return };
    let written = read.encode();
    let again: ResponseLine<R> = serde_json::from_slice(&written).expect("an answer that was read can be written");
    assert_eq!(again, read);
}
