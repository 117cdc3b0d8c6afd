//! Links to directories: junctions, which need no privilege. `current` is one, and leads to the release that runs.
//!
//! A rename cannot replace a junction, for it is a directory. So it is changed in place: the file system does that in one
//! transaction.
//!
//! Where there are no junctions (FAT, some network drives, Wine), `current` is a file with the path of the release.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::windows::fs::{OpenOptionsExt as _, symlink_file};
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use updraft_platform_windows::{FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT, set_junction};

use crate::atomic::steps::{DiskStep, emit_step};
use crate::atomic::{parent_of, persist, with_temp_name, write};
use crate::bounded;

/// Bytes of a file that names a release.
const MAX_FILE_BYTES: u64 = 1024;

/// What the file system says where there are no junctions: no such function, not supported, as `winerror.h` numbers them.
const NO_JUNCTION_ERRORS: [i32; 2] = [1, 50];

/// Makes `link` lead to `target`, a path from the directory that it is in. At every moment it leads to the old target or the
/// new one.
pub(crate) fn replace(link: &Path, target: &Path) -> io::Result<()> {
    let full = parent_of(link).join(target);
    let result = match fs::symlink_metadata(link) {
        Ok(metadata) if metadata.is_file() => Err(io::ErrorKind::Unsupported.into()),
        Ok(_) => retarget(link, &full),
        Err(_) => with_temp_name(parent_of(link), |name| create_junction(name, &full)).and_then(|((), temp)| {
            emit_step(|| DiskStep::Symlink { path: temp.to_path_buf(), target: target.into() });
            persist(temp, link)
        }),
    };
    match result {
        Err(error) if is_unsupported(&error) => {
            write(link, target.to_string_lossy().replace('\\', "/").as_bytes(), 0o644)
        }
        result => result,
    }
}

fn is_unsupported(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported
        || error.raw_os_error().is_some_and(|code| NO_JUNCTION_ERRORS.contains(&code))
}

fn create_junction(link: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir(link)?;
    retarget(link, target).inspect_err(|_| {
        // Empty, and in nobody's way.
        let _ = fs::remove_dir(link);
    })
}

/// Leads a junction, or an empty directory, to `target`.
fn retarget(link: &Path, target: &Path) -> io::Result<()> {
    let link = open(link)?;
    set_junction(&link, &std::path::absolute(target)?)?;
    link.set_modified(SystemTime::now())?;
    link.sync_all()
}

fn open(link: &Path) -> io::Result<File> {
    let flags = FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT;
    OpenOptions::new().write(true).custom_flags(flags).open(link)
}

/// Makes a link, to a directory if there is one. To a file, only administrators can.
pub(super) fn create(link: &Path, target: &Path) -> io::Result<()> {
    let full = parent_of(link).join(target);
    if full.is_dir() {
        create_junction(link, &full)?
    } else {
        symlink_file(target, link)?
    }
    // Wine reports a success, and makes none.
    fs::symlink_metadata(link).map(drop)
}

/// Removes a link to anything.
pub(crate) fn remove(link: &Path) -> io::Result<()> {
    fs::remove_dir(link).or_else(|_| fs::remove_file(link))
}

/// Fails where `current` cannot be made: never, for a file will do.
#[expect(clippy::unnecessary_wraps, reason = "elsewhere it can fail")]
pub(crate) fn probe(_: &Path) -> io::Result<()> {
    Ok(())
}

/// Where `current` leads, from the directory that it is in. Fails where something else is.
pub(crate) fn read(link: &Path) -> io::Result<PathBuf> {
    if fs::symlink_metadata(link)?.is_symlink() {
        return target(link).map(PathBuf::from);
    }
    let target = PathBuf::from(bounded::read_text(link, MAX_FILE_BYTES)?);
    let is_ours =
        target.components().count() == 2 && target.components().all(|name| matches!(name, Component::Normal(_)));
    if is_ours { Ok(target) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// The directory that `current` leads to, by its own path: a program that is started there finds its own files after the next
/// switch, too.
pub(crate) fn follow(link: &Path) -> PathBuf {
    let Ok(target) = read(link) else { return link.to_owned() };
    // Some programs read a path with both separators in another way.
    link.with_file_name("").join(target).components().collect()
}

/// Where a link leads, from the directory that it is in, with `/` between names.
pub(super) fn target(link: &Path) -> io::Result<String> {
    let target = fs::read_link(link)?;
    let text = |path: &Path| path.to_string_lossy().replace('\\', "/");
    if target.is_relative() {
        return Ok(text(&target));
    }
    let parent = parent_of(link).to_string_lossy().into_owned();
    let parent = Path::new(parent.strip_prefix(r"\\?\").unwrap_or(&parent));
    let shared = parent.ancestors().find(|dir| target.starts_with(dir));
    let Some((up, down)) = shared.and_then(|shared| {
        Some((parent.strip_prefix(shared).ok()?.components().count(), target.strip_prefix(shared).ok()?))
    }) else {
        return Ok(text(&target));
    };
    Ok("../".repeat(up) + &text(down))
}
