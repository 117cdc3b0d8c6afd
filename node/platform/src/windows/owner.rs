//! Applies the rule of trust (decision 64): a node with administrator rights reads settings, writes and runs programs
//! only where no other user can change anything. Such a user could make the node run their program.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use updraft_platform_windows::{PathTrust, check_origin, check_path, make_private, needs_record};
use windows_registry::LOCAL_MACHINE;

use super::access::is_root;
use super::entry_point::is_service;
use super::file::{FileStat, create_private_dirs, create_public_dir, rename};
use super::machine::service_data_dir;
use super::service;

/// The paths in an install directory that only this system checks, beginning with the directory itself. Users may add
/// to many directories that they cannot replace, and a junction that is retargeted keeps its owner.
pub const CHECKED_NAMES: &[&str] = &["", "current", "shared"];

/// Registry key and value with the file id of the service's data directory. The owner does not prove who made that
/// directory: a user can move one there that belongs to the system, such as from that user's own profile.
const RECORD_KEY: &str = r"SOFTWARE\Updraft";
const RECORD_VALUE: &str = "DataDirectory";
/// Registry key with the same proof for other directories: a value for each, named by its file id.
const DIRECTORIES_KEY: &str = r"SOFTWARE\Updraft\Directories";

/// Error for a path that another user can change. The advice never is to take it over: what that user has put there
/// would stay.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} {problem}: a node that runs as administrator uses nothing that other users can change; rename or remove it, or choose a directory that does not exist yet"
)]
pub struct UnsafeDirectory {
    path: PathBuf,
    problem: String,
}

impl UnsafeDirectory {
    /// Returns the error for a path that is not trusted; `None` if the path is trusted or missing.
    fn of(trust: PathTrust) -> Option<Self> {
        match trust {
            PathTrust::Trusted | PathTrust::Missing { .. } => None,
            PathTrust::ForeignOwner { path, who } => Some(Self { path, problem: format!("belongs to {who}") }),
            PathTrust::Writable { path, who } => Some(Self { path, problem: format!("can be changed by {who}") }),
            PathTrust::UnknownOrigin { path } => {
                let problem = format!(
                    "was not made by Updraft, and another user may have moved it there (only if you have made it \
                     yourself, run `reg add HKLM\\{DIRECTORIES_KEY} /v {} /f`)",
                    file_id(&path).unwrap_or_default()
                );
                Some(Self { path, problem })
            }
        }
    }
}

/// Fails unless the path exists and is trusted.
fn require(trust: PathTrust) -> io::Result<()> {
    if trust == PathTrust::Trusted {
        return Ok(());
    }
    Err(UnsafeDirectory::of(trust).map_or_else(|| io::ErrorKind::NotFound.into(), io::Error::other))
}

/// Finds a component of `path` that another user can change. Always returns `None` unless this process has
/// administrator rights.
///
/// A missing directory that another user could create is created here, so that the result stays true.
///
/// # Errors
///
/// If a directory on the path cannot be inspected.
pub fn find_unsafe_dir(path: &Path) -> io::Result<Option<UnsafeDirectory>> {
    if !is_root() {
        return Ok(None);
    }
    let check = || check_origin(path, &|directory| has_record(directory) || lacks_all_records());
    let mut trust = check()?;
    if let PathTrust::Missing { path: missing, is_contested: true } = &trust {
        let created = create_public_dir(missing);
        trust = check()?;
        if matches!(trust, PathTrust::Missing { is_contested: true, .. }) {
            return Err(created.err().unwrap_or_else(|| io::ErrorKind::NotFound.into()));
        }
    }
    Ok(UnsafeDirectory::of(trust))
}

/// Fails if `path` is missing or another user can change it, and this process has administrator rights.
pub(super) fn require_trusted(path: &Path) -> io::Result<()> {
    if is_root() { require(check_path(path)?) } else { Ok(()) }
}

/// Whether `path` is the data directory of the service, and this process has the rights to use it. The record names it
/// also for a service whose environment does not.
fn is_service_dir(path: &Path) -> bool {
    is_root() && (service_data_dir().is_some_and(|own| own.as_os_str().eq_ignore_ascii_case(path)) || is_recorded(path))
}

fn is_recorded(path: &Path) -> bool {
    let recorded = LOCAL_MACHINE.open(RECORD_KEY).and_then(|key| key.get_string(RECORD_VALUE));
    recorded.is_ok_and(|recorded| file_id(path).is_ok_and(|id| id == recorded))
}

fn file_id(path: &Path) -> io::Result<String> {
    FileStat::at(path).map(|FileStat { id: (volume, index), .. }| format!("{volume:x}-{index:x}"))
}

