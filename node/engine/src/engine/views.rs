//! Read-only views of the engine's state. Reading never changes a decision.

use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::node_status::Labels;
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;
use updraft_protocol::time::UtcTime;

use super::{Engine, RateLimitCounts};
use crate::install::plan::{Gate, GateName, PlanInput, PlanVerdict, ROLLOUT_HEAD_AGE_S, plan};
use crate::install::{Holds, Subscription};
use crate::io::{InstallState, LiveSettings, Now};
use crate::metadata::catalog::CatalogView;
use crate::peers::PeerSession;
use crate::peers::hole_punching::HolePunchCounts;
use crate::peers::reachability::Reachability;
use crate::transfer::fetch::{LinkView, PieceScheduler};
use crate::transfer::limits::EffectiveLimits;
use crate::transfer::wanted::DownloadStage;

#[derive(Debug, Clone)]
pub struct PeerView {
    pub peer: PeerId,
    pub session: PeerSession,
    /// Multiaddresses at which the peer can be dialled.
    pub addresses: Vec<String>,
    /// Transfer statistics of the session.
    pub link: LinkView,
    /// Whether the peer is exempt from bandwidth limits, because it is on the local network.
    pub lan_exempt: bool,
}

impl Engine {
    pub fn repository(&self) -> Digest {
        self.catalog.repository()
    }

    /// The platform that this node runs on.
    pub fn platform(&self) -> &Platform {
        &self.config.platform
    }

    /// The current trusted metadata; `None` until the node has the root that its ticket pins.
    pub fn catalog(&self) -> Option<&Arc<CatalogView>> {
        self.catalog.view()
    }

    /// The version of the newest trusted root; 0 if the node has no root yet.
    pub fn root_version(&self) -> u64 {
        self.catalog.root_version()
    }

    /// The newest complete head, encoded as it is sent to neighbours; `None` if the node has no head yet.
    pub fn head(&self) -> Option<&Vec<u8>> {
        self.catalog.head()
    }

    pub fn subscriptions(&self) -> &[Subscription] {
        &self.subscriptions
    }

    /// A view of each connected peer, with its session and transfer statistics.
    pub fn peer_views(&self) -> Vec<PeerView> {
        self.peers
            .sessions()
            .iter()
            .map(|(peer, session)| PeerView {
                peer: peer.clone(),
                session: session.clone(),
                addresses: self.peers.addresses(peer),
                link: self.fetch.link_view(peer),
                lan_exempt: self.limits.exempts(&session.address),
            })
            .collect()
    }

    /// The number of subscriptions in each state.
    pub fn subscriptions_by_state(&self) -> Vec<(InstallState, u64)> {
        InstallState::ALL
            .into_iter()
            .map(|state| {
                let count =
                    self.subscriptions.iter().filter(|subscription| subscription.displayed_state() == state).count();
                (state, count as u64)
            })
            .collect()
    }

    /// Counts of neighbours' messages that exceeded a rate limit.
    pub fn rate_limited(&self) -> RateLimitCounts {
        self.limited
    }

    /// The number of connected peers whose hello was accepted.
    pub fn connected_peers(&self) -> usize {
        self.peers.ready().len()
    }

    /// Whether other networks can reach this node, and its public address if it is behind a NAT.
    pub fn reachability(&self) -> (Reachability, Option<&str>) {
        self.peers.reachability()
    }

    /// The external address of this node's port mapping, or the reason why the mapping failed. `None` if no mapping was
    /// requested.
    pub fn port_mapping(&self) -> Option<Result<&str, &str>> {
        self.peers.port_mapping()
    }

    /// The results of this node's hole punching attempts.
    pub fn hole_punches(&self) -> HolePunchCounts {
        self.peers.punch_counts()
    }

    /// A message with the addresses and the error of the last failed dial; `None` while any peer is connected.
    pub fn dial_error(&self) -> Option<&str> {
        if self.connected_peers() == 0 { self.dial_error.as_deref() } else { None }
    }

    /// Peers with a session whose hello was accepted.
    pub fn ready_peers(&self) -> std::collections::BTreeSet<PeerId> {
        self.peers.ready().into_iter().collect()
    }

    /// The piece scheduler, which holds all transfers and their byte counts.
    pub fn fetch(&self) -> &PieceScheduler {
        &self.fetch
    }

    /// The current settings.
    pub fn settings(&self) -> &LiveSettings {
        &self.config.settings
    }

    /// The bandwidth limits currently in effect.
    pub fn current_limits(&self) -> &EffectiveLimits {
        self.limits.current()
    }

    /// Whether every piece of an artifact is stored on this node and verified.
    pub fn has_artifact(&self, artifact: &Digest) -> bool {
        self.fetch.is_complete(artifact)
    }

