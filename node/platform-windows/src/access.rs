//! Security descriptors and access control lists (ACLs), written in SDDL.

use std::ffi::OsStr;
use std::io;
use std::os::windows::io::AsRawHandle as _;
use std::path::Path;
use std::ptr::null_mut;

use tokio::net::windows::named_pipe::{NamedPipeServer, ServerOptions};
use windows_sys::Win32::Foundation::LocalFree;
use windows_sys::Win32::Security::Authorization::{
    ConvertSecurityDescriptorToStringSecurityDescriptorW, ConvertSidToStringSidW,
    ConvertStringSecurityDescriptorToSecurityDescriptorW, GetNamedSecurityInfoW, SDDL_REVISION_1, SE_FILE_OBJECT,
};
use windows_sys::Win32::Security::{
    DACL_SECURITY_INFORMATION, GetTokenInformation, OBJECT_SECURITY_INFORMATION, OWNER_SECURITY_INFORMATION,
    PSECURITY_DESCRIPTOR, SECURITY_ATTRIBUTES, TOKEN_QUERY, TOKEN_USER, TokenUser,
};
use windows_sys::Win32::Storage::FileSystem::CreateDirectoryW;
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};
use windows_sys::Win32::UI::Shell::IsUserAnAdmin;

use crate::{check, wide};

/// An owned security descriptor, in the binary form that Win32 calls take.
struct SecurityDescriptor(PSECURITY_DESCRIPTOR);

impl SecurityDescriptor {
    fn parse(sddl: &str) -> io::Result<Self> {
        let (sddl, mut descriptor) = (wide(sddl), null_mut());
        // SAFETY: the string is NUL-terminated, and `descriptor` is a valid out-pointer.
        let result = unsafe {
            ConvertStringSecurityDescriptorToSecurityDescriptorW(
                sddl.as_ptr(),
                SDDL_REVISION_1,
                &raw mut descriptor,
                null_mut(),
            )
        };
        check(result).map(|()| Self(descriptor))
    }

    /// Formats the given `parts` of the descriptor as SDDL.
    fn to_sddl(&self, parts: OBJECT_SECURITY_INFORMATION) -> io::Result<String> {
        let (mut text, mut length) = (null_mut(), 0);
        // SAFETY: the descriptor is valid, and the other pointers are valid out-pointers.
        check(unsafe {
            let (text, length) = (&raw mut text, &raw mut length);
            ConvertSecurityDescriptorToStringSecurityDescriptorW(self.0, SDDL_REVISION_1, parts, text, length)
        })?;
        let text = take_string(text, usize::try_from(length).unwrap_or_default());
        // The length includes the terminating NUL.
        Ok(text.trim_end_matches('\0').to_owned())
    }

    /// Returns the `SECURITY_ATTRIBUTES` that give a new object this descriptor. The result is valid only while `self`
    /// lives.
    fn attributes(&self) -> SECURITY_ATTRIBUTES {
        let length = size_of::<SECURITY_ATTRIBUTES>();
        SECURITY_ATTRIBUTES {
            nLength: u32::try_from(length).unwrap_or_default(),
            lpSecurityDescriptor: self.0,
            bInheritHandle: 0,
        }
    }
}

impl Drop for SecurityDescriptor {
    fn drop(&mut self) {
        // SAFETY: Windows allocated the descriptor for `LocalFree`, and this value is its only owner.
        unsafe { LocalFree(self.0) };
    }
}

/// Creates a directory with the access control list `sddl`.
///
/// # Errors
///
/// Fails if `sddl` is invalid, or the directory exists or cannot be created.
pub fn create_dir(path: &Path, sddl: &str) -> io::Result<()> {
    let (path, descriptor) = (wide(path), SecurityDescriptor::parse(sddl)?);
    let attributes = descriptor.attributes();
    // SAFETY: the path is NUL-terminated, and `descriptor` outlives the call.
    check(unsafe { CreateDirectoryW(path.as_ptr(), &raw const attributes) })
}

