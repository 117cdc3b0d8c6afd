//! The time from a complete patch to a switched link, against an install of the whole artifact in the same run.
//!
//! `UPDRAFT_BENCH_DIR` names the disk, otherwise that of the temporary files. XFS and Btrfs copy files without copying their
//! bytes.

use std::fs;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use updraft_archive::{ArtifactIndex, PackOptions, PatchFile, make_patch, pack};
use updraft_delta::tree::TemporarySpace;
use updraft_engine::install::release_dir;
use updraft_engine::io::PatchStep;
use updraft_installer::InstallDir;
use updraft_protocol::digest::Digest;
use updraft_protocol::patch::Patch;
use updraft_protocol::release::{ArtifactFormat, ManifestRef, Release};
use updraft_simulation::repository::release_of;
use updraft_tests::process::run_to_end;

use super::unpacking::{BYTES, FILES, disk, grow, path};

/// Files that the new release changes.
const CHANGED: usize = 20;
/// zstd level of both artifacts.
const LEVEL: u8 = 3;

/// Two releases, and a patch from one to the other.
struct UpdateBench {
    directory: PathBuf,
    artifacts: [PathBuf; 2],
    patch: PathBuf,
    step: PatchStep,
}

impl UpdateBench {
    fn new(directory: &Path) -> Self {
        let tree = directory.join("tree");
        grow(&tree, FILES, BYTES);
        let pack = |version: &str| {
            let path = directory.join(version);
            let mut output = BufWriter::new(fs::File::create(&path).expect("writable"));
            let options = PackOptions { level: LEVEL.into(), max_mtime: None };
            let packed = pack(&tree, &mut output, &options, &mut |_| ()).expect("packed");
            let release =
                release_of("app", version, "app.tar.zst", ArtifactFormat::TarZst, &packed.manifest, packed.content);
            (path, Arc::new(release))
        };
        let (old, from) = pack("1.0.0");
        for number in (0..FILES).step_by(FILES / CHANGED + 1) {
            let path = path(&tree, number);
            let mut bytes = fs::read(&path).expect("readable");
            bytes.splice(100..110, *b"new");
            fs::write(path, bytes).expect("writable");
        }
        let (new, to) = pack("1.1.0");
        fs::remove_dir_all(&tree).expect("removable");
        let read = |path: &Path, release: &Release| ArtifactIndex::read(path, release, directory).expect("readable");
        let bytes = make_patch(&mut read(&old, &from), &mut read(&new, &to), u64::MAX, &TemporarySpace::none())
            .expect("a patch")
            .bytes;
        let patch = directory.join("patch");
        fs::write(&patch, &bytes).expect("writable");
        let description = Patch {
            product: from.id.product.clone(),
            from: from.artifact,
            to: to.artifact,
            sha256: Digest::of(&bytes),
            length: bytes.len() as u64,
            manifest: ManifestRef { sha256: Digest::ZERO, length: 1 },
            level: Some(LEVEL),
            temporary_bytes: None,
        };
        let step = PatchStep { patch: Arc::new(description), from, to, before: None };
        Self { directory: directory.to_owned(), artifacts: [old, new], patch, step }
    }

    /// Seconds until `current` points to the second release, of a directory that has the first.
    fn install(&self, with_patch: bool) -> Duration {
        let into = tempfile::tempdir_in(&self.directory).expect("a directory");
        let place = InstallDir::new(into.path());
        let unpack = |release: &Release, artifact: &Path| {
            place.stage("1", release, artifact, &release_dir(release), &mut || true).expect("staged");
        };
        unpack(&self.step.from, &self.artifacts[0]);
        place.switch(&release_dir(&self.step.from)).expect("switched");
        run_to_end(Command::new("sync").arg("-f").arg(&self.directory), "sync").succeeded();
        let started = Instant::now();
        let name = release_dir(&self.step.to);
        if with_patch {
            let patch = PatchFile { step: &self.step, path: self.patch.clone() };
            place.stage_patched("2", &[], &patch, &|| true).expect("patched");
        } else {
            unpack(&self.step.to, &self.artifacts[1]);
        }
        place.switch(&name).expect("switched");
        started.elapsed()
    }
}

#[test]
#[ignore = "measurement: run it in release, on a machine that does nothing else"]
fn an_update_by_patch_touches_only_what_changed() {
    let scratch = disk();
    let update = UpdateBench::new(scratch.path());
    println!("{CHANGED} of {FILES} files changed; the patch has {} bytes", update.step.patch.length);
    let mut times: [Vec<Duration>; 2] = Default::default();
    for round in 1..=3 {
        for (times, with_patch) in times.iter_mut().zip([false, true]) {
            times.push(update.install(with_patch));
        }
        println!("round {round}: artifact {:.2?}, patch {:.2?}", times[0][round - 1], times[1][round - 1]);
    }
    let [whole, patched] = times.map(|mut times| {
        times.sort();
        times[1].as_secs_f64()
    });
    println!("median: artifact {whole:.2} s, patch {patched:.2} s, ratio {:.2}", patched / whole);
    assert!(patched <= whole, "a patch must never take longer");
}
