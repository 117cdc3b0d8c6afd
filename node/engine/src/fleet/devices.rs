//! What devices behind this node have installed.
//!
//! They do not say which version they run, so a node must remember what it gave them. Otherwise they would install the
//! same release again and again.

use std::collections::BTreeMap;

use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::ProductRecord;
use updraft_protocol::outcome::{Attempt, Outcome, fitting};
use updraft_protocol::time::UtcTime;

use crate::io::{Device, DeviceRecord, DeviceReport};

/// Devices of one node.
const MAX_DEVICES: usize = 1_024;
/// Seconds without a question after which a device may be forgotten for a new one. If it were forgotten earlier, more
/// than [`MAX_DEVICES`] devices would take turns, and install the same release again and again.
const GONE_S: i64 = 24 * 60 * 60;
/// Ended installs that are remembered of one device.
const MAX_ENDED: usize = 16;

/// Whether a new device can be remembered.
pub fn has_room(records: &BTreeMap<Device, DeviceRecord>, now: UtcTime) -> bool {
    records.len() < MAX_DEVICES || gone(records, now).is_some()
}

/// The device that was not seen for longest, if that is long enough to forget it.
fn gone(records: &BTreeMap<Device, DeviceRecord>, now: UtcTime) -> Option<&Device> {
    let (device, record) = records.iter().min_by_key(|(_, record)| record.seen)?;
    record.seen.is_none_or(|seen| now.seconds_since(seen) >= GONE_S).then_some(device)
}

/// Whether the engine should know that a device asked. Not each time: it is written to disk.
pub fn is_seen_again(record: &DeviceRecord, now: UtcTime) -> bool {
    record.seen.is_none_or(|seen| now.seconds_since(seen) >= GONE_S / 2)
}

/// All devices that reported an install.
#[derive(Debug, Default)]
pub(crate) struct Devices(BTreeMap<Device, DeviceRecord>);

impl Devices {
    pub(crate) fn restore(&mut self, records: Vec<(Device, DeviceRecord)>) {
        self.0.extend(records);
    }

    pub(crate) fn records(&self) -> &BTreeMap<Device, DeviceRecord> {
        &self.0
    }

    /// Notes that a known device asked for an update. Returns its record.
    pub(crate) fn see(&mut self, device: &Device, now: UtcTime) -> Option<&DeviceRecord> {
        let record = self.0.get_mut(device)?;
        record.seen = Some(now);
        Some(record)
    }

    /// Forgets a device if there is no room for this one otherwise. Returns which.
    pub(crate) fn make_room(&mut self, device: &Device, now: UtcTime) -> Option<Device> {
        if self.0.contains_key(device) || self.0.len() < MAX_DEVICES {
            return None;
        }
        let gone = gone(&self.0, now)?.clone();
        self.0.remove(&gone);
        Some(gone)
    }

    /// Takes a report. Returns the record of the device if that is news.
    pub(crate) fn take(&mut self, report: &DeviceReport, now: UtcTime) -> Option<&DeviceRecord> {
        let DeviceReport { device, version, artifact, outcome, text } = report;
        if !self.0.contains_key(device) && self.0.len() >= MAX_DEVICES {
            return None;
        }
        let record = self.0.entry(device.clone()).or_default();
        let last = Attempt {
            number: 0,
            version: version.clone(),
            artifact: *artifact,
            outcome: *outcome,
            at: UtcTime::from_unix(0),
            text: fitting(text),
        };
        let is_repeated = |before: &Attempt| before.version == *version && before.is_same(&last);
        if record.ended.contains(version) || record.last.as_ref().is_some_and(is_repeated) {
            return None;
        }
        (record.seen, record.last) = (Some(now), Some(last));
        if *outcome != Outcome::Began {
            if record.ended.len() >= MAX_ENDED {
                record.ended.remove(0);
            }
            record.ended.push(version.clone());
        }
        if *outcome == Outcome::Installed {
            record.runs = Some(version.clone());
        }
        Some(record)
    }

    /// What a seed hears of devices. Those that take a product from one channel have one vote together: what counts is the
    /// newest release that one of them tried, and if that failed on one, it failed. What runs is said of that one, too.
    pub(crate) fn products(&self) -> BTreeMap<(Product, Channel), ProductRecord> {
        let mut products: BTreeMap<_, ProductRecord> = BTreeMap::new();
        for (device, record) in &self.0 {
            let all = products.entry((device.product.clone(), device.channel.clone())).or_default();
            let rank = |last: &Option<Attempt>| last.as_ref().map(|last| (last.version.clone(), last.outcome));
            if rank(&record.last) > rank(&all.last) {
                *all = ProductRecord { runs: record.runs.clone(), last: record.last.clone() };
            }
        }
        products
    }
}

