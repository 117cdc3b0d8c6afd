use semver::Version;
use updraft_engine::install::{Builds, SubscriptionSpec};
use updraft_engine::io::{
    Actor, AttemptOutcome, DeviceKey, DeviceRecord, EventKind, HistoryRow, InstallDirection, InstallState,
    InstalledRelease, JournalEntry, LearnedFacts, MembershipRecord, NodeEvent, PeerBan, SecurityFloor,
};
use updraft_engine::peers::bans::MAX_BANS;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::outcome::{InstallOutcome, InstallReport};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_test_support::small_disk::{SmallDisk, fill};

use super::history::MAX_HISTORY_ROWS;
use super::peers::MAX_KNOWN_PEERS;
use super::*;

const DIRECTORY: &str = "/srv/editor";

fn database() -> (tempfile::TempDir, StateDb) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let database = StateDb::open(&directory.path().join("state.db")).expect("opened");
    (directory, database)
}

fn product(name: &str) -> Product {
    name.parse().expect("a valid name")
}

fn at(seconds: i64) -> UtcTime {
    UtcTime::from_unix(seconds)
}

fn release(patch: u64) -> InstalledRelease {
    let version = Version::new(1, 0, patch);
    let artifact = Digest::of(&patch.to_be_bytes());
    // The second tree of the release: its name does not follow from the other columns.
    let release_dir = format!("{version}-{}.2", artifact.short());
    InstalledRelease { version, artifact, release_dir }
}

fn line(state: InstallState) -> JournalEntry {
    JournalEntry {
        to: Some(release(2)),
        attempts: 1,
        reason: Some("no room".to_owned()),
        ..JournalEntry::new(DIRECTORY.to_owned(), product("editor"), state, "t1".to_owned())
    }
}

/// The line that ends an attempt: this release is installed over the one before it.
fn installed(patch: u64) -> JournalEntry {
    let outcome = AttemptOutcome {
        kind: EventKind::Installed,
        version: release(patch).version,
        text: "fine".to_owned(),
        installed: Some((release(patch), Some(release(patch - 1)))),
        quarantine: Some((release(7).artifact, format!("ill {patch}"))),
    };
    JournalEntry { outcome: Some(outcome), ..line(InstallState::Committed) }
}

fn write(database: &StateDb, line: &JournalEntry, seconds: i64) -> Result<(), StateError> {
    database.journal(line, at(seconds))
}

fn happened(kind: EventKind, name: &str) -> NodeEvent {
    let product = Some(product(name));
    let version = Some(Version::new(1, 0, 2));
    NodeEvent { kind, product, version, peer: None, text: "fine".to_owned() }
}

/// Some network shares do not support shared memory. A dangling link simulates that here.
#[test]
fn a_database_opens_where_processes_cannot_share_memory() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("state.db");
    let shared = directory.path().join("state.db-shm");
    std::os::unix::fs::symlink("nowhere", &shared).expect("a link");
    for _ in 0..2 {
        let database = StateDb::open(&path).expect("opened");
        database.put_fact("key", "value").expect("put");
        assert_eq!(database.fact::<String>("key").expect("read").as_deref(), Some("value"));
    }
}

#[test]
fn what_is_there_already_is_not_written_again() {
    let (directory, database) = database();
    let put = |value: &str| {
        database.put_fact("key", value).expect("put");
        fs::read(directory.path().join("state.db-wal")).expect("there")
    };
    let written = put("value");
    assert!(put("value") == written);
    assert!(put("another") != written);
    assert_eq!(database.fact::<String>("key").expect("read").as_deref(), Some("another"));
}

#[test]
fn a_directory_belongs_to_one_repository_and_keeps_its_last_ticket() {
    let (_directory, database) = database();
    assert_eq!(database.repository().expect("read"), None);
    for ticket in [None, Some("old"), Some("new")] {
        database.put_repository(&Digest::ZERO, ticket).expect("put");
        assert_eq!(database.repository().expect("read"), Some((Digest::ZERO, ticket.map(str::to_owned))));
    }
}

#[test]
fn the_membership_is_kept_as_it_was_given_last() {
    let (_directory, database) = database();
    assert_eq!(database.membership().expect("read"), MembershipRecord::default());
    let signed = || "e30.AA".parse().expect("a signed text");
    let used = [(u64::MAX, PeerId::from_bytes(&[1; 8]).expect("a valid length"))].into();
    for membership in [
        MembershipRecord { grant: Some(signed()), revoked: vec![signed()], used, ..MembershipRecord::default() },
        MembershipRecord::default(),
    ] {
        database.put_membership(&membership).expect("put");
        assert_eq!(database.membership().expect("read"), membership);
    }
}

