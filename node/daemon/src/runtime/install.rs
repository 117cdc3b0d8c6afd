//! The runtime's side of installs: a thread for each install directory, the journal, and the state of the disk.

pub(super) mod assigned;
pub(super) mod directories;
pub(super) mod disk_state;
pub(super) mod journal;
pub(super) mod verify;
