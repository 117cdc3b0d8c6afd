//! The seam between what must survive a crash and the tests that crash it.
//!
//! Whoever changes install directories or the journal tells each step here once it is done. Nobody
//! listens in a node; the crash campaign does: it kills the process after a step of its choice, or
//! writes the steps down and plays a prefix of them back as a disk that lost power would have kept it.
//! A step that is not told is one that the campaign cannot take apart, so new ones are told too.

use std::path::PathBuf;
use std::sync::{PoisonError, RwLock};

/// A change that was made, or made durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskStep<'a> {
    /// A directory was made.
    MakeDir(PathBuf),
    /// An empty file was made.
    CreateFile(PathBuf),
    /// Bytes were added to the end of a file.
    Append { path: PathBuf, bytes: &'a [u8] },
    /// A symbolic link was made.
    Symlink { path: PathBuf, target: PathBuf },
    /// A file got another name.
    HardLink { from: PathBuf, to: PathBuf },
    /// An entry was moved, replacing what had the new name.
    Rename {
        /// The old name.
        from: PathBuf,
        to: PathBuf,
    },
    /// A file's bytes are durable.
    SyncFile(PathBuf),
    /// A directory's entries are durable.
    SyncDir(PathBuf),
    /// Everything at and below a directory is durable.
    SyncTree(PathBuf),
    /// A file or link was removed.
    RemoveFile(PathBuf),
    /// A directory was removed with all that was in it.
    RemoveTree(PathBuf),
    /// A transaction of the state database is durable.
    Committed,
}

type StepListener = dyn Fn(&DiskStep<'_>) + Send + Sync;

static LISTENERS: RwLock<Vec<&StepListener>> = RwLock::new(Vec::new());

/// Has `listener` told of every step of this process from now on, on the thread that took it.
pub fn listen(listener: impl Fn(&DiskStep<'_>) + Send + Sync + 'static) {
    LISTENERS.write().unwrap_or_else(PoisonError::into_inner).push(Box::leak(Box::new(listener)));
}

/// A step was taken.
pub(crate) fn emit_step<'a>(step: impl FnOnce() -> DiskStep<'a>) {
    // Without the lock: a listener may block, and a test that runs beside it may add another.
    let listeners = LISTENERS.read().unwrap_or_else(PoisonError::into_inner).clone();
    if !listeners.is_empty() {
        let step = step();
        for listener in listeners {
            listener(&step);
        }
    }
}
