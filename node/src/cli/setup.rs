//! `updraft setup`: configures this machine, and starts the service of the package.
//!
//! The command is idempotent, so that configuration tools can run it again and again: if the machine is as the flags
//! say, it writes nothing and restarts nothing.

use std::io;
use std::path::Path;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use toml::de::DeTable;
use updraft_api::views::Schema;
use updraft_config::{
    AssignedTemplate, CONFIG_NAME, ConfigLayer, ContainerEngine, EffectiveConfig, NodeConfig, NodeRole, SettingSource,
    SettingView, SubscriptionConfig, default_data_dir,
};
use updraft_daemon::runtime::failover::is_saved_key;
use updraft_daemon::runtime::startup::inspect;
use updraft_daemon::runtime::startup::open::OpenError;
use updraft_platform::atomic;
use updraft_platform::owner::{check_service_dir, claim_data_dir, find_unsafe_dir};
use updraft_platform::{access, containers, local, service};
use updraft_protocol::ticket::Ticket;

use super::config::render_toml;
use super::failover::FailoverArgs;
use super::init::{self, InitArgs, InitView};
use super::output::shell_quote;
use super::peer::FollowArgs;
use super::run_node::block_on;
use super::{CommandError, ExitCode, GlobalArgs, Output};

mod enrolment;

#[derive(Debug, Subcommand)]
pub(crate) enum SetupCommand {
    /// Create a repository, and run its seed as a service
    Seed(Box<SetupSeedArgs>),
    /// Enrol this machine, and run a peer as a service
    Peer(Box<SetupPeerArgs>),
}

#[derive(Debug, Args)]
pub(crate) struct SetupSeedArgs {
    #[command(flatten)]
    pub init: InitArgs,
    #[command(flatten)]
    pub take_over: FailoverArgs,
    /// Flags for the settings of any node.
    #[command(flatten)]
    pub node: ConfigLayer,
}

#[derive(Debug, Args)]
pub(crate) struct SetupPeerArgs {
    #[command(flatten)]
    pub follow: FollowArgs,
    /// Install the products that `updraft assign` deploys to this machine, each below /opt/apps and with its own
    /// service
    #[arg(long)]
    pub assigned: bool,
    /// Also run assigned Compose applications, with Docker, or with Podman without root. Implies --assigned
    #[arg(long, value_name = "ENGINE")]
    pub containers: Option<ContainerEngine>,
    /// Do not wait until the seed has admitted this machine, as for an image that is built offline
    #[arg(long)]
    pub no_wait: bool,
    /// Flags for the settings of any node.
    #[command(flatten)]
    pub node: ConfigLayer,
}

/// Output of `updraft setup --json`.
#[derive(Debug, Serialize)]
struct SetupView {
    schema: Schema,
    unit: &'static str,
    /// Whether the service was started or restarted. False if the machine was already as the flags say.
    changed: bool,
    /// The repository, if this command created it.
    created: Option<InitView>,
}

