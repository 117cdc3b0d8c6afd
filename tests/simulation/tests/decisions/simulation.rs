//! Fleets in virtual time: the engine of a real node, links and stores that are models.

use std::collections::{BTreeMap, BTreeSet};

use updraft_engine::EngineConfig;
use updraft_engine::io::{Effect, EventKind, Input, Now, OperatorCommand, RollbackOptions, SaveItem, StoreEffect};
use updraft_protocol::names::Product;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::TopRole;
use updraft_simulation::disk::{StoredFiles, config};
use updraft_simulation::repository::{SignedRoles, TestRepository};
use updraft_simulation::virtual_network::VirtualNetwork;

fn me() -> PeerId {
    PeerId::from_bytes(&[1; 38]).expect("as long as a peer id")
}

fn artifact(mebibytes: usize, salt: u8) -> Vec<u8> {
    let mut state = 0x9e37_79b9_u32.wrapping_add(u32::from(salt));
    let mut bytes = Vec::with_capacity(mebibytes << 20);
    while bytes.len() < mebibytes << 20 {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        bytes.extend_from_slice(&state.to_be_bytes());
    }
    bytes
}

fn fleet(peers: usize, random_seed: u64) -> (VirtualNetwork, TestRepository) {
    let mut network = VirtualNetwork::new(random_seed);
    let repository = TestRepository::new(network.wall());
    for _ in 0..=peers {
        network.add(&repository, true);
    }
    (network, repository)
}

fn all_installed(network: &VirtualNetwork, peers: std::ops::RangeInclusive<usize>, version: &str) -> bool {
    peers.clone().all(|peer| network.has_installed(peer, version))
}

#[test]
fn a_release_reaches_every_peer() {
    let (mut network, mut repository) = fleet(8, 1);
    assert!(network.run_until(5_000, |n| (1..=8).all(|peer| n.head_version(peer) == 1)), "peers never joined");
    network.publish(&mut repository, "1.0.0", &artifact(16, 1));
    let done = network.run_until(60_000, |n| all_installed(n, 1..=8, "1.0.0"));
    assert!(done, "not installed everywhere: {:?}", network.events(1));
}

#[test]
fn a_peer_on_a_metered_network_installs_and_uploads_nothing_until_it_leaves() {
    let (mut network, mut repository) = fleet(2, 2);
    assert!(network.run_until(5_000, |n| (1..=2).all(|peer| n.head_version(peer) == 1)));
    network.input(1, Input::Metered(true));
    network.disconnect(2);
    network.publish(&mut repository, "1.0.0", &artifact(1, 1));
    assert!(network.run_until(20_000, |n| n.has_installed(1, "1.0.0")));
    network.disconnect(0);
    network.reconnect(2);
    assert!(!network.run_until(120_000, |n| n.has_installed(2, "1.0.0")));
    assert_eq!(network.head_version(2), network.head_version(1), "metadata still spreads");
    network.input(1, Input::Metered(false));
    assert!(network.run_until(120_000, |n| n.has_installed(2, "1.0.0")));
}

#[test]
fn a_peer_that_was_cut_off_is_current_seconds_after_it_is_back() {
    let (mut network, mut repository) = fleet(3, 2);
    assert!(network.run_until(5_000, |n| (1..=3).all(|peer| n.head_version(peer) == 1)));
    network.disconnect(3);
    network.publish(&mut repository, "1.0.0", &artifact(1, 1));
    assert!(network.run_until(20_000, |n| all_installed(n, 1..=2, "1.0.0")));
    assert!(!network.has_installed(3, "1.0.0"));
    network.run_until(60_000, |_| false);
    network.reconnect(3);
    assert!(network.run_until(12_000, |n| n.has_installed(3, "1.0.0")), "{:?}", network.events(3));
}

#[test]
fn a_release_is_there_within_seconds() {
    let (mut network, mut repository) = fleet(3, 6);
    assert!(network.run_until(5_000, |n| (1..=3).all(|peer| n.head_version(peer) == 1)));
    network.publish(&mut repository, "1.0.0", &artifact(1, 1));
    assert!(network.run_until(6_000, |n| all_installed(n, 1..=3, "1.0.0")), "{:?}", network.events(1));
}

#[test]
fn peers_go_on_updating_each_other_without_the_seed() {
    let (mut network, mut repository) = fleet(4, 3);
    assert!(network.run_until(5_000, |n| (1..=4).all(|peer| n.head_version(peer) == 1)));
    network.disconnect(4);
    network.publish(&mut repository, "1.0.0", &artifact(2, 1));
    assert!(network.run_until(20_000, |n| all_installed(n, 1..=3, "1.0.0")));
    network.disconnect(0);
    network.reconnect(4);
    assert!(network.run_until(30_000, |n| n.has_installed(4, "1.0.0")), "{:?}", network.events(4));
}

