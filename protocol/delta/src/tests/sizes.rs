//! Patches must not become larger: sizes of small pairs, each like a kind of real release.
//!
//! `cargo run --release -p updraft-delta --example patch -- measure` does the same with real releases.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use super::programs::{Architecture, Program, noise};
use super::{checked_patch, formats};

/// If a patch gets smaller, lower its number.
fn check(what: &str, old: &[u8], new: &[u8], max_bytes: usize) {
    let size = checked_patch(old, new).len();
    assert!(size <= max_bytes, "{what}: {size} bytes instead of {max_bytes}");
}

/// 40 functions got longer: 6,400 new bytes.
fn check_programs(format: fn(&Program) -> Vec<u8>, [x86, aarch64]: [usize; 2]) {
    for (machine, max_bytes) in [(Architecture::X86, x86), (Architecture::Aarch64, aarch64)] {
        let old = Program::new(machine, 2000);
        let new = (0..40).fold(Program::new(machine, 2000), |new, index| new.with_longer(index * 47));
        check(&format!("{machine:?}"), &format(&old), &format(&new), max_bytes);
    }
}

#[test]
fn programs_of_linux() {
    check_programs(Program::file, [2_930, 3_210]);
}

#[test]
fn programs_of_windows() {
    check_programs(formats::windows, [2_942, 3_236]);
}

#[test]
fn programs_of_macos() {
    check_programs(formats::macos, [2_920, 3_225]);
}

#[test]
fn go_programs() {
    check_programs(formats::go, [3_490, 3_759]);
    check_programs(formats::newer_go, [3_493, 3_762]);
}

/// Offsets in a table grew, some more than others.
#[test]
fn tables() {
    let table = |growth: u32| -> Vec<u8> {
        let record = |index: u32| [noise(index), 0x1_0000 + index * 40 + growth * (16 + noise(index / 100) % 3 * 8)];
        (0..4000).flat_map(record).flat_map(u32::to_le_bytes).collect()
    };
    check("tables", &table(0), &table(1), 2_360);
}

/// A line is new, one is gone, and a name changed everywhere.
#[test]
fn scripts() {
    let script = |lines: std::ops::Range<u32>, name: &str| {
        lines.fold(String::new(), |mut script, line| {
            let verb = ["get", "set", "find", "drop"][noise(line) as usize % 4];
            let number = noise(line) >> 20;
            let _ = writeln!(script, "function {verb}{line}({name}) {{ return {name}.{verb}({number}); }}");
            script
        })
    };
    let new = [script(0..300, "item"), "// new\n".into(), script(301..3000, "entry")].concat();
    check("scripts", script(0..3000, "item").as_bytes(), new.as_bytes(), 1_400);
}

/// Two versions of a program that the compiler at hand makes. Most of it is the standard library, which moves.
#[test]
fn a_real_program() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let program = |name: &str, functions: u32| {
        let mut source = String::new();
        for function in 0..functions {
            let number = noise(function);
            let _ = writeln!(
                source,
                "#[inline(never)] fn f{function}(words: &[String]) -> String {{
                    words.iter().map(|word| format!(\"{{word}} {number}\")).collect::<Vec<_>>().join(\"{function}\")
                }}"
            );
        }
        let calls = (0..functions).fold(String::new(), |calls, function| calls + &format!("f{function}(&words),"));
        let _ = writeln!(
            source,
            "fn main() {{
                let words: Vec<String> = std::env::args().collect();
                for line in [{calls}] {{ println!(\"{{line}}\"); }}
            }}"
        );
        compile(directory.path(), name, &source)
    };
    let old = program("old", 40);
    let new = program("new", 41);
    // The sizes differ with the compiler and its components. Without their first byte, the files are no programs.
    let as_plain_bytes = checked_patch(&old[1..], &new[1..]).len();
    check("a real program", &old, &new, as_plain_bytes / 3);
}

fn compile(directory: &Path, name: &str, source: &str) -> Vec<u8> {
    let input = directory.join(name).with_extension("rs");
    let output = directory.join(name);
    std::fs::write(&input, source).expect("a file for the source");
    let mut compiler = Command::new("rustc");
    compiler.args(["--edition=2024", "-O", "-Cstrip=symbols", "--crate-name=program", "-o"]).args([&output, &input]);
    assert!(compiler.status().expect("a compiler").success());
    std::fs::read(output).expect("a program")
}
