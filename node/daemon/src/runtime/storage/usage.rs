//! Measures the node's disk usage, by purpose.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use updraft_api::gc::DiskView;
use updraft_engine::install::Subscription;
use updraft_installer::InstallDir;
use updraft_platform::file::bytes_below;

use crate::runtime::Runtime;

const MIN_SCAN_INTERVAL: Duration = Duration::from_secs(60);
/// Ratio of the pause after a disk usage scan to the scan's duration, so that large trees cause no more load than small
/// ones.
const INTERVAL_FACTOR: u32 = 500;

/// The last measurement of disk usage, and the uptime at which the next measurement is due.
#[derive(Debug, Default)]
pub(crate) struct DiskUsage {
    pub(crate) view: Option<DiskView>,
    due: Duration,
}

impl Runtime {
    /// The directories into which this node installs.
    pub(crate) fn install_directories(&self) -> Vec<PathBuf> {
        let directory = |subscription: &Subscription| subscription.spec.directory.as_ref().map(PathBuf::from);
        self.engine.subscriptions().iter().filter_map(directory).collect()
    }

    /// Starts measuring the disk usage in the background, if a measurement is due.
    pub(crate) fn measure_disk(&mut self) {
        if self.started.elapsed() < self.disk.due {
            return;
        }
        self.disk.due = Duration::MAX;
        let data_dir = self.config.data_dir.clone();
        let directories = self.install_directories();
        self.read_then(
            move |_| {
                let began = Instant::now();
                (disk_usage(&data_dir, &directories), began.elapsed())
            },
            |runtime, (view, took)| {
                let due = runtime.started.elapsed().saturating_add((took * INTERVAL_FACTOR).max(MIN_SCAN_INTERVAL));
                runtime.disk = DiskUsage { view: Some(view), due };
                Box::pin(std::future::ready(()))
            },
        );
    }
}

/// Measures the disk usage of a node's data directory and install directories. Data that persists across releases
/// belongs to the installed programs, and is not counted.
pub(crate) fn disk_usage(data_dir: &Path, directories: &[PathBuf]) -> DiskView {
    let in_all = |name: &str| -> u64 { directories.iter().map(|at| InstallDir::new(at).disk_usage(name)).sum() };
    let [all, artifacts] = ["", "artifacts"].map(|name| bytes_below(&data_dir.join(name)));
    DiskView {
        artifacts_bytes: artifacts,
        releases_bytes: in_all("releases"),
        kept_bytes: in_all("kept"),
        unfinished_bytes: in_all("staging"),
        other_bytes: all.saturating_sub(artifacts).saturating_add(in_all("listings")),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn every_byte_of_a_node_is_counted_once() {
        let scratch = tempfile::tempdir().expect("a directory");
        let data_dir = scratch.path().join("data");
        let app = scratch.path().join("app");
        let files = [
            ("data/artifacts/ab/data", 1),
            ("app/releases/1/file", 2),
            ("app/kept/0/log", 4),
            ("app/staging/7/file", 8),
            ("data/artifacts/.updraft-tmp-ab/data", 16),
            ("data/state.db", 32),
            ("app/listings/1.json", 64),
            ("app/shared/settings", 128),
        ];
        for (path, bytes) in files {
            let path = scratch.path().join(path);
            fs::create_dir_all(path.parent().expect("below it")).expect("writable");
            fs::write(path, vec![0_u8; bytes]).expect("writable");
        }
        fs::hard_link(app.join("releases/1/file"), app.join("releases/1/name")).expect("another name");
        let found = disk_usage(&data_dir, &[app]);
        let expected = DiskView {
            artifacts_bytes: 1 + 16,
            releases_bytes: 2,
            kept_bytes: 4,
            unfinished_bytes: 8,
            other_bytes: 32 + 64,
        };
        assert_eq!(found, expected);
    }
}
