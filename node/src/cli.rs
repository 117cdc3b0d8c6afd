//! The command line interface: parses the arguments, runs a command, and returns its exit code.
//!
//! Related commands share a file, with their arguments (`...Args`, parsed by clap) and a function that runs each.
//! Results go to stdout, everything else to stderr; with `--json` a result is one object with `"schema": 1`. No other
//! part of the program prints.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, ColorChoice, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use updraft_api::members::{RevokeRequest, TokenRequest};
use updraft_config::{ConfigLayer, default_data_dir};
use updraft_protocol::tuf::RoleName;

use crate::telemetry::{self, BackgroundWriter};

mod api;
mod attributes;
mod ceremony;
mod channel;
mod compose;
mod config;
mod dashboard;
mod demo;
mod doctor;
mod error;
mod events;
mod failover;
mod fetch;
mod fleet;
mod gc;
mod help;
mod history;
mod init;
mod install;
mod key;
mod launch;
mod manual;
mod members;
mod mirror;
mod notify;
mod output;
mod passphrase;
mod peer;
mod peers;
mod progress;
mod publish;
mod publisher;
mod recover;
mod release_spec;
mod releases;
mod reload;
mod remote;
mod run_node;
mod seed;
mod setup;
mod signer;
mod status;
mod table;
mod trust;

use error::{CommandError, ExitCode};
use output::Output;

/// Peer-to-peer distribution of signed software updates, with staged rollouts, atomic installs and automatic rollback.
#[derive(Debug, Parser)]
#[command(name = "updraft", version = crate::VERSION, disable_help_subcommand = true)]
#[command(
    after_help = "Start with `updraft demo`. Packages for Linux have the documentation in /usr/share/doc/updraft."
)]
pub(crate) struct Cli {
    /// Options of every command.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// The command to run.
    #[command(subcommand)]
    pub command: CliCommand,
}

/// Help heading of the global options, which `--help` lists after a command's own options.
const GLOBAL_HEADING: &str = "Options of every command";

/// Flags of every command.
#[derive(Debug, Clone, Args)]
pub(crate) struct GlobalArgs {
    /// The node's data directory [default: /var/lib/updraft for root, else the user's data directory]
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, value_name = "DIR", env = "UPDRAFT_DATA_DIR", hide_env_values = true)]
    pub data_dir: Option<PathBuf>,
    /// Print one JSON object (`events`: one per line)
    #[arg(long, global = true, help_heading = GLOBAL_HEADING)]
    pub json: bool,
    /// When to print in colour
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, value_name = "WHEN", value_enum, default_value_t = ColorChoice::Auto)]
    pub color: ColorChoice,
    /// Log more to stderr (or set `UPDRAFT_LOG` to a filter such as `updraft=debug`)
    #[arg(long, short, global = true, help_heading = GLOBAL_HEADING)]
    pub verbose: bool,
    /// The seed of a command's `--join`.
    #[arg(skip)]
    pub seed: Option<std::sync::Arc<remote::RemoteSeed>>,
}

impl GlobalArgs {
    /// The node's data directory, as an absolute path.
    pub(crate) fn data_dir(&self) -> Result<PathBuf, CommandError> {
        match &self.data_dir {
            Some(directory) => absolute(directory),
            None => Ok(default_data_dir()?),
        }
    }

    /// Returns the settings `flags` of a command, with the value of `--data-dir` added.
    fn settings(&self, flags: ConfigLayer) -> Result<ConfigLayer, CommandError> {
        Ok(ConfigLayer { data_dir: self.data_dir.as_deref().map(absolute).transpose()?, ..flags })
    }
}

/// Makes a path absolute without resolving symlinks.
pub(crate) fn absolute(path: &std::path::Path) -> Result<PathBuf, CommandError> {
    std::path::absolute(path).map_err(|error| {
        CommandError::usage(format!("the path '{}' cannot be made absolute: {error}", path.display()))
            .with_hint("write it from the root")
    })
}