#[cfg(test)]
mod tests {
    use semver::Version;
    use updraft_protocol::digest::Digest;

    use super::*;

    fn report(name: &str, release: u64, outcome: Outcome) -> DeviceReport {
        let device = Device {
            product: "firmware".parse().expect("a name"),
            channel: "stable".parse().expect("a name"),
            name: name.to_owned(),
        };
        // An image can be published again.
        let (version, artifact) = (Version::new(release, 0, 0), Digest::of(b"image"));
        DeviceReport { device, version, artifact, outcome, text: String::new() }
    }

    fn at(seconds: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000 + seconds)
    }

    fn take(devices: &mut Devices, name: &str, release: u64, outcome: Outcome) -> bool {
        devices.take(&report(name, release, outcome), at(0)).is_some()
    }

    #[test]
    fn an_install_begins_and_ends_once() {
        let mut devices = Devices::default();
        for (outcome, is_news) in [
            (Outcome::Began, true),
            (Outcome::Began, false),
            (Outcome::Installed, true),
            (Outcome::Failed, false),
            (Outcome::Began, false),
        ] {
            assert_eq!(take(&mut devices, "one", 1, outcome), is_news, "{outcome}");
        }
        assert!(take(&mut devices, "one", 2, Outcome::Failed));
        let record = &devices.records()[&report("one", 1, Outcome::Began).device];
        assert_eq!(record.runs, Some(Version::new(1, 0, 0)));
    }

    #[test]
    fn a_failure_on_one_device_stays_whatever_the_others_say() {
        let mut devices = Devices::default();
        let mut said = |name, release, outcome| {
            assert!(take(&mut devices, name, release, outcome));
            let all = devices.products().into_values().next().expect("a product");
            (all.runs.map(|version| version.major), all.last.map(|last| (last.version.major, last.outcome)))
        };
        assert_eq!(said("one", 1, Outcome::Installed), (Some(1), Some((1, Outcome::Installed))));
        assert_eq!(said("two", 2, Outcome::Began), (None, Some((2, Outcome::Began))));
        assert_eq!(said("two", 2, Outcome::Failed), (None, Some((2, Outcome::Failed))));
        assert_eq!(said("one", 2, Outcome::Installed), (None, Some((2, Outcome::Failed))), "it is not up to date");
        assert_eq!(said("two", 3, Outcome::Installed), (Some(3), Some((3, Outcome::Installed))));
    }

    #[test]
    fn a_node_remembers_a_limited_number_of_devices_and_installs() {
        let mut devices = Devices::default();
        for release in 0..100 {
            assert!(take(&mut devices, "first", release, Outcome::Installed));
        }
        assert_eq!(devices.records().values().next().map(|record| record.ended.len()), Some(MAX_ENDED));
        for number in 1..MAX_DEVICES {
            assert!(take(&mut devices, &number.to_string(), 1, Outcome::Installed));
        }
        assert!(!take(&mut devices, "another", 1, Outcome::Installed));
        assert!(take(&mut devices, "first", 100, Outcome::Installed), "those that are known go on");
    }

    #[test]
    fn a_new_device_takes_the_place_of_the_one_that_was_not_seen_for_longest() {
        let mut devices = Devices::default();
        let device = |name: &str| report(name, 1, Outcome::Installed).device;
        for number in 0..MAX_DEVICES {
            assert_eq!(devices.make_room(&device(&number.to_string()), at(0)), None);
            assert!(take(&mut devices, &number.to_string(), 1, Outcome::Installed));
        }
        assert_eq!(devices.make_room(&device("new"), at(GONE_S - 1)), None, "all were seen lately");
        assert!(!has_room(devices.records(), at(GONE_S - 1)) && has_room(devices.records(), at(GONE_S)));
        for number in (0..MAX_DEVICES).filter(|number| *number != 7) {
            assert!(devices.see(&device(&number.to_string()), at(60)).is_some());
        }
        assert_eq!(devices.make_room(&device("3"), at(GONE_S)), None, "it has a place");
        assert_eq!(devices.make_room(&device("new"), at(GONE_S)), Some(device("7")));
        assert!(take(&mut devices, "new", 1, Outcome::Installed));
        assert_eq!(devices.records().len(), MAX_DEVICES);
    }
}
