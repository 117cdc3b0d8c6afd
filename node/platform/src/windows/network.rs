//! Network interfaces: addresses that other machines cannot reach, and the default gateway.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ipconfig::{Adapter, get_adapters};
pub use updraft_platform_windows::is_metered;

/// Prefix of the description of adapters that Windows creates for virtual machines and containers.
const VIRTUAL_ADAPTER: &str = "Hyper-V Virtual Ethernet";

fn adapters() -> Vec<Adapter> {
    get_adapters().unwrap_or_default()
}

/// Whether an address of this machine belongs to a network of its virtual machines.
pub fn is_internal(ip: IpAddr) -> bool {
    let is_virtual =
        |adapter: &Adapter| adapter.gateways().is_empty() && adapter.description().starts_with(VIRTUAL_ADAPTER);
    adapters().iter().any(|adapter| adapter.ip_addresses().contains(&ip.to_canonical()) && is_virtual(adapter))
}

/// Whether any adapter has the address `ip`.
pub fn has_address(ip: IpAddr) -> bool {
    adapters().iter().any(|adapter| adapter.ip_addresses().contains(&ip))
}

/// Does nothing: Windows drops a dead connection by itself after five retransmissions, about 20 s.
pub fn set_user_timeout(_: &socket2::Socket, _: Duration) -> io::Result<()> {
    Ok(())
}

/// The default IPv4 gateway.
pub fn router() -> Option<Ipv4Addr> {
    let mut adapters = adapters();
    adapters.sort_by_key(Adapter::ipv4_metric);
    adapters.iter().flat_map(Adapter::gateways).find_map(|gateway| match gateway {
        IpAddr::V4(gateway) => Some(*gateway),
        IpAddr::V6(_) => None,
    })
}

/// Advice on how to free a port that the node could not bind, if the port caused the error.
pub fn port_advice(port: &str, refusal: ErrorKind) -> Option<String> {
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
