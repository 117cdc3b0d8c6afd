//! Seeds that publish into a bucket of a real object store, and fail over to each other. The connection to the store is
//! unreliable: responses get lost, and requests arrive twice.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use updraft_api::failover::FailoverRole;
use updraft_api::views::StatusView;
use updraft_test_support::object_store::{FakeObjectStore, FakeRoleService, IP, SeaweedFs, give_credentials, ports};
use updraft_tests::cluster::has_installed;
use updraft_tests::noise;
use updraft_tests::process::{NodeProcess, installing_peer, plain, until, write};

use super::clients::clients;
use crate::PROGRAM;

/// Alarms that a failover must not raise: a stolen key, or two seeds that contradict each other.
const ALARMS: [&str; 3] = ["stole", "equivocation", "another seed runs"];

/// Machines, and a bucket.
struct BucketFixture {
    scratch: tempfile::TempDir,
    store: SeaweedFs,
    /// The listen addresses of the seeds on the machines `one` and `two`. A ticket names both.
    addresses: Vec<String>,
}

impl BucketFixture {
    /// The machine `one` has a repository.
    fn open(init: &[&str]) -> Self {
        let weed = clients(&["conda/bin/weed"]).join("conda/bin/weed");
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let store = SeaweedFs::start(&weed, &scratch.path().join("store"));
        let addresses = ports(2).iter().map(|port| format!("/ip4/{}/tcp/{port}", Ipv4Addr::from(IP))).collect();
        let site = Self { scratch, store, addresses };
        PROGRAM.run(&site.directory("one"), ["init", "--product", "app"].iter().chain(init)).succeeded();
        site
    }

