//! The parts that roles are made of: role names, key lists, hashes, descriptions of files.
//!
//! Parts may be read from JSON by themselves; a whole role may not (see [`super::Role`]).

use std::collections::BTreeMap;
use std::fmt;
use std::fmt::Write as _;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use serde_json::Value;
use sha2::{Digest as _, Sha512};

use super::custom::CustomJson;
use super::error::TufError;
use crate::canonical;
use crate::digest::Digest;
use crate::key::{KeyId, PublicKey};
use crate::limits::{MAX_KEYS, MAX_ROLE_NAME_BYTES};
use crate::names::Product;

/// Public keys by key id (TUF 4.3 and 4.5 `keys`).
pub type KeyTable = BTreeMap<KeyId, PublicKey>;

/// Error for a role name that is empty or too long.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a role name has {found} bytes; 1 to {MAX_ROLE_NAME_BYTES} are allowed")]
pub struct InvalidRoleName {
    pub found: usize,
}

/// The name of a role: one of the four top-level roles, or a delegated targets role.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(try_from = "String")]
pub struct RoleName(String);

impl RoleName {
    pub fn root() -> Self {
        Self("root".to_owned())
    }

    pub fn timestamp() -> Self {
        Self("timestamp".to_owned())
    }

    pub fn snapshot() -> Self {
        Self("snapshot".to_owned())
    }

    /// `targets`, the top-level targets role.
    pub fn targets() -> Self {
        Self("targets".to_owned())
    }

    /// `channels`, the online role that signs the policy of each channel.
    pub fn channels() -> Self {
        Self("channels".to_owned())
    }

    /// The role `members`: the online role whose keys sign the grants of the repository's members ([`crate::members`]).
    pub fn members() -> Self {
        Self("members".to_owned())
    }

    /// `releases-PRODUCT`, the role that the publisher of `product` signs releases with.
    pub fn releases(product: &Product) -> Self {
        Self(format!("releases-{product}"))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is one of the four top-level roles. A delegation to such a role is invalid.
    pub(crate) fn is_top_level(&self) -> bool {
        matches!(self.as_str(), "root" | "timestamp" | "snapshot" | "targets")
    }

    /// The name as the stem of a file name: every byte but `A-Z a-z 0-9 - . _ ~` percent-encoded.
    pub fn file_stem(&self) -> String {
        let mut stem = String::with_capacity(self.0.len());
        for byte in self.0.bytes() {
            if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~') {
                stem.push(char::from(byte));
            } else {
                write!(stem, "%{byte:02X}").expect("writing to a String cannot fail");
            }
        }
        stem
    }
}

impl FromStr for RoleName {
    type Err = InvalidRoleName;

    fn from_str(text: &str) -> Result<Self, InvalidRoleName> {
        Self::try_from(text.to_owned())
    }
}

impl TryFrom<String> for RoleName {
    type Error = InvalidRoleName;

    fn try_from(text: String) -> Result<Self, InvalidRoleName> {
        if text.is_empty() || text.len() > MAX_ROLE_NAME_BYTES {
            return Err(InvalidRoleName { found: text.len() });
        }
        Ok(Self(text))
    }
}

impl fmt::Display for RoleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A name comes from metadata: line breaks and escape sequences must not reach a terminal.
        write!(f, "{}", self.0.escape_debug())
    }
}

impl fmt::Debug for RoleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

/// The keys of one top-level role: which may sign, and how many of them must.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RoleKeys {
    /// Key ids in the root's key table.
    pub keyids: Vec<KeyId>,
    /// Number of distinct keys that must sign the role; at least 1.
    pub threshold: u64,
    /// Fields that this version does not know.
    #[serde(flatten)]
    pub other: BTreeMap<String, Value>,
}

impl RoleKeys {
    pub fn new(keyids: Vec<KeyId>, threshold: u64) -> Self {
        Self { keyids, threshold, other: BTreeMap::new() }
    }
}

pub(super) fn check_threshold(threshold: u64) -> Result<(), String> {
    if threshold == 0 { Err("a threshold of 0 would need no signature".to_owned()) } else { Ok(()) }
}

pub(super) fn check_keys(keys: &KeyTable) -> Result<(), String> {
    if keys.len() > MAX_KEYS {
        return Err(format!("{} keys; at most {MAX_KEYS} are read", keys.len()));
    }
    Ok(())
}

/// The hashes of one file, by algorithm. SHA-256 and SHA-512 hashes are checked; hashes of other algorithms are stored
/// but not checked.
#[derive(Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(from = "BTreeMap<String, String>", into = "BTreeMap<String, String>")]
pub struct Hashes(Box<[(Box<str>, Box<str>)]>);

