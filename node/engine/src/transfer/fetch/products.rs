//! Access to artifacts by product: the ticket of a machine may be for some products only.
//!
//! A neighbour without access to an artifact gets no announcement and no response about it.

use std::collections::BTreeSet;

use updraft_protocol::digest::Digest;
use updraft_protocol::names::Product;
use updraft_protocol::peer::PeerId;

use super::transfer::ArtifactTransfer;
use super::{PieceScheduler, TransferLink};

impl TransferLink {
    /// Whether this neighbour's ticket permits at least one product that the artifact belongs to. An artifact that no
    /// metadata lists could belong to any product, so it requires a ticket for all products.
    pub(super) fn has_access(&self, transfer: &ArtifactTransfer) -> bool {
        self.products.is_empty() || !self.products.is_disjoint(&transfer.products)
    }
}

impl PieceScheduler {
    /// Restricts a neighbour to artifacts of these products; empty means all. Call before
    /// [`PieceScheduler::connected`].
    pub fn set_products(&mut self, peer: &PeerId, products: &BTreeSet<Product>) {
        self.links.entry(peer.clone()).or_default().products.clone_from(products);
    }

    /// Records that an artifact belongs to `product`. Returns false if the artifact is unknown, or the product was
    /// already recorded.
    pub(crate) fn add_product(&mut self, artifact: &Digest, product: &Product) -> bool {
        self.transfers.get_mut(artifact).is_some_and(|transfer| transfer.products.insert(product.clone()))
    }
}
