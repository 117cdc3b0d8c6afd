//! NAT traversal with real nodes on networks of their own: which nodes connect, and whether pieces use those
//! connections.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use serde_json::Value;
use updraft_api::views::StatusView;
use updraft_tests::noise;
use updraft_tests::process::{NodeProcess, print_note, until, write};
use updraft_tests::routers::{ForwardingProtocol, RouterKind, TestInternet, find_miniupnpd};

use crate::PROGRAM;

/// Routers that let each other's machines connect.
const ROUTERS: [RouterKind; 4] =
    [RouterKind::SamePort, RouterKind::OtherPort, RouterKind::Firewall, RouterKind::Double];

fn internet() -> TestInternet {
    TestInternet::new().expect("a host that can run routers")
}

/// Like `internet`, with routers that can forward ports.
fn internet_with_ports() -> TestInternet {
    find_miniupnpd().expect("a host that can forward ports");
    internet()
}

/// A seed that everybody reaches, and its ticket.
fn seed(internet: &mut TestInternet, scratch: &Path) -> (NodeProcess, String) {
    let data_dir = scratch.join("seed");
    PROGRAM.run(&data_dir, ["init", "--product", "app"]).succeeded();
    let site = internet.site(RouterKind::Open);
    let seed = internet.start(site, PROGRAM, &data_dir, ["seed"]);
    let ticket = seed.ticket(&[]);
    (seed, ticket)
}

fn peer(internet: &mut TestInternet, site: usize, data_dir: &Path, ticket: &str) -> NodeProcess {
    internet.start(site, PROGRAM, data_dir, ["peer", "--join", ticket, "--mirror", "app"])
}

#[test]
#[ignore = "needs root, nftables and IPv6"]
fn nodes_of_one_link_find_each_other_though_nobody_answers_where_the_ticket_says() {
    let mut internet = internet();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let site = internet.site(RouterKind::SamePort);
    let data_dir = scratch.path().join("seed");
    PROGRAM.run(&data_dir, ["init", "--product", "app"]).succeeded();
    let seed = internet.start(site, PROGRAM, &data_dir, ["seed", "--mdns", "--listen", "/ip6/::/tcp/0"]);
    internet.run(site, 0, "ip addr add fd00::2/64 dev eth0 nodad").succeeded();
    let ticket = seed.ticket(&["/ip4/203.0.113.1/tcp/4880".to_owned()]);
    let arguments = ["peer", "--join", &ticket, "--mdns"];
    // Each has addresses of one kind only.
    let over_ipv4 = internet.start(site, PROGRAM, &scratch.path().join("ipv4"), arguments);
    let over_ipv6 = internet.start_without_ipv4(site, PROGRAM, &scratch.path().join("ipv6"), arguments);
    for peer in [&over_ipv4, &over_ipv6] {
        peer.until("the seed's head", |status| status.repository.head.is_some());
    }
}

#[test]
#[ignore = "needs root and nftables"]
fn a_peer_whose_address_changes_is_back_at_once() {
    let mut internet = internet();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let (seed, ticket) = seed(&mut internet, scratch.path());
    // The system reports a lost address only to nodes that listen on all addresses.
    let arguments = ["peer", "--join", &ticket, "--mirror", "app", "--listen", "/ip4/0.0.0.0/tcp/0", "--verbose"];
    let peer = internet.start(0, PROGRAM, &scratch.path().join("peer"), arguments);
    peer.until("the seed's head", |status| status.repository.head.is_some());
    internet.run(0, 1, "ip addr del 11.19.0.3/24 dev eth0; ip addr add 11.19.0.99/24 dev eth0").succeeded();
    // Without this the connection would end, too, once the system gives it up.
    until("the end of the connection of the old address", || {
        peer.log().contains("this machine no longer has the address of the connection").then_some(())
    });
    publish(&seed, scratch.path(), b"new");
    peer.until("the release", holds);
}

