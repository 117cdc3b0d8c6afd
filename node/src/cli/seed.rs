//! `updraft seed`: run the node that owns the repository.

use clap::Args;
use updraft_api::messages::ApiRequest;
use updraft_api::views::StatusView;
use updraft_config::{ConfigLayer, NodeRole};
use updraft_platform::access;

use super::failover::FailoverArgs;
use super::reload::ConfigReloader;
use super::run_node::{NO_RETRY, block_on, launch_or_stand_by, listen_for_stop, run_until_stopped};
use super::{CommandError, ExitCode, GlobalArgs, Output};

#[derive(Debug, Args)]
pub(crate) struct SeedArgs {
    #[command(flatten)]
    pub take_over: FailoverArgs,
    /// Flags for the settings of any node.
    #[command(flatten)]
    pub node: ConfigLayer,
}

/// Runs the seed until a stop request arrives.
pub(crate) fn run(args: SeedArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let SeedArgs { take_over, node } = args;
    let flags = take_over.settings(ConfigLayer { role: Some(NodeRole::Seed), ..global.settings(node)? });
    let mut effective = updraft_config::load(flags.clone())?;
    let key = take_over.key()?;
    output.warn_all(&effective.warnings);
    let data_dir = effective.config.data_dir.clone();
    if let Some(user) = access::become_owner(&data_dir) {
        output.note(format_args!("runs as user '{user}', who owns {}", data_dir.display()));
    }
    block_on(async {
        let mut signals = listen_for_stop()?;
        take_over.run(key, &effective.config, output).await?;
        if take_over.take_over.is_some() {
            // This process may have switched to another user, whose default data directory differs.
            effective = updraft_config::load(ConfigLayer { data_dir: Some(data_dir), ..flags.clone() })?;
        }
        let reload = ConfigReloader::listen(flags, &effective)?;
        let starting = launch_or_stand_by(&effective.config, NO_RETRY, &mut signals, output);
        let Some(mut node) = starting.await? else { return Ok(ExitCode::Ok) };
        let addresses = node.listening().await;
        output.note(format_args!("seed {} is up", node.peer_id));
        for address in addresses {
            output.note(format_args!("  listening on {address}"));
        }
        if let Some(http) = node.http {
            output.note(format_args!("  http://{http}/update"));
        }
        // The ticket itself is secret, and this line goes into a log.
        let status: StatusView = node.request(ApiRequest::Status { explain: false }).await?;
        output.note(format_args!("fingerprint {}; `updraft ticket` prints a ticket", status.repository.fingerprint));
        run_until_stopped(node, effective.config, signals, reload, None, output).await
    })
}
