//! Archives that `tar` and `unzip` accept are unpacked as they do it.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Cursor, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::process::Command;

use tempfile::TempDir;

use super::*;

const TAR: ForeignFormat = ForeignFormat::Tar(TarCompression::None);

const COMPRESSIONS: [TarCompression; 5] =
    [TarCompression::None, TarCompression::Gzip, TarCompression::Xz, TarCompression::Zstd, TarCompression::Bzip2];

fn packed(compression: TarCompression, bytes: &[u8]) -> Vec<u8> {
    macro_rules! finished {
        ($encoder:expr) => {{
            let mut encoder = $encoder;
            encoder.write_all(bytes).expect("memory");
            encoder.finish().expect("memory")
        }};
    }
    match compression {
        TarCompression::None => bytes.to_vec(),
        TarCompression::Gzip => finished!(flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast())),
        TarCompression::Xz => finished!(liblzma::write::XzEncoder::new(Vec::new(), 0)),
        TarCompression::Zstd => zstd::encode_all(bytes, 1).expect("memory"),
        TarCompression::Bzip2 => finished!(bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast())),
    }
}

/// A tar archive of entries `(type, name, target, data)`, without its end.
fn tar(entries: &[(u8, &str, &str, &[u8])]) -> Vec<u8> {
    let mut stream = Vec::new();
    for (kind, name, target, data) in entries {
        let mut header = ::tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
        header.as_old_mut().linkflag = [*kind];
        header.set_mode(0o775);
        header.set_mtime(1_500_000_000);
        header.set_size(data.len() as u64);
        header.set_cksum();
        stream.extend_from_slice(header.as_bytes());
        stream.extend_from_slice(data);
        stream.resize(stream.len().next_multiple_of(512), 0);
    }
    stream
}

fn ended(entries: &[(u8, &str, &str, &[u8])]) -> Vec<u8> {
    [tar(entries), vec![0; 1024]].concat()
}

/// A zip archive of entries `(name, data)`. Names that end in `@` are links.
fn zip(entries: &[(&str, &[u8])]) -> Vec<u8> {
    let mut zip = ::zip::ZipWriter::new(Cursor::new(Vec::new()));
    let date = ::zip::DateTime::from_date_and_time(2020, 2, 29, 12, 30, 10).expect("a date");
    let options = ::zip::write::SimpleFileOptions::default().last_modified_time(date).unix_permissions(0o755);
    let options = options.compression_method(::zip::CompressionMethod::Stored);
    for (name, data) in entries {
        if let Some(name) = name.strip_suffix('@') {
            zip.add_symlink(name, str::from_utf8(data).expect("a target"), options).expect("a link");
        } else {
            zip.start_file(*name, options).expect("a file");
            zip.write_all(data).expect("memory");
        }
    }
    zip.finish().expect("memory").into_inner()
}

fn scratch_dir() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

fn unpacked(archive: ForeignFormat, bytes: &[u8]) -> Result<TempDir, ArchiveError> {
    let scratch = scratch_dir();
    let path = scratch.path().join("archive");
    let tree = scratch.path().join("tree");
    fs::write(&path, bytes).and_then(|()| fs::create_dir(&tree)).expect("writable");
    let unpacked = unpack(&path, archive, &tree, &mut |_| ());
    assert_eq!(fs::read_dir(scratch.path()).expect("readable").count(), 2, "something got out");
    unpacked.map(|()| scratch)
}

/// Files with their content, and links with their target.
fn tree(archive: ForeignFormat, bytes: &[u8]) -> BTreeMap<String, Vec<u8>> {
    let scratch = unpacked(archive, bytes).expect("unpacked");
    let root = scratch.path().join("tree");
    let mut found = BTreeMap::new();
    let mut open = vec![root.clone()];
    while let Some(path) = open.pop() {
        let kind = fs::symlink_metadata(&path).expect("there").file_type();
        if kind.is_dir() {
            open.extend(fs::read_dir(&path).expect("readable").map(|entry| entry.expect("readable").path()));
            continue;
        }
        let content = match fs::read_link(&path) {
            Ok(target) => format!("-> {}", target.display()).into_bytes(),
            Err(_) if kind.is_file() => fs::read(&path).expect("readable"),
            Err(_) => b"special".to_vec(),
        };
        found.insert(path.strip_prefix(&root).expect("below").to_string_lossy().into_owned(), content);
    }
    found
}

fn files(expected: &[(&str, &[u8])]) -> BTreeMap<String, Vec<u8>> {
    expected.iter().map(|(name, content)| ((*name).to_owned(), content.to_vec())).collect()
}