#[test]
fn subscriptions_are_kept_as_they_were_given_last() {
    let (_directory, database) = database();
    let spec = |name: &str, directory: Option<&str>| SubscriptionSpec {
        product: product(name),
        channel: Channel::stable(),
        directory: directory.map(str::to_owned),
        builds: Builds::Own,
    };
    assert_eq!(database.subscriptions().expect("read"), []);
    for specs in [vec![spec("kiosk", None)], vec![spec("editor", Some("/srv/a")), spec("editor", None)]] {
        database.put_subscriptions(&specs).expect("put");
        assert_eq!(database.subscriptions().expect("read"), specs);
    }
}

#[test]
fn the_last_journal_entry_is_read_as_it_was_written() {
    let (_directory, database) = database();
    write(&database, &line(InstallState::Fetching), 1).expect("journalled");
    for direction in [
        InstallDirection::Forward,
        InstallDirection::Back,
        InstallDirection::BackByOperator,
        InstallDirection::BackUntried,
    ] {
        let from = Some(release(1));
        let remaining_ms = Some(12_345);
        let line = JournalEntry { from, reason: None, remaining_ms, direction, ..line(InstallState::Probation) };
        write(&database, &line, 2).expect("journalled");
        assert_eq!(database.last_entry(Path::new(DIRECTORY)).expect("read"), Some(line));
    }
    assert_eq!(database.install_directories().expect("read"), [(DIRECTORY.into(), product("editor"))]);
    assert_eq!(database.last_entry(Path::new("/srv/other")).expect("read"), None);
}

#[test]
fn an_outcome_of_a_later_version_hides_nothing_else() {
    let (_directory, database) = database();
    let last = InstallReport {
        number: 1,
        version: Version::new(1, 0, 2),
        artifact: Digest::ZERO,
        outcome: InstallOutcome::Failed,
        at: at(1),
        text: String::new(),
    };
    let device = DeviceKey { product: product("editor"), channel: Channel::stable(), name: "till".to_owned() };
    let record =
        DeviceRecord { runs: Some(Version::new(1, 0, 1)), last: Some(last.clone()), ..DeviceRecord::default() };
    database.put_device(&device, &record).expect("put");
    write(&database, &JournalEntry { last: Some(last), ..line(InstallState::Probation) }, 2).expect("journalled");
    let later = "UPDATE facts SET value = json_replace(value, '$.last.outcome', 'skipped')";
    lock(&database.connection).execute_batch(later).expect("changed");
    assert_eq!(database.last_entry(Path::new(DIRECTORY)).expect("read"), Some(line(InstallState::Probation)));
    assert_eq!(database.devices().expect("read"), [(device, DeviceRecord { last: None, ..record })]);
}

#[test]
fn a_relative_directory_is_refused() {
    let (_directory, database) = database();
    let line = JournalEntry { directory: "srv/editor".to_owned(), ..line(InstallState::Fetching) };
    assert!(matches!(write(&database, &line, 1), Err(StateError::InvalidPath { .. })));
}

#[test]
fn the_end_of_an_install_is_written_whole_or_not_at_all() {
    let (_directory, database) = database();
    let at = Path::new(DIRECTORY);
    write(&database, &line(InstallState::Probation), 1).expect("journalled");
    lock(&database.connection).execute_batch("ALTER TABLE history RENAME TO elsewhere").expect("renamed");
    assert!(write(&database, &installed(2), 2).is_err());
    assert_eq!(database.last_entry(at).expect("read"), Some(line(InstallState::Probation)));
    assert_eq!(database.releases(at).expect("read"), DirectoryReleases::default());

    lock(&database.connection).execute_batch("ALTER TABLE elsewhere RENAME TO history").expect("renamed");
    write(&database, &installed(2), 3).expect("committed");
    assert_eq!(database.last_entry(at).expect("read"), Some(line(InstallState::Committed)));
    let releases = database.releases(at).expect("read");
    assert_eq!((releases.installed, releases.previous), (Some(release(2)), Some(release(1))));
    assert_eq!(database.history(10, None, false).expect("read").len(), 1);
    database.forget_install(at).expect("forgotten");
    assert_eq!(
        (database.last_entry(at).expect("read"), database.releases(at).expect("read")),
        (None, DirectoryReleases::default())
    );
}

