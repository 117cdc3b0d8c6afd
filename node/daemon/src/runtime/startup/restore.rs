//! The state of the engine after a restart, from the disk and the configuration.

use std::path::{Path, PathBuf};

use updraft_api::views::SubscriptionView;
use updraft_config::web_seed::WebSeedUrl;
use updraft_config::{AssignedTemplate, NodeConfig, NodeRole, SubscriptionConfig};
use updraft_engine::install::{Builds, Recovered, SubscriptionSpec};
use updraft_engine::io::{ActivationSettings, Effect, Input, InstallState, Now, SavedState};
use updraft_engine::{Engine, EngineConfig, RestoredState};
use updraft_platform::mounts::DiskLocation;
use updraft_platform::owner;
use updraft_protocol::names::Product;
use updraft_protocol::peer::PeerId;
use updraft_store::state::{StateDb, StateError};

use super::open::{NodeStorage, OpenError, warn_on_error};
use crate::runtime::AGENT;
use crate::runtime::install::{assigned, journal};
use crate::runtime::monitoring::trace;
use crate::runtime::storage::worker;

/// The subscriptions of a node after a restart.
#[derive(Debug, Default)]
pub(crate) struct RestoredSubscriptions {
    /// Each subscription, with the state of its install.
    pub(crate) subscriptions: Vec<(SubscriptionSpec, Recovered)>,
    /// The subscriptions that are assigned to this machine.
    pub(crate) assigned: Vec<SubscriptionConfig>,
    /// The subscriptions that the node cannot follow, as `status` shows them.
    pub(crate) faulty: Vec<SubscriptionView>,
}

/// Converts a configured subscription into the engine's form.
pub(crate) fn spec_of(subscription: &SubscriptionConfig) -> SubscriptionSpec {
    let product = subscription.product.clone();
    let channel = subscription.channel.clone();
    let directory = subscription.directory.as_ref().map(|path| path.to_string_lossy().into_owned());
    SubscriptionSpec { product, channel, directory, builds: Builds::Own }
}

/// Restores this node's subscriptions. A subscription that cannot be followed is removed from `config`, and does not
/// affect the others.
pub(crate) fn subscriptions(
    config: &mut NodeConfig,
    storage: &NodeStorage,
) -> Result<RestoredSubscriptions, OpenError> {
    let state = &storage.state;
    let specs = if config.subscriptions.is_empty() && config.assigned.is_none() {
        state.subscriptions()?
    } else {
        // The configuration is the whole list: a subscription that is no longer in it has ended. Its directory stays.
        let specs: Vec<_> = config.subscriptions.iter().map(spec_of).collect();
        warn_on_error(state.put_subscriptions(&specs));
        specs
    };
    let in_use = specs.iter().filter_map(|spec| spec.directory.as_ref().map(PathBuf::from));
    let in_use: Vec<_> = in_use.chain(config.assigned.as_ref().and_then(AssignedTemplate::directory)).collect();
    if let Err(error) = owner::record_in_use(&config.data_dir, &in_use) {
        tracing::warn!(%error, "the install directories could not be recorded");
    }
    let directories = KnownDirectories::of(state)?;
    let mut found = RestoredSubscriptions::default();
    for spec in specs {
        let Some(directory) = spec.directory.as_deref().map(Path::new) else {
            let is_match = |s: &&SubscriptionConfig| s.product == spec.product && s.directory.is_none();
            let builds = config.subscriptions.iter().find(is_match).map_or(vec![Builds::Own], |s| s.platforms.builds());
            let mirrors = builds.into_iter().map(|builds| SubscriptionSpec { builds, ..spec.clone() });
            found.subscriptions.extend(mirrors.map(|spec| (spec, Recovered::default())));
            continue;
        };
        let is_match = |s: &&SubscriptionConfig| s.product == spec.product && s.directory.as_deref() == Some(directory);
        let settings = config.subscriptions.iter().find(is_match).map(|s| s.settings.clone()).unwrap_or_default();
        match recover(state, &directories, directory, &spec.product, settings)? {
            // The subscription's own service could not start a Compose build.
            Ok(recovered) if config.containers.is_some() => {
                let builds = Builds::For(config.platform.clone());
                found.subscriptions.push((SubscriptionSpec { builds, ..spec }, recovered));
            }
            Ok(recovered) => found.subscriptions.push((spec, recovered)),
            Err(reason) => found.faulty.push(faulty_view(&spec, reason, config)),
        }
    }
    let is_faulty = |one: &SubscriptionConfig| {
        one.directory.is_some() && found.faulty.iter().any(|faulty| faulty.directory == one.directory)
    };
    config.subscriptions.retain(|one| !is_faulty(one));
    let own = found.subscriptions.iter().filter_map(|(spec, _)| spec.directory.as_ref().map(PathBuf::from));
    for (subscription, recovered) in assigned::load_assigned(config, state, &own.collect::<Vec<_>>())? {
        found.subscriptions.push((spec_of(&subscription), recovered));
        found.assigned.push(subscription);
    }
    Ok(found)
}

