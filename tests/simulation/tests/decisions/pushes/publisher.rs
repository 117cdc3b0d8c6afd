//! Tests of how a publisher finds the seed for its push, and of the patches pushed with a release.

use std::sync::Arc;

use updraft_engine::io::{FailureCause, Input, OperatorCommand, SavedState, StepFailure, SwarmInput};
use updraft_engine::publish::pushed;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::SigningKey;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::members::Member;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::patch::{Patch, RecompressionSupport};
use updraft_protocol::peer::PeerId;
use updraft_protocol::push::PushResponse;
use updraft_protocol::transfer::ControlMessage;
use updraft_simulation::repository::TestKeys;
use updraft_simulation::repository::members::member;

use super::{PushSeed, is_refused, key, peer, product, release};
use crate::patches::bases::machine;

#[test]
fn a_peer_takes_no_pushes() {
    let mut node = PushSeed::engine(|config, repository| {
        config.is_seed = false;
        config.ticket = Some(repository.ticket(Vec::new()));
    });
    let pushed = node.forge(None, &key(), |_| {});
    node.connect(1);
    let PushResponse::Refused { reason } = node.push(1, &pushed.push) else { panic!("it was not refused") };
    assert!(reason.contains("online keys"), "{reason}");
}

/// A peer's announcement that it holds all or nothing of an artifact, and whether it wants it.
fn announce(artifact: &Manifest, holds: bool) -> ControlMessage {
    let count = artifact.piece_count();
    let have = if holds { Bitmap::full(count) } else { Bitmap::empty(count) };
    let artifact = *artifact.artifact();
    ControlMessage::Announce { handle: 7, artifact, wants: !holds, have: have.as_bytes().to_vec() }
}

#[test]
fn a_pushed_release_is_revealed_at_once_though_its_publisher_stays() {
    let mut seed = PushSeed::new();
    let bytes: Vec<u8> = (0_u32..1 << 20).map(|at| (at % 251) as u8).collect();
    let (release, manifest) = release("app", "2.0.0", &bytes);
    let pushed = seed.forge(Some(&release), &key(), |_| {});
    seed.push(1, &pushed.push);
    seed.deliver(1, |file| matches!(file, MetaFile::Role { .. }).then(|| pushed.file.clone()));
    seed.deliver(1, |file| matches!(file, MetaFile::Manifest { .. }).then(|| manifest.encode()));
    seed.swarm(SwarmInput::Control { peer: peer(1), message: announce(&manifest, true) });
    seed.artifact_arrives(1, &manifest);
    assert!(seed.versions().contains(&"2.0.0".to_owned()));
    seed.said.clear();
    seed.swarm(SwarmInput::Control { peer: peer(2), message: announce(&manifest, false) });
    let revealed = seed.said.iter().filter_map(|(to, message)| match message {
        ControlMessage::Have { pieces, .. } if *to == peer(2) => Some(pieces.len()),
        _ => None,
    });
    assert!(revealed.sum::<usize>() > 0, "{:?}", seed.said);
}

#[test]
fn neighbours_do_not_keep_a_publisher_from_the_seed_of_its_ticket() {
    let named = peer(99);
    let mut publisher = PushSeed::engine(|config, repository| {
        config.is_seed = false;
        config.ticket = Some(repository.ticket(vec![format!("/ip4/192.0.2.99/tcp/1/p2p/{named}")]));
    });
    publisher.wait(1_000);
    assert_eq!(std::mem::take(&mut publisher.dialled), std::slice::from_ref(&named));
    let failed = |peer: &PeerId| SwarmInput::DialFailed {
        peer: peer.clone(),
        addresses: Vec::new(),
        reason: "nobody is there".to_owned(),
        refusal: None,
    };
    publisher.swarm(failed(&named));
    for n in 1..=13 {
        publisher.connect_as(n, true, member());
    }
    publisher.wait(60_000);
    assert!(publisher.dialled.is_empty(), "it has neighbours enough, and needs no seed");
    let pushed = publisher.forge(None, &key(), |_| {});
    publisher.input(Input::Operator(OperatorCommand::Push(Box::new(pushed))));
    let is_push = |(_, _, file): &(u64, PeerId, MetaFile)| matches!(file, MetaFile::Push(_));
    for round in 1..=3 {
        publisher.wait(20_000);
        assert_eq!(std::mem::take(&mut publisher.dialled), std::slice::from_ref(&named), "in round {round}");
        publisher.swarm(failed(&named));
    }
    assert!(!publisher.requests.iter().any(is_push), "nobody else is shown what is not published yet");
    publisher.wait(1_000);
    publisher.connect_as(99, true, Member::seed());
    publisher.dialled.clear();
    publisher.wait(60_000);
    assert!(publisher.dialled.is_empty(), "it is there");
    assert!(publisher.requests.iter().filter(|asked| is_push(asked)).all(|(_, to, _)| *to == named));
    assert!(publisher.requests.iter().any(is_push));
}

