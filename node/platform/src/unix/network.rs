//! Finds this machine's router, and those of its addresses that mean nothing to other machines.
//!
//! Programs for containers and virtual machines make bridges such as `docker0`. Many machines have the same address
//! there. A machine that dials such an address reaches its own bridge, or nothing.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use nix::ifaddrs::getifaddrs;

pub use super::system::set_user_timeout;

/// The route flag `RTF_GATEWAY`, which is set if the route goes through a gateway.
const GATEWAY: u32 = 2;

/// The system's routes and interface addresses. A table that cannot be read is empty.
///
/// The addresses are needed as well as the routes, because a new bridge has an address before it has a route.
#[derive(Debug, Default)]
struct NetworkTables {
    /// `/proc/net/route`: interface, destination, gateway, flags, ..., mask in the eighth column.
    routes_v4: String,
    /// `/proc/net/ipv6_route`: flags in the ninth column, then the interface.
    routes_v6: String,
    /// The addresses, each with the name of its interface.
    addresses: Vec<(String, IpAddr)>,
}

fn addresses() -> impl Iterator<Item = (String, IpAddr)> {
    getifaddrs().into_iter().flatten().filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
        let v6 = address.as_sockaddr_in6().map(|address| IpAddr::from(address.ip()));
        Some((interface.interface_name, v4.or(v6)?))
    })
}

fn hexadecimal(text: &str) -> Option<u32> {
    u32::from_str_radix(text, 16).ok()
}

impl NetworkTables {
    fn read() -> Self {
        let read = |name: &str| fs::read_to_string(Path::new("/proc/net").join(name)).unwrap_or_default();
        Self { routes_v4: read("route"), routes_v6: read("ipv6_route"), addresses: addresses().collect() }
    }

    /// Returns the name of the interface that has the address `ip`.
    fn interface(&self, ip: IpAddr) -> Option<&str> {
        self.addresses.iter().find(|(_, own)| *own == ip).map(|(name, _)| name.as_str())
    }

    /// Whether `interface` has a route through a gateway, and so leads beyond this machine's own networks.
    fn has_gateway(&self, interface: &str) -> bool {
        let has_gateway = |line: &str, name: usize, flags: usize| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let flags = fields.get(flags).copied().and_then(hexadecimal);
            fields.get(name) == Some(&interface) && flags.is_some_and(|flags| flags & GATEWAY != 0)
        };
        self.routes_v4.lines().any(|line| has_gateway(line, 0, 3))
            || self.routes_v6.lines().any(|line| has_gateway(line, 9, 8))
    }

    /// The gateway of the default route. The system lists the preferred route first.
    fn router(&self) -> Option<Ipv4Addr> {
        self.routes_v4.lines().find_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [_, "00000000", gateway, flags, _, _, _, "00000000", ..] = fields[..] else { return None };
            let has_gateway = hexadecimal(flags)? & GATEWAY != 0;
            // The number is in the byte order of the network, read as one of this machine.
            has_gateway.then_some(Ipv4Addr::from(hexadecimal(gateway)?.to_ne_bytes()))
        })
    }

    fn is_internal(&self, ip: IpAddr, is_bridge: impl Fn(&str) -> bool) -> bool {
        self.interface(ip.to_canonical()).is_some_and(|name| is_bridge(name) && !self.has_gateway(name))
    }
}

/// Whether `interface` is a bridge without a physical network card.
fn is_virtual_bridge(interface: &str) -> bool {
    let directory = Path::new("/sys/class/net").join(interface);
    let Ok(mut ports) = fs::read_dir(directory.join("brif")) else { return false };
    !ports.any(|port| port.is_ok_and(|port| port.path().join("device").exists()))
}

/// Whether an address of this machine belongs to a bridge for its containers or virtual machines.
pub fn is_internal(ip: IpAddr) -> bool {
    NetworkTables::read().is_internal(ip, is_virtual_bridge)
}

/// Whether any interface of this machine has the address `ip`. A successful bind does not prove that: the system may
/// still allow binding an address that has just been removed.
pub fn has_address(ip: IpAddr) -> bool {
    addresses().any(|(_, own)| own == ip)
}

/// Returns the default IPv4 gateway, if there is one.
pub fn router() -> Option<Ipv4Addr> {
    NetworkTables::read().router()
}

/// Returns advice for the operator after binding `port` failed. `None` unless the port is in use or needs root.
pub fn port_advice(port: &str, error: ErrorKind) -> Option<String> {
    match error {
        ErrorKind::AddrInUse => Some(format!(
            "another program uses port {port}, and `sudo ss -tulpn | grep :{port}` names it: stop it, and start this node again"
        )),
        ErrorKind::PermissionDenied => Some(format!("only root may use port {port}: run this node as root")),
        _ => None,
    }
}

/// Whether the machine's connection is metered. Always `None`: the kernel does not know.
pub fn is_metered() -> Option<bool> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A machine with a network card, a new `docker0` without a route, and a bridge `br0` that leads to the outside over
    /// IPv6.
    fn machine() -> NetworkTables {
        NetworkTables {
            routes_v4: "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n\
                        eth0 00000000 010200C0 0003 0 0 0 00000000 0 0 0\n\
                        eth0 000200C0 00000000 0001 0 0 0 00FFFFFF 0 0 0\n"
                .to_owned(),
            routes_v6: format!("{0:032} 00 {0:032} 00 fe800000000000000000000000000001 0 0 0 00000003 br0\n", 0),
            addresses: [
                ("eth0", "192.0.2.7"),
                ("docker0", "172.17.0.1"),
                ("br0", "2001:db8::2"),
                ("docker0", "fd00::1"),
            ]
            .map(|(name, ip)| (name.to_owned(), ip.parse().expect("an address")))
            .into(),
        }
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn only_bridges_that_lead_nowhere_are_internal() {
        let machine = machine();
        let is_bridge = |name: &str| name != "eth0";
        for (ip, is_internal) in [
            ("192.0.2.7", false),
            ("172.17.0.1", true),
            ("::ffff:172.17.0.1", true),
            ("fd00::1", true),
            ("2001:db8::2", false),
            ("198.51.100.1", false),
            ("127.0.0.1", false),
        ] {
            assert_eq!(machine.is_internal(ip.parse().expect("an address"), is_bridge), is_internal, "{ip}");
        }
        assert!(!machine.is_internal("172.17.0.1".parse().expect("an address"), |_| false), "it is no bridge");
        assert!(!NetworkTables::default().is_internal("172.17.0.1".parse().expect("an address"), is_bridge));
    }

    #[test]
    fn the_interface_of_an_address_is_found() {
        assert_eq!(NetworkTables::read().interface(Ipv4Addr::LOCALHOST.into()), Some("lo"));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn the_router_is_that_of_the_default_route() {
        assert_eq!(machine().router(), Some(Ipv4Addr::new(192, 0, 2, 1)));
        assert_eq!(NetworkTables::default().router(), None);
    }
}
