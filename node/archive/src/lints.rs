//! Lints for a release's files before they are signed: above all, whether its programs will run.
//!
//! Permissions are lost in CI artifacts, and on the way through Windows and FAT. A release without them installs
//! without error, and then does not start.

use std::collections::BTreeSet;
use std::io::{self, Read};

use updraft_engine::io::ReleaseStep;
use updraft_platform::target::PortablePaths;

use super::attributes::EntryAttributes;
use super::entry::{EntryError, EntryObject, ValidEntry, printable};

/// Maximum number of paths that one message lists.
const MAX_LISTED_PATHS: usize = 3;

/// Maximum number of programs at the top level whose names are kept. Bounds the memory.
const MAX_TOP_PROGRAMS: usize = 4_096;

/// Number of bytes at the start of a file that show whether it is a program.
pub(super) const HEAD_BYTES: usize = 4;

/// Reads the first bytes of a file, which show whether it is a program.
pub(super) fn read_head(data: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::with_capacity(HEAD_BYTES);
    data.take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    Ok(head)
}

/// Lint findings about the entries of one archive, such as programs without execute permission.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TreeLints {
    has_executable: bool,
    /// Programs without execute permission.
    non_executable: PathSample,
    /// Sockets and fifos, which are not packed.
    pub(super) skipped: PathSample,
    /// Symbolic links that point out of the tree.
    external_links: PathSample,
    /// `.git` directories, which hold the history of the source and often the credentials of a CI system.
    git: PathSample,
    top: TopDirectory,
    /// The names of the executables and links at the top level, up to `MAX_TOP_PROGRAMS`.
    top_programs: BTreeSet<Box<[u8]>>,
    has_steps: bool,
    /// The files by which an archive of container images is recognised.
    image_markers: BTreeSet<ImageMarker>,
    /// Entries among the steps that will not run: misspelt, or without execute permission.
    broken_steps: PathSample,
    /// Programs with setuid, setgid or capabilities.
    privileged: PathSample,
    files: u64,
    /// Number of files that only their owner may read.
    private_files: u64,
    paths: PortablePaths,
    portability_error: Option<EntryError>,
}

/// A kind of file that archives of container images have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ImageMarker {
    /// `oci-layout` at the top, where a node's registry looks for it.
    Layout,
    /// `oci-layout` in a directory at the top.
    NestedLayout,
    /// `manifest.json` at the top.
    Manifest,
    /// An entry at the top that is named by a digest.
    Blob,
}

impl ImageMarker {
    fn of(parent: &[u8], name: &[u8]) -> Option<Self> {
        match (parent, name) {
            (b"", b"oci-layout") => Some(Self::Layout),
            (_, b"oci-layout") if !parent.contains(&b'/') => Some(Self::NestedLayout),
            (b"", b"manifest.json") => Some(Self::Manifest),
            (b"", _) if name.get(..64)?.iter().all(u8::is_ascii_hexdigit) => Some(Self::Blob),
            _ => None,
        }
    }
}

/// A count of paths, with the first few as examples for a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PathSample {
    first: Vec<String>,
    count: u64,
}

/// Tracks whether all entries of a tree lie in a single top-level directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum TopDirectory {
    /// No entry was seen yet.
    #[default]
    Unknown,
    /// All entries so far lie in the top-level directory with this name.
    Directory(Box<[u8]>),
    /// The top level holds several entries, or a file.
    Several,
}

