//! Install records of the devices behind this node.
//!
//! Devices do not report which version they run, so a node must remember what it gave them. Otherwise they would
//! install the same release again and again.

use std::collections::BTreeMap;

use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::ProductRecord;
use updraft_protocol::outcome::{InstallOutcome, InstallReport, InstallResult, truncate_message};
use updraft_protocol::time::UtcTime;

use crate::io::{DeviceKey, DeviceRecord, DeviceReport};

/// Maximum number of devices that one node tracks.
const MAX_DEVICES: usize = 1_024;
/// Time without a poll after which a device may be evicted for a new one. With earlier eviction, more than
/// [`MAX_DEVICES`] devices would displace each other, and install the same release again and again.
const IDLE_TTL_S: i64 = 24 * 60 * 60;
/// Maximum number of finished installs that are remembered for one device.
const MAX_ENDED_INSTALLS: usize = 16;

/// Whether `records` can take one more device, in a free slot or by evicting an idle device.
pub fn has_capacity(records: &BTreeMap<DeviceKey, DeviceRecord>, now: UtcTime) -> bool {
    records.len() < MAX_DEVICES || evictable(records, now).is_some()
}

/// The least recently seen device, if it has been idle long enough to be evicted.
fn evictable(records: &BTreeMap<DeviceKey, DeviceRecord>, now: UtcTime) -> Option<&DeviceKey> {
    let (device, record) = records.iter().min_by_key(|(_, record)| record.seen)?;
    record.seen.is_none_or(|seen| now.seconds_since(seen) >= IDLE_TTL_S).then_some(device)
}

/// Whether a device's stored last-seen time is old enough to be refreshed. Only then is the device's poll passed to the
/// engine, because each refresh causes a disk write.
pub fn needs_refresh(record: &DeviceRecord, now: UtcTime) -> bool {
    record.seen.is_none_or(|seen| now.seconds_since(seen) >= IDLE_TTL_S / 2)
}

/// All devices that reported an install.
#[derive(Debug, Default)]
pub(crate) struct DeviceRegistry(BTreeMap<DeviceKey, DeviceRecord>);

impl DeviceRegistry {
    pub(crate) fn restore(&mut self, records: Vec<(DeviceKey, DeviceRecord)>) {
        self.0.extend(records);
    }

    pub(crate) fn records(&self) -> &BTreeMap<DeviceKey, DeviceRecord> {
        &self.0
    }

    /// Records that a device polled for an update. Returns the device's record, or `None` if the device is unknown.
    pub(crate) fn touch(&mut self, device: &DeviceKey, now: UtcTime) -> Option<&DeviceRecord> {
        let record = self.0.get_mut(device)?;
        record.seen = Some(now);
        Some(record)
    }

    /// Evicts an idle device if the registry has no free slot for `device`. Returns the evicted device, if any.
    pub(crate) fn evict_for(&mut self, device: &DeviceKey, now: UtcTime) -> Option<DeviceKey> {
        if self.0.contains_key(device) || self.0.len() < MAX_DEVICES {
            return None;
        }
        let gone = evictable(&self.0, now)?.clone();
        self.0.remove(&gone);
        Some(gone)
    }

    /// Applies a device's install report. Returns the device's record if it changed.
    pub(crate) fn apply(&mut self, report: &DeviceReport, now: UtcTime) -> Option<&DeviceRecord> {
        let DeviceReport { device, version, artifact, outcome, text } = report;
        if !self.0.contains_key(device) && self.0.len() >= MAX_DEVICES {
            return None;
        }
        let record = self.0.entry(device.clone()).or_default();
        let at = UtcTime::from_unix(0);
        let text = truncate_message(text);
        let last =
            InstallReport { number: 0, version: version.clone(), artifact: *artifact, outcome: *outcome, at, text };
        let is_repeated = |before: &InstallReport| before.version == *version && before.is_same(&last);
        if record.is_done_with(version) || record.last.as_ref().is_some_and(is_repeated) {
            return None;
        }
        record.seen = Some(now);
        record.last = Some(last);
        if *outcome != InstallOutcome::Began {
            if record.ended.len() >= MAX_ENDED_INSTALLS {
                record.ended.remove(0);
            }
            record.ended.push(version.clone());
            record.failed.retain(|failed| record.ended.contains(failed));
            record.failed.extend(outcome.is_failure().then(|| version.clone()));
        }
        if *outcome == InstallOutcome::Installed {
            record.runs = Some(version.clone());
        }
        Some(record)
    }

