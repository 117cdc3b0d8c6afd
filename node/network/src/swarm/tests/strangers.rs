//! Addresses that remote peers are sent, and slots that a flood of unadmitted connections leaves to others.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::AsyncReadExt as _;
use socket2::{Domain, Socket, Type};
use updraft_engine::io::SwarmInput;
use updraft_engine::io::scope::{AddressScope, scope_of};
use updraft_platform::descriptors::raise_limit;
use updraft_protocol::transfer::ControlMessage;

use super::harness::{SwarmNode, identity, raw_session, within};

/// An address of this machine that is not loopback.
fn outside() -> Option<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    // No packet is sent: the kernel only looks up the route.
    socket.connect("198.51.100.1:9").ok()?;
    socket.local_addr().ok().map(|own| own.ip()).filter(|ip| !ip.is_loopback())
}

/// The addresses that a node announces to a peer that dials it at `address`.
async fn announced_at(address: &str) -> Vec<String> {
    let (mut lanes, _runs) = raw_session(&identity(3), address).await;
    within("what it says of itself", async {
        let mut header = [0; 4];
        lanes.control.read_exact(&mut header).await.expect("the session is up");
        let mut body = vec![0; ControlMessage::frame_length(header).expect("in bounds")];
        lanes.control.read_exact(&mut body).await.expect("the session is up");
        match ControlMessage::decode(&body) {
            Ok(ControlMessage::Addresses { own, .. }) => own,
            other => panic!("{other:?}"),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an address other than loopback"]
async fn remote_peers_get_no_address_that_is_another_machine_to_them() {
    let ip = outside().expect("an address other than loopback");
    let mut node = SwarmNode::with_seed(1, "/ip4/0.0.0.0/tcp/0").await;
    let is_outside = |address: &str| address.starts_with(&format!("/ip4/{ip}/"));
    if !is_outside(&node.addresses[0]) {
        let other = node.wait("its other address", |input| match input {
            SwarmInput::Listening { address } if is_outside(&address) => Some(address),
            _ => None,
        });
        other.await;
    }
    let port = node.addresses[0].rsplit('/').next().expect("a port").to_owned();
    let far = announced_at(&format!("/ip4/{ip}/tcp/{port}")).await;
    assert!(far.iter().any(|address| is_outside(address)), "{far:?}");
    assert!(far.iter().all(|address| scope_of(address) > AddressScope::Link), "{far:?}");
    let near = announced_at(&format!("/ip4/127.0.0.1/tcp/{port}")).await;
    assert!(near.iter().any(|address| scope_of(address) <= AddressScope::Link), "{near:?}");
}

/// Opens a connection on which nothing is ever sent.
fn silent(from: Ipv4Addr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((from, 0)).into())?;
    socket.connect(&to.into())?;
    let stream = TcpStream::from(socket);
    stream.set_nonblocking(true)?;
    Ok(stream)
}

fn is_open(stream: &TcpStream) -> bool {
    stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_network_cannot_take_every_slot() {
    raise_limit().expect("up to the maximum it may be raised");
    let mut node = SwarmNode::with_seed(1, "/ip4/127.0.0.1/tcp/0").await;
    let port = node.addresses[0].rsplit('/').next().and_then(|port| port.parse().ok()).expect("a port");
    let to = SocketAddr::from(([127, 0, 0, 1], port));
    let [is_full, stop] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    let crowd = std::thread::spawn({
        let is_full = Arc::clone(&is_full);
        let stop = Arc::clone(&stop);
        move || {
            let mut open: Vec<TcpStream> = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                let before = open.len();
                open.retain(is_open);
                is_full.fetch_or(open.len() < before, Ordering::Relaxed);
                open.extend((open.len()..400).map_while(|_| silent(Ipv4Addr::new(127, 0, 0, 2), to).ok()));
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    });
    within("the first that is refused", async {
        while !is_full.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    let mut other = SwarmNode::with_seed(2, "/ip4/127.0.0.1/tcp/0").await;
    other.dial(&node.peer, &node.addresses).await;
    assert_eq!(other.connected().await, node.peer);
    assert_eq!(node.connected().await, other.peer);
    stop.store(true, Ordering::Relaxed);
    crowd.join().expect("no panic");
}
