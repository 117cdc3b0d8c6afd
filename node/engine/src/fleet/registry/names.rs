//! The names of machines, which belong to the seed.
//!
//! A machine keeps the first name that it proposes. If another machine has that, it gets its id appended: `till-7~4kXq9zAb`.
//! A re-imaged machine has a new key and its old name. So a newcomer takes the name of a machine of the same ticket that
//! has not been seen since, and gives it back if that one returns. Both stay listed, so that no decoy can hide a stolen
//! machine.

use updraft_protocol::limits::MAX_LABEL_BYTES;
use updraft_protocol::node_status::Label;
use updraft_protocol::peer::PeerId;
use updraft_protocol::text::truncate;

use super::NodeRegistry;
use crate::io::{CommandRefusal, NodeRecord};

/// A name's move from one machine to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NameTransfer {
    /// The machine has taken the place of this one.
    Replaces(PeerId),
    /// The machine was taken for replaced by this one, and has returned.
    Reclaims(PeerId),
}

fn with_id(name: &Label, peer: &PeerId) -> Option<Label> {
    let suffix = format!("~{}", peer.short());
    format!("{}{suffix}", truncate(name.as_str(), MAX_LABEL_BYTES - suffix.len())).parse().ok()
}

/// The name that a machine would have if no other one had it.
fn base_name(peer: &PeerId, node: &NodeRecord) -> Option<Label> {
    let name = node.status.name.as_ref()?;
    let base = name.as_str().strip_suffix(&format!("~{}", peer.short())).and_then(|base| base.parse().ok());
    base.or_else(|| Some(name.clone()))
}

/// Whether a machine has this name, has proposed it at first, or proposes it now.
pub fn has_claimed(peer: &PeerId, node: &NodeRecord, name: &str) -> bool {
    let base =
        || node.status.name.as_ref().filter(|own| own.as_str().contains('~')).and_then(|_| base_name(peer, node));
    node.status.name.iter().chain(&node.claimed_name).chain(&base()).any(|own| own.as_str() == name)
}

impl NodeRegistry {
    /// Gives a machine `name`, with its id if another machine has it.
    pub(super) fn set_name(&mut self, peer: &PeerId, name: &Label) {
        let is_taken = self.names.get(name).is_some_and(|holder| holder != peer);
        let name = if is_taken { with_id(name, peer) } else { Some(name.clone()) };
        let Some(node) = self.nodes.get_mut(peer) else { return };
        let old = std::mem::replace(&mut node.status.name, name.clone());
        if old != name {
            self.dirty.add(peer);
            self.free_name(peer, old.as_ref());
        }
        if let Some(name) = name {
            self.names.entry(name).or_insert_with(|| peer.clone());
        }
    }

    pub(super) fn free_name(&mut self, peer: &PeerId, name: Option<&Label>) {
        if let Some(name) = name.filter(|name| self.names.get(*name) == Some(peer)) {
            self.names.remove(name);
        }
    }

    /// Renames a machine on an operator's command.
    pub(crate) fn rename(&mut self, peer: &PeerId, name: &Label) -> Result<(), CommandRefusal> {
        match self.names.get(name) {
            Some(holder) if holder == peer => Err(CommandRefusal::NothingToDo(format!("it is called {name} already"))),
            Some(holder) => {
                Err(format!("{} is called {name}; rename or forget that machine first", holder.short()).into())
            }
            None => {
                self.set_name(peer, name);
                self.edit(peer, |node| drop(node.claimed_name.take_if(|claimed| claimed == name)));
                Ok(())
            }
        }
    }

    /// Settles the name of a machine that reports, and has `proposed` one.
    pub(crate) fn settle_name(
        &mut self,
        peer: &PeerId,
        proposed: Option<&Label>,
        is_connected: impl Fn(&PeerId) -> bool,
    ) -> Option<NameTransfer> {
        let node = self.nodes.get(peer)?;
        let wanted = base_name(peer, node).or(proposed.cloned())?;
        let ticket = |node: &NodeRecord| node.claims.as_ref().map(|claims| claims.ticket.clone());
        let holder = self.names.get(&wanted).filter(|holder| *holder != peer);
        let transfer = holder.and_then(|holder| {
            let other = self.nodes.get(holder)?;
            let is_successor =
                !is_connected(holder) && other.last_seen <= node.first_seen && ticket(other) == ticket(node);
            let transfer = if node.is_replaced { NameTransfer::Reclaims } else { NameTransfer::Replaces };
            (node.is_replaced || is_successor).then(|| transfer(holder.clone()))
        });
        let claimed = proposed.filter(|proposed| **proposed != wanted).cloned();
        if node.is_replaced || node.claimed_name != claimed {
            self.edit(peer, |node| (node.is_replaced, node.claimed_name) = (false, claimed));
        }
        if let Some(NameTransfer::Replaces(other) | NameTransfer::Reclaims(other)) = &transfer {
            self.names.insert(wanted.clone(), peer.clone());
            self.set_name(other, &wanted);
            self.edit(other, |node| node.is_replaced = matches!(transfer, Some(NameTransfer::Replaces(_))));
        }
        self.set_name(peer, &wanted);
        transfer
    }
}
