//! A seed's stored record of one node.

use serde::{Deserialize, Serialize};
use updraft_protocol::members::Terms;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::{ClosedGate, NodeStatus, ProductRecord};
use updraft_protocol::time::UtcTime;

/// A seed's record of one node of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    pub first_seen: UtcTime,
    pub last_seen: UtcTime,
    /// The terms of the ticket with which the node enrolled; `None` for a seed.
    pub terms: Option<Terms>,
    /// Whether the node's ticket `terms` were taken from its grant and not from the ticket itself. This happens when a
    /// node reconnects after an operator removed it from the fleet.
    pub is_known_by_grant: bool,
    /// Time since which the node's install results count towards automatic halts; `None` if they do not count yet.
    pub may_vote_since: Option<UtcTime>,
    /// Whether the seed has already reported the node as missing, with an alarm that it no longer connects.
    pub is_missed: bool,
    /// The status that the node reported last.
    pub status: NodeStatus,
    /// The products that the node installs, sorted by name. A slice, because a map would take ten times the memory: a
    /// seed may record a hundred thousand nodes, nearly all with one product.
    pub products: Box<[((Product, Channel), ProductRecord)]>,
}

impl NodeRecord {
    /// The record of a node that is seen for the first time.
    pub fn new(now: UtcTime) -> Self {
        Self {
            first_seen: now,
            last_seen: now,
            terms: None,
            is_known_by_grant: false,
            may_vote_since: None,
            is_missed: false,
            status: NodeStatus::default(),
            products: Box::default(),
        }
    }

    /// The gate that the node has reported as closed for a channel.
    pub fn closed_gate(&self, (product, channel): &(Product, Channel)) -> Option<&ClosedGate> {
        self.status.closed.iter().find(|closed| closed.product == *product && closed.channel == *channel)
    }

    /// The record of a product that the node installs from a channel.
    pub fn product(&self, followed: &(Product, Channel)) -> Option<&ProductRecord> {
        self.products.iter().find(|(other, _)| other == followed).map(|(_, record)| record)
    }
}
