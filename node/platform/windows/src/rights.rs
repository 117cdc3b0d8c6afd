//! Finds untrusted users in a security descriptor, from its SDDL: `O:` and the owner, then `D:` and access control
//! entries (ACEs) of six fields. The first field is the type, the third lists the rights, and the last names the
//! trustee (a user or group). Anything that is not understood counts as a right.
//!
//! Windows's system directories let every user create files and subdirectories, which that user then owns.

/// Access mask to remove or replace a directory, its entries or its ACL.
pub(crate) const REPLACE: u32 = 0x000D_0040;
/// Access mask of `REPLACE`, plus writing data, adding entries and writing attributes. The last is enough to turn an
/// empty directory into a junction.
pub(crate) const WRITE: u32 = REPLACE | 0x106;
/// Access mask of `WRITE`, plus reading data and listing entries.
pub(crate) const READ_OR_WRITE: u32 = WRITE | 0x1;
/// Access mask to remove or rename the entry itself.
pub(crate) const DELETE: u32 = 0x0001_0000;

/// The SDDL alias of the group of all users.
const EVERYONE: &str = "WD";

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

/// Whether an access check includes the rights that only the entries of a directory inherit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AceScope {
    Object,
    WithChildren,
}

/// The users who are trusted besides those in `TRUSTED_SIDS`, as SDDL writes them.
#[derive(Debug)]
pub(crate) struct TrustedUsers(pub(crate) Vec<String>);

impl TrustedUsers {
    fn contains(&self, sid: &str) -> bool {
        TRUSTED_SIDS.contains(&sid) || self.0.iter().any(|user| user == sid)
    }

    /// Returns the owner in `sddl` if that user is not trusted. An owner may always change the ACL.
    pub(crate) fn foreign_owner(&self, sddl: &str) -> Option<String> {
        let owner = sddl.strip_prefix("O:").and_then(|rest| rest.split("D:").next());
        Some(owner.unwrap_or(EVERYONE)).filter(|owner| !self.contains(owner)).map(str::to_owned)
    }

    /// Finds an untrusted trustee with any of the `wanted` rights.
    pub(crate) fn foreign_trustee(&self, sddl: &str, wanted: u32, scope: AceScope) -> Option<String> {
        // A missing or null DACL grants everything to everyone.
        let dacl = sddl.split_once("D:").map(|(_, dacl)| dacl).filter(|dacl| !dacl.contains("NO_ACCESS_CONTROL"));
        let Some(dacl) = dacl else { return Some(EVERYONE.to_owned()) };
        dacl.split('(').skip(1).find_map(|entry| {
            let mut fields = entry.trim_end_matches(')').split(';');
            let kind = fields.next()?;
            let flags = fields.next()?;
            let rights = fields.next()?;
            let sid = fields.nth(2)?;
            let grants = !["D", "XD", "OD"].contains(&kind) && mask(rights) & wanted != 0;
            let is_inherit_only = flags.as_bytes().chunks(2).any(|flag| flag == b"IO");
            let applies = scope == AceScope::WithChildren || !is_inherit_only;
            (grants && applies && !self.contains(sid)).then(|| sid.to_owned())
        })
    }
}

/// Parses SDDL rights, a hexadecimal number or two-letter codes, into an access mask. Leaves out rights that neither
/// change nor reveal anything.
fn mask(rights: &str) -> u32 {
    let number = rights.strip_prefix("0x").and_then(|digits| u32::from_str_radix(digits, 16).ok());
    if let Some(number) = number {
        let generic = [(0x1000_0000, u32::MAX), (0x4000_0000, 0x106), (0x8000_0000, 0x1)];
        return generic.iter().filter(|(bit, _)| number & bit != 0).fold(number, |mask, (_, more)| mask | more);
    }
    let word = |word: &[u8]| match word {
        b"GX" | b"FX" | b"RC" | b"SW" | b"RP" | b"WP" | b"LO" => 0,
        b"GR" | b"FR" | b"CC" => 0x1,
        b"GW" | b"FW" => 0x106,
        b"DC" => 0x2,
        b"LC" => 0x4,
        b"CR" => 0x100,
        b"SD" => DELETE,
        _ => u32::MAX,
    };
    rights.as_bytes().chunks(2).map(word).fold(0, |mask, word| mask | word)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADMINISTRATOR: &str = "S-1-5-21-1-2-3-1000";

    fn users() -> TrustedUsers {
        TrustedUsers(vec![ADMINISTRATOR.to_owned()])
    }

    fn writer(sddl: &str) -> Option<String> {
        users().foreign_trustee(sddl, WRITE, AceScope::Object)
    }

    #[test]
    fn only_the_system_and_administrators_are_trusted_owners() {
        let owner = |owner: &str| users().foreign_owner(&format!("O:{owner}D:P(A;OICI;FA;;;SY)"));
        for trusted in ["SY", "BA", ADMINISTRATOR] {
            assert_eq!(owner(trusted), None);
        }
        for other in ["S-1-5-21-1-2-3-1001", "WD"] {
            assert_eq!(owner(other).as_deref(), Some(other));
        }
        assert!(users().foreign_owner("D:P(A;;FA;;;SY)").is_some());
    }

    #[test]
    fn a_directory_that_users_only_read_has_readers_and_no_writers() {
        let sddl = format!("O:BAD:P(A;OICI;FA;;;SY)(A;OICI;0x1200a9;;;BU)(D;;FA;;;WD)(A;;FA;;;{ADMINISTRATOR})");
        assert_eq!(writer(&sddl), None);
        assert_eq!(users().foreign_trustee(&sddl, READ_OR_WRITE, AceScope::Object).as_deref(), Some("BU"));
    }

    #[test]
    fn every_notation_of_a_right_to_write_is_found() {
        for rights in ["0x1301bf", "0x10000000", "0x40000000", "0x100", "FA", "GW", "CR", "WD", "WO", "DT", "KA"] {
            assert_eq!(writer(&format!("O:BAD:(A;;{rights};;;BU)")).as_deref(), Some("BU"), "{rights}");
        }
    }

    #[test]
    fn a_null_list_and_a_conditional_entry_grant_access() {
        for sddl in ["O:BA", "O:BAD:NO_ACCESS_CONTROL", "O:BAD:P(A;;FA;;;SY)(XA;;FA;;;WD;(Member_of {SID(BU)}))"] {
            assert_eq!(writer(sddl).as_deref(), Some("WD"), "{sddl}");
        }
        assert_eq!(writer("O:BAD:P"), None, "an empty list grants nothing");
    }

    #[test]
    fn a_right_that_only_children_inherit_counts_only_for_them() {
        let sddl = "O:BAD:(A;OIIO;FA;;;BU)";
        assert_eq!(writer(sddl), None);
        assert_eq!(users().foreign_trustee(sddl, WRITE, AceScope::WithChildren).as_deref(), Some("BU"));
    }
}
