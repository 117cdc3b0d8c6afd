//! The head that nodes gossip.
//!
//! The input is a head whose timestamp, snapshot and roles are signed parts. It is verified as it is, which never goes
//! far, and *repaired*: signed, and its hashes set right, as a thief of the online keys could send it.

use serde_json::{Value, json};
use updraft_protocol::canonical;
use updraft_protocol::digest::Digest;
use updraft_protocol::head::{
    AcceptedHead, Evidence, Head, HeadVerdict, IgnoreReason, InlineFile, RejectReason, evaluate,
};
use updraft_protocol::limits::{MAX_EVIDENCE_BYTES, MAX_HEAD_BYTES, MAX_HEAD_INLINES};
use updraft_protocol::tuf::{RoleName, Snapshot, TargetResolution, Targets, Timestamp, TrustedMetadata};

use super::repository::{
    CHANNELS, RELEASES, SNAPSHOT, STRANGER, TARGETS, TIMESTAMP, enforce, envelope_of, fixture, is_signed_by, now,
    version_in,
};

/// A head has one encoding; it is accepted only when it is signed by the right keys, exactly, and
/// newer; what a verdict claims can be checked.
pub fn head(bytes: &[u8]) -> bool {
    let Ok(head) = Head::decode(bytes) else {
        for node in nodes() {
            assert!(matches!(evaluate(bytes, node, enforce()), HeadVerdict::Reject(RejectReason::Encoding(_))));
        }
        return false;
    };
    assert_eq!(head.encode(), bytes, "a second encoding");
    assert!(head.inlines.len() <= MAX_HEAD_INLINES && bytes.len() <= MAX_HEAD_BYTES);
    let accepted = is_accepted(&head);
    let Some(repaired) = repair(&head, &[TIMESTAMP], &[SNAPSHOT]) else { return accepted };
    let accepted = is_accepted(&repaired);
    if !accepted {
        return false;
    }
    // The same head signed by the wrong keys, by one key too many, and with the keys swapped.
    for (timestamp, snapshot) in
        [(&[STRANGER][..], &[SNAPSHOT][..]), (&[TIMESTAMP], &[STRANGER]), (&[SNAPSHOT], &[TIMESTAMP])]
    {
        let forged = repair(&head, timestamp, snapshot).expect("it was repaired before");
        for node in nodes() {
            let verdict = evaluate(&forged.encode(), node, enforce());
            assert!(matches!(verdict, HeadVerdict::Ignore(_) | HeadVerdict::Reject(_)), "forged: {verdict:?}");
        }
    }
    let surplus = repair(&head, &[TIMESTAMP, STRANGER], &[SNAPSHOT]).expect("it was repaired before");
    for node in nodes() {
        let verdict = evaluate(&surplus.encode(), node, enforce());
        assert!(!matches!(verdict, HeadVerdict::Accept(_) | HeadVerdict::Equivocation(_)), "surplus: {verdict:?}");
    }
    true
}

/// Evidence whose files are signed parts: verified as it is, and signed with the keys of its role. It proves something
/// only if both files are signed and differ, and never against a key that did not sign.
pub fn evidence(bytes: &[u8]) -> bool {
    let Ok(evidence) = Evidence::decode(bytes) else { return false };
    let encoded = evidence.encode();
    assert_eq!(Evidence::decode(&encoded).as_ref(), Ok(&evidence), "evidence that does not survive its encoding");
    assert!(encoded.len() <= MAX_EVIDENCE_BYTES && evidence.one <= evidence.other);
    let node = &fixture().node;
    if evidence.verify(node).is_ok() {
        check_proof(&evidence);
    }
    let sealed_by = |seeds: &[u8]| {
        let seal = |part: &[u8]| match evidence.role.as_str() {
            "timestamp" => envelope_of::<Timestamp>(&evidence.role, part, seeds),
            "snapshot" => repair(&Head::decode(part).ok()?, seeds, seeds).map(|head| head.encode()),
            _ => envelope_of::<Targets>(&evidence.role, part, seeds),
        };
        let one = seal(&evidence.one)?;
        let other = seal(&evidence.other)?;
        Some(Evidence { one, other, ..evidence.clone() })
    };
    let Some(repaired) = sealed_by(&[TIMESTAMP, SNAPSHOT, TARGETS, CHANNELS, RELEASES]) else { return false };
    let proven = repaired.verify(node).is_ok();
    if proven {
        check_proof(&repaired);
        let forged = sealed_by(&[STRANGER]).expect("it was sealed before");
        assert!(forged.verify(node).is_err(), "evidence by a stranger");
        let twice = Evidence { other: repaired.one.clone(), ..repaired.clone() };
        assert!(twice.verify(node).is_err(), "one file contradicts itself");
    }
    proven
}

/// Both files are signed by the keys that publish them, and what they sign differs.
fn check_proof(evidence: &Evidence) {
    let part = |file: &[u8]| {
        canonical::parse(&published(&evidence.role, file)).map(|value| canonical::encode(&value["signed"]))
    };
    assert_ne!(part(&evidence.one), part(&evidence.other), "a proof of nothing");
}