/// Recovers the state of a product's install in a directory. The inner error says why the product cannot be installed
/// there.
pub(crate) fn recover(
    state: &StateDb,
    directories: &KnownDirectories,
    directory: &Path,
    product: &Product,
    settings: ActivationSettings,
) -> Result<Result<Recovered, String>, StateError> {
    let others = directories.of_others(directory, product);
    if let Some(reason) = occupied(state, &others, directory, product)? {
        return Ok(Err(reason));
    }
    journal::recover(state, directory, product, settings).map(Ok)
}

/// Builds the `status` entry for a subscription that this node cannot follow.
pub(crate) fn faulty_view(spec: &SubscriptionSpec, reason: String, config: &NodeConfig) -> SubscriptionView {
    SubscriptionView {
        product: spec.product.clone(),
        channel: spec.channel.clone(),
        platform: config.platform.clone(),
        directory: spec.directory.as_ref().map(PathBuf::from),
        installed: None,
        offered: None,
        state: InstallState::Idle,
        reason: Some(reason),
        progress: None,
        gates: None,
    }
}

/// Returns an error message for each subscription in `config` that a node could not follow.
pub(crate) fn faults(config: &NodeConfig, state: &StateDb) -> Result<Vec<String>, StateError> {
    let directories = KnownDirectories::of(state)?;
    let installs = config.subscriptions.iter().filter_map(|one| Some((one.directory.as_deref()?, &one.product)));
    let fault = |(directory, product): (&Path, &Product)| {
        occupied(state, &directories.of_others(directory, product), directory, product).transpose()
    };
    installs.filter_map(fault).collect()
}

/// Every directory that ever had an install, with its product.
pub(crate) struct KnownDirectories(Vec<(Option<DiskLocation>, PathBuf, Product)>);

impl KnownDirectories {
    pub(crate) fn of(state: &StateDb) -> Result<Self, StateError> {
        let found = state.install_directories()?.into_iter();
        Ok(Self(found.map(|(path, product)| (DiskLocation::of(&path).ok(), path, product)).collect()))
    }

    /// Returns the other products that were installed in `directory`, each with the path under which it was recorded.
    /// Different paths to the same directory match too.
    fn of_others(&self, directory: &Path, product: &Product) -> Vec<(&Path, &Product)> {
        let location = DiskLocation::of(directory).ok();
        let others = self.0.iter().filter(|(other_location, other, held)| {
            held != product && (other == directory || (location.is_some() && *other_location == location))
        });
        others.map(|(_, other, held)| (other.as_path(), held)).collect()
    }
}

/// Returns an error message if another product is installed in `directory`. The other product's versions, quarantine
/// and last known good release would be meaningless for `product`.
fn occupied(
    state: &StateDb,
    others: &[(&Path, &Product)],
    directory: &Path,
    product: &Product,
) -> Result<Option<String>, StateError> {
    for (other, held) in others {
        if let Some(installed) = state.releases(other)?.installed {
            return Ok(Some(format!(
                "{product} cannot be installed to {}: {held} {} is installed there; give {product} a directory of its own",
                directory.display(),
                installed.version
            )));
        }
    }
    Ok(None)
}

/// Builds the engine from the state on disk. Returns the engine and its first effects.
pub(crate) fn restore(
    config: &NodeConfig,
    storage: &NodeStorage,
    has_bucket: bool,
    subscriptions: Vec<(SubscriptionSpec, Recovered)>,
    web_seeds: &[WebSeedUrl],
    me: PeerId,
    now: Now,
) -> Result<(Engine, Vec<Effect>), OpenError> {
    let repository = storage.repository;
    let is_seed = config.role == NodeRole::Seed;
    let config = EngineConfig {
        me,
        repository,
        ticket: storage.ticket.clone(),
        is_seed,
        has_bucket,
        platform: config.assigned_platform(),
        agent: AGENT.to_owned(),
        // Without a random source the node's choices are merely predictable, which harms nobody.
        random_seed: getrandom::u64().unwrap_or_default(),
        adopt_wait_ms: u64::from(config.adopt_wait_seconds) * 1_000,
        web_seeds: web_seeds.iter().map(ToString::to_string).collect(),
        installs_assigned: config.assigned.is_some() || config.launched_from.is_some(),
        http: config.http,
        settings: config.settings.clone(),
    };
    let found = RestoredState {
        metadata: &|name| storage.read_metadata(name),
        target: &|sha256| storage.read_target(sha256),
        artifacts: worker::stored_artifacts(storage),
        subscriptions,
        peers: storage.state.known_peers()?,
        memory: storage.state.metadata_memory()?,
        bans: storage.state.bans()?,
        membership: storage.state.membership()?,
    };
    let (mut engine, mut effects) = Engine::restore(config, found, now)?;
    let before = SavedState {
        nodes: if is_seed { storage.state.nodes()? } else { Vec::new() },
        tickets: storage.state.tickets()?,
        overrides: storage.state.overrides()?,
        turns: storage.state.turns()?,
        devices: storage.state.devices()?,
        pins: storage.state.pins()?,
        damaged: storage.store.damaged(),
        is_copy: storage.is_copy(),
    };
    effects.extend(trace::handle(&mut engine, Input::Restore(Box::new(before)), now));
    Ok((engine, effects))
}

