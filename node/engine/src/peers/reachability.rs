//! Passive detection of whether other peers can reach this node.
//!
//! This node does not request test dials. It learns its public address from its bootstrap peers, and ignores the
//! address that other peers observe, unless its router reports the same.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use updraft_protocol::peer::PeerId;

use super::{PeerManager, PeerSession};
use crate::io::addresses::{identifies_network, ip_of, is_near};
use crate::io::scope::{AddressScope, scope_of, scope_of_ip};
use crate::io::{Effect, SwarmEffect};

/// Number of IP addresses to which hole punching must fail, without any success, before this node's own NAT counts as
/// the cause. Failures to a single address may be caused by the remote NAT.
const MAX_FAILED_IPS: usize = 3;

/// Reachability of a node from other networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Reachability {
    /// Reachability is unknown, because the node has not yet met peers of other networks.
    #[default]
    Unknown,
    /// Peers of other networks dial the node directly.
    Open,
    /// The node is behind a NAT or firewall, and is reached by hole punching.
    Introduced,
    /// The NAT uses another port for each destination (symmetric NAT), or hole punching fails. Peers behind other NATs
    /// cannot reach this node.
    Closed,
}

/// Observations about this node's reachability from outside.
#[derive(Debug, Default)]
pub(super) struct NatState {
    was_dialled: bool,
    was_punched: bool,
    /// IP addresses to which hole punching failed, at most [`MAX_FAILED_IPS`].
    failed_ips: BTreeSet<IpAddr>,
    /// This node's address as each bootstrap peer observes it.
    observed: BTreeMap<PeerId, String>,
    /// The external address of the router's port mapping, or the reason why the mapping failed. `None` if no mapping
    /// was requested.
    forwarded: Option<Result<String, String>>,
    /// Whether the external address of the port mapping was announced to peers.
    is_announced: bool,
}

impl PeerManager {
    /// Sets the IP addresses on which this node listens.
    pub(crate) fn set_own_ips(&mut self, own: &BTreeSet<IpAddr>) {
        // Observations from the previous network no longer apply.
        if self.own_ips != *own {
            self.own_ips.clone_from(own);
            let is_announced = self.nat.is_announced;
            self.nat = NatState { forwarded: self.nat.forwarded.take(), is_announced, ..NatState::default() };
            self.punches.forget_remote_ips();
        }
    }

    /// Records the router's response to a port mapping request: the external address, or the reason for the failure.
    pub(crate) fn set_port_mapping(&mut self, mapping: Result<String, String>, effects: &mut Vec<Effect>) {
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

    /// Announces the external address of the router's port mapping, once a peer observes this node at that IP address.
    /// Peers trust the addresses that a seed advertises, so a malicious router could otherwise make the whole fleet
    /// dial a victim.
    fn announce_forwarded(&mut self, effects: &mut Vec<Effect>) {
        let Some(Ok(address)) = &self.nat.forwarded else { return };
        let is_seen = |ip| self.sessions.values().any(|session| session.observed_ip == Some(ip));
        if self.nat.is_announced || !ip_of(address).is_some_and(is_seen) {
            return;
        }
        effects.push(SwarmEffect::Announce { address: address.clone(), is_valid: true }.into());
        self.nat.is_announced = true;
        // Peers that this node failed to dial can reach it now. A new introduction gives them the address.
        self.known.values_mut().filter(|known| known.failures > 0).for_each(|known| known.next_dial_ms = 0);
        self.degree.rescan();
    }

    /// The external address of the router's port mapping, or the reason why the mapping is unusable; `None` if none was
    /// requested. The address is trusted unconfirmed until a peer from another network connects, because a seed needs
    /// it for its first ticket.
    pub(crate) fn port_mapping(&self) -> Option<Result<&str, &str>> {
        let sees_public = |session: &PeerSession| {
            session.observed_ip.is_some_and(|ip| ip.is_ipv4() && scope_of_ip(ip) == AddressScope::Global)
        };
        let mapping = self.nat.forwarded.as_ref()?.as_deref().map_err(String::as_str);
        if mapping.is_ok() && !self.nat.is_announced && self.sessions.values().any(sees_public) {
            return Some(Err("peers see this node at another address than the router says"));
        }
        Some(mapping)
    }

    /// Records what a new session with a peer at `address` shows about this node's reachability from other networks.
    pub(super) fn record_session(&mut self, address: &str, outbound: bool, is_punched: bool) {
        self.nat.was_punched |= is_punched;
        self.nat.was_dialled |= !outbound && !is_punched && !is_near(address, &self.own_ips);
    }

    /// Records a failed hole punch to a peer in another network.
    pub(super) fn record_failed_punch(&mut self, remote_ip: Option<IpAddr>) {
        if self.nat.failed_ips.len() < MAX_FAILED_IPS {
            self.nat.failed_ips.extend(remote_ip);
        }
    }

    /// Records that a peer observes this node's listening port at `address`.
    pub(crate) fn on_observed_address(&mut self, peer: &PeerId, address: &str, effects: &mut Vec<Effect>) {
        if self.is_bootstrap(peer) {
            self.nat.observed.insert(peer.clone(), address.to_owned());
        }
        if let Some(session) = self.sessions.get_mut(peer) {
            session.observed_ip = ip_of(address);
            self.announce_forwarded(effects);
        }
    }

    /// This node's reachability, and its public address if it is behind a NAT.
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
