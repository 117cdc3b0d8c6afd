//! Products that are assigned to this machine: their install directories, and their state from earlier runs.

use std::path::PathBuf;

use updraft_api::views::SubscriptionView;
use updraft_config::{NodeConfig, NodeRole, SubscriptionConfig};
use updraft_engine::install::{Builds, Recovered, SubscriptionSpec, release_dir};
use updraft_engine::publish::policy::ITSELF;
use updraft_installer::InstallDir;
use updraft_protocol::names::{Channel, Product};
use updraft_store::state::{StateDb, StateError};

use crate::runtime::Runtime;
use crate::runtime::startup::open::{NodeStorage, warn_on_error};
use crate::runtime::startup::restore::{KnownDirectories, faulty_view, recover, spec_of};

/// The subscription of an assigned product, and the state of its install.
type AssignedInstall = (SubscriptionConfig, Recovered);

/// Resolves an assignment to a subscription and recovers its state. An error says why this machine does not install the
/// product.
fn resolve(config: &NodeConfig, db: &StateDb, product: &Product, channel: &Channel) -> Result<AssignedInstall, String> {
    let subscription = config.assigned_subscription(product, channel)?;
    let directory = subscription.directory.clone().unwrap_or_default();
    let activation = subscription.settings.clone();
    let recovered =
        KnownDirectories::of(db).and_then(|directories| recover(db, &directories, &directory, product, activation));
    let recovered = recovered.map_err(|error| error.to_string())??;
    Ok((subscription, Recovered { is_assigned: true, ..recovered }))
}

/// Loads the products that were assigned to this machine in the node's last run. `own` lists the install directories of
/// locally configured subscriptions; an assignment that uses such a directory is dropped.
pub(crate) fn load_assigned(
    config: &NodeConfig,
    state: &StateDb,
    own: &[PathBuf],
) -> Result<Vec<AssignedInstall>, StateError> {
    let mut known = Vec::new();
    for (directory, product) in state.assigned()? {
        if own.contains(&directory) {
            warn_on_error(state.forget_assigned(&directory));
            continue;
        }
        // The engine determines the product's real channel.
        match resolve(config, state, &product, &Channel::stable()) {
            Ok(found) if found.0.directory.as_ref() == Some(&directory) => known.push(found),
            Ok(_) => {
                tracing::warn!(%product, directory = %directory.display(), "what was installed here stays as it is");
            }
            Err(reason) => tracing::warn!(%product, reason, "what is assigned stays as it is"),
        }
    }
    Ok(known)
}

impl Runtime {
    /// Subscribes this machine to a product that the seed has assigned to it, on `channel`.
    pub(crate) fn follow(&self, product: Product, channel: Channel) {
        let config = self.config.clone();
        let assigned = product.clone();
        let read = move |storage: &NodeStorage| -> Result<AssignedInstall, String> {
            let found = resolve(&config, &storage.state, &assigned, &channel)?;
            let saved =
                found.0.directory.iter().try_for_each(|directory| storage.state.put_assigned(directory, &assigned));
            saved.map_err(|error| error.to_string())?;
            Ok(found)
        };
        self.read_then(read, move |runtime, found: Result<AssignedInstall, String>| {
            Box::pin(async move {
                let found = found.map(|(subscription, recovered)| {
                    runtime.installs.register_install_dir(&subscription);
                    (spec_of(&subscription), recovered)
                });
                let now = runtime.now();
                let effects = runtime.engine.on_subscribed(&product, found, now);
                runtime.apply_effects(effects).await;
            })
        });
    }

    /// Subscribes to assigned products that are on the disk, and that a lost or restored database does not know. The
    /// engine then keeps, replaces or removes them like any other. Only a signed release of the directory's own product
    /// counts, so that somebody's copy of a directory is never removed.
    pub(crate) fn find_forgotten_products(&self) {
        let takes_products = self.config.assigned.is_some() && self.config.role != NodeRole::Seed;
        if !takes_products {
            return;
        }
        let Some(view) = self.engine.catalog().cloned() else { return };
        let config = self.config.clone();
        let read = move |storage: &NodeStorage| -> Vec<(Product, Channel)> {
            let Ok(known) = storage.state.install_directories() else { return Vec::new() };
            let find = |product: &Product| {
                let directory = config.assigned_subscription(product, &Channel::stable()).ok()?.directory?;
                let is_known = known.iter().any(|(other, installed)| *other == directory || installed == product);
                if is_known {
                    return None;
                }
                let tree = InstallDir::new(&directory).current()?;
                let mut builds =
                    view.releases_of(product).iter().filter(|build| build.id.platform.runs_on(&config.platform));
                let release = builds.find(|build| release_dir(build) == tree)?;
                Some((product.clone(), release.channels.first()?.clone()))
            };
            view.products().into_iter().filter(|product| product.as_str() != ITSELF).filter_map(find).collect()
        };
        self.read_then(read, |runtime, found: Vec<(Product, Channel)>| {
            Box::pin(async move {
                for (product, channel) in found {
                    if runtime.engine.subscriptions().iter().all(|other| other.spec.product != product) {
                        runtime.follow(product, channel);
                    }
                }
            })
        });
    }

    /// Returns a `status` entry for each assigned product that this machine refuses to install or cannot uninstall.
    pub(crate) fn failed_assignments(&self) -> impl Iterator<Item = SubscriptionView> {
        self.engine.assignment_errors().map(move |(product, channel, reason)| {
            let product = product.clone();
            let channel = channel.clone();
            let spec = SubscriptionSpec { product, channel, directory: None, builds: Builds::Own };
            faulty_view(&spec, reason.to_owned(), &self.config)
        })
    }
}
