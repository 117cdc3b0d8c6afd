//! Sample responses for tests.

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::fleet::FleetView;
use crate::results::RevokeView;
use crate::views::{EquivocationView, StatusView};

fn sample<V: DeserializeOwned>(name: &str) -> V {
    let mut samples: Value = serde_json::from_str(include_str!("tests/samples.json")).expect("JSON");
    serde_json::from_value(samples[name].take()).unwrap_or_else(|error| panic!("{name} in samples.json: {error}"))
}

/// A status with something in every field but one that would be an alarm.
pub fn sample_status() -> StatusView {
    sample("StatusView")
}

pub fn sample_equivocation() -> EquivocationView {
    sample("EquivocationView")
}

pub fn sample_fleet() -> FleetView {
    sample("FleetView")
}

pub fn sample_revocation() -> RevokeView {
    sample("RevokeView")
}