#[test]
#[ignore = "needs root and nftables"]
fn a_seed_is_reached_at_an_address_that_it_got_after_its_start() {
    let mut internet = internet();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let site = internet.site(RouterKind::Open);
    let data_dir = scratch.path().join("seed");
    PROGRAM.run(&data_dir, ["init", "--product", "app"]).succeeded();
    let late = "/ip4/11.19.0.77/tcp/4880";
    let seed = internet.start(site, PROGRAM, &data_dir, ["seed", "--listen", late]);
    internet.run(site, 0, "ip addr add 11.19.0.77/24 dev eth0").succeeded();
    let peer = peer(&mut internet, site, &scratch.path().join("peer"), &seed.ticket(&[late.to_owned()]));
    peer.until("the seed's head", |status| status.repository.head.is_some());
}

/// Publishes 1.0.0 of `app`.
fn publish(seed: &NodeProcess, scratch: &Path, content: &[u8]) {
    let release = scratch.join("release.bin");
    write(&release, content);
    seed.publish(&release, "1.0.0", &[]);
}

fn holds(status: &StatusView) -> bool {
    status.subscriptions[0].installed.as_deref() == Some("1.0.0")
}

#[test]
#[ignore = "needs root and nftables"]
fn peers_behind_routers_connect_and_exchange_pieces() {
    let mut internet = internet();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let (seed, ticket) = seed(&mut internet, scratch.path());
    // The first peer is one that everybody reaches. It sees the others at ports that lead nowhere.
    let sites: Vec<usize> = [RouterKind::Open].iter().chain(&ROUTERS).map(|router| internet.site(*router)).collect();
    // One site has a second machine. The first one has taken the port, so that the router gives another one to the second.
    let sites = sites.iter().chain(&sites[1..2]).enumerate();
    let peers: Vec<NodeProcess> = sites
        .map(|(number, site)| peer(&mut internet, *site, &scratch.path().join(format!("peer-{number}")), &ticket))
        .collect();
    for peer in &peers {
        peer.until("sessions with the seed and all others", |status| status.connected_peers == peers.len() as u64);
    }
    publish(&seed, scratch.path(), &noise("routers", 8 << 20));
    let mut from_peers = 0;
    for peer in &peers {
        from_peers += peer.until("the release", holds).transfer.bytes_from_peers;
    }
    assert!(from_peers > 0, "everything came from the seed");
}

#[test]
#[ignore = "needs root and nftables"]
fn a_public_peer_is_the_rendezvous_while_the_seed_is_down() {
    let mut internet = internet();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let (mut seed, ticket) = seed(&mut internet, scratch.path());
    // These routers change the port. Only a peer that was dialled from the listening port sees the right one.
    let sites = [RouterKind::Open, RouterKind::OtherPort, RouterKind::OtherPort, RouterKind::OtherPort]
        .map(|one| internet.site(one));
    let mut start =
        |number: usize| peer(&mut internet, sites[number], &scratch.path().join(number.to_string()), &ticket);
    let mut peers: Vec<NodeProcess> = (0..sites.len()).map(&mut start).collect();
    for peer in &peers {
        peer.until("sessions with the seed and all others", |status| status.connected_peers == 4);
    }
    peers.pop().expect("the last one").terminate();
    seed.terminate();
    for peer in &peers {
        peer.until("sessions with the two others", |status| status.connected_peers == 2);
    }
    // The machine that starts again knows the public peer from before.
    let back = start(3);
    back.until("sessions with all others", |status| status.connected_peers == 3);
}