#[test]
fn a_tar_in_every_compression_is_unpacked_with_modes_and_times() {
    let stream = ended(&[(b'5', "bin/", "", b""), (b'0', "bin/run", "", b"hello"), (b'2', "run", "bin/run", b"")]);
    for compression in COMPRESSIONS {
        let archive = packed(compression, &stream);
        let found = tree(ForeignFormat::Tar(compression), &archive);
        assert_eq!(found, files(&[("bin/run", b"hello"), ("run", b"-> bin/run")]), "{compression:?}");
        // A plain tar may end without its two blocks of zeros.
        let cut = if compression == TarCompression::None { archive.len() - 1_100 } else { archive.len() - 12 };
        assert!(unpacked(ForeignFormat::Tar(compression), &archive[..cut]).is_err(), "{compression:?} was cut");
    }
    let scratch = unpacked(TAR, &stream).expect("unpacked");
    let found = fs::metadata(scratch.path().join("tree/bin/run")).expect("there");
    assert_eq!((found.permissions().mode() & 0o7777, found.mtime()), (0o755, 1_500_000_000));
}

#[test]
fn the_last_of_equal_names_wins_and_extra_slashes_are_ignored() {
    let stream = tar(&[
        (b'0', "version", "", b"1"),
        (b'2', "lib", "lib64", b""),
        (b'0', "./version", "", b"2"),
        (b'5', "lib/", "", b""),
        (b'0', "lib//x", "", b"x"),
        (b'0', "/abs", "", b"a"),
        (b'1', "again", "/lib/./x", b""),
    ]);
    assert_eq!(tree(TAR, &stream), files(&[("version", b"2"), ("lib/x", b"x"), ("abs", b"a"), ("again", b"x")]));
    let zip = zip(&[("LICENSE.1", b"a"), ("LICENSE.2", b"b")]);
    assert_eq!(tree(ForeignFormat::Zip, &edited(zip, b"LICENSE.2", b"LICENSE.1")), files(&[("LICENSE.1", b"b")]));
}

#[test]
fn hard_links_to_links_and_to_themselves_are_unpacked() {
    let stream = ended(&[(b'0', "a", "", b"x"), (b'2', "l", "a", b""), (b'1', "m", "l", b""), (b'1', "a", "a", b"")]);
    assert_eq!(tree(TAR, &stream), files(&[("a", b"x"), ("l", b"-> a"), ("m", b"-> a")]));
}

#[test]
fn fifos_are_for_packing_to_leave_out_and_labels_are_no_files() {
    let stream = ended(&[(b'V', "backup", "", b""), (b'6', "ctl", "", b""), (b'0', "run", "", b"x")]);
    assert_eq!(tree(TAR, &stream), files(&[("ctl", b"special"), ("run", b"x")]));
}

#[test]
fn the_label_of_gnu_tar_is_skipped() {
    let source = scratch_dir();
    fs::write(source.path().join("run"), "x").expect("writable");
    let made = Command::new("tar").args(["-cV", "app 1.0", "-C"]).arg(source.path()).arg("run").output();
    assert_eq!(tree(TAR, &made.expect("GNU tar").stdout), files(&[("run", b"x")]));
}

#[test]
fn compressed_members_may_be_followed_by_zeros_but_by_nothing_else() {
    let stream = ended(&[(b'0', "run", "", b"x")]);
    for compression in [TarCompression::Gzip, TarCompression::Bzip2, TarCompression::Xz] {
        let format = ForeignFormat::Tar(compression);
        let padded =
            [packed(compression, &stream[..100]), packed(compression, &stream[100..]), vec![0; 200_000]].concat();
        assert_eq!(tree(format, &padded), files(&[("run", b"x")]), "{compression:?}");
        assert!(unpacked(format, &[&padded[..], b"something else"].concat()).is_err(), "{compression:?}");
    }
}

#[test]
fn the_unknown_mode_of_maven_gives_ordinary_files_and_directories() {
    let mut zip = zip(&[("lib/", b""), ("lib/a", b"x")]);
    for at in (0..zip.len()).filter(|at| zip[*at..].starts_with(b"PK\x01\x02")).collect::<Vec<_>>() {
        zip[at + 40..at + 42].fill(0xff);
    }
    let scratch = unpacked(ForeignFormat::Zip, &zip).expect("unpacked");
    let mode = |path| fs::metadata(scratch.path().join("tree").join(path)).expect("there").mode();
    assert_eq!([mode("lib"), mode("lib/a")], [0o040_755, 0o100_644]);
}

