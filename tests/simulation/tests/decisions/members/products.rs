//! A machine whose ticket names products gets nothing of others.

use updraft_engine::Engine;
use updraft_engine::io::{Effect, Input, Now, SwarmEffect, SwarmInput};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::LEAF_BYTES;
use updraft_protocol::members::{Member, TicketClaims};
use updraft_protocol::meta::{MetaFile, MetaRequest};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::{BlockRange, ControlMessage, Hello};
use updraft_simulation::disk::config;
use updraft_simulation::repository::members::{claims, member, member_with};
use updraft_simulation::repository::{TestRepository, release};

use super::{are_connected, fleet};

/// A ticket for this product alone.
fn only(product: &str) -> TicketClaims {
    TicketClaims { products: [product.parse().expect("a name")].into(), ..claims("acme") }
}

#[test]
fn a_machine_with_a_ticket_for_one_product_gets_no_byte_of_another() {
    let (mut network, mut repository) = fleet(2);
    let customer = network.add_by(&repository, &only("app"));
    let other = network.add_by(&repository, &only("tool"));
    assert!(network.run_until(30_000, |n| are_connected(n, 0..=other)));
    network.publish(&mut repository, "1.0.0", &[7; 16_000]);
    assert!(network.run_until(30_000, |n| (1..=customer).all(|node| n.has_installed(node, "1.0.0"))));
    network.run_until(30_000, |_| false);
    let view = network.engine(0).catalog().expect("a seed has a set");
    assert_eq!(network.pieces(other, &view.releases[0].artifact), 0);
    assert_eq!(network.head_version(other), network.head_version(0), "all see what there is");
}

/// What a node that has a release of `app` tells a neighbour, which asks for it in every way. `other`: a product that has
/// the same file.
fn answers(member: Member, other: Option<&str>) -> Vec<String> {
    let wall = UtcTime::from_unix(1_800_000_000);
    let peer = |n: u8| PeerId::from_bytes(&[n; 8]).expect("in bounds");
    let mut repository = TestRepository::new(wall);
    let bytes = vec![7; 100_000];
    let manifest = repository.publish("1.0.0", &bytes, wall);
    if let Some(other) = other {
        repository.add_product(&other.parse().expect("a name"), wall);
        repository.add(&release(other, "1.0.0", &bytes).0, wall);
        repository.sign(wall);
    }
    let artifact = *manifest.artifact();
    let count = manifest.piece_count();
    let mut now = Now { wall, mono_ms: 0 };
    let (mut engine, _) = repository.disk().start(config(peer(1), &repository, false), now, |found| {
        found.artifacts.push((manifest.clone(), Some(Bitmap::full(count))));
    });

    let thief = peer(2);
    let address = "/ip4/192.0.2.1/tcp/1".to_owned();
    let say = |message| SwarmInput::Control { peer: peer(2), message };
    let have = Bitmap::empty(count).as_bytes().to_vec();
    let block = BlockRange::new(0, LEAF_BYTES).expect("a good block");
    let list = MetaFile::Manifest { sha256: Digest::of(&manifest.encode()) };
    let request = MetaRequest { repository: repository.id, file: list, limit: None };
    let inputs = [
        SwarmInput::Connected { peer: thief.clone(), address, outbound: false, member },
        say(ControlMessage::Hello(Hello { root_version: 1, timestamp_version: 2, ..Hello::default() })),
        say(ControlMessage::Announce { handle: 0, artifact, wants: true, have }),
        say(ControlMessage::FetchIntent { handle: 0, rank: 1, pieces: vec![0] }),
        say(ControlMessage::Request { handle: 0, block }),
        SwarmInput::MetaRequested { channel: 1, peer: thief, request },
    ];
    let mut told = Vec::new();
    let mut hear = |engine: &mut Engine, input, now| {
        told.extend(engine.handle(input, now).into_iter().filter_map(|effect| match effect {
            Effect::Swarm(SwarmEffect::SendBlock { .. }) => Some("a block".to_owned()),
            Effect::RespondFromStore { .. } => Some("its piece list".to_owned()),
            Effect::Swarm(SwarmEffect::Control {
                message: ControlMessage::Announce { .. } | ControlMessage::Have { .. },
                ..
            }) => Some("what it has".to_owned()),
            _ => None,
        }));
    };
    for input in inputs {
        hear(&mut engine, Input::Swarm(input), now);
    }
    for _ in 0..20 {
        now.mono_ms += 100;
        hear(&mut engine, Input::Tick, now);
    }
    told.sort_unstable();
    told.dedup();
    told
}

#[test]
fn a_customer_who_asks_for_another_product_all_the_same_is_told_nothing_of_it() {
    let everything = ["a block", "its piece list", "what it has"];
    assert_eq!(answers(member(), None), everything);
    assert_eq!(answers(member_with(only("app")), None), everything);
    assert!(answers(member_with(only("tool")), None).is_empty());
    assert_eq!(answers(member_with(only("tool")), Some("tool")), everything, "it is a release of both");
}
