use proptest::prelude::*;

use super::*;
use crate::canonical;
use crate::digest::Digest;
use crate::limits::FULL_HEAD_BYTES;
use crate::tuf::fixture::{
    CHANNEL, FixtureFiles, FixtureRepository, POLICY, SNAPSHOT, TIMESTAMP, later, now, public, role, sign,
};
use crate::tuf::{FileMeta, Root, TargetInfo, TopRole};

mod rejected;

fn head_of(files: &FixtureFiles, inlines: Vec<InlineFile>) -> Head {
    Head { root_version: 1, timestamp: files.timestamp.clone(), snapshot: files.snapshot.clone(), inlines }
}

fn head(repository: &FixtureRepository) -> Head {
    head_of(&repository.files(), Vec::new())
}

fn inline_role(files: &FixtureFiles, name: &str, version: u64) -> InlineFile {
    InlineFile::Role { name: role(name), version, bytes: files.roles[&role(name)].clone() }
}

fn inline_target(path: &str, bytes: &[u8]) -> InlineFile {
    InlineFile::Target { path: path.to_owned(), bytes: bytes.to_vec() }
}

fn verdict(head: &Head, trusted: &TrustedMetadata) -> HeadVerdict {
    evaluate(&head.encode(), trusted, ExpiryCheck::Enforce(now()))
}

fn accepted(head: &Head, trusted: &TrustedMetadata) -> AcceptedHead {
    match verdict(head, trusted) {
        HeadVerdict::Accept(accepted) => *accepted,
        other => panic!("not accepted: {other:?}"),
    }
}

fn ignored(head: &Head, trusted: &TrustedMetadata) -> IgnoreReason {
    match verdict(head, trusted) {
        HeadVerdict::Ignore(why) => why,
        other => panic!("not ignored: {other:?}"),
    }
}

fn rejected(head: &Head, trusted: &TrustedMetadata) -> RejectReason {
    match verdict(head, trusted) {
        HeadVerdict::Reject(why) => why,
        other => panic!("not rejected: {other:?}"),
    }
}

fn evidence(head: &Head, trusted: &TrustedMetadata) -> Evidence {
    match verdict(head, trusted) {
        HeadVerdict::Equivocation(evidence) => *evidence,
        other => panic!("no equivocation: {other:?}"),
    }
}

/// Edits the JSON of an envelope, and encodes it canonically again.
fn edited(bytes: &[u8], edit: impl FnOnce(&mut serde_json::Value)) -> Vec<u8> {
    let mut value = canonical::parse(bytes).expect("JSON");
    edit(&mut value);
    canonical::encode(&value)
}

// ---- accept

#[test]
fn a_newer_head_is_accepted() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.bump("releases-editor");
    let accepted = accepted(&head(&repository), &trusted);
    assert_eq!(accepted.trusted.timestamp().map(|timestamp| timestamp.version), Some(2));
    assert_eq!(accepted.trusted.missing_roles().len(), 1);
    assert_eq!(accepted.root_version, 1);
    assert_eq!(trusted.timestamp().map(|timestamp| timestamp.version), Some(1), "judging changes nothing");
}

#[test]
fn a_new_node_accepts_its_first_head() {
    let repository = FixtureRepository::new();
    let accepted = accepted(&head(&repository), &repository.trusted_root());
    assert_eq!(accepted.trusted.missing_roles().len(), 1);
}

#[test]
fn a_new_timestamp_over_the_same_snapshot_is_accepted() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.bump_timestamp();
    assert!(accepted(&head(&repository), &trusted).trusted.is_complete());
}

