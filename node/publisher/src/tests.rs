//! Tests of the checks before a release is signed, and of the renewal of metadata.

use std::collections::{BTreeMap, BTreeSet};

use updraft_engine::publish::pushed::{accept, sign};
use updraft_protocol::names::{Channel, Platform, ReleaseId};
use updraft_protocol::rollout::{ChannelPolicy, Offer};

use super::*;

const DAY_S: i64 = 86_400;

fn at(seconds: i64) -> UtcTime {
    UtcTime::from_unix(1_800_000_000 + seconds)
}

#[test]
fn a_product_that_is_not_there_yet_is_named() {
    let directory = tempfile::tempdir().expect("a directory");
    let [known, mistyped] = ["editor", "edtior"].map(|name| name.parse::<Product>().expect("a name"));
    let now = UtcTime::from_unix(1_800_000_000);
    let made = create(&KeyStore::new(directory.path()), std::slice::from_ref(&known), now).expect("made");
    let view = CatalogView::new(&made.signed.trusted, &BTreeMap::new());
    assert_eq!(new_product_warning(&known, &view), None);
    assert!(
        new_product_warning(&mistyped, &view).is_some_and(|warning| warning.starts_with("edtior is a new product"))
    );
}

#[test]
fn a_release_that_needs_one_which_is_not_there_is_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let keys = KeyStore::new(directory.path());
    let product: Product = "app".parse().expect("a name");
    let now = UtcTime::from_unix(1_800_000_000);
    let made = create(&keys, std::slice::from_ref(&product), now).expect("made");
    let mut view = CatalogView::new(&made.signed.trusted, &BTreeMap::new());
    let request = |minor, min_from: Option<u64>| PublishRequest {
        min_from: min_from.map(|minor| Version::new(1, minor, 0)),
        ..PublishRequest::new("build".into(), product.clone(), Version::new(1, minor, 0), 1)
    };
    assert!(validate_request(&request(3, Some(2)), &view).is_ok(), "nobody runs anything yet");
    for (minor, may_follow) in [(1, false), (2, true)] {
        let release = release_template(&request(minor, None), "app".parse().expect("a name"));
        view.releases.push(Arc::new(release));
        assert_eq!(validate_request(&request(3, Some(2)), &view).is_ok(), may_follow, "after 1.{minor}.0");
    }
}

#[test]
fn a_push_that_is_repeated_on_the_same_day_has_the_same_bytes() {
    let directory = tempfile::tempdir().expect("a directory");
    let keys = KeyStore::new(directory.path());
    let product = "app".parse().expect("a name");
    let made = create(&keys, std::slice::from_ref(&product), at(0)).expect("made");
    let view = CatalogView::new(&made.signed.trusted, &BTreeMap::new());
    let signed = |at| sign(&product, None, &[], &view, &keys, at).expect("signed");
    let first = signed(at(100));
    assert_eq!(signed(at(200)).file, first.file);
    assert_ne!(signed(at(100 + DAY_S)).file, first.file, "it expires later");
}

#[test]
fn publishing_renews_what_expires_or_has_expired() {
    let directory = tempfile::tempdir().expect("a directory");
    let keys = KeyStore::new(directory.path());
    let products: [Product; 2] = ["app", "other"].map(|name| name.parse().expect("a name"));
    let made = create(&keys, &products, at(0)).expect("made");
    let view = CatalogView::new(&made.signed.trusted, &BTreeMap::new());
    for (days, renewed) in [(200, 1), (300, 2), (400, 2)] {
        let now = at(days * DAY_S);
        let pushed = sign(&products[0], None, &[], &view, &keys, now).expect("signed");
        let trusted = accept(&pushed.push, &pushed.file, None, &view, &keys, now).expect("taken").0.trusted;
        let version = |role: &str| trusted.role(&role.parse().expect("a role name")).map_or(0, |role| role.version);
        let versions = ["targets", "releases-other", "releases-app"].map(version);
        assert_eq!((trusted.root().version, versions), (renewed, [renewed, renewed, 2]), "after {days} days");
    }
}

#[test]
fn a_build_that_comes_late_does_not_bring_back_what_was_yanked() {
    let directory = tempfile::tempdir().expect("a directory");
    let keys = KeyStore::new(directory.path());
    let product: Product = "app".parse().expect("a name");
    let made = create(&keys, std::slice::from_ref(&product), at(0)).expect("made");
    let mut view = CatalogView::new(&made.signed.trusted, &BTreeMap::new());
    let policy = ChannelPolicy {
        offers: vec![Offer::to_all(Version::new(1, 1, 0), at(0))],
        yanked: BTreeSet::from([Version::new(1, 2, 0)]),
        ..ChannelPolicy::default()
    };
    view.channels.insert((product.clone(), Channel::stable()), Arc::new(policy));
    let id = |minor| {
        let product = product.clone();
        let version = Version::new(1, minor, 0);
        ReleaseId { product, version, platform: Platform::any() }
    };
    let may_come = |minor| push_rule::check_version(&view, &id(minor), &Channel::stable()).is_ok();
    assert_eq!([0, 1, 2, 3].map(may_come), [false, true, false, true]);
    // A repeated publication is refused if the channel does not offer the release.
    let is_offered = |minor| push_rule::check_offered(&view, &id(minor), &Channel::stable()).is_ok();
    assert_eq!([0, 1, 2, 3].map(is_offered), [true, true, false, false]);
}
