//! `updraft setup`: configures this machine, and starts the service of the package.

use std::io;
use std::path::Path;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use updraft_protocol::ticket::Ticket;

use super::config::render_toml;
use super::failover::FailoverArgs;
use super::init::{self, InitArgs, InitView};
use super::output::shell_quote;
use super::peer::FollowArgs;
use super::run_node::block_on;
use super::{CommandError, ExitCode, GlobalArgs, Output};
use crate::common::atomic;
use crate::config::{
    self, AssignedTemplate, CONFIG_NAME, ConfigLayer, EffectiveConfig, NodeConfig, NodeRole, SettingSource,
    SettingView, SubscriptionConfig, default_data_dir,
};
use crate::control::views::Schema;
use crate::platform::owner::find_unsafe_dir;
use crate::platform::{access, service};
use crate::runtime::startup::inspect;
use crate::runtime::startup::open::OpenError;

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
    /// Flags for the settings of any node.
    #[command(flatten)]
    pub node: ConfigLayer,
}

/// Output of `updraft setup --json`.
#[derive(Debug, Serialize)]
struct SetupView {
    schema: Schema,
    unit: &'static str,
    /// The repository, if this command created it.
    created: Option<InitView>,
}

/// Adds the flags to the configuration file, and starts the node.
pub(crate) fn run(command: SetupCommand, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    if !access::is_root() {
        return Err(CommandError::error("this user may not set up a service").with_hint(access::ELEVATION_ADVICE));
    }
    // Programs of a machine on which a node has run may rely on downloads without a token.
    let has_run = default_data_dir()?.join("state.db").symlink_metadata().is_ok();
    let (view, next) = match command {
        SetupCommand::Seed(args) => {
            let args = *args;
            let unit = "updraft-seed.service";
            let mut created = None;
            let flags = ConfigLayer { role: Some(NodeRole::Seed), ..global.settings(args.node)? };
            let (flags, key) = (args.take_over.settings(flags), args.take_over.key()?);
            let (mut config, mut text) = check(flags.clone(), unit, has_run, output)?;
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
            start_service(&config, &text, unit)?;
            let next = "The seed runs. Next: updraft ticket, and updraft publish PATH --product P --version V\n";
            (SetupView { schema: Schema, unit, created }, next)
        }
        SetupCommand::Peer(args) => {
            let args = *args;
            let unit = "updraft-peer.service";
            let assigned = args.assigned.then(AssignedTemplate::packaged);
            let mut flags = ConfigLayer { assigned, ..args.follow.settings(args.node, global)? };
            // A machine that is set up already keeps its output to itself, as it has done so far.
            let is_new = default_data_dir()?.join(CONFIG_NAME).symlink_metadata().is_err();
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
            start_service(&config, &text, unit)?;
            if reports_by_default {
                output.note(
                    "if a release fails, this machine sends its last lines of output to the seed; \
                     `report_output = false` in updraft.toml keeps them here",
                );
            }
            let view = SetupView { schema: Schema, unit, created: None };
            (view, "The peer runs. `updraft status` shows what it does.\n")
        }
    };
    output.print(&view, |_, _| next.to_owned())?;
    Ok(ExitCode::Ok)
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
    let config = config::load(flags.clone())?;
    let is_set = config.values.iter().any(|row| row.key == "trust_loopback" && row.source != SettingSource::Default);
    if has_run || is_set {
        return Ok(config);
    }
    Ok(config::load(ConfigLayer { trust_loopback: Some(false), ..flags })?)
}