    fn directory(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    fn seed(&self, name: &str, arguments: &[&str]) -> NodeProcess {
        give_credentials(&self.directory(name));
        let address = &self.addresses[usize::from(name == "two")];
        let arguments = arguments.iter().copied();
        let arguments = ["seed", "--http", "127.0.0.1:0"].into_iter().chain(arguments);
        NodeProcess::start_at(PROGRAM, &self.directory(name), address, arguments)
    }

    fn take_over(&self, name: &str) -> NodeProcess {
        let bucket = self.store.bucket();
        let key = self.directory("one").join("bucket.key");
        self.seed(name, &["--take-over", &bucket, "--bucket-key", plain(&key)])
    }

    /// The arguments that publish a release.
    fn publication(&self, version: &str) -> Vec<String> {
        let file = self.directory(&format!("{version}.bin"));
        write(&file, noise(version, 100_000));
        let file = plain(&file);
        let words = ["publish", file, "--product", "app", "--version", version, "--keep", "1000", "--no-patches"];
        words.map(str::to_owned).into()
    }

    fn publish(&self, seed: &NodeProcess, version: &str) {
        seed.run(self.publication(version)).succeeded();
    }
}

#[test]
#[ignore = "needs SeaweedFS"]
fn machines_install_from_the_bucket_and_from_a_copy_in_it_while_there_is_no_seed() {
    let site = BucketFixture::open(&["--guests"]);
    let mut seed = site.seed("one", &["--bucket", &site.store.bucket()]);
    site.publish(&seed, "1.0.0");
    let copy = site.store.bucket().replace("updates?", "updates/copy?");
    seed.run(["mirror", &copy]).succeeded();
    let places = [("till", site.store.url()), ("kiosk", format!("{}copy/", site.store.url()))];
    let tickets = places.map(|(name, url)| {
        // No node listens at the only address.
        let answer = seed.json(["ticket", "--address", "/ip4/127.0.0.1/tcp/1", "--web-seed", &url]);
        (name, answer["ticket"].as_str().expect("the contract says so").to_owned())
    });
    seed.kill();
    for (name, ticket) in tickets {
        let (machine, directory) = installing_peer(PROGRAM, site.scratch.path(), name, &ticket);
        machine.until("the release", |status| has_installed(status, "1.0.0"));
        assert_eq!(fs::read(directory.join("current/1.0.0.bin")).expect("installed"), noise("1.0.0", 100_000));
    }
}

#[test]
fn a_seed_without_stored_keys_signs_its_requests_with_those_of_its_instance_role() {
    let scratch = tempfile::tempdir().expect("a directory");
    let runtime = tokio::runtime::Runtime::new().expect("threads");
    let (store, roles) = runtime.block_on(async { (FakeObjectStore::start().await, FakeRoleService::start().await) });
    PROGRAM.run(scratch.path(), ["init", "--product", "app"]).succeeded();
    let arguments = ["seed", "--http", "off", "--bucket", &store.bucket()];
    let mut seed = NodeProcess::new(PROGRAM, scratch.path(), "/ip4/127.0.0.1/tcp/0", arguments);
    // No proxy may see the credentials.
    seed.environment =
        vec![("AWS_EC2_METADATA_SERVICE_ENDPOINT", roles.url()), ("HTTP_PROXY", "http://127.0.0.1:1".into())];
    seed.restart();
    let (key, token) = store.last_signer().expect("it has written its backup");
    assert_eq!((key.starts_with("key-"), token.as_deref()), (true, Some("c+d=")));
}

#[test]
#[ignore = "needs SeaweedFS"]
fn the_leader_and_its_standby_see_each_other_until_the_standby_is_the_leader() {
    let site = BucketFixture::open(&[]);
    let bucket = site.store.bucket();
    let two = site.directory("two");
    let mut leader = site.seed("one", &["--bucket", &bucket, "--name", "one"]);
    give_credentials(&two);
    fs::copy(site.directory("one").join("bucket.key"), two.join("bucket.key")).expect("the first start makes it");
    let mut standby = PROGRAM.spawn(&two, ["seed", "--http", "off", "--bucket", &bucket, "--name", "two"]);
    let seen = |status: &StatusView| {
        let view = status.failover.clone().expect("it has a bucket");
        (view.role, view.bucket_error, view.others.into_iter().map(|seed| (seed.name, seed.silent)).collect::<Vec<_>>())
    };
    let status =
        until("the standby's status", || serde_json::from_str(&PROGRAM.run(&two, ["status", "--json"]).stdout).ok());
    assert_eq!(seen(&status), (FailoverRole::Standby, None, vec![("one".to_owned(), false)]));
    PROGRAM.run(&two, ["doctor"]).succeeded();
    PROGRAM.run(&two, ["ticket"]).failed(1, "standby");
    leader.until("the standby's heartbeat", |status| seen(status).2 == [("two".to_owned(), false)]);

    assert!(standby.terminate().success());
    PROGRAM.run(&two, ["status"]).failed(8, "no node answers");
    assert_eq!(PROGRAM.run(&two, ["doctor"]).code, Some(1));
    leader.kill();
    let successor = site.seed("two", &["--take-over", &bucket, "--name", "two"]);
    site.publish(&successor, "1.0.0");
    assert_eq!(seen(&successor.status()).0, FailoverRole::Leader);
    assert_eq!(seen(&successor.status()).2, [], "it is not its own standby");
}

/// Fails over repeatedly. Each time, the leader is in the middle of a publication, and was killed or still runs.
fn fail_over_repeatedly(times: u64) {
    let site = BucketFixture::open(&[]);
    let mut seed = site.seed("one", &["--bucket", &site.store.bucket()]);
    site.publish(&seed, "1.0.0");
    let mut published = vec!["1.0.0".to_owned()];
    let (till, _) = installing_peer(PROGRAM, site.scratch.path(), "till", &seed.ticket(&site.addresses));
    till.until("the first release", |status| has_installed(status, "1.0.0"));
    let news = PROGRAM.spawn(&till.data_dir, ["events", "-f", "--json"]);
    for time in 1..=times {
        let begun = format!("1.{time}.0");
        let next = format!("1.{time}.1");
        let mut publishing = PROGRAM.spawn(&seed.data_dir, site.publication(&begun));
        std::thread::sleep(Duration::from_millis(time * 37 % 600));
        if time % 3 != 0 {
            seed.kill();
        }
        let successor = site.take_over(if time % 2 == 0 { "one" } else { "two" });
        if publishing.wait("a publication").success() {
            published.push(begun);
        }
        seed = successor;
        site.publish(&seed, &next);
        published.push(next);
        let said = seed.run(["events", "--json"]).succeeded().stdout;
        assert!(!ALARMS.iter().any(|alarm| said.contains(alarm)), "{said}");
    }
    let newest = published.last().expect("there are some");
    till.until("the last release", |status| has_installed(status, newest));
    let releases = seed.releases().releases;
    let is_lost = |version: &&String| !releases.iter().any(|release| release.version == **version);
    assert_eq!(published.iter().filter(is_lost).collect::<Vec<_>>(), Vec::<&String>::new());
    let said = news.stdout();
    assert!(said.contains("installed") && !ALARMS.iter().any(|alarm| said.contains(alarm)), "{said}");
}

#[test]
#[ignore = "needs SeaweedFS"]
fn seeds_fail_over_and_nothing_is_lost() {
    fail_over_repeatedly(4);
}

#[test]
#[ignore = "manual: the same fifty times, which takes minutes"]
fn seeds_fail_over_fifty_times() {
    fail_over_repeatedly(50);
}
