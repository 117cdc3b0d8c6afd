//! Heads that no honest node sends.

use super::*;
use crate::tuf::fixture::{ARTIFACT, p256};
use crate::tuf::{FileMeta, Hashes};

#[test]
fn a_bad_signature_under_the_same_root_is_rejected() {
    let mut repository = FixtureRepository::new();
    repository.timestamp_signers = vec![30];
    repository.bump_timestamp();
    let trusted = FixtureRepository::new().trusted();
    assert_eq!(rejected(&head(&repository), &trusted), RejectReason::Signatures { role: role("timestamp") });
    repository.timestamp_signers = vec![TIMESTAMP];
    repository.snapshot_signers = vec![30];
    repository.bump_snapshot();
    assert_eq!(rejected(&head(&repository), &trusted), RejectReason::Signatures { role: role("snapshot") });
}

#[test]
fn surplus_signatures_and_unknown_key_ids_are_rejected() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.bump_timestamp();
    for signers in [vec![TIMESTAMP, 30], vec![TIMESTAMP, SNAPSHOT], vec![]] {
        repository.timestamp_signers = signers;
        assert_eq!(rejected(&head(&repository), &trusted), RejectReason::Signatures { role: role("timestamp") });
    }
}

#[test]
fn an_envelope_in_any_other_form_is_rejected() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.bump_timestamp();
    let good = head(&repository);
    let text = String::from_utf8(good.timestamp.clone()).expect("text");
    let upper = edited(&good.timestamp, |value| {
        let signature = value["signatures"][0]["sig"].as_str().expect("text").to_uppercase();
        value["signatures"][0]["sig"] = signature.into();
    });
    for other in [
        format!("{text} ").into_bytes(),
        text.replacen(':', ": ", 1).into_bytes(),
        text.replacen("timestamp", "\\u0074imestamp", 1).into_bytes(),
        edited(&good.timestamp, |value| value["comment"] = 1.into()),
        edited(&good.timestamp, |value| {
            value["signatures"][0]["hint"] = 1.into();
        }),
        upper,
    ] {
        let head = Head { timestamp: other, ..good.clone() };
        assert_eq!(rejected(&head, &trusted), RejectReason::NotCanonical { role: role("timestamp") });
    }
}

/// A repository whose timestamp key is on P-256, known under `ids`.
fn p256_repository(ids: &[&str]) -> FixtureRepository {
    let mut repository = FixtureRepository::new();
    repository.root = repository.root.with_role(TopRole::Timestamp, 1, &[]);
    for id in ids {
        let id: crate::key::KeyId = id.parse().expect("a key id");
        repository.root.roles.timestamp.keyids.push(id.clone());
        repository.root.keys.insert(id, p256::public("\n"));
    }
    repository
}

/// Two heads of that repository, with the timestamp signed under `id`: one with the low-s signature that a head must
/// have, and one with the high-s signature that anybody can derive from it.
fn p256_heads(repository: &FixtureRepository, id: &str) -> (Head, Head) {
    let id = id.parse().expect("a key id");
    let good = head(repository);
    let timestamp = crate::tuf::Timestamp { snapshot: FileMeta::of(1, &good.snapshot), ..repository.timestamp.clone() };
    let (low, high) = p256::sign(&timestamp, &[id]);
    (Head { timestamp: low, ..good.clone() }, Head { timestamp: high, ..good })
}

#[test]
fn the_other_form_of_an_ecdsa_signature_is_no_second_encoding_of_a_head() {
    let repository = p256_repository(&["k"]);
    let (low, high) = p256_heads(&repository, "k");
    let mut trusted = repository.trusted_root();
    assert_eq!(rejected(&high, &trusted), RejectReason::NotCanonical { role: role("timestamp") });
    accepted(&low, &trusted);
    // TUF itself accepts the high-s form (the seed's HSM may produce either), and a node forwards the low-s form.
    let _ = trusted.update_timestamp(&high.timestamp, ExpiryCheck::Enforce(now())).expect("a good timestamp");
    let _ = trusted.update_snapshot(&high.snapshot, ExpiryCheck::Enforce(now())).expect("a good snapshot");
    assert_eq!(Head::from_trusted(&trusted, []).map(|head| head.timestamp), Some(low.timestamp));
}