#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Run a local demo: a seed and four peers on this machine, without setup
    Demo(demo::DemoArgs),
    /// Create a repository and its signing keys
    Init(init::InitArgs),
    /// Run a seed: the node that publishes releases, renews signatures and serves HTTP
    Seed(seed::SeedArgs),
    /// Run a peer: a node that installs or mirrors products, and shares them peer to peer
    Peer(peer::PeerArgs),
    /// Set up this machine: write the configuration and start the service (as root)
    #[command(subcommand)]
    Setup(setup::SetupCommand),
    /// Print a ticket to enrol machines, list who has access, or change terms (at a seed, running or not)
    Ticket(members::TicketArgs),
    /// Revoke machines, a ticket or a token (at a seed, running or not, or at any machine with a key)
    Revoke(RevokeRequest),
    /// Print an access token for an HTTP client or a device (at a seed, running or not)
    Token(TokenRequest),
    /// Allow or deny guest access, with which everybody can download (at a seed, running or not)
    #[command(subcommand)]
    Guests(members::GuestsCommand),
    /// Publish a directory or a file as a release (at a seed, running or not, or from another machine)
    Publish(publish::PublishArgs),
    /// List the releases known to this node
    Releases(releases::ReleasesArgs),
    /// Remove old releases from a product's list, and free their disk space (at a seed, running or not)
    Retire(publish::RetireArgs),
    /// Show the node's status, and why an update is waiting
    Status(status::StatusArgs),
    /// List connected peers with their artifacts and transfer rates
    Peers(peers::PeersArgs),
    /// Manage channels: staged rollout, rolling update, promote, pause, roll back, yank (at a seed, running or not)
    Channel {
        #[command(subcommand)]
        command: channel::ChannelCommand,
        #[command(flatten)]
        join: remote::JoinFlag,
    },
    /// Deploy a product to the machines with a label (at a seed, running or not)
    Assign(channel::AssignArgs),
    /// Stop and uninstall an assigned product (at a seed, running or not)
    Unassign(channel::UnassignArgs),
    /// Show the inventory: machines with their versions, states and errors (at a seed)
    Fleet(fleet::FleetArgs),
    /// Serve a web dashboard of the fleet (at a peer: of this machine)
    Dashboard(dashboard::DashboardArgs),
    /// Test alarm notifications (webhooks and commands)
    #[command(subcommand)]
    Notify(notify::NotifyCommand),
    /// Override the check of this machine's clock
    #[command(subcommand)]
    Clock(trust::ClockCommand),
    /// Let a seed sign again after a restore from backup
    #[command(subcommand)]
    Metadata(trust::MetadataCommand),
    /// Copy the repository for a web server, a CDN or air-gapped machines
    Mirror(mirror::MirrorArgs),
    /// Download and verify a release without installing it
    Fetch(fetch::FetchArgs),
    /// Install the release that the channel offers
    Install(install::InstallArgs),
    /// Roll back this machine to an older release that is still on the disk
    Rollback(install::RollbackArgs),
    /// Check every file of an installed release, and repair damage
    Verify(install::VerifyArgs),
    /// Collect garbage: delete releases that are no longer needed
    Gc(gc::GcArgs),
    /// Pin a product by blocking its updates, or block one version
    Hold(install::HoldArgs),
    /// Release a hold, so that updates are installed again
    Unhold(install::UnholdArgs),
    /// Show the install history
    History(history::HistoryArgs),
    /// Supervise a self-updating node, and roll it back if it fails to start
    Launch(launch::LaunchArgs),
    /// Run an assigned Compose application (for the services of the package)
    Compose(compose::ComposeArgs),
    /// Show or follow the node's events
    Events(events::EventsArgs),
    /// Generate, list, export, rotate and revoke signing keys
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Lock out the thief of a seed: replace its keys and identity (at a stopped seed)
    Recover(recover::RecoverArgs),
    /// Change the repository's keys in a signing ceremony
    #[command(subcommand)]
    Root(ceremony::CeremonyCommand),
    /// Add products, replace publishers and renew signatures in a signing ceremony
    #[command(subcommand)]
    Targets(ceremony::CeremonyCommand),
    /// Troubleshoot: check for common problems (on any node, running or not)
    Doctor(doctor::DoctorArgs),
    /// Show or check the configuration
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Print a completion script for a shell
    Completions(manual::CompletionsArgs),
    /// Print the manual page, or write all manual pages
    Man(manual::ManArgs),
}

impl CliCommand {
    /// Whether the command runs a node until it is stopped.
    fn runs_node(&self) -> bool {
        matches!(self, Self::Seed(_) | Self::Peer(_) | Self::Launch(_))
    }
}

/// The program's entry point.
pub fn main() -> std::process::ExitCode {
    updraft_platform::entry_point::run(|arguments| run(arguments) as u8)
}

