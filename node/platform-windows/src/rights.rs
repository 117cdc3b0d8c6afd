//! Who may change a directory, read from the text of its access list: `O:` and the owner, `D:` and entries of six fields. The
//! third field lists the rights, and the last one names the user or group that has them.
//!
//! The directories of Windows itself let all users add things, and what they add belongs to them.

use std::io;
use std::path::Path;

use crate::access::{current_user_sddl, read_sddl};

/// To remove or replace what is in a directory, the directory itself, or its access list.
const REPLACE: u32 = 0x000D_0040;
/// The same, and to add files and directories.
const WRITE: u32 = REPLACE | 0x6;
/// To remove or rename the directory itself.
const DELETE: u32 = 0x0001_0000;

/// The system, administrators, the installer of Windows, and owners: by their short names and by their numbers.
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

/// Who else may write in the directory at `path`.
pub fn untrusted_writer(path: &Path) -> io::Result<Option<String>> {
    find_untrusted(path, WRITE, |flags| !flags.contains("IO"))
}

/// Who else may put something in the place of the directory at `path`, or of what is in it.
pub fn untrusted_replacer(path: &Path) -> io::Result<Option<String>> {
    find_untrusted(path, replace_mask(path), |flags| !flags.contains("IO"))
}

/// On most drives but the system drive, all users have the right to delete the root. Windows never lets them use it.
fn replace_mask(path: &Path) -> u32 {
    if path.parent().is_some() { REPLACE } else { REPLACE & !DELETE }
}

/// Who else may write in directories that are made in the one at `path`, if they get no access list of their own.
pub fn inherited_writer(path: &Path) -> io::Result<Option<String>> {
    find_untrusted(path, WRITE, |flags| flags.contains("CI"))
}

fn find_untrusted(path: &Path, wanted: u32, applies: impl Fn(&str) -> bool) -> io::Result<Option<String>> {
    let own = current_user_sddl()?;
    let own = own.rsplit(';').next().unwrap_or_default().trim_end_matches(')');
    Ok(find(&read_sddl(path)?, own, wanted, applies))
}

/// `own`: the name of this process's user.
fn find(sddl: &str, own: &str, wanted: u32, applies: impl Fn(&str) -> bool) -> Option<String> {
    let is_untrusted = |sid: &str| sid != own && !TRUSTED_SIDS.contains(&sid);
    // An owner may change the list, whatever it says.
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

/// Rights are a number, or words of two letters. Those that change nothing count nothing.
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

    /// That of `C:\`.
    const ROOT: &str =
        "D:PAI(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;0x1200a9;;;BU)(A;;LC;;;AU)(A;OICIIO;SDGXGWGR;;;AU)";
    /// That of `C:\ProgramData`.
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
