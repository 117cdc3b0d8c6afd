//! `updraft peer`: runs a node that installs or mirrors products.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use clap::Args;
use updraft_api::members::TicketRequest;
use updraft_api::messages::ApiRequest;
use updraft_api::results::TicketView;
use updraft_config::text::TicketText;
use updraft_config::web_seed::WebSeedUrl;
use updraft_config::{ConfigLayer, NodeRole, SubscriptionConfig};
use updraft_platform::access;
use updraft_platform::bounded;
use updraft_protocol::limits::{MAX_TICKET_CHARS, MAX_TICKET_WEB_SEEDS};
use updraft_protocol::ticket::{Ticket, TicketError};

use super::mirror::TICKET_FILE;
use super::release_spec::FetchSpec;
use super::reload::ConfigReloader;
use super::run_node::{block_on, launch, listen_for_stop, run_until_stopped};
use super::{CommandError, ExitCode, GlobalArgs, Output, absolute};

/// Flags that choose a peer's repository and subscriptions.
#[derive(Debug, Args)]
pub(crate) struct FollowArgs {
    /// Enrol with a ticket from the seed: the text, a file with it, or an air-gapped copy of the repository (`updraft
    /// mirror --plain`); needed only once
    #[arg(long, value_name = "TICKET|FILE|DIR")]
    pub join: Option<String>,
    /// Install a product in DIR and keep it up to date; repeatable
    #[arg(long, value_name = "PRODUCT[:CHANNEL]=DIR", value_parser = SubscriptionConfig::parse_install)]
    pub subscribe: Vec<SubscriptionConfig>,
    /// Cache a product and serve it to other peers, without installing it; repeatable
    #[arg(long, value_name = "PRODUCT[:CHANNEL]", value_parser = SubscriptionConfig::parse_mirror)]
    pub mirror: Vec<SubscriptionConfig>,
}

impl FollowArgs {
    /// Combines the ticket and subscription flags with the general node flags `node`, into the settings of a peer.
    pub(super) fn settings(self, node: ConfigLayer, global: &GlobalArgs) -> Result<ConfigLayer, CommandError> {
        let subscriptions: Vec<_> = self.subscribe.into_iter().chain(self.mirror).collect();
        let ticket = self.join.as_deref().map(read_ticket).transpose()?.map(|ticket| TicketText(ticket.to_string()));
        let subscriptions = (!subscriptions.is_empty()).then_some(subscriptions);
        Ok(ConfigLayer { role: Some(NodeRole::Peer), ticket, subscriptions, ..global.settings(node)? })
    }
}

#[derive(Debug, Args)]
pub(crate) struct PeerArgs {
    #[command(flatten)]
    pub follow: FollowArgs,
    /// Download and verify one release, write it to FILE, and keep running to serve it
    #[arg(long, value_name = "PRODUCT[@VERSION]=FILE")]
    pub fetch: Option<FetchSpec>,
    /// Create this file when the release of --fetch is verified and written
    #[arg(long, value_name = "FILE", requires = "fetch")]
    pub done_file: Option<PathBuf>,
    /// Flags for the settings of any node.
    #[command(flatten)]
    pub node: ConfigLayer,
}

/// Reads the ticket of `--join`. `text` is the ticket itself, the path of a ticket file, or the path of a directory
/// with a copy of the repository. Such a directory also becomes the first web seed.
pub(super) fn read_ticket(text: &str) -> Result<Ticket, CommandError> {
    if text.trim_start().starts_with("updraft1:") {
        return text.parse().map_err(|error| CommandError::usage(format!("--join: {error}")));
    }
    if Path::new(text).is_dir() {
        let directory = absolute(Path::new(text))?.display().to_string();
        let invalid = |error: &dyn Display| CommandError::usage(format!("--join: {error}"));
        let copy = directory.parse::<WebSeedUrl>().map_err(|error| invalid(&error))?.to_string();
        let mut ticket = read_ticket(&format!("{directory}/{TICKET_FILE}"))?;
        ticket.web_seeds.retain(|known| *known != copy);
        ticket.web_seeds.insert(0, copy);
        ticket.web_seeds.truncate(MAX_TICKET_WEB_SEEDS);
        return ticket.to_string().parse().map_err(|error: TicketError| invalid(&error));
    }
    // A byte order mark, a ticket and its line end, in UTF-16.
    let ticket = bounded::read_text(Path::new(text), 2 * (MAX_TICKET_CHARS as u64 + 3)).map_err(|error| {
        CommandError::usage(format!("--join: '{text}' is neither a ticket nor a readable file: {error}"))
            .with_hint("print a ticket at the seed with `updraft ticket`")
    })?;
    ticket.parse().map_err(|error| CommandError::usage(format!("--join: {text}: {error}")))
}

