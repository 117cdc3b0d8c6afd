//! Responses from a seed's register of tickets and machines.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
pub use updraft_engine::io::{MachineChange, TicketState};
use updraft_protocol::members::{Refusal, TicketRole};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::{Label, Labels};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use super::views::Schema;

/// Response to `updraft ticket --list`: one page of the tickets and tokens, without their secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TicketsView {
    pub schema: Schema,
    /// The number of entries on all pages.
    pub total: usize,
    pub tickets: Vec<TicketRow>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TicketRow {
    pub name: Label,
    pub is_token: bool,
    pub state: TicketState,
    /// All limits as one text.
    pub terms: String,
    pub role: TicketRole,
    /// The products that the ticket is for; empty for all.
    pub products: BTreeSet<Product>,
    /// The only channels of those products that are limited to some.
    pub channels: BTreeMap<Product, BTreeSet<Channel>>,
    pub labels: Labels,
    pub max_machines: Option<u32>,
    /// The expiry of the ticket, after which its machines get no updates.
    pub until: Option<UtcTime>,
    /// The number of machines that have enrolled with it.
    pub machines: u64,
    /// The number of its machines that wait for `updraft fleet admit`.
    pub waiting: u64,
    /// `None` if the seed knows the ticket only from its machines: 0.1.0 made it, or a restore lost its record.
    pub issued_at: Option<UtcTime>,
    pub issued_by: Option<String>,
}

/// Response to `updraft fleet admit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AdmitView {
    pub schema: Schema,
    pub admitted: Vec<PeerId>,
    /// The machines that still wait.
    pub waiting: Vec<WaitingRow>,
}

/// A machine that waits for admission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct WaitingRow {
    pub peer_id: PeerId,
    /// The name that the machine claims. A thief's machine can copy a true one.
    pub name: Option<Label>,
    pub address: Option<IpAddr>,
    pub ticket: Label,
    pub terms: String,
    pub refusal: Refusal,
}

/// Response to `updraft fleet rename`, `label`, `hold`, `release` and `retry`: the seed's settings for the machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MachineChangeView {
    pub schema: Schema,
    pub peer_id: PeerId,
    pub name: Option<Label>,
    pub labels: Labels,
    /// The reason of the seed's hold.
    pub hold: Option<String>,
    /// Whether the machine is connected, and so has the change now. Others get it when they next reach the seed.
    pub connected: bool,
}
