//! The installer's part in a Compose application: other units run it, and they need the machine's name and labels.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use updraft_archive::compose::{VARIABLES_FILE, is_bundle};
use updraft_engine::io::{Activation, StartMethod};
use updraft_platform::atomic;
use updraft_platform::containers::ComposeUnits;
use updraft_platform::service;
use updraft_protocol::node_status::{Label, Labels};

use super::InstallDir;

/// The units that run the release in `tree`, for a subscription that names `units`.
pub(super) fn units_for(tree: &Path, units: &[String]) -> Vec<String> {
    let replaced =
        |unit: &String| if is_bundle(tree) { ComposeUnits::of(unit).map(|compose| compose.run) } else { None };
    units.iter().map(|unit| replaced(unit).unwrap_or_else(|| unit.clone())).collect()
}

fn used_units(units: &[String]) -> impl Iterator<Item = ComposeUnits> {
    units.iter().filter_map(|unit| ComposeUnits::of(unit)).filter(|compose| compose.were_used)
}

/// The units of both kinds, because `current` may already point at another release than the one that runs.
pub(super) fn units_to_stop(units: &[String]) -> Vec<String> {
    units.iter().cloned().chain(used_units(units).flat_map(|compose| [compose.run, compose.down])).collect()
}

impl InstallDir {
    /// Writes the machine's name and labels as variables, if the current release is a Compose application.
    pub fn describe_machine(&self, name: Option<&Label>, labels: &Labels) {
        if !is_bundle(&self.current_link()) {
            return;
        }
        let variable = |key: &Label| key.as_str().to_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let labels = labels.iter().map(|(key, value)| (format!("UPDRAFT_LABEL_{}", variable(key)), value));
        let variables: BTreeMap<_, _> = labels.chain(name.map(|name| ("UPDRAFT_NAME".to_owned(), name))).collect();
        if let Err(error) =
            atomic::write(&self.root.join(VARIABLES_FILE), json!(variables).to_string().as_bytes(), 0o644)
        {
            tracing::warn!(%error, "the Compose application gets no new name and labels of this machine");
        }
    }

    /// Removes the images of a product that is being uninstalled. The error is a message for people.
    ///
    /// # Errors
    ///
    /// If the unit that removes them fails.
    pub async fn purge_containers(&self, activation: &Activation) -> Result<(), String> {
        let StartMethod::Units(units) = &activation.starter else { return Ok(()) };
        for unit in used_units(units).map(|compose| compose.purge) {
            let timeout = Duration::from_millis(activation.timeout_ms);
            let outcome = service::restart(std::slice::from_ref(&unit), &self.root, timeout).await;
            outcome.result.map_err(|_| format!("its images cannot be removed; `journalctl -u {unit}` says why"))?;
        }
        // Only a Compose application has the file.
        let _ = std::fs::remove_file(self.root.join(VARIABLES_FILE));
        Ok(())
    }
}
