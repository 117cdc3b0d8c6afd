//! Port mapping: has the router forward a port to this node, so that peers behind any other router can dial it.
//!
//! The node tries PCP (RFC 6887) or NAT-PMP (RFC 6886), then UPnP (`port_mapping/upnp.rs`). It repeats the whole
//! request every two minutes. That renews the lease, and it also works after the router was restarted, or the machine
//! has moved to another network.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, UdpSocket};
use std::num::NonZeroU16;
use std::time::Duration;

use crab_nat::{GATEWAY_PORT, InternetProtocol, MappingFailure, PortMappingOptions, PortMappingType, TimeoutConfig};
use crab_nat::{natpmp, pcp};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use updraft_engine::io::Input;
use updraft_platform::network;
use updraft_platform::tasks::spawn;
use updraft_protocol::digest::Digest;
use updraft_protocol::peer::PeerId;

mod upnp;

/// Lifetime of a mapping: the router drops it after this time if the node was killed or has left the network.
const LEASE_TTL: Duration = Duration::from_secs(600);
/// Interval between renewals. A router that was restarted forwards nothing for up to this long.
const RENEW_INTERVAL: Duration = Duration::from_secs(120);
/// Backoff after the first failed mapping request. Short, because the machine may just be joining a network. The
/// backoff doubles with each further failure.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// Timeouts and retries of a PCP or NAT-PMP request, about 2 s in total. A router that stays silent for that long does
/// not support the protocol.
const PCP_TIMEOUT: TimeoutConfig =
    TimeoutConfig { initial_timeout: Duration::from_millis(250), max_retries: 2, max_retry_timeout: None };
/// Timeout for removing the mapping at shutdown.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(2);

/// A port that the router forwards to this node.
enum RouterMapping {
    /// A mapping made by PCP or NAT-PMP.
    Pcp(Box<crab_nat::PortMapping>),
    Upnp(upnp::UpnpMapping),
}

impl RouterMapping {
    fn external_port(&self) -> NonZeroU16 {
        match self {
            Self::Pcp(mapping) => mapping.external_port(),
            Self::Upnp(mapping) => mapping.external_port,
        }
    }

    async fn remove(self) -> Result<(), String> {
        match self {
            Self::Pcp(mapping) => mapping.try_drop().await.map_err(|(error, _)| error.to_string()),
            Self::Upnp(mapping) => mapping.remove().await,
        }
    }
}

/// The router, and the internal address of this node that it forwards to.
#[derive(Clone, Copy, PartialEq, Eq)]
struct MappingTarget {
    router: Ipv4Addr,
    local_ip: Ipv4Addr,
    local_port: NonZeroU16,
}

impl MappingTarget {
    fn find(listening: &[String]) -> Result<Self, String> {
        let router = network::router().ok_or("this machine has no IPv4 router")?;
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| {
            // Sends nothing, but chooses the address from which the router is reached.
            socket.connect((router, GATEWAY_PORT))?;
            socket.local_addr()
        });
        let Ok(IpAddr::V4(local_ip)) = socket.map(|address| address.ip()) else {
            return Err(format!("the router {router} cannot be reached"));
        };
        let prefix = format!("/ip4/{local_ip}/tcp/");
        let mut ports =
            listening.iter().filter_map(|address| address.strip_prefix(&prefix)?.split('/').next()?.parse().ok());
        let local_port = ports.next().ok_or_else(|| format!("the node does not listen for TCP at {local_ip}"))?;
        Ok(Self { router, local_ip, local_port })
    }
}

/// Computes the PCP mapping nonce, which is needed to change a mapping. The nonce derives from the node's id, so that a
/// node that was killed gets its port back.
fn nonce(me: &PeerId) -> pcp::Nonce {
    let hash = Digest::of(me.as_bytes());
    let (numbers, _) = hash.as_bytes().as_chunks::<4>();
    [numbers[0], numbers[1], numbers[2]].map(u32::from_be_bytes)
}

