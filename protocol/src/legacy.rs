//! The parts of the protocol that exist only for Updraft 0.2.0, and for the files that its fleets still hold from 0.1.0.

mod channel;

use serde::{Deserialize, Serialize};

pub(crate) use self::channel::{FileWithPointer, mark_without_pointer, merge_selectors};
pub use self::channel::{LabelStage, ReleasePointer, open_labels};

/// The nodes that apply patches of schema 2. All do, but a publisher with 0.2.0 makes such patches, and those for
/// rollbacks, only if the seed says so.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecompressionSupport {
    #[default]
    #[serde(other)]
    Fleet,
}
