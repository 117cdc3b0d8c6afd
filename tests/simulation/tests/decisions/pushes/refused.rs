//! Pushes that a seed refuses, whoever makes them.

use updraft_engine::io::{Input, SavedState};
use updraft_engine::publish::push_rule::{RuleError, validate};
use updraft_protocol::digest::Digest;
use updraft_protocol::key::SigningKey;
use updraft_protocol::members::Member;
use updraft_protocol::push::{PushRequest, PushResponse, PushStage};
use updraft_protocol::release::Release;
use updraft_protocol::tuf::TargetInfo;
use updraft_simulation::repository::members::member_with;

use super::{PushSeed, is_refused, key, only, peer, release, start};

#[test]
fn a_forged_signature_is_refused() {
    is_refused("valid signatures", |seed| {
        seed.forge(Some(&release("app", "2.0.0", b"evil").0), &SigningKey::from_seed([66; 32]), |_| {})
    });
}

#[test]
fn a_guest_pushes_nothing_even_with_the_key() {
    let mut seed = PushSeed::new();
    let pushed = seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |_| {});
    seed.connect_as(21, false, Member::guest());
    assert!(matches!(seed.push(21, &pushed.push), PushResponse::Refused { .. }));
    assert!(seed.requests.is_empty(), "it is asked for nothing");
}

#[test]
fn a_publisher_does_not_get_a_file_by_its_hash_that_its_ticket_does_not_permit() {
    let mut seed = PushSeed::engine(|_, repository| {
        repository.add_product(&"tool".parse().expect("a name"), start());
        repository.add(&release("tool", "1.0.0", b"a secret tool").0, start());
        repository.sign(start());
    });
    let (copy, _) = release("app", "2.0.0", b"a secret tool");
    let pushed = seed.forge(Some(&copy), &key(), |_| {});
    seed.connect_as(1, false, member_with(only("app")));
    assert!(seed.refuses(1, &pushed).contains("does not permit tool"));
    seed.connect_as(3, false, member_with(only("tool")));
    assert!(seed.refuses(3, &pushed).contains("does not permit app"));
    // This one may have both.
    seed.connect(2);
    seed.push(2, &pushed.push);
    seed.deliver(2, |_| Some(pushed.file.clone()));
    assert!(matches!(seed.push(2, &pushed.push), PushResponse::Taken { stage: PushStage::Fetching, .. }));
}

#[test]
fn a_peer_that_keeps_forging_is_disconnected() {
    let mut seed = PushSeed::new();
    for round in 0..8_u8 {
        let (release, _) = release("app", &format!("2.0.{round}"), b"evil");
        let forged = seed.forge(Some(&release), &SigningKey::from_seed([66; 32]), |_| {});
        seed.refuses(1, &forged);
        seed.wait(2_000);
    }
    assert_eq!(seed.disconnected, [peer(1)]);
}

#[test]
fn a_changed_release_is_refused() {
    is_refused("would be changed", |seed| {
        seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |next| {
            for (path, target) in next.targets.iter_mut().filter(|(path, _)| path.contains("/1.0.0/")) {
                let (mut other, _) = release("app", "1.0.0", b"other bytes");
                other.path.clone_from(path);
                *target = other.to_target();
            }
        })
    });
}

fn build(version: &str, platform: &str) -> Release {
    let (mut build, _) = release("app", version, format!("{version} {platform}").as_bytes());
    build.id.platform = platform.parse().expect("a platform");
    build.path = build.id.path(&build.file_name);
    build
}

#[test]
fn a_late_build_replaces_no_build_that_machines_get() {
    let mut seed = PushSeed::new();
    let mut push = |new: Option<Release>, retired: &[&str]| {
        let pushed = seed.forge(new.as_ref(), &key(), |next| {
            next.targets.retain(|path, _| !retired.iter().any(|part| path.contains(part)));
        });
        validate(&pushed.push, &pushed.file, seed.engine.catalog().expect("a seed has a set"), start())?;
        seed.sign(0, &pushed.push, &pushed.file);
        Ok::<_, RuleError>(())
    };
    assert!(matches!(push(Some(build("1.0.0", "linux-x86_64")), &[]), Err(RuleError::Shadows { .. })));
    // Each of these is for machines that had no build.
    for platform in ["linux-x86_64", "linux-aarch64", "any"] {
        assert_eq!(push(Some(build("2.0.0", platform)), &[]), Ok(()), "{platform}");
    }
    assert_eq!(push(Some(build("3.0.0", "linux-x86_64")), &[]), Ok(()));
    assert!(matches!(push(None, &["/2.0.0/linux-x86_64/"]), Err(RuleError::Uncovers(_))));
    assert_eq!(push(None, &["/1.0.0/", "/2.0.0/"]), Ok(()));

    // The seed remembers retired builds.
    let view = seed.engine.catalog().expect("a seed has a set");
    let is_listed = |path: &str| view.releases.iter().any(|release| release.path == path);
    let replaces = |version, platform| seed.engine.memory().replaces_build(&build(version, platform).path, is_listed);
    assert!(replaces("1.0.0", "linux-x86_64") && replaces("2.0.0", "any"));
    assert!(!replaces("3.0.0", "any") && !replaces("3.0.0", "linux-aarch64"));
}

#[test]
fn a_removed_release_is_refused() {
    is_refused("would be removed", |seed| {
        seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |next| {
            next.targets.retain(|path, _| !path.contains("/1.0.0/"));
        })
    });
}

