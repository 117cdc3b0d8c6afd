//! The runtime's side of installs: a thread for each install directory, the journal, and the programs that installs
//! started.

pub(super) mod assigned;
pub(super) mod directories;
pub(super) mod journal;
pub(super) mod programs;
pub(super) mod verify;