impl Hashes {
    /// Hashes that consist of one SHA-256.
    pub(crate) fn of_sha256(digest: Digest) -> Self {
        Self(Box::new([("sha256".into(), digest.to_string().into())]))
    }

    /// Whether no hash is stated.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the hashes as pairs of algorithm and unvalidated hash text. Before using the text in a file name
    /// (consistent snapshots, TUF 6.2), the caller must check that it is hexadecimal.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(algorithm, hash)| (&**algorithm, &**hash))
    }

    /// The SHA-256, when one is stated.
    pub fn sha256(&self) -> Option<Digest> {
        self.iter().find(|(algorithm, _)| *algorithm == "sha256")?.1.parse().ok()
    }

    /// Checks `bytes` against every stated hash whose algorithm is known. At least one must be known.
    ///
    /// # Errors
    ///
    /// Returns the name of the algorithm whose hash differs, or `sha256` if no algorithm is known.
    pub fn check(&self, bytes: &[u8]) -> Result<(), String> {
        let mut is_any_known = false;
        for (algorithm, stated) in self.iter() {
            let found = match algorithm {
                "sha256" => Digest::of(bytes).to_string(),
                "sha512" => HEXLOWER.encode(&Sha512::digest(bytes)),
                _ => continue,
            };
            if found != stated {
                return Err(algorithm.to_owned());
            }
            is_any_known = true;
        }
        if is_any_known { Ok(()) } else { Err("sha256".to_owned()) }
    }
}

impl fmt::Debug for Hashes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl From<BTreeMap<String, String>> for Hashes {
    fn from(hashes: BTreeMap<String, String>) -> Self {
        Self(hashes.into_iter().map(|(algorithm, hash)| (algorithm.into(), hash.into())).collect())
    }
}

impl From<Hashes> for BTreeMap<String, String> {
    fn from(Hashes(hashes): Hashes) -> Self {
        hashes.into_iter().map(|(algorithm, hash)| (algorithm.into(), hash.into())).collect()
    }
}

/// The entry of a timestamp or snapshot for another metadata file (TUF 4.4 `METAFILES`).
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FileMeta {
    /// The version of the file; at least 1.
    pub version: u64,
    /// The length of the file in bytes, if stated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub length: Option<u64>,
    #[serde(default, skip_serializing_if = "Hashes::is_empty", deserialize_with = "stated_hashes")]
    pub hashes: Hashes,
    /// Fields that this version does not know.
    #[serde(flatten)]
    pub other: BTreeMap<String, Value>,
}

/// Deserialises the field `hashes`, and refuses an empty one (TUF 4.4: "a dictionary that specifies one or more
/// hashes"). An empty field would disable the hash check where a reader expects one. Metadata without hashes must omit
/// the field.
fn stated_hashes<'de, D: serde::Deserializer<'de>>(reader: D) -> Result<Hashes, D::Error> {
    let hashes = <Hashes as serde::Deserialize>::deserialize(reader)?;
    if hashes.is_empty() { Err(serde::de::Error::custom("the field 'hashes' states no hash")) } else { Ok(hashes) }
}

impl FileMeta {
    /// Creates the entry for a metadata file from its `version` and exact `bytes`, with its length and SHA-256.
    pub fn of(version: u64, bytes: &[u8]) -> Self {
        let hashes = Hashes::of_sha256(Digest::of(bytes));
        Self { version, length: u64::try_from(bytes.len()).ok(), hashes, other: BTreeMap::new() }
    }

    /// The SHA-256, when one is stated.
    pub fn sha256(&self) -> Option<Digest> {
        self.hashes.sha256()
    }

    /// Returns the maximum number of bytes to read of the file: its stated length, capped at `limit`, or `limit` if no
    /// length is stated.
    pub fn max_length(&self, limit: u64) -> u64 {
        self.length.map_or(limit, |length| length.min(limit))
    }

    /// Whether this entry pins `bytes` by hash: it states a hash, and `bytes` match that hash.
    pub fn pins(&self, bytes: &[u8]) -> bool {
        self.hashes.check(bytes).is_ok()
    }

    /// Whether two entries for the same file state the same version but different SHA-256 hashes.
    pub fn contradict(one: &Self, other: &Self) -> bool {
        one.version == other.version && one.sha256().zip(other.sha256()).is_some_and(|(one, other)| one != other)
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        if self.version == 0 { Err("version 0; versions start at 1".to_owned()) } else { Ok(()) }
    }

