//! Transient failures of the state database, and their remedies.

use std::path::Path;

use rusqlite::ErrorCode;

use super::StateError;

impl StateError {
    /// Returns advice for fixing the error, as a phrase to which the caller appends the database's directory. Returns
    /// `None` if the cause is not in the database's environment.
    fn remedy(&self) -> Option<&'static str> {
        let Self::Database(error) = self else { return None };
        match error.sqlite_error_code()? {
            ErrorCode::DiskFull => Some("free some space on the disk of"),
            ErrorCode::SystemIoFailure => Some("free some space, or check for faults, on the disk of"),
            ErrorCode::ReadOnly | ErrorCode::PermissionDenied | ErrorCode::CannotOpen => {
                Some("check that the node may write in")
            }
            ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked | ErrorCode::OutOfMemory => {
                Some("check what else uses")
            }
            _ => None,
        }
    }

    /// Whether this database error is temporary, so that retrying the failed write may succeed.
    pub fn is_transient(&self) -> bool {
        self.remedy().is_some()
    }

    /// Returns advice for the operator on how to resolve this error. `directory` is the location of the database.
    pub fn advice(&self, directory: &Path) -> String {
        format!("{} '{}'", self.remedy().unwrap_or("check what else uses"), directory.display())
    }

    /// Builds the error that an SQL statement returns on a full disk.
    #[cfg(any(test, feature = "test-util"))]
    pub fn full_disk() -> Self {
        rusqlite::Error::SqliteFailure(rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_FULL), None).into()
    }
}