#[test]
fn one_message_can_carry_a_whole_release() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    let policy = br#"{"schema":1,"version":"1.1.0"}"#;
    repository.targets("channels").targets.insert(CHANNEL.to_owned(), TargetInfo::of(policy));
    repository.bump("channels");
    repository
        .targets("releases-editor")
        .targets
        .insert("releases/editor/1.1.0/any/x.zip".to_owned(), TargetInfo::of(b"x"));
    repository.targets("releases-editor").version = 2;
    let files = repository.files();
    let inlines = vec![
        inline_target(CHANNEL, policy),
        inline_role(&files, "channels", 2),
        inline_role(&files, "releases-editor", 2),
    ];
    let accepted = accepted(&head_of(&files, inlines), &trusted);
    assert!(accepted.trusted.is_complete());
    assert_eq!(accepted.targets, [(CHANNEL.to_owned(), policy.to_vec())]);
}

#[test]
fn inline_roles_apply_parents_first_whatever_their_order() {
    let repository = FixtureRepository::new();
    let files = repository.files();
    let inlines = ["releases-editor", "channels", "targets"].map(|name| inline_role(&files, name, 1)).to_vec();
    assert!(accepted(&head_of(&files, inlines), &repository.trusted_root()).trusted.is_complete());
}

#[test]
fn inlines_that_cannot_be_verified_yet_are_left_out() {
    let repository = FixtureRepository::new();
    let files = repository.files();
    let inlines = vec![inline_role(&files, "channels", 1), inline_target(CHANNEL, POLICY)];
    let accepted = accepted(&head_of(&files, inlines), &repository.trusted_root());
    assert!(accepted.targets.is_empty() && accepted.trusted.role(&role("channels")).is_none());
}

#[test]
fn a_known_timestamp_brings_the_snapshot_that_was_missing() {
    let mut repository = FixtureRepository::new();
    let mut trusted = repository.trusted();
    repository.bump_snapshot();
    let _ =
        trusted.update_timestamp(&repository.files().timestamp, ExpiryCheck::Enforce(now())).expect("a good timestamp");
    assert!(accepted(&head(&repository), &trusted).trusted.missing_snapshot().is_none());
}

// ---- ignore

#[test]
fn the_head_that_is_trusted_already_is_ignored() {
    let repository = FixtureRepository::new();
    assert_eq!(ignored(&head(&repository), &repository.trusted()), IgnoreReason::Same);
}

#[test]
fn an_older_head_is_ignored() {
    let mut repository = FixtureRepository::new();
    let old = head(&repository);
    repository.bump_timestamp();
    assert_eq!(ignored(&old, &repository.trusted()), IgnoreReason::Older { timestamp_version: 1 });
}

#[test]
fn a_head_prompts_a_root_update_if_the_trusted_root_has_expired() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.bump_snapshot();
    for (root_version, asks) in [(1, false), (2, true)] {
        let head = Head { root_version, ..head(&repository) };
        let verdict = evaluate(&head.encode(), &trusted, ExpiryCheck::Enforce(trusted.root().expires));
        assert_eq!(matches!(verdict, HeadVerdict::Ignore(IgnoreReason::NewerRoot { version: 2 })), asks, "{verdict:?}");
    }
}

#[test]
fn an_expired_head_is_ignored() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.bump_snapshot();
    let payload = head(&repository).encode();
    let verdict = evaluate(&payload, &trusted, ExpiryCheck::Enforce(later()));
    assert!(matches!(verdict, HeadVerdict::Ignore(IgnoreReason::Expired { .. })), "{verdict:?}");
}

#[test]
fn a_bad_signature_from_an_older_root_is_ignored() {
    let mut repository = FixtureRepository::new();
    repository.timestamp_signers = vec![30];
    repository.bump_timestamp();
    let head = Head { root_version: 0, ..head(&repository) };
    assert_eq!(ignored(&head, &FixtureRepository::new().trusted()), IgnoreReason::OlderRoot);
}

#[test]
fn a_bad_signature_from_a_newer_root_prompts_a_root_update() {
    let mut repository = FixtureRepository::new();
    repository.timestamp_signers = vec![30];
    repository.bump_timestamp();
    let head = Head { root_version: 2, ..head(&repository) };
    assert_eq!(ignored(&head, &FixtureRepository::new().trusted()), IgnoreReason::NewerRoot { version: 2 });
}

