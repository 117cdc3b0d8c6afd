//! Windows file and directory operations that Rust's standard library lacks.

use std::fs::File;
use std::io;
use std::mem::zeroed;
use std::os::windows::ffi::OsStrExt as _;
use std::os::windows::io::AsRawHandle as _;
use std::path::Path;
use std::ptr::null_mut;
use std::thread::sleep;
use std::time::{Duration, Instant};

use windows_sys::Win32::Storage::FileSystem::{
    BY_HANDLE_FILE_INFORMATION, FILE_BASIC_INFO, FileBasicInfo, GetDiskFreeSpaceExW, GetFileInformationByHandle,
    GetFileInformationByHandleEx,
};
use windows_sys::Win32::System::IO::DeviceIoControl;
use windows_sys::Win32::System::Ioctl::{FSCTL_SET_REPARSE_POINT, FSCTL_SET_SPARSE};
use windows_sys::Win32::System::SystemServices::IO_REPARSE_TAG_MOUNT_POINT;

use crate::{check, wide};

/// Time for which an operation is retried while another process holds the file. Virus scanners inspect every new file,
/// and scan a large release again each time it is unpacked.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);
/// The initial and the maximum delay between two attempts.
const BUSY_BACKOFF: [Duration; 2] = [Duration::from_millis(10), Duration::from_secs(1)];

/// The unique identity of a file, with its link count and change time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileIdentity {
    /// Serial number of the volume.
    pub volume: u32,
    /// File index, unique within the volume.
    pub index: u64,
    /// Number of hard links.
    pub links: u32,
    /// Time of the last change to content or attributes, in units of 100 ns since 1601.
    pub changed: i64,
}

/// Returns the volume, file index, link count and change time of an open file or directory.
///
/// # Errors
///
/// Fails if Windows cannot query the handle.
pub fn identify(file: &File) -> io::Result<FileIdentity> {
    let handle = file.as_raw_handle();
    // SAFETY: both are plain data, for which zeros are valid.
    let (mut info, mut times): (BY_HANDLE_FILE_INFORMATION, FILE_BASIC_INFO) = unsafe { (zeroed(), zeroed()) };
    // SAFETY: the handle is open, and `info` is a valid out-pointer.
    check(unsafe { GetFileInformationByHandle(handle, &raw mut info) })?;
    let length = u32::try_from(size_of::<FILE_BASIC_INFO>()).unwrap_or_default();
    // SAFETY: the handle is open, and `times` holds `length` bytes.
    check(unsafe { GetFileInformationByHandleEx(handle, FileBasicInfo, (&raw mut times).cast(), length) })?;
    Ok(FileIdentity {
        volume: info.dwVolumeSerialNumber,
        index: u64::from(info.nFileIndexHigh) << 32 | u64::from(info.nFileIndexLow),
        links: info.nNumberOfLinks,
        changed: times.ChangeTime,
    })
}

/// Bytes that this user may still write on the volume of a directory.
///
/// # Errors
///
/// Fails if the directory does not exist or its volume cannot be queried.
pub fn free_bytes(directory: &Path) -> io::Result<u64> {
    let directory = wide(directory);
    let mut free = 0;
    // SAFETY: the path is NUL-terminated, and `free` is a valid out-pointer.
    check(unsafe { GetDiskFreeSpaceExW(directory.as_ptr(), &raw mut free, null_mut(), null_mut()) })?;
    Ok(free)
}

/// Turns an empty directory into a junction to `target`, or retargets a junction atomically. `link` is the directory
/// itself, opened for writing. `target` is an absolute path on a local disk.
///
/// # Errors
///
/// Fails if `target` is too long, or the file system refuses the junction or has no junctions.
pub fn set_junction(link: &File, target: &Path) -> io::Result<()> {
    let target: Vec<u16> = target.as_os_str().encode_wide().collect();
    // The prefix that `canonicalize` adds.
    let verbatim: Vec<u16> = r"\\?\".encode_utf16().collect();
    let data =
        junction_data(target.strip_prefix(&*verbatim).unwrap_or(&target)).ok_or(io::ErrorKind::InvalidFilename)?;
    control(link, FSCTL_SET_REPARSE_POINT, &data)
}

/// Makes a file sparse, so that a write far behind its data does not first fill the gap with zeros.
///
/// # Errors
///
/// Fails if the file system has no sparse files.
pub fn set_sparse(file: &File) -> io::Result<()> {
    control(file, FSCTL_SET_SPARSE, &[1])
}

/// Sends a file system control code that has no output.
fn control(file: &File, code: u32, input: &[u8]) -> io::Result<()> {
    let length = u32::try_from(input.len()).map_err(io::Error::other)?;
    let mut unused = 0;
    let handle = file.as_raw_handle();
    let input = input.as_ptr().cast();
    // SAFETY: the handle is open, and `input` has `length` bytes.
    check(unsafe { DeviceIoControl(handle, code, input, length, null_mut(), 0, &raw mut unused, null_mut()) })
}

