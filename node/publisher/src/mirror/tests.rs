//! Copies from an in-memory repository to a target that can fail after any write.

use std::future::ready;
use std::sync::Mutex;

use updraft_engine::transfer::web_seeds::path_of_file;
use updraft_platform::lock::lock;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::tuf::RoleName;
use updraft_simulation::repository::{TestRepository, offering_in_stages, release};

use super::directory::MirrorDirectory;
use super::*;

type Files = BTreeMap<String, Vec<u8>>;

fn now() -> UtcTime {
    UtcTime::from_unix(1_800_000_000)
}

/// A node that has the newest set of a repository, and these releases.
struct FakeSource(Files);

impl FakeSource {
    fn new(repository: &TestRepository, releases: &[&[u8]]) -> Self {
        let view = repository.view();
        let trusted = &repository.signed.trusted;
        let path = |(file, bytes): (&MetaFile, &Vec<u8>)| Some((path_of_file(file, view.downloads())?, bytes.clone()));
        let mut files: Files = repository.files.iter().filter_map(path).collect();
        let timestamp = trusted.timestamp().expect("signed");
        let snapshot = trusted.snapshot().expect("signed");
        files.insert(TIMESTAMP.to_owned(), timestamp.bytes().to_vec());
        files.insert(format!("metadata/{}.snapshot.json", snapshot.version), snapshot.bytes().to_vec());
        for bytes in releases {
            let download = view.downloads().find(|file| file.sha256 == Digest::of(bytes)).expect("it is listed");
            files.insert(path_of(&download), bytes.to_vec());
        }
        let encrypted = files.iter().filter(|(path, _)| path.starts_with("targets/releases/"));
        let encrypted: Files = encrypted.map(|(path, bytes)| (encrypted_path(path), vec![0; bytes.len()])).collect();
        files.extend(encrypted);
        Self(files)
    }
}

fn parts(bytes: &[u8]) -> ByteStream {
    let parts: Vec<_> = bytes.chunks(1_000).map(|part| Ok(Bytes::copy_from_slice(part))).collect();
    stream::iter(parts).boxed()
}

impl MirrorSource for FakeSource {
    fn open<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<Option<ByteStream>>> {
        Box::pin(ready(Ok(self.0.get(path).map(|bytes| parts(bytes)))))
    }
}

/// A target that accepts a limited number of changes.
struct FakeTarget {
    files: Mutex<Files>,
    changes_left: Mutex<usize>,
}

impl FakeTarget {
    fn new() -> Self {
        Self { files: Mutex::default(), changes_left: Mutex::new(usize::MAX) }
    }

    fn files(&self) -> Files {
        lock(&self.files).clone()
    }

    fn change(&self, change: impl FnOnce(&mut Files)) -> io::Result<()> {
        let mut left = lock(&self.changes_left);
        *left = left.checked_sub(1).ok_or_else(|| io::Error::other("it was pulled out"))?;
        change(&mut lock(&self.files));
        Ok(())
    }

    /// Makes an unencrypted copy that may use at most `changes` changes.
    async fn copy(&self, from: &FakeSource, changes: usize) -> io::Result<MirrorReport> {
        self.copy_of(from, &MirrorFilter { is_plain: true, ..MirrorFilter::default() }, changes).await
    }

    async fn copy_of(&self, from: &FakeSource, filter: &MirrorFilter, changes: usize) -> io::Result<MirrorReport> {
        *lock(&self.changes_left) = changes;
        copy(from, self, filter, &Arc::default()).await
    }

    /// The version that a reader finds, if there is a copy. Asserts that every file that it names exists.
    async fn version(&self) -> Option<u64> {
        let files = self.files();
        let get = |path: String, _| ready(Ok(files.get(&path).cloned()));
        let Some(signed) = MetadataSet::read(get).await.expect("it verifies") else {
            assert!(!files.contains_key(TIMESTAMP), "half a set");
            return None;
        };
        let channels = signed.channel_files();
        let digests = channels.iter().map(|file| (file.sha256, Arc::new(files[&file.path].clone()))).collect();
        for download in CatalogView::new(&signed.trusted, &digests).downloads() {
            assert_eq!(files[&path_of(&download)].len() as u64, download.length);
            assert_eq!(files[&manifest_path_of(&download)].len() as u64, download.manifest.length);
        }
        Some(signed.trusted.versions().1)
    }
}