/// The owner and the DACL of a file or directory, as SDDL.
pub(crate) fn read_sddl(path: &Path) -> io::Result<String> {
    let (path, mut descriptor) = (wide(path), null_mut());
    let parts = OWNER_SECURITY_INFORMATION | DACL_SECURITY_INFORMATION;
    // SAFETY: the path is NUL-terminated, and `descriptor` is a valid out-pointer. The null outputs are optional.
    let code = unsafe {
        let (owner, group, dacl, sacl) = (null_mut(), null_mut(), null_mut(), null_mut());
        GetNamedSecurityInfoW(path.as_ptr(), SE_FILE_OBJECT, parts, owner, group, dacl, sacl, &raw mut descriptor)
    };
    if code == 0 {
        SecurityDescriptor(descriptor).to_sddl(parts)
    } else {
        Err(io::Error::from_raw_os_error(code.cast_signed()))
    }
}

/// A DACL, as SDDL, that grants full access to this process's user and no access to others.
pub(crate) fn current_user_sddl() -> io::Result<String> {
    let mut token = null_mut();
    // SAFETY: `token` is a valid out-pointer.
    check(unsafe { OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &raw mut token) })?;
    let token = crate::owned(token)?;
    // Large enough for the longest SID, and aligned for `TOKEN_USER`.
    let (mut user, mut used) = ([0_usize; 32], 0);
    let capacity = u32::try_from(size_of_val(&user)).unwrap_or_default();
    let (handle, buffer) = (token.as_raw_handle(), user.as_mut_ptr().cast());
    // SAFETY: the token is open, and `user` holds `capacity` bytes.
    check(unsafe { GetTokenInformation(handle, TokenUser, buffer, capacity, &raw mut used) })?;
    let mut text = null_mut();
    // SAFETY: `user` now begins with a `TOKEN_USER`, which points into `user`. `text` is a valid out-pointer.
    check(unsafe { ConvertSidToStringSidW((*user.as_ptr().cast::<TOKEN_USER>()).User.Sid, &raw mut text) })?;
    // SAFETY: the conversion returned a NUL-terminated string.
    let length = unsafe { (0..).take_while(|at| *text.add(*at) != 0).count() };
    SecurityDescriptor::parse(&format!("D:(A;;FA;;;{})", take_string(text, length)))?.to_sddl(DACL_SECURITY_INFORMATION)
}

/// Copies and frees a wide string that a Win32 conversion allocated.
fn take_string(text: *mut u16, length: usize) -> String {
    // SAFETY: `text` has `length` characters, and no other code frees it.
    unsafe {
        let string = String::from_utf16_lossy(std::slice::from_raw_parts(text, length));
        LocalFree(text.cast());
        string
    }
}

/// Creates a named pipe instance with the access control list `sddl`. Must be called within a tokio runtime.
///
/// # Errors
///
/// Fails if `sddl` is invalid, or the instance cannot be created.
pub fn listen(options: &ServerOptions, name: &OsStr, sddl: &str) -> io::Result<NamedPipeServer> {
    let descriptor = SecurityDescriptor::parse(sddl)?;
    let mut attributes = descriptor.attributes();
    // SAFETY: the pointer refers to valid attributes, and `descriptor` outlives the call.
    unsafe { options.create_with_security_attributes_raw(name, (&raw mut attributes).cast()) }
}

/// Whether this process runs as an administrator or as `SYSTEM`.
pub fn is_administrator() -> bool {
    // SAFETY: the call has no arguments.
    unsafe { IsUserAnAdmin() != 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_gets_its_access_list_and_is_made_once() {
        let scratch = tempfile::tempdir().expect("a directory");
        let path = scratch.path().join("own");
        let list = "D:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;FA;;;OW)";
        create_dir(&path, list).expect("writable");
        std::fs::write(path.join("file"), "").expect("its owner may");
        assert_eq!(create_dir(&path, list).expect_err("it is there").kind(), io::ErrorKind::AlreadyExists);
        assert!(create_dir(&scratch.path().join("other"), "nonsense").is_err());
        // Wine stores only part of an ACL.
        let descriptor = read_sddl(&path).expect("it can be read");
        assert!(descriptor.starts_with("O:") && descriptor.contains("D:"), "{descriptor}");
    }
}
