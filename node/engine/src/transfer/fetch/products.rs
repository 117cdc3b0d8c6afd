//! Which neighbours get an artifact: the ticket of a machine may be for some products only.
//!
//! A neighbour that does not get an artifact hears nothing of it here, and gets no answer about it.

use std::collections::BTreeSet;

use updraft_protocol::digest::Digest;
use updraft_protocol::names::Product;
use updraft_protocol::peer::PeerId;

use super::transfer::ArtifactTransfer;
use super::{PieceScheduler, TransferLink};

impl TransferLink {
    /// Whether this neighbour gets an artifact. One that no metadata names may be of any product.
    pub(super) fn has_access(&self, transfer: &ArtifactTransfer) -> bool {
        self.products.is_empty() || !self.products.is_disjoint(&transfer.products)
    }
}

impl PieceScheduler {
    /// A neighbour gets artifacts of these products only; none means all. Called before [`PieceScheduler::connected`].
    pub fn set_products(&mut self, peer: &PeerId, products: &BTreeSet<Product>) {
        self.links.entry(peer.clone()).or_default().products.clone_from(products);
    }

    /// An artifact is of this product, and maybe of others. False if it is not here, or if that was known.
    pub(crate) fn add_product(&mut self, artifact: &Digest, product: &Product) -> bool {
        self.transfers.get_mut(artifact).is_some_and(|transfer| transfer.products.insert(product.clone()))
    }
}