impl MirrorTarget for FakeTarget {
    fn put<'a>(&'a self, path: &'a str, length: u64, content: ByteStream) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let parts: Vec<Bytes> = content.try_collect().await?;
            assert_eq!(parts.concat().len() as u64, length, "{path}");
            self.change(|files| _ = files.insert(path.to_owned(), parts.concat()))
        })
    }

    fn get<'a>(&'a self, path: &'a str, _: u64) -> BoxFuture<'a, io::Result<Option<Vec<u8>>>> {
        Box::pin(ready(Ok(self.files().remove(path))))
    }

    fn list<'a>(&'a self, below: &'a str) -> BoxFuture<'a, io::Result<Vec<(String, u64)>>> {
        let files = self.files().into_iter().filter(|(path, _)| path.starts_with(&format!("{below}/")));
        Box::pin(ready(Ok(files.map(|(path, bytes)| (path, bytes.len() as u64)).collect())))
    }

    fn remove<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(ready(self.change(|files| _ = files.remove(path))))
    }
}

/// A repository with one release, and the same repository after a second release has replaced it.
fn two_sets() -> [FakeSource; 2] {
    let one = vec![1; 50_000];
    let two = vec![2; 60_000];
    let mut repository = TestRepository::new(now());
    repository.publish("1.0.0", &one, now());
    let first = FakeSource::new(&repository, &[&one]);
    repository.change(&RoleName::releases(&"app".parse().expect("a name")), now(), |role| role.targets.clear());
    repository.publish("1.1.0", &two, now());
    [first, FakeSource::new(&repository, &[&two])]
}

#[tokio::test]
async fn interrupted_after_any_change_a_copy_is_whole_and_the_next_one_completes_it() {
    let [first, second] = two_sets();
    let complete = FakeTarget::new();
    complete.copy(&first, usize::MAX).await.expect("copied");
    let before = complete.files();
    let old = complete.version().await;
    let new = complete.copy(&second, usize::MAX).await.expect("copied").version;
    for (before, old) in [(Files::new(), None), (before, old)] {
        let mut interrupted = 0;
        loop {
            let place = FakeTarget::new();
            *lock(&place.files) = before.clone();
            let ended = place.copy(&second, interrupted).await;
            let found = place.version().await;
            assert!(found == old || found == Some(new), "{found:?} after {interrupted} changes");
            place.copy(&second, usize::MAX).await.expect("completed");
            assert_eq!(place.version().await, Some(new));
            if ended.is_ok() {
                break;
            }
            interrupted += 1;
        }
        assert!(interrupted > 6, "{interrupted} changes: this test looks at nothing");
    }
}

#[tokio::test]
async fn a_copy_needs_the_release_before_a_canary_and_warns_of_stages_that_it_cannot_open() {
    let one = vec![1; 500];
    let two = vec![2; 600];
    let mut repository = TestRepository::new(now());
    repository.publish("1.0.0", &one, now());
    repository.publish("1.1.0", &two, now());
    for has_reports in [false, true] {
        let mut policy = offering_in_stages(semver::Version::new(1, 1, 0), "ring=lab@now,100@+1d", now());
        policy.offers.insert(0, Offer::to_all(semver::Version::new(1, 0, 0), now()));
        policy.has_reports = has_reports;
        repository.set_channel(&policy, now());
        repository.sign(now());
        let copied = FakeTarget::new().copy(&FakeSource::new(&repository, &[&one, &two]), usize::MAX).await;
        assert_eq!(copied.expect("copied").warnings.len(), usize::from(has_reports));
        FakeTarget::new().copy(&FakeSource::new(&repository, &[&two]), usize::MAX).await.expect_err("1.0.0 is missing");
    }
}

#[tokio::test]
async fn only_what_is_new_is_written_and_what_left_the_lists_is_removed() {
    let [first, second] = two_sets();
    let place = FakeTarget::new();
    let photo = "targets/holiday.jpg".to_owned();
    lock(&place.files).insert(photo.clone(), vec![1]);
    assert!(place.copy(&first, usize::MAX).await.expect("copied").bytes > 50_000);
    assert_eq!(place.copy(&first, 0).await.expect("nothing to change").files, 0);
    let old: Vec<String> = place.files().into_keys().filter(|path| !second.0.contains_key(path)).collect();
    let copied = place.copy(&second, usize::MAX).await.expect("copied");
    assert!(copied.removed > 0 && (60_000..100_000).contains(&copied.bytes), "{copied:?}");
    let is_there = |path: &&String| place.files().contains_key(*path);
    let left: Vec<&String> = old.iter().filter(is_there).collect();
    assert!(left.iter().all(|path| !path.contains("/releases/")), "{left:?}");
    assert!(left.iter().any(|path| path.ends_with(".snapshot.json")), "somebody may be reading the last set: {left:?}");
    place.copy(&second, usize::MAX).await.expect("copied");
    assert_eq!(old.iter().filter(is_there).collect::<Vec<_>>(), [&photo]);
}

