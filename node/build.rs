//! Finds the commit that `updraft --version` names.

use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-env-changed=UPDRAFT_COMMIT");
    // Each commit and checkout adds a line to the reflog. A missing file would make cargo rebuild every time.
    let reflog = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|path| std::fs::metadata(path).is_ok());
    println!("cargo::rerun-if-changed={}", reflog.as_deref().unwrap_or("build.rs"));
    // A source archive has no repository, so its packager sets the variable.
    let commit = std::env::var("UPDRAFT_COMMIT").ok().or_else(|| git(&["rev-parse", "HEAD"]));
    println!("cargo::rustc-env=UPDRAFT_COMMIT={:.12}", commit.as_deref().unwrap_or("unknown"));
}