#[test]
fn what_leads_out_or_cannot_be_installed_is_refused() {
    for (entries, what) in [
        (&[(b'0', "../evil", "", &b"x"[..])][..], "`..` component"),
        (&[(b'0', "a//../../evil", "", b"x")], "`..` component"),
        (&[(b'2', "lib", "/etc", b""), (b'0', "lib/evil", "", b"x")], "below `lib`"),
        (&[(b'0', "d/x", "", b"x"), (b'2', "d", "/etc", b"")], "a directory in one place"),
        (&[(b'1', "x", "../../etc/passwd", b"")], "`..` component"),
        (&[(b'1', "x", "later", b""), (b'0', "later", "", b"x")], "not an earlier regular file"),
        (&[(b'1', "x", "y", b"data")], "a link with data"),
        (&[(b'3', "dev/null", "", b"")], "a device"),
        (&[(b'x', "pax", "", b"21 GNU.sparse.size=x\n"), (b'0', "holes", "", b"x")], "the map of a sparse file"),
    ] {
        let refused = unpacked(TAR, &ended(entries)).expect_err("refused").to_string();
        assert!(refused.contains(what), "{refused}");
    }
    for (name, what) in [("../evil", "`..` component"), ("out@", "below `out`")] {
        let refused = unpacked(ForeignFormat::Zip, &zip(&[(name, b"/tmp"), ("out/evil", b"x")])).expect_err("refused");
        assert!(refused.to_string().contains(what), "{refused}");
    }
}

#[test]
fn headers_take_no_more_memory_than_they_may() {
    let mut stream = tar(&[(b'L', "././@LongLink", "", b"")]);
    let mut header = ::tar::Header::new_gnu();
    header.as_mut_bytes().copy_from_slice(&stream);
    header.set_size(1 << 40);
    header.set_cksum();
    stream.copy_from_slice(header.as_bytes());
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).expect("memory");
    encoder.write_all(&stream).expect("memory");
    io::copy(&mut io::repeat(b'n').take(100 << 20), &mut encoder).expect("memory");
    let bomb = encoder.finish().expect("memory");
    let refused = unpacked(ForeignFormat::Tar(TarCompression::Zstd), &bomb).expect_err("refused").to_string();
    assert!(refused.contains("headers are too long"), "{refused}");
}

#[test]
fn sparse_files_of_gnu_tar_are_whole() {
    let source = scratch_dir();
    let file = fs::File::create(source.path().join("holes")).expect("a file");
    file.set_len(3_000_000).expect("holes");
    let mut wanted = vec![0; 3_000_000];
    for at in [0, 1_000_000, 2_900_000] {
        file.write_all_at(b"data!", at).expect("data");
        wanted[usize::try_from(at).expect("small")..][..5].copy_from_slice(b"data!");
    }
    for (format, version) in [("gnu", "1.0"), ("pax", "0.0"), ("pax", "0.1"), ("pax", "1.0")] {
        let mut tar = Command::new("tar");
        tar.args(["--format", format, "--sparse-version", version, "-cS", "--hole-detection=raw", "-C"]);
        tar.arg(source.path()).arg("holes");
        let made = tar.output().expect("GNU tar").stdout;
        assert!(made.len() < 100_000, "not sparse");
        assert_eq!(tree(TAR, &made), files(&[("holes", &wanted)]));
        let scratch = unpacked(TAR, &made).expect("unpacked");
        let on_disk = fs::metadata(scratch.path().join("tree/holes")).expect("there").blocks() * 512;
        assert!(on_disk < 1_000_000, "{format} {version}: {on_disk} bytes");
    }
}

/// A zip with `from` replaced by `to` wherever it occurs, in names too.
fn edited(mut zip: Vec<u8>, from: &[u8], to: &[u8]) -> Vec<u8> {
    let places: Vec<usize> = (0..zip.len()).filter(|at| zip[*at..].starts_with(from)).collect();
    assert!(!places.is_empty() && from.len() == to.len());
    for at in places {
        zip[at..at + to.len()].copy_from_slice(to);
    }
    zip
}

#[test]
fn a_zip_is_unpacked_with_its_links_modes_and_dates() {
    let zip = zip(&[("bin/tool", b"program"), ("alias@", b"bin/tool")]);
    assert_eq!(tree(ForeignFormat::Zip, &zip), files(&[("bin/tool", b"program"), ("alias", b"-> bin/tool")]));
    let scratch = unpacked(ForeignFormat::Zip, &zip).expect("unpacked");
    let found = fs::metadata(scratch.path().join("tree/bin/tool")).expect("there");
    // The date has no time zone.
    assert_eq!((found.permissions().mode() & 0o7777, found.mtime()), (0o755, 1_582_979_410));
    for damaged in [edited(zip.clone(), b"program", b"PROGRAM"), zip[..zip.len() - 30].to_vec()] {
        let refused = unpacked(ForeignFormat::Zip, &damaged).expect_err("refused").to_string();
        assert!(refused.contains("not a valid archive") || refused.contains("cannot be used"), "{refused}");
    }
}