#[test]
fn updates_follow_one_another_and_the_last_one_wins() {
    let (mut network, mut repository) = fleet(3, 5);
    assert!(network.run_until(5_000, |n| (1..=3).all(|peer| n.head_version(peer) == 1)));
    for (patch, salt) in (0..5).zip(1..) {
        network.publish(&mut repository, &format!("1.0.{patch}"), &artifact(4, salt));
        network.run_until(300, |_| false);
    }
    assert!(network.run_until(60_000, |n| all_installed(n, 1..=3, "1.0.4")), "{:?}", network.events(1));
}

#[test]
fn one_seed_of_randomness_makes_one_run() {
    let run = || {
        let (mut network, mut repository) = fleet(5, 77);
        network.run_until(3_000, |_| false);
        network.publish(&mut repository, "1.0.0", &artifact(4, 1));
        network.run_until(30_000, |n| all_installed(n, 1..=5, "1.0.0"));
        (network.elapsed_ms(), (0..=5).map(|node| network.events(node).to_vec()).collect::<Vec<_>>())
    };
    assert_eq!(run(), run());
}

#[test]
fn a_log_of_inputs_replays_a_whole_run() {
    let mut network = VirtualNetwork::new(78).recorded();
    let mut repository = TestRepository::new(network.wall());
    for _ in 0..=3 {
        network.add(&repository, true);
    }
    assert!(network.run_until(5_000, |n| (1..=3).all(|peer| n.head_version(peer) == 1)));
    network.publish(&mut repository, "1.0.0", &artifact(1, 1));
    assert!(network.run_until(20_000, |n| all_installed(n, 1..=3, "1.0.0")));
    let product = "app".parse::<Product>().expect("a name");
    let reason = "not on a friday".to_owned();
    network.command(1, OperatorCommand::Hold { product: product.clone(), version: None, reason });
    network.publish(&mut repository, "1.1.0", &artifact(1, 2));
    assert!(network.run_until(20_000, |n| all_installed(n, 2..=3, "1.1.0")));
    network.command(
        2,
        OperatorCommand::RollBack {
            product: product.clone(),
            options: RollbackOptions { hold: true, ..RollbackOptions::default() },
            kept: BTreeMap::new(),
            request_id: 1,
        },
    );
    assert!(network.run_until(5_000, |n| n.has_installed(2, "1.0.0")));
    assert!(!network.has_installed(1, "1.1.0"), "it is held");
    network.command(1, OperatorCommand::Unhold { product, version: None });
    assert!(network.run_until(20_000, |n| n.has_installed(1, "1.1.0")));
    for node in 0..=3 {
        network.replay(node);
    }
}

#[test]
fn a_split_view_is_found_spreads_stops_installs_and_ends_with_a_new_key() {
    let (mut network, mut repository) = fleet(5, 11);
    assert!(network.run_until(5_000, |n| (1..=5).all(|peer| n.head_version(peer) == 1)));
    // An attacker with the timestamp key shows an isolated node another head 2 than the others have.
    network.disconnect(5);
    let mut fork = repository.clone();
    fork.sign(network.wall().plus_seconds(1));
    network.load_metadata(5, &fork);
    network.publish(&mut repository, "1.0.0", &artifact(1, 1));
    assert!(network.run_until(20_000, |n| all_installed(n, 1..=4, "1.0.0")));
    assert_eq!((network.head_version(5), network.head_version(1)), (2, 2));

    network.reconnect(5);
    let warned = |n: &VirtualNetwork| (0..=5).all(|node| n.emitted(node, EventKind::Equivocation));
    assert!(network.run_until(20_000, warned), "{:?}", network.events(1));
    for node in 0..=5 {
        let found = &network.engine(node).catalog().expect("joined").contradictions;
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].versions, (2, 2));
    }

    network.publish(&mut repository, "1.1.0", &artifact(1, 2));
    network.run_until(60_000, |_| false);
    assert!((1..=5).all(|peer| !network.has_installed(peer, "1.1.0")), "installed in spite of the proof");

    repository.rotate(TopRole::Timestamp, network.wall());
    repository.sign(network.wall());
    network.load_metadata(0, &repository);
    let done = network.run_until(60_000, |n| all_installed(n, 1..=5, "1.1.0"));
    assert!(done, "{:?}", network.events(5));
    for node in 0..=5 {
        assert!(network.engine(node).catalog().expect("joined").contradictions.is_empty());
        assert!(network.emitted(node, EventKind::EquivocationCleared));
    }
}