fn has_record(directory: &Path) -> bool {
    let records = LOCAL_MACHINE.open(DIRECTORIES_KEY);
    records.is_ok_and(|records| file_id(directory).is_ok_and(|id| records.get_type(id).is_ok()))
}

/// Whether the service was set up before there were records, and has not started since.
fn lacks_all_records() -> bool {
    LOCAL_MACHINE.open(RECORD_KEY).and_then(|key| key.get_type(RECORD_VALUE)).is_err() && service::exists()
}

/// Records `directory` as one that Updraft has made, if another user could have put one there.
pub(super) fn record_created(directory: &Path) -> io::Result<()> {
    let directory = std::path::absolute(directory)?;
    if is_service_dir(&directory) {
        record_data_dir(&directory)?;
    }
    if is_root() && needs_record(&directory) {
        LOCAL_MACHINE.create(DIRECTORIES_KEY)?.set_string(file_id(&directory)?, directory.to_string_lossy())?;
    }
    Ok(())
}

fn record_data_dir(data_dir: &Path) -> io::Result<()> {
    Ok(LOCAL_MACHINE.create(RECORD_KEY)?.set_string(RECORD_VALUE, file_id(data_dir)?)?)
}

/// Records the directories of a service that has no records, once. It has run their programs already.
///
/// # Errors
///
/// If the directory cannot be trusted or protected.
pub fn record_in_use(data_dir: &Path, install_dirs: &[PathBuf]) -> io::Result<()> {
    if !is_service() || !lacks_all_records() {
        return Ok(());
    }
    for directory in install_dirs {
        // The installer reports a directory that cannot be used.
        let _ = check_origin(directory, &|component| record_created(component).is_ok());
    }
    record_data_dir(data_dir)
}

/// Like [`require_trusted`], for a directory with secrets. In the data directory of the service, ACLs are repaired
/// instead, and no entry may belong to another user.
pub(super) fn require_private(directory: &Path) -> io::Result<()> {
    let directory = std::path::absolute(directory)?;
    // Each download checks a subdirectory, and should not wait for a scan of all files.
    if let Some(own) = directory.ancestors().find(|ancestor| is_service_dir(ancestor))
        && (own == directory || require_trusted(&directory).is_err())
    {
        require(make_private(own)?)?;
    }
    require_trusted(&directory)
}

/// Opens a node's configuration file, unless another user has made it or can change it.
///
/// # Errors
///
/// If the file cannot be opened.
pub fn open_settings(path: &Path) -> io::Result<File> {
    // Without a file, the directory is checked when the node opens it.
    path.symlink_metadata()?;
    path.parent().map_or(Ok(()), require_private)?;
    require_trusted(path)?;
    File::open(path)
}

/// Makes the directory in which the node's service keeps its data. Every user may create that name first, so a
/// directory or link of another user is moved aside. Any other that Updraft has not made is refused, because it may
/// hold keys.
///
/// # Errors
///
/// If the directory cannot be trusted or protected.
pub fn claim_data_dir(data_dir: &Path) -> io::Result<()> {
    let is_foreign = match check_path(data_dir)? {
        PathTrust::ForeignOwner { path, .. } => path == data_dir,
        PathTrust::Writable { path, .. } => path == data_dir && path.is_symlink(),
        PathTrust::Trusted | PathTrust::Missing { .. } | PathTrust::UnknownOrigin { .. } => false,
    };
    if is_foreign {
        let aside = data_dir.with_extension(format!("untrusted-{:08x}", getrandom::u32().map_err(io::Error::other)?));
        rename(data_dir, &aside)?;
        tracing::warn!("another user has made {}; it is now {}, and is not used", data_dir.display(), aside.display());
    }
    create_private_dirs(data_dir)?;
    // The directory of an existing service is in use already.
    if service::exists() { Ok(()) } else { require_recorded(data_dir) }
}

/// Fails unless Updraft has made the data directory of the service.
fn require_recorded(data_dir: &Path) -> io::Result<()> {
    if is_recorded(data_dir) {
        return Ok(());
    }
    let id = file_id(data_dir)?;
    Err(io::Error::other(format!(
        "Updraft has not made {} and another user may have: rename it. Only if you have made it and all its files \
         yourself, run `reg add HKLM\\{RECORD_KEY} /v {RECORD_VALUE} /d {id} /f`",
        data_dir.display()
    )))
}

/// Checks a directory that `updraft setup` is about to give to the service, before anything is created below it.
///
/// # Errors
///
/// If the directory cannot be trusted or protected.
pub fn check_service_dir(directory: &Path) -> io::Result<()> {
    find_unsafe_dir(directory)?.map_or(Ok(()), |others| Err(io::Error::other(others)))
}