#[test]
fn a_node_whose_neighbours_send_nothing_dials_the_seed_of_its_ticket() {
    let named = peer(99);
    let mut node = PushSeed::engine(|config, repository| {
        config.is_seed = false;
        config.ticket = Some(repository.ticket(vec![format!("/ip4/192.0.2.99/tcp/1/p2p/{named}")]));
    });
    node.wait(1_000);
    let peer = named.clone();
    let reason = "nobody is there".to_owned();
    node.swarm(SwarmInput::DialFailed { peer, addresses: Vec::new(), reason, refusal: None });
    for n in 1..=13 {
        node.connect_as(n, true, member());
    }
    node.wait(60_000);
    node.dialled.clear();
    // A release of which nothing is here, and of which no neighbour has anything.
    let (next, _) = release("app", "2.0.0", b"two");
    let pushed = node.forge(Some(&next), &key(), |_| {});
    let view = node.engine.catalog().cloned().expect("a whole set");
    let wall = node.now().wall;
    let (signed, _) =
        pushed::accept(&pushed.push, &pushed.file, None, &view, &TestKeys::default(), wall).expect("signed");
    node.input(Input::Published { head: signed.head, files: signed.files });
    let found =
        node.engine.catalog().and_then(|view| view.releases_with(next.artifact).next().cloned()).expect("it is listed");
    node.input(Input::Operator(OperatorCommand::Fetch(found)));
    node.wait(3_000);
    assert!(node.dialled.is_empty(), "neighbours get some time");
    node.wait(3_000);
    assert_eq!(node.dialled, [named]);
}

/// A patch from the release that a seed has to `to`, and its pieces.
fn patch(seed: &PushSeed, to: Digest) -> (Patch, Arc<Manifest>) {
    let (file, manifest) = release("app", "0.0.0", b"a patch");
    let from = seed.engine.catalog().expect("a seed has a set").releases[0].artifact;
    let product = product();
    let manifest_ref = file.manifest;
    let length = file.length;
    (
        Patch {
            product,
            from,
            to,
            sha256: file.artifact,
            length,
            manifest: manifest_ref,
            level: None,
            temporary_bytes: None,
        },
        manifest,
    )
}

#[test]
fn a_pushed_release_is_published_once_its_patches_are_here() {
    let mut seed = PushSeed::new();
    let (two, manifest) = release("app", "2.0.0", b"two");
    let (patch, pieces) = patch(&seed, two.artifact);
    // The seed cannot use it.
    let patch = Patch { from: Digest::of(b"not here"), ..patch };
    let pushed = seed.forge(Some(&two), &key(), |next| drop(next.targets.insert(patch.path(), patch.to_target())));
    seed.push(1, &pushed.push);
    seed.deliver(1, |_| Some(pushed.file.clone()));
    let files = [manifest.encode(), pieces.encode()];
    let named = |file: &MetaFile| files.iter().find(|bytes| *file == MetaFile::Manifest { sha256: Digest::of(bytes) });
    seed.deliver(1, |file| named(file).cloned());
    seed.artifact_arrives(1, &manifest);
    assert_eq!(seed.versions(), ["1.0.0"]);
    seed.artifact_arrives(1, &pieces);
    assert_eq!(seed.versions(), ["1.0.0", "2.0.0"]);
    assert_eq!(seed.engine.catalog().expect("a set").patches.len(), 1);
}

#[test]
fn a_seed_makes_a_pushed_release_with_a_patch_or_fetches_it() {
    for is_made in [true, false] {
        let mut seed = PushSeed::new();
        let (two, manifest) = release("app", "2.0.0", b"two");
        let (patch, pieces) = patch(&seed, two.artifact);
        let pushed = seed.forge(Some(&two), &key(), |next| drop(next.targets.insert(patch.path(), patch.to_target())));
        seed.push(1, &pushed.push);
        seed.deliver(1, |_| Some(pushed.file.clone()));
        let asked: Vec<&MetaFile> = seed.requests.iter().map(|(_, _, file)| file).collect();
        assert_eq!(asked, [&MetaFile::Manifest { sha256: patch.manifest.sha256 }], "only the patch is fetched");
        seed.deliver(1, |_| Some(pieces.encode()));
        seed.artifact_arrives(1, &pieces);
        // It may take longer than an upload may pause.
        for _ in 0..20 {
            seed.wait(10_000);
            assert!(matches!(seed.push(1, &pushed.push), PushResponse::Taken { .. }));
        }
        assert_eq!(seed.versions(), ["1.0.0"]);
        let failure = StepFailure { reason: "no room".to_owned(), cause: FailureCause::Environment };
        let result = if is_made { Ok(manifest.clone()) } else { Err(failure) };
        seed.input(Input::Patched { artifact: two.artifact, result });
        if !is_made {
            seed.deliver(1, |_| Some(manifest.encode()));
            seed.artifact_arrives(1, &manifest);
        }
        assert_eq!(seed.versions(), ["1.0.0", "2.0.0"]);
    }
}