    /// Checks the length and the hashes, as far as they are stated (TUF 5.5.2, 5.6.2).
    pub(super) fn check(&self, role: &RoleName, bytes: &[u8]) -> Result<(), TufError> {
        let found = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        if let Some(expected) = self.length
            && expected != found
        {
            return Err(TufError::Length { role: role.clone(), expected, found });
        }
        if self.hashes.is_empty() {
            return Ok(());
        }
        self.hashes.check(bytes).map_err(|algorithm| TufError::Hash { role: role.clone(), algorithm })
    }
}

/// The entry of a targets role for one target (TUF 4.5 `TARGETS`).
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TargetInfo {
    pub length: u64,
    pub hashes: Hashes,
    /// Application data about the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub custom: Option<CustomJson>,
    /// Fields that this version does not know.
    #[serde(flatten)]
    pub other: BTreeMap<String, Value>,
}

impl TargetInfo {
    /// A target of this length and SHA-256.
    pub fn new(length: u64, sha256: Digest) -> Self {
        Self { length, hashes: Hashes::of_sha256(sha256), custom: None, other: BTreeMap::new() }
    }

    /// Creates the entry for a target with the content `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self::new(u64::try_from(bytes.len()).unwrap_or(u64::MAX), Digest::of(bytes))
    }

    /// The SHA-256, when one is stated.
    pub fn sha256(&self) -> Option<Digest> {
        self.hashes.sha256()
    }

    /// SHA-256 of the whole entry in canonical form: hashes, length, `custom` and unknown fields.
    pub fn entry_digest(&self) -> Digest {
        Digest::of(&canonical::encode(&canonical::value_of(self)))
    }

    /// Whether `bytes` match the length and every stated hash of a known algorithm, of which there must be at least one
    /// (TUF 5.7).
    pub fn matches(&self, bytes: &[u8]) -> bool {
        self.length == bytes.len() as u64 && self.hashes.check(bytes).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(text: &str) -> RoleName {
        text.parse().expect("a role name")
    }

    #[test]
    fn a_role_name_becomes_a_file_name_as_other_clients_quote_it() {
        assert_eq!(role("releases-editor").file_stem(), "releases-editor");
        assert_eq!(role("../a b/ü~?").file_stem(), "..%2Fa%20b%2F%C3%BC~%3F");
        assert_eq!(role("100%").file_stem(), "100%25");
    }

    #[test]
    fn role_names_are_bounded() {
        assert!("".parse::<RoleName>().is_err());
        assert!("r".repeat(MAX_ROLE_NAME_BYTES).parse::<RoleName>().is_ok());
        assert!("r".repeat(MAX_ROLE_NAME_BYTES + 1).parse::<RoleName>().is_err());
    }

    #[test]
    fn a_role_name_cannot_write_to_the_terminal() {
        assert_eq!(role("a\u{1b}[2J\n").to_string(), "a\\u{1b}[2J\\n");
    }

    #[test]
    fn every_known_hash_must_hold_and_one_must_be_known() {
        let hashes = |text: &str| serde_json::from_str::<Hashes>(text).expect("hashes");
        let sha256 = Digest::of(b"x");
        let sha512 = HEXLOWER.encode(&Sha512::digest(b"x"));
        assert_eq!(hashes(&format!(r#"{{"sha256":"{sha256}","sha512":"{sha512}","md5":"0"}}"#)).check(b"x"), Ok(()));
        assert_eq!(hashes(&format!(r#"{{"sha512":"{sha512}"}}"#)).check(b"x"), Ok(()));
        assert_eq!(hashes(&format!(r#"{{"sha256":"{sha256}","sha512":"00"}}"#)).check(b"x"), Err("sha512".to_owned()));
        assert!(hashes(r#"{"md5":"9dd4e461268c8034f5c8564e155c67a6"}"#).check(b"x").is_err());
    }

    #[test]
    fn hashes_of_a_metadata_file_may_be_left_out_but_not_be_empty() {
        let meta = |text: &str| serde_json::from_str::<FileMeta>(text);
        assert!(meta(r#"{"version":1}"#).is_ok_and(|meta| meta.hashes.is_empty()));
        assert!(meta(r#"{"version":1,"hashes":{"md5":"0"}}"#).is_ok());
        assert!(meta(r#"{"version":1,"hashes":{}}"#).is_err());
    }

    #[test]
    fn a_target_is_its_length_and_hashes() {
        let target = TargetInfo::of(b"artifact");
        assert!(target.matches(b"artifact"));
        assert!(!target.matches(b"artifacT"));
        assert!(!TargetInfo { length: 7, ..target }.matches(b"artifact"));
    }
}