#[test]
#[ignore = "needs root, nftables and miniupnpd"]
fn a_forwarded_port_helps_where_hole_punching_does_not() {
    let mut internet = internet_with_ports();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let (_seed, ticket) = seed(&mut internet, scratch.path());
    let sites = [ForwardingProtocol::Pcp, ForwardingProtocol::NatPmp, ForwardingProtocol::Upnp].map(|protocol| {
        let site = internet.site(RouterKind::Symmetric);
        internet.forward_ports(site, protocol);
        site
    });
    let arguments = ["peer", "--join", &ticket, "--mirror", "app", "--map-port"];
    let mut start = |site, name| internet.start(site, PROGRAM, &scratch.path().join(name), arguments);
    let mut peers: Vec<NodeProcess> =
        sites.iter().zip(["a", "b", "c"]).map(|(site, name)| start(*site, name)).collect();
    // All of them listen on port 4880, so that the second one of a site needs another outer port.
    peers.extend(sites.iter().zip(["d", "e", "f"]).map(|(site, name)| start(*site, name)));
    let mut addresses: Vec<String> = Vec::new();
    for peer in &peers {
        peer.until("sessions with all others", |status| status.connected_peers == peers.len() as u64);
        let status = peer.until("a forwarded port", |status| status.reachability.forwarded_address.is_some());
        addresses.extend(status.reachability.forwarded_address);
    }
    addresses.sort_unstable();
    addresses.dedup();
    assert_eq!(addresses.len(), peers.len(), "{addresses:?}");
    for peer in &mut peers {
        peer.terminate();
    }
    until("the end of all forwarded ports", || {
        sites.iter().all(|site| internet.forwarded_ports(*site) == 0).then_some(())
    });
}

#[test]
#[ignore = "needs root, nftables and miniupnpd"]
fn a_port_of_a_router_behind_another_one_does_not_help() {
    let mut internet = internet_with_ports();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let (_seed, ticket) = seed(&mut internet, scratch.path());
    let site = internet.site(RouterKind::Double);
    internet.forward_ports(site, ForwardingProtocol::Upnp);
    let arguments = ["peer", "--join", &ticket, "--mirror", "app", "--map-port"];
    let peer = internet.start(site, PROGRAM, &scratch.path().join("peer"), arguments);
    peer.until("the reason", |status| {
        let error = status.reachability.forwarding_error.as_deref();
        error.is_some_and(|text| text.contains("another router is in front of it"))
    });
}

#[test]
#[ignore = "needs root and nftables"]
fn forged_port_mappings_send_nobody_to_a_victim_and_keep_nobody_apart() {
    let mut internet = internet();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let site = internet.site(RouterKind::Open);
    let victim = internet.bystander(site);
    let Ok(SocketAddr::V4(address)) = victim.local_addr() else { panic!("it listens over IPv4") };
    let sites = [RouterKind::Open, RouterKind::SamePort, RouterKind::OtherPort].map(|router| {
        let site = internet.site(router);
        internet.forge_mappings(site, address);
        site
    });
    let data_dir = scratch.path().join("seed");
    PROGRAM.run(&data_dir, ["init", "--product", "app"]).succeeded();
    let mut seed = internet.start(sites[0], PROGRAM, &data_dir, ["seed", "--map-port"]);
    let ticket = seed.ticket(&seed.status().listen);
    let arguments = ["peer", "--join", &ticket, "--mirror", "app", "--map-port"];
    let peers = [(sites[1], "a"), (sites[2], "b")]
        .map(|(site, name)| internet.start(site, PROGRAM, &scratch.path().join(name), arguments));
    for node in peers.iter().chain([&seed]) {
        node.until("sessions with both others", |status| status.connected_peers == 2);
        node.until("doubts about the router", |status| {
            let error = status.reachability.forwarding_error.as_deref();
            error.is_some_and(|text| text.contains("at another address than the router says"))
        });
    }
    seed.terminate();
    seed.restart();
    // Their routers let no dial in. So they dial the seed, at all addresses at which they know it.
    seed.until("its peers", |status| status.connected_peers == 2);
    publish(&seed, scratch.path(), b"new");
    for peer in &peers {
        peer.until("the release", holds);
    }
    victim.set_nonblocking(true).expect("it is open");
    let dialled = victim.accept().map(|(_, by)| by);
    assert!(dialled.is_err(), "{dialled:?} dialled the victim");
}