#[test]
fn a_head_under_a_new_threshold_prompts_a_root_update() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.timestamp_signers = vec![TIMESTAMP, 30];
    repository.bump_timestamp();
    let head = Head { root_version: 2, ..head(&repository) };
    assert_eq!(ignored(&head, &trusted), IgnoreReason::NewerRoot { version: 2 });
}

#[test]
fn an_inline_role_signed_under_a_newer_root_prompts_a_root_update() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.roles.get_mut(&role("targets")).expect("targets").1 = vec![31];
    repository.bump("targets");
    let files = repository.files();
    let newer = Head { root_version: 2, ..head_of(&files, vec![inline_role(&files, "targets", 2)]) };
    assert_eq!(ignored(&newer, &trusted), IgnoreReason::NewerRoot { version: 2 });
    let same = Head { root_version: 1, ..newer };
    assert_eq!(rejected(&same, &trusted), RejectReason::Signatures { role: role("targets") });
}

#[test]
fn a_stated_root_version_does_not_spoil_a_verified_head() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.bump_timestamp();
    for root_version in [0, 1, 999] {
        let head = Head { root_version, ..head(&repository) };
        let accepted = accepted(&head, &trusted);
        assert_eq!(accepted.root_version, root_version);
    }
}

#[test]
fn a_head_that_rolls_back_a_role_is_ignored() {
    let mut repository = FixtureRepository::new();
    repository.bump("releases-editor");
    let trusted = repository.trusted();
    repository.targets("releases-editor").version = 1;
    repository.bump_snapshot();
    let why = ignored(&head(&repository), &trusted);
    assert!(matches!(why, IgnoreReason::Rollback(TufError::Rollback { .. })), "{why:?}");
}

#[test]
fn a_newer_timestamp_over_an_older_snapshot_is_ignored() {
    let mut repository = FixtureRepository::new();
    repository.bump_snapshot();
    let trusted = repository.trusted();
    repository.snapshot.version = 1;
    repository.bump_timestamp();
    let why = ignored(&head(&repository), &trusted);
    assert!(matches!(why, IgnoreReason::Rollback(TufError::Rollback { .. })), "{why:?}");
}

// ---- equivocation

#[test]
fn two_timestamps_of_one_version_are_evidence() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.timestamp.signed_at = Some(now());
    let found = evidence(&head(&repository), &trusted);
    assert_eq!(found.role, role("timestamp"));
    assert!(found.verify(&trusted).is_ok());
    assert!(found.verify(&repository.trusted_root()).is_ok());
}

#[test]
fn two_snapshots_of_one_version_are_evidence() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.snapshot.expires = later().plus_days(1);
    repository.bump_timestamp();
    let found = evidence(&head(&repository), &trusted);
    assert_eq!((found.role.clone(), found.verify(&trusted).is_ok()), (role("timestamp"), true));
}

#[test]
fn two_published_files_of_one_role_and_version_are_evidence() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.targets("releases-editor").expires = later().plus_days(1);
    repository.bump_snapshot();
    let found = evidence(&head(&repository), &trusted);
    assert_eq!(found.role, role("snapshot"));
    assert!(found.fits_size_limit() && found.verify(&trusted).is_ok());
    assert_eq!(Evidence::decode(&found.encode()), Ok(found.clone()));
    // Rotating the key voids the evidence: nothing else has to be replaced.
    repository.root = repository.root.clone().with_role(TopRole::Timestamp, 1, &[public(77)]);
    assert!(found.verify(&repository.trusted_root()).is_err());
}