/// The file of `role` that evidence shows: a timestamp, or the snapshot of a head.
fn published(role: &RoleName, file: &[u8]) -> Vec<u8> {
    if *role == RoleName::timestamp() {
        assert!(is_signed_by(file, TIMESTAMP), "proof without a signature");
        return file.to_vec();
    }
    assert_eq!(*role, RoleName::snapshot(), "no other file shows that it was published");
    let head = Head::decode(file).expect("verified");
    assert!(is_signed_by(&head.timestamp, TIMESTAMP) && is_signed_by(&head.snapshot, SNAPSHOT), "nobody published it");
    head.snapshot
}

fn nodes() -> [&'static TrustedMetadata; 2] {
    let fixture = fixture();
    [&fixture.node, &fixture.new_node]
}

/// Whether any node accepts the head.
fn is_accepted(head: &Head) -> bool {
    let payload = head.encode();
    let mut is_accepted = false;
    for node in nodes() {
        match evaluate(&payload, node, enforce()) {
            HeadVerdict::Accept(accepted) => {
                check_accepted(head, &accepted, node);
                is_accepted = true;
            }
            HeadVerdict::Equivocation(evidence) => {
                evidence.verify(node).expect("evidence that anyone can check");
                check_proof(&evidence);
                assert_eq!(Evidence::decode(&evidence.encode()).as_ref(), Ok(&*evidence));
            }
            HeadVerdict::Ignore(_) | HeadVerdict::Reject(_) => {}
        }
    }
    is_accepted
}

fn check_accepted(head: &Head, accepted: &AcceptedHead, before: &TrustedMetadata) {
    for (envelope, seed) in [(&head.timestamp, TIMESTAMP), (&head.snapshot, SNAPSHOT)] {
        assert!(is_signed_by(envelope, seed), "accepted without a signature");
        let value = canonical::parse(envelope).expect("accepted");
        assert_eq!(value["signatures"].as_array().map(Vec::len), Some(1), "surplus signatures");
        assert_eq!(canonical::encode(&value), *envelope, "a second form of one envelope");
    }
    let after = &accepted.trusted;
    let timestamp = after.timestamp().expect("accepted");
    let snapshot = after.snapshot().expect("accepted");
    assert_eq!((timestamp.bytes(), snapshot.bytes()), (&head.timestamp[..], &head.snapshot[..]));
    assert!(timestamp.expires > now() && snapshot.expires > now());
    assert!(before.timestamp().is_none_or(|old| old.version < timestamp.version));
    assert!(before.snapshot().is_none_or(|old| old.version <= snapshot.version));
    for (path, bytes) in &accepted.targets {
        let found = after.resolve(path);
        assert!(matches!(found, TargetResolution::Found { target, .. } if target.matches(bytes)), "{path}");
    }
    for inline in &head.inlines {
        if let InlineFile::Role { name, bytes, .. } = inline {
            assert!(snapshot.role(name).is_some_and(|meta| meta.pins(bytes)), "an inline role that nothing pins");
        }
    }
    let payload = head.encode();
    assert!(matches!(evaluate(&payload, after, enforce()), HeadVerdict::Ignore(IgnoreReason::Same)), "accepted twice");
    let junk = [&payload[..], b"\x28\x01"].concat();
    assert!(matches!(evaluate(&junk, before, enforce()), HeadVerdict::Reject(_)), "a junk copy passes");
    let _ = after.clone().update_timestamp(&head.timestamp, enforce()).expect("what was accepted is accepted");
}

/// Signs the parts and makes each file name the ones below it. None where a part is no JSON object,
/// or the head outgrows its limit.
fn repair(head: &Head, timestamp_keys: &[u8], snapshot_keys: &[u8]) -> Option<Head> {
    // The bits of the root version above its first byte select what is left unrepaired.
    let leave = head.root_version >> 8;
    let mut snapshot = canonical::parse(&head.snapshot).ok()?;
    let mut inlines = Vec::new();
    for inline in &head.inlines {
        let InlineFile::Role { name, version, bytes } = inline else {
            inlines.push(inline.clone());
            continue;
        };
        let bytes =
            envelope_of::<Targets>(name, bytes, &[TARGETS, CHANNELS, RELEASES]).unwrap_or_else(|| bytes.clone());
        if leave & 1 == 0
            && let Some(meta) = snapshot.get_mut("meta").and_then(Value::as_object_mut)
        {
            let pinned = json!({"version": version, "hashes": {"sha256": Digest::of(&bytes)}});
            meta.insert(format!("{}.json", name.as_str()), pinned);
        }
        inlines.push(InlineFile::Role { name: name.clone(), version: *version, bytes });
    }
    let snapshot_part = serde_json::to_vec(&snapshot).ok()?;
    let snapshot = envelope_of::<Snapshot>(&RoleName::snapshot(), &snapshot_part, snapshot_keys)?;
    let mut timestamp = canonical::parse(&head.timestamp).ok()?;
    if leave & 2 == 0
        && let Some(fields) = timestamp.as_object_mut()
    {
        let meta = json!({"version": version_in(&snapshot_part), "length": snapshot.len(), "hashes": {"sha256": Digest::of(&snapshot)}});
        fields.insert("meta".to_owned(), json!({"snapshot.json": meta}));
    }
    let timestamp_part = serde_json::to_vec(&timestamp).ok()?;
    let timestamp = envelope_of::<Timestamp>(&RoleName::timestamp(), &timestamp_part, timestamp_keys)?;
    let repaired = Head { root_version: head.root_version & 0xff, timestamp, snapshot, inlines };
    (repaired.encode().len() <= MAX_HEAD_BYTES).then_some(repaired)
}
