//! The cost of an install compared with the minimum: from a whole artifact to a switched link, against `tar --zstd -x
//! && sync` on the same disk in the same run. Only that file system is synced, so that writes elsewhere do not count.
//!
//! Memory is measured too: of the installer alone, and of a peer that fetches meanwhile.
//!
//! `cargo test --release -p updraft-tests --test measurements unpacking -- --ignored --nocapture --test-threads 1` measures,
//! prints and checks. `UPDRAFT_BENCH_DIR` names the disk, otherwise that of the temporary files.

use std::fs;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use updraft_archive::{PackOptions, pack};
use updraft_engine::io::{InstallState, JournalEntry};
use updraft_installer::InstallDir;
use updraft_protocol::release::{ArtifactFormat, Release};
use updraft_simulation::repository::release_of;
use updraft_store::state::StateDb;
use updraft_tests::cluster::has_installed;
use updraft_tests::noise;
use updraft_tests::process::{
    TestProgram, installing_peer, memory, print_note, processor_seconds, run_to_end, seed, write,
};

const PROGRAM: TestProgram = TestProgram(env!("CARGO_BIN_EXE_updraft-under-test"));

/// Time for which a peer is idle before its memory is measured.
const IDLE_PERIOD: Duration = Duration::from_secs(2);

/// Files of the large tree.
pub(super) const FILES: usize = 10_000;

/// Bytes of the large tree.
pub(super) const BYTES: usize = 500_000_000;

/// Rounds, each of both contenders one after the other.
const ROUNDS: usize = 5;

/// Maximum ratio of the install time to the time of `tar`.
const MAX_RATIO: f64 = 1.5;

/// Bytes of memory that unpacking may take beyond what the process has anyway.
const MEMORY_BYTES: u64 = 64 << 20;

pub(super) fn path(root: &Path, number: usize) -> PathBuf {
    root.join(format!("part-{}/dir-{}/file-{number}", number % 13, number % 301))
}

/// A tree as software is: a few large files, many small ones, half of it compressible.
pub(super) fn grow(root: &Path, files: usize, bytes: usize) {
    let noise = noise("software", 8 << 20);
    // Every hundredth file is large; together those are half.
    let large = bytes / 2 / (files / 100).max(1);
    let small = bytes / 2 / (files - files / 100).max(1);
    for number in 0..files {
        let size = if number % 100 == 0 { large } else { small / 2 + (number * 7_919) % small.max(1) };
        let mut content = Vec::with_capacity(size + 64);
        let mut at = (number * 104_729) % (noise.len() / 2);
        while content.len() < size {
            content.extend_from_slice(&noise[at..at + 32]);
            content.extend_from_slice(b"what compresses, as much software");
            at = (at + 32) % (noise.len() - 32);
        }
        content.truncate(size);
        write(&path(root, number), &content);
    }
}

struct InstallBench {
    directory: PathBuf,
    artifact: PathBuf,
    release: Release,
    state: StateDb,
}

impl InstallBench {
    fn new(directory: &Path, files: usize, bytes: usize) -> Self {
        let tree = directory.join("tree");
        let artifact = directory.join("artifact.tar.zst");
        grow(&tree, files, bytes);
        let mut output = BufWriter::new(fs::File::create(&artifact).expect("writable"));
        let packed = pack(&tree, &mut output, &PackOptions { level: 3, max_mtime: None }, &mut |_| ()).expect("packed");
        drop(output);
        fs::remove_dir_all(&tree).expect("removable");
        let release =
            release_of("app", "1.0.0", "app.tar.zst", ArtifactFormat::TarZst, &packed.manifest, packed.content);
        let state = StateDb::open(&directory.join("state.db")).expect("opens");
        Self { directory: directory.to_owned(), artifact, release, state }
    }

    /// `tar`, and all of it on the disk.
    fn tar(&self) -> Duration {
        let into = self.directory.join("tar");
        fs::create_dir(&into).expect("writable");
        self.sync();
        let started = Instant::now();
        let mut tar = Command::new("tar");
        tar.args(["--zstd", "-xf"]).arg(&self.artifact).arg("-C").arg(&into);
        run_to_end(&mut tar, "tar").succeeded();
        self.sync();
        let took = started.elapsed();
        fs::remove_dir_all(&into).expect("removable");
        took
    }

    /// Times the installer's steps, with the journal writes in between.
    fn install(&self) -> Duration {
        let into = self.directory.join("install");
        self.sync();
        let started = Instant::now();
        let install_dir = InstallDir::new(&into);
        self.journal(InstallState::Verified);
        install_dir.stage("1", &self.release, &self.artifact, "1.0.0-0", &mut || true).expect("staged");
        self.journal(InstallState::Armed);
        self.journal(InstallState::Armed);
        install_dir.switch("1.0.0-0").expect("switched");
        self.journal(InstallState::Switched);
        let took = started.elapsed();
        fs::remove_dir_all(&into).expect("removable");
        took
    }

    /// Syncs the file system.
    fn sync(&self) {
        run_to_end(Command::new("sync").arg("-f").arg(&self.directory), "sync").succeeded();
    }

    fn journal(&self, state: InstallState) {
        let line = JournalEntry {
            attempts: 0,
            ..JournalEntry::new(
                self.directory.to_str().expect("UTF-8").to_owned(),
                self.release.id.product.clone(),
                state,
                "1".to_owned(),
            )
        };
        self.state.journal(&line, updraft_tests::now()).expect("written");
    }
}