    /// The install results of all devices, merged into one record for each channel, as reported to a seed. Each record
    /// describes the newest release that any device tried, and shows a failure if that release failed on any device. So
    /// the devices on a channel count as one machine towards an automatic halt.
    pub(crate) fn products(&self) -> BTreeMap<(Product, Channel), ProductRecord> {
        // A device that has failed may have installed an older offer since.
        let rank = |record: &DeviceRecord| {
            let failed = record.failed.iter().map(|version| (version.clone(), InstallOutcome::Failed));
            failed.chain(record.last.as_ref().map(|last| (last.version.clone(), last.outcome))).max()
        };
        let mut furthest = BTreeMap::new();
        for (device, record) in &self.0 {
            let known = furthest.entry((device.product.clone(), device.channel.clone())).or_insert(record);
            if rank(record) > rank(known) {
                *known = record;
            }
        }
        let failure = |version| InstallResult::new(version, 0, true);
        let summary = |record: &DeviceRecord| ProductRecord {
            runs: record.runs.clone(),
            last: record.last.clone(),
            results: record.failed.iter().cloned().map(failure).collect(),
            is_for_devices: true,
            ..ProductRecord::default()
        };
        furthest.into_iter().map(|(followed, record)| (followed, summary(record))).collect()
    }
}

#[cfg(test)]
mod tests {
    use semver::Version;
    use updraft_protocol::digest::Digest;

    use super::*;

    fn report(name: &str, release: u64, outcome: InstallOutcome) -> DeviceReport {
        let device = DeviceKey {
            product: "firmware".parse().expect("a name"),
            channel: "stable".parse().expect("a name"),
            name: name.to_owned(),
        };
        // An image can be published again.
        let version = Version::new(release, 0, 0);
        let artifact = Digest::of(b"image");
        DeviceReport { device, version, artifact, outcome, text: String::new() }
    }

