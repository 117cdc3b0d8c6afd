//! Devices behind this node, which install through another update client.

use std::collections::BTreeMap;

use crate::engine::Engine;
use crate::io::{DeviceKey, DeviceRecord, DeviceReport, Now, StoreEffect};

impl Engine {
    /// The install records of devices, which are machines that get updates from this node with a client other than
    /// Updraft.
    pub fn devices(&self) -> &BTreeMap<DeviceKey, DeviceRecord> {
        self.devices.records()
    }

    /// Records when a device last polled for an update.
    pub(crate) fn device_polled(&mut self, device: DeviceKey, now: Now) {
        if let Some(record) = self.devices.touch(&device, now.wall).cloned() {
            self.push(StoreEffect::SaveDevice(device, record));
        }
    }

    /// Records the result of a device's install. This node reports the results of all its devices to the seeds as its
    /// own, so the devices together count as one machine towards an automatic halt.
    pub(crate) fn device_reported(&mut self, report: &DeviceReport, now: Now) {
        let device = &report.device;
        if let Some(forgotten) = self.devices.evict_for(device, now.wall) {
            self.push(StoreEffect::ForgetDevice(forgotten));
        }
        if let Some(record) = self.devices.apply(report, now.wall).cloned() {
            self.push(StoreEffect::SaveDevice(device.clone(), record));
        }
    }
}
