//! Messages between nodes, as earlier versions sent them.

use std::fs;

use data_encoding::HEXLOWER;
use updraft_protocol::digest::Digest;
use updraft_protocol::head::Head;
use updraft_protocol::members::{Answer, Credential};
use updraft_protocol::meta::{MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{BlockHeader, BlockRange, ControlMessage, Hello};

use super::recordings;

fn bytes(hex: &str) -> Vec<u8> {
    HEXLOWER.decode(hex.as_bytes()).expect("hexadecimal")
}

/// Decodes a message and encodes it again.
fn reencoded(kind: &str, message: &[u8]) -> Option<Vec<u8>> {
    match kind {
        "credential" => serde_json::to_vec(&serde_json::from_slice::<Credential>(message).ok()?).ok(),
        "answer" => serde_json::to_vec(&serde_json::from_slice::<Answer>(message).ok()?).ok(),
        "control" => Some(ControlMessage::decode(message).ok()?.to_frame().split_off(4)),
        "block" => Some(BlockHeader::decode(message.try_into().ok()?).ok()?.encode().to_vec()),
        "question" => Some(MetaRequest::decode(message).ok()?.encode()),
        "reply" => Some(MetaResponse::decode(message).ok()?.encode()),
        "head" => Some(Head::decode(message).ok()?.encode()),
        _ => None,
    }
}

#[test]
fn recorded_messages_are_understood_to_the_last_field() {
    for recording in recordings() {
        let messages = fs::read_to_string(recording.join("messages.txt")).expect("it was recorded");
        for line in messages.lines() {
            let (kind, hex) = line.split_once(' ').expect("a kind and bytes");
            assert_eq!(reencoded(kind, &bytes(hex)), Some(bytes(hex)), "{}: {line}", recording.display());
        }
    }
}

/// These messages are sent too seldom to be recorded, or have fields that could be taken for each other.
#[test]
fn messages_mean_what_they_meant_in_0_1_0() {
    let peer = || PeerId::from_bytes(&[0, 2, 7, 7]).expect("a valid length");
    let hello = Hello {
        agent: "a/1".to_owned(),
        visitor: true,
        root_version: 2,
        timestamp_version: 3,
        timestamp_sha256: Some(Digest::from([4; 32])),
        instance: 5,
        site: Some(Digest::from([6; 32])),
        revoked: 7,
        name: "seed-1".parse().ok(),
    };
    let pieces = [
        (
            "3a0d0803108080011880800220fa01",
            ControlMessage::Busy {
                handle: 3,
                block: BlockRange { offset: 16_384, length: 32_768 },
                retry_after_ms: 250,
            },
        ),
        ("420c080315070000001a0301ac02", ControlMessage::FetchIntent { handle: 3, rank: 7, pieces: vec![1, 300] }),
    ];
    for (hex, message) in pieces {
        assert_eq!(ControlMessage::decode(&bytes(hex)), Ok(message));
    }
    let others = [
        (
            format!(
                r#"{{"hello":{{"agent":"a/1","visitor":true,"root_version":2,"timestamp_version":3,"timestamp_sha256":"{}","instance":5,"site":"{}","revoked":7,"name":"seed-1"}}}}"#,
                "04".repeat(32),
                "06".repeat(32)
            ),
            ControlMessage::Hello(hello),
        ),
        (r#"{"goodbye":{"reason":"done"}}"#.to_owned(), ControlMessage::Goodbye { reason: "done".to_owned() }),
        (
            format!(r#"{{"evidence":{{"sha256":["{}"]}}}}"#, "09".repeat(32)),
            ControlMessage::Evidence { sha256: vec![Digest::from([9; 32])] },
        ),
        (
            r#"{"identity_in_use":{"by":"seed-2"}}"#.to_owned(),
            ControlMessage::IdentityInUse { by: "seed-2".to_owned() },
        ),
        (
            format!(r#"{{"meet":{{"peer":"{}","addresses":["/ip4/192.0.2.1/tcp/1"],"leads":true}}}}"#, peer()),
            ControlMessage::Meet { peer: peer(), addresses: vec!["/ip4/192.0.2.1/tcp/1".to_owned()], leads: true },
        ),
        (
            r#"{"ask_turn":{"product":"editor","channel":"beta","version":"1.2.3","has_begun":true}}"#.to_owned(),
            ControlMessage::AskTurn {
                product: "editor".parse().expect("a name"),
                channel: "beta".parse().expect("a name"),
                version: semver::Version::new(1, 2, 3),
                has_begun: true,
            },
        ),
    ];
    for (json, message) in others {
        // Field 1, and the length in two bytes.
        let length = u16::try_from(json.len()).expect("short");
        let [low, high] = [(length & 127) | 128, length >> 7].map(|part| u8::try_from(part).expect("seven bits"));
        assert_eq!(ControlMessage::decode(&[&[0x0a, low, high], json.as_bytes()].concat()), Ok(message));
    }
}
