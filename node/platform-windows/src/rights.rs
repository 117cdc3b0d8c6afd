//! Finds untrusted users who may change a directory, from its SDDL: `O:` and the owner, then `D:` and access control
//! entries of six fields. The third field lists the rights, and the last names the trustee (a user or group).
//!
//! Windows's system directories let every user create files and subdirectories, which that user then owns.

use std::io;
use std::path::Path;

use crate::access::{current_user_sddl, read_sddl};

/// Access mask to remove or replace a directory, its entries or its ACL.
const REPLACE: u32 = 0x000D_0040;
/// Access mask of `REPLACE`, plus adding files and subdirectories.
const WRITE: u32 = REPLACE | 0x6;
/// Access mask to remove or rename the directory itself.
const DELETE: u32 = 0x0001_0000;

/// Trusted SIDs and their SDDL aliases: `SYSTEM`, administrators, owners and `TrustedInstaller`.
const TRUSTED_SIDS: [&str; 9] = [
    "SY",
    "S-1-5-18",
    "BA",
    "S-1-5-32-544",
    "OW",
    "S-1-3-4",
    "CO",
    "S-1-3-0",
    "S-1-5-80-956008885-3418522649-1831038044-1853292631-2271478464",
];

/// An untrusted user or group that may write in the directory at `path`, if any.
///
/// # Errors
///
/// Fails if the directory's ACL or this process's user cannot be read.
pub fn untrusted_writer(path: &Path) -> io::Result<Option<String>> {
    find_untrusted(path, WRITE, |flags| !flags.contains("IO"))
}

/// An untrusted user or group that may replace the directory at `path` or its entries, if any.
///
/// # Errors
///
/// Fails if the directory's ACL or this process's user cannot be read.
pub fn untrusted_replacer(path: &Path) -> io::Result<Option<String>> {
    find_untrusted(path, replace_mask(path), |flags| !flags.contains("IO"))
}

/// Returns the access rights that allow replacing `path`. The right to delete a drive's root is ignored: on most drives
/// except the system drive all users have it, but Windows never lets them use it.
fn replace_mask(path: &Path) -> u32 {
    if path.parent().is_some() { REPLACE } else { REPLACE & !DELETE }
}

/// An untrusted user or group that would inherit write access to new subdirectories of `path`, if any.
///
/// # Errors
///
/// Fails if the directory's ACL or this process's user cannot be read.
pub fn inherited_writer(path: &Path) -> io::Result<Option<String>> {
    find_untrusted(path, WRITE, |flags| flags.contains("CI"))
}

fn find_untrusted(path: &Path, wanted: u32, applies: impl Fn(&str) -> bool) -> io::Result<Option<String>> {
    let own = current_user_sddl()?;
    let own = own.rsplit(';').next().unwrap_or_default().trim_end_matches(')');
    Ok(find(&read_sddl(path)?, own, wanted, applies))
}

/// Finds an untrusted owner, or an untrusted trustee with any of the `wanted` rights. `own` is the SID of this
/// process's user.
fn find(sddl: &str, own: &str, wanted: u32, applies: impl Fn(&str) -> bool) -> Option<String> {
    let is_untrusted = |sid: &str| sid != own && !TRUSTED_SIDS.contains(&sid);
    // An owner may always change the ACL.
    let owner = sddl.strip_prefix("O:").and_then(|sddl| sddl.split_once("D:"));
    if let Some((owner, _)) = owner.filter(|(owner, _)| is_untrusted(owner)) {
        return Some(owner.to_owned());
    }
    sddl.split('(').skip(1).find_map(|entry| {
        let mut fields = entry.trim_end_matches(')').split(';');
        let (kind, flags, rights) = (fields.next()?, fields.next()?, fields.next()?);
        let sid = fields.nth(2)?;
        let is_found = kind == "A" && applies(flags) && mask(rights) & wanted != 0 && is_untrusted(sid);
        is_found.then(|| sid.to_owned())
    })
}