    /// The reason why a wanted artifact is not downloading; `None` if the artifact is downloading or is not wanted.
    pub fn waiting_for(&self, artifact: &Digest) -> Option<String> {
        if let Some(step) = self.patches.active(artifact) {
            let applying = self.patches.is_applying(artifact).then(|| format!("applying the {step}"));
            return applying.or_else(|| step.chain().find_map(|step| self.waiting_for(&step.patch.sha256)));
        }
        let supply = self.wanted.get(artifact)?;
        let peers = self.connected_peers();
        match &supply.stage {
            _ if peers == 0 && self.is_downloading(artifact) => None,
            _ if peers == 0 => {
                let dial_error = self.dial_error().map(|reason| format!(": {reason}")).unwrap_or_default();
                // On a machine that can only make HTTP requests, this explains why nothing arrives.
                let web_seed = self.web_seed_error().map(|reason| format!("; {reason}")).unwrap_or_default();
                Some(format!("no peer is connected{dial_error}{web_seed}"))
            }
            DownloadStage::NeedManifest if !self.permits(&self.own_entitlement(), artifact) => {
                Some("the ticket of this machine is not for this product; ask for another one".to_owned())
            }
            DownloadStage::NeedManifest => {
                Some(format!("asking {peers} {} for the manifest", if peers == 1 { "peer" } else { "peers" }))
            }
            DownloadStage::Opening => Some("allocating space in the store".to_owned()),
            DownloadStage::Refused { reason, retry_at_ms: _ } => Some(format!("it cannot be stored: {reason}")),
            DownloadStage::Fetching => {
                let view = self.fetch.view(artifact)?;
                if let Some(reason) = view.stopped {
                    return Some(format!("it cannot be stored: {reason}"));
                }
                if view.holders == 0 && !self.is_downloading(artifact) {
                    return Some(format!("none of {peers} connected peers has a piece of it yet"));
                }
                let silence =
                    || format!("{} of {peers} connected peers hold some of it, and send nothing", view.holders);
                let is_silent = view.is_silent && view.rate_bytes_per_second == 0;
                self.pause_reason().or_else(|| is_silent.then(silence))
            }
            DownloadStage::Complete => None,
        }
    }

    /// Whether bytes of an artifact are arriving, from neighbours or from a web seed.
    fn is_downloading(&self, artifact: &Digest) -> bool {
        self.fetch.view(artifact).is_some_and(|view| view.active && view.rate_bytes_per_second > 0)
    }

    /// The release that a client of `GET /update` may install now. The same gates apply as for a subscription.
    ///
    /// # Errors
    ///
    /// A message if this node cannot tell whether there is an update: its clock is not trusted, or its metadata has
    /// expired or is stale.
    pub fn offer(view: &CatalogView, client: &UpdateClient<'_>, now: UtcTime) -> Result<Option<Arc<Release>>, String> {
        let versions = client.unusable.iter().map(|version| (version.clone(), String::new())).collect();
        let holds = Holds { everything: None, versions };
        let unknown = PlanInput::new(client.product, client.channel, client.platform, client.labels);
        let input = PlanInput { installed: client.version, node_id: client.id, holds: Some(&holds), ..unknown };
        let plan = plan(Some(view), &input, now);
        if plan.verdict == PlanVerdict::Install {
            return Ok(plan.offered);
        }
        let is_closed = |gate: &Gate| !gate.open && matches!(gate.name, GateName::Clock | GateName::Freshness);
        if let Some(gate) = plan.gates.into_iter().find(is_closed) {
            return Err(gate.reason.to_string());
        }
        let signed_at = view.trusted.timestamp().and_then(|timestamp| timestamp.signed_at);
        match signed_at.filter(|signed_at| now.seconds_since(*signed_at) > ROLLOUT_HEAD_AGE_S) {
            Some(signed_at) => Err(format!("the newest metadata here was signed at {signed_at}")),
            None => Ok(None),
        }
    }

    /// Seconds since the current head was signed; `None` if there is no head, or it states no signing time.
    pub fn head_age_s(&self, now: Now) -> Option<i64> {
        let signed_at = self.catalog.view()?.trusted.timestamp()?.signed_at?;
        Some(now.wall.seconds_since(signed_at))
    }
}

/// A client that queries for an update over HTTP.
#[derive(Debug, Clone, Copy)]
pub struct UpdateClient<'a> {
    pub product: &'a Product,
    pub channel: &'a Channel,
    /// The platform that the client runs on.
    pub platform: &'a Platform,
    pub version: Option<&'a semver::Version>,
    /// The client's identifier, which determines its rollout percentile; `None` if the client sent no identifier.
    pub id: Option<&'a [u8]>,
    pub labels: &'a Labels,
    /// Versions that the client cannot take. It gets an older offer in their place, if that is an update.
    pub unusable: &'a [semver::Version],
}
