//! Resolves the names in addresses through the C library, as every other program of the machine does.
//!
//! libp2p's own resolver reads `/etc/resolv.conf` once. After a change of networks it would query the old nameserver
//! until the node is restarted. The C library reads the file again when it changes, and it follows `/etc/hosts` and
//! `/etc/nsswitch.conf`.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::{Boxed, DialOpts, ListenerId, Transport, TransportError, TransportEvent};
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use updraft_platform::lock::lock;

use super::admission::{ConnectError, refusal};

type PeerConnection = (PeerId, StreamMuxerBox);
type BoxedTransport = Boxed<PeerConnection>;

/// Time limit for resolving a name. The C library can wait longer for nameservers that do not respond.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of IP addresses dialled for one DNS name. Bounds the dials that a nameserver can cause.
const MAX_DIALS: usize = 8;
/// Delay before the next IP address of a name is dialled, if no earlier one has connected (as in Happy Eyeballs, RFC
/// 8305).
const NEXT_DIAL_DELAY: Duration = Duration::from_millis(500);

/// A DNS name, and its position in a multiaddress.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DnsName {
    position: usize,
    text: String,
    /// Whether IPv4 addresses are accepted. `/dns4` accepts only IPv4, and `/dns6` only IPv6.
    wants_v4: bool,
    wants_v6: bool,
}

impl DnsName {
    fn find(address: &Multiaddr) -> Option<Self> {
        address.iter().enumerate().find_map(|(position, part)| {
            let (text, wants_v4, wants_v6) = match part {
                Protocol::Dns(name) => (name, true, true),
                Protocol::Dns4(name) => (name, true, false),
                Protocol::Dns6(name) => (name, false, true),
                _ => return None,
            };
            Some(Self { position, text: text.into_owned(), wants_v4, wants_v6 })
        })
    }

    /// The IP addresses of the name, the preferred ones first.
    async fn resolve(&self) -> io::Result<Vec<IpAddr>> {
        let failed = |reason: String| io::Error::other(format!("the name {} cannot be resolved: {reason}", self.text));
        let found = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host((self.text.as_str(), 0))).await;
        let found = found.map_err(|_| failed("no nameserver answers".to_owned()))?;
        let mut ips: Vec<IpAddr> = Vec::new();
        for ip in found.map_err(|error| failed(error.to_string()))?.map(|address| address.ip()) {
            let is_wanted = if ip.is_ipv4() { self.wants_v4 } else { self.wants_v6 };
            if is_wanted && !ips.contains(&ip) && ips.len() < MAX_DIALS {
                ips.push(ip);
            }
        }
        if ips.is_empty() {
            return Err(failed("it has no address of the family that was asked for".to_owned()));
        }
        Ok(ips)
    }
}

/// A transport that also dials DNS names.
#[derive(Debug)]
pub(super) struct DnsTransport {
    inner: Arc<Mutex<BoxedTransport>>,
}

impl DnsTransport {
    pub(super) fn new(inner: BoxedTransport) -> Self {
        Self { inner: Arc::new(Mutex::new(inner)) }
    }
}

/// Resolves a DNS name and dials its IP addresses with staggered starts. Returns the first connection that succeeds.
async fn dial_name(
    inner: Arc<Mutex<BoxedTransport>>,
    address: Multiaddr,
    name: DnsName,
    opts: DialOpts,
) -> io::Result<PeerConnection> {
    let ips = name.resolve().await?;
    let dials = ips.into_iter().zip(0..).map(|(ip, index)| {
        let inner = Arc::clone(&inner);
        let address = address.replace(name.position, |_| Some(ip.into()));
        async move {
            tokio::time::sleep(NEXT_DIAL_DELAY * index).await;
            let address = address.ok_or_else(|| io::Error::other("the name is not in the address"))?;
            let dial = lock(&inner).dial(address, opts).map_err(|error| io::Error::other(error.to_string()))?;
            dial.await.map_err(|error| {
                io::Error::other(ConnectError { reason: format!("{ip}: {error}"), refusal: refusal(&error) })
            })
        }
    });
    let mut dials: FuturesUnordered<_> = dials.collect();
    let mut errors = Vec::new();
    while let Some(result) = dials.next().await {
        match result {
            Ok(connection) => return Ok(connection),
            Err(error) => errors.push(error),
        }
    }
    let reasons: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let refusal = errors.iter().find_map(|error| refusal(error));
    Err(io::Error::other(ConnectError { reason: reasons.join("; "), refusal }))
}

