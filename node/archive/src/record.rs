//! The list of an artifact's entries, in the form that patches use. It is saved when the artifact is unpacked, because
//! an installed tree lacks some details, such as permissions that were dropped.

use serde::{Deserialize, Serialize};
use updraft_delta::tree::{EntryKind, TreeEntry};

use super::attributes::EntryAttributes;
use super::entry::{EntryObject, ValidEntry};

/// The entries of an artifact, in their order.
#[derive(Debug, Serialize, Deserialize)]
pub struct EntryList(pub(super) Vec<TreeEntry>);

impl EntryList {
    pub(super) fn of(entries: &[(ValidEntry, EntryAttributes)]) -> Self {
        Self(entries.iter().map(|(entry, attributes)| to_tree_entry(entry, attributes)).collect())
    }
}

/// Converts an entry to the form that patches use. Lossy for names that are not UTF-8.
pub(super) fn to_tree_entry(entry: &ValidEntry, attributes: &EntryAttributes) -> TreeEntry {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let path = if entry.path.is_root() { ".".to_owned() } else { text(entry.path.as_bytes()) };
    let kind = match &entry.object {
        EntryObject::Directory => EntryKind::Directory,
        EntryObject::File { size } => EntryKind::File { length: *size },
        EntryObject::Symlink { target } => EntryKind::Symlink { target: text(target) },
        EntryObject::HardLink { target } => EntryKind::HardLink { target: text(target.as_bytes()) },
    };
    TreeEntry { path, mode: attributes.mode, modified: attributes.modified, kind }
}
