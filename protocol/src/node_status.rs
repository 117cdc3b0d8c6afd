//! The status that a node reports to a seed: its machine's name and labels, installed versions, install outcomes, and
//! closed gates.
//!
//! A machine can be stolen, so everything is small, and is shown as text only.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use semver::Version;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::canonical::is_default;
use crate::limits::{MAX_CONTROL_FRAME_BYTES, MAX_LABEL_BYTES};
use crate::names::{Channel, Platform, Product, optional_version_from_json};
use crate::outcome::{FailureOutput, HealthFault, InstallReport, InstallResult, if_understood};
use crate::text::is_printable;
use crate::time::UtcTime;

/// The name of a machine, or the key or the value of one of its labels: a short text in one line.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Label(String);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a name or label: write 1 to {MAX_LABEL_BYTES} bytes, nothing invisible, no space at an end")]
pub struct InvalidLabel(String);

impl FromStr for Label {
    type Err = InvalidLabel;

    fn from_str(text: &str) -> Result<Self, InvalidLabel> {
        if text.is_empty() || text.trim() != text || text.len() > MAX_LABEL_BYTES || !text.chars().all(is_printable) {
            return Err(InvalidLabel(text.chars().filter(|c| is_printable(*c)).take(MAX_LABEL_BYTES).collect()));
        }
        Ok(Self(text.to_owned()))
    }
}

impl Label {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for Label {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

crate::json_as_text!(Label);

/// Labels by key, such as `site = "berlin"`.
pub type Labels = BTreeMap<Label, Label>;

/// Parses a label as people write it: `site=berlin`.
pub fn parse_label(text: &str) -> Option<(Label, Label)> {
    let (key, value) = text.split_once('=')?;
    Some((key.trim().parse().ok()?, value.trim().parse().ok()?))
}

/// The status that a node reports about its machine. Each report replaces the previous one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The name of the machine.
    pub name: Option<Label>,
    /// The machine's labels, at most [`MAX_LABELS`](crate::limits::MAX_LABELS).
    pub labels: Labels,
    /// The node's software and version, such as `updraft/0.1.0`.
    pub agent: Option<Label>,
    /// The platform whose builds the node installs; `None` from a node with 0.1.0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub platform: Option<Platform>,
    /// The revision of the [overrides](crate::members::MachineOverrides) that the machine has applied.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: u32,
    /// The highest schema of patches that the node applies. Updraft 0.1.0 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub patch_schema: Option<u64>,
    /// The closed gates that block pending updates, one per product: the gate that will open last. At most
    /// [`MAX_CLOSED_GATES`](crate::limits::MAX_CLOSED_GATES) entries.
    pub closed: Vec<ClosedGate>,
    /// The state of each product and channel installed by the node, or by devices that update through it. A seed stores
    /// these records separately, and deletes those that a new status omits. At most
    /// [`MAX_REPORTED_PRODUCTS`](crate::limits::MAX_REPORTED_PRODUCTS) entries.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(serialize_with = "as_list", deserialize_with = "from_list")]
    pub products: BTreeMap<(Product, Channel), ProductRecord>,
}

impl NodeStatus {
    /// Drops outputs, and then results and hints, until the status fits into a frame. The seed then still has the last
    /// report of each product.
    #[must_use]
    pub fn within_frame(mut self) -> Self {
        /// Bytes that a frame needs around the status.
        const ENVELOPE_BYTES: usize = 32;
        let reductions: [fn(&mut ProductRecord); 3] = [
            |record| record.outputs().for_each(FailureOutput::clear),
            |record| (record.results, record.is_own, record.is_held) = (Vec::new(), false, false),
            |record| (record.unhealthy, record.min_version) = (None, None),
        ];
        for reduce in reductions {
            let length = serde_json::to_vec(&self).map_or(0, |json| json.len()) + ENVELOPE_BYTES;
            if length <= MAX_CONTROL_FRAME_BYTES as usize {
                break;
            }
            self.products.values_mut().for_each(reduce);
        }
        self
    }
}

type ProductRecords = BTreeMap<(Product, Channel), ProductRecord>;

/// Serialises the map as a list of pairs, because a JSON key must be a string.
fn as_list<S: Serializer>(products: &ProductRecords, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(products)
}

fn from_list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ProductRecords, D::Error> {
    let products: Vec<((Product, Channel), ProductRecord)> = Vec::deserialize(deserializer)?;
    Ok(products.into_iter().collect())
}

/// The state of a product that a node installs from a channel.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ProductRecord {
    #[serde(default, deserialize_with = "optional_version_from_json")]
    pub runs: Option<Version>,
    /// The report on the product's most recent install, if any.
    #[serde(default, deserialize_with = "if_understood")]
    pub last: Option<InstallReport>,
    /// The results of recent releases, at most [`MAX_OFFERS`](crate::rollout::MAX_OFFERS).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<InstallResult>,
    /// Whether the record sums up devices that update through the node. Their failures count, but no stage waits for
    /// them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_for_devices: bool,
    /// Whether the machine's own settings name the product, so that no assignment affects it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_own: bool,
    /// Whether an operator holds every update. A closed gate says so only while an update is due.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_held: bool,
    /// The fault of the release that runs; `None` unless it fails its health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unhealthy: Option<Box<HealthFault>>,
    /// The lowest version that can read the machine's data, after an irreversible release has started there.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "optional_version_from_json")]
    pub min_version: Option<Version>,
}

