//! Devices that take their updates from this node through another update client.

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::outcome::{InstallOutcome, InstallReport, if_understood};
use updraft_protocol::time::UtcTime;

/// A device, and what it follows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeviceKey {
    pub product: Product,
    pub channel: Channel,
    /// The device's name for itself.
    pub name: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeviceInput {
    /// It asks for an update.
    Polled(DeviceKey),
    /// It says how an install went.
    Reported(DeviceReport),
}

/// What a device says about an install.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceReport {
    pub device: DeviceKey,
    /// The version of the release, and its artifact.
    pub version: Version,
    pub artifact: Digest,
    /// How far the install came.
    pub outcome: InstallOutcome,
    /// The device's words.
    pub text: String,
}

/// What a node remembers of a device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRecord {
    /// The version that it installed last.
    pub runs: Option<Version>,
    /// Versions whose install ended, the latest last.
    pub ended: Vec<Version>,
    /// Its last install.
    #[serde(default, deserialize_with = "if_understood")]
    pub last: Option<InstallReport>,
    /// When it last asked for an update or reported one, within half a day.
    pub seen: Option<UtcTime>,
}