#[tokio::test]
async fn leftovers_of_an_abandoned_copy_are_removed_before_anything_is_written() {
    let [first, second] = two_sets();
    let place = FakeTarget::new();
    place.copy(&first, usize::MAX).await.expect("copied");
    let left = format!("targets/releases/app/1.0.5/any/{}.app.bin", Digest::of(b"left"));
    lock(&place.files).insert(left.clone(), vec![0; 50_000]);
    let before = place.version().await;
    place.copy(&second, 1).await.expect_err("it was pulled out");
    assert!(!place.files().contains_key(&left));
    assert_eq!(place.version().await, before, "machines use the old set meanwhile");
}

#[tokio::test]
async fn damaged_releases_of_the_right_length_are_found_and_written_again() {
    let [first, _] = two_sets();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let place = MirrorDirectory::open(scratch.path()).expect("opened");
    let copied = copy(&first, &place, &MirrorFilter::default(), &Arc::default()).await.expect("copied");
    assert_eq!(place.remove_damaged(&first).await.expect("read"), 0);
    let releases = place.list("sealed").await.expect("listed");
    let (path, length) = releases.iter().max_by_key(|(_, length)| *length).expect("there are some");
    std::fs::write(scratch.path().join(path), vec![7; 50_000]).expect("writable");
    assert_eq!((*length, place.remove_damaged(&first).await.expect("read")), (50_000, 1));
    let again = copy(&first, &place, &MirrorFilter::default(), &Arc::default()).await.expect("copied");
    assert!(again.files == 1 && copied.files > 1, "{again:?}");
    assert_eq!(place.remove_damaged(&first).await.expect("read"), 0);
}

#[tokio::test]
async fn members_get_encrypted_releases_and_a_plain_copy_replaces_them() {
    let [first, _] = two_sets();
    let place = FakeTarget::new();
    let count = |below: &str| place.files().keys().filter(|path| path.starts_with(below)).count();
    assert!(!place.copy_of(&first, &MirrorFilter::default(), usize::MAX).await.expect("copied").is_plain);
    assert_eq!((count("sealed/"), count("targets/releases/")), (2, 0));
    assert!(place.copy(&first, usize::MAX).await.expect("copied").is_plain);
    assert_eq!((count("sealed/"), count("targets/releases/")), (0, 2));
}

#[tokio::test]
async fn a_release_that_a_channel_offers_must_be_there_and_others_may_be_missing() {
    let mut repository = TestRepository::new(now());
    repository.publish("1.0.0", b"old", now());
    repository.publish("1.1.0", b"new", now());
    let place = FakeTarget::new();
    let error =
        place.copy(&FakeSource::new(&repository, &[b"old"]), usize::MAX).await.expect_err("the newest is missing");
    assert!(error.to_string().contains("updraft fetch app@1.1.0"), "{error}");
    assert_eq!(place.version().await, None);
    let copied = FakeTarget::new().copy(&FakeSource::new(&repository, &[b"new"]), usize::MAX).await.expect("copied");
    assert_eq!(copied.missing, 1);
}

#[tokio::test]
async fn a_copy_has_only_the_selected_products() {
    let mut repository = TestRepository::new(now());
    repository.publish("1.0.0", b"app", now());
    repository.add_product(&"kiosk".parse().expect("a name"), now());
    let (kiosk, manifest) = release("kiosk", "1.0.0", b"kiosk");
    repository.add(&kiosk, now());
    repository.sign(now());
    repository.files.insert(MetaFile::Manifest { sha256: kiosk.manifest.sha256 }, manifest.encode());
    let node = FakeSource::new(&repository, &[b"app", b"kiosk"]);
    let place = FakeTarget::new();
    let filter = |name: &str| MirrorFilter { products: [name.parse().expect("a name")].into(), is_plain: true };
    place.copy_of(&node, &filter("kiosk"), usize::MAX).await.expect("copied");
    let releases = |name: &str| place.files().keys().filter(|path| path.contains(&format!("releases/{name}/"))).count();
    assert_eq!((releases("kiosk"), releases("app")), (2, 0));
    place.copy_of(&node, &filter("other"), usize::MAX).await.expect_err("there is no such product");
}

#[tokio::test]
async fn what_is_newer_or_of_another_repository_is_left_alone() {
    let [first, second] = two_sets();
    let place = FakeTarget::new();
    place.copy(&second, usize::MAX).await.expect("copied");
    let error = place.copy(&first, 0).await.expect_err("it is older");
    assert!(error.to_string().contains("newer"), "{error}");
    let mut other = TestRepository::new(now().plus_days(1));
    other.publish("1.0.0", b"other", now());
    let error = place.copy(&FakeSource::new(&other, &[b"other"]), 0).await.expect_err("another repository");
    assert!(error.to_string().contains("another repository"), "{error}");
}
