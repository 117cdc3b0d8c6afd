//! The protocols that a node runs on its connections, as one libp2p behaviour.

use libp2p::swarm::NetworkBehaviour;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::{PeerId, allow_block_list, mdns};

use super::half_open::MAX_HALF_OPEN;
use super::{SwarmConfig, SwarmError, inbound_limit, meta, streams};

/// Number of outbound connections allowed beyond `max_peers`, for connections that are about to be replaced.
const EXTRA_OUTBOUND: u32 = 16;
/// Number of inbound connections allowed beyond `max_peers`, for new nodes that connect briefly to learn of other
/// peers. At half a second each, about two hundred nodes can join a fleet in one second.
const MAX_TRANSIENT: u32 = 128;

/// Returns the limit on a node's connections (inbound, outbound and half-open together), given its limit on neighbours,
/// `max_peers`.
pub(super) fn max_connections(max_peers: usize) -> u32 {
    u32::try_from(max_peers)
        .unwrap_or(u32::MAX)
        .saturating_mul(2)
        .saturating_add(EXTRA_OUTBOUND + MAX_TRANSIENT + MAX_HALF_OPEN)
}

/// All libp2p behaviours of a node. The behaviours that refuse connections come first.
#[derive(NetworkBehaviour)]
pub(super) struct Behaviour {
    pub(super) banned: allow_block_list::Behaviour<allow_block_list::BlockedPeers>,
    pub(super) inbound_limit: inbound_limit::InboundLimit,
    pub(super) streams: streams::SessionBehaviour,
    pub(super) meta: meta::MetaBehaviour,
    mdns: Toggle<mdns::tokio::Behaviour>,
    /// mDNS discovery over IPv6; one mDNS behaviour handles only one IP version. This one uses only the machine's first
    /// network, because libp2p does not choose an interface.
    mdns_v6: Toggle<mdns::tokio::Behaviour>,
}

impl Behaviour {
    pub(super) fn new(config: &SwarmConfig, peer: PeerId) -> Result<Self, SwarmError> {
        let mdns = |enable_ipv6| {
            let settings = mdns::Config { enable_ipv6, ..mdns::Config::default() };
            let behaviour = config.mdns.then(|| mdns::tokio::Behaviour::new(settings, peer)).transpose();
            behaviour.map(Toggle::from).map_err(|error| SwarmError::Mdns(error.to_string()))
        };
        Ok(Self {
            banned: allow_block_list::Behaviour::default(),
            inbound_limit: inbound_limit::InboundLimit::new(
                config.max_peers.saturating_add(MAX_TRANSIENT as usize),
                config.bootstrap(),
            ),
            streams: streams::SessionBehaviour::new(peer),
            meta: meta::behaviour(),
            mdns: mdns(false)?,
            mdns_v6: mdns(true)?,
        })
    }
}