impl TreeLints {
    /// Lints an entry. `head` is the first bytes of a file.
    pub(super) fn add(&mut self, entry: &ValidEntry, attributes: &EntryAttributes, head: &[u8]) {
        let mode = attributes.mode;
        let path = entry.path.as_bytes();
        self.top.add(path, matches!(entry.object, EntryObject::Directory));
        if self.portability_error.is_none() {
            self.portability_error = entry.check_portable(&mut self.paths).err();
        }
        if entry.object == EntryObject::Directory && entry.path.split().1 == b".git" {
            self.git.add(path);
        }
        if let EntryObject::Symlink { target } = &entry.object
            && escapes_tree(entry.path.split().0, target)
        {
            self.external_links.add(path);
        }
        let (parent, name) = entry.path.split();
        let can_run = entry.object != EntryObject::Directory && mode & 0o111 != 0;
        let can_run = can_run || matches!(entry.object, EntryObject::Symlink { .. });
        if parent.is_empty() && can_run && self.top_programs.len() < MAX_TOP_PROGRAMS {
            self.top_programs.insert(name.into());
        }
        self.image_markers.extend(ImageMarker::of(parent, name));
        if parent == ReleaseStep::DIRECTORY.as_bytes() {
            let is_step = ReleaseStep::ALL.iter().any(|step| step.to_string().as_bytes() == name);
            self.has_steps |= is_step;
            if is_step != can_run {
                self.broken_steps.add(path);
            }
        }
        if let EntryObject::File { .. } = entry.object {
            if attributes.is_privileged() {
                self.privileged.add(path);
            }
            self.files += 1;
            self.private_files += u64::from(attributes.file_mode() & 0o044 == 0);
            let is_executable = mode & 0o111 != 0;
            self.has_executable |= is_executable;
            if !is_executable && is_command(entry.path.split().1, head) {
                self.non_executable.add(entry.path.as_bytes());
            }
        }
    }

    /// The error for the first entry that some system cannot store, if any.
    pub fn portability_error(&self) -> Option<&EntryError> {
        self.portability_error.as_ref()
    }

    /// Whether any file in the tree can be run.
    pub fn has_executable(&self) -> bool {
        self.has_executable
    }

    /// Whether the tree has a release step.
    pub fn has_steps(&self) -> bool {
        self.has_steps
    }

    /// Whether the tree may have a program with this name at its top level.
    pub fn has_program(&self, name: &str) -> bool {
        self.top_programs.contains(name.as_bytes()) || self.top_programs.len() == MAX_TOP_PROGRAMS
    }

    /// A warning if the tree contains programs, but no file has execute permission.
    pub fn missing_executable(&self) -> Option<String> {
        (!self.has_executable && self.non_executable.count > 0).then(|| {
            format!(
                "no file has execute permission, and {} would not start. Permissions get lost on the way through CI artifacts, Windows and FAT: set them again with `chmod +x`, or transfer the files in a tar archive",
                self.non_executable
            )
        })
    }

    /// A warning if the tree holds container images in a form that a node's registry cannot serve.
    pub(crate) fn image_warning(&self) -> Option<&'static str> {
        let has = |marker| self.image_markers.contains(&marker);
        let is_unserved = has(ImageMarker::NestedLayout) || has(ImageMarker::Manifest) && has(ImageMarker::Blob);
        (is_unserved && !has(ImageMarker::Layout)).then_some(
            "it has container images, but no OCI layout at its top, so no node serves them; to run one, use `publish --image`; \
             to serve it, publish the directory that `skopeo copy SOURCE oci:DIRECTORY:NAME` writes",
        )
    }

    /// A warning that lists the skipped sockets and fifos, if there are any.
    pub fn skipped_warning(&self) -> Option<String> {
        (self.skipped.count > 0)
            .then(|| format!("left out, because sockets and fifos belong to a running program: {}", self.skipped))
    }

    /// Returns the lint warnings for the publisher, except those of `missing_executable`, `skipped_warning` and
    /// `top_dir_warning`.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.has_executable && self.non_executable.count > 0 {
            warnings.push(format!(
                "{} has no execute permission and will not start; if it should, `chmod +x` it",
                self.non_executable
            ));
        }
        if self.broken_steps.count > 0 {
            let names = ReleaseStep::ALL.map(|step| step.to_string()).join(", ");
            warnings.push(format!(
                "{} will not run: a step needs execute permission, and one of the names {names}",
                self.broken_steps
            ));
        }
        if self.privileged.count > 0 {
            warnings.push(format!(
                "{} has setuid or capabilities, and gets them only on machines whose subscription says `allow_setuid = true`",
                self.privileged
            ));
        }
        if self.files > 0 && self.private_files == self.files {
            warnings.push(
                "other users may read no file of it (it was built with umask 077?), so only the user of the node can run it; \
                 if others should, `chmod -R go+rX` it"
                    .to_owned(),
            );
        }
        if self.git.count > 0 {
            warnings.push(format!(
                "{} has the history of the source, and often credentials of the CI system; publish what was built, without it",
                self.git
            ));
        }
        if self.external_links.count > 0 {
            warnings.push(format!(
                "{} leads out of the release: its target must exist on each machine, at the same path",
                self.external_links
            ));
        }
        warnings.extend(self.image_warning().map(str::to_owned));
        warnings.extend(self.skipped_warning());
        warnings
    }

    /// A warning if the tree's single top directory has a version in its name, such as `app-1.2.0/`. The paths of all
    /// programs then change with every release.
    pub fn top_dir_warning(&self) -> Option<String> {
        let TopDirectory::Directory(name) = &self.top else { return None };
        let name = name.iter().any(u8::is_ascii_digit).then(|| printable(name))?;
        Some(format!(
            "everything in it lies in the directory `{name}`, so programs are at `current/{name}/...`, at another path in each version; --strip-top leaves that directory out"
        ))
    }
}

