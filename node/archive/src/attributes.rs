//! The attributes of an entry: permissions, modification time and file capabilities.
//!
//! An installed tree has the published attributes, with three exceptions. Only the owner may write. The owner may
//! always read, or the node could neither check nor remove the tree. Privileges ([`EntryAttributes::is_privileged`])
//! apply only if the machine's own configuration allows them.

/// Modification time for entries that have none, such as a single-file artifact: 1980-02-01 UTC, in seconds since 1970.
/// Zip tools refuse times before 1980, and this date is in 1980 in every time zone.
pub(crate) const DEFAULT_MTIME: i64 = 318_211_200;

/// The setuid and setgid bits of a file mode.
const PRIVILEGED_BITS: u32 = 0o6000;

/// The permissions, modification time and capabilities of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryAttributes {
    /// Permission bits as published, with setuid, setgid and sticky.
    pub mode: u32,
    /// Modification time, in seconds since 1970.
    pub modified: i64,
    /// The value of the extended attribute `security.capability`.
    pub capabilities: Option<Box<[u8]>>,
}

impl EntryAttributes {
    /// Attributes with the default modification time and no capabilities.
    pub fn from_mode(mode: u32) -> Self {
        Self { mode, modified: DEFAULT_MTIME, capabilities: None }
    }

    /// The mode that the file gets when installed, without setuid and setgid.
    pub fn file_mode(&self) -> u32 {
        match self.mode & 0o777 {
            // Some programs write archives without any mode.
            0 => 0o644,
            mode => mode & 0o755 | 0o400,
        }
    }

    /// The permissions of an installed directory.
    pub(super) fn directory_mode(&self) -> u32 {
        match self.mode & 0o777 {
            0 => 0o755,
            // Some programs give directories the mode of files, so read permission implies search permission here.
            mode => (mode | (mode & 0o444) >> 2) & 0o755 | 0o500,
        }
    }

    /// The setuid and setgid bits.
    pub(super) fn privileged_bits(&self) -> u32 {
        self.mode & PRIVILEGED_BITS
    }

    /// Whether a file with these attributes runs with extra privileges.
    pub fn is_privileged(&self) -> bool {
        self.privileged_bits() != 0 || self.capabilities.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_that_are_narrower_than_ours_stay() {
        for (published, found) in [
            (0o644, 0o644),
            (0o664, 0o644),
            (0o777, 0o755),
            (0o600, 0o600),
            (0o700, 0o700),
            (0o444, 0o444),
            (0o555, 0o555),
            (0o4755, 0o755),
            // Its owner may read it.
            (0o111, 0o511),
            // No mode at all.
            (0, 0o644),
        ] {
            assert_eq!(EntryAttributes::from_mode(published).file_mode(), found, "{published:o}");
        }
        for (published, found) in [
            (0o755, 0o755),
            (0o2775, 0o755),
            (0o1777, 0o755),
            (0o700, 0o700),
            (0o555, 0o555),
            (0o711, 0o711),
            (0o644, 0o755),
            (0o300, 0o700),
            (0, 0o755),
        ] {
            assert_eq!(EntryAttributes::from_mode(published).directory_mode(), found, "{published:o}");
        }
    }
}
