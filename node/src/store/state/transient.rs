//! Which failures of the state database pass, and what to do about them.

use std::path::Path;

use rusqlite::ErrorCode;

use super::StateError;

impl StateError {
    /// What to do about it, up to the name of the database's directory. Nothing if the fault is not in what surrounds the
    /// database.
    fn remedy(&self) -> Option<&'static str> {
        let Self::Database(error) = self else { return None };
        match error.sqlite_error_code()? {
            ErrorCode::DiskFull => Some("make room on the disk of"),
            ErrorCode::SystemIoFailure => Some("see that there is room, and no fault, on the disk of"),
            ErrorCode::ReadOnly | ErrorCode::PermissionDenied | ErrorCode::CannotOpen => {
                Some("see that the node may write in")
            }
            ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked | ErrorCode::OutOfMemory => Some("see what else uses"),
            _ => None,
        }
    }

    /// Whether the same row may be taken later.
    pub(crate) fn is_transient(&self) -> bool {
        self.remedy().is_some()
    }

    /// What to do about it; the database lies in `directory`.
    pub(crate) fn advice(&self, directory: &Path) -> String {
        format!("{} '{}'", self.remedy().unwrap_or("see what else uses"), directory.display())
    }

    /// What a full disk makes of a statement.
    #[cfg(test)]
    pub(crate) fn full_disk() -> Self {
        rusqlite::Error::SqliteFailure(rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_FULL), None).into()
    }
}
