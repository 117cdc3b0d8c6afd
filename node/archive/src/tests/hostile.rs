//! Artifacts made to do harm. Each is refused at publish and at install, in the same words.

use super::*;

#[test]
fn no_entry_climbs_out() {
    assert!(tar_refusal(|tar| tar.file(b"../evil", b"x")).starts_with("entry `../evil` has a `..` component"));
    assert!(tar_refusal(|tar| tar.file(b"a/../../evil", b"x")).contains("`..` component"));
    assert!(tar_refusal(|tar| tar.file(b"/tmp/evil", b"x")).starts_with("entry `/tmp/evil` is an absolute path"));
    let long = tar_refusal(|tar| tar.extension(b'L', b"././@LongLink", b"../evil\0").file(b"harmless", b"x"));
    assert!(long.starts_with("entry `../evil`"), "{long}");
}

#[test]
fn nothing_is_written_through_a_link() {
    let refused = tar_refusal(|tar| tar.entry(b'2', b"out", 0o777, b"..").file(b"out/evil", b"x"));
    assert!(refused.starts_with("entry `out/evil` is out of order"), "{refused}");
    for again in [b'0', b'2', b'5'] {
        let refused = tar_refusal(|tar| tar.entry(b'2', b"out", 0o777, b"../evil").entry(again, b"out", 0o755, b"x"));
        assert!(refused.starts_with("entry `out` is out of order"), "{refused}");
    }
}

#[test]
fn a_hard_link_reaches_nothing_outside_and_no_link() {
    for target in [&b"/etc/passwd"[..], b"../artifact", b"z"] {
        let refused = tar_refusal(|tar| tar.entry(b'1', b"evil", 0o644, target).file(b"z", b"x"));
        assert!(refused.starts_with("entry `"), "{refused}");
    }
    // Only unpacking detects the type of the target.
    for (target, there) in [(&b"link"[..], b'2'), (b"dir", b'5'), (b"a", b'2')] {
        let name = if there == b'5' { &b"dir/"[..] } else { b"link" };
        let mode = if there == b'5' { 0o755 } else { 0o777 };
        let link: &[u8] = if there == b'5' { b"" } else { b"/etc/passwd" };
        let bytes = compress(&raw(|tar| tar.entry(there, name, mode, link).entry(b'1', b"zevil", 0o644, target)));
        let refused = UnpackFixture::new(&bytes)
            .unpack(ArtifactFormat::TarZst, &anything(&bytes))
            .expect_err("refused")
            .to_string();
        assert!(refused.starts_with("entry `zevil` is a hard link to"), "{refused}");
    }
}

#[test]
fn an_entry_has_one_encoding() {
    let foreign = |build: &dyn for<'t> Fn(&'t mut RawTar) -> &'t mut RawTar| {
        let refused = tar_refusal(|tar| build(tar));
        assert!(refused.contains("is not written as Updraft writes it"), "{refused}");
    };
    foreign(&|tar| tar.entry(b'5', b"no-slash", 0o755, b""));
    foreign(&|tar| tar.header(b'0', b"writable", 0o666, 1, b"").data(b"x"));
    foreign(&|tar| tar.extension(b'L', b"././@LongLink", b"short\0").file(b"short", b"x"));
    foreign(&|tar| tar.extension(b'x', b"././@PaxHeader", b"9 path=a\n").file(b"a", b"x"));
    for kind in [b'3', b'4', b'6', b'7', b'S', b'g', b'D', 0, 0xFF] {
        foreign(&|tar| tar.entry(kind, b"odd", 0o644, b""));
    }
}

#[test]
fn an_empty_artifact_is_refused() {
    assert!(refusal(ArtifactFormat::TarZst, b"").contains("is empty"));
    assert!(refusal(ArtifactFormat::File, b"").contains("is empty"));
}

#[test]
fn an_artifact_that_was_cut_is_refused_wherever_that_was() {
    let stream = raw(|tar| tar.file(b"a", &[1; 3000]).file(b"b", &[2; 3000]));
    let whole = compress(&stream);
    for cut in 1..whole.len() {
        let refused = refusal(ArtifactFormat::TarZst, &whole[..cut]);
        assert!(refused.contains("cut short") || refused.contains("not a valid archive"), "{cut}: {refused}");
    }
    for cut in (0..stream.len()).step_by(512) {
        assert!(refusal(ArtifactFormat::TarZst, &compress(&stream[..cut])).contains("cut short"), "{cut}");
    }
}

#[test]
fn what_follows_the_end_is_refused() {
    let stream = raw(|tar| tar.file(b"a", b"x"));
    for more in [&[0; 512][..], b"x", &stream] {
        assert!(
            refusal(ArtifactFormat::TarZst, &compress(&[&stream[..], more].concat())).contains("goes on after its end")
        );
    }
    let whole = compress(&stream);
    for more in [&whole[..], b"garbage!", &[0x50, 0x2A, 0x4D, 0x18, 0, 0, 0, 0]] {
        assert!(refusal(ArtifactFormat::TarZst, &[&whole[..], more].concat()).contains("goes on after its end"));
    }
}

#[test]
fn sizes_beyond_the_artifact_take_no_memory() {
    let refused = tar_refusal(|tar| tar.header(b'0', b"a", 0o644, u64::MAX >> 1, b""));
    assert!(refused.contains("cut short"), "{refused}");
    let refused = tar_refusal(|tar| tar.header(b'L', b"././@LongLink", 0o644, 1 << 40, b""));
    assert!(refused.contains("too long"), "{refused}");
    let refused = tar_refusal(|tar| tar.header(b'5', b"d/", 0o755, 5, b"").data(b"12345"));
    assert!(refused.contains("not written as Updraft"), "{refused}");
}

/// Decision 8: a link is kept as it is and never followed, so one that leads out is the release's own affair.
#[test]
fn links_that_lead_out_are_installed_as_they_are_and_nothing_goes_through_them() {
    let tree: TestTree = ["/etc/passwd", "../../..", "no/such/thing"]
        .into_iter()
        .map(|target| (path(target.len().to_string().as_bytes()), TestEntry::Link(target.into())))
        .collect();
    let (bytes, packed) = packed(&tree);
    let bench = UnpackFixture::new(&bytes);
    bench.unpack(ArtifactFormat::TarZst, &expected(&packed)).expect("unpacked");
    assert_eq!(read(&bench.staging()), tree);
    bench.assert_contained();
}