/// Runs one command line. The first argument is the program's name.
pub(crate) fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let cli = match description().try_get_matches_from(arguments).and_then(|found| Cli::from_arg_matches(&found)) {
        Ok(cli) => cli,
        Err(error) => {
            // Help and version go to stdout. A failure to print them cannot be reported anywhere.
            let _ = error.print();
            return if error.use_stderr() { ExitCode::Usage } else { ExitCode::Ok };
        }
    };
    let mut output = Output::standard(cli.global.json, cli.global.color);
    let [out, log] = BackgroundWriter::start([Box::new(std::io::stdout()), updraft_platform::service::log_writer()]);
    if cli.command.runs_node() {
        output.make_non_blocking(out, log.clone());
    }
    let code = start(cli, &mut output, &log).unwrap_or_else(|error| {
        output.error(&error);
        error.exit_code()
    });
    log.wait_until_written(telemetry::FLUSH_TIMEOUT);
    code
}

fn start(cli: Cli, output: &mut Output, log: &BackgroundWriter) -> Result<ExitCode, CommandError> {
    let level = match &cli.command {
        _ if cli.global.verbose => telemetry::LogLevel::Verbose,
        command if command.runs_node() => telemetry::LogLevel::Node,
        _ => telemetry::LogLevel::Command,
    };
    telemetry::init(level, output.colors_stderr(), log).map_err(|error| CommandError::usage(error.to_string()))?;
    dispatch(cli, output)
}

fn dispatch(cli: Cli, output: &mut Output) -> Result<ExitCode, CommandError> {
    let global = cli.global;
    match cli.command {
        CliCommand::Demo(args) => demo::run(&args, output),
        CliCommand::Init(args) => init::run(args, &global, output),
        CliCommand::Seed(args) => seed::run(args, &global, output),
        CliCommand::Peer(args) => peer::run(args, &global, output),
        CliCommand::Setup(command) => setup::run(command, &global, output),
        CliCommand::Ticket(args) => members::ticket(args, &global, output),
        CliCommand::Revoke(request) => members::revoke(request, &global, output),
        CliCommand::Token(request) => members::token(request, &global, output),
        CliCommand::Guests(command) => members::guests(&command, &global, output),
        CliCommand::Publish(args) => publish::run(args, &global, output),
        CliCommand::Releases(args) => releases::run(args, &global, output),
        CliCommand::Retire(args) => publish::retire(args, &global, output),
        CliCommand::Status(args) => status::run(&args, &global, output),
        CliCommand::Peers(args) => peers::run(args, &global, output),
        CliCommand::Channel { command, join } => channel::run(command, &join.connect(global)?, output),
        CliCommand::Assign(args) => channel::assign(args, &global, output),
        CliCommand::Unassign(args) => channel::unassign(args, &global, output),
        CliCommand::Fleet(args) => fleet::run(&args, &args.join.connect(global)?, output),
        CliCommand::Dashboard(args) => dashboard::run(&args, &args.join.connect(global)?, output),
        CliCommand::Notify(command) => notify::run(command, &global, output),
        CliCommand::Clock(command) => trust::trust_clock(command, &global, output),
        CliCommand::Metadata(command) => trust::trust_metadata(command, &global, output),
        CliCommand::Mirror(args) => mirror::run(args, &global, output),
        CliCommand::Fetch(args) => fetch::run(&args, &global, output),
        CliCommand::Install(args) => install::install(args, &global, output),
        CliCommand::Rollback(args) => install::roll_back(args, &global, output),
        CliCommand::Verify(args) => install::verify(args, &global, output),
        CliCommand::Gc(args) => gc::run(&args, &global, output),
        CliCommand::Hold(args) => install::hold(args, &global, output),
        CliCommand::Unhold(args) => install::unhold(args, &global, output),
        CliCommand::Launch(args) => launch::run(&args, &global, output),
        CliCommand::Compose(args) => compose::run(args),
        CliCommand::History(args) => history::run(&args, &args.join.connect(global)?, output),
        CliCommand::Events(args) => events::run(&args, &global, output),
        CliCommand::Key(command) => key::run(command, &global, output),
        CliCommand::Recover(args) => recover::run(args, &global, output),
        CliCommand::Root(command) => ceremony::run(command, RoleName::root(), &global, output),
        CliCommand::Targets(command) => ceremony::run(command, RoleName::targets(), &global, output),
        CliCommand::Doctor(args) => doctor::run(&args, &global, output),
        CliCommand::Config(command) => config::run(command, &global, output),
        CliCommand::Completions(args) => manual::completions(&args, output),
        CliCommand::Man(args) => manual::man(&args, output),
    }
}

/// Returns clap's description of the whole command line, for completions and the manual.
pub fn description() -> clap::Command {
    help::extend(Cli::command())
}

#[cfg(test)]
mod tests;
