//! `updraft events`: prints the node's events, one per line.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use updraft_api::client::{ApiClient, ClientError};
use updraft_api::messages::{ApiRequest, EventView, ResponseLine};

use super::output::{Style, printable};
use super::{CommandError, ExitCode, GlobalArgs, Output};

/// Interval between attempts to reconnect to a stopped node.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Follow new events, also across restarts of the node
    #[arg(long, short)]
    pub follow: bool,
    /// Start after the event with this number (`seq` with --json); the node keeps its last 1,000 events until it
    /// restarts
    #[arg(long, value_name = "SEQ")]
    pub since: Option<u64>,
}

/// Prints events until there are no more, or the reader closes stdout.
pub(crate) fn run(args: &EventsArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let data_dir = global.data_dir()?;
    let mut since = args.since;
    let mut client = ApiClient::connect(&data_dir)?;
    loop {
        match print_events(client, args.follow, &mut since, output) {
            Err(error) if args.follow && error.exit_code() == ExitCode::NodeUnreachable => {
                output.note(format_args!("{error}; waiting for the node to run again"));
                client = reconnect(&data_dir)?;
                output.note("the node runs again");
            }
            result => return result,
        }
    }
}

fn reconnect(data_dir: &Path) -> Result<ApiClient, CommandError> {
    loop {
        std::thread::sleep(RECONNECT_INTERVAL);
        match ApiClient::connect(data_dir) {
            Err(ClientError::Unreachable { .. }) => {}
            connected => return Ok(connected?),
        }
    }
}

/// Prints the events from one connection to the node, and sets `since` to the number of the last printed event.
fn print_events(
    client: ApiClient,
    follow: bool,
    since: &mut Option<u64>,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    let mut stream = client.send(&ApiRequest::Events { follow, since: *since })?;
    loop {
        match stream.receive()? {
            ResponseLine::Event(event) => {
                *since = Some(event.seq);
                if output.is_json() { output.json(&event)? } else { print_event(&event, output)? }
            }
            ResponseLine::Dropped(count) => output.warn(&format!("{count} events were lost: this reader is too slow")),
            ResponseLine::Result(_) => return Ok(ExitCode::Ok),
            _ => {}
        }
    }
}

fn print_event(event: &EventView, output: &mut Output) -> Result<(), CommandError> {
    let painter = output.painter();
    let kind = painter.paint(Style::Bold, &format!("{:<20}", printable(&event.kind)));
    output.line(format_args!("{}  {kind}  {}", event.at, printable(&event.text)))
}
