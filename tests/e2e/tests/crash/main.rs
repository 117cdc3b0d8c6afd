//! Nodes that install while they are killed, while the power fails, and while a disk is full or a directory is
//! read-only.

use updraft_tests::process::TestProgram;

mod full_disk;
mod kills;
mod power;

const PROGRAM: TestProgram = TestProgram(env!("CARGO_BIN_EXE_crash-node"));
