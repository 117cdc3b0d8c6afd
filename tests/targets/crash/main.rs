//! Nodes that install while they are killed, while the power goes, and while a disk or a directory refuses.

use updraft_tests::process::TestProgram;

mod full_disk;
mod kills;
mod power;

const PROGRAM: TestProgram = TestProgram(env!("CARGO_BIN_EXE_crash-node"));
