//! How other peers can reach this node, from what it sees anyway.
//!
//! This node does not ask peers to dial it as a test. It learns its outer address from the peers that its ticket names, and
//! ignores what others say about it, unless its router says the same.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use updraft_protocol::peer::PeerId;

use super::{PeerManager, PeerSession};
use crate::io::addresses::{identifies_network, ip_of, is_near};
use crate::io::scope::{AddressScope, scope_of, scope_of_ip};
use crate::io::{Effect, SwarmEffect};

/// The router of this node is blamed if introductions to so many places failed, and none succeeded. Those to one place
/// may all have failed because of the router there.
const MAX_FAILED_IPS: usize = 3;

/// How other peers can reach a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reachability {
    /// It has not met peers of other networks.
    #[default]
    Unknown,
    /// Peers of other networks dial it.
    Open,
    /// It is behind a router or firewall. Neighbours introduce it to others.
    Introduced,
    /// The router uses another port for each destination, or introductions fail. Peers behind other routers cannot reach
    /// this node.
    Closed,
}

/// What others show of this node.
#[derive(Debug, Default)]
pub(super) struct NatState {
    was_dialled: bool,
    was_punched: bool,
    /// Where peers are to which introductions failed: [`MAX_FAILED_IPS`] at most.
    failed_ips: BTreeSet<IpAddr>,
    /// At which address each peer of the ticket sees this node.
    observed: BTreeMap<PeerId, String>,
    /// Where a router forwards a port to this node, or why none does. `None` if the node did not ask.
    forwarded: Option<Result<String, String>>,
    /// Peers were told that address.
    is_announced: bool,
}

impl PeerManager {
    /// This node listens at these IP addresses.
    pub(crate) fn set_own_ips(&mut self, own: &BTreeSet<IpAddr>) {
        // In another network nothing of it holds any more.
        if self.own_ips != *own {
            self.own_ips.clone_from(own);
            let is_announced = self.nat.is_announced;
            self.nat = NatState { forwarded: self.nat.forwarded.take(), is_announced, ..NatState::default() };
            self.punches.forget_remote_ips();
        }
    }

    /// The router answered the request to forward a port.
    pub(crate) fn set_forwarded(&mut self, mapping: Result<String, String>, effects: &mut Vec<Effect>) {
        let mapping = mapping.and_then(|address| match scope_of(&address) {
            AddressScope::Global => Ok(address),
            _ => Err(format!(
                "the router forwards a port, but that does not help: its own address {} is private, so another router is in \
                 front of it, probably the provider's",
                ip_of(&address).map_or_else(String::new, |ip| ip.to_string())
            )),
        });
        let before = self.nat.forwarded.replace(mapping.clone());
        if let Some(Ok(address)) = before.filter(|before| *before != mapping)
            && std::mem::take(&mut self.nat.is_announced)
        {
            effects.push(SwarmEffect::Announce { address, is_valid: false }.into());
        }
        self.announce_forwarded(effects);
    }

    /// Tells peers where the router forwards a port, once one of them sees this node at that IP address. They believe what a
    /// seed says of itself, so a router that lies could make the whole fleet dial a victim.
    fn announce_forwarded(&mut self, effects: &mut Vec<Effect>) {
        let Some(Ok(address)) = &self.nat.forwarded else { return };
        let is_seen = |ip| self.sessions.values().any(|session| session.observed_ip == Some(ip));
        if self.nat.is_announced || !ip_of(address).is_some_and(is_seen) {
            return;
        }
        effects.push(SwarmEffect::Announce { address: address.clone(), is_valid: true }.into());
        self.nat.is_announced = true;
        // Peers that this node dialled in vain can reach it now. A new introduction tells them where.
        self.known.values_mut().filter(|known| known.failures > 0).for_each(|known| known.next_dial_ms = 0);
        self.degree.rescan();
    }

    /// Where a router forwards a port to this node, or why none does. `None` if it was not asked. The router is believed
    /// until a peer of another network is here: the first ticket of a seed needs the address.
    pub(crate) fn forwarded(&self) -> Option<Result<&str, &str>> {
        let sees_public = |session: &PeerSession| {
            session.observed_ip.is_some_and(|ip| ip.is_ipv4() && scope_of_ip(ip) == AddressScope::Global)
        };
        let mapping = self.nat.forwarded.as_ref()?.as_deref().map_err(String::as_str);
        if mapping.is_ok() && !self.nat.is_announced && self.sessions.values().any(sees_public) {
            return Some(Err("peers see this node at another address than the router says"));
        }
        Some(mapping)
    }

    /// A session with a peer at `address` is up.
    pub(super) fn record_session(&mut self, address: &str, outbound: bool, is_punched: bool) {
        self.nat.was_punched |= is_punched;
        self.nat.was_dialled |= !outbound && !is_punched && !is_near(address, &self.own_ips);
    }

    /// An introduction to a peer in another network failed.
    pub(super) fn record_failed_punch(&mut self, remote_ip: Option<IpAddr>) {
        if self.nat.failed_ips.len() < MAX_FAILED_IPS {
            self.nat.failed_ips.extend(remote_ip);
        }
    }

    /// A peer sees the listening port of this node at `address`.
    pub(crate) fn on_observed_address(&mut self, peer: &PeerId, address: &str, effects: &mut Vec<Effect>) {
        if self.is_bootstrap(peer) {
            self.nat.observed.insert(peer.clone(), address.to_owned());
        }
        if let Some(session) = self.sessions.get_mut(peer) {
            session.observed_ip = ip_of(address);
            self.announce_forwarded(effects);
        }
    }

    /// How others reach this node, and at which address a router shows it.
    pub(crate) fn reachability(&self) -> (Reachability, Option<&str>) {
        let is_external =
            |address: &&String| ip_of(address).is_some_and(|ip| identifies_network(ip) && !self.own_ips.contains(&ip));
        let external: Vec<&String> = self.nat.observed.values().filter(is_external).collect();
        let changes_port =
            external.iter().any(|one| external.iter().any(|other| ip_of(one) == ip_of(other) && one != other));
        let NatState { was_dialled, was_punched, failed_ips, is_announced, .. } = &self.nat;
        let state = if *was_dialled || *is_announced {
            Reachability::Open
        } else if changes_port || (!was_punched && failed_ips.len() >= MAX_FAILED_IPS) {
            Reachability::Closed
        } else if *was_punched || !external.is_empty() {
            Reachability::Introduced
        } else {
            Reachability::Unknown
        };
        (state, external.first().map(|address| address.as_str()))
    }
}
