//! The parts of the protocol that exist only for nodes with Updraft 0.1.0.

mod channel;
mod members;

pub use self::channel::{LabelStage, ReleasePointer, open_labels, selects, stage_of};
pub(crate) use self::channel::{read_policy, write_policy};
pub(crate) use self::members::knows_all_limits;
pub use self::members::{is_legacy_machine, upgrade_claims};
