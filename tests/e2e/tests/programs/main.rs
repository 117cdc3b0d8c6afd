//! The program as an operator runs it: real nodes and commands, on real files.

use updraft_tests::process::TestProgram;

mod assigned;
mod bucket;
mod ceremony;
mod clients;
mod command_line;
mod compatibility;
mod corpus;
mod dashboard;
mod demo;
mod feeds;
mod gc;
mod install;
mod interop;
mod limits;
mod members;
mod mirror;
mod nodes;
mod operators;
mod push;
mod rollout;
mod routers;
mod sboms;
mod second_seed;
mod self_update;
mod signers;
mod systemd;
mod team;
mod update_path;

const PROGRAM: TestProgram = TestProgram(env!("CARGO_BIN_EXE_updraft-under-test"));

// Exit codes of commands.
const OK: i32 = 0;
const ERROR: i32 = 1;
const USAGE: i32 = 2;
const NOTHING_TO_DO: i32 = 3;
const VERIFICATION_FAILED: i32 = 5;
const BLOCKED_BY_POLICY: i32 = 6;
const ROLLED_BACK: i32 = 7;
const NODE_UNREACHABLE: i32 = 8;