/// Adds the flags to the configuration file, and starts the node.
pub(crate) fn run(command: SetupCommand, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    if !access::is_root() {
        return Err(CommandError::error("this user may not set up a service").with_hint(access::ELEVATION_ADVICE));
    }
    let data_dir = default_data_dir()?;
    claim_data_dir(&data_dir).map_err(|error| CommandError::cannot_write(&data_dir, &error))?;
    // Programs of a machine on which a node has run may rely on downloads without a token.
    let has_run = data_dir.join("state.db").symlink_metadata().is_ok();
    let (view, next) = match command {
        SetupCommand::Seed(args) => {
            let args = *args;
            let unit = "updraft-seed.service";
            let mut created = None;
            let flags = ConfigLayer { role: Some(NodeRole::Seed), ..global.settings(args.node)? };
            let flags = args.take_over.settings(flags);
            let key = args.take_over.key()?;
            let (mut config, mut text) = check(flags.clone(), unit, has_run, output)?;
            let data_dir = &config.config.data_dir;
            let key = key.filter(|key| !access::as_owner(data_dir, || is_saved_key(data_dir, key)));
            let is_failover = key.is_some() || args.take_over.take_over.is_some();
            if args.take_over.is_set() {
                let node_config = &config.config;
                access::as_owner(&node_config.data_dir, || block_on(args.take_over.run(key, node_config, output)))?;
                (config, text) = check(flags, unit, has_run, output)?;
            } else if inspect::role(&config.config.data_dir) != NodeRole::Seed {
                let view = init::create(&config.config.data_dir, args.init, output)?;
                // Print now, because a later step may fail.
                if !output.is_json() {
                    output.text(init::render(&view))?;
                }
                created = Some(view);
            } else if !args.init.products.is_empty() || args.init.guests {
                output.warn("there is a repository already, so --product and --guests have no effect");
            }
            let changed = start_service(&config, &text, unit, is_failover || created.is_some())?;
            let next = "The seed runs. Next: updraft ticket, and updraft publish PATH --product P --version V\n";
            (SetupView { schema: Schema, unit, changed, created }, next)
        }
        SetupCommand::Peer(args) => {
            let args = *args;
            let unit = "updraft-peer.service";
            let containers = args.containers;
            let lacks_template =
                || updraft_config::load(ConfigLayer::default()).is_ok_and(|old| old.config.assigned.is_none());
            let assigned = (args.assigned || containers.is_some() && lacks_template()).then(AssignedTemplate::packaged);
            let mut flags = ConfigLayer { assigned, containers, ..args.follow.settings(args.node, global)? };
            // A machine that is set up already keeps its output to itself, as it has done so far.
            let is_new = data_dir.join(CONFIG_NAME).symlink_metadata().is_err();
            let reports_by_default = is_new && flags.report_output.is_none();
            flags.report_output = flags.report_output.or(is_new.then_some(true));
            let (config, text) = check(flags, unit, has_run, output)?;
            if config.config.ticket.is_none() {
                return Err(CommandError::usage("a peer needs a ticket: --join TICKET|FILE")
                    .with_hint("print a ticket at the seed with `updraft ticket`"));
            }
            if inspect::role(&config.config.data_dir) == NodeRole::Seed {
                return Err(OpenError::IsASeed(config.config.data_dir).into());
            }
            let changed = start_service(&config, &text, unit, containers.map_or(Ok(false), set_up_engine)?)?;
            if reports_by_default {
                output.note(
                    "if a release fails, this machine sends its last lines of output to the seed; \
                     `report_output = false` in updraft.toml keeps them here",
                );
            }
            if !args.no_wait {
                enrolment::wait(&config.config.data_dir, output)?;
            }
            let view = SetupView { schema: Schema, unit, changed, created: None };
            (view, "The peer runs. `updraft status` shows what it does.\n")
        }
    };
    output
        .print(&view, |view, _| if view.changed { next.to_owned() } else { format!("Nothing has changed. {next}") })?;
    Ok(ExitCode::Ok)
}

/// Prepares a container engine for the services of assigned products. Returns whether anything has changed.
fn set_up_engine(engine: ContainerEngine) -> Result<bool, CommandError> {
    containers::set_up(engine == ContainerEngine::Podman).map_err(|reason| {
        CommandError::error(format!("this machine cannot run containers: {reason}")).with_hint(
            "install the engine, the `docker` client and its plugin `compose`; see docs/how-to/run-containers.md",
        )
    })
}

/// Checks that this machine can be set up with its configuration file and `flags`. Returns the resulting configuration
/// and the file's new text.
fn check(
    flags: ConfigLayer,
    unit: &str,
    has_run: bool,
    output: &mut Output,
) -> Result<(EffectiveConfig, String), CommandError> {
    service::check_unit(unit).map_err(|reason| {
        CommandError::error(reason)
            .with_hint("install the Updraft package, or start the node yourself: `updraft seed` or `updraft peer`")
    })?;
    let config = load(flags, has_run)?;
    let data_dir = default_data_dir()?;
    if config.config.data_dir != data_dir {
        return Err(CommandError::usage(format!("the service keeps its data in {}", data_dir.display()))
            .with_hint("leave out --data-dir and UPDRAFT_DATA_DIR"));
    }
    let text = merged_text(&config)?;
    output.warn_all(&EffectiveConfig::from_text(&data_dir, &text)?.warnings);
    Ok((config, text))
}

