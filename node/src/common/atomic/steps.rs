//! The seam between crash-safe code and its crash tests.
//!
//! Code that changes install directories or the journal emits each step here once it is done. A node has no listener.
//! The crash campaign has one: it kills the process after a step of its choice, or records the steps and replays a
//! prefix of them, as a disk that lost power would have kept it. The campaign cannot test a step that is not emitted,
//! so new code must emit its steps too.

use std::path::PathBuf;
use std::sync::{PoisonError, RwLock};

/// A change on disk that was made, or made durable.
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

/// Registers `listener` for all further steps of this process. It is called on the thread that took the step.
pub fn listen(listener: impl Fn(&DiskStep<'_>) + Send + Sync + 'static) {
    LISTENERS.write().unwrap_or_else(PoisonError::into_inner).push(Box::leak(Box::new(listener)));
}

/// Passes a completed step to all listeners.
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
