//! Machines that install what the seed assigns to them.

use updraft_engine::install::{Builds, SubscriptionSpec};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::Labels;

use super::stored::StoredState;
use super::{VirtualNetwork, address};
use crate::repository::TestRepository;

impl VirtualNetwork {
    /// Adds a node that names no product itself, and installs what is assigned to these labels.
    pub fn add_labelled(&mut self, repository: &TestRepository, labels: Labels) -> usize {
        let ticket = Some(repository.ticket(vec![address(0)]));
        self.add_node_as(repository, StoredState::default(), false, |config| {
            config.ticket = ticket;
            config.installs_assigned = true;
            config.settings.labels = labels;
        })
    }

    pub(super) fn subscribe(&mut self, index: usize, product: &Product, channel: Channel) {
        let directory = Some(format!("/virtual/{index}/{product}"));
        let spec = SubscriptionSpec { product: product.clone(), channel, directory, builds: Builds::Own };
        let stored = &mut self.nodes[index].stored;
        stored.installs.entry(spec.directory.clone().unwrap_or_default()).or_default().is_assigned = true;
        let recovered = stored.recover(&spec);
        let now = self.now();
        let effects = self.nodes[index].engine.on_subscribed(product, Ok((spec, recovered)), now);
        self.apply_effects(index, effects);
    }
}