#[test]
fn every_release_that_was_committed_can_be_named_again_and_a_quarantine_lasts_until_an_install() {
    let (_directory, database) = database();
    let at = Path::new(DIRECTORY);
    for (patch, seconds) in [(2, 20), (3, 30), (2, 40), (4, 50)] {
        write(&database, &installed(patch), seconds).expect("committed");
    }
    let releases = database.releases(at).expect("read");
    assert_eq!(releases.kept, [release(4), release(2), release(3)]);
    assert_eq!(releases.quarantine, [(release(7).artifact, "ill 4".to_owned())].into());
    assert_eq!(database.releases(Path::new("/srv/other")).expect("read"), DirectoryReleases::default());
    write(&database, &installed(4), 60).expect("committed");
    let mut back = installed(7);
    if let Some(outcome) = &mut back.outcome {
        outcome.kind = EventKind::RolledBack;
        outcome.quarantine = None;
    }
    write(&database, &back, 70).expect("back");
    assert_eq!(database.releases(at).expect("read").quarantine.len(), 1, "to go back proves nothing");
}

#[test]
fn history_is_bounded_and_read_latest_first() {
    let (_directory, database) = database();
    let event = happened(EventKind::FetchComplete, "editor");
    database
        .write(|transaction| {
            (0..MAX_HISTORY_ROWS).try_for_each(|_| history::append(transaction, &event, &Actor::default(), at(1)))
        })
        .expect("appended");
    for (kind, name) in [(EventKind::Installed, "kiosk"), (EventKind::Alarm, "editor")] {
        database.append_history(&happened(kind, name), &Actor::default(), at(2)).expect("appended");
    }
    let kinds = |rows: Vec<HistoryRow>| rows.into_iter().map(|row| row.kind).collect::<Vec<_>>();
    let all = kinds(database.history(u32::MAX, None, false).expect("read"));
    assert_eq!((all.len(), &all[..2]), (MAX_HISTORY_ROWS as usize, &["alarm".to_owned(), "installed".to_owned()][..]));
    assert_eq!(kinds(database.history(10, Some(&product("kiosk")), false).expect("read")), ["installed"]);
    let NodeEvent { product, version, text, .. } = happened(EventKind::Alarm, "editor");
    let row = HistoryRow { at: at(2), kind: "alarm".to_owned(), product, version, text, by: Actor::default() };
    assert_eq!(database.history(1, None, false).expect("read"), [row]);
}

#[test]
fn only_audit_entries_push_an_audit_entry_out() {
    let (_directory, database) = database();
    let append = |kind, user: Option<&str>, count| {
        let event = happened(kind, "editor");
        let by = Actor { user: user.map(str::to_owned), ..Actor::default() };
        let all = |transaction: &_| (0..count).try_for_each(|_| history::append(transaction, &event, &by, at(1)));
        database.write(|transaction| all(transaction)).expect("appended");
    };
    let audit = || database.history(u32::MAX, None, true).expect("read");
    append(EventKind::KeysChanged, Some("anna"), 1);
    append(EventKind::MemberJoined, None, 2 * MAX_HISTORY_ROWS + 1);
    assert_eq!(audit().into_iter().map(|row| row.by.user).collect::<Vec<_>>(), [Some("anna".to_owned())]);
    assert_eq!(database.history(u32::MAX, None, false).expect("read").len(), MAX_HISTORY_ROWS as usize + 1);
    append(EventKind::Published, Some("bob"), 2 * MAX_HISTORY_ROWS);
    assert_eq!(audit().len(), 2 * MAX_HISTORY_ROWS as usize, "the audit trail is bounded too");
}

#[test]
fn facts_from_a_set_survive_a_restart_and_a_target_never_changes() {
    let (directory, database) = database();
    let path = "releases/editor/1.0.0/any/a".to_owned();
    let floor = |patch, root_version| SecurityFloor { version: Version::new(1, 0, patch), root_version };
    let learned = LearnedFacts {
        targets: vec![(path.clone(), Digest::of(b"first"))],
        floors: vec![(product("editor"), floor(3, 1)), (product("kiosk"), floor(1, 1))],
        signed_at: Some(at(7)),
    };
    database.put_learned(&learned).expect("kept");
    let more = LearnedFacts {
        targets: vec![(path.clone(), Digest::of(b"second"))],
        floors: vec![(product("editor"), floor(4, 2))],
        signed_at: Some(at(9)),
    };
    database.put_learned(&more).expect("kept");
    drop(database);
    let database = StateDb::open(&directory.path().join("state.db")).expect("opened");
    let memory = database.metadata_memory().expect("read");
    assert_eq!(memory.targets, [(path, Digest::of(b"first"))].into());
    assert_eq!(memory.floors, [(product("editor"), floor(4, 2)), (product("kiosk"), floor(1, 1))].into());
    assert_eq!(memory.clock.remembered, Some(at(9)));
    database.forget_signed_at().expect("forgotten");
    assert_eq!(database.metadata_memory().expect("read").clock.remembered, None);
}

