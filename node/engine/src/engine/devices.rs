//! Devices behind this node, which install through another update client.

use std::collections::BTreeMap;

use super::Engine;
use crate::io::{DeviceKey, DeviceRecord, DeviceReport, Now, StoreEffect};

impl Engine {
    /// What devices behind this node have installed.
    pub fn devices(&self) -> &BTreeMap<DeviceKey, DeviceRecord> {
        self.devices.records()
    }

    /// Remembers when a device was here last.
    pub(super) fn device_polled(&mut self, device: DeviceKey, now: Now) {
        if let Some(record) = self.devices.touch(&device, now.wall).cloned() {
            self.push(StoreEffect::SaveDevice(device, record));
        }
    }

    /// Remembers how an install went. Seeds hear of it in what this node says about itself, so all its devices together have
    /// one vote.
    pub(super) fn device_reported(&mut self, report: &DeviceReport, now: Now) {
        let device = &report.device;
        if let Some(forgotten) = self.devices.evict_for(device, now.wall) {
            self.push(StoreEffect::ForgetDevice(forgotten));
        }
        if let Some(record) = self.devices.apply(report, now.wall).cloned() {
            self.push(StoreEffect::SaveDevice(device.clone(), record));
        }
    }
}