    fn at(seconds: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000 + seconds)
    }

    fn apply(devices: &mut DeviceRegistry, name: &str, release: u64, outcome: InstallOutcome) -> bool {
        devices.apply(&report(name, release, outcome), at(0)).is_some()
    }

    #[test]
    fn an_install_begins_and_ends_once() {
        let mut devices = DeviceRegistry::default();
        for (outcome, is_news) in [
            (InstallOutcome::Began, true),
            (InstallOutcome::Began, false),
            (InstallOutcome::Installed, true),
            (InstallOutcome::Failed, false),
            (InstallOutcome::Began, false),
        ] {
            assert_eq!(apply(&mut devices, "one", 1, outcome), is_news, "{outcome}");
        }
        assert!(apply(&mut devices, "one", 2, InstallOutcome::Failed));
        let record = &devices.records()[&report("one", 1, InstallOutcome::Began).device];
        assert_eq!(record.runs, Some(Version::new(1, 0, 0)));
    }

    #[test]
    fn a_failure_on_one_device_stays_whatever_the_others_report() {
        let mut devices = DeviceRegistry::default();
        let mut said = |name, release, outcome| {
            assert!(apply(&mut devices, name, release, outcome));
            let all = devices.products().into_values().next().expect("a product");
            (all.runs.map(|version| version.major), all.last.map(|last| (last.version.major, last.outcome)))
        };
        assert_eq!(said("one", 1, InstallOutcome::Installed), (Some(1), Some((1, InstallOutcome::Installed))));
        assert_eq!(said("two", 2, InstallOutcome::Began), (None, Some((2, InstallOutcome::Began))));
        assert_eq!(said("two", 2, InstallOutcome::Failed), (None, Some((2, InstallOutcome::Failed))));
        assert_eq!(
            said("one", 2, InstallOutcome::Installed),
            (None, Some((2, InstallOutcome::Failed))),
            "it is not up to date"
        );
        assert_eq!(said("two", 3, InstallOutcome::Installed), (Some(3), Some((3, InstallOutcome::Installed))));
    }

    #[test]
    fn a_device_can_return_to_a_release_that_worked_and_never_to_one_that_failed() {
        use InstallOutcome::{Failed, Installed};
        let mut devices = DeviceRegistry::default();
        for (release, outcome, is_news) in [
            (1, Installed, true),
            (3, Failed, true),
            (2, Installed, true),
            (3, Installed, false),
            (1, Installed, true),
            (1, Failed, false),
            (2, Installed, true),
        ] {
            assert_eq!(apply(&mut devices, "one", release, outcome), is_news, "{release} {outcome}");
        }
        assert_eq!(devices.records().values().next().map(|record| record.attempts(&Version::new(1, 0, 0))), Some(2));
    }

    #[test]
    fn a_record_of_0_1_0_tells_failures_from_earlier_releases() {
        let [old, runs, failed] = [1, 2, 3].map(|major| Version::new(major, 0, 0));
        let ended = vec![old, runs.clone(), failed];
        let record = DeviceRecord { runs: Some(runs), ended, ..DeviceRecord::default() };
        let is_done: Vec<bool> = record.ended.iter().map(|version| record.is_done_with(version)).collect();
        assert_eq!(is_done, [false, true, true]);
    }

    #[test]
    fn a_failure_is_still_reported_after_the_device_took_an_older_offer() {
        let mut devices = DeviceRegistry::default();
        assert!(apply(&mut devices, "one", 3, InstallOutcome::Failed));
        assert!(apply(&mut devices, "one", 2, InstallOutcome::Installed));
        assert!(apply(&mut devices, "two", 3, InstallOutcome::Installed));
        let all = devices.products().into_values().next().expect("a product");
        let results: Vec<_> = all.results.iter().map(|result| (result.version.major, result.has_failed)).collect();
        assert_eq!((all.runs, results), (Some(Version::new(2, 0, 0)), vec![(3, true)]));
    }

    #[test]
    fn a_node_remembers_a_limited_number_of_devices_and_installs() {
        let mut devices = DeviceRegistry::default();
        for release in 0..100 {
            assert!(apply(&mut devices, "first", release, InstallOutcome::Installed));
        }
        assert_eq!(devices.records().values().next().map(|record| record.ended.len()), Some(MAX_ENDED_INSTALLS));
        for number in 1..MAX_DEVICES {
            assert!(apply(&mut devices, &number.to_string(), 1, InstallOutcome::Installed));
        }
        assert!(!apply(&mut devices, "another", 1, InstallOutcome::Installed));
        assert!(apply(&mut devices, "first", 100, InstallOutcome::Installed), "those that are known go on");
    }

    #[test]
    fn a_new_device_evicts_the_least_recently_seen_one() {
        let mut devices = DeviceRegistry::default();
        let device = |name: &str| report(name, 1, InstallOutcome::Installed).device;
        for number in 0..MAX_DEVICES {
            assert_eq!(devices.evict_for(&device(&number.to_string()), at(0)), None);
            assert!(apply(&mut devices, &number.to_string(), 1, InstallOutcome::Installed));
        }
        assert_eq!(devices.evict_for(&device("new"), at(IDLE_TTL_S - 1)), None, "all were seen lately");
        assert!(
            !has_capacity(devices.records(), at(IDLE_TTL_S - 1)) && has_capacity(devices.records(), at(IDLE_TTL_S))
        );
        for number in (0..MAX_DEVICES).filter(|number| *number != 7) {
            assert!(devices.touch(&device(&number.to_string()), at(60)).is_some());
        }
        assert_eq!(devices.evict_for(&device("3"), at(IDLE_TTL_S)), None, "it has a place");
        assert_eq!(devices.evict_for(&device("new"), at(IDLE_TTL_S)), Some(device("7")));
        assert!(apply(&mut devices, "new", 1, InstallOutcome::Installed));
        assert_eq!(devices.records().len(), MAX_DEVICES);
    }
}