#[test]
fn the_latest_failure_is_always_quarantined() {
    let (_directory, database) = database();
    let failed = |number: u64| (release(number).artifact, "ill".to_owned());
    let before = DirectoryReleases { quarantine: (1_000..2_000).map(failed).collect(), ..DirectoryReleases::default() };
    database.put_fact(&format!("releases {DIRECTORY}"), &before).expect("put");
    write(&database, &installed(2), 1).expect("journalled");
    let quarantine = database.releases(Path::new(DIRECTORY)).expect("read").quarantine;
    assert_eq!((quarantine.len(), quarantine.contains_key(&release(7).artifact)), (1_000, true));
}

#[test]
fn fake_peers_evict_only_the_oldest() {
    let (_directory, database) = database();
    let peer = |number: i64| PeerId::from_bytes(&number.to_be_bytes()).expect("a valid length");
    let address = |number| format!("/ip4/192.0.2.1/tcp/{number}");
    for number in 1..=600 {
        database.remember_peer(&peer(number), &[address(number)], &[]).expect("kept");
    }
    let known = database.known_peers().expect("read");
    assert_eq!(known.len(), MAX_KNOWN_PEERS);
    assert_eq!((&known[0], &known[127]), (&(peer(600), vec![address(600)]), &(peer(473), vec![address(473)])));
    let crowd = vec!["/ip4/192.0.2.2".to_owned(); 40];
    database.remember_peer(&peer(600), &crowd, &[]).expect("kept");
    assert_eq!(database.known_peers().expect("read")[0].1.len(), 16);
}

#[test]
fn new_peers_evict_no_connected_peer() {
    let (_directory, database) = database();
    let id = |number: i64| PeerId::from_bytes(&number.to_be_bytes()).expect("a valid length");
    let come = |numbers: std::ops::Range<i64>, connected: &[PeerId]| {
        for number in numbers {
            database.remember_peer(&id(number), &[], connected).expect("kept");
        }
        let known = database.known_peers().expect("read");
        assert!(known.len() <= MAX_KNOWN_PEERS);
        known.iter().any(|(peer, _)| *peer == id(0))
    };
    assert!(come(0..600, &[id(0)]), "it is connected since before all others");
    assert!(!come(600..1_120, &[]), "it left, and many came later");
}

/// A release that is rolled back brings back an older version of the node.
#[test]
fn an_older_node_reads_and_writes_a_newer_file_and_spoils_nothing() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("state.db");
    let older = StateDb::open(&path).expect("opened");
    write(&older, &line(InstallState::Fetching), 1).expect("journalled");
    drop(older);

    let steps = [
        schema::MIGRATIONS,
        &["ALTER TABLE facts ADD COLUMN site TEXT NOT NULL DEFAULT 'none';
           CREATE TABLE witnesses (peer TEXT NOT NULL PRIMARY KEY);"],
    ]
    .concat();
    for _ in 0..2 {
        let newer = StateDb::open_with(&path, &steps).expect("migrated once");
        lock(&newer.connection).execute_batch("UPDATE facts SET site = 'north'").expect("written");
    }
    let later = "UPDATE facts SET value = json_set(value, '$.state', 'of_a_later_version')";
    let newer = StateDb::open_with(&path, &steps).expect("opened");
    lock(&newer.connection).execute_batch(later).expect("written");
    drop(newer);

    let older = StateDb::open(&path).expect("a newer file opens");
    assert_eq!(older.last_entry(Path::new(DIRECTORY)).expect("read"), None, "nothing that it can go on with");
    write(&older, &installed(2), 2).expect("journalled");
    assert_eq!(older.last_entry(Path::new(DIRECTORY)).expect("read"), Some(line(InstallState::Committed)));
    drop(older);

    let newer = StateDb::open_with(&path, &steps).expect("opened");
    let query = "SELECT site FROM facts ORDER BY key";
    let sites: Vec<String> = newer.rows(query, [], |row| row.get(0)).expect("read");
    assert_eq!(sites, ["north", "none"], "that of the journal, and the releases of the older version");
    lock(&newer.connection).execute_batch("INSERT INTO witnesses VALUES ('w')").expect("the table is there");
}