#[test]
fn a_successor_of_another_timestamp_is_evidence() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    repository.bump_timestamp();
    repository.timestamp.prev_sha256 = trusted.timestamp().map(Verified::signed_digest);
    accepted(&head(&repository), &trusted);
    repository.timestamp.prev_sha256 = Some(Digest::of(b"what others were shown"));
    let found = evidence(&head(&repository), &trusted);
    assert_eq!((found.role.clone(), found.verify(&trusted).is_ok()), (role("timestamp"), true));
    repository.bump_timestamp();
    accepted(&head(&repository), &trusted);
}

#[test]
fn a_victim_of_a_split_view_finds_the_fork_at_the_first_honest_head() {
    let mut repository = FixtureRepository::new();
    let mut victim = repository.trusted();
    // An attacker with the key shows the victim a forged version 2; the others see the honest history.
    let before = repository.trusted();
    let honest = before.timestamp().expect("loaded");
    let mut forked = repository.clone();
    forked.bump_timestamp();
    forked.timestamp = forked.timestamp.following(honest);
    forked.timestamp.signed_at = Some(now());
    victim = accepted(&head(&forked), &victim).trusted;

    let mut others = before.clone();
    for _ in 0..4 {
        repository.bump_timestamp();
        repository.timestamp = repository.timestamp.clone().following(others.timestamp().expect("loaded"));
        others = accepted(&head(&repository), &others).trusted;
        let found = evidence(&head(&repository), &victim);
        assert_eq!((found.role.clone(), found.verify(&others).is_ok()), (role("timestamp"), true));
    }
    // Conversely, the victim's head reveals the fork to nodes that are ahead.
    let found = evidence(&head(&forked), &others);
    assert_eq!(found.role, role("timestamp"));
}

#[test]
fn an_older_head_of_the_same_history_is_no_evidence() {
    let mut repository = FixtureRepository::new();
    let mut trusted = repository.trusted();
    let first = head(&repository);
    for _ in 0..20 {
        repository.bump_timestamp();
        repository.timestamp = repository.timestamp.clone().following(trusted.timestamp().expect("loaded"));
        trusted = accepted(&head(&repository), &trusted).trusted;
        assert!(repository.timestamp.ancestors.len() <= crate::limits::MAX_ANCESTORS);
        assert_eq!(ignored(&first, &trusted), IgnoreReason::Older { timestamp_version: 1 });
    }
}

#[test]
fn another_signature_over_the_same_part_is_no_equivocation() {
    let mut repository = FixtureRepository::new();
    repository.root = repository.root.with_role(TopRole::Timestamp, 1, &[public(TIMESTAMP), public(30)]);
    let trusted = repository.trusted();
    repository.timestamp_signers = vec![30];
    assert_eq!(ignored(&head(&repository), &trusted), IgnoreReason::Same);
}

// ---- from_trusted

#[test]
fn what_a_node_offers_is_accepted_by_another() {
    let repository = FixtureRepository::new();
    let files = repository.files();
    let inlines =
        vec![inline_role(&files, "targets", 1), inline_role(&files, "channels", 1), inline_target(CHANNEL, POLICY)];
    let head = Head::from_trusted(&repository.trusted(), inlines.clone()).expect("a head");
    assert_eq!(head.inlines, inlines);
    assert_eq!(accepted(&head, &repository.trusted_root()).targets.len(), 1);
}

#[test]
fn a_node_without_a_current_snapshot_offers_nothing() {
    let mut repository = FixtureRepository::new();
    let mut trusted = repository.trusted();
    assert!(Head::from_trusted(&repository.trusted_root(), []).is_none());
    repository.bump_snapshot();
    let _ =
        trusted.update_timestamp(&repository.files().timestamp, ExpiryCheck::Enforce(now())).expect("a good timestamp");
    assert!(Head::from_trusted(&trusted, []).is_none());
}

#[test]
fn surplus_signatures_are_left_out_of_what_a_node_offers() {
    let mut repository = FixtureRepository::new();
    repository.root = repository.root.with_role(TopRole::Timestamp, 1, &[public(TIMESTAMP), public(30)]);
    repository.timestamp_signers = vec![TIMESTAMP, 30, 31];
    let head = Head::from_trusted(&repository.trusted(), []).expect("a head");
    accepted(&head, &repository.trusted_root());
}