/// Parses SDDL rights, a hexadecimal number or two-letter codes, into an access mask. Codes that permit no change are
/// ignored.
fn mask(rights: &str) -> u32 {
    let number = rights.strip_prefix("0x").and_then(|digits| u32::from_str_radix(digits, 16).ok());
    if let Some(number) = number {
        let generic = [(0x1000_0000, u32::MAX), (0x4000_0000, 0x6)];
        return generic.iter().filter(|(bit, _)| number & bit != 0).fold(number, |mask, (_, more)| mask | more);
    }
    let word = |word: &[u8]| match word {
        b"GA" | b"FA" => u32::MAX,
        b"GW" | b"FW" => 0x6,
        b"DC" => 0x2,
        b"LC" => 0x4,
        b"DT" => 0x40,
        b"SD" => 0x1_0000,
        b"WD" => 0x4_0000,
        b"WO" => 0x8_0000,
        _ => 0,
    };
    rights.as_bytes().chunks(2).map(word).fold(0, |mask, word| mask | word)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The SDDL of `C:\`.
    const ROOT: &str =
        "D:PAI(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;0x1200a9;;;BU)(A;;LC;;;AU)(A;OICIIO;SDGXGWGR;;;AU)";
    /// The SDDL of `C:\ProgramData`.
    const DATA: &str =
        "D:PAI(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICIIO;GA;;;CO)(A;OICI;0x1200a9;;;BU)(A;CI;DCLCRPCR;;;BU)";

    fn itself(sddl: &str, wanted: u32) -> Option<String> {
        find(sddl, "S-1-5-21-1-2-3-1000", wanted, |flags| !flags.contains("IO"))
    }

    #[test]
    fn users_add_to_the_directories_of_windows_and_replace_nothing() {
        for (sddl, sid) in [(ROOT, "AU"), (DATA, "BU")] {
            assert_eq!(itself(sddl, REPLACE), None);
            assert_eq!(itself(sddl, WRITE).as_deref(), Some(sid));
            assert_eq!(find(sddl, "", WRITE, |flags| flags.contains("CI")).as_deref(), Some(sid), "also in new ones");
        }
    }

    #[test]
    fn a_directory_on_a_second_drive_can_be_safe() {
        let drive = "D:(A;;FA;;;BA)(A;;FA;;;SY)(A;;0x1301bf;;;AU)(A;OICIIO;SDGXGWGR;;;AU)(A;;0x1200a9;;;BU)";
        assert_eq!(itself(drive, replace_mask(Path::new(r"\\?\D:\"))), None);
        assert_eq!(itself(drive, replace_mask(Path::new(r"\\?\D:\apps"))).as_deref(), Some("AU"));
    }

    #[test]
    fn the_owner_of_a_directory_can_regain_every_right() {
        let sddl = |owner: &str| format!("O:{owner}D:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)");
        for owner in ["SY", "BA", "S-1-5-21-1-2-3-1000"] {
            assert_eq!(itself(&sddl(owner), REPLACE), None);
        }
        assert_eq!(itself(&sddl("S-1-5-21-1-2-3-1001"), REPLACE).as_deref(), Some("S-1-5-21-1-2-3-1001"));
    }

    #[test]
    fn a_directory_that_users_only_read_is_safe() {
        let sddl = "D:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;FA;;;OW)(A;OICI;0x1200a9;;;BU)(D;;FA;;;WD)(A;;FA;;;S-1-5-21-1-2-3-1000)";
        assert_eq!(itself(sddl, WRITE), None);
        assert_eq!(itself("D:(A;;0x1301bf;;;S-1-5-21-1-2-3-1001)", REPLACE).as_deref(), Some("S-1-5-21-1-2-3-1001"));
        assert_eq!(itself("D:(A;;0x10000000;;;WD)", REPLACE).as_deref(), Some("WD"));
    }
}