#[test]
fn a_published_release_gets_no_more_patches() {
    let mut seed = PushSeed::new();
    let (patch, _) = patch(&seed, seed.engine.catalog().expect("a seed has a set").releases[0].artifact);
    let pushed = seed.forge(None, &key(), |next| drop(next.targets.insert(patch.path(), patch.to_target())));
    assert!(seed.refuses(1, &pushed).contains("not what was pushed"));
}

#[test]
fn a_release_has_a_bounded_number_of_patches() {
    is_refused("not what was pushed", |seed| {
        let (two, _) = release("app", "2.0.0", b"two");
        let (patch, _) = patch(seed, two.artifact);
        let patches = (0..9).map(|from| Patch { from: Digest::of(&[from]), ..patch.clone() });
        seed.forge(Some(&two), &key(), |next| {
            next.targets.extend(patches.map(|patch| (patch.path(), patch.to_target())));
        })
    });
}

#[test]
fn a_new_release_may_bring_a_patch_back_to_a_listed_one() {
    let push = |seed: &PushSeed, to: Digest| {
        let (two, _) = release("app", "2.0.0", b"two");
        let patch = Patch { from: two.artifact, ..patch(seed, to).0 };
        seed.forge(Some(&two), &key(), |next| drop(next.targets.insert(patch.path(), patch.to_target())))
    };
    is_refused("not what was pushed", |seed| push(seed, Digest::of(b"another")));
    let seed = PushSeed::new();
    let view = seed.engine.catalog().expect("a seed has a set");
    let pushed = push(&seed, view.releases[0].artifact);
    let validated = updraft_engine::publish::push_rule::validate(&pushed.push, &pushed.file, view, seed.now().wall);
    assert_eq!(validated.expect("accepted").patches.len(), 1);
}

#[test]
fn a_patch_to_a_release_that_is_not_listed_is_refused() {
    is_refused("not what was pushed", |seed| {
        let (patch, _) = patch(seed, Digest::of(b"another"));
        let (two, _) = release("app", "2.0.0", b"two");
        seed.forge(Some(&two), &key(), |next| drop(next.targets.insert(patch.path(), patch.to_target())))
    });
}

#[test]
fn only_a_publisher_learns_which_releases_the_fleet_runs() {
    let mut seed = PushSeed::new();
    let remembered = SavedState { nodes: vec![machine(50, "1.0.0")], ..SavedState::default() };
    seed.input(Input::Restore(Box::new(remembered)));
    seed.takes_an_honest_push(1, "1.1.0");
    seed.wait(2_000);
    let (two, _) = release("app", "2.0.0", b"2.0.0");
    let ask = |seed: &PushSeed, key: &SigningKey| {
        let mut pushed = seed.forge(Some(&two), key, |_| {});
        pushed.push.asks_bases = true;
        pushed
    };
    let stranger = ask(&seed, &SigningKey::from_seed([9; 32]));
    assert!(seed.refuses(2, &stranger).contains("signature"));

    let publisher = ask(&seed, &key());
    assert!(matches!(seed.push(1, &publisher.push), PushResponse::Taken { .. }), "it is not verified yet");
    seed.deliver(1, |_| Some(publisher.file.clone()));
    let PushResponse::Bases { artifacts, recompression } = seed.push(1, &publisher.push) else { panic!("no answer") };
    assert_eq!(recompression, RecompressionSupport::Seed, "the machine reports no schema");
    let view = seed.engine.catalog().expect("a seed has a set");
    let named = artifacts.iter().filter_map(|artifact| view.releases_with(*artifact).next());
    assert_eq!(named.map(|release| release.id.version.to_string()).collect::<Vec<_>>(), ["1.0.0", "1.1.0"]);
    assert!(seed.requests.is_empty(), "nothing is fetched for a question");
    seed.wait(2_000);
    seed.takes_an_honest_push(1, "2.0.0");
}