/// Loads the configuration. Unless a node `has_run` here, `trust_loopback` becomes false if nothing sets it.
fn load(flags: ConfigLayer, has_run: bool) -> Result<EffectiveConfig, CommandError> {
    let config = updraft_config::load(flags.clone())?;
    let is_set = config.values.iter().any(|row| row.key == "trust_loopback" && row.source != SettingSource::Default);
    if has_run || is_set {
        return Ok(config);
    }
    Ok(updraft_config::load(ConfigLayer { trust_loopback: Some(false), ..flags })?)
}

/// Creates the install directories that the command line names, and gives them to the node's user. Skips those that
/// only the configuration file names: that user owns the file, and must not choose which directories root gives away.
/// An existing directory keeps its owner. Returns whether a directory was created.
fn prepare_directories(config: &EffectiveConfig) -> Result<bool, CommandError> {
    let data_dir = &config.config.data_dir;
    let mut has_created = false;
    let is_named = |key: &str| config.values.iter().any(|row| row.key == key && row.source == SettingSource::Flag);
    let own = config.config.subscriptions.iter().filter_map(|one| one.directory.as_deref());
    let own = own.map(|directory| (directory, is_named("subscriptions")));
    let assigned = is_named("assigned").then_some((Path::new(AssignedTemplate::PACKAGED_DIR), true));
    for (directory, is_named) in own.chain(assigned) {
        check_service_dir(directory).map_err(|error| CommandError::cannot_write(directory, &error))?;
        if is_named && !directory.exists() {
            // The check below reports why the directory could not be created.
            has_created |= create_directory(directory, data_dir).is_ok();
        }
        access::as_owner(data_dir, || access::may_write(directory)).map_err(|reason| {
            let user = access::other_owner(data_dir).unwrap_or_else(|| "root".to_owned());
            CommandError::error(format!("the node cannot install in {}: {reason}", directory.display()))
                .with_hint(format!("if that is the right directory: install -d -o {user} {}", shell_quote(directory)))
        })?;
    }
    Ok(has_created)
}

/// Creates a directory for the node's user, with that user's rights. Falls back to root's rights only if no other user
/// can write to a parent directory, and so redirect root to another path.
fn create_directory(directory: &Path, data_dir: &Path) -> io::Result<()> {
    if access::as_owner(data_dir, || atomic::make_dirs(directory)).is_ok() || find_unsafe_dir(directory)?.is_some() {
        return Ok(());
    }
    atomic::make_dirs(directory)?;
    access::give_to_owner(directory, data_dir)
}

/// Writes the configuration file and restarts the service, unless it runs with this `text` already and nothing else
/// `has_changed`. Returns whether it did.
fn start_service(config: &EffectiveConfig, text: &str, unit: &str, has_changed: bool) -> Result<bool, CommandError> {
    let has_changed = prepare_directories(config)? || has_changed;
    let data_dir = &config.config.data_dir;
    if !has_changed && service::is_enabled_and_active(unit) && access::as_owner(data_dir, || is_loaded(data_dir, text))
    {
        return Ok(false);
    }
    let file = data_dir.join(CONFIG_NAME);
    let written = access::as_owner(data_dir, || atomic::write(&file, text.as_bytes(), 0o600));
    written.map_err(|error| CommandError::cannot_write(&file, &error))?;
    service::enable(unit, &file)
        .map_err(|hint| CommandError::error(format!("{unit} did not start")).with_hint(hint))?;
    Ok(true)
}

/// Whether the configuration file has this `text`, and was not edited after the node started. The node creates its
/// control socket at the start.
fn is_loaded(data_dir: &Path, text: &str) -> bool {
    let file = data_dir.join(CONFIG_NAME);
    let modified = |path: &Path| path.metadata().ok()?.modified().ok();
    let is_older =
        modified(&file).zip(modified(&local::socket_path(data_dir))).is_some_and(|(file, start)| file <= start);
    is_older && std::fs::read_to_string(&file).is_ok_and(|old| old == text)
}

