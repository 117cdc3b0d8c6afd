use proptest::prelude::*;
use serde_json::Value;

use super::*;
use crate::limits::{
    MAX_CLOSED_GATES, MAX_LABEL_BYTES, MAX_LABELS, MAX_NAME_BYTES, MAX_OUTCOME_TEXT_BYTES, MAX_REPORTED_PRODUCTS,
    MAX_VERSION_BYTES,
};
use crate::names::Platform;
use crate::node_status::{ClosedGate, ProductRecord};
use crate::outcome::{HealthFault, InstallOutcome, InstallReport, InstallResult, truncate_message};
use crate::rollout::MAX_OFFERS;
use crate::time::UtcTime;

fn block() -> impl Strategy<Value = BlockRange> {
    (0u64..1 << 30, 1..=MAX_BLOCK_BYTES)
        .prop_map(|(leaf, length)| BlockRange { offset: leaf * u64::from(LEAF_BYTES), length })
}

fn control() -> impl Strategy<Value = ControlMessage> {
    let handle = 0..MAX_SESSION_ARTIFACTS;
    let bytes = |most| proptest::collection::vec(any::<u8>(), 0..most);
    let peer = || {
        proptest::collection::vec(any::<u8>(), 2..60).prop_map(|bytes| PeerId::from_bytes(&bytes).expect("in bounds"))
    };
    prop_oneof![
        ("[a-z/0-9.]{0,40}", any::<u64>(), any::<u64>(), any::<bool>()).prop_map(
            |(agent, root_version, timestamp_version, visitor)| ControlMessage::Hello(Hello {
                visitor,
                agent,
                root_version,
                timestamp_version,
                timestamp_sha256: Some(Digest::of(&[1])),
                instance: root_version,
                site: visitor.then(|| Digest::of(&[2])),
                revoked: timestamp_version,
                name: visitor.then(|| "seed-1".parse().expect("a name")),
            })
        ),
        Just(ControlMessage::Brake("e30.AA".parse().expect("a signed text"))),
        Just(ControlMessage::Grant("e30.AA".parse().expect("a signed text"))),
        proptest::collection::vec(Just("e30.AA".parse().expect("a signed text")), 0..9)
            .prop_map(ControlMessage::Revoked),
        (any::<[u8; 32]>(), any::<[u8; 32]>()).prop_map(|(artifact, key)| {
            ControlMessage::ArtifactKey { artifact: artifact.into(), key: ArtifactKey(key), voucher: None }
        }),
        ".{0,60}".prop_map(|by| ControlMessage::IdentityInUse { by }),
        (any::<u64>(), any::<bool>()).prop_map(|(minor, has_begun)| ControlMessage::AskTurn {
            product: "app".parse().expect("a name"),
            channel: "beta".parse().expect("a name"),
            version: Version::new(1, minor, 0),
            has_begun,
        }),
        (any::<bool>(), ".{0,60}").prop_map(|(granted, reason)| ControlMessage::Turn { granted, reason }),
        ".{0,60}".prop_map(|reason| ControlMessage::Goodbye { reason }),
        handle.clone().prop_map(|handle| ControlMessage::Forget { handle }),
        peer().prop_map(|peer| ControlMessage::Introduce { peer }),
        bytes(200).prop_map(ControlMessage::NewHead),
        (proptest::collection::vec("[a-z/0-9]{0,60}", 0..4), "[a-z/0-9]{0,60}")
            .prop_map(|(own, seen_at)| ControlMessage::Addresses { own, seen_at }),
        (peer(), proptest::collection::vec("[a-z/0-9]{0,60}", 0..4), any::<bool>())
            .prop_map(|(peer, addresses, leads)| ControlMessage::Meet { peer, addresses, leads }),
        (handle.clone(), any::<[u8; 32]>(), any::<bool>(), bytes(200)).prop_map(|(handle, digest, wants, have)| {
            ControlMessage::Announce { handle, artifact: digest.into(), wants, have }
        }),
        (handle.clone(), proptest::collection::vec(any::<u32>(), 0..50))
            .prop_map(|(handle, pieces)| ControlMessage::Have { handle, pieces }),
        (handle.clone(), any::<u32>(), proptest::collection::vec(any::<u32>(), 0..50))
            .prop_map(|(handle, rank, pieces)| ControlMessage::FetchIntent { handle, rank, pieces }),
        (handle.clone(), block()).prop_map(|(handle, block)| ControlMessage::Request { handle, block }),
        (handle.clone(), block()).prop_map(|(handle, block)| ControlMessage::Cancel { handle, block }),
        (handle, block(), any::<u32>()).prop_map(|(handle, block, retry_after_ms)| ControlMessage::Busy {
            handle,
            block,
            retry_after_ms
        }),
        (any::<u64>(), any::<u64>(), any::<Option<[u8; 32]>>()).prop_map(
            |(root_version, timestamp_version, sha256)| {
                ControlMessage::Head { root_version, timestamp_version, timestamp_sha256: sha256.map(Digest::from) }
            }
        ),
        (proptest::collection::btree_map("[a-z]{1,9}", "[ä-ü]{1,9}", 0..MAX_LABELS), ".{0,60}", 0..1_i64 << 33)
            .prop_map(|(labels, reason, opens_at)| {
                let closed = ClosedGate {
                    product: "app".parse().expect("a name"),
                    channel: "beta".parse().expect("a name"),
                    gate: "min_from".to_owned(),
                    reason,
                    opens_at: (opens_at > 0).then(|| UtcTime::from_unix(opens_at)),
                };
                let last = attempt(&closed.reason);
                let record = ProductRecord {
                    runs: (opens_at > 1).then(|| Version::new(1, 0, 0)),
                    results: InstallResult::of(&last).into_iter().collect(),
                    last: Some(last).filter(|last| !last.text.is_empty()),
                    is_for_devices: opens_at > 2,
                    is_own: opens_at > 3,
                    is_held: opens_at > 4,
                    unhealthy: (opens_at > 5).then(|| fault(&closed.reason).into()),
                    min_version: (opens_at > 6).then(|| Version::new(1, 0, 0)),
                };
                ControlMessage::Status(Box::new(NodeStatus {
                    platform: (opens_at > 1).then(Platform::any),
                    revision: 0,
                    name: labels.keys().next().map(|key| label(key)),
                    labels: labels.iter().map(|(key, value)| (label(key), label(value))).collect(),
                    products: [((closed.product.clone(), closed.channel.clone()), record)].into(),
                    agent: labels.values().next().map(|value| label(value)),
                    patch_schema: if labels.is_empty() { None } else { Some(2) },
                    closed: vec![closed],
                }))
            }),
        proptest::collection::vec(any::<[u8; 32]>(), 0..8)
            .prop_map(|ids| ControlMessage::Evidence { sha256: ids.into_iter().map(Digest::from).collect() }),
        proptest::collection::vec((peer(), proptest::collection::vec("[a-z/0-9]{0,60}", 0..4)), 0..10).prop_map(
            |peers| ControlMessage::Peers(
                peers.into_iter().map(|(peer, addresses)| PeerRecord { peer, addresses }).collect()
            )
        ),
    ]
}

