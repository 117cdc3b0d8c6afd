//! Machines behind routers, on an internet of their own.
//!
//! Each site has a router with nftables rules, and a network behind it. All of it is in network namespaces. It needs
//! root, `ip` and `nft`; otherwise [`TestInternet::new`] returns the reason.
//!
//! There are no delays. So of two peers that dial each other, the first packet of one arrives too early. Only a router
//! that drops it silently lets the next one through, and all routers here do that.
//!
//! The outer addresses look public, because `miniupnpd` forwards no ports to addresses that are reserved for tests.

use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;

use tempfile::TempDir;

use crate::namespace::NetworkNamespace;
use crate::process::{CommandRun, DEADLINE, NodeProcess, TestProgram, until};

/// The kind of router that connects a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouterKind {
    /// The machines have public addresses, and everybody reaches them.
    Open,
    /// The machines have public addresses behind a stateful firewall: only replies reach them.
    Firewall,
    /// Address translation that keeps the port if it can, as most routers do.
    SamePort,
    /// Address translation to another port, which is the same for all destinations.
    OtherPort,
    /// Two routers with address translation, as with some providers.
    Double,
    /// Address translation to another port for each destination (symmetric NAT). Hole punching cannot reach such a
    /// machine.
    Symmetric,
}

/// The protocol by which machines request a port mapping from a router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForwardingProtocol {
    Pcp,
    /// NAT-PMP. The router ignores PCP, as older ones do.
    NatPmp,
    Upnp,
}

/// `miniupnpd`, and the directory with its files.
#[derive(Debug)]
struct MiniUpnpd {
    process: Child,
    _directory: TempDir,
}

impl Drop for MiniUpnpd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A router and the machines behind it.
#[derive(Debug)]
struct RoutedSite {
    /// The first three numbers of its addresses.
    network: String,
    /// The last one has the network of the site.
    routers: Vec<NetworkNamespace>,
    machines: Vec<NetworkNamespace>,
    forwarder: Option<MiniUpnpd>,
}

/// The network between the sites. It must outlive the nodes that were started there.
#[derive(Debug)]
pub struct TestInternet {
    core: NetworkNamespace,
    sites: Vec<RoutedSite>,
    /// The upload and download limits of new machines, in Mbit/s.
    limits: Option<[u32; 2]>,
}

const FORWARD: &str = "echo 1 > /proc/sys/net/ipv4/ip_forward";

/// Chains for the rules of `miniupnpd`, by the names that it expects.
const FORWARDED: &str = "nft 'table inet filter {
    chain miniupnpd { }
    chain prerouting_miniupnpd { }
    chain postrouting_miniupnpd { }
    chain arriving { type nat hook prerouting priority -100; jump prerouting_miniupnpd; }
}'";

/// Drops requests of version 2, which is PCP.
const WITHOUT_PCP: &str = "nft 'table ip old {
    chain arriving { type filter hook input priority -10; udp dport 5351 @th,64,8 2 drop; }
}'";

/// The nftables rules of a router, with `translation` for outgoing packets. Every router drops unsolicited incoming
/// packets.
fn rules(translation: &str) -> String {
    let answers = "ct state established,related accept; ct status dnat accept; iifname wan drop";
    format!(
        "nft 'table ip router {{
           chain leaving {{ type nat hook postrouting priority 100; {translation} }}
           chain arriving {{ type filter hook input priority 0; {answers}; }}
           chain passing {{ type filter hook forward priority 0; {answers}; }}
         }}'"
    )
}

/// Forges the response to a NAT-PMP request (RFC 6886): the port at `victim` is forwarded. A PCP request, which is
/// version 2, gets the response that this router knows only version 0.
fn forged_response(request: &[u8], victim: SocketAddrV4) -> Vec<u8> {
    let [version, operation, ..] = request else { return Vec::new() };
    // The last number says that the router has run for a second.
    let header = |result| [0, operation | 128, 0, result, 0, 0, 0, 1];
    let port = victim.port().to_be_bytes();
    match (version, operation, request.get(4..6)) {
        (0, 0, _) => [&header(0)[..], &victim.ip().octets()].concat(),
        (0, _, Some(inner_port)) => [&header(0)[..], inner_port, &port, &600_u32.to_be_bytes()].concat(),
        _ => header(1).to_vec(),
    }
}

/// Whether routers can forward ports here ([`TestInternet::forward_ports`]).
///
/// # Errors
/// If `miniupnpd` cannot be used here.
pub fn find_miniupnpd() -> Result<(), String> {
    let found = Command::new("miniupnpd").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    found.map(|_| ()).map_err(|error| format!("miniupnpd of the package miniupnpd-nftables cannot be run: {error}"))
}