impl Transport for DnsTransport {
    type Output = PeerConnection;
    type Error = io::Error;
    type ListenerUpgrade = <BoxedTransport as Transport>::ListenerUpgrade;
    type Dial = BoxFuture<'static, io::Result<PeerConnection>>;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        lock(&self.inner).listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        lock(&self.inner).remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, opts: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        match DnsName::find(&address) {
            Some(name) => Ok(Box::pin(dial_name(Arc::clone(&self.inner), address, name, opts))),
            None => lock(&self.inner).dial(address, opts),
        }
    }

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut *lock(&self.inner)).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::UdpSocket;
    use std::path::Path;
    use std::process::Command;

    use libp2p::core::Endpoint;
    use libp2p::core::transport::PortUse;
    use libp2p::core::transport::dummy::DummyTransport;

    use super::*;

    fn name(address: &str) -> Option<DnsName> {
        DnsName::find(&address.parse().expect("a valid multiaddress"))
    }

    #[tokio::test]
    async fn a_name_is_resolved_by_the_system_and_in_the_requested_family() {
        let localhost = name("/dns4/localhost/tcp/1").expect("it has a name");
        assert_eq!(localhost.resolve().await.expect("every machine knows it"), [IpAddr::from([127, 0, 0, 1])]);
        assert_eq!(name("/ip4/192.0.2.1/tcp/1"), None);
        let error = name("/dns6/127.0.0.1/tcp/1").expect("it has a name").resolve().await.expect_err("no IPv6");
        assert!(error.to_string().contains("127.0.0.1"), "{error}");
    }

    const ETC: &str = "UPDRAFT_TEST_ETC";

    /// Gives every name the address 192.0.2.7.
    fn respond(nameserver: &UdpSocket) {
        let mut query = [0; 512];
        while let Ok((length, from)) = nameserver.recv_from(&mut query) {
            let question = &query[12..length];
            let is_v4 = question.ends_with(&[0, 1, 0, 1]);
            let counts = [0, 1, 0, u8::from(is_v4), 0, 0, 0, 0];
            let mut answer = [&query[..2], &[0x85, 0x80], &counts, question].concat();
            if is_v4 {
                answer.extend([0xc0, 0x0c, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4, 192, 0, 2, 7]);
            }
            nameserver.send_to(&answer, from).expect("it asked");
        }
    }

    /// Runs in the process that the test below starts, which has an `/etc` and a network of its own.
    #[tokio::test]
    #[ignore = "subprocess: another test runs it"]
    async fn resolve_here() {
        let etc = std::env::var_os(ETC).expect("the parent test sets it");
        let name = name("/dns4/seed.test/tcp/1").expect("it has a name");
        name.resolve().await.expect_err("there is no nameserver");
        let nameserver = UdpSocket::bind("127.0.0.53:53").expect("nobody else is here");
        std::thread::spawn(move || respond(&nameserver));
        fs::write(Path::new(&etc).join("resolv.conf"), "nameserver 127.0.0.53\n").expect("writable");
        assert_eq!(name.resolve().await.expect("found"), [IpAddr::from([192, 0, 2, 7])]);
    }

    #[test]
    #[ignore = "needs root and iproute2"]
    fn a_change_of_nameservers_is_noticed() {
        let etc = tempfile::tempdir().expect("a directory");
        fs::write(etc.path().join("nsswitch.conf"), "hosts: dns\n").expect("writable");
        fs::write(etc.path().join("resolv.conf"), "nameserver 127.0.0.99\n").expect("writable");
        let script = format!(
            "ip link set lo up && mount --bind \"${ETC}\" /etc && exec \"$0\" --ignored --exact swarm::dns::tests::resolve_here"
        );
        let mut unshare = Command::new("unshare");
        unshare.args(["-mn", "sh", "-c", &script]).arg(std::env::current_exe().expect("this test"));
        let ended = unshare.env(ETC, etc.path()).output().expect("util-linux");
        assert!(String::from_utf8_lossy(&ended.stdout).contains("1 passed"), "{ended:?}");
    }

    #[tokio::test]
    async fn an_unknown_name_fails_the_dial_and_is_in_the_error() {
        let mut transport = DnsTransport::new(DummyTransport::<PeerConnection>::new().boxed());
        let address = "/dns4/no-such-host.invalid/tcp/1".parse().expect("an address");
        let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
        let dial = transport.dial(address, options).expect("names are its own");
        let error = dial.await.expect_err("there is no such name");
        assert!(error.to_string().contains("no-such-host.invalid"), "{error}");
    }
}