impl TopDirectory {
    fn add(&mut self, path: &[u8], is_directory: bool) {
        let first = path.split(|byte| *byte == b'/').next().unwrap_or_default();
        if first.is_empty() {
            return;
        }
        let is_below = is_directory || first.len() < path.len();
        match self {
            Self::Unknown if is_below => *self = Self::Directory(first.into()),
            Self::Directory(name) if is_below && **name == *first => {}
            _ => *self = Self::Several,
        }
    }
}

impl PathSample {
    pub(super) fn add(&mut self, path: &[u8]) {
        self.count += 1;
        if self.first.len() < MAX_LISTED_PATHS {
            self.first.push(printable(path));
        }
    }
}

impl std::fmt::Display for PathSample {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "`{}`", self.first.join("`, `"))?;
        match self.count - self.first.len() as u64 {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// Whether a symbolic link in `directory` leads out of the tree.
fn escapes_tree(directory: &[u8], target: &[u8]) -> bool {
    let mut depth = directory.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).count();
    for name in target.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." if depth == 0 => return true,
            b".." => depth -= 1,
            _ => depth += 1,
        }
    }
    target.starts_with(b"/")
}

/// Whether a file that begins with the bytes `head` is a program: an ELF file, or a script with a `#!` line.
pub fn is_program(head: &[u8]) -> bool {
    head.starts_with(b"\x7fELF") || head.starts_with(b"#!")
}

