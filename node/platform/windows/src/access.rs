//! Security descriptors and access control lists (ACLs), written in SDDL.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::windows::io::AsRawHandle as _;
use std::path::Path;
use std::ptr::{null, null_mut};

use tokio::net::windows::named_pipe::{NamedPipeServer, ServerOptions};
use windows_sys::Win32::Foundation::LocalFree;
use windows_sys::Win32::NetworkManagement::NetManagement::{
    LOCALGROUP_MEMBERS_INFO_0, NetApiBufferFree, NetLocalGroupGetMembers,
};
use windows_sys::Win32::Security::Authorization::{
    ConvertSecurityDescriptorToStringSecurityDescriptorW, ConvertSidToStringSidW,
    ConvertStringSecurityDescriptorToSecurityDescriptorW, GetSecurityInfo, SDDL_REVISION_1, SE_FILE_OBJECT,
    SetSecurityInfo,
};
use windows_sys::Win32::Security::{
    DACL_SECURITY_INFORMATION, GetSecurityDescriptorDacl, GetTokenInformation, LookupAccountSidW,
    OBJECT_SECURITY_INFORMATION, OWNER_SECURITY_INFORMATION, PROTECTED_DACL_SECURITY_INFORMATION, PSECURITY_DESCRIPTOR,
    PSID, SECURITY_ATTRIBUTES, TOKEN_QUERY, TOKEN_USER, TokenUser,
};
use windows_sys::Win32::Storage::FileSystem::CreateDirectoryW;
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};
use windows_sys::Win32::UI::Shell::IsUserAnAdmin;

use crate::rights::TrustedUsers;
use crate::{check, check_code, wide};

/// An owned security descriptor, in the binary form that Win32 calls take.
struct SecurityDescriptor(PSECURITY_DESCRIPTOR);

