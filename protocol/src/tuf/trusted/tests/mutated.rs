use super::*;

/// The file that is tampered with in transit.
#[derive(Debug, Clone, Copy, PartialEq)]
enum TamperedFile {
    Root,
    Timestamp,
    Snapshot,
    Targets,
}

fn signed_digest(bytes: &[u8]) -> Digest {
    let envelope = Envelope::parse(&role("any"), bytes, u64::MAX).expect("an envelope");
    envelope.signed_digest()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn tampering_never_changes_what_was_signed(
        changed in prop::sample::select(vec![TamperedFile::Root, TamperedFile::Timestamp, TamperedFile::Snapshot, TamperedFile::Targets]),
        position: prop::sample::Index,
        byte: u8,
    ) {
        let mut repository = FixtureRepository::new();
        let mut trusted = repository.trusted();
        repository.root.version = 2;
        repository.bump("targets");
        let files = repository.files();
        let original = match changed {
            TamperedFile::Root => &files.root,
            TamperedFile::Timestamp => &files.timestamp,
            TamperedFile::Snapshot => &files.snapshot,
            TamperedFile::Targets => &files.roles[&role("targets")],
        };
        let mut bytes = original.clone();
        let position = position.index(bytes.len());
        bytes[position] = byte;
        if matches!(changed, TamperedFile::Snapshot | TamperedFile::Targets) {
            let _ = trusted.update_timestamp(&files.timestamp, enforce()).expect("a good timestamp");
        }
        if changed == TamperedFile::Targets {
            let _ = trusted.update_snapshot(&files.snapshot, enforce()).expect("a good snapshot");
        }
        let outcome = match changed {
            TamperedFile::Root => trusted.update_root(&bytes),
            TamperedFile::Timestamp => trusted.update_timestamp(&bytes, enforce()).map(drop),
            TamperedFile::Snapshot => trusted.update_snapshot(&bytes, enforce()).map(drop),
            TamperedFile::Targets => trusted.update_targets(&role("targets"), &bytes, enforce()).map(drop),
        };
        if outcome.is_ok() {
            // Outside the signed part a change can be harmless (the case of a hexadecimal digit), but a file that is
            // pinned by its hash tolerates none.
            prop_assert_eq!(signed_digest(&bytes), signed_digest(original));
            prop_assert!(matches!(changed, TamperedFile::Root | TamperedFile::Timestamp) || bytes == *original);
        }
    }
}
