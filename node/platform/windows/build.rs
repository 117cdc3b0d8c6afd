//! Links a version resource into every program that uses this package. Application control policies and software
//! inventories identify a program by it.

use std::process::Command;
use std::{env, fs};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if !env::var("TARGET").is_ok_and(|target| target.ends_with("-windows-gnu")) {
        return;
    }
    let output = env::var("OUT_DIR").expect("cargo sets it");
    let version = env!("CARGO_PKG_VERSION");
    let numbers = version.split(['.', '-', '+']).take(3).collect::<Vec<_>>().join(",");
    // 0x40004: 32-bit Windows NT or later. 0x409 and 1200 (0x4B0): English, in UTF-16.
    let script = format!(
        r#"1 VERSIONINFO FILEVERSION {numbers},0 PRODUCTVERSION {numbers},0 FILEOS 0x40004 FILETYPE 1 {{
            BLOCK "StringFileInfo" {{ BLOCK "040904B0" {{
                VALUE "CompanyName", "The Updraft project"
                VALUE "FileDescription", "Updraft"
                VALUE "FileVersion", "{version}"
                VALUE "OriginalFilename", "updraft.exe"
                VALUE "ProductName", "Updraft"
                VALUE "ProductVersion", "{version}"
            }} }}
            BLOCK "VarFileInfo" {{ VALUE "Translation", 0x409, 1200 }}
        }}"#
    );
    fs::write(format!("{output}/version.rc"), script).expect("cargo's directory is writable");
    // The result is an object file with the name of a library: the linker would leave out an unused member of a real
    // one.
    let compile = |tool| {
        Command::new(tool).args(["-O", "coff", "version.rc", "libupdraft_version.a"]).current_dir(&output).status()
    };
    let status = compile("x86_64-w64-mingw32-windres").or_else(|_| compile("windres"));
    assert!(status.is_ok_and(|status| status.success()), "windres failed: install the binutils of MinGW-w64");
    println!("cargo::rustc-link-search=native={output}");
    println!("cargo::rustc-link-lib=updraft_version");
}
