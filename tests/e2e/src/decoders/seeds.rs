//! Seed inputs for decoders that need signatures or whole files: from there mutation reaches code that random bytes
//! never would. The seeds of all other decoders are in `tests/fuzz/corpus`.

use serde_json::json;
use updraft_protocol::head::{Evidence, Head, InlineFile};
use updraft_protocol::tuf::{DelegatedRole, Delegations, FileMeta, RoleName, Root, Targets, TopRole};

use super::repository::{
    CHANNEL_PATH, HEAD_VERSION, RELEASE_PATH, RELEASES, ROLE_VERSION, SNAPSHOT, STRANGER, TARGETS, TIMESTAMP, fixture,
    key, now, part_of, release, role,
};

/// The seeds of the decoder called `name`.
pub fn of(name: &str) -> Vec<Vec<u8>> {
    match name {
        "credential" => super::credential::seeds(),
        "evidence" => evidence(),
        "head" => head(),
        "patch" => super::patch::seeds(),
        "root" => root(),
        "session" => super::session::seeds(),
        "snapshot" => snapshot(),
        "tar" => super::archive::seeds(),
        "targets" => targets(),
        "timestamp" => timestamp(),
        _ => Vec::new(),
    }
}

fn root() -> Vec<Vec<u8>> {
    let next = Root { version: 2, ..fixture().root.clone() };
    let old = key(TIMESTAMP).public();
    let new = key(STRANGER).public();
    let added = next.clone().with_role(TopRole::Timestamp, 1, &[old.clone(), new.clone()]);
    let rotated = next.clone().with_role(TopRole::Timestamp, 2, &[new.clone(), key(SNAPSHOT).public()]);
    let targets = next.clone().with_role(TopRole::Targets, 1, std::slice::from_ref(&new));
    let owned = next.clone().with_role(TopRole::Root, 1, &[new]);
    let mut extended = next.clone();
    extended.other.insert("x-note".to_owned(), json!({"a": ["b\n"]}));
    [next, added, rotated, targets, owned, extended].iter().map(part_of).collect()
}

fn timestamp() -> Vec<Vec<u8>> {
    let mut next = fixture().timestamp.clone();
    next.version += 1;
    let mut newer = next.clone();
    newer.snapshot.version += 1;
    newer.snapshot.other.insert("x".to_owned(), json!(null));
    [fixture().timestamp.clone(), next, newer].iter().map(part_of).collect()
}

fn snapshot() -> Vec<Vec<u8>> {
    let mut next = fixture().snapshot.clone();
    next.version += 1;
    let mut added = next.clone();
    added = added.with_role(&role("releases-other"), FileMeta { length: None, ..FileMeta::of(1, b"{}") });
    let mut less = next.clone();
    less.meta.pop_first();
    [fixture().snapshot.clone(), next, added, less].iter().map(part_of).collect()
}

fn targets() -> Vec<Vec<u8>> {
    let mut releases = Targets::new(ROLE_VERSION + 1, now().plus_days(9));
    releases.targets.insert(RELEASE_PATH.to_owned(), release().to_target());
    releases.delegations = Some(
        Delegations::default()
            .with_role(
                DelegatedRole::new(role("channels"), &["releases/editor/*/*/[a-z]?*"]),
                1,
                &[key(RELEASES).public()],
            )
            .with_role(DelegatedRole::new(role("targets2"), &["*"]).terminating(), 2, &[key(TARGETS).public()]),
    );
    [fixture().targets.clone(), releases, Targets::new(1, now().plus_days(1))].iter().map(part_of).collect()
}

fn head() -> Vec<Vec<u8>> {
    let fixture = fixture();
    let mut timestamp = fixture.timestamp.clone();
    timestamp.version += 1;
    let mut snapshot = fixture.snapshot.clone();
    snapshot.version += 1;
    let part = |bytes: &[u8]| {
        let value: serde_json::Value = serde_json::from_slice(bytes).expect("an envelope");
        value["signed"].to_string().into_bytes()
    };
    let channels = role("channels");
    let inlines = vec![
        InlineFile::Role { name: channels.clone(), version: ROLE_VERSION, bytes: part(&fixture.delegated[&channels]) },
        InlineFile::Role { name: RoleName::targets(), version: ROLE_VERSION, bytes: part_of(&fixture.targets) },
        InlineFile::Target { path: CHANNEL_PATH.to_owned(), bytes: fixture.policy.clone() },
    ];
    let whole = Head { root_version: 1, timestamp: part_of(&timestamp), snapshot: part_of(&snapshot), inlines };
    let bare = Head { inlines: Vec::new(), ..whole.clone() };
    let equivocating = Head {
        timestamp: part_of(&updraft_protocol::tuf::Timestamp { prev_sha256: None, ..fixture.timestamp.clone() }),
        snapshot: part_of(&fixture.snapshot),
        ..bare.clone()
    };
    let forked = Head { snapshot: part_of(&fixture.snapshot), ..bare.clone() };
    let unrepaired = Head { root_version: 1 | 3 << 8, ..whole.clone() };
    let later_root = Head { root_version: 2, ..bare.clone() };
    let real = Head::from_trusted(&fixture.node, []).expect("a head to offer");
    assert_eq!(fixture.timestamp.version, HEAD_VERSION, "the head of the fixture");
    [whole, bare, equivocating, forked, unrepaired, later_root, real].iter().map(Head::encode).collect()
}

fn evidence() -> Vec<Vec<u8>> {
    let fixture = fixture();
    let next = updraft_protocol::tuf::Timestamp { version: HEAD_VERSION + 1, ..fixture.timestamp.clone() };
    let early = updraft_protocol::tuf::Timestamp { prev_sha256: None, ..fixture.timestamp.clone() };
    let mut less = fixture.snapshot.clone();
    less.meta.pop_first();
    let mut channels = Targets::new(ROLE_VERSION, now().plus_days(9));
    let one = part_of(&channels);
    channels.expires = now().plus_days(10);
    let about = |role: RoleName, one: Vec<u8>, other: Vec<u8>| Evidence { role, one, other }.encode();
    vec![
        about(RoleName::timestamp(), part_of(&fixture.timestamp), part_of(&early)),
        about(RoleName::timestamp(), part_of(&fixture.timestamp), part_of(&next)),
        about(RoleName::snapshot(), part_of(&fixture.snapshot), part_of(&less)),
        about(role("channels"), one, part_of(&channels)),
        about(RoleName::root(), b"{}".to_vec(), b"{}".to_vec()),
    ]
}