#[cfg(test)]
mod tests {
    use semver::Version;
    use updraft_engine::io::{AttemptOutcome, EventKind, InstalledRelease, JournalEntry};
    use updraft_protocol::digest::Digest;

    use super::*;
    use crate::runtime::startup::inspect;
    use crate::runtime::startup::open::wall_clock;

    /// An attempt to install a release.
    fn attempt(directory: &Path, product: &Product, to: InstalledRelease) -> JournalEntry {
        JournalEntry {
            to: Some(to),
            attempts: 1,
            ..JournalEntry::new(directory.display().to_string(), product.clone(), InstallState::Armed, "t1".to_owned())
        }
    }

    fn release() -> InstalledRelease {
        InstalledRelease { version: Version::new(1, 7, 0), artifact: Digest::ZERO, release_dir: "1.7.0-0".to_owned() }
    }

    #[test]
    fn an_attempt_of_a_product_that_is_not_followed_any_more_is_not_taken_up_by_the_next() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let [editor, writer] = ["editor", "writer"].map(|name| name.parse::<Product>().expect("a name"));
        let storage =
            NodeStorage::create(&scratch.path().join("data"), std::slice::from_ref(&editor)).expect("a new repository");
        let state = &storage.state;
        let directory = scratch.path().join("editor");
        state.journal(&attempt(&directory, &editor, release()), wall_clock()).expect("journalled");
        let directories = KnownDirectories::of(state).expect("readable");
        for (product, is_its) in [(editor, true), (writer, false)] {
            let found =
                recover(state, &directories, &directory, &product, ActivationSettings::default()).expect("readable");
            assert_eq!(found.expect("nothing is installed there").journal.is_some(), is_its, "{product}");
        }
    }

    #[test]
    fn what_is_configured_is_followed_though_the_database_takes_nothing() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let storage = NodeStorage::create(scratch.path(), &["app".parse().expect("a name")]).expect("a new repository");
        let mut config = NodeConfig::new(scratch.path(), NodeRole::Seed).expect("valid");
        config.subscriptions = vec![SubscriptionConfig::parse_mirror("tool").expect("valid")];
        storage.state.lock_connection().pragma_update(None, "query_only", true).expect("set");
        let found = subscriptions(&mut config, &storage).expect("readable");
        assert_eq!(found.subscriptions.len(), 1);
    }

    #[test]
    fn a_subscription_that_cannot_be_followed_does_not_stop_the_others() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let data_dir = scratch.path().join("data");
        let editor = scratch.path().join("editor");
        let product = "editor".parse::<Product>().expect("a name");
        let storage = NodeStorage::create(&data_dir, std::slice::from_ref(&product)).expect("a new repository");
        let installed = release();
        let outcome = AttemptOutcome {
            kind: EventKind::Installed,
            version: installed.version.clone(),
            text: "fine".to_owned(),
            installed: Some((installed.clone(), None)),
            quarantine: None,
        };
        let committed = attempt(&editor, &product, installed);
        let line = JournalEntry { state: InstallState::Committed, outcome: Some(outcome), ..committed };
        storage.state.journal(&line, wall_clock()).expect("journalled");

        let mut config = NodeConfig::new(&data_dir, NodeRole::Seed).expect("valid");
        let install = |product: &str, directory: &Path| {
            SubscriptionConfig::parse_install(&format!("{product}={}", directory.display())).expect("valid")
        };
        config.subscriptions = vec![install("writer", &editor), install("tool", &scratch.path().join("tool"))];
        let told = inspect::faulty_subscriptions(&config);
        let [reason] = &told[..] else { panic!("{told:?}") };
        assert!(reason.starts_with("writer cannot be installed") && reason.contains(": editor 1.7.0 is"), "{reason}");
        let found = subscriptions(&mut config, &storage).expect("readable");
        let followed: Vec<&str> = found.subscriptions.iter().map(|(spec, _)| spec.product.as_str()).collect();
        assert_eq!(followed, ["tool"]);
        assert_eq!(found.faulty.iter().map(|faulty| faulty.reason.as_ref()).collect::<Vec<_>>(), [Some(reason)]);
        assert_eq!(config.subscriptions.len(), 1, "nothing serves its directory");
    }
}