/// The least, the median and the most, in seconds.
fn spread(mut times: Vec<Duration>) -> [f64; 3] {
    times.sort();
    [times[0], times[times.len() / 2], times[times.len() - 1]].map(|time| time.as_secs_f64())
}

/// The most memory that `work` took beyond what there was.
fn peak_of(work: impl FnOnce()) -> u64 {
    // Sets the mark of the most memory to what there is now.
    fs::write("/proc/self/clear_refs", "5").expect("Linux lets a process do this to itself");
    let before = memory("self", "VmRSS:");
    work();
    memory("self", "VmHWM:").saturating_sub(before)
}

/// A directory on the disk that `UPDRAFT_BENCH_DIR` names, otherwise on that of the temporary files.
pub(super) fn disk() -> tempfile::TempDir {
    match std::env::var_os("UPDRAFT_BENCH_DIR") {
        Some(directory) => tempfile::tempdir_in(directory),
        None => tempfile::tempdir(),
    }
    .expect("a temporary directory")
}

#[test]
#[ignore = "measurement: run it in release, on a machine that does nothing else"]
fn installing_takes_little_more_than_tar_and_sync() {
    let scratch = disk();
    let bench = InstallBench::new(scratch.path(), FILES, BYTES);
    let mut tar = Vec::new();
    let mut install = Vec::new();
    for round in 1..=ROUNDS {
        let before = processor_seconds();
        tar.push(bench.tar());
        let between = processor_seconds();
        install.push(bench.install());
        let tar_work = between - before;
        let install_work = processor_seconds() - between;
        let tar = tar[round - 1].as_secs_f64();
        let install = install[round - 1].as_secs_f64();
        print_note(&format!(
            "round {round}: tar and sync {tar:.2} s, install {install:.2} s (processor: {tar_work:.1} s, {install_work:.1} s, removal included)"
        ));
    }
    let tar = spread(tar);
    let install = spread(install);
    let ratio = install[1] / tar[1];
    print_note(&format!(
        "{FILES} files, {} MB (artifact {} MB), least, median and most of {ROUNDS}: tar and sync {tar:.2?} s, install {install:.2?} s, ratio {ratio:.2}",
        bench.release.content.length / 1_000_000,
        bench.release.length / 1_000_000
    ));
    assert!(ratio <= MAX_RATIO, "installing takes {ratio:.2} times as long as tar and sync");
}

#[test]
fn memory_does_not_grow_with_the_artifact() {
    let _alone = super::ALONE.blocking_lock();
    let peaks: Vec<u64> = [(400, 8_000_000), (400, 80_000_000)]
        .into_iter()
        .map(|(files, bytes)| {
            let scratch = disk();
            let bench = InstallBench::new(scratch.path(), files, bytes);
            peak_of(|| {
                bench.install();
            })
        })
        .collect();
    print_note(&format!("memory to install 8 MB: {} KiB, 80 MB: {} KiB", peaks[0] >> 10, peaks[1] >> 10));
    assert!(peaks.iter().all(|peak| *peak < MEMORY_BYTES), "{peaks:?}");
}

/// Returns the memory of an idle peer, and its peak increase while it fetches and installs this many incompressible
/// bytes.
fn peer_peaks(bytes: usize) -> (u64, u64) {
    let scratch = disk();
    let source = scratch.path().join("source");
    let content = noise("software", 8 << 20);
    for number in 0..bytes.div_ceil(5_000_000) {
        // Each file has its own bytes, so that no two pieces are equal.
        let mut file = noise(&format!("file {number}"), 64);
        file.extend(
            content
                .iter()
                .cycle()
                .skip(number * 61_357)
                .take(5_000_000 - 64)
                .map(|byte| byte ^ number.to_le_bytes()[0]),
        );
        write(&source.join(format!("part-{number}")), file);
    }
    let seed = seed(PROGRAM, scratch.path());
    let (mut peer, _) = installing_peer(PROGRAM, scratch.path(), "peer", &seed.ticket(&[]));
    peer.until("the catalog", |status| !status.subscriptions.is_empty());
    let process = peer.process().pid().to_string();
    std::thread::sleep(IDLE_PERIOD);
    fs::write(format!("/proc/{process}/clear_refs"), "5").expect("Linux lets a user do this to his processes");
    let idle = memory(&process, "VmRSS:");
    seed.publish(&source, "1.0.0", &[]);
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    let anonymous = memory(&process, "RssAnon:");
    print_note(&format!(
        "{} MB: idle {} KiB, at most {} KiB, in the end {} KiB ({} KiB of these anonymous)",
        bytes / 1_000_000,
        idle >> 10,
        memory(&process, "VmHWM:") >> 10,
        memory(&process, "VmRSS:") >> 10,
        anonymous >> 10
    ));
    (idle, memory(&process, "VmHWM:").saturating_sub(idle))
}

#[test]
#[ignore = "measurement: half a gigabyte goes from a seed to a peer"]
fn the_memory_of_a_peer_does_not_grow_with_the_artifact() {
    let small = peer_peaks(50_000_000);
    let large = peer_peaks(500_000_000);
    print_note(&format!("above idle: {} KiB for 50 MB, {} KiB for 500 MB", small.1 >> 10, large.1 >> 10));
    assert!(small.1 < MEMORY_BYTES && large.1 < MEMORY_BYTES, "{small:?} {large:?}");
}
