//! The encoding of a ceremony file: canonical JSON, which embeds signed metadata as strings, byte for byte.

use std::collections::BTreeMap;

use super::super::part::RoleName;
use super::{Ceremony, CeremonyError};
use crate::canonical;
use crate::limits::MAX_CEREMONY_BYTES;

/// The value of the file's `type` field.
const KIND: &str = "updraft-ceremony";
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct WireCeremony {
    #[serde(rename = "type")]
    kind: String,
    schema: u64,
    roots: Vec<String>,
    bases: BTreeMap<RoleName, String>,
    drafts: BTreeMap<RoleName, String>,
}

impl Ceremony {
    /// Reads a ceremony file and checks everything that can be checked without its repository.
    ///
    /// # Errors
    ///
    /// Fails if the file is too large, malformed or not canonical, or if a root, base, draft or signature in it is
    /// invalid.
    pub fn parse(bytes: &[u8]) -> Result<Self, CeremonyError> {
        if u64::try_from(bytes.len()).is_ok_and(|length| length > MAX_CEREMONY_BYTES) {
            return Err(CeremonyError::TooLarge { found: bytes.len() });
        }
        let malformed = |reason: String| CeremonyError::Malformed(reason);
        let value = canonical::parse(bytes).map_err(|error| malformed(error.to_string()))?;
        let wire: WireCeremony = serde_json::from_value(value).map_err(|error| malformed(error.to_string()))?;
        if wire.kind != KIND || wire.schema != 1 {
            return Err(malformed("it is of another kind, or of a newer version of updraft".to_owned()));
        }
        let bytes_of = |(role, text): (RoleName, String)| (role, text.into_bytes());
        let roots = wire.roots.into_iter().map(String::into_bytes).collect();
        let bases = wire.bases.into_iter().map(bytes_of).collect();
        let ceremony = Self::assemble(roots, bases, wire.drafts.into_iter().map(bytes_of).collect())?;
        if ceremony.encode() == bytes {
            Ok(ceremony)
        } else {
            Err(malformed("it is not in its canonical encoding".to_owned()))
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        // The conversion is lossless: all metadata was parsed as JSON, so it is UTF-8.
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let wire = WireCeremony {
            kind: KIND.to_owned(),
            schema: 1,
            roots: self.roots.iter().map(|root| text(root)).collect(),
            bases: self.bases.iter().map(|(role, base)| (role.clone(), text(base.bytes()))).collect(),
            drafts: self.drafts.iter().map(|draft| (draft.role.clone(), text(&draft.bytes()))).collect(),
        };
        let mut bytes = canonical::escape_controls(canonical::encode(&canonical::value_of(&wire)));
        bytes.push(b'\n');
        bytes
    }
}