#[test]
fn another_products_release_is_refused() {
    is_refused("is not a release of app", |seed| seed.forge(Some(&release("tool", "2.0.0", b"two").0), &key(), |_| {}));
    // Not named in the push, and put into the file all the same.
    is_refused("not what was pushed", |seed| {
        seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |next| {
            let (other, _) = release("tool", "2.0.0", b"two");
            next.targets.insert(other.path.clone(), other.to_target());
        })
    });
}

#[test]
fn a_channel_that_the_publisher_did_not_permit_is_refused() {
    is_refused("not signed for channel 'beta'", |seed| {
        let mut pushed = seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |_| {});
        if let Some(release) = &mut pushed.push.release {
            release.channel = "beta".parse().expect("a name");
        }
        pushed
    });
}

#[test]
fn a_skipped_version_is_refused() {
    is_refused("comes next", |seed| {
        let mut pushed = seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |next| next.version += 1);
        pushed.push.version += 1;
        pushed
    });
    // The push says one version and the file another.
    is_refused("version", |seed| {
        let mut pushed = seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |next| next.version += 1);
        pushed.push.version -= 1;
        pushed
    });
}

#[test]
fn a_restored_seed_refuses_nothing_before_it_knows_what_was_published_last() {
    let mut seed = PushSeed::new();
    let (two, _) = release("app", "2.0.0", b"two");
    let after_another = seed.forge(Some(&two), &key(), |next| next.version += 1);
    seed.input(Input::Restore(Box::new(SavedState { is_copy: true, ..SavedState::default() })));
    let answer = seed.push(1, &after_another.push);
    assert!(matches!(&answer, PushResponse::Busy { reason, .. } if reason.contains("restored copy")), "{answer:?}");
}

#[test]
fn an_endless_role_is_refused_before_and_after_it_comes() {
    is_refused("bytes; with one more release", |seed| {
        let mut pushed = seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |_| {});
        pushed.push.length = u64::MAX;
        pushed
    });
    is_refused("not the one that was pushed", |seed| {
        let mut pushed = seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |_| {});
        pushed.file.resize(1 << 20, b' ');
        pushed
    });
}

#[test]
fn a_delegation_inside_the_role_is_refused() {
    is_refused("delegations", |seed| {
        seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |next| {
            let role =
                updraft_protocol::tuf::DelegatedRole::new("sub".parse().expect("a name"), &["releases/app/*/*/*"]);
            let delegations = updraft_protocol::tuf::Delegations::default().with_role(role, 1, &[key().public()]);
            next.delegations = Some(delegations);
        })
    });
}

#[test]
fn a_target_that_is_no_release_is_refused() {
    is_refused("description", |seed| {
        let (two, _) = release("app", "2.0.0", b"two");
        seed.forge(Some(&two), &key(), |next| {
            next.targets.insert(two.path.clone(), TargetInfo::of(b"two"));
        })
    });
}

#[test]
fn other_roles_are_not_taken_from_anybody() {
    let mut seed = PushSeed::new();
    for (number, name) in (1..).zip(["targets", "channels", "snapshot", "releases-", "releases-../x", "releases-tool"])
    {
        let push = PushRequest {
            role: name.parse().expect("a role name"),
            version: 100,
            sha256: Digest::ZERO,
            length: 100,
            release: None,
            asks_bases: false,
        };
        assert!(matches!(seed.push(number, &push), PushResponse::Refused { .. }), "{name}");
        assert!(seed.requests.is_empty(), "{name}: nothing is asked for");
    }
}

#[test]
fn a_full_disk_refuses_with_its_reason() {
    let mut seed = PushSeed::new();
    seed.free_space = Err("the seed has 3 bytes left".to_owned());
    let pushed = seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |_| {});
    assert!(seed.refuses(1, &pushed).contains("3 bytes left"));
    assert!(seed.events.iter().any(|text| text.contains("3 bytes left")), "{:?}", seed.events);
    seed.free_space = Ok(());
    seed.wait(2_000);
    seed.takes_an_honest_push(2, "2.1.0");
}

#[test]
fn the_loser_of_a_race_learns_which_version_exists() {
    let mut seed = PushSeed::new();
    let loser = seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |_| {});
    seed.takes_an_honest_push(1, "1.5.0");
    assert_eq!(seed.push(2, &loser.push), PushResponse::Overtaken { version: loser.push.version });
}

#[test]
fn a_second_description_of_a_listed_file_must_agree_with_the_first() {
    let seed = PushSeed::engine(|_, repository| drop(repository.publish("1.5.0", b"approved", start())));
    let view = seed.engine.catalog().expect("a set");
    let verdict = |change: fn(&mut Release)| {
        let (mut again, _) = release("app", "2.0.0", b"approved");
        change(&mut again);
        let pushed = seed.forge(Some(&again), &key(), |_| {});
        validate(&pushed.push, &pushed.file, view, start()).err()
    };
    assert_eq!(verdict(|_| {}), None);
    let changes: [fn(&mut Release); 4] = [
        |release| release.content.files_sha256 = Some(Digest::ZERO),
        |release| release.length += 1,
        |release| release.manifest.sha256 = Digest::ZERO,
        |release| release.content.sha256 = Digest::ZERO,
    ];
    for change in changes {
        assert!(matches!(verdict(change), Some(RuleError::Conflicts { .. })));
    }
}