#[test]
fn a_file_that_an_older_node_would_damage_is_refused_and_stays_as_it_is() {
    let (directory, database) = database();
    let path = directory.path().join("state.db");
    let later = schema::INCOMPATIBLE_VERSION;
    lock(&database.connection).pragma_update(None, "user_version", later).expect("written");
    drop(database);
    for open in [StateDb::open, StateDb::open_or_replace] {
        let refused = open(&path).expect_err("it is not for this version");
        assert!(matches!(refused, StateError::NewerVersion { .. }), "{refused}");
    }
    let found = Connection::open(&path).expect("opened");
    assert_eq!(schema::version(&found).expect("read"), later);
}

#[test]
fn a_failed_migration_leaves_the_version_before_it() {
    let mut connection = Connection::open_in_memory().expect("memory");
    let steps = ["CREATE TABLE one (a TEXT);", "CREATE TABLE two (a TEXT); CREATE TABLE one (a TEXT);"];
    assert!(schema::migrate(&mut connection, &steps).is_err());
    let version: i64 = connection.pragma_query_value(None, "user_version", |row| row.get(0)).expect("a version");
    assert_eq!(version, 1);
    assert!(connection.execute("INSERT INTO two VALUES ('x')", []).is_err());
}

#[test]
fn rows_written_before_a_kill_are_there_after_it() {
    let (directory, database) = database();
    database.put_fact("key", "value").expect("put");
    let copy = tempfile::tempdir().expect("a temporary directory");
    for name in ["state.db", "state.db-wal"] {
        std::fs::copy(directory.path().join(name), copy.path().join(name)).expect("copied");
    }
    let revived = StateDb::open(&copy.path().join("state.db")).expect("opened");
    assert_eq!(revived.fact::<String>("key").expect("read").as_deref(), Some("value"));
}

#[test]
fn a_file_that_is_no_database_is_named_in_the_error() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("state.db");
    std::fs::write(&path, vec![b'x'; 4096]).expect("written");
    let error = StateDb::open(&path).expect_err("not a database");
    assert!(error.to_string().contains("state.db"), "{error}");
}

#[test]
fn the_database_is_private() {
    use std::os::unix::fs::PermissionsExt;
    let (directory, database) = database();
    database.put_fact("key", "value").expect("put");
    for name in ["state.db", "state.db-wal", "state.db-shm"] {
        let mode = std::fs::metadata(directory.path().join(name)).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
}

#[test]
fn bans_are_kept_replaced_forgotten_and_bounded() {
    let (_directory, database) = database();
    let ban = |number: usize, offences| PeerBan {
        peer: PeerId::from_bytes(&number.to_be_bytes()).expect("a valid length"),
        reason: "sent piece 3, which is not what was signed".to_owned(),
        banned_at: at(1),
        ends_at: at(100 + i64::try_from(number).expect("small")),
        offences,
    };
    database.put_ban(&ban(1, 1)).expect("kept");
    database.put_ban(&ban(1, 2)).expect("replaced");
    assert_eq!(database.bans().expect("read"), [ban(1, 2)]);
    database.remove_ban(&ban(1, 2).peer).expect("forgotten");
    assert!(database.bans().expect("read").is_empty());
    let most: Vec<PeerBan> = (0..MAX_BANS).map(|number| ban(number, 1)).collect();
    database.put_fact("bans", &most).expect("kept");
    database.put_ban(&ban(MAX_BANS, 1)).expect("kept");
    let kept = database.bans().expect("read");
    assert_eq!((kept.len(), kept[0].clone()), (MAX_BANS, ban(1, 1)), "those that end first are dropped");
}

#[test]
fn holds_are_kept_by_version_and_lifted_one_by_one_or_together() {
    let (_directory, database) = database();
    let editor = product("editor");
    let bad = release(2).version;
    database.put_hold(&editor, Some(&bad), "slow").expect("put");
    database.put_hold(&editor, None, "fair week").expect("put");
    let both = [(None, "fair week".to_owned()), (Some(bad.clone()), "slow".to_owned())];
    assert_eq!(database.holds(&editor).expect("read"), both);
    assert_eq!(database.holds(&product("kiosk")).expect("read"), []);
    database.lift_hold(&editor, Some(&bad)).expect("lifted");
    assert_eq!(database.holds(&editor).expect("read"), both[..1]);
    database.lift_hold(&editor, None).expect("lifted");
    assert_eq!(database.holds(&editor).expect("read"), []);
}

#[test]
#[ignore = "needs root, to mount"]
fn a_node_can_record_the_rollback_of_a_release_that_filled_the_disk() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let disk = SmallDisk::mount(&scratch.path().join("small"), 16);
    let database = StateDb::open(&disk.path().join("state.db")).expect("opened");
    fill(&disk.path().join("filler"), u64::MAX);
    for step in 0..20 {
        database.put_fact("journal", &step.to_string().repeat(400)).expect("its log has a place");
    }
}