impl ProductRecord {
    /// The failure of a release that stays in place, because no older one can read its data.
    pub fn irreversible_failure(&self) -> Option<&InstallResult> {
        let runs = self.runs.as_ref()?;
        self.min_version.as_ref()?;
        self.results.iter().find(|result| result.has_failed && result.version == *runs)
    }

    /// The outputs of failures, oldest first.
    pub fn outputs(&mut self) -> impl Iterator<Item = &mut FailureOutput> {
        let of_results = self.results.iter_mut().map(|result| &mut result.output);
        of_results.chain(self.unhealthy.iter_mut().map(|fault| &mut fault.output)).filter(|output| !output.is_empty())
    }
}

/// A gate that keeps a node from installing the release of its channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedGate {
    pub product: Product,
    pub channel: Channel,
    /// The name of the gate, such as `rollout`. A string, because later versions of Updraft may add gates.
    pub gate: String,
    /// The node's explanation of why the gate is closed, at most
    /// [`MAX_OUTCOME_TEXT_BYTES`](crate::limits::MAX_OUTCOME_TEXT_BYTES) long.
    pub reason: String,
    pub opens_at: Option<UtcTime>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_label_is_one_short_line() {
        for good in ["berlin", "kiosk-4.example.org", "Zürich Nord", &"x".repeat(MAX_LABEL_BYTES)] {
            assert_eq!(good.parse::<Label>().expect("valid").as_str(), good);
        }
        let long = "x".repeat(MAX_LABEL_BYTES + 1);
        for bad in [
            "",
            "  ",
            "a ",
            " a",
            "a\u{3164}",
            "\u{2800}",
            "a\u{ad}b",
            "a\u{e0041}",
            "a\nb",
            "\u{1b}[2J",
            "a\u{9b}b",
            "gro\u{202e}.elpmaxe",
            "a\u{200b}",
            &long,
        ] {
            let error = bad.parse::<Label>().expect_err(bad).to_string();
            assert!(!error.contains(['\n', '\u{1b}', '\u{9b}', '\u{202e}', '\u{200b}']), "{error}");
        }
    }

    proptest! {
        #[test]
        fn every_label_round_trips_through_json(text in ".{0,80}") {
            if let Ok(label) = text.parse::<Label>() {
                let json = serde_json::to_string(&label).expect("a text");
                prop_assert_eq!(serde_json::from_str::<Label>(&json).expect("valid"), label);
            }
        }
    }
}