/// Whether a file is a command that needs execute permission: a program without an extension, or a shell script. `head`
/// is its first bytes. Libraries are ELF files too, and modules of Python or Node.js often begin with `#!`, but neither
/// needs the permission.
fn is_command(name: &[u8], head: &[u8]) -> bool {
    if !is_program(head) || name.windows(4).any(|part| part == b".so.") {
        return false;
    }
    let extension = name.iter().rposition(|byte| *byte == b'.').filter(|dot| *dot > 0).map(|dot| &name[dot + 1..]);
    // What follows the dot in `python3.12` and `app-1.2` is part of a version.
    extension.is_none_or(|extension| {
        extension == b"sh" || extension.first().is_none_or(|first| !first.is_ascii_alphabetic())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::RelPath;

    fn lint(files: &[(&str, u32, &[u8])]) -> TreeLints {
        let mut survey = TreeLints::default();
        for (path, mode, head) in files {
            let path = RelPath::parse(path.as_bytes()).expect("a path");
            survey.add(
                &ValidEntry { path, object: EntryObject::File { size: 9 } },
                &EntryAttributes::from_mode(*mode),
                head,
            );
        }
        survey
    }

    #[test]
    fn a_tree_that_lost_its_execute_permissions_is_flagged() {
        let lost =
            lint(&[("bin/app", 0o644, b"\x7fELF"), ("bin/start.sh", 0o644, b"#!/b"), ("readme", 0o644, b"Hell")]);
        let doubt = lost.missing_executable().expect("a doubt");
        assert!(doubt.contains("`bin/app`, `bin/start.sh` would not start"), "{doubt}");
    }

    #[test]
    fn privileged_files_and_owner_only_trees_get_a_warning() {
        let warnings = |files| lint(files).warnings().join("; ");
        let setuid = warnings(&[("chrome", 0o755, b"\x7fELF"), ("chrome-sandbox", 0o4755, b"\x7fELF")]);
        assert!(
            setuid.starts_with("`chrome-sandbox` has setuid") && setuid.contains("`allow_setuid = true`"),
            "{setuid}"
        );
        let private = warnings(&[("app", 0o700, b"\x7fELF"), ("readme", 0o600, b"Hell")]);
        assert!(private.contains("chmod -R go+rX"), "{private}");
        assert_eq!(warnings(&[("app", 0o755, b"\x7fELF"), ("key", 0o600, b"----")]), "");
    }

    #[test]
    fn images_that_no_registry_would_serve_are_noted() {
        let layer = format!("{}.tar", "a".repeat(64));
        let is_noted = |names: &[&str]| {
            lint(&names.iter().map(|name| (*name, 0o644, &b"{}"[..])).collect::<Vec<_>>()).image_warning().is_some()
        };
        assert!(is_noted(&["manifest.json", &layer]) && is_noted(&["image/oci-layout"]));
        assert!(!is_noted(&["manifest.json", &layer, "oci-layout"]) && !is_noted(&["manifest.json", "index.html"]));
    }

    #[test]
    fn a_working_copy_of_git_is_noted() {
        let mut survey = TreeLints::default();
        let path = RelPath::parse(b"app/.git").expect("a path");
        survey.add(&ValidEntry { path, object: EntryObject::Directory }, &EntryAttributes::from_mode(0o755), b"");
        assert!(survey.warnings()[0].starts_with("`app/.git` has the history"), "{survey:?}");
    }

    #[test]
    fn links_that_lead_out_of_the_tree_are_named() {
        let noted = |path: &str, target: &str| {
            let mut survey = TreeLints::default();
            let object = EntryObject::Symlink { target: target.as_bytes().into() };
            let path = RelPath::parse(path.as_bytes()).expect("a path");
            survey.add(&ValidEntry { path, object }, &EntryAttributes::from_mode(0o777), b"");
            !survey.warnings().is_empty()
        };
        // A virtual environment of Python on a build machine.
        assert!(noted("venv/bin/python", "/opt/hostedtoolcache/Python/3.12/x64/bin/python"));
        assert!(noted("lib/x.so", "../../build/x.so") && noted("x", ".."));
        assert!(!noted("lib/x.so", "../lib64/./x.so") && !noted("lib/x.so", "x.so.1") && !noted("a/b", ".."));
    }

    #[test]
    fn data_libraries_and_modules_need_no_permission() {
        for (name, head) in [
            ("index.html", &b"<!DO"[..]),
            ("lib/libx.so", b"\x7fELF"),
            ("lib/libx.so.1.2", b"\x7fELF"),
            ("lib/tool.py", b"#!/u"),
            ("cli.js", b"#!/u"),
            ("driver.ko", b"\x7fELF"),
            ("short", b"#"),
        ] {
            assert_eq!(lint(&[(name, 0o644, head)]), lint(&[(name, 0o644, b"")]), "{name}");
            assert_eq!(lint(&[(name, 0o644, head)]).missing_executable(), None, "{name}");
        }
    }

    #[test]
    fn one_program_without_permission_among_others_only_gets_a_warning() {
        let mixed = lint(&[("bin/app", 0o755, b"\x7fELF"), ("bin/helper-1.2", 0o644, b"\x7fELF")]);
        assert_eq!(mixed.missing_executable(), None);
        assert!(mixed.warnings()[0].starts_with("`bin/helper-1.2` has no execute permission"));
    }

    #[test]
    fn a_top_directory_with_a_version_in_its_name_is_noted() {
        let noted = |paths: &[&str]| {
            let files: Vec<(&str, u32, &[u8])> = paths.iter().map(|path| (*path, 0o755, &b""[..])).collect();
            lint(&files).top_dir_warning().is_some()
        };
        assert!(noted(&["app-1.2.0/bin/app", "app-1.2.0/readme"]));
        assert!(!noted(&["bin/app", "bin/tool"]));
        assert!(!noted(&["app-1.2.0/bin/app", "readme"]));
        assert!(!noted(&["app-1.2.0"]));
    }
}