/// Milliseconds from the session with the seed until there are sessions with all `others`.
fn milliseconds_to_connect(peer: &NodeProcess, others: usize) -> i64 {
    until("sessions with the other peers", || {
        let answer = peer.json(["peers"]);
        let (seeds, peers): (Vec<_>, Vec<_>) =
            answer["peers"].as_array()?.iter().partition(|row| row["standing"] == "seed");
        let connected = |row: &Value| row["connected_ms"].as_i64();
        let last = peers.iter().filter_map(|row| connected(row)).min()?;
        if peers.len() != others {
            return None;
        }
        Some(connected(seeds.first()?)? - last)
    })
}

/// Connects new machines beside `beside` others, and with one behind another router.
fn measure(one: RouterKind, other: RouterKind, beside: usize) {
    const ATTEMPTS: usize = 10;
    let mut internet = internet();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let (_seed, ticket) = seed(&mut internet, scratch.path());
    let sites = [internet.site(one), internet.site(other)];
    let mut start = |site: usize, name: &str| peer(&mut internet, sites[site], &scratch.path().join(name), &ticket);
    let mut others = vec![start(0, "first")];
    others.extend((0..beside).map(|number| start(1, &format!("beside-{number}"))));
    let attempts = 0..ATTEMPTS;
    let mut times: Vec<i64> =
        attempts.map(|attempt| milliseconds_to_connect(&start(1, &format!("peer-{attempt}")), others.len())).collect();
    times.sort_unstable();
    print_note(&format!("{one:?} and {other:?} with {beside} beside: {times:?} ms"));
    assert!(times[ATTEMPTS - 2] < 1_000, "{one:?} and {other:?} with {beside} beside: {times:?} ms");
}

#[test]
#[ignore = "measurement: how fast each pair of routers connects"]
fn every_pair_of_routers_connects_at_the_first_attempt() {
    for (number, one) in ROUTERS.into_iter().enumerate() {
        for other in &ROUTERS[number..] {
            measure(one, *other, 0);
            measure(one, *other, 1);
        }
    }
}

/// Publishes 64 MiB for two sites with four peers each. Compares the time with what the link of the seed needs for one
/// copy. With these links, nothing can be faster.
fn share(one: RouterKind, other: RouterKind) {
    const BYTES: u32 = 64 << 20;
    /// Mbit/s.
    const UPLOAD: u32 = 20;
    let mut internet = internet();
    internet.limit_links(UPLOAD, 100);
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let (seed, ticket) = seed(&mut internet, scratch.path());
    let sites = [internet.site(one), internet.site(other)];
    let mut start =
        |number: usize| peer(&mut internet, sites[number % 2], &scratch.path().join(format!("peer-{number}")), &ticket);
    let peers: Vec<NodeProcess> = (0..8).map(&mut start).collect();
    for peer in &peers {
        peer.until("sessions with the seed and all others", |status| status.connected_peers == peers.len() as u64);
    }
    let content = noise("sites behind routers", BYTES as usize);
    let began = Instant::now();
    publish(&seed, scratch.path(), &content);
    for peer in &peers {
        peer.until("the release", holds);
    }
    let least_seconds = f64::from(BYTES) * 8.0 / f64::from(UPLOAD * 1_000_000);
    let time = began.elapsed().as_secs_f64() / least_seconds;
    let copies = seed.status().transfer.bytes_out * 100 / u64::from(BYTES);
    print_note(&format!("{one:?} and {other:?}: {time:.2} T*, {copies} % of a copy from the seed"));
    assert!(time < 1.3 && copies < 130, "{one:?} and {other:?}: {time:.2} T*, {copies} % of a copy from the seed");
}

#[test]
#[ignore = "measurement: how fast two sites behind each pair of routers have a release"]
fn two_sites_behind_routers_share_a_release() {
    for (number, one) in ROUTERS.into_iter().enumerate() {
        for other in &ROUTERS[number..] {
            share(one, *other);
        }
    }
}