/// Requests a mapping by PCP, or by NAT-PMP if the router is older. Some older routers ignore PCP requests.
async fn map_by_pcp(
    target: &MappingTarget,
    external_port: NonZeroU16,
    nonce: pcp::Nonce,
) -> Result<(Ipv4Addr, crab_nat::PortMapping), MappingFailure> {
    let lifetime_seconds = u32::try_from(LEASE_TTL.as_secs()).ok();
    let options =
        PortMappingOptions { external_port: Some(external_port), lifetime_seconds, timeout_config: Some(PCP_TIMEOUT) };
    let router = target.router.into();
    let local_ip = target.local_ip.into();
    let request = pcp::BaseMapRequest::new(router, local_ip, InternetProtocol::Tcp, target.local_port);
    match pcp::port_mapping(request, Some(nonce), None, options).await {
        Err(pcp::Failure::UnsupportedVersion(_) | pcp::Failure::Timeout | pcp::Failure::InvalidResponse(_)) => {}
        Err(error) => return Err(error.into()),
        Ok(mapping) => {
            let external_ip = match mapping.mapping_type() {
                PortMappingType::Pcp { external_ip: IpAddr::V4(ip), .. } => ip,
                _ => Ipv4Addr::UNSPECIFIED,
            };
            return Ok((external_ip, mapping));
        }
    }
    let external_ip = natpmp::external_address(router, Some(PCP_TIMEOUT)).await?;
    Ok((external_ip, natpmp::port_mapping(router, InternetProtocol::Tcp, target.local_port, options).await?))
}

/// Requests a mapping by any protocol that the router speaks: for `external_port`, or another port if that is taken.
async fn map_port(
    target: &MappingTarget,
    external_port: NonZeroU16,
    nonce: pcp::Nonce,
) -> Result<(Ipv4Addr, RouterMapping), String> {
    let pcp_error = match map_by_pcp(target, external_port, nonce).await {
        Ok((ip, mapping)) => return Ok((ip, RouterMapping::Pcp(Box::new(mapping)))),
        Err(error) => error,
    };
    match upnp::UpnpMapping::open(
        target.router,
        SocketAddrV4::new(target.local_ip, target.local_port.get()),
        external_port,
        LEASE_TTL,
    )
    .await
    {
        Ok((ip, mapping)) => Ok((ip, RouterMapping::Upnp(mapping))),
        Err(error) => {
            Err(format!("the router {} refuses or does not answer: {pcp_error}; UPnP: {error}", target.router))
        }
    }
}

/// Starts a task that keeps a port mapped on the router until `stop` fires, and then removes the mapping. The task
/// reports each success to `inputs`, but a failure only once the previous mapping has expired.
pub fn start(
    me: &PeerId,
    mut listening: watch::Receiver<Vec<String>>,
    inputs: mpsc::Sender<Input>,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let nonce = nonce(me);
    spawn(async move {
        let mut current: Option<RouterMapping> = None;
        let keep_open = async {
            let mut failures = 0;
            let mut lease: Option<(MappingTarget, Instant)> = None;
            // Until the node listens, there is nothing to forward. The channel closes when the node stops.
            while listening.wait_for(|addresses| !addresses.is_empty()).await.is_ok() {
                let target = MappingTarget::find(&listening.borrow_and_update());
                let result = match &target {
                    Ok(target) => {
                        let port = current.as_ref().map_or(target.local_port, RouterMapping::external_port);
                        map_port(target, port, nonce).await
                    }
                    Err(reason) => Err(reason.clone()),
                };
                let (result, delay) = match result {
                    Ok((ip, mapping)) => {
                        let address = format!("/ip4/{ip}/tcp/{}", mapping.external_port());
                        current = Some(mapping);
                        failures = 0;
                        lease = target.as_ref().ok().map(|target| (*target, Instant::now() + LEASE_TTL));
                        (Ok(address), RENEW_INTERVAL)
                    }
                    Err(reason) => {
                        failures += 1;
                        (Err(reason), (INITIAL_BACKOFF * 2_u32.pow(failures.min(10) - 1)).min(MAX_BACKOFF))
                    }
                };
                let is_leased = lease.is_some_and(|(leased, until)| target == Ok(leased) && Instant::now() < until);
                if (result.is_ok() || !is_leased) && inputs.send(Input::PortForwarded(result)).await.is_err() {
                    return;
                }
                // New addresses may mean a new network.
                if let Ok(Ok(())) = timeout(delay, listening.changed()).await {
                    failures = 0;
                }
            }
        };
        stop.run_until_cancelled(keep_open).await;
        if let Some(mapping) = current {
            match timeout(REMOVE_TIMEOUT, mapping.remove()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::info!(%error, "the router keeps the forwarded port until the lease ends"),
                Err(_) => tracing::info!("the router does not confirm that it closed the forwarded port"),
            }
        }
    })
}