/// Runs the peer until a stop request arrives.
pub(crate) fn run(args: PeerArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let flags = args.follow.settings(args.node, global)?;
    let effective = updraft_config::load(flags.clone())?;
    let done_file = args.done_file.as_deref().map(absolute).transpose()?;
    output.warn_all(&effective.warnings);
    let config = &effective.config;
    // An unused directory may be a container's volume, where root installs for itself and must stay root.
    if config.data_dir.join("state.db").exists()
        && let Some(user) = access::become_owner(&config.data_dir)
    {
        output.note(format_args!("runs as user '{user}', who owns {}", config.data_dir.display()));
    }
    let fetch = args.fetch.map(|spec| (spec, done_file));
    let subscriptions = config.subscriptions.clone();
    let fingerprint =
        config.ticket.as_deref().and_then(|text| text.parse::<Ticket>().ok()).map(|ticket| ticket.fingerprint());
    block_on(async {
        let signals = listen_for_stop()?;
        let reload = ConfigReloader::listen(flags, &effective)?;
        let node = launch(config.clone()).await?;
        output.note(format_args!("peer {} is up", node.peer_id));
        // After a root rotation, only the node's own ticket has the current fingerprint.
        let ticket = node.request::<TicketView>(ApiRequest::Ticket(TicketRequest::default())).await;
        if let Some(fingerprint) = ticket.map(|view| view.fingerprint).ok().or(fingerprint) {
            output.note(format_args!("  it trusts the repository with fingerprint {fingerprint}"));
        }
        for subscription in subscriptions {
            let product = subscription.product;
            let channel = subscription.channel;
            match subscription.directory {
                Some(directory) => {
                    output.note(format_args!("  installs {product}:{channel} in {}", directory.display()));
                }
                None => output.note(format_args!("  mirrors {product}:{channel}")),
            }
            if subscription.serve
                && let Some(http) = node.http
            {
                output.note(format_args!("  serves it at http://{http}/sites/{product}:{channel}/"));
            }
        }
        run_until_stopped(node, config.clone(), signals, reload, fetch, output).await
    })
}

#[cfg(test)]
mod tests {
    use updraft_protocol::digest::Digest;

    use super::*;

    fn sample() -> Ticket {
        Ticket {
            repository: Digest::of(b"root"),
            root_version: 1,
            root_sha256: Digest::of(b"root"),
            min_timestamp_version: 1,
            addresses: vec![],
            web_seeds: Vec::new(),
            members_key: [7; 32],
            pass: None,
        }
    }

    #[test]
    fn a_ticket_is_taken_as_text_or_from_a_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("ticket");
        std::fs::write(&file, format!("{}\n", sample())).expect("writes");
        assert_eq!(read_ticket(&sample().to_string()).expect("valid"), sample());
        assert_eq!(read_ticket(file.to_str().expect("UTF-8")).expect("valid"), sample());
        let copy = dir.path().to_str().expect("UTF-8");
        assert_eq!(read_ticket(copy).expect("valid"), Ticket { web_seeds: vec![format!("{copy}/")], ..sample() });
    }

    #[test]
    fn a_ticket_that_powershell_has_saved_is_read() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let bytes: Vec<u8> = format!("\u{feff}{}\r\n", sample()).encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, bytes).expect("writes");
        assert_eq!(read_ticket(file.path().to_str().expect("UTF-8")).expect("valid"), sample());
    }

    #[test]
    fn neither_ticket_nor_file_is_a_usage_error() {
        for bad in ["updraft1:zz", "/nonexistent/ticket", "/dev/zero", "/"] {
            assert_eq!(read_ticket(bad).expect_err(bad).exit_code(), ExitCode::Usage);
        }
    }
}
