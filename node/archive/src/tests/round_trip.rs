//! Round trips: unpacking a packed tree restores it.

use proptest::prelude::*;

use super::*;

fn round_trip(tree: &TestTree) -> TestTree {
    let (bytes, packed) = packed(tree);
    let bench = UnpackFixture::new(&bytes);
    assert_eq!(bench.inspect(ArtifactFormat::TarZst).expect("publishable"), packed);
    bench.unpack(ArtifactFormat::TarZst, &expected(&packed)).expect("unpacked");
    read(&bench.staging())
}

#[test]
fn a_nasty_tree_survives() {
    let tree = nasty_tree();
    assert_eq!(round_trip(&tree), with_directories(tree));
}

#[test]
fn names_that_differ_only_by_case_survive() {
    let tree = TestTree::from([
        (path(b"include"), TestEntry::Directory),
        (path(b"include/xt_MARK.h"), plain(*b"target")),
        (path(b"include/xt_mark.h"), plain(*b"match")),
        (path(b"E"), TestEntry::Directory),
        (path(b"e"), plain(*b"")),
    ]);
    assert_eq!(round_trip(&tree), tree);
}

#[test]
fn another_tar_reader_sees_the_same_names() {
    let tree = nasty_tree();
    let source = temporary();
    make(source.path(), &tree);
    let (bytes, packed) = pack_bytes(source.path(), 1).expect("packed");
    let content = zstd::decode_all(&bytes[..]).expect("zstd");
    assert_eq!(packed.content.sha256, Digest::of(&content));
    let mut archive = ::tar::Archive::new(&content[..]);
    let names: Vec<PathBuf> = archive
        .entries()
        .expect("entries")
        .map(|entry| path(entry.expect("an entry").path_bytes().strip_suffix(b"/").unwrap_or(&[])))
        .filter(|path| !path.as_os_str().is_empty() && *path != Path::new("."))
        .collect();
    let directories: Vec<PathBuf> = with_directories(tree)
        .into_iter()
        .filter(|(_, node)| *node == TestEntry::Directory)
        .map(|(path, _)| path)
        .collect();
    let mut sorted = names.clone();
    sorted.sort();
    assert_eq!(sorted, directories);
}

#[test]
fn a_single_file_becomes_an_executable_of_the_given_name() {
    let bench = UnpackFixture::new(b"\x7fELF and so on");
    let packed = bench.inspect(ArtifactFormat::File).expect("publishable");
    assert_eq!(
        packed.content,
        ReleaseContent { sha256: Digest::of(b"\x7fELF and so on"), length: 14, entries: 1, files_sha256: None }
    );
    bench.unpack(ArtifactFormat::File, &expected(&packed)).expect("unpacked");
    assert_eq!(read(&bench.staging()), TestTree::from([(path(b"tool"), program(*b"\x7fELF and so on"))]));
}

fn node() -> impl Strategy<Value = TestEntry> {
    prop_oneof![
        1 => Just(TestEntry::Directory),
        4 => (any::<bool>(), proptest::collection::vec(any::<u8>(), 0..2000))
            .prop_map(|(executable, bytes)| TestEntry::File { executable, bytes }),
        1 => proptest::collection::vec(1_u8..=255, 1..300).prop_map(|target| TestEntry::Link(path(&target))),
    ]
}

fn name() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        6 => "[a-bA-B]{1,2}".prop_map(String::into_bytes),
        1 => "[a-zA-Z0-9 @'\"\\\\-]{1,30}".prop_map(String::into_bytes),
        1 => proptest::collection::vec(0x80_u8..=255, 1..20),
        1 => (90_usize..=255).prop_map(|length| vec![b'l'; length]),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_tree_survives(entries in proptest::collection::vec((proptest::collection::vec(name(), 1..5), node()), 1..20)) {
        let mut tree = TestTree::new();
        for (components, node) in entries {
            let path = path(&components.join(&b'/'));
            let below_other = path.ancestors().skip(1).any(|parent| tree.get(parent).is_some_and(|node| *node != TestEntry::Directory));
            let above_other = tree.keys().any(|other| other.starts_with(&path));
            if !below_other && !above_other {
                tree.insert(path, node);
            }
        }
        prop_assert_eq!(round_trip(&tree), with_directories(tree));
    }
}
