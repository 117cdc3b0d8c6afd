//! The documentation: every link leads somewhere, and every file and command that it names exists.

use std::fs;
use std::path::{Path, PathBuf};

use crate::compatibility::recordings;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

fn pages_in(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("readable").flatten().map(|entry| entry.path());
    entries.filter(|path| path.extension().is_some_and(|extension| extension == "md")).collect()
}

/// Every page with its text.
fn pages() -> Vec<(PathBuf, String)> {
    let root = Path::new(ROOT);
    let directories = [root.to_owned(), root.join("docs"), root.join("docs/how-to"), root.join("docs/decisions")];
    let paths = directories.iter().flat_map(|directory| pages_in(directory));
    paths.map(|path| (path.clone(), fs::read_to_string(path).expect("UTF-8"))).collect()
}

/// Splits a page at its code fences: text and code alternate.
fn parts(page: &str) -> impl Iterator<Item = &str> {
    page.split("\n```")
}

/// The name under which a heading can be linked to.
fn anchor(heading: &str) -> String {
    let kept = |c: &char| c.is_alphanumeric() || "-_ ".contains(*c);
    heading.trim_matches(['#', ' ']).to_lowercase().chars().filter(kept).collect::<String>().replace(' ', "-")
}

#[test]
fn every_link_of_the_documentation_leads_somewhere() {
    let mut links = 0;
    for (path, page) in pages() {
        let text: String = parts(&page).step_by(2).collect();
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") {
                continue;
            }
            links += 1;
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            assert!(target.exists(), "{}: there is no {link}", path.display());
            let leads = || {
                let page = fs::read_to_string(&target).expect("a page");
                page.lines().any(|line| line.starts_with('#') && anchor(line) == heading)
            };
            assert!(heading.is_empty() || leads(), "{}: no heading for {link}", path.display());
        }
    }
    assert!(links > 100, "{links} links: this test looks at too little");
}

#[test]
fn every_file_that_the_documentation_names_exists() {
    let mut files = 0;
    for (path, page) in pages() {
        let text: String = parts(&page).step_by(2).collect();
        for name in text.split('`').skip(1).step_by(2) {
            let is_file = ["node/", "protocol/", "tests/", "docs/"].iter().any(|start| name.starts_with(start));
            if is_file && !name.contains("NAME") {
                files += 1;
                assert!(Path::new(ROOT).join(name).exists(), "{}: there is no {name}", path.display());
            }
        }
    }
    assert!(files > 20, "{files} files: this test looks at too little");
}

/// Tables, headings and lines with a link may be longer.
#[test]
fn text_wraps_at_100_columns() {
    for (path, page) in pages() {
        let lines = parts(&page).step_by(2).flat_map(str::lines);
        let mut text = lines.filter(|line| !line.starts_with(['|', '#']) && !line.contains("]("));
        let long = text.find(|line| line.chars().count() > 100);
        assert!(long.is_none(), "{}: wrap {long:?}", path.display());
    }
}

/// The arguments of the commands of this program in a shell script.
fn commands(script: &str) -> Vec<Vec<String>> {
    // `<(echo TEXT)` is one argument, too.
    let script = script.replace("\\\n", " ").replace("$HOME", "/home/user").replace("<(echo ", "(");
    // A text in quotes is one argument.
    let quoted = |(index, part): (usize, &str)| if index % 2 == 1 { part.replace(' ', "_") } else { part.to_owned() };
    let script: String = script.split('"').enumerate().map(quoted).collect();
    let lines = script.lines().map(|line| line.split(" #").next().unwrap_or_default());
    let calls = lines.flat_map(|line| line.split(['|', '>', ';']));
    let words = calls.map(|call| call.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
    words
        .filter_map(|words| match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["updraft", ..] => Some(words),
            ["sudo", "updraft", ..] => Some(words[1..].to_vec()),
            ["sudo", "-u", _, "updraft", ..] => Some(words[3..].to_vec()),
            _ => None,
        })
        .collect()
}

/// Fails unless all commands in a script exist. Returns how many there are.
fn check(path: &Path, script: &str) -> usize {
    let commands = commands(script);
    for command in &commands {
        if let Err(error) = updraft::description().try_get_matches_from(command) {
            panic!("{}: {}\n{error}", path.display(), command.join(" "));
        }
    }
    commands.len()
}

#[test]
fn every_command_in_an_example_exists() {
    let mut checked = 0;
    for (path, page) in pages() {
        let scripts = parts(&page).skip(1).step_by(2).filter_map(|code| code.strip_prefix("sh\n"));
        checked += scripts.map(|script| check(&path, script)).sum::<usize>();
    }
    assert!(checked > 50, "{checked} commands: this test looks at too little");
}

/// People have put these commands into their own scripts.
#[test]
fn every_command_that_an_earlier_version_documented_exists() {
    for recording in recordings() {
        let path = recording.join("commands.sh");
        let checked = check(&path, &fs::read_to_string(&path).expect("it was recorded"));
        assert!(checked > 50, "{checked} commands: {} has too little", path.display());
    }
}
