//! A seed's stored record of one node.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use updraft_protocol::members::{TicketClaims, TicketRole};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::{ClosedGate, Label, NodeStatus, ProductRecord};
use updraft_protocol::time::UtcTime;

/// A seed's record of one node of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, in a stored format")]
pub struct NodeRecord {
    pub first_seen: UtcTime,
    pub last_seen: UtcTime,
    /// The claims of the ticket with which the node enrolled; `None` for a seed.
    #[serde(rename = "terms")]
    pub claims: Option<TicketClaims>,
    /// Whether the node's ticket `claims` were taken from its grant and not from the ticket itself. This happens when a
    /// node reconnects after an operator removed it from the fleet, or after a restore. A recovery sets it, too.
    pub is_known_by_grant: bool,
    /// Whether the seed has already reported the node as missing, with an alarm that it no longer connects.
    pub is_missed: bool,
    /// Whether the node's last session broke off, so that the machine may be down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lost: bool,
    /// Whether an operator has let rolling updates go on without this machine, until it reports good health again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_excused: bool,
    /// The name that the machine reports, if the seed has given it another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claimed_name: Option<Label>,
    /// Whether a new machine has taken this one's name, as after re-imaging. It counts as gone until it returns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replaced: bool,
    /// Whether the machine had 0.1.0 at a recovery, and gets only Updraft itself until it has a later version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_upgrade: bool,
    /// The IP address from which the node connected last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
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
            claims: None,
            is_known_by_grant: false,
            is_missed: false,
            is_lost: false,
            is_excused: false,
            claimed_name: None,
            is_replaced: false,
            needs_upgrade: false,
            address: None,
            status: NodeStatus::default(),
            products: Box::default(),
        }
    }

    /// The role of the node's ticket. A seed counts as a machine.
    pub fn role(&self) -> TicketRole {
        self.claims.as_ref().map(|claims| claims.role).unwrap_or_default()
    }

    /// The gate that the node has reported as closed for a channel.
    pub fn closed_gate(&self, (product, channel): &(Product, Channel)) -> Option<&ClosedGate> {
        self.status.closed.iter().find(|closed| closed.product == *product && closed.channel == *channel)
    }

    /// Whether any product of the node fails its health check.
    pub fn is_unhealthy(&self) -> bool {
        self.products.iter().any(|(_, record)| record.unhealthy.is_some())
    }

    /// The record of a product that the node installs from a channel.
    pub fn product(&self, followed: &(Product, Channel)) -> Option<&ProductRecord> {
        self.products.iter().find(|(other, _)| other == followed).map(|(_, record)| record)
    }
}
