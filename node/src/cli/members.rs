//! `updraft ticket`, `token`, `guests` and `revoke`: enrolment and revocation.

use clap::{Args, Subcommand};
use updraft_api::members::{GuestsRequest, RevokeRequest, TicketChangeRequest, TicketRequest, TokenRequest};
use updraft_api::messages::ApiRequest;
use updraft_api::register::TicketsView;
use updraft_api::results::{ClosedTicket, GuestsView, RevokeView, TicketView, TokenView};
use updraft_daemon::legacy;

use super::output::{Painter, printable};
use super::publisher::open_key;
use super::table::{Cell, Table};
use super::{CommandError, ExitCode, GlobalArgs, Output, absolute, api};

/// Maximum number of revoked machines that are listed by name.
const MAX_LISTED: usize = 10;

#[derive(Debug, Subcommand)]
pub(crate) enum GuestsCommand {
    /// Allow guests: everybody can download these products. Guests share them with each other, and do not count in
    /// rollouts
    On(GuestsRequest),
    /// Admit only enrolled machines (members)
    Off,
}

#[derive(Debug, Args)]
pub(crate) struct TicketArgs {
    /// List all tickets and tokens with their terms and machines, and make none
    #[arg(long, conflicts_with = "TicketRequest")]
    list: bool,
    #[command(flatten)]
    request: TicketRequest,
    /// The subcommand; prints a ticket by default
    #[command(subcommand)]
    command: Option<TicketCommand>,
}

#[derive(Debug, Subcommand)]
enum TicketCommand {
    /// Change the terms of a ticket. Its text stays valid, and its machines get the new terms without a visit
    Set(TicketChangeRequest),
}

pub(crate) fn ticket(args: TicketArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let data_dir = global.data_dir()?;
    let mut call = |request| {
        api::call_or_start::<TicketsView>(&data_dir, request, Vec::new(), output).map(|response| response.view)
    };
    let view = match args.command {
        Some(TicketCommand::Set(_)) if args.request != TicketRequest::default() => {
            return Err(CommandError::usage("the new terms belong after `set NAME`"));
        }
        Some(TicketCommand::Set(request)) => call(ApiRequest::ChangeTicket(request))?,
        None if args.list => {
            let mut view = call(ApiRequest::Tickets { offset: 0 })?;
            while view.tickets.len() < view.total {
                let page = call(ApiRequest::Tickets { offset: view.tickets.len() })?;
                view.total = page.total;
                view.tickets.extend(page.tickets);
            }
            view
        }
        None => return print_ticket(args.request, global, output),
    };
    output.print(&view, render_tickets)?;
    if view.tickets.is_empty() {
        output.note(legacy::NO_TICKETS_NOTE);
    }
    Ok(ExitCode::Ok)
}

fn render_tickets(view: &TicketsView, painter: Painter) -> String {
    let mut table = Table::new(&["NAME", "KIND", "STATE", "MACHINES", "WAITING", "MADE", "BY", "TERMS"]);
    for row in &view.tickets {
        let kind = if row.is_token { "token" } else { "ticket" };
        let count = |count: u64| Cell::number(if row.is_token { String::new() } else { count.to_string() });
        let made = row.issued_at.map(|at| at.to_string()).unwrap_or_default();
        let [name, kind, state] = [row.name.as_str(), kind, &row.state.to_string()].map(Cell::new);
        let [made, by, terms] = [&made, row.issued_by.as_deref().unwrap_or_default(), &row.terms].map(Cell::new);
        table.row(vec![name, kind, state, count(row.machines), count(row.waiting), made, by, terms]);
    }
    table.render(painter)
}

