//! The releases from which a seed makes patches, and of which kind.

use std::collections::BTreeMap;

use updraft_engine::io::NodeRecord;
use updraft_engine::publish::patch_bases::{patch_bases, recompression_support};
use updraft_protocol::names::Channel;
use updraft_protocol::node_status::ProductRecord;
use updraft_protocol::patch::{RECOMPRESSING_SCHEMA, RecompressionSupport};
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;
use updraft_simulation::repository::{TestRepository, release};

use super::start;

/// A machine that runs this version.
pub(crate) fn machine(number: u8, version: &str) -> (PeerId, NodeRecord) {
    let mut record = NodeRecord::new(start());
    let runs = ProductRecord { runs: version.parse().ok(), last: None, ..ProductRecord::default() };
    record.products = [(("app".parse().expect("a name"), Channel::stable()), runs)].into();
    (PeerId::from_bytes(&[number; 8]).expect("in bounds"), record)
}

#[test]
fn a_fleet_supports_recompression_once_every_machine_with_the_product_does() {
    let support = |product: &str, change: fn(&mut NodeRecord)| {
        let mut updated = machine(1, "1.0.0");
        let mut other = machine(2, "1.0.0");
        updated.1.status.patch_schema = Some(RECOMPRESSING_SCHEMA);
        change(&mut other.1);
        recompression_support(&product.parse().expect("a name"), &[updated, other].into())
    };
    assert_eq!(support("app", |_| ()), RecompressionSupport::Seed);
    assert_eq!(support("tool", |_| ()), RecompressionSupport::Fleet);
    assert_eq!(support("app", |node| node.is_missed = true), RecompressionSupport::Fleet);
    assert_eq!(
        support("app", |node| node.status.patch_schema = Some(RECOMPRESSING_SCHEMA)),
        RecompressionSupport::Fleet
    );
}

#[test]
fn patches_start_from_what_most_machines_run_or_from_what_the_publisher_names() {
    let mut repository = TestRepository::new(start());
    for minor in 0..5 {
        repository.publish(&format!("1.{minor}.0"), &[minor; 10], start());
    }
    let view = repository.view();
    let new = release("app", "1.5.0", b"new").0;
    let run = ["1.0.0", "1.0.0", "1.2.0", "1.2.0", "1.2.0", "1.3.0"];
    let fleet = (1..).zip(run).map(|(number, version)| machine(number, version)).collect();
    let bases = |min_from: Option<&str>, named: &[&str], fleet| {
        let version = |text: &str| text.parse().expect("a version");
        let min_from = min_from.map(version);
        let named = named.iter().map(|text| version(text)).collect::<Vec<_>>();
        let bases = patch_bases(&Release { min_from, ..new.clone() }, &named, &view, fleet);
        bases.iter().map(|base| base.id.version.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(bases(None, &[], &fleet), ["1.2.0", "1.0.0", "1.3.0", "1.4.0"], "the newest links the chain");
    assert_eq!(bases(Some("1.1.0"), &[], &fleet), ["1.2.0", "1.3.0", "1.4.0"], "a channel points to the last");
    assert_eq!(bases(None, &["1.1.0", "9.0.0"], &fleet), ["1.1.0"]);
    assert_eq!(bases(None, &[], &BTreeMap::new()), ["1.4.0"]);
}
