//! A patch between two releases.

use std::fmt;
use std::iter::successors;
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::patch::Patch;
use updraft_protocol::release::Release;
use updraft_protocol::units::bytes;

/// A patch, with its base release and the release that it produces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PatchStep {
    pub patch: Arc<Patch>,
    /// The base release, to which the patch is applied.
    pub from: Arc<Release>,
    /// The release that the patch produces.
    pub to: Arc<Release>,
    /// The earlier patch that must first make the files of `from`; `None` if they are available.
    pub before: Option<Arc<PatchStep>>,
}

impl PatchStep {
    /// Iterates over this patch and the patches that must be applied before it, from the last to the first.
    pub fn chain(&self) -> impl Iterator<Item = &Self> {
        successors(Some(self), |step| step.before.as_deref())
    }

    /// The release from which the chain starts.
    pub fn base(&self) -> &Arc<Release> {
        &self.chain().last().unwrap_or(self).from
    }

    /// Whether the chain makes the tree of its release from the installed tree of the artifact `installed`.
    pub(crate) fn applies_to_tree(&self, installed: &Digest) -> bool {
        self.base().artifact == *installed && self.patch.applies_to_tree_of(self.base())
    }

    /// Total size in bytes of this patch and of all patches that must be applied before it.
    pub fn length(&self) -> u64 {
        self.chain().map(|step| step.patch.length).sum()
    }
}

/// Formats the patch as `patch from 1.2.0: 117 KiB instead of 3.9 MiB`, or as `chain of 2 patches from ...`.
impl fmt::Display for PatchStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.chain().count() {
            1 => f.write_str("patch")?,
            count => write!(f, "chain of {count} patches")?,
        }
        write!(f, " from {}: {} instead of {}", self.base().id.version, bytes(self.length()), bytes(self.to.length))
    }
}