proptest! {
    #[test]
    fn every_message_round_trips(message in control()) {
        let frame = message.to_frame();
        let (header, body) = frame.split_first_chunk::<4>().expect("has a header");
        prop_assert_eq!(ControlMessage::frame_length(*header), Ok(body.len()));
        prop_assert_eq!(ControlMessage::decode(body), Ok(message));
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300), header in any::<[u8; 16]>()) {
        let _ = ControlMessage::decode(&bytes);
        let _ = BlockHeader::decode(&header);
    }

    #[test]
    fn every_block_header_round_trips(handle in 0..MAX_SESSION_ARTIFACTS, block in block()) {
        let header = BlockHeader { handle, block };
        prop_assert_eq!(BlockHeader::decode(&header.encode()), Ok(header));
    }
}

#[test]
fn a_frame_over_the_limit_is_refused_by_its_header() {
    let header = (MAX_CONTROL_FRAME_BYTES + 1).to_be_bytes();
    assert_eq!(ControlMessage::frame_length(header), Err(TransferError::FrameTooLong(MAX_CONTROL_FRAME_BYTES + 1)));
}

#[test]
fn messages_and_fields_of_a_later_version_are_ignored_not_refused() {
    // Field 99, length-delimited, two bytes: first as a message, then in one.
    let unknown = [0x9a, 0x06, 0x02, 1, 2];
    assert_eq!(ControlMessage::decode(&unknown), Ok(ControlMessage::Unknown));
    let have = [&[0x1a, 7, 0x08, 3][..], &unknown].concat();
    assert_eq!(ControlMessage::decode(&have), Ok(ControlMessage::Have { handle: 3, pieces: Vec::new() }));
    assert_eq!(ControlMessage::from_json(r#"{"wave":{"at":"the moon"}}"#), Ok(ControlMessage::Unknown));
    let goodbye = ControlMessage::Goodbye { reason: "full".to_owned() };
    assert_eq!(ControlMessage::from_json(r#"{"goodbye":{"reason":"full","later":7}}"#), Ok(goodbye));
    assert!(ControlMessage::from_json(r#"{"goodbye":"#).is_err());
}

/// Whether a message passes, after a change to one part of its JSON.
fn passes(message: &ControlMessage, part: &str, value: impl Into<Value>) -> bool {
    let mut json = serde_json::to_value(message).expect("plain data");
    *json.pointer_mut(part).expect("it has that part") = value.into();
    ControlMessage::from_json(&json.to_string()).is_ok_and(|message| message != ControlMessage::Unknown)
}

fn label(text: &str) -> Label {
    text.parse().expect("plain text")
}

/// An install that failed.
fn fault(reason: &str) -> HealthFault {
    let output = "\"".repeat(crate::limits::MAX_OUTPUT_BYTES).into();
    HealthFault { reason: reason.to_owned(), output, since: None }
}

fn attempt(text: &str) -> InstallReport {
    InstallReport {
        number: u64::MAX,
        version: Version::new(1, 2, 3),
        artifact: Digest::of(&[3]),
        outcome: InstallOutcome::Failed,
        at: UtcTime::from_unix(0),
        text: text.to_owned(),
    }
}

fn closed(product: &str) -> ClosedGate {
    ClosedGate {
        product: product.parse().expect("a name"),
        channel: Channel::stable(),
        gate: "hold".to_owned(),
        reason: String::new(),
        opens_at: None,
    }
}

fn status(products: impl IntoIterator<Item = (String, ProductRecord)>) -> NodeStatus {
    let products =
        products.into_iter().map(|(name, record)| ((name.parse().expect("a name"), Channel::stable()), record));
    NodeStatus {
        name: Some(label("a")),
        closed: vec![closed("app")],
        products: products.collect(),
        ..NodeStatus::default()
    }
}

#[test]
fn a_status_out_of_bounds_is_refused() {
    let record =
        ProductRecord { runs: Some(Version::new(1, 0, 0)), last: Some(attempt("")), ..ProductRecord::default() };
    let status = status([("app".to_owned(), record)]);
    let message = ControlMessage::Status(Box::new(status.clone()));
    let long = || "x".repeat(MAX_OUTCOME_TEXT_BYTES + 1);
    assert!(passes(&message, "/status/closed/0/gate", "of_a_later_version"));
    assert!(!passes(&message, "/status/closed/0/gate", "<b>"));
    assert!(!passes(&message, "/status/closed/0/reason", long()));
    assert!(!passes(&message, "/status/name", "\u{1b}[2J"));
    assert!(!passes(&message, "/status/products/0/0/0", "../etc"));
    assert!(!passes(&message, "/status/products/0/1/runs", format!("1.0.0-{}", "x".repeat(MAX_VERSION_BYTES))));
    assert!(!passes(&message, "/status/products/0/1/last/text", long()));
    let decode = |status| ControlMessage::decode(&ControlMessage::Status(Box::new(status)).to_frame()[4..]);
    let many = |count| (0..count).map(|number| format!("n{number}"));
    let labels = many(MAX_LABELS + 1).map(|name| (label(&name), label("a"))).collect();
    assert!(decode(NodeStatus { labels, ..status.clone() }).is_err());
    let closed = vec![closed("app"); MAX_CLOSED_GATES + 1];
    assert!(decode(NodeStatus { closed, ..status }).is_err());
    assert!(
        decode(self::status(many(MAX_REPORTED_PRODUCTS + 1).map(|name| (name, ProductRecord::default())))).is_err()
    );
}

#[test]
fn an_outcome_of_a_later_version_is_ignored_and_the_rest_of_the_status_counts() {
    let runs = Some(Version::new(1, 0, 0));
    let said = status([(
        "app".to_owned(),
        ProductRecord { runs: runs.clone(), last: Some(attempt("")), ..ProductRecord::default() },
    )]);
    let json = serde_json::to_string(&ControlMessage::Status(Box::new(said))).expect("plain data");
    let heard = ControlMessage::from_json(&json.replace("failed", "postponed"));
    assert_eq!(
        heard,
        Ok(ControlMessage::Status(Box::new(status([(
            "app".to_owned(),
            ProductRecord { runs, ..ProductRecord::default() }
        )]))))
    );
}

#[test]
fn the_longest_status_fits_a_frame() {
    let name = |number: usize| format!("{number:0>MAX_NAME_BYTES$}");
    let quotes = |number: usize| label(&format!("{number:\"<MAX_LABEL_BYTES$}"));
    let text = truncate_message(&"\"".repeat(MAX_OUTCOME_TEXT_BYTES));
    let version: Version = format!("1.0.0-{}", "x".repeat(MAX_VERSION_BYTES - 6)).parse().expect("a version");
    let last = InstallReport { version: version.clone(), outcome: InstallOutcome::RolledBack, ..attempt(&text) };
    let results = vec![InstallResult::of(&last).expect("an end"); MAX_OFFERS];
    let record = ProductRecord {
        min_version: Some(version.clone()),
        unhealthy: Some(fault(&last.text).into()),
        runs: Some(version),
        last: Some(last),
        results,
        is_for_devices: true,
        is_own: true,
        is_held: true,
    };
    let closed = |number| ClosedGate {
        channel: name(0).parse().expect("a name"),
        gate: "x".repeat(32),
        reason: text.clone(),
        opens_at: Some(UtcTime::from_unix(0)),
        ..closed(&name(number))
    };
    let products = (0..MAX_REPORTED_PRODUCTS).map(|number| {
        let channel = name(0).parse().expect("a name");
        ((name(number).parse().expect("a name"), channel), record.clone())
    });
    let status = NodeStatus {
        platform: Some(Platform::any()),
        revision: 0,
        name: Some(quotes(0)),
        labels: (0..MAX_LABELS).map(|number| (quotes(number), quotes(0))).collect(),
        agent: Some(quotes(0)),
        patch_schema: Some(u64::MAX),
        closed: (0..MAX_CLOSED_GATES).map(closed).collect(),
        products: products.collect(),
    };
    let message = ControlMessage::Status(Box::new(status.within_frame()));
    let frame = message.to_frame();
    assert!(frame.len() <= MAX_CONTROL_FRAME_BYTES as usize, "{}", frame.len());
    assert_eq!(ControlMessage::decode(&frame[4..]), Ok(message));
}

#[test]
fn blocks_out_of_bounds_are_refused() {
    assert!(BlockRange::new(1, 16).is_err());
    assert!(BlockRange::new(0, 0).is_err());
    assert!(BlockRange::new(0, MAX_BLOCK_BYTES + 1).is_err());
    assert!(BlockRange::new(u64::MAX - 16_383, 16_384).is_err());
}