/// Creates the install directories that the command line names, and gives them to the node's user. Skips those that
/// only the configuration file names: that user owns the file, and must not choose which directories root gives away.
/// An existing directory keeps its owner.
fn prepare_directories(config: &EffectiveConfig) -> Result<(), CommandError> {
    let data_dir = &config.config.data_dir;
    let is_named = |key: &str| config.values.iter().any(|row| row.key == key && row.source == SettingSource::Flag);
    let own = config.config.subscriptions.iter().filter_map(|one| one.directory.as_deref());
    let own = own.map(|directory| (directory, is_named("subscriptions")));
    let assigned = is_named("assigned").then_some((Path::new(AssignedTemplate::PACKAGED_DIR), true));
    for (directory, is_named) in own.chain(assigned) {
        if is_named && !directory.exists() {
            // The check below reports why the directory could not be created.
            let _ = create_directory(directory, data_dir);
        }
        access::as_owner(data_dir, || access::may_write(directory)).map_err(|reason| {
            let user = access::other_owner(data_dir).unwrap_or_else(|| "root".to_owned());
            CommandError::error(format!("the node cannot install in {}: {reason}", directory.display()))
                .with_hint(format!("if that is the right directory: install -d -o {user} {}", shell_quote(directory)))
        })?;
    }
    Ok(())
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

fn start_service(config: &EffectiveConfig, text: &str, unit: &str) -> Result<(), CommandError> {
    prepare_directories(config)?;
    let data_dir = &config.config.data_dir;
    let file = data_dir.join(CONFIG_NAME);
    let written = service::make_data_dir(data_dir)
        .and_then(|()| access::as_owner(data_dir, || atomic::write(&file, text.as_bytes(), 0o600)));
    written.map_err(|error| CommandError::cannot_write(&file, &error))?;
    service::enable(unit, &file).map_err(|hint| CommandError::error(format!("{unit} did not start")).with_hint(hint))
}

/// Returns the text of the configuration file with the flags added. Flags change no existing value except the ticket,
/// because a machine may need a new one.
fn merged_text(config: &EffectiveConfig) -> Result<String, CommandError> {
    let data_dir = Some(config.config.data_dir.clone());
    let file =
        config::load(ConfigLayer { data_dir, default_role: Some(config.config.role), ..ConfigLayer::default() })?;
    let mut old = match &file.file {
        // Read with the rights of the data directory's owner, who may have replaced the file by a link.
        Some(path) => access::as_owner(&config.config.data_dir, || std::fs::read_to_string(path))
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

/// Whether two tickets belong to the same repository. A node cannot change to another repository.
fn is_same_repository(before: &str, new: &str) -> bool {
    let repository = |text: &str| text.parse::<Ticket>().map(|ticket| ticket.repository);
    repository(before) == repository(new)
}

#[cfg(test)]
mod tests {
    use updraft_protocol::digest::Digest;

    use super::*;
    use crate::config::text::{ListenAddress, RateLimit, SocketOrOff, TicketText};

    /// The file of a peer after `updraft setup` with these flags.
    fn set_up(data_dir: &Path, flags: ConfigLayer) -> Result<String, CommandError> {
        let data_dir = Some(data_dir.to_owned());
        merged_text(&config::load(ConfigLayer { data_dir, role: Some(NodeRole::Peer), ..flags }).expect("valid"))
    }

    #[test]
    fn the_flags_are_written_to_the_file() {
        let flags = ConfigLayer {
            data_dir: Some("/nonexistent/updraft".into()),
            role: Some(NodeRole::Peer),
            listen: Some(vec![ListenAddress("/ip4/127.0.0.1/tcp/1".to_owned())]),
            upload_limit: Some(RateLimit(Some(5 << 20))),
            labels: Some([("site".parse().expect("a key"), "berlin".parse().expect("a value"))].into()),
            assigned: Some(AssignedTemplate::packaged()),
            subscriptions: Some(vec![
                SubscriptionConfig::parse_install("editor=/opt/a \"b\"").expect("valid"),
                SubscriptionConfig::parse_mirror("kiosk:beta").expect("valid"),
            ]),
            ..ConfigLayer::default()
        };
        let config = config::load(flags.clone()).expect("valid");
        let file = config::file::parse(&merged_text(&config).expect("there is no file")).expect("valid");
        assert_eq!(ConfigLayer { data_dir: flags.data_dir.clone(), ..file }, flags);
    }

    #[test]
    fn a_new_machine_trusts_loopback_only_if_that_is_set() {
        let scratch = tempfile::tempdir().expect("a directory");
        let trusts = |file: &str, has_run| {
            std::fs::write(scratch.path().join(CONFIG_NAME), file).expect("writable");
            let data_dir = Some(scratch.path().to_owned());
            let flags = ConfigLayer { data_dir, role: Some(NodeRole::Seed), ..ConfigLayer::default() };
            let text = merged_text(&load(flags, has_run).expect("valid")).expect("no conflict");
            EffectiveConfig::from_text(scratch.path(), &text).expect("valid").config.trust_loopback
        };
        let behind_proxy = "public_url = \"https://updates.example.org\"\n";
        assert!(!trusts("", false) && trusts("", true));
        assert!(!trusts(behind_proxy, true));
        assert!(trusts(&format!("{behind_proxy}trust_loopback = true\n"), false));
    }

    #[test]
    fn flags_add_to_an_existing_file_and_change_nothing_in_it() {
        let scratch = tempfile::tempdir().expect("a directory");
        let file = scratch.path().join(CONFIG_NAME);
        let with = |flags| set_up(scratch.path(), flags);
        let mirror = |name| SubscriptionConfig::parse_mirror(name).expect("valid");
        let limit = Some(RateLimit(Some(5 << 20)));

        let old = "# ours\nhttp = \"off\"\n\n[[notify]]\ncommand = [\"logger\"]\n";
        std::fs::write(&file, old).expect("writable");
        let flags =
            ConfigLayer { upload_limit: limit, subscriptions: Some(vec![mirror("editor")]), ..ConfigLayer::default() };
        let new = with(flags.clone()).expect("nothing changes");
        let table = |name: &str| format!("\n[[subscriptions]]\nchannel = \"stable\"\nproduct = \"{name}\"\n");
        assert_eq!(new, format!("role = \"peer\"\nupload_limit = \"5MiB/s\"\n{old}{}", table("editor")));
        let edited = new + "platforms = \"all\"\n";
        std::fs::write(&file, &edited).expect("writable");
        assert_eq!(with(flags).expect("the same again"), edited);
        let subscriptions = Some(vec![mirror("editor"), mirror("viewer")]);
        let more = with(ConfigLayer { subscriptions, ..ConfigLayer::default() }).expect("one is new");
        assert_eq!(more, edited + &table("viewer"));

        let http = Some(SocketOrOff(Some(([127, 0, 0, 1], 8888).into())));
        let error = with(ConfigLayer { http, ..ConfigLayer::default() }).expect_err("another value");
        assert!(error.to_string().ends_with("`http`"), "{error}");
    }

    #[test]
    fn a_new_ticket_replaces_the_old_one_if_it_is_for_the_same_repository() {
        let scratch = tempfile::tempdir().expect("a directory");
        let ticket = |repository: &str, min_timestamp_version| {
            let ticket = Ticket {
                repository: Digest::of(repository.as_bytes()),
                root_version: 1,
                root_sha256: Digest::of(b"root"),
                min_timestamp_version,
                addresses: Vec::new(),
                web_seeds: Vec::new(),
                members_key: [7; 32],
                pass: None,
            };
            ticket.to_string()
        };
        let with =
            |ticket| set_up(scratch.path(), ConfigLayer { ticket: Some(TicketText(ticket)), ..ConfigLayer::default() });
        let text = |ticket: &str| format!("role = \"peer\"\nticket = '{ticket}' # of May\nmdns = true\n");
        std::fs::write(scratch.path().join(CONFIG_NAME), text(&ticket("ours", 1))).expect("writable");
        assert_eq!(with(ticket("ours", 2)).expect("a new one"), text(&ticket("ours", 2)));
        let error = with(ticket("another", 2)).expect_err("another repository");
        assert!(error.to_string().ends_with("`ticket`"), "{error}");
        assert!(error.hint().is_some_and(|hint| hint.contains("another repository")), "{error}");
    }

    #[test]
    fn root_creates_the_directories_of_its_command_line_and_none_of_the_nodes_file() {
        use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

        if !access::is_root() {
            return;
        }
        let scratch = tempfile::tempdir().expect("a directory");
        std::fs::set_permissions(scratch.path(), std::fs::Permissions::from_mode(0o755)).expect("writable");
        let [data_dir, new, old, chosen] =
            ["data", "apps/new", "old", "system/node.service.d"].map(|name| scratch.path().join(name));
        for directory in [&data_dir, &old] {
            std::fs::create_dir(directory).expect("writable");
        }
        chown(&data_dir, Some(54_321), Some(54_321)).expect("root may");
        let prepared = |subscriptions| {
            let data_dir = Some(data_dir.clone());
            let flags = ConfigLayer { data_dir, role: Some(NodeRole::Peer), subscriptions, ..ConfigLayer::default() };
            prepare_directories(&config::load(flags).expect("valid"))
        };
        let named = |directory: &Path| {
            Some(vec![SubscriptionConfig::parse_install(&format!("app={}", directory.display())).expect("valid")])
        };
        prepared(named(&new)).expect("made");
        assert_eq!(std::fs::metadata(&new).expect("made").uid(), 54_321);
        let error = prepared(named(&old)).expect_err("it belongs to root");
        assert_eq!(error.exit_code(), ExitCode::Error);
        assert_eq!(std::fs::metadata(&old).expect("there").uid(), 0, "it stays as it is");
        let file = format!("[[subscriptions]]\nproduct = \"app\"\ndirectory = \"{}\"\n", chosen.display());
        std::fs::write(data_dir.join(CONFIG_NAME), file).expect("writable");
        prepared(None).expect_err("the node's user chose it");
        assert!(!chosen.exists());
    }
}
