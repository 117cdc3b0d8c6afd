//! A seed's register: its tickets and tokens, the machines that wait for admission, and an operator's changes to them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use updraft_protocol::members::{
    AdmissionPolicy, Credential, PrivateKeys, Refusal, TicketClaims, TicketRole, TicketSalt,
};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::{Label, Labels};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

/// A ticket or a token that a seed has issued, or with which a machine has enrolled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketRecord {
    /// The claims that apply now, whatever the ticket's text says.
    pub claims: TicketClaims,
    pub is_token: bool,
    /// `None` if the seed knows the ticket only from its machines, as after a restore.
    pub issued_at: Option<UtcTime>,
    pub issued_by: Option<String>,
    pub salt: Option<TicketSalt>,
    /// The number of rotations of the key `members` before the ticket. The next one voids it.
    pub key_generation: u32,
    /// Whether an alarm has announced the expiry.
    pub is_announced: bool,
}

impl TicketRecord {
    /// The record of a ticket whose origin is unknown.
    pub fn new(claims: TicketClaims) -> Self {
        let (issued_at, issued_by, salt) = Default::default();
        Self { claims, is_token: false, issued_at, issued_by, salt, key_generation: 0, is_announced: false }
    }

    /// The key in the register. A token and a ticket may have the same claims.
    pub fn key(&self) -> u64 {
        self.claims.id() ^ u64::from(self.is_token)
    }
}

/// The use that a ticket or a token still has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TicketState {
    Open,
    /// The ticket has all the machines that it is for.
    Full,
    /// An operator has closed the ticket. Its machines stay.
    Closed,
    /// The key that made it was replaced. The machines of a ticket stay.
    Void,
    Expired,
    Revoked,
}

updraft_protocol::display_as_in_json!(TicketState);

/// New terms for a ticket. `None` keeps a term, and `Some(None)` removes a limit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TicketChange {
    /// The products, each with its channels. No product means all, and so does no channel.
    pub products: Option<BTreeMap<Product, BTreeSet<Channel>>>,
    pub until: Option<Option<UtcTime>>,
    pub max_machines: Option<Option<u32>>,
    pub labels: Option<Labels>,
    pub role: Option<TicketRole>,
}

impl TicketChange {
    pub fn apply(&self, claims: &TicketClaims) -> TicketClaims {
        let mut next = claims.clone();
        if let Some(products) = &self.products {
            next.products = products.keys().cloned().collect();
            next.channels = products.clone().into_iter().filter(|(_, channels)| !channels.is_empty()).collect();
        }
        next.until = self.until.unwrap_or(claims.until);
        next.max_machines = self.max_machines.unwrap_or(claims.max_machines);
        next.labels = self.labels.clone().unwrap_or(next.labels);
        next.role = self.role.unwrap_or(claims.role);
        next
    }
}

/// An operator's command for one machine, given at the seed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MachineChange {
    Rename(Label),
    /// Sets these labels. `None` removes one that the seed has set.
    Label(BTreeMap<Label, Option<Label>>),
    /// Holds every update, for this reason.
    Hold(String),
    /// Lifts all holds, including those that were set on the machine.
    Release,
    /// Ends the backoff of failed installs.
    Retry,
}

/// A machine that the seed has refused, although it has proved a ticket or a grant of this repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitingMachine {
    pub claims: TicketClaims,
    /// The name that the machine claims.
    pub name: Option<Label>,
    pub address: Option<IpAddr>,
    pub refusal: Refusal,
}

impl WaitingMachine {
    /// The entry for a machine that `policy` has refused; `None` unless an operator may admit it.
    pub fn of(
        policy: &AdmissionPolicy,
        peer: &PeerId,
        shown: &Credential,
        address: Option<IpAddr>,
        refusal: Refusal,
        private_keys: PrivateKeys<'_>,
    ) -> Option<Self> {
        Some(Self { claims: policy.applicant(peer, shown, private_keys)?, name: shown.name.clone(), address, refusal })
    }
}