/// Runs an operation, and retries it with backoff while another process holds the file.
///
/// # Errors
///
/// Fails with the last error of `operation`.
pub fn retry_if_busy<T>(mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    /// Codes of `winerror.h`: access denied, sharing violation, lock violation, directory not empty.
    const BUSY_ERRORS: [i32; 4] = [5, 32, 33, 145];
    let started = Instant::now();
    let [mut delay, max_delay] = BUSY_BACKOFF;
    loop {
        match operation() {
            Err(error)
                if error.raw_os_error().is_some_and(|code| BUSY_ERRORS.contains(&code))
                    && started.elapsed() < BUSY_TIMEOUT =>
            {
                sleep(delay);
                delay = max_delay.min(delay * 2);
            }
            result => return result,
        }
    }
}

/// Builds a `REPARSE_DATA_BUFFER`: the tag, the length of the data after the 8-byte header, the byte offsets and
/// lengths of two names, and the names: the substitute name (the target) and the print name (shown to users).
fn junction_data(print: &[u16]) -> Option<Vec<u8>> {
    let target: Vec<u16> = r"\??\".encode_utf16().chain(print.iter().copied()).collect();
    let target_bytes = u16::try_from(target.len() * 2).ok()?;
    let print_bytes = u16::try_from(print.len() * 2).ok()?;
    // Four 16-bit fields, and two NUL-terminated names.
    let length = target_bytes.checked_add(print_bytes)?.checked_add(8 + 4)?;
    let numbers = [length, 0, 0, target_bytes, target_bytes + 2, print_bytes];
    let texts = target.iter().chain([&0]).chain(print).chain([&0]);
    let mut data = IO_REPARSE_TAG_MOUNT_POINT.to_le_bytes().to_vec();
    data.extend(numbers.iter().chain(texts).flat_map(|number| number.to_le_bytes()));
    Some(data)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};
    use std::os::windows::fs::OpenOptionsExt as _;

    use super::*;
    use crate::{FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT};

    #[test]
    fn the_names_of_a_junction_are_at_their_stated_offsets() {
        let data = junction_data(&r"C:\a".encode_utf16().collect::<Vec<_>>()).expect("short");
        let number = |at: usize| usize::from(u16::from_le_bytes([data[at], data[at + 1]]));
        assert_eq!(number(4), data.len() - 8);
        let text = |at: usize| {
            let start = 16 + number(at);
            let units =
                data[start..start + number(at + 2)].chunks(2).map(|unit| u16::from_le_bytes([unit[0], unit[1]]));
            String::from_utf16(&units.collect::<Vec<_>>()).expect("text")
        };
        assert_eq!((text(8).as_str(), text(12).as_str()), (r"\??\C:\a", r"C:\a"));
        assert!(junction_data(&[b'a'.into(); 40_000]).is_none(), "it has no room");
    }

    #[test]
    fn a_junction_is_retargeted_in_place() {
        let scratch = tempfile::tempdir().expect("a directory");
        let [link, old, new] = ["link", "old", "new"].map(|name| scratch.path().join(name));
        for directory in [&link, &old, &new] {
            fs::create_dir(directory).expect("writable");
        }
        let flags = FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT;
        for target in [&old, &new] {
            let opened = OpenOptions::new().write(true).custom_flags(flags).open(&link).expect("it is there");
            set_junction(&opened, target).expect("it is a directory");
            assert_eq!(fs::read_link(&link).expect("a junction"), *target);
            fs::write(link.join("file"), "").expect("it leads to a directory");
            assert!(target.join("file").exists());
        }
    }

    #[test]
    fn all_hard_links_of_a_file_have_one_identity() {
        let scratch = tempfile::tempdir().expect("a directory");
        let [one, two, other] = ["one", "two", "other"].map(|name| scratch.path().join(name));
        fs::write(&one, "").expect("writable");
        fs::write(&other, "").expect("writable");
        fs::hard_link(&one, &two).expect("the same disk");
        let [one, two, other] =
            [one, two, other].map(|path| identify(&File::open(path).expect("there")).expect("open"));
        assert_eq!(one, two);
        assert_eq!(one.links, 2);
        assert_ne!(one.index, other.index);
    }

    #[test]
    fn a_sparse_file_takes_pieces_in_any_order() {
        use std::os::windows::fs::{FileExt as _, MetadataExt as _};
        const SPARSE: u32 = 0x200;
        let file = tempfile::tempfile().expect("a file");
        set_sparse(&file).expect("NTFS has sparse files");
        file.set_len(1 << 30).expect("it needs no space");
        assert_eq!(file.seek_write(b"last", (1 << 30) - 4).expect("writable"), 4);
        // Wine accepts the request, and shows no attribute.
        let is_wine = std::env::var_os("WINEPREFIX").is_some();
        assert!(is_wine || file.metadata().expect("open").file_attributes() & SPARSE != 0);
    }

    #[test]
    fn a_disk_has_free_space() {
        assert!(free_bytes(&std::env::temp_dir()).expect("it exists") > 0);
    }
}