#[test]
fn a_node_that_joins_later_receives_the_proof() {
    let (mut network, mut repository) = fleet(2, 12);
    assert!(network.run_until(5_000, |n| (1..=2).all(|peer| n.head_version(peer) == 1)));
    network.disconnect(2);
    let mut fork = repository.clone();
    fork.sign(network.wall().plus_seconds(1));
    network.load_metadata(2, &fork);
    network.publish(&mut repository, "1.0.0", &artifact(1, 1));
    assert!(network.run_until(20_000, |n| n.has_installed(1, "1.0.0")));
    network.reconnect(2);
    assert!(network.run_until(20_000, |n| n.emitted(1, EventKind::Equivocation)));
    let late = network.add(&repository, true);
    assert!(network.run_until(20_000, |n| n.emitted(late, EventKind::Equivocation)), "{:?}", network.events(late));
    network.run_until(20_000, |_| false);
    assert!(!network.has_installed(late, "1.0.0"));
}

#[test]
fn a_node_with_an_old_root_is_brought_forward_by_its_neighbours() {
    let (mut network, mut repository) = fleet(3, 13);
    assert!(network.run_until(5_000, |n| (1..=3).all(|peer| n.head_version(peer) == 1)));
    network.disconnect(3);
    for _ in 0..3 {
        repository.rotate(TopRole::Timestamp, network.wall());
        repository.sign(network.wall());
        network.load_metadata(0, &repository);
    }
    assert!(network.run_until(20_000, |n| (1..=2).all(|peer| n.engine(peer).root_version() == 4)));
    network.disconnect(0);
    network.reconnect(3);
    assert!(network.run_until(20_000, |n| n.engine(3).root_version() == 4), "{:?}", network.events(3));
    assert!((1..=3).all(|node| !network.emitted(node, EventKind::PeerBlamed)));
}

#[test]
fn a_seed_raises_an_alarm_when_somebody_else_signs_with_its_keys() {
    let (mut network, mut repository) = fleet(2, 15);
    assert!(network.run_until(5_000, |n| (1..=2).all(|peer| n.head_version(peer) == 1)));
    network.publish(&mut repository, "1.0.0", &artifact(1, 1));
    assert!(network.run_until(20_000, |n| all_installed(n, 1..=2, "1.0.0")));
    assert!(!network.emitted(0, EventKind::Alarm), "its own heads are no news");
    repository.sign(network.wall().plus_seconds(1));
    network.load_metadata(2, &repository);
    assert!(network.run_until(20_000, |n| n.head_version(0) == 3));
    assert!(network.emitted(0, EventKind::Alarm), "{:?}", network.events(0));
}

#[test]
fn proof_against_a_key_survives_a_restart() {
    let now = Now { wall: UtcTime::from_unix(1_800_000_000), mono_ms: 0 };
    let repository = TestRepository::new(now.wall);
    let mut disk = repository.disk();
    let start = |disk: &StoredFiles| disk.start(config(me(), &repository, true), now, |_| {}).0;
    let mut engine = start(&disk);
    for seconds in [1, 2] {
        let SignedRoles { head, files, .. } = repository.clone().sign(now.wall.plus_seconds(seconds));
        for effect in engine.handle(Input::Published { head, files }, now) {
            let Effect::Store(StoreEffect::Save(saves)) = effect else { continue };
            disk.metadata.extend(saves.into_iter().filter_map(|save| match save {
                SaveItem::Metadata { name, bytes } => Some((name, bytes)),
                SaveItem::Target { .. } | SaveItem::Memory(_) | SaveItem::Original => None,
            }));
        }
    }
    assert_eq!(engine.catalog().expect("owned").contradictions.len(), 1);
    let again = start(&disk);
    assert_eq!(again.catalog().expect("owned").contradictions, engine.catalog().expect("owned").contradictions);
}

#[test]
fn a_seed_restored_from_a_backup_adopts_its_peers_head_and_never_forks() {
    let (mut network, mut repository) = fleet(4, 6);
    assert!(network.run_until(5_000, |n| (1..=4).all(|peer| n.head_version(peer) == 1)));
    let backup = repository.clone();
    for (version, salt) in [("1.0.0", 1), ("1.1.0", 2)] {
        network.publish(&mut repository, version, &artifact(1, salt));
        assert!(network.run_until(30_000, |n| all_installed(n, 1..=4, version)));
    }
    network.restore_seed(&backup);
    assert_eq!(network.head_version(0), 1, "the backup is old");
    assert!(!network.may_sign());
    assert!(network.run_until(9_000, VirtualNetwork::may_sign), "{:?}", network.events(0));
    assert_eq!(network.head_version(0), 3, "it adopted the head before it might sign");
    assert!(network.emitted(0, EventKind::HeadAdopted));
    network.sign_again();
    assert!(network.run_until(30_000, |n| (0..=4).all(|node| n.head_version(node) == 4)));
    let forks = (0..=4).filter(|node| network.emitted(*node, EventKind::Equivocation)).count();
    assert_eq!(forks, 0, "{:?}", network.events(1));
}

