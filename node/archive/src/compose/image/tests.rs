//! Tests of the rules for an image, with layers that are put together block by block.

use super::*;
use crate::test_util::{disk, header};

fn entry(kind: u8, name: &[u8], content: &[u8]) -> Vec<u8> {
    let mut entry = header(kind, name, content.len(), (0, 0));
    entry.extend(content);
    entry.resize(entry.len().next_multiple_of(512), 0);
    entry
}

#[test]
fn a_base_image_may_have_standard_devices_and_archives_of_others() {
    let entries = [
        entry(b'5', b"dev/", b""),
        header(b'3', b"dev/null", 0, (1, 3)),
        entry(b'L', b"long", &[b'a'; 600]),
        entry(b'0', b"testdata.tar", &disk()),
        entry(b'x', b"pax", b"27 SCHILY.xattr.user.a=1\n2\n"),
        entry(b'2', b"link", b""),
        vec![0; 1024],
    ];
    check_layer(&entries.concat()[..]).expect("accepted");
}

#[test]
fn a_device_is_found_wherever_an_engine_finds_it() {
    let pax = |records| entry(b'x', b"pax", records);
    let cover = || entry(b'0', b"file", &disk());
    for (case, entries) in [
        ("block device", vec![disk()]),
        ("block device with the numbers of null", vec![header(b'4', b"dev/null", 0, (1, 3))]),
        ("character device", vec![header(b'3', b"dev/null", 0, (21, 0))]),
        ("after the end", vec![vec![0; 1024], disk()]),
        ("in a directory's size", vec![entry(b'5', b"directory", &disk())]),
        ("in a link's size", vec![entry(b'1', b"link", &disk())]),
        ("the last PAX size counts", vec![pax(b"12 size=512\n9 size=0\n"), cover()]),
        ("PAX size before a long name", vec![pax(b"9 size=0\n"), entry(b'L', b"long", b"name"), cover()]),
        ("the last PAX header counts", vec![pax(b"12 size=512\n"), pax(b""), entry(b'0', b"file", b""), disk()]),
    ] {
        assert!(matches!(check_layer(&entries.concat()[..]), Err(ImageError::Device(_))), "{case}");
    }
}

#[test]
fn a_layer_that_an_engine_could_read_in_another_way_is_refused() {
    let magic_numbers = [&b"\x1f\x8b\x08"[..], b"BZh", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd", b"\x53\x2a\x4d\x18"];
    let ambiguous = [
        zstd::encode_all(&disk()[..], 1).expect("in memory"),
        entry(0, b"directory/", &disk()),
        [entry(b'L', b"long", b"directory/"), entry(0, b"file", &disk())].concat(),
        [entry(b'x', b"pax", b"12 size=512\n"), entry(b'g', b"global", b"")].concat(),
        entry(b'x', b"pax", b"0 size=0\n"),
        entry(b'S', b"sparse", b""),
    ];
    for layer in magic_numbers.map(|name| entry(b'0', name, b"")).into_iter().chain(ambiguous) {
        assert!(matches!(check_layer(&layer[..]), Err(ImageError::MalformedLayer)), "{}", layer.escape_ascii());
    }
}

#[test]
fn a_configuration_cannot_add_options_to_a_mount_or_read_the_engines_variables() {
    check_config(br#"{"os": "linux", "config": {"Volumes": {"/data": {}}, "Env": null, "Cmd": []}}"#)
        .expect("accepted");
    for config in [
        r#"{"config": {"Volumes": {"/x,src=other_data": {}}}}"#,
        r#"{"config": {"Volumes": {"/x,src=other_data": {}}, "Volumes": {}}}"#,
        r#"{"config": {"volume\u017f": {"/x,src=other_data": {}}}}"#,
        r#"{"Config": {"Volumes": {"/x,src=other_data": {}}}}"#,
        r#"{"config": {"Env": ["*"]}}"#,
    ] {
        assert!(matches!(check_config(config.as_bytes()), Err(ImageError::MalformedConfig)), "{config}");
    }
}