#[test]
fn another_id_of_the_same_key_is_no_second_encoding_of_a_head() {
    let repository = p256_repository(&["a", "b"]);
    let trusted = repository.trusted_root();
    accepted(&p256_heads(&repository, "a").0, &trusted);
    let (other, _) = p256_heads(&repository, "b");
    assert_eq!(rejected(&other, &trusted), RejectReason::Signatures { role: role("timestamp") });
    // A sender with an older root may know the key under the other id alone.
    let older = Head { root_version: 0, ..other.clone() };
    assert_eq!(ignored(&older, &trusted), IgnoreReason::OlderRoot);
    let mut own = repository.trusted_root();
    let _ = own.update_timestamp(&other.timestamp, ExpiryCheck::Enforce(now())).expect("TUF takes either");
    let _ = own.update_snapshot(&other.snapshot, ExpiryCheck::Enforce(now())).expect("a good snapshot");
    accepted(&Head::from_trusted(&own, []).expect("a head"), &trusted);
}

#[test]
fn junk_around_a_known_head_is_rejected_too() {
    let repository = FixtureRepository::new();
    let trusted = repository.trusted();
    let junk = Head { snapshot: b"junk".to_vec(), ..head(&repository) };
    assert!(matches!(rejected(&junk, &trusted), RejectReason::Metadata(_)));
    let spaced = Head { timestamp: [&repository.files().timestamp[..], b" "].concat(), ..head(&repository) };
    assert!(matches!(rejected(&spaced, &trusted), RejectReason::NotCanonical { .. }));
}

#[test]
fn signatures_out_of_order_are_rejected() {
    let mut repository = FixtureRepository::new();
    repository.root = repository.root.with_role(TopRole::Timestamp, 2, &[public(TIMESTAMP), public(30)]);
    repository.timestamp_signers = vec![TIMESTAMP, 30];
    let trusted = repository.trusted_root();
    let good = head(&repository);
    let swapped = edited(&good.timestamp, |value| {
        value["signatures"].as_array_mut().expect("signatures").reverse();
    });
    let head = Head { timestamp: swapped, ..good.clone() };
    assert_eq!(rejected(&head, &trusted), RejectReason::NotCanonical { role: role("timestamp") });
    accepted(&good, &trusted);
}

#[test]
fn a_snapshot_from_another_head_is_rejected() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    let old = repository.files().snapshot;
    repository.bump_snapshot();
    let mixed = Head { snapshot: old, ..head(&repository) };
    assert!(matches!(rejected(&mixed, &trusted), RejectReason::Metadata(_)));
}

#[test]
fn an_inline_role_that_is_not_what_the_snapshot_lists_is_rejected() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    let old = repository.files();
    repository.bump("channels");
    let files = repository.files();
    let unlisted = InlineFile::Role { name: role("other"), version: 1, bytes: Vec::new() };
    let stale = InlineFile::Role { name: role("channels"), version: 2, bytes: old.roles[&role("channels")].clone() };
    for inline in [unlisted, stale, inline_role(&files, "channels", 1)] {
        let why = rejected(&head_of(&files, vec![inline]), &trusted);
        assert!(matches!(why, RejectReason::Metadata(_)), "{why:?}");
    }
}

#[test]
fn an_inline_role_that_no_hash_pins_is_rejected() {
    let repository = FixtureRepository::new();
    let meta = FileMeta { length: None, hashes: Hashes::default(), ..FileMeta::of(1, b"") };
    let snapshot = repository.snapshot.clone().with_role(&role("targets"), meta);
    let files = repository.files_of(&snapshot, repository.files().roles);
    let head = head_of(&files, vec![inline_role(&files, "targets", 1)]);
    assert!(matches!(rejected(&head, &repository.trusted_root()), RejectReason::Metadata(TufError::Hash { .. })));
}

#[test]
fn an_inline_target_that_is_not_what_is_signed_is_rejected() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.bump_timestamp();
    for (path, bytes) in [(CHANNEL, &b"junk"[..]), ("channels/editor/none.json", b""), (ARTIFACT, b"evil")] {
        let head = head_of(&repository.files(), vec![inline_target(path, bytes)]);
        assert_eq!(rejected(&head, &trusted), RejectReason::InlineTarget { path: path.to_owned() });
    }
}

#[test]
fn a_head_of_another_repository_is_rejected() {
    let mut other = FixtureRepository::new();
    other.root =
        other.root.with_role(TopRole::Timestamp, 1, &[public(40)]).with_role(TopRole::Snapshot, 1, &[public(41)]);
    other.timestamp_signers = vec![40];
    other.snapshot_signers = vec![41];
    other.bump_snapshot();
    assert!(matches!(rejected(&head(&other), &FixtureRepository::new().trusted()), RejectReason::Signatures { .. }));
}

#[test]
fn bytes_that_are_no_head_are_rejected() {
    let verdict = evaluate(b"junk", &FixtureRepository::new().trusted(), ExpiryCheck::Enforce(now()));
    assert!(matches!(verdict, HeadVerdict::Reject(RejectReason::Encoding(_))), "{verdict:?}");
}
