//! Tests that need their own network namespace, in which they can change addresses.

use std::process::Command;

use updraft_engine::io::SwarmInput;

use super::harness::SwarmNode;

const HAS_OWN_NETWORK: &str = "UPDRAFT_TEST_HAS_OWN_NETWORK";

fn ip(arguments: &str) {
    let ended = Command::new("ip").args(arguments.split(' ')).output().expect("iproute2");
    assert!(ended.status.success(), "ip {arguments}: {ended:?}");
}

/// Runs in the process that the test below starts.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "subprocess: another test runs it"]
async fn change_the_mask_here() {
    assert!(std::env::var_os(HAS_OWN_NETWORK).is_some(), "this would change the network of the host");
    ip("link set lo up");
    ip("addr add 192.0.2.1/32 dev lo");
    let mut node = SwarmNode::with_seed(1, "/ip4/0.0.0.0/tcp/0").await;
    ip("addr add 192.0.2.1/24 dev lo");
    ip("addr del 192.0.2.1/32 dev lo");
    ip("addr add 192.0.2.2/32 dev lo");
    let last = node.wait("the last address", |input| match input {
        SwarmInput::ListenerClosed { address, .. } => panic!("the machine still has {address}"),
        SwarmInput::Listening { address } => address.starts_with("/ip4/192.0.2.2/").then_some(()),
        _ => None,
    });
    last.await;
    ip("addr del 192.0.2.1/24 dev lo");
    let gone = node.wait("the end of an address", |input| match input {
        SwarmInput::ListenerClosed { address, .. } => Some(address),
        _ => None,
    });
    assert!(gone.await.starts_with("/ip4/192.0.2.1/"));
}

#[test]
#[ignore = "needs root and iproute2"]
fn an_address_whose_mask_changes_stays() {
    let mut unshare = Command::new("unshare");
    unshare.arg("-n").arg(std::env::current_exe().expect("this test"));
    unshare.args(["--ignored", "--exact", "swarm::tests::own_network::change_the_mask_here"]).env(HAS_OWN_NETWORK, "1");
    let ended = unshare.output().expect("util-linux");
    assert!(String::from_utf8_lossy(&ended.stdout).contains("1 passed"), "{ended:?}");
}
