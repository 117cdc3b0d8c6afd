//! Access to artifacts by product: the ticket of a machine may be for some products only.
//!
//! A neighbour without access to an artifact gets no announcement and no response about it.

use updraft_protocol::digest::Digest;
use updraft_protocol::members::Entitlement;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::peer::PeerId;

use super::transfer::ArtifactTransfer;
use super::{PieceScheduler, TransferLink};

impl TransferLink {
    /// Whether this neighbour's ticket permits at least one release that the artifact belongs to.
    pub(super) fn has_access(&self, transfer: &ArtifactTransfer) -> bool {
        self.entitlement.permits_file(transfer.owners.iter().map(|(product, channel)| (product, channel.as_ref())))
    }
}

impl PieceScheduler {
    /// Restricts the artifacts that a neighbour gets. Call before [`PieceScheduler::connected`].
    pub fn set_entitlement(&mut self, peer: &PeerId, entitlement: Entitlement) {
        self.links.entry(peer.clone()).or_default().entitlement = entitlement;
    }

    /// Records that an artifact belongs to a release of `product` for `channel`. Returns false if the artifact is
    /// unknown, or this was already recorded.
    pub(crate) fn add_owner(&mut self, artifact: &Digest, product: &Product, channel: Option<&Channel>) -> bool {
        self.transfers
            .get_mut(artifact)
            .is_some_and(|transfer| transfer.owners.insert((product.clone(), channel.cloned())))
    }
}