/// Prints a ticket alone on stdout, so that it can go straight into a file or a variable.
fn print_ticket(request: TicketRequest, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let request = ApiRequest::Ticket(request);
    let view: TicketView = api::call_or_start(&global.data_dir()?, request, Vec::new(), output)?.view;
    output.print(&view, |view, _| format!("{}\n", view.ticket))?;
    output.note(format_args!("fingerprint: {}  (the new machine prints the same)", view.fingerprint));
    if view.name.is_some() {
        output.note("keep it secret: whoever has it can join");
    }
    if view.addresses.is_empty() {
        output.warn(
            "the ticket holds no address, so machines do not find the seed: start the seed first, or name its address with --address",
        );
    }
    if view.private {
        output.note(
            "all its addresses are private; if machines of other networks are to join, set `external` to a public one",
        );
    }
    Ok(ExitCode::Ok)
}

/// Prints an access token alone on stdout, so that it can go straight into a file or a variable.
pub(crate) fn token(request: TokenRequest, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let request = ApiRequest::Token(request);
    let view: TokenView = api::call_or_start(&global.data_dir()?, request, Vec::new(), output)?.view;
    output.print(&view, |view, _| format!("{}\n", view.token))?;
    output.note("keep it secret: whoever has it can download, and report as this device");
    output.note("programs send it as `Authorization: Bearer TOKEN`, or have /token/TOKEN before the path of the URL");
    Ok(ExitCode::Ok)
}

pub(crate) fn guests(
    command: &GuestsCommand,
    global: &GlobalArgs,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    let request = if let GuestsCommand::On(request) = command { request.clone() } else { GuestsRequest::default() };
    let request = ApiRequest::Guests(request);
    let response = api::call_or_start::<GuestsView>(&global.data_dir()?, request, Vec::new(), output)?;
    output.print(&response.view, |view, _| {
        let text = if view.admitted {
            "everybody can join now; `updraft ticket --guest` prints a ticket that is no secret\n"
        } else {
            "only members are admitted now\n"
        };
        text.to_owned()
    })?;
    response.note_if_offline(output);
    Ok(ExitCode::Ok)
}

pub(crate) fn revoke(
    mut request: RevokeRequest,
    global: &GlobalArgs,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    let mut files = Vec::new();
    if let Some(key) = &mut request.key {
        *key = absolute(key)?;
        files.extend(open_key(key)?);
    }
    let keeps_machines = request.keep_machines;
    let is_undo = request.undo;
    let is_preview = request.unconfirmed && !request.yes;
    let view: RevokeView = api::call_or_start(&global.data_dir()?, ApiRequest::Revoke(request), files, output)?.view;
    if output.is_json() {
        output.json(&view)?;
    } else if is_undo {
        view.undone.iter().try_for_each(|revocation| output.line(printable(revocation)))?;
        output.note(if is_preview {
            "nothing was changed; --yes undoes all of these"
        } else {
            "undone; the machines return when they next connect"
        });
    } else {
        print_revocation(&view, keeps_machines, output)?;
    }
    Ok(ExitCode::Ok)
}

/// Prints the result of a revocation. Only new tickets go to stdout, as with `updraft ticket`.
fn print_revocation(view: &RevokeView, keeps_machines: bool, output: &mut Output) -> Result<(), CommandError> {
    match view.machines.len() {
        0 if keeps_machines => output.note("machines that have joined with the ticket stay"),
        0 => output.note("no machine that is known here has joined with the ticket"),
        1..=MAX_LISTED => {
            for machine in &view.machines {
                let name = machine.name.as_ref().map(|name| format!("{name} ")).unwrap_or_default();
                let id = machine.peer_id.short();
                output.note(format_args!("{name}({id}) is revoked: it keeps what it has, and gets nothing new"));
            }
        }
        count => {
            output.note(format_args!("{count} machines are revoked: they keep what they have, and get nothing new"));
        }
    }
    for ClosedTicket { name, new_ticket } in &view.tickets {
        let name = printable(name.as_str());
        match new_ticket {
            Some(new_ticket) => {
                output.note(format_args!("the ticket '{name}' is closed; from now on, machines join with this one:"));
                output.line(new_ticket)?;
            }
            None => {
                output.note(format_args!("the ticket '{name}' is closed; `updraft ticket` at the seed makes others"));
            }
        }
    }
    output.warn_all(&view.warnings);
    Ok(())
}
