//! The subcommands of `updraft fleet`, which act on single machines.

use clap::{Args, Subcommand};
use updraft_api::fleet::FleetView;
use updraft_api::members::AdmitRequest;
use updraft_api::messages::ApiRequest;
use updraft_api::register::{AdmitView, MachineChange, MachineChangeView};
use updraft_protocol::members::Refusal;
use updraft_protocol::node_status::{InvalidLabel, Label};

use crate::cli::output::{Painter, printable};
use crate::cli::table::{Cell, Table};
use crate::cli::{CommandError, ExitCode, GlobalArgs, Output, api};

#[derive(Debug, Args)]
pub(crate) struct MachineName {
    /// The name of the machine, its id, or the last 8 characters of the id
    #[arg(value_name = "MACHINE")]
    node: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MachineCommand {
    /// Set labels of a machine. They take precedence over those of its ticket and its settings
    Label {
        #[command(flatten)]
        machine: MachineName,
        /// KEY=VALUE sets a label, and KEY- removes one that was set here
        #[arg(value_name = "LABEL", required = true, value_parser = parse_label_change)]
        labels: Vec<(Label, Option<Label>)>,
    },
    /// Pin a machine: it installs no update until `fleet release`
    Hold {
        #[command(flatten)]
        machine: MachineName,
        /// The reason, which `fleet` and `status` show
        #[arg(long, value_name = "TEXT", default_value = "held from the seed")]
        reason: String,
    },
    /// Lift all holds of a machine, including those that were set there
    Release(MachineName),
    /// Let a machine retry a failed install now
    Retry(MachineName),
    /// Give a machine another name. Its own setting only proposes the first one
    Rename {
        #[command(flatten)]
        machine: MachineName,
        /// The new name
        #[arg(value_name = "NAME")]
        name: Label,
    },
    /// List the machines that the seed refuses, or admit them without a visit
    Admit(AdmitRequest),
    /// Remove a decommissioned machine from the inventory; it is listed again if it reconnects
    Forget(MachineName),
    /// Unblock a rolling update: let the others of a group install although this machine is down or unhealthy, or does
    /// not end its turn
    EndTurn(MachineName),
}

fn parse_label_change(text: &str) -> Result<(Label, Option<Label>), String> {
    let invalid = |error: InvalidLabel| error.to_string();
    match (text.split_once('='), text.strip_suffix('-')) {
        (Some((key, value)), _) => Ok((key.parse().map_err(invalid)?, Some(value.parse().map_err(invalid)?))),
        (None, Some(key)) => Ok((key.parse().map_err(invalid)?, None)),
        (None, None) => Err("write KEY=VALUE to set a label, or KEY- to remove one".to_owned()),
    }
}

pub(super) fn run(
    command: &MachineCommand,
    global: &GlobalArgs,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    let (MachineName { node }, change, done) = match command {
        MachineCommand::Admit(request) => return admit(request, global, output),
        MachineCommand::Forget(MachineName { node }) => {
            let done = "is no longer listed; to deny it access, use `updraft revoke`";
            return unlist(node, &ApiRequest::ForgetNode { node: node.clone() }, done, global, output);
        }
        MachineCommand::EndTurn(MachineName { node }) => {
            let done = "no longer counts as unavailable: the rolling update continues";
            return unlist(node, &ApiRequest::EndTurn { node: node.clone() }, done, global, output);
        }
        MachineCommand::Label { machine, labels } => {
            (machine, MachineChange::Label(labels.iter().cloned().collect()), "is labelled")
        }
        MachineCommand::Hold { machine, reason } => (machine, MachineChange::Hold(reason.clone()), "is held"),
        MachineCommand::Release(machine) => (machine, MachineChange::Release, "is released"),
        MachineCommand::Retry(machine) => {
            (machine, MachineChange::Retry, "retries, unless the release is halted or the channel paused")
        }
        MachineCommand::Rename { machine, name } => (machine, MachineChange::Rename(name.clone()), "is renamed"),
    };
    let view: MachineChangeView =
        api::call_seed(global, &ApiRequest::ChangeMachine { node: node.clone(), change }, output)?;
    output.print(&view, |_, _| format!("{} {done}\n", printable(node)))?;
    if !view.connected && !matches!(command, MachineCommand::Rename { .. }) {
        output.note(
            "it is not connected; this takes effect there when it next reaches the seed, within minutes if it runs",
        );
    }
    Ok(ExitCode::Ok)
}

fn unlist(
    node: &str,
    request: &ApiRequest,
    done: &str,
    global: &GlobalArgs,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    let view: FleetView = api::call_seed(global, request, output)?;
    output.print(&view, |_, _| format!("{} {done}\n", printable(node)))?;
    Ok(ExitCode::Ok)
}

fn admit(request: &AdmitRequest, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let view: AdmitView = api::call_seed_or_start(global, ApiRequest::Admit(request.clone()), output)?.view;
    output.print(&view, render_waiting)?;
    if !view.admitted.is_empty() {
        output.note(format_args!(
            "{} machines are admitted, and join at their next try, within two minutes",
            view.admitted.len()
        ));
    } else if view.waiting.is_empty() {
        output.note("no machine waits; a refused one is listed when it tries again, within two minutes");
    } else {
        output.note("`updraft fleet admit ID` admits one; check the address, because a machine can claim any name");
    }
    Ok(ExitCode::Ok)
}

fn render_waiting(view: &AdmitView, painter: Painter) -> String {
    if view.waiting.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["ID", "CLAIMS TO BE", "ADDRESS", "TICKET", "REASON", "TERMS"]);
    for row in &view.waiting {
        let reason = match row.refusal {
            Refusal::TicketClosed => "ticket closed or expired",
            Refusal::TicketUsed => "ticket full",
            Refusal::Expired => "membership expired",
            _ => "not enrolled under the current key",
        };
        let name = row.name.as_ref().map_or("", Label::as_str);
        let address = row.address.map(|address| address.to_string());
        let cells = [&row.peer_id.short(), name, &address.unwrap_or_default(), row.ticket.as_str(), reason, &row.terms];
        table.row(cells.map(Cell::new).into());
    }
    table.render(painter)
}