#[test]
fn a_snapshot_that_cannot_be_offered_exactly_is_not_offered() {
    let mut repository = FixtureRepository::new();
    repository.snapshot_signers = vec![SNAPSHOT, 30];
    assert!(Head::from_trusted(&repository.trusted(), []).is_none());
}

#[test]
fn inlines_fill_a_head_up_to_its_limit_in_order_of_priority() {
    let repository = FixtureRepository::new();
    let files = repository.files();
    let trusted = repository.trusted();
    let large = inline_target("large", &vec![0; FULL_HEAD_BYTES]);
    let stale = InlineFile::Role { name: role("channels"), version: 1, bytes: b"other".to_vec() };
    let good = inline_target(CHANNEL, POLICY);
    let head = Head::from_trusted(&trusted, [large, stale, good.clone(), good.clone()]).expect("a head");
    assert_eq!(head.inlines, [good]);

    let empty = Head::from_trusted(&trusted, []).expect("a head").encode().len();
    for size in (FULL_HEAD_BYTES - empty - 40)..(FULL_HEAD_BYTES - empty + 10) {
        let head = Head::from_trusted(&trusted, [inline_target("fill", &vec![0; size])]).expect("a head");
        assert!(head.encode().len() <= FULL_HEAD_BYTES, "{size}");
        assert!(Head::decode(&head.encode()).is_ok());
    }
    let many = (0..1000).map(|_| inline_role(&files, "targets", 1));
    assert_eq!(Head::from_trusted(&trusted, many).expect("a head").inlines.len(), 1);
}

#[test]
fn a_later_version_may_list_more_products_than_this_one_does() {
    let mut repository = FixtureRepository::new();
    let trusted = repository.trusted();
    for number in 0..400 {
        let name = role(&format!("releases-product-{number}"));
        repository.snapshot = repository.snapshot.with_role(&name, FileMeta::of(1, b"{}"));
    }
    repository.bump_snapshot();
    let trusted = accepted(&head(&repository), &trusted).trusted;
    let passed_on = Head::from_trusted(&trusted, [inline_target(CHANNEL, POLICY)]).expect("a head");
    assert!(passed_on.encode().len() > FULL_HEAD_BYTES && passed_on.inlines.is_empty());
}

#[test]
fn a_root_that_rotates_the_timestamp_key_makes_the_next_head_readable() {
    let mut repository = FixtureRepository::new();
    let mut trusted = repository.trusted();
    repository.root = Root { version: 2, ..repository.root.with_role(TopRole::Timestamp, 1, &[public(30)]) };
    repository.timestamp_signers = vec![30];
    repository.bump_timestamp();
    let head = Head { root_version: 2, ..head(&repository) };
    assert_eq!(ignored(&head, &trusted), IgnoreReason::NewerRoot { version: 2 });
    assert_eq!(trusted.update_root(&sign(&repository.root, &[1])), Ok(()));
    accepted(&head, &trusted);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn no_altered_copy_of_a_head_is_accepted_unless_only_the_hint_changed(position: prop::sample::Index, byte: u8) {
        let mut repository = FixtureRepository::new();
        let trusted = repository.trusted();
        repository.bump("channels");
        let files = repository.files();
        let good = head_of(&files, vec![inline_role(&files, "channels", 2), inline_target(CHANNEL, POLICY)]);
        let mut payload = good.encode();
        let position = position.index(payload.len());
        payload[position] = byte;
        if let HeadVerdict::Accept(_) = evaluate(&payload, &trusted, ExpiryCheck::Enforce(now())) {
            let found = Head::decode(&payload).expect("an accepted head");
            prop_assert_eq!(Head { root_version: 1, ..found }, good);
        }
    }
}
