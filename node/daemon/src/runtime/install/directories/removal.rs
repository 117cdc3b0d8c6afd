//! Adds and uninstalls assigned products while the node runs.

use std::path::Path;

use updraft_config::{INSTALL_DIR_ENV, SubscriptionConfig};
use updraft_engine::io::{Activation, StartMethod};
use updraft_platform::service;
use updraft_store::state::StateError;

use super::{InstallWorker, InstallWorkers};

impl InstallWorkers {
    /// Registers the settings of a subscription's install directory.
    pub(crate) fn register_install_dir(&mut self, subscription: &SubscriptionConfig) {
        self.install_dirs.extend(super::install_dir(subscription));
    }
}

impl InstallWorker {
    /// Stops a product. If that is this very node and it has a launcher, the launcher's own program takes its place.
    pub(super) fn stop(&self, activation: &Activation) -> Result<(), String> {
        let root = Path::new(&self.directory);
        let is_itself =
            activation.starter == StartMethod::Node && updraft_installer::started_this_process(root, activation);
        if is_itself && std::env::var_os(INSTALL_DIR_ENV).is_some() {
            self.install_dir.remove_current().map_err(|error| error.to_string())?;
            self.commands.replaced.cancel();
        }
        self.tasks.block_on(updraft_installer::stop(root, activation))
    }

    /// Stops a product and removes its files and database records. Returns the paths of the files that remain.
    pub(super) fn remove(&self, activation: Option<&Activation>) -> Result<Vec<String>, String> {
        let root = Path::new(&self.directory);
        let state = &self.storage.state;
        let text = |error: updraft_installer::InstallError| error.to_string();
        let forgotten = |forgotten: Result<(), StateError>| forgotten.map_err(|error| error.to_string());
        if let Some(activation) = activation
            && self.install_dir.current().is_some()
        {
            if activation.starter == StartMethod::Node && updraft_installer::started_this_process(root, activation) {
                self.install_dir.remove_current().map_err(text)?;
                forgotten(state.forget_install(root))?;
                self.commands.replaced.cancel();
                return Err("this node makes way for the program that installed it, which removes the rest".to_owned());
            }
            self.tasks.block_on(updraft_installer::stop(root, activation))?;
            self.tasks.block_on(self.install_dir.purge_containers(activation))?;
        }
        // Only a product with steps has the script.
        let _ = std::fs::remove_file(root.join(service::STEP_SCRIPT));
        let left = self.install_dir.uninstall().map_err(text)?;
        forgotten(state.forget_install(root).and_then(|()| state.forget_assigned(root)))?;
        Ok(left.into_iter().map(|path| path.display().to_string()).collect())
    }
}
