//! Devices behind this node, which install through another update client.

use std::collections::BTreeMap;

use super::Engine;
use crate::io::{Device, DeviceRecord, DeviceReport, Now, StoreEffect};

impl Engine {
    /// What devices behind this node have installed.
    pub fn devices(&self) -> &BTreeMap<Device, DeviceRecord> {
        self.devices.records()
    }

    /// Remembers when a device was here last.
    pub(super) fn device_asked(&mut self, device: Device, now: Now) {
        if let Some(record) = self.devices.see(&device, now.wall).cloned() {
            self.push(StoreEffect::KeepDevice(device, record));
        }
    }

    /// Remembers how an install went. Seeds hear of it in what this node says about itself, so all its devices together have
    /// one vote.
    pub(super) fn device_reported(&mut self, told: &DeviceReport, now: Now) {
        let device = &told.device;
        if let Some(forgotten) = self.devices.make_room(device, now.wall) {
            self.push(StoreEffect::ForgetDevice(forgotten));
        }
        if let Some(record) = self.devices.take(told, now.wall).cloned() {
            self.push(StoreEffect::KeepDevice(device.clone(), record));
        }
    }
}
