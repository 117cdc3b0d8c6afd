//! The parts of the daemon that exist only for Updraft 0.2.0, and for the files that its fleets still hold from 0.1.0.

use updraft_engine::failover::BackupPosition;
use updraft_protocol::time::UtcTime;

/// The second word of the file `node.key`. 0.2.0 takes a file without one for damaged, and replaces the key.
pub(crate) const ANY_MACHINE: &str = "-";

/// The position of a backup that 0.1.0 wrote at `time`. Terms follow the wall clock, so the time ranks it among them.
pub(crate) fn backup_position(time: UtcTime) -> BackupPosition {
    BackupPosition { term: u64::try_from(time.unix()).unwrap_or(0), serial: 0 }
}