#[test]
fn a_restored_seed_that_reaches_nobody_signs_nothing_until_a_peer_comes_or_the_operator_says_so() {
    let (mut network, mut repository) = fleet(2, 7);
    assert!(network.run_until(5_000, |n| (1..=2).all(|peer| n.head_version(peer) == 1)));
    let old = repository.clone();
    network.publish(&mut repository, "1.0.0", &artifact(1, 1));
    assert!(network.run_until(30_000, |n| all_installed(n, 1..=2, "1.0.0")));
    for peer in 1..=2 {
        network.disconnect(peer);
    }
    network.restore_seed(&old);
    assert!(!network.run_until(600_000, VirtualNetwork::may_sign), "no time that passes makes its metadata newer");
    assert!(network.emitted(0, EventKind::MetadataDistrusted));
    // Nor does it know which tickets were closed.
    let newcomer = network.add(&old, true);
    assert!(!network.run_until(30_000, |n| !n.is_alone(newcomer)));
    network.reconnect(1);
    network.reconnect(2);
    assert!(network.run_until(60_000, VirtualNetwork::may_sign), "{:?}", network.events(0));
    assert_eq!(network.head_version(0), 2, "it took over what its peers held");
    network.sign_again();
    assert!(network.run_until(60_000, |n| (0..=newcomer).all(|node| n.head_version(node) == 3)));
    assert!((0..=newcomer).all(|node| !network.emitted(node, EventKind::Equivocation)), "{:?}", network.events(1));

    // Without a peer to query, the operator decides.
    network.restore_seed(&repository);
    for peer in 1..=newcomer {
        network.disconnect(peer);
    }
    assert!(!network.run_until(60_000, VirtualNetwork::may_sign));
    network.trust_metadata();
    assert!(network.may_sign());
}

#[test]
fn a_seed_reverted_to_a_virtual_machine_snapshot_queries_its_peers_before_it_signs() {
    let (mut network, mut repository) = fleet(3, 8);
    assert!(network.run_until(5_000, |n| (0..=3).all(|node| n.head_version(node) == 1)));
    // It still runs, and has forgotten what it signed since.
    network.disconnect(0);
    repository.sign(network.wall());
    network.load_metadata(1, &repository);
    assert!(network.run_until(10_000, |n| (1..=3).all(|peer| n.head_version(peer) == 2)));
    assert!(network.may_sign());
    network.skip_days(1);
    network.run_until(200, |_| false);
    assert!(!network.may_sign());
    network.reconnect(0);
    assert!(network.run_until(20_000, VirtualNetwork::may_sign), "{:?}", network.events(0));
    assert_eq!(network.head_version(0), 2, "{:?}", network.events(0));
}

/// Seconds after its last signature at which a seed requests a new one.
fn signs_again_after_s(random_seed: u64) -> i64 {
    let signed_at = UtcTime::from_unix(1_800_000_000);
    let repository = TestRepository::new(signed_at);
    let config = EngineConfig { random_seed, ..config(me(), &repository, true) };
    let (mut engine, _) = repository.disk().start(config, Now { wall: signed_at, mono_ms: 0 }, |_| {});
    let asks = |after_s: &i64| {
        let mono_ms = u64::try_from(*after_s).expect("later") * 1_000;
        let effects = engine.handle(Input::Tick, Now { wall: signed_at.plus_seconds(*after_s), mono_ms });
        effects.iter().any(|effect| matches!(effect, Effect::Resign))
    };
    (60..12 * 3_600).step_by(60).find(asks).expect("a seed signs again")
}

#[test]
fn seeds_sign_again_after_six_hours_a_tenth_more_or_less_and_not_together() {
    let waits: Vec<i64> = (0..12).map(signs_again_after_s).collect();
    for wait_s in &waits {
        assert!((19_440..=23_760 + 60).contains(wait_s), "{wait_s}");
    }
    let distinct: BTreeSet<&i64> = waits.iter().collect();
    assert!(distinct.len() > 6, "{waits:?}");
}

/// After a clock jump, a seed gives its machines an hour to connect, which is longer than any interval between ticks.
#[test]
fn a_requested_tick_is_no_clock_jump() {
    let mut network = VirtualNetwork::new(1).with_runtime();
    let repository = TestRepository::new(network.wall());
    network.add(&repository, false);
    let machine = network.add(&repository, true);
    network.push("1.0.0", b"first");
    assert!(network.run_until(60_000, |network| network.has_installed(machine, "1.0.0")));
    network.power_off(machine);
    assert!(network.run_until(8 * 86_400_000, |network| network.emitted(0, EventKind::MachinesGone)));
}