impl SecurityDescriptor {
    fn parse(sddl: &str) -> io::Result<Self> {
        let sddl = wide(sddl);
        let mut descriptor = null_mut();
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
        let mut text = null_mut();
        // SAFETY: the descriptor is valid. `text` is a valid out-pointer, and then a string from a conversion.
        unsafe {
            let output = &raw mut text;
            let length = null_mut();
            check(ConvertSecurityDescriptorToStringSecurityDescriptorW(
                self.0,
                SDDL_REVISION_1,
                parts,
                output,
                length,
            ))?;
            Ok(take_string(text))
        }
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
    let path = wide(path);
    let descriptor = SecurityDescriptor::parse(sddl)?;
    let attributes = descriptor.attributes();
    // SAFETY: the path is NUL-terminated, and `descriptor` outlives the call.
    check(unsafe { CreateDirectoryW(path.as_ptr(), &raw const attributes) })
}

/// The owner and the DACL of an open file or directory, as SDDL.
pub(crate) fn read_sddl(file: &File) -> io::Result<String> {
    let parts = OWNER_SECURITY_INFORMATION | DACL_SECURITY_INFORMATION;
    let mut descriptor = null_mut();
    // SAFETY: the handle is open, and `descriptor` is a valid out-pointer. The null outputs are optional.
    check_code(unsafe {
        let owner = null_mut();
        let group = null_mut();
        let dacl = null_mut();
        let sacl = null_mut();
        GetSecurityInfo(file.as_raw_handle(), SE_FILE_OBJECT, parts, owner, group, dacl, sacl, &raw mut descriptor)
    })?;
    SecurityDescriptor(descriptor).to_sddl(parts)
}

/// Replaces the DACL of an open file or directory, which then inherits nothing. Its entries inherit the new DACL.
pub(crate) fn set_dacl(file: &File, sddl: &str) -> io::Result<()> {
    let descriptor = SecurityDescriptor::parse(sddl)?;
    let mut dacl = null_mut();
    let mut present = 0;
    let mut defaulted = 0;
    // SAFETY: the descriptor is valid, and the other pointers are valid out-pointers.
    check(unsafe { GetSecurityDescriptorDacl(descriptor.0, &raw mut present, &raw mut dacl, &raw mut defaulted) })?;
    let parts = DACL_SECURITY_INFORMATION | PROTECTED_DACL_SECURITY_INFORMATION;
    // SAFETY: the handle is open, and `dacl` points into `descriptor`, which outlives the call.
    check_code(unsafe {
        SetSecurityInfo(file.as_raw_handle(), SE_FILE_OBJECT, parts, null_mut(), null_mut(), dacl, null_mut())
    })
}

/// This process's user, and the direct members of the local group of administrators. Explorer adds such a member to an
/// ACL when it opens a private directory, and an editor makes that member the owner of a file.
pub(crate) fn trusted_users() -> io::Result<TrustedUsers> {
    // If the members cannot be listed, fewer users are trusted.
    let mut users = administrators().unwrap_or_default();
    users.push(current_user()?);
    Ok(TrustedUsers(users))
}

fn administrators() -> io::Result<Vec<String>> {
    // The name of the group depends on the language of Windows. This is its SID, S-1-5-32-544.
    let mut group = [0x0000_0201_u32, 0x0500_0000, 32, 544];
    let mut name = [0; 257];
    let mut domain = [0; 257];
    let mut lengths = [257; 2];
    let mut kind = 0;
    let mut members = null_mut();
    let mut count = 0;
    let mut total = 0;
    // SAFETY: `group` is a valid SID, and both buffers have the stated length. Windows allocates `members` with `count`
    // entries, which are read before they are freed.
    unsafe {
        let sid = group.as_mut_ptr().cast();
        let [name_length, domain_length] = &mut lengths;
        let name = name.as_mut_ptr();
        let domain = domain.as_mut_ptr();
        check(LookupAccountSidW(null(), sid, name, name_length, domain, domain_length, &raw mut kind))?;
        let buffer = &raw mut members;
        let read = &raw mut count;
        check_code(NetLocalGroupGetMembers(null(), name, 0, buffer, u32::MAX, read, &raw mut total, null_mut()))?;
        #[expect(clippy::cast_ptr_alignment, reason = "Windows allocates the buffer for this type")]
        let entries = members.cast::<LOCALGROUP_MEMBERS_INFO_0>();
        let sids = (0..count as usize).map(|at| sid_text((*entries.add(at)).lgrmi0_sid)).collect();
        NetApiBufferFree(members.cast());
        sids
    }
}

fn current_user() -> io::Result<String> {
    let mut token = null_mut();
    // SAFETY: `token` is a valid out-pointer.
    check(unsafe { OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &raw mut token) })?;
    let token = crate::owned(token)?;
    // Large enough for the longest SID, and aligned for `TOKEN_USER`.
    let mut user = [0_usize; 32];
    let mut used = 0;
    let capacity = u32::try_from(size_of_val(&user)).unwrap_or_default();
    let handle = token.as_raw_handle();
    let buffer = user.as_mut_ptr().cast();
    // SAFETY: the token is open, and `user` holds `capacity` bytes.
    check(unsafe { GetTokenInformation(handle, TokenUser, buffer, capacity, &raw mut used) })?;
    // SAFETY: `user` now begins with a `TOKEN_USER`, whose SID lies in `user`.
    unsafe { sid_text((*user.as_ptr().cast::<TOKEN_USER>()).User.Sid) }
}

/// Formats a SID as SDDL does, with an alias if it has one.
///
/// # Safety
///
/// `sid` must point to a valid SID.
unsafe fn sid_text(sid: PSID) -> io::Result<String> {
    let mut text = null_mut();
    // SAFETY: `text` is a valid out-pointer, and then a NUL-terminated string from a conversion.
    let number = unsafe {
        check(ConvertSidToStringSidW(sid, &raw mut text))?;
        take_string(text)
    };
    let owner = SecurityDescriptor::parse(&format!("O:{number}"))?.to_sddl(OWNER_SECURITY_INFORMATION)?;
    Ok(owner.trim_start_matches("O:").to_owned())
}

/// Copies and frees a wide string.
///
/// # Safety
///
/// `text` must be NUL-terminated and allocated for `LocalFree`, and no other code may free it.
unsafe fn take_string(text: *mut u16) -> String {
    // SAFETY: the caller guarantees it.
    unsafe {
        let length = (0..usize::MAX).take_while(|at| *text.add(*at) != 0).count();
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
        let descriptor = read_sddl(&File::open(path.join("file")).expect("there")).expect("it can be read");
        assert!(descriptor.starts_with("O:") && descriptor.contains("D:"), "{descriptor}");
    }

    #[test]
    fn the_group_of_administrators_is_found_and_a_sid_has_its_alias() {
        administrators().expect("every Windows has the group");
        let mut system = [0x0000_0101_u32, 0x0500_0000, 18];
        // SAFETY: this is the SID S-1-5-18.
        assert_eq!(unsafe { sid_text(system.as_mut_ptr().cast()) }.expect("valid"), "SY");
    }
}
