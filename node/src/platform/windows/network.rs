//! Which addresses of this machine mean nothing to other machines, and where its router is.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ipconfig::{Adapter, get_adapters};

/// How Windows describes the adapters that it makes for virtual machines and containers.
const VIRTUAL_ADAPTER: &str = "Hyper-V Virtual Ethernet";

fn adapters() -> Vec<Adapter> {
    get_adapters().unwrap_or_default()
}

/// Whether an address of this machine belongs to a network of its virtual machines.
pub(crate) fn is_internal(ip: IpAddr) -> bool {
    let is_virtual =
        |adapter: &Adapter| adapter.gateways().is_empty() && adapter.description().starts_with(VIRTUAL_ADAPTER);
    adapters().iter().any(|adapter| adapter.ip_addresses().contains(&ip.to_canonical()) && is_virtual(adapter))
}

/// Whether an adapter has an address.
pub(crate) fn has_address(ip: IpAddr) -> bool {
    adapters().iter().any(|adapter| adapter.ip_addresses().contains(&ip))
}

/// Windows gives a connection up by itself: after five tries, some 20 s.
#[expect(clippy::unnecessary_wraps, reason = "elsewhere it can fail")]
pub(crate) fn set_user_timeout(_: &socket2::Socket, _: Duration) -> io::Result<()> {
    Ok(())
}

/// The router through which packets leave this machine's networks.
pub(crate) fn router() -> Option<Ipv4Addr> {
    let mut adapters = adapters();
    adapters.sort_by_key(Adapter::ipv4_metric);
    adapters.iter().flat_map(Adapter::gateways).find_map(|gateway| match gateway {
        IpAddr::V4(gateway) => Some(*gateway),
        IpAddr::V6(_) => None,
    })
}

/// How somebody gets a port that the system refused to this node, if the port is the reason.
pub(crate) fn port_advice(port: &str, refusal: ErrorKind) -> Option<String> {
    match refusal {
        ErrorKind::AddrInUse => Some(format!(
            "another program uses port {port}, and `netstat -abno` names it: stop it, and start this node again"
        )),
        ErrorKind::PermissionDenied => Some(format!(
            "Hyper-V keeps port {port} for itself. Take it, as an administrator: `net stop winnat`, \
             `netsh int ipv4 add excludedportrange protocol=tcp startport={port} numberofports=1`, \
             the same with protocol=udp, `net start winnat`. Then start this node again"
        )),
        _ => None,
    }
}
