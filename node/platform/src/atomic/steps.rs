//! Hooks through which crash tests observe each change on disk.
//!
//! Code that changes install directories or the journal emits each step once it is done. A production node has no
//! listener. The crash tests have one: it kills the process after a chosen step, or records the steps and replays a
//! prefix of them, as a disk that lost power would have kept it. A step that is not emitted cannot be tested, so new
//! code must emit its steps too.

use std::path::PathBuf;
use std::sync::{PoisonError, RwLock};

/// A completed file system operation or sync, as reported to crash tests.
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
    /// A hard link `to` was created for the file `from`.
    HardLink { from: PathBuf, to: PathBuf },
    /// A file or directory was renamed, replacing any existing entry with the new name.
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

/// Registers `listener` for all further disk steps of this process. The listener is called on the thread that performed
/// the step.
pub fn listen(listener: impl Fn(&DiskStep<'_>) + Send + Sync + 'static) {
    LISTENERS.write().unwrap_or_else(PoisonError::into_inner).push(Box::leak(Box::new(listener)));
}

/// Passes a completed step to all listeners.
pub fn emit_step<'a>(step: impl FnOnce() -> DiskStep<'a>) {
    // Without the lock: a listener may block, and a test that runs beside it may add another.
    let listeners = LISTENERS.read().unwrap_or_else(PoisonError::into_inner).clone();
    if !listeners.is_empty() {
        let step = step();
        for listener in listeners {
            listener(&step);
        }
    }
}
