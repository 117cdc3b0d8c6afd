//! Arbitrary and damaged bytes end in an error or a contained tree, never in a panic. A stream that unpacks is
//! canonical.

use proptest::prelude::*;

use super::*;

/// `stream` is refused, or it is what packing its tree gives.
fn survive(stream: &[u8]) {
    let artifact = compress(stream);
    let bench = UnpackFixture::new(&artifact);
    if let Ok(packed) = bench.inspect(ArtifactFormat::TarZst) {
        match unpack(&bench.artifact(), &expected(&packed), &bench.staging(), true, &mut || true) {
            Ok(_) => {
                let (again, _) = pack_bytes(&bench.staging(), 1).expect("an installed tree can be packed");
                assert!(zstd::decode_all(&again[..]).expect("zstd") == stream, "a second encoding of one tree");
            }
            // Only unpacking detects whether a hard link leads to a file.
            Err(ArchiveError::Entry(EntryError { problem: EntryProblem::BadHardLink(_), .. })) => {}
            Err(error) => panic!("what may be published is not installed: {error}"),
        }
    }
    bench.assert_contained();
}

/// A well-formed stream. A hard link may have other attributes than its file; they are ignored.
fn well_formed() -> Vec<u8> {
    let long = vec!["long"; 30].join("/");
    let (bytes, _) = packed(&TestTree::from([
        (path(b"a"), program(vec![1; 700])),
        (path(long.as_bytes()), plain(*b"x")),
        (path(b"z"), TestEntry::Link(long.into())),
    ]));
    zstd::decode_all(&bytes[..]).expect("zstd")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn damaged_headers_with_right_checksums_never_panic(
        damage in proptest::collection::vec((0_usize..512, any::<u8>()), 1..4),
        which in any::<prop::sample::Index>(),
    ) {
        let mut bytes = well_formed();
        let start = which.index(bytes.len() / 512) * 512;
        for (at, byte) in damage {
            bytes[start + at] = byte;
        }
        let mut header = ::tar::Header::new_old();
        header.as_mut_bytes().copy_from_slice(&bytes[start..start + 512]);
        header.set_cksum();
        bytes[start..start + 512].copy_from_slice(header.as_bytes());
        survive(&bytes);
    }
}