#[test]
fn a_zip_in_an_unknown_compression_is_refused_with_advice() {
    let mut zip = zip(&[("run", b"x")]);
    // Both headers of a file have the number of its compression. 14 is LZMA.
    for (header, at) in [(b"PK\x03\x04", 8), (b"PK\x01\x02", 10)] {
        let start = (0..zip.len()).find(|start| zip[*start..].starts_with(header)).expect("a header");
        zip[start + at] = 14;
    }
    let refused = unpacked(ForeignFormat::Zip, &zip).expect_err("refused").to_string();
    assert!(refused.contains("not supported") && refused.contains("publish the directory"), "{refused}");
}

#[test]
fn zips_from_windows_have_their_directories_and_letters() {
    // In code page 437, 0x84 is an a with two dots. The second byte of the version says which system it was.
    let zip = edited(zip(&[("app|bin|run.cmd", b"echo"), ("app|m@rz.txt", b"x")]), b"|", b"\\");
    let mut zip = edited(zip, b"m@rz", b"m\x84rz");
    for at in (0..zip.len()).filter(|at| zip[*at..].starts_with(b"PK\x01\x02")).collect::<Vec<_>>() {
        zip[at + 5] = 0;
    }
    assert_eq!(tree(ForeignFormat::Zip, &zip), files(&[("app/bin/run.cmd", b"echo"), ("app/m\u{e4}rz.txt", b"x")]));
}

fn detected(name: &str, content: &[u8]) -> Result<DetectedFormat, ArchiveError> {
    let scratch = scratch_dir();
    fs::write(scratch.path().join("file"), content).expect("writable");
    detect(&scratch.path().join("file"), name)
}

#[test]
fn the_content_decides_how_an_archive_is_read() {
    let stream = ended(&[(b'0', "run", "", b"x")]);
    let zip = zip(&[("a", b"x")]);
    for compression in COMPRESSIONS {
        let content = packed(compression, &stream);
        for name in ["app.tar", "app.tgz", "app.TAR.GZ", "app.tar.bz2", "app-1.0.crate", "app.zip", "v1.2.0", "app"] {
            let found = detected(name, &content).expect("readable");
            assert_eq!(
                found,
                DetectedFormat { archive: Some(ForeignFormat::Tar(compression)), packed: None },
                "{name}"
            );
        }
    }
    assert_eq!(detected("app.tar.gz", &zip).expect("readable").archive, Some(ForeignFormat::Zip));
    for (name, content) in [
        ("app.jar", &zip[..]),
        ("app_1.0_amd64.deb", b"!<arch>\ndebian-binary"),
        ("app.AppImage", b"\x7fELF\x02\x01\x01\0AI\x02"),
        ("disk.img", &[0; 4096]),
        ("disk.img.gz", &packed(TarCompression::Gzip, &[0; 4096])),
    ] {
        assert_eq!(
            detected(name, content).expect("readable"),
            DetectedFormat { archive: None, packed: None },
            "{name}"
        );
    }
}

#[test]
fn files_that_stay_packed_and_invalid_archives_are_reported() {
    let stream = ended(&[(b'0', "run", "", b"x")]);
    for (name, content, what) in [
        ("app.7z", &b"7z\xBC\xAF\x27\x1C\0\x04"[..], "a 7z archive"),
        ("app.tar.br", b"\x1b\xff\x07", "compression that Updraft cannot read"),
        ("app-linux.gz", &packed(TarCompression::Gzip, b"\x7fELF and so on"), "a compressed program"),
        ("app.bin", &stream, "a tar archive whose name"),
    ] {
        let DetectedFormat { archive, packed } = detected(name, content).expect("readable");
        assert!(archive.is_none() && packed.expect("a doubt").contains(what), "{name}");
    }
    let refused = detected("app.tar.gz", b"<!DOCTYPE html><title>404").expect_err("refused").to_string();
    assert!(refused.contains("it begins with `<!DOCTYPE html>"), "{refused}");
    let twice = packed(TarCompression::Gzip, &packed(TarCompression::Gzip, &stream));
    assert!(detected("app.tar.gz", &twice).expect_err("refused").to_string().contains("not a tar archive"));
}