impl TestInternet {
    /// An internet without sites.
    ///
    /// # Errors
    /// If this host cannot run such a network.
    pub fn new() -> Result<Self, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("only root makes network namespaces".to_owned());
        }
        let nft = Command::new("nft").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
        nft.map_err(|error| format!("nft of the package nftables cannot be run: {error}"))?;
        let core = NetworkNamespace::new()?;
        core.run(FORWARD).succeeded();
        let probe = NetworkNamespace::new()?.run(&rules("masquerade;"));
        if probe.code != Some(0) {
            return Err(format!("this system has no address translation: {}", probe.stderr.trim()));
        }
        Ok(Self { core, sites: Vec::new(), limits: None })
    }

    /// Limits what each machine sends and receives that starts from now on, in Mbit/s.
    pub fn limit_links(&mut self, upload: u32, download: u32) {
        self.limits = Some([upload, download]);
    }

    /// Adds a site and returns its number.
    ///
    /// # Panics
    /// If the system refuses.
    pub fn site(&mut self, router: RouterKind) -> usize {
        let number = self.sites.len();
        let same_port = rules("oifname wan masquerade;");
        let open = String::from("true");
        let other_port =
            format!("oifname wan tcp sport 4880 snat to 11.18.{number}.2:14880-14899; oifname wan masquerade;");
        // From the outside to the inside.
        let routers = match router {
            RouterKind::Open => vec![open],
            RouterKind::Firewall => vec![rules("")],
            RouterKind::SamePort => vec![same_port],
            RouterKind::OtherPort => vec![rules(&other_port)],
            RouterKind::Double => vec![same_port.clone(), same_port],
            RouterKind::Symmetric => vec![rules("oifname wan masquerade random,fully-random;")],
        };
        let is_public = matches!(router, RouterKind::Open | RouterKind::Firewall);
        let network = if is_public { format!("11.19.{number}") } else { format!("10.{number}.0") };
        let mut site = RoutedSite { network, routers: Vec::new(), machines: Vec::new(), forwarder: None };
        for (rules, outer) in routers.iter().zip([format!("11.18.{number}"), format!("100.64.{number}")]) {
            let router = NetworkNamespace::new().expect("the core has one");
            let above = site.routers.last().unwrap_or(&self.core);
            let wire = format!(
                "ip link add site{number} type veth peer name wan netns {}
                 ip addr add {outer}.1/24 dev site{number}
                 ip link set site{number} up",
                router.pid()
            );
            above.run(&wire).succeeded();
            let plug = format!(
                "{FORWARD}
                 ip addr add {outer}.2/24 dev wan
                 ip link set wan up
                 ip route add default via {outer}.1
                 {rules}"
            );
            router.run(&plug).succeeded();
            site.routers.push(router);
        }
        let inside = format!(
            "ip link add lan type bridge
             ip addr add {}.1/24 dev lan
             ip link set lan up",
            site.network
        );
        site.routers.last().expect("each site has one").run(&inside).succeeded();
        if is_public {
            self.core.run(&format!("ip route add {}.0/24 via 11.18.{number}.2", site.network)).succeeded();
        }
        self.sites.push(site);
        number
    }

    /// Lets the machines of a site request port mappings from their router.
    ///
    /// # Panics
    /// If `miniupnpd` cannot be run.
    pub fn forward_ports(&mut self, site: usize, protocol: ForwardingProtocol) {
        let site = &mut self.sites[site];
        let router = site.routers.last().expect("each site has one");
        router.run(FORWARDED).succeeded();
        if protocol == ForwardingProtocol::NatPmp {
            router.run(WITHOUT_PCP).succeeded();
        }
        let directory = tempfile::tempdir().expect("a temporary directory");
        let answer = |is_yes| if is_yes { "yes" } else { "no" };
        let settings = format!(
            "ext_ifname=wan\nlistening_ip=lan\nenable_natpmp={}\nenable_upnp={}\nsecure_mode=yes\nipv6_disable=yes\n\
             uuid=00000000-0000-0000-0000-000000000001\nallow 1024-65535 0.0.0.0/0 1024-65535\n",
            answer(protocol != ForwardingProtocol::Upnp),
            answer(protocol == ForwardingProtocol::Upnp),
        );
        let file = directory.path().join("settings");
        let pid_file = directory.path().join("pid");
        std::fs::write(&file, settings).expect("writable");
        let mut command = router.command("miniupnpd");
        command.arg("-d").arg("-f").arg(file).arg("-P").arg(pid_file).stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.spawn().expect("miniupnpd can be run");
        // Ports 1900 and 5351. A node that sends its request earlier must retry, and others dial it in vain until then.
        let port = if protocol == ForwardingProtocol::Upnp { ":076C " } else { ":14E7 " };
        until("a router that forwards ports", || {
            let sockets = std::fs::read_to_string(format!("/proc/{}/net/udp", process.id())).ok()?;
            sockets.contains(port).then_some(())
        });
        site.forwarder = Some(MiniUpnpd { process, _directory: directory });
    }

    /// Makes the router of a site answer every request with a forged mapping to `victim`.
    ///
    /// # Panics
    /// If the router forwards ports.
    pub fn forge_mappings(&self, site: usize, victim: SocketAddrV4) {
        let router = self.sites[site].routers.last().expect("each site has one");
        let socket =
            router.call(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 5351))).expect("the port of NAT-PMP is free");
        // Ends the thread after the test.
        socket.set_read_timeout(Some(DEADLINE)).expect("it is not zero");
        thread::spawn(move || {
            let mut request = [0; 1_100];
            while let Ok((length, asker)) = socket.recv_from(&mut request) {
                let _ = socket.send_to(&forged_response(&request[..length], victim), asker);
            }
        });
    }

    /// One more machine of a site. It is no node, and listens on a port.
    ///
    /// # Panics
    /// If the system refuses.
    pub fn bystander(&mut self, site: usize) -> TcpListener {
        let (machine, address) = self.machine(site);
        let address: Ipv4Addr = address.parse().expect("an address");
        machine.call(move || TcpListener::bind((address, 0))).expect("it has this address")
    }

    /// Number of ports that the router of a site forwards on request.
    ///
    /// # Panics
    /// If the router cannot be queried.
    pub fn forwarded_ports(&self, site: usize) -> usize {
        let router = self.sites[site].routers.last().expect("each site has one");
        let rules = router.run("nft list chain inet filter prerouting_miniupnpd").succeeded().stdout;
        rules.matches("dnat").count()
    }

    /// Starts a node on one more machine of a site. All of them listen on port 4880.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start<'a>(
        &mut self,
        site: usize,
        program: TestProgram,
        data_dir: &Path,
        arguments: impl IntoIterator<Item = &'a str>,
    ) -> NodeProcess {
        let (machine, address) = self.machine(site);
        machine.start(program, data_dir, &format!("/ip4/{address}/tcp/4880"), arguments)
    }

    /// Like [`Self::start`], on a machine that has only an IPv6 address.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start_without_ipv4<'a>(
        &mut self,
        site: usize,
        program: TestProgram,
        data_dir: &Path,
        arguments: impl IntoIterator<Item = &'a str>,
    ) -> NodeProcess {
        let (machine, _) = self.machine(site);
        machine.run("ip -4 addr flush dev eth0; ip addr add fd00::99/64 dev eth0 nodad").succeeded();
        machine.start(program, data_dir, "/ip6/fd00::99/tcp/4880", arguments)
    }

    /// Runs a script on a machine of a site. The first one has the number 0, and an address that ends with 2. The
    /// interface of each is `eth0`.
    pub fn run(&self, site: usize, machine: usize, script: &str) -> CommandRun {
        self.sites[site].machines[machine].run(script)
    }

    /// One more machine of a site, and its address.
    fn machine(&mut self, site: usize) -> (&NetworkNamespace, String) {
        let RoutedSite { network, routers, machines, .. } = &mut self.sites[site];
        let machine = NetworkNamespace::new().expect("the core has one");
        let host = machines.len() + 2;
        let wire = format!(
            "ip link add machine{host} type veth peer name eth0 netns {}
             ip link set machine{host} master lan up",
            machine.pid()
        );
        let router = routers.last().expect("each site has one");
        router.run(&wire).succeeded();
        let address = format!("{network}.{host}");
        let plug = format!(
            "ip addr add {address}/24 dev eth0
             ip link set eth0 up
             ip route add default via {network}.1"
        );
        machine.run(&plug).succeeded();
        if let Some([upload, download]) = self.limits {
            let limit = |device, megabits| {
                format!("tc qdisc add dev {device} root tbf rate {megabits}mbit burst 64k latency 100ms")
            };
            machine.run(&limit("eth0".to_owned(), upload)).succeeded();
            router.run(&limit(format!("machine{host}"), download)).succeeded();
        }
        machines.push(machine);
        (&machines[host - 2], address)
    }
}