/// Returns the text of the configuration file with the flags added. Flags change no existing value except the ticket
/// and the labels, because a machine may need new ones.
fn merged_text(config: &EffectiveConfig) -> Result<String, CommandError> {
    let data_dir = Some(config.config.data_dir.clone());
    let file = updraft_config::load(ConfigLayer {
        data_dir,
        default_role: Some(config.config.role),
        ..ConfigLayer::default()
    })?;
    let mut old = match &file.file {
        // Read with the rights of the data directory's owner, who may have replaced the file by a link.
        Some(path) => access::as_owner(&config.config.data_dir, || updraft_config::file::read_text(path))
            .map_err(|error| CommandError::error(format!("cannot read {}: {error}", path.display())))?,
        None => String::new(),
    };
    let mut added = Vec::new();
    for (flag, own) in config.values.iter().zip(&file.values) {
        if flag.source != SettingSource::Flag || flag.key == "data_dir" {
            continue;
        }
        match (flag.key, own.value.as_str(), flag.value.as_str()) {
            _ if own.source == SettingSource::Default => added.push(flag.clone()),
            _ if own.value == flag.value => {}
            ("subscriptions", ..) => added.extend(new_subscriptions(&config.config, &file.config)),
            ("labels", ..) => {
                old = without_labels(&old);
                added.push(flag.clone());
            }
            ("ticket", Some(before), Some(new)) if is_reprint(before, new) => {}
            ("ticket", Some(before), Some(new)) if is_same_repository(before, new) && old.contains(before) => {
                old = old.replace(before, new);
            }
            _ => {
                let path = config.config.data_dir.join(CONFIG_NAME);
                let hint = if flag.key == "ticket" {
                    "docs/how-to/let-machines-in.md says how a machine changes to another repository"
                } else {
                    "change it there, and leave out the flag"
                };
                return Err(CommandError::usage(format!("{} has another value of `{}`", path.display(), flag.key))
                    .with_hint(hint));
            }
        }
    }
    // Tables come last, because TOML treats every later key as part of the table.
    let (tables, values): (Vec<_>, Vec<_>) = added.iter().partition(|row| row.key == "subscriptions");
    let as_text = |rows: Vec<_>| render_toml(rows.into_iter(), |_| String::new());
    Ok(as_text(values) + &old + &as_text(tables))
}

/// Returns the subscriptions in `flags` that the configuration file lacks; `None` if there are none. Subscriptions in
/// the file keep their activation settings.
fn new_subscriptions(flags: &NodeConfig, file: &NodeConfig) -> Option<SettingView> {
    let is_new =
        |one: &&SubscriptionConfig| file.subscriptions.iter().all(|known| known.to_string() != one.to_string());
    let new: Vec<_> = flags.subscriptions.iter().filter(is_new).collect();
    (!new.is_empty()).then(|| SettingView { key: "subscriptions", value: json!(new), source: SettingSource::Flag })
}

/// Removes the lines that set `labels` from a configuration file. TOML has three notations for a table.
fn without_labels(text: &str) -> String {
    let file = DeTable::parse(text).ok();
    let mut spans = Vec::new();
    if let Some((key, labels)) = file.as_ref().and_then(|file| file.get_ref().get_key_value("labels")) {
        let values = labels.get_ref().as_table().into_iter().flatten().map(|(_, value)| value.span());
        spans.extend([key.span(), labels.span()].into_iter().chain(values));
    }
    let mut end = 0;
    let is_kept = |line: &&str| {
        end += line.len();
        spans.iter().all(|span| span.end <= end - line.len() || end <= span.start)
    };
    text.split_inclusive('\n').filter(is_kept).collect()
}

/// Whether `new` is an earlier or later text of the ticket `before`, with the same addresses and no newer root. The text
/// changes whenever the seed signs.
fn is_reprint(before: &str, new: &str) -> bool {
    let (Ok(before), Ok(new)) = (before.parse::<Ticket>(), new.parse::<Ticket>()) else { return false };
    let Ticket { root_version, root_sha256, min_timestamp_version, .. } = before;
    new.root_version <= root_version && before == Ticket { root_version, root_sha256, min_timestamp_version, ..new }
}

/// Whether two tickets belong to the same repository. A node cannot change to another repository.
fn is_same_repository(before: &str, new: &str) -> bool {
    let repository = |text: &str| text.parse::<Ticket>().map(|ticket| ticket.repository);
    repository(before) == repository(new)
}

#[cfg(test)]
mod tests;
